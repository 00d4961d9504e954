"""The column types of records whose values are native JSON."""

from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

from streamlog.files.column_types import decimal_spec, native_headers, types_of


@pytest.mark.parametrize(
    ("spec", "cell", "expected"),
    [
        ("decimal:10,2", 9.5, Decimal("9.50")),
        ("decimal:10,2", 9.125, Decimal("9.125")),
        ("decimal", 7, Decimal(7)),
        ("decimal", "NaN", "NaN"),
        ("double", "-Infinity", float("-inf")),
        ("double", 2, 2.0),
        ("integer", "n/a", "n/a"),
        ("boolean", 0, False),
        ("boolean", 2, 2),
        ("binary", "AAE=", b"\0\1"),
        ("binary", "", b""),
        ("binary", "é", "é"),
        ("date", "2024-03-01", date(2024, 3, 1)),
        ("date", "infinity", "infinity"),
        ("date", "0044-03-15 BC", "0044-03-15 BC"),
        ("timestamp", "2024-03-01", datetime(2024, 3, 1)),
        ("timestamp", "0044-03-15T10:00:00 BC", "0044-03-15T10:00:00 BC"),
        ("timestamptz", "2024-03-01T10:00:00Z", datetime(2024, 3, 1, 10, tzinfo=UTC)),
    ],
)
def test_values_are_converted_or_left_unchanged(spec, cell, expected):
    assert repr(types_of(native_headers({"a": spec})).convert({"a": cell})["a"]) == repr(expected)


def test_header_has_the_digits_of_decimals_and_omits_strings():
    types = types_of(native_headers({"a": decimal_spec(10, 2), "b": decimal_spec(5, -2), "c": "string"}))
    assert (types.types, types.digits) == ({"a": "decimal", "b": "decimal"}, {"a": (10, 2)})
    assert native_headers({"c": None}) == ()
