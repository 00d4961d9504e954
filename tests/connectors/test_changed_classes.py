"""Sinks and queries that exist while the class of their declared topic changes."""

from dataclasses import make_dataclass
from decimal import Decimal

import pytest

from streamlog import connectors
from streamlog.errors import ConnectorError
from tests.connectors.databases.helpers import export, run

Order = make_dataclass("Order", [("total", int)])


@pytest.fixture
def url(cluster, tmp_path):
    cluster.declare_topic("orders", key=str, value=Order, partitions=2).write(Order(10), key="ann")
    return f"sqlite:///{tmp_path}/a.db"


def test_rows_from_before_a_union_get_their_class_and_its_defaults(cluster, url, tmp_path):
    parquet = pytest.importorskip("pyarrow.parquet")

    def export_both():
        export(cluster, url, "orders", auto_evolve=True)
        with connectors.Worker(cluster) as worker:
            worker.sink("lake", connectors.parquet(tmp_path / "lake"), "orders")
            worker.run(stop_at_end=True)

    export_both()
    order = make_dataclass("Order", [("total", int), ("currency", str, "EUR")])
    refund = make_dataclass("Refund", [("total", int)])
    cluster.declare_topic("orders", key=str, value=order | refund).write(refund(3), key="ann")
    export_both()
    expected = [("Order", "EUR"), ("Refund", None)]
    assert run(url, "SELECT type, currency FROM orders ORDER BY type") == expected
    rows = parquet.read_table(tmp_path / "lake").to_pylist()
    assert sorted((row["type"], row["currency"]) for row in rows) == expected


def test_query_rejects_a_value_of_a_widened_column_until_it_is_rebuilt(cluster, url):
    query = "AS SELECT key, SUM(total) AS total FROM orders GROUP BY key"
    cluster.sql(f"CREATE TABLE sums {query}")
    order = make_dataclass("Order", [("total", Decimal)])
    cluster.declare_topic("orders", key=str, value=order).write(order(Decimal("10.75")), key="ann")
    with pytest.raises(ConnectorError, match=r"incomplete.*column total BIGINT.*rounded or truncated"):
        export(cluster, url, "sums")
    assert run(url, "SELECT total FROM sums") == [(10,)]
    cluster.sql(f"CREATE OR REPLACE TABLE sums WITH (on_change='rebuild') {query}")
    assert [row.total for row in cluster.sql("SELECT total FROM sums")] == [Decimal("20.75")]
    export(cluster, url, "sums")
    assert run(url, "SELECT CAST(total AS REAL) FROM sums") == [(20.75,)]
