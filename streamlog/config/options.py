"""The base class of the config classes, which parses and validates their options.

Each config class (cluster, topic, producer or consumer) is a `Role`: a frozen struct that declares each
option once, as `name: Annotated[type, rule, "doc"] = default`. The typed attribute, the parser, the error
messages and the documentation are all derived from that line.

1. Values are parsed as in Kafka. Strings are converted ("5000", "true", "-1"), a bool is not accepted as a
   number, nor a float as an integer, and None is accepted only if the rule allows it. In addition, an option
   whose name ends in a unit of time takes a `timedelta` or a string such as "30d".
2. Keywords use snake_case, and `config` mappings may use dotted or snake_case names. Keywords take
   precedence.
3. No option is ignored silently. It is applied, or logged at debug level as having no effect, or rejected
   with ConfigError.
4. ConfigError always reports the option, the value, the allowed values and any suggestion, both as attributes
   and in its message.

Source: Kafka's ConfigDef.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, ClassVar, Self, get_args
lazy import logging

import msgspec

from streamlog.config.durations import in_unit_of, parse_duration, unit_ms_of
from streamlog.config.option_rules import Refused, Rule
from streamlog.errors import ConfigError
from streamlog.errors.wording import closest

_SHORT_MAX = 80  # the maximum length of a rejected value in a message


class Option(msgspec.Struct, frozen=True):
    """The description of one option, as returned by `streamlog.config.describe`.

    Attributes:
        name: The keyword name, such as `linger_ms`.
        dotted: Kafka's name, such as `linger.ms`.
        type: The name of the value's type.
        default: The default value.
        allowed: A description of the allowed values.
        doc: A description of the option.
        rule: The rule that parses and validates a value.
    """

    name: str
    dotted: str
    type: str
    default: object
    allowed: str
    doc: str
    rule: Rule


class Role(msgspec.Struct, frozen=True):
    """The base of the config classes.

    Create instances with `from_options`, because the constructor does not validate its arguments.
    """

    ROLE: ClassVar[str] = ""
    DOTTED: ClassVar[Mapping[str, str]] = {}  # name -> dotted name, for irregular names only
    ALIASES: ClassVar[Mapping[str, tuple[str, int]]] = {}  # dotted alias -> (name, unit conversion factor)
    HINTS: ClassVar[Mapping[str, str]] = {}  # name from another library -> hint for the error message
    ARGUMENTS: ClassVar[
        tuple[str, ...]
    ] = ()  # parameters passed alongside the options, also suggested for misspelled names
    WITHOUT_EFFECT: ClassVar[tuple[str, ...]] = ()  # dotted names, or prefixes ending in "."

    @classmethod
    def from_options(cls, options: Mapping[str, object], config: Mapping[str, object] | None = None) -> Self:
        """Parse and validate options.

        Args:
            options: Options given as keywords. They take precedence over `config`.
            config: Options under Kafka's dotted names or in snake_case.

        Returns:
            The config, with defaults for the options that were not given.

        Raises:
            ConfigError: An option is unknown, has an invalid value or conflicts with another.
        """
        return cls._build(cls._parse(options, config))

    @classmethod
    def options(cls) -> list[Option]:
        """Return the descriptions of all options, in order of declaration."""
        return list(_table(cls).values())

    def dotted(self) -> dict[str, str]:
        """Return all values as strings under Kafka's names, omitting `None` values and callables."""
        texts = {}
        for option in self.options():
            value = getattr(self, option.name)
            if value is not None and not callable(value):
                texts[option.dotted] = kafka_text(value)
        return texts

    def replaced(self, options: Mapping[str, object], config: Mapping[str, object] | None = None) -> Self:
        """Return a copy with some options changed.

        Args:
            options: Options given as keywords. They take precedence over `config`.
            config: Options under Kafka's dotted names or in snake_case.

        Returns:
            The new config.

        Raises:
            ConfigError: An option is unknown, has an invalid value or conflicts with another.
        """
        return self._build(self._parse(options, config), self)

    def with_stored(self, config: Mapping[str, str]) -> Self:
        """Return a copy with stored options applied. They were validated when they were stored.

        Other options or the machine may have changed since then. Conflicts are resolved instead of rejected,
        because the code that loads the options can neither fix them nor continue without them.
        """
        values: dict[str, object] = {}
        for key, text in config.items():
            option, _ = self._find(key, text, _table(type(self)), [])
            if option is not None:
                values[option.name] = self._parse_one(option, key, text, is_stored=True)
        return msgspec.structs.replace(self, **values)._resolve_conflicts(frozenset(values))

    def contradiction(self, config: Mapping[str, str]) -> ConfigError | None:
        """Return the error that applying `config` would raise, or `None`. Call this before storing it."""
        try:
            self.replaced({}, config)
        except ConfigError as error:
            return error
        return None

    @classmethod
    def overrides(cls, config: Mapping[str, object]) -> dict[str, str]:
        """Validate the given options and return only those, as strings under Kafka's names."""
        table = _table(cls)
        return {table[name].dotted: kafka_text(value) for name, value in cls._parse({}, config).items()}

    @classmethod
    def stored(cls, config: Mapping[str, object]) -> dict[str, str]:
        """Return the options to store.

        These are `overrides(config)`, plus the options without effect, so that those can be listed later.
        """
        ignored = {name: text for name, text in cls.without_effect(config).items() if text is not None}
        return {**cls.overrides(config), **ignored}

    @classmethod
    def stored_changes(cls, config: Mapping[str, object]) -> dict[str, str | None]:
        """Return the options in stored form, like `stored`, but keep `None` values, which reset an option."""
        given = {name: value for name, value in config.items() if value is not None}
        resets = [name for name, value in config.items() if value is None]
        return {
            **cls.overrides(given),
            **dict.fromkeys(cls.dotted_names(resets)),
            **cls.without_effect(config),
        }

    @classmethod
    def without_effect(cls, config: Mapping[str, object]) -> dict[str, str | None]:
        """Return the given options that are accepted but have no effect, under Kafka's names."""
        table = _table(cls)
        return {
            key.replace("_", "."): None if value is None else kafka_text(in_unit_of(key, value))
            for key, value in config.items()
            if cls._find(key, value, table, [])[0] is None
        }

    @classmethod
    def dotted_names(cls, names: Iterable[str]) -> list[str]:
        """Convert option names in either spelling to Kafka's. Raise `ConfigError` for an unknown name."""
        table = _table(cls)
        found = (cls._find(name, None, table, [])[0] for name in names)
        return [option.dotted for option in found if option is not None]

    @classmethod
    def _parse(cls, options: Mapping[str, object], config: Mapping[str, object] | None) -> dict[str, object]:
        values: dict[str, object] = {}
        if config is not None and not isinstance(config, Mapping):
            raise cls.not_a_mapping_error(config)
        if not options and not config:
            return values
        table = _table(cls)
        ignored: list[str] = []
        for given in (config or {}, options):
            spelled: dict[str, str] = {}
            for key, value in given.items():
                option, factor = cls._find(key, value, table, ignored)
                if option is None:
                    continue
                if option.name in spelled:
                    raise ConfigError(
                        f"{cls.ROLE} option {option.name} is given twice,"
                        f" as {spelled[option.name]!r} and {key!r}; keep one of them",
                        option=option.name,
                        value=value,
                        allowed="each option once",
                    )
                spelled[option.name] = key
                parsed = cls._parse_one(option, key, value)
                # A duration has its own unit, and -1 means "never" in every unit.
                if factor != 1 and parse_duration(value) is None and isinstance(parsed, int) and parsed > 0:
                    parsed *= factor
                values[option.name] = parsed
        if ignored:
            logging.getLogger("streamlog").debug(
                "%s options accepted without effect: %s", cls.ROLE, ", ".join(sorted(ignored))
            )
        return values

    @classmethod
    def not_a_mapping_error(cls, given: object) -> ConfigError:
        """Build the error for a `config` argument that is not a mapping."""
        remark = (
            f"; {cls.HINTS['topics']}"
            if isinstance(given, (str, list, tuple)) and "topics" in cls.HINTS
            else ""
        )
        return ConfigError(
            f"invalid {cls.ROLE} options {_brief(given)} ({type(given).__name__}): expected keyword arguments"
            f" or a mapping of option names to values{remark}",
            option="config",
            value=given,
            allowed="a mapping of option names to values",
        )

    @classmethod
    def _find(
        cls, key: object, value: object, table: OptionTable, ignored: list[str]
    ) -> tuple[Option | None, int]:
        if not isinstance(key, str):
            raise ConfigError(
                f"{cls.ROLE} option names must be strings, not {key!r}",
                option=str(key),
                value=value,
                allowed="a string",
            )
        dotted = key.replace("_", ".")
        name = dotted.replace(".", "_")
        if name in table:
            return table[name], 1
        if dotted in table.names_by_dotted:
            return table[table.names_by_dotted[dotted]], 1
        if dotted in cls.ALIASES:
            name, factor = cls.ALIASES[dotted]
            return table[name], factor
        if name in cls.HINTS:
            raise ConfigError(
                f"unknown {cls.ROLE} option {key!r}{_given(value)}: {cls.HINTS[name]}",
                option=key,
                value=value,
                allowed=f"the options of streamlog.config.describe({cls.ROLE!r})",
                suggestion=cls.HINTS[name],
            )
        if any(
            dotted.startswith(pattern) if pattern.endswith(".") else dotted == pattern
            for pattern in cls.WITHOUT_EFFECT
        ):
            ignored.append(dotted)
            return None, 1
        raise cls._unknown(key, value, table)

    @classmethod
    def _unknown(cls, key: str, value: object, table: Mapping[str, Option]) -> ConfigError:
        wanted_dotted = "." in key
        spellings = {
            option.name: option.dotted if wanted_dotted else option.name for option in table.values()
        }
        spellings.update(
            {option.dotted.replace(".", "_"): spellings[option.name] for option in table.values()}
        )
        spellings.update({argument: argument for argument in cls.ARGUMENTS})
        near = closest(key.replace(".", "_").lower(), spellings)
        suggestion = spellings[near] if near else None
        hint = (
            f"did you mean {suggestion!r}?"
            if suggestion
            else f"streamlog.config.describe({cls.ROLE!r}) lists the valid options"
        )
        return ConfigError(
            f"unknown {cls.ROLE} option {key!r}{_given(value)}; {hint}",
            option=key,
            value=value,
            allowed=f"the options of streamlog.config.describe({cls.ROLE!r})",
            suggestion=suggestion,
        )

    @classmethod
    def _parse_one(cls, option: Option, key: str, value: object, is_stored: bool = False) -> object:
        try:
            parsed = option.rule.parse(in_unit_of(option.name, value))
            if not is_stored:
                option.rule.check_here(parsed)
            return parsed
        except Refused as refused:
            given = f"{_brief(value)} ({type(value).__name__})"
            message = f"invalid value {given} for {cls.ROLE} option {key!r}: expected {option.allowed}"
            if unit_ms_of(option.name) is not None:
                message += "; a timedelta or a string such as '30s' or '7d' in that range also works"
            if refused.remark:
                message += f"; {refused.remark}"
            if refused.suggestion:
                message += f"; did you mean {refused.suggestion!r}?"
            raise ConfigError(
                message,
                option=option.name,
                value=value,
                allowed=option.allowed,
                suggestion=refused.suggestion,
            ) from None

    @classmethod
    def _build(cls, values: Mapping[str, Any], defaults: Self | None = None) -> Self:
        built = msgspec.structs.replace(defaults, **values) if defaults is not None else cls(**values)
        return built._checked(frozenset(values))

    def _checked(self, given: frozenset[str]) -> Self:
        """Check constraints between options. Those in `given` were set explicitly; others may be adjusted."""
        return self

    def _resolve_conflicts(self, stored: frozenset[str]) -> Self:
        """Resolve conflicts by adjusting an option. `stored` names the options passed to `with_stored`."""
        return self

    def conflict(self, option: str, allowed: str, remedy: str) -> ConfigError:
        """Build the error for an option whose value conflicts with another option."""
        value = getattr(self, option)
        return ConfigError(
            f"invalid value {_brief(value)} for {self.ROLE} option {option!r}: expected {allowed}; {remedy}",
            option=option,
            value=value,
            allowed=allowed,
        )


class OptionTable(Mapping[str, Option]):
    """The options of one config class, by name.

    Their annotations are evaluated lazily, because opening a cluster needs only a few of them.
    """

    def __init__(self, role: type[Role]) -> None:
        self._role = role
        self._defaults = dict(zip(role.__struct_fields__, _defaults_of(role), strict=True))
        self._read: dict[str, Option] = {}
        self.names_by_dotted = {self.dotted(name): name for name in self._defaults}

    def dotted(self, name: str) -> str:
        return self._role.DOTTED.get(name, name.replace("_", "."))

    def __contains__(self, name: object) -> bool:
        return name in self._defaults

    def __iter__(self) -> Iterator[str]:
        return iter(self._defaults)

    def __len__(self) -> int:
        return len(self._defaults)

    def __getitem__(self, name: str) -> Option:
        option = self._read.get(name)
        if option is None:
            owner = next(kind for kind in self._role.__mro__ if name in getattr(kind, "__annotations__", ()))
            annotation = owner.__annotations__[name]
            kind, rule, doc = get_args(annotation)
            option = self._read[name] = Option(
                name=name,
                dotted=self.dotted(name),
                type=_type_name(kind),
                default=self._defaults[name],
                allowed=rule.allowed,
                doc=" ".join(doc.split()),
                rule=rule,
            )
        return option


def _defaults_of(role: type[Role]) -> list[object]:
    plain = role()
    return [getattr(plain, name) for name in role.__struct_fields__]


_tables: dict[type[Role], OptionTable] = {}


def _table(role: type[Role]) -> OptionTable:
    table = _tables.get(role)
    if table is None:
        table = _tables[role] = OptionTable(role)
    return table


def _type_name(kind: object) -> str:
    return (
        kind.__name__ if isinstance(kind, type) and not get_args(kind) else str(kind).replace("typing.", "")
    )


def _given(value: object) -> str:
    """Format the user's value for a message. Return "" for None, which means a reset or a missing value."""
    return "" if value is None else f" (given {_brief(value)})"


def _brief(value: object) -> str:
    text = repr(value)
    return text if len(text) <= _SHORT_MAX else text[: _SHORT_MAX - 3] + "..."


def kafka_text(value: object) -> str:
    """Format a value as Kafka's tools do."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, (tuple, list)):
        return ",".join(map(str, value))
    return str(value)


def is_known_option(options: type[Role], name: str) -> bool:
    """Return whether `options` accepts a name in either spelling, even one that has no effect."""
    try:
        options.dotted_names([name])
    except ConfigError:
        return False
    return True
