"""Arrow export of records that have CSV column types."""

import json
from collections.abc import Iterator
from datetime import UTC, date, datetime, time
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog.files.column_types import HEADER

pytest.importorskip("pyarrow")


@pytest.fixture(params=[1, 2], ids=["one block", "two blocks"])
def export(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Any]:
    """Return a function that exports pairs of a cell and its type, and returns the Arrow column."""
    with streamlog.open(tmp_path / "data") as cluster:

        def column(cells: list[tuple[str | None, str | None]]) -> Any:
            topic = cluster.create_topic("t", request.param)
            with cluster.producer() as producer:
                for number, (cell, spec) in enumerate(cells):
                    headers = spec and [(HEADER, json.dumps({"key": spec}).encode())]
                    value = json.dumps({"id": "007", "key": cell}).encode()
                    producer.send("t", value, headers=headers, partition=number * request.param // len(cells))
            order = [("partition", "ascending"), ("offset", "ascending")]
            table = topic.to_arrow().sort_by(order)
            assert topic.arrow_batches().read_all().sort_by(order).equals(table)
            assert set(table["id"].to_pylist()) == {"007"}
            return table["value_key"]

        yield column


@pytest.mark.parametrize(
    ("cells", "kind", "values"),
    [
        (
            [("1", "integer"), ("N/A", "integer"), (None, None), ("3 ", "integer")],
            "int64",
            [1, None, None, 3],
        ),
        ([("1", "integer"), ("1.200,5", "double:,"), ("2", "integer")], "double", [1, 1200.5, 2]),
        ([("1.5", "double"), ("NaN", "double")], "double", [1.5, None]),
        ([("1", "integer"), ("9.50", "decimal")], "decimal128(38, 2)", [1, Decimal("9.50")]),
        ([("yes", "boolean"), (None, "boolean")], "bool", [True, None]),
        (
            [("01/02/2024", "date:dmy"), ("01/02/2024", "date:mdy")],
            "date32[day]",
            [date(2024, 2, 1), date(2024, 1, 2)],
        ),
        (
            [("2024-01-02", "date"), ("2024-01-02 00:00", "timestamp")],
            "timestamp[us]",
            [datetime(2024, 1, 2)] * 2,
        ),
        (
            [("2024-01-02 01:00+01", "timestamptz")],
            "timestamp[us, tz=UTC]",
            [datetime(2024, 1, 2, tzinfo=UTC)],
        ),
        ([("2:30 PM", "time")], "time64[us]", [time(14, 30)]),
    ],
)
def test_columns_get_the_common_type_of_their_records(
    export: Any, cells: Any, kind: str, values: Any
) -> None:
    column = export(cells)
    assert (str(column.type), column.to_pylist()) == (kind, values)


@pytest.mark.parametrize("spec", [None, "double", "boolean"])
def test_column_with_a_value_that_does_not_fit_keeps_its_strings(export: Any, spec: str | None) -> None:
    with pytest.warns(UserWarning, match="'key' remain strings"):
        assert export([("9.50", "double"), ("no", spec)]).to_pylist() == ["9.50", "no"]


@pytest.mark.parametrize("exact", [(str(2**53 + 1), "integer"), ("0.12345678901234567891", "decimal")])
@pytest.mark.parametrize("order", [1, -1])
def test_numbers_that_a_double_would_round_remain_strings(export: Any, exact: tuple, order: int) -> None:
    cells = [exact, ("0.5", "double")][::order]
    with pytest.warns(UserWarning, match="remain strings"):
        assert export(cells).to_pylist() == [cell for cell, _ in cells]
