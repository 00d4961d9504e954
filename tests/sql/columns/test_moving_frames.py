"""Aggregates over moving frames equal those of each frame on its own, and need little work for each row."""

import math
import random

import pytest

from streamlog.sql.columns import moving_frames
from streamlog.sql.columns.moving_frames import frame_results
from streamlog.sql.functions.aggregates import AGGREGATES, col
from tests.sql.pull.oracle import databases, random_rows

CALLS = [
    "COUNT(*)", "COUNT(n)", "SUM(n)", "SUM(d)", "AVG(x)", "MIN(s)", "MAX(t)", "COUNT(DISTINCT s)", "SUM(DISTINCT x)",
    "AVG(DISTINCT n)", "MEDIAN(n)", "QUANTILE_DISC(s, 0.3)", "QUANTILE_CONT(x, 0.9)", "VAR_SAMP(n)", "ARG_MAX(id, -id)",
    "SUM(n) FILTER (WHERE k = 1)",
]  # fmt: skip
CONSTANTS = {"PERCENTILE": [0.3], "PERCENTILE_DISC": [0.3], "TOPK": [3], "TOPKDISTINCT": [3]}


@pytest.mark.parametrize(
    "seed", [*range(2), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 20))]
)
def test_frames_agree_with_duckdb(seed, monkeypatch):
    monkeypatch.setattr(moving_frames, "NARROW_ROWS", 1)
    rng = random.Random(seed)
    offsets = ["9 PRECEDING", "2 PRECEDING", "CURRENT ROW", "1 FOLLOWING", "7 FOLLOWING"]
    with databases(a=random_rows(rng, 60), empty=[]) as compare:
        for table in ["a"] * 12 + ["empty"]:
            low, high = sorted(rng.sample(range(7), 2))
            bounds = ["UNBOUNDED PRECEDING", *offsets, "UNBOUNDED FOLLOWING"]
            order = rng.choice(["id ROWS", "n RANGE", "n DESC RANGE", "n NULLS FIRST RANGE"])
            window = f"{rng.choice(['', 'PARTITION BY k'])} ORDER BY {order} BETWEEN {bounds[low]} AND {bounds[high]}"
            compare(
                f"SELECT id, {', '.join(f'{call} OVER w' for call in CALLS)} FROM {table} WINDOW w AS ({window})"
            )


def all_aggregates():
    for name, about in AGGREGATES.items():
        if about.name == name and about.columns == 1:
            yield pytest.param(about.make(col, *CONSTANTS.get(name, [])), id=name)
    for name in ("LATEST_BY_OFFSET", "EARLIEST_BY_OFFSET", "COLLECT_SET", "COLLECT_LIST"):
        for constants in ([3], [3, False]):
            yield pytest.param(AGGREGATES[name].make(col, *constants), id=f"{name}{constants}")


@pytest.mark.parametrize("aggregate", list(all_aggregates()))
def test_result_is_that_of_the_frame_alone(aggregate, monkeypatch):
    monkeypatch.setattr(moving_frames, "NARROW_ROWS", 0)
    rng = random.Random(3)
    for _ in range(20):
        values = [rng.choice([None, *range(6)]) for _ in range(30)]
        frames = list(zip(*(sorted(rng.choices(range(31), k=25)) for _ in range(2)), strict=True))
        for frame, result in zip(frames, frame_results(aggregate, values, frames, "none"), strict=True):
            (expected,) = frame_results(aggregate, values, [frame], "none")
            assert result == (pytest.approx(expected) if isinstance(expected, float) else expected)


@pytest.mark.parametrize("name", ["SUM", "SUM_DISTINCT"])
@pytest.mark.parametrize("outlier", [1e300, math.inf, math.nan])
def test_outlier_leaves_no_trace_in_later_frames(name, outlier):
    values = [outlier, *map(float, range(100))]
    frames = [(start, start + 50) for start in range(51)]
    results = frame_results(AGGREGATES[name].make(col), values, frames, None)
    assert results[1:] == [sum(values[start:end]) for start, end in frames[1:]]


class Counted(int):
    """An integer that counts the operations on it."""

    operations = 0

    def _counting(name):
        def operate(self, *others):
            Counted.operations += 1
            return getattr(int, name)(self, *others)

        return operate

    __hash__, __eq__, __ne__, __lt__, __gt__, __radd__, __float__ = map(
        _counting, ("__hash__", "__eq__", "__ne__", "__lt__", "__gt__", "__radd__", "__float__")
    )


@pytest.mark.parametrize("name", ["SUM", "MAX", "COUNT_DISTINCT", "SUM_DISTINCT", "MEDIAN", "MODE", "STDDEV"])
@pytest.mark.parametrize(("before", "after"), [(2_000, 0), (0, 2_000), (500, 500)])
def test_operations_grow_with_the_rows_and_not_with_the_frames(name, before, after):
    values = [Counted(row * 7919 % 1_500) for row in range(2_000)]
    frames = [(max(0, row - before), min(2_000, row + after + 1)) for row in range(2_000)]
    Counted.operations = 0
    frame_results(AGGREGATES[name].make(col), values, frames, None)
    assert 0 < Counted.operations < 50 * len(values)
