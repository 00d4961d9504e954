"""Map PostgreSQL values to JSON without loss, so that writing one back stores the same value.

    smallint ... numeric, real    a number at full precision             json, jsonb    unchanged
    NaN, Infinity                 "NaN", "Infinity"                      bytea          base64
    timestamp, timestamptz        "2026-01-02T03:04:05.6", "...Z"        arrays         arrays
    boolean                       true, false                            all others     their text form

The conversion uses the loaders of psycopg 3, some of which this module replaces.
"""

from collections.abc import Iterable
from datetime import time
from typing import Any, Final

import msgspec
lazy from psycopg.types import TypeInfo

from streamlog.dates import date, datetime
from streamlog.files.column_types import decimal_spec

TEXT_FORMAT: Final = 0
TEXT: Final = 25
JSON: Final = ("json", "jsonb")
NUMBERS: Final = ("numeric", "float4", "float8")
TIMESTAMPS: Final = ("timestamp", "timestamptz")
DEFAULT_LOADERS: Final = ("bool", "bytea", "int2", "int4", "int8", "oid", "text", "varchar", "name")
COLUMN_TYPES: Final = {
    16: "boolean", 17: "binary", 20: "integer", 21: "integer", 23: "integer", 26: "integer", 700: "double",
    701: "double", 1082: "date", 1083: "time", 1114: "timestamp", 1184: "timestamptz", 1700: "decimal",
    1186: "duration", 2950: "uuid",
}  # fmt: skip
"""The types of `streamlog.files.column_types`, by OID."""
_PYTHON_TYPES: Final[dict[str, type]] = {
    "double": float, "decimal": float, "date": date, "time": time, "timestamp": datetime, "timestamptz": datetime,
}  # fmt: skip
_FIRST_USER_OID: Final = 16_384
_DOMAIN: Final = "SELECT typbasetype, typtypmod FROM pg_type WHERE oid = %s"

SETTINGS: Final = {
    "datestyle": "ISO",
    "intervalstyle": "iso_8601",
    "timezone": "UTC",
    "extra_float_digits": "1",
}
"""The settings required in every session that reads values."""
OPTIONS: Final = " ".join(f"-c {name}={value}" for name, value in SETTINGS.items())
"""`SETTINGS` as a libpq `options` string."""


class _Loader:
    """The base class for psycopg loaders of text-format values."""

    format = TEXT_FORMAT

    def __init__(self, oid: int, context: Any = None) -> None:
        pass


class _Json(_Loader):
    def load(self, data: Any) -> Any:
        return msgspec.Raw(bytes(data))


class _Number(_Loader):
    def load(self, data: Any) -> Any:
        text = bytes(data)
        return msgspec.Raw(text) if text[-1:].isdigit() else text.decode()


class _Timestamp(_Loader):
    def load(self, data: Any) -> str:
        text = bytes(data).decode().replace(" ", "T", 1)
        return f"{text[:-3]}Z" if text.endswith("+00") else text


def adapt(connection: Any) -> None:
    """Make a connection, and Transformers created for it, return JSON-serializable values."""
    adapters = connection.adapters
    text = adapters.get_loader(TEXT, TEXT_FORMAT)
    own = {
        **dict.fromkeys(JSON, _Json),
        **dict.fromkeys(NUMBERS, _Number),
        **dict.fromkeys(TIMESTAMPS, _Timestamp),
    }
    for info in list(adapters.types):
        if info.name not in DEFAULT_LOADERS:
            adapters.register_loader(info.oid, own.get(info.name, text))


def column_type(oid: int, precision: int | None, scale: int | None) -> str | None:
    """Return the name of a built-in type in the type header, if it has one."""
    kind = COLUMN_TYPES.get(oid)
    return decimal_spec(precision, scale) if kind == "decimal" else kind


def declared_type(connection: Any, oid: int, modifier: int) -> str | None:
    """Return the `column_type` for a type and its modifier. A domain has that of its base type."""
    while oid >= _FIRST_USER_OID:
        oid, modifier = connection.execute(_DOMAIN, [oid]).fetchone() or (0, -1)
    return column_type(oid, *divmod(modifier - 4, 1 << 16))


def is_portable(encoded: str, kind: str | None) -> bool:
    """Return whether the JSON of a value fits its `column_type` in other systems. NaN and 'infinity' do not."""
    try:
        msgspec.json.decode(encoded, type=_PYTHON_TYPES.get((kind or "").partition(":")[0], msgspec.Raw))
    except msgspec.ValidationError:
        return False
    return True


def learn(connection: Any, oids: Iterable[int]) -> None:
    """Register loaders on a connection for the user-defined types with these OIDs."""
    for oid in oids:
        if connection.adapters.get_loader(oid, TEXT_FORMAT) is None:
            connection.adapters.register_loader(oid, _loader_of(connection, oid))


def _loader_of(connection: Any, oid: int) -> Any:
    """Return a loader that reads domains as their base type, arrays as lists and other types as strings."""
    adapters = connection.adapters
    found = connection.execute(
        "SELECT t.typname, t.typbasetype, t.typelem, b.typarray FROM pg_type t "
        "LEFT JOIN pg_type e ON e.oid = t.typelem AND t.typcategory = 'A' LEFT JOIN pg_type b ON b.oid = e.typbasetype "
        "WHERE t.oid = %s",
        [oid],
    ).fetchone()
    name, base, element, array_of_base = found or ("", 0, 0, None)  # the type may have been dropped
    same_as = base or array_of_base
    if same_as:
        learn(connection, [same_as])
        return adapters.get_loader(same_as, TEXT_FORMAT)
    if element:
        TypeInfo(name, element, oid).register(connection)
        return adapters.get_loader(oid, TEXT_FORMAT)
    return adapters.get_loader(TEXT, TEXT_FORMAT)
