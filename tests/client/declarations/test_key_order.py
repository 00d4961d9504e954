"""A table whose composite keys were imported before its declaration keeps their order of fields."""

import sqlite3
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import TypedDict

import msgspec
import pytest

import streamlog
from streamlog import Record, connectors
from streamlog.streams import Streams
from tests.connectors import importing

DAYS = range(6)


@dataclass(frozen=True)
class Key:
    store: str
    day: int


class StructKey(msgspec.Struct, frozen=True):
    day: int
    store: str


class DictKey(TypedDict):
    store: str
    day: int


@dataclass
class Sales:
    store: str
    day: int
    n: int


KEYS = {
    "dataclass": (Key, Key),
    "struct": (StructKey, StructKey),
    "typed_dict": (DictKey, dict),
    "json": ("json", dict),
}
"""The declared type, and the class of the keys."""


def import_file(cluster, n):
    Path(f"{n}.csv").write_text("store,day,n\n" + "".join(f"x,{day},{n}\n" for day in DAYS))
    source = connectors.files(f"{n}.csv", format="csv", key=["store", "day"], complete=True, append=True)
    importing.copy(cluster, source, to="sales", name=f"file-{n}")


def import_table(cluster, n):
    with closing(sqlite3.connect("shop.db")) as database, database:
        database.execute(
            "CREATE TABLE IF NOT EXISTS t (store TEXT, day INT, n INT, PRIMARY KEY (store, day))"
        )
        database.executemany("REPLACE INTO t VALUES ('x', ?, ?)", [(day, n) for day in DAYS])
    importing.copy(cluster, connectors.tables("sqlite:///shop.db", "t"), to="sales")


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("sales", partitions=3, cleanup_policy="compact")
        yield cluster


def stored_keys(cluster, topic="sales"):
    return {(record.partition, record.key) for record in cluster.topic(topic).read()}


@pytest.mark.parametrize("key", KEYS.values(), ids=KEYS)
@pytest.mark.parametrize("load", [import_file, import_table])
def test_every_writer_spells_the_keys_as_they_are_stored(cluster, caplog, load, key):
    declared, cls = key
    keys = [cls(store="x", day=day) for day in DAYS]

    def check(n):
        assert stored_keys(cluster) == imported
        assert [sales.get(key).n for key in keys] == [n] * len(DAYS)
        assert [row.n for row in cluster.sql("SELECT n FROM sales")] == [n] * len(DAYS)

    load(cluster, 1)
    imported = stored_keys(cluster)
    for _ in range(2):  # the second declaration takes the order from the first
        sales = cluster.declare_topic("sales", key=declared, value=Sales, table=True)
    check(1)
    load(cluster, 2)
    check(2)
    for day in DAYS:
        sales.write(Sales("x", day, 3), key=keys[day])
    check(3)
    for key in keys:
        sales.update(key, lambda row: Sales(row.store, row.day, row.n + 1))
    check(4)
    changes = cluster.declare_topic("changes", key=declared, value=Sales, partitions=3)
    with cluster.producer() as producer:
        producer.send_many(sales, [Record(key=keys[day], value=Sales("x", day, 5)) for day in DAYS])
        producer.send_many(changes, [Record(key=keys[day], value=Sales("x", day, 6)) for day in DAYS])
    check(5)
    app = Streams(cluster, "copy")
    app.stream(changes).to(sales)
    app.run(stop_at_end=True)
    check(6)
    assert not caplog.messages


@pytest.mark.parametrize("key", KEYS.values(), ids=KEYS)
@pytest.mark.parametrize("load", [import_file, import_table])
def test_streams_match_the_keys_with_those_of_other_topics(cluster, caplog, load, key):
    declared, cls = key
    load(cluster, 1)
    sales = cluster.declare_topic("sales", key=declared, value=Sales, table=True)
    copy = cluster.declare_topic("copy", key=declared, value=Sales, table=True, partitions=3)
    visits = cluster.declare_topic("visits", key=declared, value=int, partitions=3)
    joined = cluster.declare_topic("joined", key=declared, value=int, partitions=3)
    for day in DAYS:
        visits.write(day, key=cls(store="x", day=day))
    app = Streams(cluster, "app")
    table = app.table(sales)
    table.to_stream().to(copy)
    app.stream(visits).join(table, lambda day, row: day + row.n).to(joined)
    app.run(stop_at_end=True)
    app = Streams(cluster, "computed")
    computed = app.stream(visits).rekey(lambda day: cls(store="x", day=day))
    computed.join(app.table(sales), lambda day, row: day + row.n).to(joined)
    app.run(stop_at_end=True)
    assert sorted(record.value for record in joined.read()) == sorted([day + 1 for day in DAYS] * 2)
    assert stored_keys(cluster, "copy") == stored_keys(cluster, "joined") == stored_keys(cluster, "visits")
    assert not caplog.messages


def test_a_table_that_is_declared_first_has_the_order_of_its_class(cluster):
    cluster.declare_topic("sales", key=Key, value=Sales, table=True)
    import_file(cluster, 1)
    cluster.declare_topic("sales", key=Key, value=Sales, table=True).write(Sales("x", 0, 2), key=Key("x", 0))
    assert {key for _, key in stored_keys(cluster)} == {b'{"store":"x","day":%d}' % day for day in DAYS}


def test_keys_in_several_orders_are_rejected(cluster):
    for key in (b'{"day":1,"store":"x"}', b'{"store":"x","day":2}'):
        cluster.topic("sales").write(b'{"store":"x","day":1,"n":1}', key=key)
    with pytest.raises(streamlog.errors.TopicAlreadyExistsError, match="another row"):
        cluster.declare_topic("sales", key=Key, value=Sales, table=True)
