"""The part of `typed_columns` that keeps cells of text in Arrow arrays, and so creates no Python object for each.

A function returns None for input that is not regular. The caller then takes it to `typed_columns`.
"""

from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module
from math import isfinite
from struct import Struct
from typing import Any, Final

import msgspec

from streamlog.files.arrow_types import ARROW_TYPES, DECIMAL128_DIGITS, decimal_type, named_type
from streamlog.files.column_types import DATES, ColumnTypes

BLOCK_RECORDS: Final = 4_096
_DATE: Final = r"[1-9]\d{3}-\d\d-\d\d"
_TIMESTAMP: Final = _DATE + r"[T ]\d\d:\d\d:\d\d(\.\d{1,6})?"
_REGULAR: Final = {
    "boolean": "(?i:true|false)",
    "integer": r"-?\d+",
    "double": r"-?\d+(\.\d+)?",
    "decimal": r"-?(0|[1-9]\d{0,18})(\.\d{1,19})?",
    "date": _DATE,
    "timestamp": _TIMESTAMP,
    "timestamptz": _TIMESTAMP + r"(Z|\+00:00)",
}
"""The cells that Arrow reads as `column_types` does. It would also accept others, such as 0x1F and the year 0."""
_FIRST_US, _END_US = -62_135_510_400 * 10**6, 253_402_300_800 * 10**6
"""Python's range of times, without its first day, which the year 0 can reach with an offset."""

validate_json: Final = msgspec.json.Decoder(msgspec.Raw).decode
"""Validates one value. Arrow parses values together, so a malformed one could shift the rows after it."""


def integer_array(arrow: Any, numbers: Sequence[int], kind: Any) -> Any:
    """Build an array of integers or times without nulls. `arrow.array` is slower, and imports pandas."""
    buffers = [None, arrow.py_buffer(Struct(f"{len(numbers)}q").pack(*numbers))]
    return arrow.Array.from_buffers(arrow.int64(), len(numbers), buffers).cast(kind)


def text_arrays(arrow: Any, values: list[bytes]) -> dict[str, Any] | None:
    """Split JSON objects of strings into arrays, if the first object has all the fields."""
    json, blocks = import_module("pyarrow.json"), []
    with suppress(msgspec.DecodeError, ValueError, RecursionError, arrow.ArrowException):
        names = msgspec.json.decode(values[0], type=dict[str, str | None])
        schema = arrow.schema([(name, arrow.string()) for name in names])
        options = json.ParseOptions(schema, newlines_in_values=True, unexpected_field_behavior="error")
        for start in range(0, len(values), BLOCK_RECORDS):
            block = values[start : start + BLOCK_RECORDS]
            deque(map(validate_json, block), maxlen=0)
            data = b"\n".join(block)
            data.decode()  # neither parser checks that it is UTF-8
            if min(block)[:1] != b"{":  # it is the highest byte with which JSON can start
                return None
            reading = json.ReadOptions(use_threads=False, block_size=len(data) + 1)
            blocks.append(json.read_json(arrow.BufferReader(data), reading, options))
        return dict(zip(names, arrow.concat_tables(blocks).columns, strict=True))
    return None


def typed_array(arrow: Any, name: str, types: ColumnTypes, cells: Any) -> Any:
    """Convert an array of strings to the type that a header gives its column, if all its cells are regular."""
    spec, compute = types.specs[name], import_module("pyarrow.compute")
    if spec not in _REGULAR or spec == "decimal" or (types.is_native and spec not in DATES):
        return None
    if not types.is_native and compute.min(lengths := compute.binary_length(cells)).as_py() == 0:
        cells = compute.if_else(lengths.cast(arrow.bool_()), cells, arrow.nulls(len(cells), cells.type))
    return parsed_array(arrow, spec, cells)


def parsed_array(arrow: Any, spec: str, cells: Any) -> Any:
    """Parse an array of strings, or return None if one is irregular. Decimals get the largest of their scales."""
    compute = import_module("pyarrow.compute")
    if not compute.all(compute.match_substring_regex(cells, f"^{_REGULAR[spec]}$")).as_py():
        return None
    if spec == "decimal":
        fractions = compute.binary_length(compute.ascii_ltrim(cells, "-0123456789"))  # with their points
        return cells.cast(decimal_type(arrow, DECIMAL128_DIGITS, max(compute.max(fractions).as_py() - 1, 0)))
    try:
        values = cells.cast(named_type(arrow, ARROW_TYPES[spec]))
    except arrow.ArrowInvalid:  # a number or a date is out of range
        return None
    return values if spec != "double" or isfinite(compute.sum(values).as_py()) else None


def timestamp_array(arrow: Any, cells: Any, has_zone: bool) -> Any:
    """Parse strings like `times.timestamp_of`, which reads all of Arrow's ISO 8601, or else return None."""
    with suppress(arrow.ArrowInvalid):
        values = cells.cast(named_type(arrow, ARROW_TYPES["timestamptz" if has_zone else "timestamp"]))
        limits = import_module("pyarrow.compute").min_max(values.view(arrow.int64())).as_py()
        return values if _FIRST_US <= limits["min"] <= limits["max"] < _END_US else None
    return None
