"""The series in the chart of a SQL result."""

import json
from datetime import date

import pytest

from streamlog.ui.result_charts import drawing

ONE, TWO, THREE = (date(2024, 3, day) for day in (1, 2, 3))


@pytest.mark.parametrize(
    ("columns", "rows", "expected"),
    [
        ("day city n", [(TWO, "a", 2), (ONE, "b", 5), (ONE, "a", 1)], {"a": [1, 2], "b": [5]}),
        ("city day n", [("a", ONE, 1), ("a", TWO, None), (None, ONE, 5)], {"a": [1, None], "null": [5]}),
        ("day status n", [(ONE, 200, 7), (ONE, 404, 1), (TWO, 200, 8)], {"200": [7, 8], "404": [1]}),
        ("city WINDOWSTART WINDOWEND n", [("a", 0, 5, 1), ("b", 0, 5, 2)], {"a": [1], "b": [2]}),
        (
            "city month n",
            [("a", "2024-02", 1), ("b", "2024-01", 2), ("b", "2024-02", 3)],
            {"a": [1], "b": [2, 3]},
        ),
        ("day sensor n", [(ONE, "a", 1), (TWO, "b", 2), (THREE, "a", 3)], {"a": [1, 3], "b": [2]}),
        ("x c n m", [(1, "a", 1, 2), (1, "b", 3, 4)], {"a, n": [1], "a, m": [2], "b, n": [3], "b, m": [4]}),
        ("day low high", [(ONE, 1, 2), (TWO, 1, 4)], {"low": [1, 1], "high": [2, 4]}),
        ("id name n", [(1, "a", 1), (2, "b", 2)], {"n": [1, 2]}),
        ("n", [(3,), (3,), (1,)], {"n": [3, 3, 1]}),
    ],
)
def test_each_series_is_a_line(columns, rows, expected):
    lines = drawing("line", columns.split(), rows, is_grouped=True).lines
    assert {line.label: [value for _, value in line.points] for line in lines} == expected


@pytest.mark.parametrize("kind", ["line", "bar"])
def test_missing_row_does_not_shift_its_series(kind):
    rows = [("x", "a", 1), ("y", "a", 2), ("y", "b", 3)]
    _, tips = json.loads(drawing(kind, ["item", "city", "n"], rows, is_grouped=True).chart.tips)
    assert [tip[1:] for tip in tips] == [["x", "1", "\N{EN DASH}"], ["y", "2", "3"]]


def test_largest_series_are_drawn_in_different_colors():
    rows = [(day, f"s{size}", size) for day in (ONE, TWO) for size in range(10)]
    found = drawing("line", ["day", "name", "n"], rows, is_grouped=True)
    assert [line.label for line in found.lines] == [f"s{size}" for size in range(2, 10)]
    assert (found.rows, found.series, len({line.color for line in found.lines})) == (16, 10, 8)


@pytest.mark.parametrize(("columns", "rows"), [([], []), (["n"], []), (["name"], [("a",)])])
def test_result_without_numbers_has_no_chart(columns, rows):
    assert drawing("line", columns, rows, is_grouped=False) is None
