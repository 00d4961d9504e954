"""The properties of the WITH clause of a CREATE statement, and their allowed values."""

from typing import Final

from streamlog.config.durations import parse_duration
from streamlog.errors.wording import closest
from streamlog.sql import syntax
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.expression_parser import UNITS_MS
from streamlog.sql.parsing.time_windows import calendar_of
from streamlog.sql.typedefs import OptionValues, SqlValue
from streamlog.values.calendars import Calendar

SCHEMA_TYPES: Final = {"AVRO": "AVRO", "PROTOBUF": "PROTOBUF", "JSON_SR": "JSON"}
"""The formats that use the schema registry, and the type of their schemas."""
FORMATS: Final = ("JSON", "DELIMITED", "KAFKA", "NONE", *SCHEMA_TYPES)
OF_KEYS: Final = ("key", "key_order", "window_type", "window_size", "window_time_zone")
"""The options that describe the contents of the record key."""
_CHOICES: Final = {
    **dict.fromkeys(("value_format", "key_format", "format"), FORMATS),
    "type_encoding": ("TEXT", "KSQLDB"),
    "null_keys": ("KEEP", "DROP"),
    "cleanup_policy": ("DELETE", "COMPACT", "COMPACT,DELETE"),
}
_BOOLEANS: Final = ("wrap_single_value", "key_in_value")
_STRINGS: Final = ("timestamp", "timestamp_format")
_MINIMUMS: Final = {"partitions": 1, "replicas": 1, "retention_ms": -1}
OPTIONS: Final = (
    *(
        "kafka_topic",
        *_CHOICES,
        *_MINIMUMS,
        "value_delimiter",
        "key_delimiter",
        "max_ahead",
        *_STRINGS,
        *_BOOLEANS,
        *OF_KEYS,
    ),
)
_OF_REGISTRY: Final = ("_schema_id", "_schema_full_name", "_protobuf_nullable_representation")
"""The suffixes of ksqlDB's properties for Schema Registry."""
SKIP_IDLE: Final = "skip_idle_partitions"
"""An option of queries, which is not part of a declaration."""
_DELIMITERS: Final = {"SPACE": " ", "TAB": "\t"}


def options_of(text: str, node: syntax.Node, given: syntax.Options) -> dict[str, SqlValue]:
    """Validate the options of a WITH clause and return them by name.

    Raises:
        SqlError: An option is unknown or has an invalid value.
    """
    try:
        return {name: _checked(name, value) for name, value in given}
    except ValueError as error:
        raise error_at(text, node.at, node.width, str(error)) from None


def split_skip_idle(
    text: str, node: syntax.Node, given: syntax.Options
) -> tuple[bool | None, syntax.Options]:
    """Separate `skip_idle_partitions` from the other options. Raise SqlError if it is invalid."""
    value = dict(given).get(SKIP_IDLE)
    if value is not None and not isinstance(value, bool):
        raise error_at(
            text, node.at, node.width, f"invalid {SKIP_IDLE}={value!r:.80}: expected true or false"
        )
    return value, tuple(option for option in given if option[0] != SKIP_IDLE)


def _checked(name: str, value: SqlValue) -> SqlValue:
    """Return the canonical form of an option's value, or raise ValueError."""
    if name.endswith(_OF_REGISTRY):
        raise ValueError(f"{name} is not supported; omit it to use the latest schema in Schema Registry")
    if name == SKIP_IDLE:
        raise ValueError(
            f"{name} is an option of queries, as in CREATE TABLE name WITH ({name}=true) AS SELECT ..."
        )
    if name not in OPTIONS:
        near = closest(name, OPTIONS)
        hint = f"did you mean {near}?" if near else f"allowed: {', '.join(OPTIONS)}"
        raise ValueError(f"there is no option {name!r}; {hint}")
    word = str(value).upper()
    if name in _CHOICES:
        if word not in _CHOICES[name]:
            raise ValueError(f"{name}={word!r}: allowed: {', '.join(_CHOICES[name])}")
        return word
    if name in _BOOLEANS:
        if word not in ("TRUE", "FALSE"):
            raise ValueError(f"{name}={value!r}: allowed: true or false")
        return word == "TRUE"
    if name in _MINIMUMS and (type(value) is not int or value < _MINIMUMS[name]):
        raise ValueError(f"{name}={value!r}: allowed: an integer of at least {_MINIMUMS[name]}")
    if name == "max_ahead" and duration_of(value) is None:
        raise ValueError(f"{name}={value!r}: allowed: a duration such as '1 HOUR'")
    if name in _STRINGS and not (isinstance(value, str) and value):
        raise ValueError(f"{name}={value!r}: allowed: a string that is not empty")
    return value


def duration_of(value: SqlValue) -> int | None:
    """Return the milliseconds of a string such as '1 HOUR' or '1h', or None for any other value."""
    count, _, unit = str(value).strip().upper().rstrip("S").partition(" ")
    return int(count) * UNITS_MS[unit] if count.isdecimal() and unit in UNITS_MS else parse_duration(value)


def delimiter_of(options: OptionValues, name: str) -> str:
    """Return the character that `value_delimiter` or `key_delimiter` stands for."""
    delimiter = str(options.get(name, ","))
    return _DELIMITERS.get(delimiter.upper(), delimiter)


def window_calendar_of(text: str, node: syntax.Node, options: OptionValues) -> Calendar | None:
    """Return the calendar of the window in the key, if it has one. Raise SqlError if it is invalid."""
    kind, size, zone = map(options.get, ("window_type", "window_size", "window_time_zone"))
    try:
        return calendar_of(str(kind), str(size), None if zone is None else str(zone))
    except ValueError as error:
        raise error_at(text, node.at, node.width, str(error)) from None


def window_ms_of(text: str, node: syntax.Node, options: OptionValues) -> int | None:
    """Return the size of the window in the key: 0 for session windows, None if keys are not windowed.

    Raises:
        SqlError: The type or size is invalid.
    """
    if calendar := window_calendar_of(text, node, options):
        return calendar.longest_ms
    kind, size = options.get("window_type"), str(options.get("window_size", ""))
    if kind is None:
        return None
    if str(kind).upper() == "SESSION":
        return 0
    if str(kind).upper() not in ("TUMBLING", "HOPPING") or (size_ms := duration_of(size)) is None:
        message = (
            f"window_type={kind!r}, window_size={size!r}: allowed: 'TUMBLING' or 'HOPPING' with a size such as "
            "'1 MINUTE', or 'SESSION'"
        )
        raise error_at(text, node.at, node.width, message)
    return size_ms
