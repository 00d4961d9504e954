"""Convert the columns of a SQL result to Arrow arrays of their declared types.

The values of an undeclared column need not have the type that was inferred for it. Arrow then chooses the type, and
if the values have none in common, they become strings, with a warning.

`Rows.arrow` keeps the types that Arrow infers from Python's values, on which programs rely: arithmetic wraps around
sooner in int32, and a map is not read back as a dict. There the declared types only apply where values are missing,
and to the precision of decimals.
"""

import warnings
from collections.abc import Sequence
from contextlib import suppress
from datetime import time, timedelta
from decimal import Decimal
from itertools import chain
from typing import Any, Final, Protocol
from uuid import UUID

import msgspec

from streamlog.dates import date, datetime
from streamlog.files.arrow_types import ARROW_TYPES, DECIMAL128_DIGITS, SQL_TYPES, decimal_type, named_type
from streamlog.values.inference import KINDS, MIXED, common_kind, kinds_of, nested_columns
from streamlog.values.numbers import digits_of

_SCALARS: Final[dict[str, set[type]]] = {
    "BOOLEAN": {bool}, "INTEGER": {int}, "BIGINT": {int}, "DOUBLE": {int, float}, "STRING": {str}, "BYTES": {bytes},
    "DATE": {date}, "TIME": {time}, "TIMESTAMP": {datetime}, "INTERVAL": {timedelta},
}  # fmt: skip
"""The Python types that the Arrow type of each SQL type holds unchanged."""
_EMPTY_SCALE: Final = 18
"""The scale of a decimal column that has neither a declared scale nor any values."""


class ColumnType(Protocol):
    """The parts of a SQL type that determine how its values are exported."""

    @property
    def name(self) -> str: ...
    @property
    def element(self) -> ColumnType | None: ...
    @property
    def fields(self) -> Sequence[tuple[str, ColumnType]]: ...
    @property
    def precision(self) -> int | None: ...
    @property
    def scale(self) -> int | None: ...
    @property
    def may_overflow(self) -> bool: ...
    def contains(self, *names: str) -> bool: ...


def array_of(arrow: Any, values: list[Any], declared: ColumnType | None, is_strict: bool) -> Any:
    """Build an array with the `pyarrow` module `arrow`. Unless `is_strict`, inferred types take precedence."""
    invalid = (arrow.ArrowException, OverflowError, TypeError)
    classes = [set(map(type, column)) for _, column in nested_columns(values)]
    if UUID in chain(*classes):  # They are exported as strings.
        return array_of(arrow, _with_uuid_strings(values), declared, is_strict)
    if declared is not None and declared.contains("DOUBLE") and Decimal in chain(*classes):
        # The average of DECIMAL values is exact until here. `Rows.arrow` keeps it if a decimal128 can hold it.
        with suppress(*invalid):
            exact = None if is_strict else arrow.array(values, _arrow_type(arrow, values, declared, False))
            if exact is not None and "decimal256" not in str(exact.type):
                return exact
        values = [_with_doubles(value, declared) for value in values]
    if not any(map(_is_misread, classes)):
        with suppress(*invalid):
            return arrow.array(values, _arrow_type(arrow, values, declared, is_strict))
        with suppress(*invalid):
            return arrow.array(values)
        with suppress(*invalid):  # integers of more than 63 bits
            return arrow.array(_with_decimals(values))
    warnings.warn("a column has become text, because no Arrow type holds all its values", stacklevel=1)
    return arrow.array(list(map(_string, values)), arrow.string())


def _is_misread(classes: set[type]) -> bool:
    """Return whether Arrow might take numbers for times, or strings for bytes."""
    kinds = {KINDS[cls] for cls in classes if cls in KINDS}
    return bool(kinds & {"bytes", "date", "time", "timestamp"}) and common_kind(kinds) == MIXED


def _with_doubles(value: Any, declared: ColumnType | None) -> Any:
    """Convert the decimals that are declared as DOUBLE to floats, at any depth."""
    if declared is None:
        return value
    if isinstance(value, list):
        return [_with_doubles(item, declared.element) for item in value]
    if isinstance(value, dict):
        types = dict(declared.fields)
        return {name: _with_doubles(item, types.get(name, declared.element)) for name, item in value.items()}
    return float(value) if type(value) is Decimal and declared.name == "DOUBLE" else value


def _has_gaps(values: list[Any]) -> bool:
    """Return whether the dicts at some position differ in their names."""
    columns = (column for _, column in nested_columns(values))
    return any(len({frozenset(value) for value in column if type(value) is dict}) > 1 for column in columns)


def _with_uuid_strings(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _with_uuid_strings(item) for name, item in value.items()}
    if isinstance(value, list):
        return list(map(_with_uuid_strings, value))
    return str(value) if type(value) is UUID else value


def _with_decimals(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _with_decimals(item) for name, item in value.items()}
    if isinstance(value, list):
        return list(map(_with_decimals, value))
    return Decimal(value) if type(value) is int else value


def _arrow_type(arrow: Any, values: list[Any], declared: ColumnType | None, is_strict: bool) -> Any:
    """Return the Arrow type for a declared type, or the one that Arrow infers if the values are of another."""
    present = [value for value in values if value is not None]
    kinds = set(map(type, present))
    if declared is None or (present and not is_strict and declared.name in (*_SCALARS, "MAP")):
        return arrow.array(present).type
    name = (
        "BIGINT" if declared.may_overflow or (declared.name == "INTEGER" and not is_strict) else declared.name
    )
    if name in _SCALARS and kinds <= _SCALARS[name]:
        has_zone = name == "TIMESTAMP" and "timestamptz" in kinds_of(present)
        return named_type(arrow, ARROW_TYPES["timestamptz"] if has_zone else SQL_TYPES[name])
    if name == "DECIMAL" and kinds <= {int, Decimal}:
        if declared.precision is not None:
            precision = min(declared.precision, DECIMAL128_DIGITS)
            return decimal_type(arrow, precision, min(declared.scale or 0, DECIMAL128_DIGITS))
        # Readers of several Parquet files cast them to the first one's type, so it must hold other results too.
        if is_strict or not present:
            scale = digits_of(map(Decimal, present))[1] if present else _EMPTY_SCALE
            return decimal_type(arrow, DECIMAL128_DIGITS, min(scale, DECIMAL128_DIGITS))
    if name == "ARRAY" and kinds <= {list}:
        return arrow.list_(
            _arrow_type(arrow, list(chain.from_iterable(present)), declared.element, is_strict)
        )
    if name == "MAP" and kinds <= {dict}:
        keys = list(chain.from_iterable(present))
        items = list(chain.from_iterable(map(dict.values, present)))
        key_type = arrow.array(keys).type if keys else arrow.string()
        return arrow.map_(key_type, _arrow_type(arrow, items, declared.element, is_strict))
    if declared.fields and kinds <= {dict} and set().union(*present) <= dict(declared.fields).keys():
        return arrow.struct(
            (field, _arrow_type(arrow, [value.get(field) for value in present], type, is_strict))
            for field, type in declared.fields
        )
    inferred = arrow.array(present).type
    if name == "ANY" and _has_gaps(present):
        warnings.warn(
            "the maps or objects in a column of type ANY have become a struct, with nulls for the entries that "
            "they lack; declare the column or CAST it to keep a MAP",
            stacklevel=1,
        )
    return inferred


def _string(value: Any) -> str | None:
    if value is None or isinstance(value, str):
        return value
    is_json = isinstance(value, (bool, list, dict))
    return msgspec.json.encode(value, enc_hook=str).decode() if is_json else str(value)
