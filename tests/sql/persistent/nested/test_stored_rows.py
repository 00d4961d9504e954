"""Rows in the state of nested queries are read back with the same values and types."""

from __future__ import annotations

import random
from datetime import date, datetime, time, timezone
from decimal import Decimal

import pytest

from streamlog.sql.functions.types import DATE, DECIMAL, TIME, TIMESTAMP, UNKNOWN
from streamlog.sql.persistent.common.flows import shape_of
from streamlog.sql.persistent.nested.stored_rows import RowFormat

INTEGERS = [
    sign * 2**power + step
    for sign in (1, -1)
    for power in (0, 5, 7, 8, 15, 16, 31, 32, 62)
    for step in (-1, 0, 1)
]
SCALARS = [
    *INTEGERS,
    *(None, True, False, 0.0, -1.5, float("inf"), "é€😀", b"", b"\xff" * 255, b"\x00" * 256),
    *("x" * size for size in (0, 31, 32, 255, 256, 1000)),
]


def check_round_trip(types, values):
    shape = shape_of({f"c{number}": type for number, type in enumerate(types)})
    format, rows = RowFormat(shape), [shape.type(*row) for row in values]
    assert repr(format.decode(format.encode([*rows, None]))) == repr([*rows, None])


@pytest.mark.parametrize("width", [0, 1, 15, 16, 40])
def test_rows_of_scalars(width):
    rng = random.Random(width)
    check_round_trip([UNKNOWN] * width, [rng.choices(SCALARS, k=width) for _ in range(400)])


def test_rows_of_decimals_and_times():
    rows = [
        (Decimal("1.50"), date(1, 2, 3), datetime(987, 10, 20, 23, 59, 1, 20)),
        (Decimal("-1E+30"), date(2026, 12, 31), datetime(2026, 1, 2)),
        (None, None, None),
    ]
    check_round_trip([DECIMAL, DATE, TIMESTAMP], rows)


@pytest.mark.parametrize(
    ("type", "value"),
    [
        *((UNKNOWN, value) for value in (2**63, [1], Decimal(1))),
        (TIMESTAMP, datetime(2026, 1, 1, tzinfo=timezone.utc)),
        (DATE, datetime(2026, 1, 1)),
        (DECIMAL, 0),
        (TIME, time(1)),
    ],
)
def test_values_that_their_column_does_not_suggest(type, value):
    check_round_trip([type], [(None,), (value,)])
