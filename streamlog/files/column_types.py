"""The column types that accompany records read from CSV.

The value of such a record is a JSON object of strings, exactly as they appear in the file. A record header
gives the type and spelling of each column that is not a string:

    value                     {"id":"007","price":"1.234,50","day":"01.03.2024"}
    streamlog.column-types    {"price":"double:,","day":"date:dmy"}

| Type | Python value | Spellings |
|---|---|---|
| `boolean` | `bool` | |
| `integer` | `int`, within 64 bits | none for Python's syntax; `.` or `,`, the decimal mark, for formatted numbers |
| `double` | `float` | the same; `ieee` if a cell may be NaN or infinite |
| `decimal` | `Decimal` | the same |
| `date` | `date` | none if no order is needed; `dmy`, `mdy` or `ymd` |
| `time` | `time` | |
| `timestamp` | naive `datetime` | as for `date` |
| `timestamptz` | `datetime` in UTC | as for `date` |

Apply the header to each record separately. Files in one topic can differ, and so can rows of one file: an
`integer` column becomes `double` at its first fraction, and a cell that does not fit its column is a string.

Example:
    ```python
    row = json.loads(record.value)
    if types := types_of(record.headers):
        types.convert(row)
    ```
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from decimal import Decimal
from functools import lru_cache
from math import isfinite
from typing import Any, Final

import msgspec

from streamlog.files.number_cells import parse_number
from streamlog.values.inference import INTEGERS
from streamlog.values.times import parse_date, parse_time, parse_timestamp

HEADER: Final = "streamlog.column-types"
"""The name of the record header."""
NUMBERS: Final = ("integer", "decimal", "double")
DATES: Final = ("date", "timestamp", "timestamptz")
TYPES: Final = ("string", "boolean", *NUMBERS, *DATES, "time")
IEEE_DOUBLE: Final = "double:ieee"
SCHEMA_TYPES: Final = {
    "boolean": "boolean", "int": "integer", "long": "integer", "ulong": "decimal", "double": IEEE_DOUBLE,
    "decimal": "decimal", "date": "date", "time": "time", "timestamp": "timestamptz", "local": "timestamp",
}  # fmt: skip
"""The type for each kind of `values.shapes` that is neither a string nor nested."""
ARROW_TYPES: Final = {
    "boolean": "bool", "integer": "int64", "double": "double", "date": "date32", "time": "time64[us]",
    "timestamp": "timestamp[us]", "timestamptz": "timestamp[us, tz=UTC]",
}  # fmt: skip
"""The Arrow type for each type that has no parameters. The Parquet sink stores these names with its positions."""
DECIMAL_MARKS: Final = (".", ",")
DATE_ORDERS: Final = ("dmy", "mdy", "ymd")
BOOLEANS: Final = {"true": True, "false": False, "yes": True, "no": False}
_FORMULA_ERRORS: Final = (
    *("#n/a", "#div/0!", "#value!", "#ref!", "#num!", "#name?", "#null!", "#error!"),
    *("#nv", "#wert!", "#bezug!", "#zahl!"),  # German Excel
)
MISSING: Final = frozenset({"", "-", "na", "n/a", "nan", "null", "none", "\\n", *_FORMULA_ERRORS})
"""Cells, in lower case, that mean null in a column that is not a string."""
_ALL_BOOLEANS: Final = {**BOOLEANS, "t": True, "f": False, "y": True, "n": False, "1": True, "0": False}

Converter = Callable[[Any], Any]


class ColumnTypes:
    """A parsed header. Instances are shared and must not be modified.

    Attributes:
        types: The type of each column that is not a string.
        specs: The same types with their spellings, as in the header.
        converters: For the same columns, a function from a cell to its Python value. It never raises and
            never drops data: it returns None for a missing value, and any other cell that does not fit
            unchanged.
    """

    def __init__(self, specs: Mapping[str, str]) -> None:
        """Create the types from a `TYPE` or `TYPE:SPELLING` per column. Unknown ones are read as strings."""
        known = {name: spec for name, spec in specs.items() if is_spec(spec) and spec != "string"}
        self.specs: dict[str, str] = known
        self.types: dict[str, str] = {name: spec.partition(":")[0] for name, spec in known.items()}
        self.converters: dict[str, Converter] = {name: converter(spec) for name, spec in known.items()}

    def convert(self, row: dict[str, Any]) -> dict[str, Any]:
        """Replace the cells of a decoded record value with Python values, in place, and return `row`."""
        for name, convert in self.converters.items():
            if name in row:
                row[name] = convert(row[name])
        return row


@lru_cache(256)
def column_types(header: bytes) -> ColumnTypes:
    """Parse the value of the header. A malformed one describes no columns, so all cells remain strings."""
    try:
        return ColumnTypes(msgspec.json.decode(header, type=dict[str, str]))
    except (msgspec.DecodeError, UnicodeDecodeError):
        return ColumnTypes({})


def types_of(headers: Iterable[tuple[str, bytes | None]]) -> ColumnTypes | None:
    """Return the column types in a record's headers, or None if it has none."""
    for name, value in headers:
        if name == HEADER and value:
            return column_types(value)
    return None


def is_spec(spec: str) -> bool:
    """Return whether `spec` is a type with an optional spelling, such as `date` or `date:dmy`."""
    kind, colon, spelling = spec.partition(":")
    spellings = DECIMAL_MARKS if kind in NUMBERS else DATE_ORDERS if kind in DATES else ()
    return spec == IEEE_DOUBLE or (kind in TYPES and (not colon or spelling in spellings))


@lru_cache(None)
def converter(spec: str) -> Converter:
    """Return the function that converts cells of a valid `spec`; see `ColumnTypes.converters`."""
    parse = _parser(spec)

    def convert(cell: Any) -> Any:
        if type(cell) is not str:
            return cell
        try:
            value = parse(cell)
        except (ValueError, ArithmeticError):
            value = None
        if value is None and cell.strip().lower() not in MISSING:
            return cell
        return value

    return convert


def _parser(spec: str) -> Callable[[str], Any]:
    """Return a function that parses a cell, and returns None or raises if it does not fit."""
    if spec == IEEE_DOUBLE:
        return float
    kind, _, spelling = spec.partition(":")
    if kind in NUMBERS:
        number = {"integer": _integer, "double": _double, "decimal": _decimal}[kind]
        if not spelling:
            return number
        return lambda cell: (found := parse_number(cell, spelling)) and number(found.literal)
    parsers: dict[str, Callable[[str], Any]] = {
        "string": str,
        "boolean": lambda cell: _ALL_BOOLEANS.get(cell.strip().lower()),
        "date": lambda cell: parse_date(cell, spelling),
        "time": parse_time,
        "timestamp": lambda cell: _with_zone(parse_timestamp(cell, spelling), False),
        "timestamptz": lambda cell: _with_zone(parse_timestamp(cell, spelling), True),
    }
    return parsers[kind]


def _with_zone(value: datetime | None, is_aware: bool) -> datetime | None:
    return value if value is not None and (value.tzinfo is not None) == is_aware else None


def _integer(literal: str) -> int | None:
    """Parse an integer, which a spreadsheet may also have written as 12.0."""
    whole, _, fraction = literal.partition(".")
    value = int(whole)
    return value if value in INTEGERS and not fraction.strip().strip("0") else None


def _double(literal: str) -> float | None:
    value = float(literal)
    return value if isfinite(value) else None


def _decimal(literal: str) -> Decimal | None:
    value = Decimal(literal)
    return value if value.is_finite() else None
