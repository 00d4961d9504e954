"""The column types that accompany records read from CSV, a database or Parquet.

The value of a CSV record is a JSON object of strings, exactly as they appear in the file. A record header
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

An entry such as `"?price":"undecided"` marks how a column relates to the topic's other files; see `column_states`.

| Mark | Meaning |
|---|---|
| `undecided:KIND:WORD` | No file has decided the column yet. Its later type applies to this record too |
| `decides` | The record is from the batch that gave a type to earlier cells |
| `inherited` | The type comes from other files. By itself, this file would have text |
| `misfit:KIND` | The cell is a string, but does not make the column text |
| `text` | The column is text. A type in the same header is only for readers that need one |

A source that has types of its own writes native JSON values: numbers, booleans, nulls, ISO 8601 times and base64.
Its header has another name and no spellings. It adds `binary`, `duration`, `uuid` and a decimal's digits. A
`timestamp` may have an offset, as in SQLite and in the results of queries, and is then a `datetime` in UTC:

    value                     {"id":7,"price":1234.50,"day":"2024-03-01","logo":"AAE="}
    streamlog.field-types     {"id":"integer","price":"decimal:10,2","day":"date","logo":"binary"}

Example:
    ```python
    row = json.loads(record.value)
    if types := types_of(record.headers):
        types.convert(row)
    ```
"""

import re
from collections.abc import Callable, Collection, Iterable, Mapping
from decimal import Decimal
from functools import lru_cache
from math import isfinite
from typing import Any, Final
lazy from base64 import b64decode

import msgspec

from streamlog.dates import datetime
from streamlog.record import Headers
from streamlog.values.numbers import EXACT, NON_FINITE
from streamlog.values.times import parse_date, parse_time, parse_timestamp
lazy from streamlog.files.number_cells import parse_number
lazy from streamlog.values.inference import INTEGERS

HEADER: Final = "streamlog.column-types"
"""The name of the record header for cells of text."""
NATIVE_HEADER: Final = "streamlog.field-types"
"""The name of the record header for native JSON values."""
UNDECIDED: Final = "undecided"
DECIDES: Final = "decides"
INHERITED: Final = "inherited"
MISFIT: Final = "misfit"
TEXT: Final = "text"
_MARKS: Final = (UNDECIDED, DECIDES, INHERITED, MISFIT, TEXT)
NUMBERS: Final = ("integer", "decimal", "double")
DATES: Final = ("date", "timestamp", "timestamptz")
TYPES: Final = ("string", "boolean", *NUMBERS, *DATES, "time")
_TEXT_TYPES: Final = ("duration", "uuid")
IEEE_DOUBLE: Final = "double:ieee"
SCHEMA_TYPES: Final = {
    "boolean": "boolean", "int": "integer", "long": "integer", "ulong": "decimal", "double": IEEE_DOUBLE,
    "decimal": "decimal", "date": "date", "time": "time", "timestamp": "timestamptz", "local": "timestamp",
}  # fmt: skip
"""The type for each kind of `values.shapes` that is neither a string nor nested."""
TEXT_KINDS: Final = ("string", "uuid", "bytes")
"""The kinds of `values.shapes` that take a cell as it is written."""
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
_SIZED_DECIMAL: Final = re.compile(r"decimal:([0-9]{1,3}),([0-9]{1,3})")
DECIMAL_STRING: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?")
"""A decimal as SQL writes it in JSON."""

type Converter = Callable[[Any], Any]


class ColumnTypes:
    """A parsed header. Instances are shared and must not be modified.

    Attributes:
        types: The type of each column that is not a string.
        specs: The same types with their spellings, as in the header.
        converters: For the same columns, a function from a cell to its Python value. It never raises and
            never drops data: it returns None for a missing value, and any other cell that does not fit
            unchanged.
        is_native: Whether the values are native JSON, as opposed to cells of text. Only null is then missing.
        text_types: The native columns that are a `duration` or a `uuid`. They are in `specs`, but not in `types`,
            because most readers keep their strings.
        digits: The precision and scale of each decimal column that declares them.
        marks: The mark of each column that has one.
        undecided: The columns that are marked as undecided.
    """

    def __init__(
        self, specs: Mapping[str, str], is_native: bool = False, marks: Mapping[str, str] | None = None
    ) -> None:
        """Create the types from a `TYPE` or `TYPE:SPELLING` per column. Unknown ones are read as strings."""
        is_known, create = (_is_native_spec, _native_converter) if is_native else (is_spec, converter)
        known = {name: spec for name, spec in specs.items() if is_known(spec) and spec != "string"}
        self.is_native = is_native
        self.marks = marks or {}
        self.undecided = [name for name, mark in self.marks.items() if mark.startswith(UNDECIDED)]
        self.specs: dict[str, str] = known
        self.text_types = {name: spec for name, spec in known.items() if spec in _TEXT_TYPES}
        known = {name: spec for name, spec in known.items() if name not in self.text_types}
        self.types: dict[str, str] = {name: spec.partition(":")[0] for name, spec in known.items()}
        self.converters: dict[str, Converter] = {name: create(spec) for name, spec in known.items()}
        self.digits: dict[str, tuple[int, int]] = {
            name: (int(sized[1]), int(sized[2]))
            for name, spec in known.items()
            if (sized := _SIZED_DECIMAL.fullmatch(spec))
        }

    def is_text(self, name: str) -> bool:
        """Return whether other files have made a column text, whatever its type in this record."""
        return self.marks.get(name) == TEXT

    def convert(self, row: dict[str, Any]) -> dict[str, Any]:
        """Replace the cells of a decoded record value with Python values, in place, and return `row`."""
        for name, convert in self.converters.items():
            if name in row:
                row[name] = convert(row[name])
        return row


@lru_cache(256)
def column_types(header: bytes, is_native: bool = False) -> ColumnTypes:
    """Parse the value of the header. A malformed one describes no columns, so all cells remain strings."""
    try:
        entries = msgspec.json.decode(header, type=dict[str, str])
    except msgspec.DecodeError, UnicodeDecodeError:
        return ColumnTypes({})
    marks = {name[1:]: mark for name, mark in entries.items() if name[:1] == "?" and mark.startswith(_MARKS)}
    return ColumnTypes(entries, is_native, None if is_native else marks)


def encoded_header(specs: Mapping[str, str], marks: Mapping[str, str]) -> bytes | None:
    """Return the value of the header for cells of text, or None if a record needs none."""
    entries = dict(specs)
    for name, mark in marks.items():
        entries.setdefault(f"?{name}", mark)
    return msgspec.json.encode(entries) if entries else None


def is_missing(cell: str) -> bool:
    """Return whether a cell is blank or a null marker."""
    return cell.strip().lower() in MISSING


def types_of(headers: Iterable[tuple[str, bytes | None]]) -> ColumnTypes | None:
    """Return the column types in a record's headers, or None if it has none."""
    for name, value in headers:
        if name == HEADER and value:
            return column_types(value)
        if name == NATIVE_HEADER and value:
            return column_types(value, True)
    return None


def native_headers(specs: Mapping[str, str | None]) -> tuple[tuple[str, bytes], ...]:
    """Return the headers for rows of native JSON values. Strings and columns without a type are left out."""
    typed = {name: spec for name, spec in specs.items() if spec not in (None, "string")}
    return ((NATIVE_HEADER, msgspec.json.encode(typed)),) if typed else ()


def without_spellings(headers: Headers, names: Collection[str]) -> Headers:
    """Return the headers for a CSV record whose named columns have been rewritten in Python's syntax."""
    types = types_of(headers)
    if types is None or types.is_native:
        return headers
    specs = types.specs | {name: kind for name, kind in types.types.items() if name in names}
    return tuple((name, msgspec.json.encode(specs) if name == HEADER else value) for name, value in headers)


def decimal_spec(precision: int | None, scale: int | None) -> str:
    """Return the type of a native decimal column, with its digits if they are known."""
    if precision is None or scale is None or not 0 <= scale <= precision < 1_000:
        return "decimal"
    return f"decimal:{precision},{scale}"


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
        except ValueError, ArithmeticError:
            value = None
        if value is None and cell.strip().lower() not in MISSING:
            return cell
        return value

    return convert


def _is_native_spec(spec: str) -> bool:
    return spec in (*TYPES, *_TEXT_TYPES, "binary") or _SIZED_DECIMAL.fullmatch(spec) is not None


def _native_converter(spec: str) -> Converter:
    """Return the function that converts native JSON values of a valid `spec`."""
    parser_for = _native_parsers(spec).get

    def convert(cell: Any) -> Any:
        parse = parser_for(type(cell))
        try:
            value = None if parse is None else parse(cell)
        except ValueError, ArithmeticError:
            return cell
        return cell if value is None else value

    return convert


def _native_parsers(spec: str) -> dict[type, Converter]:
    """Return a parser for each Python type of decoded JSON that needs one."""
    if spec.startswith("decimal"):
        zero = Decimal(0).scaleb(-int(spec.partition(",")[2] or 0))  # adding it pads, and never rounds

        def padded(cell: Any) -> Decimal:
            return EXACT.add(Decimal(str(cell)), zero)

        numbers: dict[type, Converter] = dict.fromkeys((int, float, Decimal), padded)
        return numbers | {str: lambda cell: padded(cell) if DECIMAL_STRING.fullmatch(cell) else None}
    parsers: dict[str, dict[type, Converter]] = {
        "integer": {},
        "boolean": {int: {0: False, 1: True}.get},
        "double": {int: float, Decimal: float, str: {name: float(name) for name in NON_FINITE}.get},
        "timestamp": {str: lambda cell: parse_timestamp(cell, "")},
        "binary": {str: lambda cell: b64decode(cell, validate=True)},
    }
    return parsers[spec] if spec in parsers else {str: _parser(spec)}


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
