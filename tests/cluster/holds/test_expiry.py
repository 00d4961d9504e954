"""An expired row of a table gets a tombstone, unless that would delete a live row."""

import pytest

import streamlog
from streamlog.client.services.internals import admin_of
from streamlog.cluster.holds import expiry
from streamlog.errors import StoreFullError
from tests.cluster.holds.tables import group, lookup
from tests.streams.scenes import warned
from tests.support.open_transactions import OtherTransaction
from tests.support.waiting import until


@pytest.fixture
def prices(prices):
    prices.table.alter_config(cleanup_policy="compact,delete", retention_ms="1h")
    return prices


def records(prices):
    return sorted(((record.key, record.value) for record in prices.table.read()), key=str)


@pytest.mark.parametrize("rows_max", [2, 1_000])
@pytest.mark.parametrize("clean", ["clean", "compact", "close"])
def test_each_expired_row_gets_one_tombstone(prices, monkeypatch, clean, rows_max):
    monkeypatch.setattr(expiry, "ROWS_MAX", rows_max)
    prices.table.alter_config(max_message_bytes=400)
    keys = [f"key {number}" for number in range(10)]
    for key in [*keys, *keys, "renewed", "deleted"]:
        prices.table.write(1, key=key)
    prices.table.write(None, key="deleted")
    prices.clock.advance("40m")
    prices.table.write(2, key="renewed")
    prices.table.write(1, key="backdated", timestamp=prices.clock.wall_ms() - 3_000_000)
    prices.clock.advance("30m")
    written = sum(partition.high_watermark for partition in prices.table.partitions)
    for _ in range(2):
        if clean == "close":
            prices.reopen()
        elif clean == "compact":
            admin_of(prices.cluster).compact("prices")
        else:
            prices.cluster.clean()
    deleted = {key for key, value in records(prices) if value is None}
    assert deleted - {"deleted"} == {*keys, "backdated"}
    assert sum(partition.high_watermark for partition in prices.table.partitions) == written + len(keys) + 1
    assert prices.table.items() == [("renewed", 2)]
    prices.wait("2h")
    prices.wait("2h")
    assert records(prices) == []


def test_row_that_is_written_during_the_scan_stays(prices, monkeypatch):
    append = expiry._Scan._append

    def append_late(scan, keys):
        if b"raced" in keys:
            prices.table.write(2, key="raced", partition=0)
        return append(scan, keys)

    monkeypatch.setattr(expiry._Scan, "_append", append_late)
    for key in "raced", "expired":
        prices.table.write(1, key=key, partition=0)
    prices.wait("61m")
    assert records(prices) == [("expired", None), ("raced", 2)]


@pytest.mark.parametrize("commits", [True, False])
def test_row_in_an_open_transaction_waits_for_its_end(prices, commits):
    prices.table.write(1, key="row")
    prices.clock.advance("3599s")
    with OtherTransaction(prices.cluster, "other") as transaction:
        transaction.send(prices.table, 2, key="row")
        prices.wait("2s")
        transaction.end(commits)
    prices.cluster.clean()
    assert records(prices) == [("row", 2 if commits else None)]


@pytest.mark.parametrize(("stored", "partition"), [(b"07", 0), (b"07", 1), (b"7", 1)])
def test_live_row_in_another_spelling_or_partition_stays(prices, stored, partition):
    table = prices.cluster.declare_topic("t", key=int, value=int, table=True, partitions=2, retention_ms="1h")
    prices.cluster.topic("t").write(b"1", key=stored, partition=partition)
    prices.clock.advance("40m")
    table.write(2, key=7, partition=0)
    prices.wait("30m")
    assert [(record.key, record.value) for record in table.read()] == [(7, 2)]


@pytest.mark.parametrize("policy", ["compact,delete", "delete"])
@pytest.mark.parametrize(
    "definition",
    ["(id STRING PRIMARY KEY, site STRING) WITH ({}, partitions=2)", "WITH ({}) AS SELECT * FROM logins"],
)
def test_view_loses_the_expired_rows_of_a_sql_table(prices, definition, policy):
    sql, options = prices.cluster.sql, f"retention_ms=3600000, cleanup_policy='{policy}'"
    sql("CREATE TABLE logins (id STRING PRIMARY KEY, site STRING) WITH (partitions=2)")
    sql(f"CREATE TABLE sessions {definition.format(options)}")
    sql("CREATE TABLE online AS SELECT site, COUNT(*) AS n FROM sessions GROUP BY site")
    insert = f"INSERT INTO {'logins' if 'logins' in definition else 'sessions'} VALUES (?, ?)"
    for id, site in ("a", "shop"), ("b", "blog"):
        sql(insert, id, site)
    prices.clock.advance("40m")
    sql(insert, "c", "shop")
    assert sorted(map(tuple, sql("SELECT * FROM online"))) == [("blog", 1), ("shop", 2)]
    prices.wait("30m")
    assert list(map(tuple, sql("SELECT * FROM online"))) == [("shop", 1)]
    assert [row.id for row in sql("SELECT * FROM sessions")] == ["c"]


def test_hold_does_not_delay_the_retention_of_an_uncompacted_table(prices):
    prices.table.alter_config(cleanup_policy="delete")
    group(prices)
    prices.table.write(1, key="row")
    prices.wait("61m")
    assert records(prices) == [("last-0", None), ("last-1", None), ("row", None)]
    prices.wait("61m")
    assert records(prices) == []


def test_topic_that_is_not_described_as_a_table_gets_no_tombstone(prices):
    topic = prices.cluster.create_topic("t", cleanup_policy="compact,delete", retention_ms="1h")
    topic.write(b"1", key=b"row")
    prices.wait("61m")
    assert (topic[0].log_start_offset, topic[0].high_watermark) == (1, 1)


@pytest.mark.parametrize("read", [group, lookup])
def test_hold_keeps_tombstones_but_no_expired_values(prices, read):
    prices.table.write(1, key="read")
    read(prices)
    prices.wait("61m")
    prices.table.write(1, key="unread")
    for _ in range(10):
        prices.wait("61m")
    assert records(prices) == [("last-0", None), ("last-1", None)] * (read is group) + [
        ("read", None),
        ("unread", None),
    ]
    assert list(warned()) == ["records-missed"] * (read is group)
    read(prices)
    assert list(warned()) == ["records-missed"] * (read is group)
    prices.wait("61m")
    prices.wait("61m")
    assert not {key for key, _ in records(prices)} & {"read", "unread"}


def test_full_store_frees_expired_rows_and_then_writes_their_tombstones(prices):
    prices.reopen(disk_bytes_max=4 << 20)
    blobs = prices.cluster.declare_topic(
        "t", key=int, value=bytes, table=True, partitions=2, retention_ms="1h"
    )
    with pytest.raises(StoreFullError):
        for count in range(1_000):
            blobs.write(bytes(20_000), key=count)
    prices.wait("61m")

    def has_tombstones():  # They fit once the broker has freed the deleted rows' pages, in turns of its own.
        prices.cluster.clean()
        return len(list(blobs.read())) == count

    until(has_tombstones)
    assert sorted((record.key, record.value) for record in blobs.read()) == [
        (key, None) for key in range(count)
    ]


def test_tombstones_survive_the_leader_that_wrote_them(tmp_path, prices):
    with streamlog.open(tmp_path / "three", brokers=3, sync="off", runtime=prices.clock.runtime()) as cluster:
        options = {"partitions": 2, "replication_factor": 3, "retention_ms": "1h"}
        table = cluster.declare_topic("t", key=str, value=int, table=True, **options)
        table.write(1, key="row", partition=0, timestamp=prices.clock.wall_ms() - 3_599_000)
        prices.clock.advance("2s")
        cluster.clean()
        cluster.brokers[table.partitions[0].leader].stop()
        assert [(record.key, record.value) for record in table.read()][-1:] == [("row", None)]
