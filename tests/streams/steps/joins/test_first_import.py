"""The rows of a table's first import apply to earlier events. Later rows keep their own times."""

import sqlite3
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import pytest

import streamlog
from streamlog import Streams, col, connectors

EARLIER_MS = 1_700_000_000_000
NAMES = ["ann", "bob", "eve"]


@dataclass
class Order:
    customer: str


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with streamlog.open(":memory:", num_partitions=2) as cluster:
        orders = cluster.declare_topic("orders", key=int, value=Order, partitions=2)
        for number, name in enumerate(NAMES):
            orders.write(Order(name), key=number, timestamp=EARLIER_MS + number)
        yield cluster


def copy(cluster, source):
    with connectors.Worker(cluster) as worker:
        worker.source("customers", source, to="customers")
        worker.run(stop_at_end=True)


def import_file(cluster, rows):
    Path("customers.csv").write_text(f"name,city\n{rows}")
    copy(cluster, connectors.files("customers.csv", format="csv", key="name", replace=True))


def in_sql(cluster, table="customers c", key="c.key"):
    select = f"SELECT o.customer, c.city FROM orders o JOIN {table} ON o.customer = {key}"
    cluster.sql(f"CREATE STREAM found AS {select}")
    return dict(map(tuple, cluster.sql("SELECT customer, city FROM found")))


def in_python(cluster, **options):
    app = Streams(cluster, "shipping")
    customers = app.table("customers", key="str", value="json", **options)
    orders = app.stream("orders", value="json").rekey(col.customer)
    orders.join(customers, lambda _, customer: customer["city"], value="str").to("found")
    app.run(stop_at_end=True)
    return {record.key.decode(): record.value.decode() for record in cluster.topic("found").read()}


@pytest.mark.parametrize(
    "join",
    [in_python, in_sql, lambda cluster: in_sql(cluster, "customers FOR SYSTEM_TIME AS OF o.rowtime AS c")],
)
def test_earlier_events_find_only_the_first_import(cluster, join):
    import_file(cluster, "ann,Oslo\nbob,Rome\n")
    import_file(cluster, "ann,Bonn\nbob,Rome\neve,Graz\n")
    assert join(cluster) == {"ann": "Oslo", "bob": "Rome"}


@pytest.mark.parametrize(("versioned", "cities"), [(False, {"ann": "Oslo"}), (True, {})])
def test_versioned_table_has_no_rows_before_their_time(cluster, versioned, cities):
    import_file(cluster, "ann,Oslo\n")
    assert in_python(cluster, versioned=versioned) == cities


def test_import_after_the_rows_of_a_program_is_not_the_first(cluster):
    cluster.declare_topic("customers", key=str, value="json", table=True).write({"city": "Graz"}, key="eve")
    Path("more.csv").write_text("name,city\nann,Oslo\n")
    copy(cluster, connectors.files("more.csv", format="csv", key="name"))
    assert in_python(cluster) == {}


@pytest.mark.parametrize("was_empty", [False, True])
def test_rows_of_a_database_apply_if_they_existed_at_its_first_import(cluster, was_empty):
    pytest.importorskip("sqlalchemy")
    with closing(sqlite3.connect("shop.db", autocommit=True)) as database:
        database.execute("CREATE TABLE customers (name TEXT PRIMARY KEY, city TEXT)")
        if was_empty:
            copy(cluster, connectors.tables("sqlite:///shop.db", "customers"))
        database.execute("INSERT INTO customers VALUES ('ann', 'Oslo')")
    copy(cluster, connectors.tables("sqlite:///shop.db", "customers"))
    assert in_sql(cluster, key="c.name") == ({} if was_empty else {"ann": "Oslo"})
