"""A condition on the key gives the result of a scan, without one."""

from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from uuid import UUID

import pytest

import streamlog
from streamlog import serde
from streamlog.errors import SqlError
from streamlog.sql.columns import scan, topic_source
from streamlog.sql.pull import pull_query
from streamlog.sql.pull.sources import Statement
from streamlog.sql.session import Sql
from tests.support.sharing import open_guest


@dataclass
class Item:
    n: int


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        yield cluster


def outcome(sql, text, parameters):
    try:
        rows = sql(text, *parameters)
    except SqlError as error:
        return str(error)
    return rows.columns, rows.types, list(map(tuple, rows)), rows.warnings


def check(cluster, text, *parameters):
    """Compare a new plan and a reused one with a scan, and return the rows."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pull_query, "key_lookup", lambda *_: None)
        expected = outcome(Sql(cluster), text, parameters)
    for _ in range(3):
        assert outcome(cluster.sql, text, parameters) == expected, parameters
    return expected[2]


def forbid(monkeypatch, owner, name):
    monkeypatch.setattr(owner, name, lambda *_: pytest.fail(f"{name} was called"))


DAY, ID = date(2026, 1, 5), UUID(int=7)
KEYS = {
    "str": (
        str,
        [b"a", b"42", b"", b"\xff", b"2026-01-05T00:00:00Z"],
        ["a", 42, "", "2026-01-05", DAY, "\ud800"],
    ),
    "int": (int, [b"42", b"042", b"7", b"5.5", b'"7"'], [42, 7, "42", 42.0, 5.5, True, 2**70, Decimal(7)]),
    "unreadable": (int, [b"42", b"x"], [42, "x"]),
    "int64": ("int64", [serde.INT64.serialize(42), b"42", b"7"], [42, 7, 2**70]),
    "date": (date, [b"2026-01-05", b'"2026-01-05"', b"2026-01-06"], [DAY, "2026-01-05", "2026-01-05 00:00"]),
    "uuid": (UUID, [str(ID).encode(), b"b"], [ID, str(ID)]),
    "json": ("json", [b'"a"', b"a", b"1"], ["a", "1", 1]),
    "msgpack": (serde.msgpack(int), [b"\x01", b"\xcc\x01", b"\x02"], [1, 2]),
    "bytes": (bytes, [b"a", b"\xff"], ["a", "b", b"\xff"]),
}


@pytest.mark.parametrize("kind", ["table", "events", "event store"])
@pytest.mark.parametrize("keys", KEYS)
def test_lookup_equals_scan(cluster, kind, keys):
    format, stored, values = KEYS[keys]
    cluster.declare_topic("t", key=format, value=Item, table=kind == "table", partitions=2)
    for number, key in enumerate([*stored, *reversed(stored), stored[0]]):
        cluster.topic("t").write(
            b'{"n":%d}' % number, key, partition=int(number % 3 == 0), timestamp=number % 4
        )
    if kind == "event store":
        cluster.topic("t").alter_config(event_store=True)
    for value in (*values, None):
        check(cluster, "SELECT * FROM t WHERE key = ?", value)
    order = " ORDER BY n" * (
        (kind, keys) == ("table", "int")
    )  # Spellings of one key share its position in a scan.
    assert check(cluster, f"SELECT n FROM t WHERE n >= 0 AND t.rowkey IN (?, ?, NULL){order}", *values[:2])
    check(
        cluster, "SELECT n FROM t WHERE key NOT IN (?) AND key IN (SELECT key FROM t WHERE n > 2)", values[0]
    )


def test_declared_key_columns(cluster):
    cluster.sql(
        "CREATE TABLE t (a INT PRIMARY KEY, b STRING PRIMARY KEY, n INT) WITH (kafka_topic='t', partitions=2)"
    )
    for number, key in enumerate([b'[1,"x"]', b'[1, "x"]', b'[2,"x"]', b'[1,"x"]']):
        cluster.topic("t").write(b'{"n":%d}' % number, key, {"h": b"v"}, partition=0, timestamp=number)
    assert check(cluster, "SELECT n FROM t WHERE a = 1 AND b = 'x'") == [(3,)]
    assert check(cluster, "SELECT headers FROM t WHERE a = 1 AND b = 'x'") == [({"h": "v"},)]
    assert check(cluster, "SELECT rowoffset FROM t WHERE a IN (1, 2) AND b = 'x' ORDER BY 1") == [(2,), (3,)]
    assert check(cluster, "SELECT n FROM t WHERE rowkey = ?", '[1, "x"]') == []
    for time, rows in (4, []), (1, [(3,)]):
        assert check(cluster, "SELECT n FROM t WHERE a = 1 AND b = 'x' AND rowtime >= ?", time) == rows


@pytest.mark.parametrize("sample", [2, 1000])
def test_plan_follows_new_fields_and_declarations(cluster, monkeypatch, sample):
    @dataclass
    class Newer(Item):
        unit: str = "kg"

    monkeypatch.setattr(topic_source, "SAMPLE_RECORDS", sample)
    table, text = (
        cluster.declare_topic("t", key=str, value=Item, table=True, partitions=2),
        "SELECT * FROM t WHERE key = 'a'",
    )
    for key in "abc":
        table.write(Item(1), key, partition=0)
    assert check(cluster, text) == [("a", 1)]
    cluster.declare_topic("t", key=str, value=Newer, table=True)
    assert check(cluster, text) == [("a", 1, "kg")]
    cluster.topic("t").write(b'{"n":2,"extra":3}', b"z", partition=0)
    assert check(cluster, text) == [("a", 1, "kg", None)]


@pytest.mark.exclusive("it opens a shared directory itself")
@pytest.mark.parametrize("key", ["a", 7])
def test_lookups_neither_scan_nor_plan(tmp_path, monkeypatch, key):
    monkeypatch.setattr(topic_source, "SAMPLE_RECORDS", 1)
    with streamlog.open(tmp_path, shared=True, sync="off") as owner, open_guest(tmp_path) as guest:
        table = owner.declare_topic("t", key=type(key), value=Item, table=True, partitions=2)
        events = owner.declare_topic("e", key=type(key), value=Item, partitions=2, event_store=True)
        owner.sql("CREATE TABLE v AS SELECT key, SUM(n) AS n FROM e GROUP BY key")
        forbid(monkeypatch, scan, "read_ranges")
        for count in range(1, 5):
            table.write(Item(count), key)
            events.write(Item(1), key)
            for cluster, source in (guest, "t"), (guest, "e"), (guest, "v"), (owner, "v"):
                assert list(
                    cluster.sql(f"SELECT SUM(n) FROM {source} WHERE key IN (?, ?)", key, key * 2)
                ) == [(count,)]
        owner.sql.close()  # A running query changes the catalogue.
        for count in range(5):
            table.write(Item(count), key)
            assert list(guest.sql("SELECT * FROM t WHERE key = ?", key)) == [(key, count)]
            if count == 1:
                forbid(monkeypatch, Statement, "validated")


def test_windows_of_a_key(cluster):
    events = cluster.declare_topic("e", key=str, value=Item, partitions=2)
    for time, key in enumerate("abcab"):
        events.write(Item(1), key, timestamp=1000 * time)
    cluster.sql(
        "CREATE TABLE v AS SELECT key, SUM(n) AS n FROM e WINDOW TUMBLING (SIZE 1 SECOND) GROUP BY key"
    )
    text = "SELECT windowstart FROM v WHERE key IN ('a', 'c') ORDER BY 1"
    assert list(cluster.sql(text)) == list(Sql(cluster)(text)) == [(0,), (2000,), (3000,)]


def test_other_topics_decode_only_the_values_of_the_key(cluster):
    cluster.declare_topic("t", key=str, value=Item, partitions=2).write(Item(1), "a")
    cluster.topic("t").write(b'{"n":"x"}', b"b")
    rows = cluster.sql("SELECT n FROM t WHERE n > 0 AND key = 'a'")
    assert (list(rows), rows.warnings) == ([(1,)], ())


@pytest.mark.parametrize(("column", "value"), [("name", "tea"), ("n", 2), ("day", date(2026, 1, 5))])
def test_result_of_a_nested_query_is_looked_up_by_the_key_in_its_value(cluster, monkeypatch, column, value):
    cluster.sql(f"""
        CREATE STREAM sales (name STRING, n INT, day DATE) WITH (partitions=2);
        CREATE TABLE totals AS SELECT {column}, COUNT(*) FROM (SELECT * FROM sales) GROUP BY {column};
        INSERT INTO sales VALUES ('tea', 2, '2026-01-05'), ('jam', 3, '2026-01-06'), (NULL, NULL, NULL);
    """)
    query = f"SELECT * FROM totals WHERE {column} = ?"
    assert check(cluster, query, value) == [(value, 1)]
    assert check(cluster, query, None) == []
    forbid(monkeypatch, scan, "read_ranges")
    assert list(cluster.sql(query, value)) == [(value, 1)]
