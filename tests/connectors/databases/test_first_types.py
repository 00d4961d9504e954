"""Columns whose types come from a header, or whose first values do not show their type."""

from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

from streamlog import Record, connectors
from streamlog.files.column_types import native_headers
from tests.connectors.databases.helpers import (
    csv_row,
    engine_for,
    export,
    run,
    sa,
    send_in_order,
    send_records,
)

TYPES = native_headers(
    {"id": "integer", "price": "decimal:10,2", "at": "timestamptz", "day": "date", "logo": "binary"}
)
NULLS = b'{"id":1,"price":null,"at":null,"day":null,"logo":null,"note":null,"n":null}'
VALUES = (
    b'{"id":2,"price":9.50,"at":"2026-01-05T10:00:00Z","day":"2026-01-05","logo":"AP8=","note":"007","n":5}'
)
EXPECTED = (
    2,
    Decimal("9.50"),
    datetime(2026, 1, 5, 10, tzinfo=UTC),
    date(2026, 1, 5),
    b"\0\xff",
    "007",
    5,
)
UNTYPED = (2, 9.5, "2026-01-05T10:00:00Z", "2026-01-05", "AP8=", "007", 5)
CASES = pytest.mark.parametrize(
    ("first", "headers", "expected"),
    [(NULLS, TYPES, EXPECTED), (VALUES, TYPES, EXPECTED), (NULLS, (), EXPECTED), (VALUES, (), UNTYPED)],
    ids=["typed nulls", "typed values", "untyped nulls", "started without types"],
)


@CASES
@pytest.mark.filterwarnings("ignore:Dialect sqlite")
def test_table_has_the_types_of_the_source(cluster, url, first, headers, expected) -> None:
    for record in (Record(value=first, headers=headers), Record(value=VALUES, headers=TYPES)):
        send_records(cluster, "t", record)
        export(cluster, url, "t")
    engine = engine_for(url)
    with engine.connect() as connection:
        table = sa.Table("t", sa.MetaData(), autoload_with=connection)
        _, row = connection.execute(table.select().order_by("_offset"))
    engine.dispose()
    values = [v.replace(tzinfo=v.tzinfo or UTC) if isinstance(v, datetime) else v for v in row[:7]]
    assert tuple(values) == expected
    assert getattr(table.columns["price"].type, "scale", None) == (2 if expected is EXPECTED else None)


@CASES
def test_parquet_has_the_types_of_the_source(cluster, tmp_path, first, headers, expected) -> None:
    parquet = pytest.importorskip("pyarrow.parquet")
    for record in (Record(value=first, headers=headers), Record(value=VALUES, headers=TYPES)):
        send_records(cluster, "t", record)
        with connectors.Worker(cluster) as worker:
            worker.sink("lake", connectors.parquet(tmp_path), "t")
            worker.run(stop_at_end=True)
    row = tuple(parquet.read_table(tmp_path).to_pylist()[1].values())[:7]
    assert row == expected
    assert repr(row[1]) == repr(expected[1])


def test_column_with_a_value_keeps_its_type(cluster, url) -> None:
    for key, code in ((b"a", None), (b"b", "007"), (b"c", 7)):
        send_in_order(cluster, (key, {"code": code}))
        export(cluster, url, "t")
    assert run(url, 'SELECT code FROM t ORDER BY "key"') == [(None,), ("007",), ("7",)]


def test_transform_overrides_the_header(cluster, url) -> None:
    send_records(cluster, "t", Record(value=b'{"at":1767607200,"id":"hidden"}', headers=TYPES))
    export(cluster, url, "t")
    assert run(url, "SELECT at, id FROM t") == [(1767607200, "hidden")]


@pytest.mark.parametrize("key", [None, "zip"])
def test_sqlite_column_becomes_text_and_the_table_keeps_the_rest(cluster, tmp_path, key) -> None:
    file = f"sqlite:///{tmp_path}/a.db"
    send_records(
        cluster, "t", csv_row({"zip": "integer", "x": "double"}, zip="10115", x="0.30000000000000004")
    )
    export(cluster, file, "t", key=key)
    run(
        file,
        "CREATE INDEX by_zip ON t (zip)",
        "CREATE VIEW codes AS SELECT zip, x FROM t INDEXED BY by_zip ORDER BY zip",
        "CREATE TABLE seen (zip)",
        "CREATE TRIGGER note AFTER INSERT ON t BEGIN INSERT INTO seen VALUES (NEW.zip); END",
    )
    send_records(cluster, "t", csv_row({}, zip="01067", x="01"))
    export(cluster, file, "t", key=key)
    assert run(file, "SELECT * FROM codes") == [("01067", "01"), ("10115", "0.30000000000000004")]
    assert run(file, "SELECT * FROM seen") == [("01067",)]
