"""A declared column is filled by a field whose name differs in letter case or punctuation, as that of a class is."""

from datetime import date
from decimal import Decimal

import pytest

from streamlog import connectors
from streamlog.errors import SqlError
from tests.sql.typed_records import memory_cluster, rows, write

COLUMNS = "(order_date DATE, unit_price DECIMAL(6, 2), ship_to STRING)"
ROW = (date(2026, 3, 15), Decimal("9.50"), "Oulu")


@pytest.fixture
def cluster():
    with memory_cluster() as cluster:
        cluster.create_topic("t", partitions=2)
        yield cluster


@pytest.mark.parametrize(
    "text",
    [
        "Order Date,Unit Price,Ship-To\n2026-03-15,9.50,Oulu\n",
        "OrderDate;UNIT_PRICE;ship to\n15.03.2026;9,50;Oulu\n",
    ],
)
@pytest.mark.parametrize("names", ["*", "order_date", "unit_price", "ship_to"])
def test_header_fills_a_declared_column(cluster, tmp_path, names, text):
    cluster.sql(f"CREATE STREAM t {COLUMNS}; CREATE STREAM kept AS SELECT {names} FROM t")
    (tmp_path / "day.csv").write_text(text)
    with connectors.Worker(cluster) as worker:
        worker.source("import", connectors.files(tmp_path / "day.csv", format="csv"), "t")
        worker.run(stop_at_end=True)
    expected = {"*": ROW, "order_date": ROW[:1], "unit_price": ROW[1:2], "ship_to": ROW[2:]}[names]
    assert rows(cluster, f"SELECT {names} FROM t") == rows(cluster, "SELECT * FROM kept") == [expected]


def test_closest_spelling_wins(cluster):
    write(cluster, "t", '{"ship to": "a", "SHIP_TO": "b"}', '{"shipto": "c"}')
    cluster.sql("CREATE STREAM t (ship_to STRING, shipto STRING)")
    assert rows(cluster, "SELECT ship_to FROM t WHERE shipto = 'c'") == [(None,)]
    assert rows(cluster, "SELECT ship_to FROM t WHERE ship_to IS NOT NULL") == [("b",)]


def test_ksqldb_dialect_ignores_only_the_case(cluster):
    write(cluster, "t", '{"Ship To": "a", "CITY": "b"}')
    cluster.sql("CREATE STREAM t (ship_to STRING, city STRING) WITH (kafka_topic='t', value_format='JSON')")
    assert rows(cluster, "SELECT * FROM t") == [(None, "b")]


def test_insert_needs_a_column_list(cluster):
    write(cluster, "t", '{"n": 1}')
    cluster.sql("CREATE STREAM t")
    with pytest.raises(SqlError, match="without a column list"):
        cluster.sql("INSERT INTO t VALUES (2)")
    cluster.sql("CREATE OR REPLACE STREAM t (n INT); INSERT INTO t VALUES (2)")
    assert rows(cluster, "SELECT SUM(n) FROM t") == [(3,)]
