"""Conditions on time, offset and partition are pushed down to the log without changing the result."""

import random
from contextlib import suppress
from datetime import datetime

import pytest

import streamlog
from streamlog.sql.columns.topic_source import TopicSource

RECORDS = 10_000


@pytest.fixture
def decoded(monkeypatch):
    """The partitions and offsets of the records whose columns have been decoded."""
    positions, block = set(), TopicSource.block

    def counting(self, part, names):
        positions.update((part.partition, offset) for offset in part.offsets)
        return block(self, part, names)

    monkeypatch.setattr(TopicSource, "block", counting)
    return positions


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", sync="off", config={"log.retention.ms": -1}) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def pings():
    """Record `n` has the timestamp `10 * n` and is in partition `n % 2`."""
    with streamlog.open(":memory:", sync="off", config={"log.retention.ms": -1}) as cluster:
        cluster.create_topic("pings", partitions=2)
        with cluster.producer() as producer:
            for n in range(RECORDS):
                producer.send("pings", b'{"n":%d}' % n, partition=n % 2, timestamp=10 * n)
        yield cluster


def numbers(cluster, query, *parameters):
    return sorted(row[0] for row in cluster.sql(query, *parameters))


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        ("rowtime >= 99980", [9998, 9999]),
        ("99980 < rowtime", [9999]),
        ("rowtime > 100000 - 2 * 10", [9999]),
        ("rowtime < 20", [0, 1]),
        ("rowtime BETWEEN 500 AND 510", [50, 51]),
        ("rowtime > 499.5 AND rowtime < 500.5", [50]),
        ("rowtime >= TIMESTAMP '1970-01-01 00:01:39.98'", [9998, 9999]),
        ("rowtime >= '1970-01-01T02:01:39.99+02:00'", [9999]),
        ("FROM_UNIXTIME(rowtime) > '1970-01-01 00:01:39.98'", [9999]),
        ("CAST(rowtime AS TIMESTAMP) > NOW() - INTERVAL 10 SECONDS", []),
        ("rowtime >= (SELECT 99990)", [9999]),
        ("rowoffset = 2500", [5000, 5001]),
        ("rowoffset = 2500 AND rowpartition = 1 AND n > 0", [5001]),
        ("rowoffset IN (0, 4999, 7000) AND rowpartition IN (0, 5)", [0, 9998]),
        ("(rowoffset < 1 OR rowoffset > 4998) AND rowpartition > 0", [1, 9999]),
        ("rowoffset IN (SELECT 3) AND rowpartition < 1", [6]),
        ("rowoffset > 5 AND rowoffset < 3", []),
        ("rowoffset = -1", []),
        ("rowoffset >= 5000", []),
        ("rowpartition = 2", []),
    ],
)
def test_only_matching_records_are_decoded(pings, decoded, condition, expected):
    assert numbers(pings, f"SELECT n FROM pings WHERE {condition}") == expected
    assert len(decoded) <= len(expected) + 4


@pytest.mark.parametrize(
    "source",
    [
        "(SELECT n, rowtime AS ts FROM pings) p WHERE ts >= ?",
        "(SELECT n, rowtime AS ts FROM pings UNION ALL SELECT 1, 0) p WHERE ts >= ?",
        "(SELECT 1 AS one) LEFT JOIN pings p ON one = 1 WHERE p.rowtime >= ?",
    ],
)
def test_conditions_reach_topics_through_subqueries_and_joins(pings, decoded, source):
    assert numbers(pings, f"SELECT p.n FROM {source}", 99_990) == [9999]
    assert len(decoded) == 1


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("SELECT n FROM pings WHERE rowoffset < 1 OR n = 777", [0, 1, 777]),
        ("SELECT n FROM pings WHERE NOT rowtime >= 20", [0, 1]),
        ("SELECT n FROM pings WHERE rowoffset NOT BETWEEN 1 AND 9999", [0, 1]),
        ("SELECT n FROM pings WHERE rowoffset = n", [0]),
        ("SELECT n FROM (SELECT n, rowtime FROM pings ORDER BY n LIMIT 3) WHERE rowtime > 10", [2]),
        (
            "SELECT r FROM (SELECT ROW_NUMBER() OVER (ORDER BY n) r, rowtime FROM pings) WHERE rowtime = 50",
            [6],
        ),
        ("SELECT n FROM (SELECT n, n AS rowtime FROM pings) WHERE rowtime = 50", [50]),
    ],
)
def test_conditions_that_cannot_be_pushed_down(pings, query, expected):
    assert numbers(pings, query) == expected


def test_datetime_parameter_is_pushed_down(pings, decoded):
    assert numbers(
        pings, "SELECT n FROM pings WHERE rowtime >= ?", datetime(1970, 1, 1, 0, 1, 39, 990_000)
    ) == [9999]
    assert len(decoded) == 1


def assert_ranges_match_full_scan(cluster, name):
    rows = cluster.sql(f"SELECT n, rowtime, rowoffset FROM {name}")
    assert rows
    for position, column in ((1, "rowtime"), (2, "rowoffset")):
        for low in range(-1, max(row[position] for row in rows) + 3, 3):
            for high in (low, low + 7, 10**6):
                expected = sorted(row.n for row in rows if low <= row[position] <= high)
                query = f"SELECT n FROM {name} WHERE {column} BETWEEN ? AND ?"
                assert numbers(cluster, query, low, high) == expected, (column, low, high)


def test_timestamps_out_of_order_after_deleted_records(cluster):
    rng = random.Random(1)
    cluster.create_topic("t")
    with cluster.producer() as producer:
        for n in range(50):
            producer.send("t", b'{"n":%d}' % n, timestamp=rng.randrange(50))
            if n % 7 == 0:
                producer.flush()
    cluster.topic("t")[0].delete_records(10)
    assert_ranges_match_full_scan(cluster, "t")


def test_aborted_and_open_transactions_stay_invisible(cluster):
    cluster.create_topic("t")
    with cluster.producer(transactional_id="writer") as producer:

        def send_five(first):
            for n in range(first, first + 5):
                producer.send("t", b'{"n":%d}' % n, timestamp=n + 1)
            producer.flush()

        for first in range(0, 30, 5):
            with suppress(ZeroDivisionError), producer.transaction():
                send_five(first)
                if first % 10:
                    raise ZeroDivisionError
        assert_ranges_match_full_scan(cluster, "t")
        with producer.transaction():
            send_five(30)
            assert numbers(cluster, "SELECT n FROM t WHERE rowtime > 6") == [*range(10, 15), *range(20, 25)]
            assert numbers(cluster, "SELECT n FROM t WHERE rowoffset IN (7, 5, 12, 37)") == [10]
            assert numbers(cluster, "SELECT n FROM t WHERE rowtime > 32") == []


def test_compacted_topic_with_gaps(cluster):
    rng = random.Random(2)
    cluster.create_topic(
        "t", config={"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0, "segment.ms": 1}
    )
    with cluster.producer() as producer:
        for n in range(50):
            producer.send("t", b'{"n":%d}' % n, key=b"%d" % rng.randrange(15), timestamp=rng.randrange(50))
            if n % 4 == 0:
                producer.flush()
    cluster.clean()
    assert cluster.sql("SELECT COUNT(*) FROM t")[0][0] < 50
    assert_ranges_match_full_scan(cluster, "t")


def test_replaced_rows_of_a_table_do_not_reappear(cluster):
    rng = random.Random(3)
    cluster.sql("CREATE TABLE t (id STRING PRIMARY KEY, n INT)")
    with cluster.producer() as producer:
        for n in range(50):
            value = None if n % 6 == 0 else b'{"n":%d}' % n
            producer.send("t", value, key=b"%d" % rng.randrange(15), timestamp=rng.randrange(50))
    assert_ranges_match_full_scan(cluster, "t")


def test_event_time_is_not_mistaken_for_record_time(cluster):
    cluster.sql("CREATE STREAM t (n INT, at BIGINT) WITH (timestamp='at')")
    with cluster.producer() as producer:
        for n in range(10):
            producer.send("t", b'{"n":%d,"at":%d}' % (n, 1000 * n), timestamp=10 - n)
    assert numbers(cluster, "SELECT n FROM t WHERE rowtime >= 8000") == [8, 9]
    assert numbers(cluster, "SELECT n FROM t WHERE rowtime < 1000") == [0]
    assert numbers(cluster, "SELECT SUM(n) FROM t WINDOW TUMBLING (SIZE 5 SECONDS)") == [10, 35]
