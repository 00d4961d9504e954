"""The C extension's loops for joins and stored rows match the Python implementation."""

import random
from datetime import UTC, date, datetime, time
from decimal import Decimal

import pytest

from streamlog._native import speedups
from streamlog.sql.functions.types import DATE, DECIMAL, TIME, TIMESTAMP, UNKNOWN
from streamlog.sql.persistent.common.flows import schema_of
from streamlog.sql.persistent.nested import stored_rows
from streamlog.streams.steps.joins import candidates
from streamlog.streams.tasks.deadlines import FOREVER
from streamlog.streams.tasks.join_buffer import BufferedRecord

pytestmark = pytest.mark.skipif(speedups is None, reason="not built: no compiler, or STREAMLOG_PURE_PYTHON")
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


def packed(types, rows):
    """Return the rows as the C extension and as Python encode them."""
    schema = schema_of({f"c{number}": type for number, type in enumerate(types)})
    format, rows = stored_rows.RowFormat(schema), [schema.type(*row) for row in rows]
    fast = speedups.pack_rows(rows, schema.type, schema.type.__struct_fields__, format._kinds)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(stored_rows, "_pack_rows", None)
        return fast, format.encode(rows)


@pytest.mark.parametrize("width", [0, 1, 15, 16, 40])
def test_rows_of_scalars(width):
    rng = random.Random(width)
    fast, expected = packed([UNKNOWN] * width, [rng.choices(SCALARS, k=width) for _ in range(400)])
    assert fast == expected


def test_rows_of_decimals_and_times():
    rows = [
        (Decimal("1.50"), date(1, 2, 3), datetime(987, 10, 20, 23, 59, 1, 20)),
        (Decimal("-1E+30"), date(2026, 12, 31), datetime(2026, 1, 2)),
        (None, None, None),
    ]
    fast, expected = packed([DECIMAL, DATE, TIMESTAMP], rows)
    assert fast == expected


@pytest.mark.parametrize(
    ("type", "value"),
    [
        *((UNKNOWN, value) for value in (2**63, "\ud800", "x" * 8190, [1], Decimal(1))),
        (TIMESTAMP, datetime(2026, 1, 1, tzinfo=UTC)),
        (DATE, datetime(2026, 1, 1)),
        (DECIMAL, 0),
        (TIME, time(1)),
    ],
)
def test_other_values_are_left_to_python(type, value):
    schema = schema_of({"a": type})
    kinds = stored_rows.RowFormat(schema)._kinds
    for last in (schema.type(value), None):
        assert speedups.pack_rows([schema.type(None), last], schema.type, ("f0",), kinds) is None


@pytest.mark.parametrize("seed", range(30))
def test_join_candidates(monkeypatch, seed):
    monkeypatch.setattr(candidates, "_join_candidates", None)
    rng = random.Random(seed)
    limits = [[rng.choice([-3, 0, 4, 15, FOREVER]) for _ in range(4)] for _ in range(2)]
    records = [BufferedRecord(number // 2 + rng.randrange(12), number, None) for number in range(120)]
    sides, keys = rng.choices([0, 1], k=120), rng.choices([b"a", b"b", b"", None], k=120)
    limit_ms, pairs_max = rng.choice([-1, 30, 2**63 - 1]), rng.choice([1, 7, 10_000])

    def run(function):
        buffers, start, now_ms, steps = ({}, {}), 0, 5, []
        rules = tuple(
            candidates.CandidateRule(buffers[side], buffers[1 - side], *limits[side]) for side in (0, 1)
        )
        while start < len(records):
            steps.append(function(rules, sides, keys, records, start, now_ms, limit_ms, pairs_max))
            start, now_ms = steps[-1][:2]
        return steps, buffers

    assert run(speedups.join_candidates) == run(candidates.join_candidates)
