"""Rules that parse an option's value as Kafka does, and describe the allowed values.

Strings are parsed ("5000", "true", "-1"). A bool is not accepted as a number, nor a float as an integer, and
None is accepted only if the rule allows it. A rule raises `Refused`, which `options.Role` converts to a
ConfigError that names the option.

Source: Kafka's ConfigDef.
"""

from collections.abc import Mapping
lazy import importlib.util
lazy import re

import msgspec

from streamlog.errors.wording import closest

INT32_MAX = 2**31 - 1
INT64_MAX = 2**63 - 1
NAME_BYTES_MAX = 2**15 - 1
"""The maximum length of ids and rack names. Kafka's protocol and records cannot hold longer strings."""


class Refused(Exception):
    """A rule rejected a value. `Role` converts this exception to ConfigError."""

    def __init__(self, suggestion: str | None = None, remark: str = "") -> None:
        super().__init__(remark)
        self.suggestion = suggestion
        self.remark = remark


class Rule(msgspec.Struct, frozen=True):
    """The base class of the rules that parse and validate an option's value."""

    @property
    def allowed(self) -> str:
        raise NotImplementedError

    def parse(self, value: object) -> object:
        raise NotImplementedError

    def check_here(self, value: object) -> None:
        """Raise Refused if the value needs a package that is not installed. Not called for stored values."""


class Integer(Rule, frozen=True):
    """An integer in [minimum, maximum]."""

    minimum: int = 0
    maximum: int = INT64_MAX

    @property
    def allowed(self) -> str:
        if self.maximum >= INT64_MAX:
            return f"an integer >= {self.minimum}"
        return f"an integer from {self.minimum} to {self.maximum}"

    def parse(self, value: object) -> int:
        if isinstance(value, str):
            try:
                value = int(value)
            except ValueError:
                raise Refused from None
        if isinstance(value, bool) or not isinstance(value, int):
            raise Refused
        if not self.minimum <= value <= self.maximum:
            raise Refused
        return value


class Limit(Integer, frozen=True):
    """An integer limit. Any negative value means "no limit" and is normalized to -1."""

    minimum: int = -INT64_MAX - 1

    @property
    def allowed(self) -> str:
        return "an integer (negative for no limit)"

    def parse(self, value: object) -> int:
        return max(-1, super().parse(value))


class Real(Rule, frozen=True):
    """A number in [minimum, maximum]."""

    minimum: float
    maximum: float

    @property
    def allowed(self) -> str:
        return f"a number from {self.minimum:g} to {self.maximum:g}"

    def parse(self, value: object) -> float:
        if isinstance(value, str):
            try:
                value = float(value)
            except ValueError:
                raise Refused from None
        if isinstance(value, bool) or not isinstance(value, (int, float)):
            raise Refused
        if not self.minimum <= value <= self.maximum:  # also rejects NaN
            raise Refused
        return float(value)


class Flag(Rule, frozen=True):
    """True or False."""

    @property
    def allowed(self) -> str:
        return 'True or False (or the string "true" or "false")'

    def parse(self, value: object) -> bool:
        if isinstance(value, bool):
            return value
        if isinstance(value, str) and value.strip().lower() in ("true", "false"):
            return value.strip().lower() == "true"
        raise Refused


class Name(Rule, frozen=True):
    """A non-blank string that fits in a Kafka protocol string."""

    @property
    def allowed(self) -> str:
        return f"a string of 1 to {NAME_BYTES_MAX:_} bytes"

    def parse(self, value: object) -> str:
        if not isinstance(value, str) or not value.strip():
            raise Refused
        try:
            size_bytes = len(value.encode())
        except UnicodeEncodeError as error:
            raise Refused(remark="it cannot be encoded as UTF-8") from error
        if size_bytes > NAME_BYTES_MAX:
            raise Refused(remark=f"it is {size_bytes:_} bytes long")
        return value


class Choice(Rule, frozen=True):
    """One of a fixed set of words. `suggestions` maps common alternatives to the word to suggest."""

    words: tuple[str, ...]
    suggestions: Mapping[str, str] = {}
    needs: Mapping[str, str] = {}  # word -> required package, which the `kafka` extra installs
    pattern: str = ""  # a regular expression for an additional form, such as "by_duration:PT1H"
    pattern_shown: str = ""
    or_callable: bool = False

    @property
    def allowed(self) -> str:
        forms = [f'"{word}"' for word in self.words]
        if self.pattern_shown:
            forms.append(self.pattern_shown)
        if self.or_callable:
            forms.append("a callable")
        return "one of " + ", ".join(forms)

    def parse(self, value: object) -> object:
        if self.or_callable and callable(value):
            return value
        if not isinstance(value, str):
            raise Refused
        word = value.strip()
        if word in self.words:
            return word
        if self.pattern and re.fullmatch(self.pattern, word):
            return word
        lowercase = word.lower()
        raise Refused(self.suggestions.get(lowercase) or closest(lowercase, self.words))

    def check_here(self, value: object) -> None:
        package = self.needs.get(value) if isinstance(value, str) else None
        if package is not None and importlib.util.find_spec(package) is None:
            raise Refused(
                remark=f"{value} requires {package} from the 'kafka' extra: pip install 'streamlog-embedded[kafka]'"
            )


class Words(Rule, frozen=True):
    """A collection or comma-separated string of words. `long_names` are accepted aliases."""

    choice: Choice
    long_names: Mapping[str, str] = {}
    or_empty: bool = False

    @property
    def allowed(self) -> str:
        least = "a possibly empty list" if self.or_empty else "a non-empty list"
        return f"{least} of " + ", ".join(f'"{word}"' for word in self.choice.words)

    def parse(self, value: object) -> tuple[str, ...]:
        if isinstance(value, str):
            value = [part.strip() for part in value.split(",") if part.strip()]
        if not isinstance(value, (list, tuple, set, frozenset)):
            raise Refused
        given = [self.long_names.get(part, part) if isinstance(part, str) else part for part in value]
        if isinstance(value, (set, frozenset)):
            given.sort(key=str)
        words = tuple(str(self.choice.parse(part)) for part in given)
        if not words and not self.or_empty:
            raise Refused
        if len(set(words)) < len(words):
            raise Refused(remark="the list contains a duplicate")
        return words


class Acks(Rule, frozen=True):
    """Kafka's `acks` option, stored as a number. "all" is -1."""

    @property
    def allowed(self) -> str:
        return '"all" (or -1), 0, 1'

    def parse(self, value: object) -> int:
        if isinstance(value, str):
            number = {"all": -1, "-1": -1, "0": 0, "1": 1}.get(value.strip().lower())
        else:
            number = value if isinstance(value, int) and not isinstance(value, bool) else None
        if number not in (-1, 0, 1):
            raise Refused("all" if isinstance(number, int) and number > 1 else None)
        return number


class SerdeRule(Rule, frozen=True):
    """A serializer or deserializer: a callable, a Serde or a name. `client.serde` validates it fully."""

    method: str

    @property
    def allowed(self) -> str:
        return "None, a callable, a serde, or the name of one"

    def parse(self, value: object) -> object:
        known = isinstance(value, str) and bool(value.strip())
        if value is None or known or callable(value) or callable(getattr(value, self.method, None)):
            return value
        raise Refused


class Maybe(Rule, frozen=True):
    """A value that satisfies another rule, or None. There is no string form of None."""

    rule: Rule

    @property
    def allowed(self) -> str:
        return f"None or {self.rule.allowed}"

    def parse(self, value: object) -> object:
        return None if value is None else self.rule.parse(value)
