"""Sinks and queries that exist while the class of their declared topic changes."""

import csv
import shutil
from dataclasses import make_dataclass
from decimal import Decimal

import pytest

from streamlog import connectors
from streamlog.errors import ConnectorError
from tests.connectors.databases.helpers import export, run, send
from tests.connectors.declared import copy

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


Sale = make_dataclass("Sale", [("id", int)])
NewSale = make_dataclass("Sale", [("id", int), ("channel", str, "shop")])


class LateField:
    """The export of a topic whose records have the field `channel` before its class does."""

    def __init__(self, cluster, directory, target, table=False):
        self.cluster, self.target, self.table = cluster, target, table
        self.path = directory / f"out.{target}"
        self.url = f"sqlite:///{self.path}"
        self.declare(Sale)

    def declare(self, cls):
        self.cluster.declare_topic("t", key=str, value=cls, table=self.table, partitions=1)

    def add(self, id, **fields):
        send(self.cluster, "t", (b"%d" % id, {"id": id, **fields}))

    def export(self, **options):
        create = {"db": connectors.sql, "parquet": connectors.parquet}.get(self.target, connectors.file)
        copy(self.cluster, create(self.url if self.target == "db" else self.path, **options))

    def change_class(self, **first_fields):
        self.add(1, **first_fields)
        self.export()
        self.add(2, channel="web")
        self.export()
        self.declare(NewSale)
        self.add(3, channel="web")

    def delete(self):
        if self.target == "db":
            run(self.url, "DROP TABLE t")
        else:
            shutil.rmtree(self.path) if self.target == "parquet" else self.path.unlink()

    def channels(self):
        if self.target == "db":
            return [channel for (channel,) in run(self.url, "SELECT channel FROM t ORDER BY id")]
        if self.target == "parquet":
            rows = pytest.importorskip("pyarrow.parquet").read_table(self.path).to_pylist()
        else:
            rows = csv.DictReader(self.path.read_text().splitlines())
        return [row["channel"] or None for row in sorted(rows, key=lambda row: row["id"])]


@pytest.mark.parametrize("keeps_cells", [False, True])
@pytest.mark.parametrize(
    ("target", "table"), [("csv", False), ("parquet", False), ("parquet", True), ("db", False), ("db", True)]
)
def test_default_of_an_exported_field_stops_the_sink(cluster, tmp_path, target, table, keeps_cells):
    sales = LateField(cluster, tmp_path, target, table)
    sales.change_class()
    for _ in range(2):
        with pytest.raises(ConnectorError, match=r"'channel'.*t-0@0.*delete the output.*append=True"):
            sales.export()
    if keeps_cells:
        sales.export(append=True)
    else:
        sales.delete()
        sales.export()
    sales.add(4)
    sales.export()
    assert sales.channels() == [None if keeps_cells else "shop", "web", "web", "shop"]


def test_csv_of_a_table_gets_the_default_of_an_exported_field(cluster, tmp_path):
    sales = LateField(cluster, tmp_path, "csv", table=True)
    sales.change_class()
    sales.export()
    assert sales.channels() == ["shop", "web", "web"]


@pytest.mark.parametrize("target", ["csv", "parquet", "db"])
def test_default_that_no_exported_row_needs_is_accepted(cluster, tmp_path, target):
    sales = LateField(cluster, tmp_path, target)
    sales.change_class(channel="fair")
    sales.add(4)
    sales.export()
    assert sales.channels() == ["fair", "web", "web", "shop"]


@pytest.mark.parametrize("target", ["parquet", "db"])
def test_default_that_only_a_replaced_row_needs_is_accepted(cluster, tmp_path, target):
    sales = LateField(cluster, tmp_path, target, table=True)
    sales.change_class()
    sales.add(1, channel="fair")
    sales.export()
    assert sales.channels() == ["fair", "web", "web"]


def test_late_default_of_none_is_accepted(cluster, tmp_path):
    sales = LateField(cluster, tmp_path, "csv")
    sales.add(1)
    sales.add(2, channel="web")
    sales.export()
    sales.declare(make_dataclass("Sale", [("id", int), ("channel", str | None, None)]))
    sales.add(3)
    sales.export()
    assert sales.channels() == [None, "web", None]


def test_table_of_the_user_keeps_its_own_default(cluster, tmp_path):
    sales = LateField(cluster, tmp_path, "db")
    run(sales.url, "CREATE TABLE t (key TEXT, id INT, channel TEXT DEFAULT 'shop')")
    sales.change_class()
    sales.export()
    assert sales.channels() == ["shop", "web", "web"]


def test_json_lines_have_no_empty_cell_for_a_late_default(cluster, tmp_path):
    sales = LateField(cluster, tmp_path, "jsonl")
    sales.change_class()
    sales.export()
    assert len(sales.path.read_text().splitlines()) == 3
