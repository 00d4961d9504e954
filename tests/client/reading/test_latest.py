"""All readers of a whole topic agree on the latest record of a key that has moved to another partition."""

import pytest

import streamlog
from streamlog.streams import Streams

KEYS = [f"k{number}" for number in range(24)]
NOW_MS = 1_700_000_000_000


def by_sql(cluster):
    rows = cluster.sql("SELECT id, cents FROM accounts")
    assert not rows.warnings
    return sorted(map(tuple, rows))


def by_lookups(cluster):
    return sorted(
        tuple(row) for key in KEYS for row in cluster.sql("SELECT id, cents FROM accounts WHERE id = ?", key)
    )


def by_join(cluster):
    return sorted(map(tuple, cluster.sql("SELECT a.id, a.cents FROM asks k JOIN accounts a ON k.id = a.id")))


def by_partition(cluster):
    query = "SELECT id, cents FROM accounts WHERE rowpartition = ?"
    numbers = range(len(cluster.topic("accounts")))
    return sorted(tuple(row) for number in numbers for row in cluster.sql(query, number))


def by_offset(cluster):
    query = "SELECT id, cents FROM accounts WHERE rowoffset "
    return sorted(tuple(row) for condition in ("< 12", ">= 12") for row in cluster.sql(query + condition))


def by_arrow(cluster):
    pytest.importorskip("pyarrow", reason="needs the extra `arrow`")
    topic = cluster.topic("accounts")
    table = topic.to_arrow(latest=True)
    assert topic.arrow_batches(latest=True).read_all().to_pylist() == table.to_pylist()
    return sorted((row["key"].decode(), row["cents"]) for row in table.to_pylist())


def by_global_table(cluster):
    found = []
    app = Streams(cluster, "app")
    accounts = app.global_table("accounts", value="json")
    asks = app.stream("asks", value="json")
    asks.join(
        accounts, lambda ask, row: found.append((ask["id"], row["cents"])), key=lambda ask: ask["id"]
    ).to("out")
    app.run(stop_at_end=True)
    return sorted(found)


def write(cluster, keys, cents, timestamp):
    with cluster.producer() as producer:
        for key in keys:
            value = None if cents is None else b'{"cents": %d, "at": %d}' % (cents, NOW_MS - cents)
            producer.send("accounts", value, key=key.encode(), timestamp=timestamp)


def create(cluster, options):
    cluster.sql(f"CREATE TABLE accounts (id STRING PRIMARY KEY, cents INT, at BIGINT) WITH ({options})")
    cluster.sql("CREATE STREAM asks (id STRING) WITH (partitions=2)")
    cluster.sql("INSERT INTO asks VALUES " + ", ".join(f"('{key}')" for key in KEYS))


@pytest.mark.parametrize("step_ms", [1, 0], ids=["later", "same timestamp"])
@pytest.mark.parametrize(
    "read", [by_sql, by_lookups, by_join, by_partition, by_offset, by_arrow, by_global_table]
)
def test_each_key_has_its_latest_row_after_adding_partitions(read, step_ms):
    with streamlog.open(":memory:") as cluster:
        create(cluster, "partitions=2")
        write(cluster, KEYS, 1, NOW_MS)
        cluster.topic("accounts").add_partitions(3)
        write(cluster, KEYS[:10], 2, NOW_MS + step_ms)
        write(cluster, KEYS[10:20], None, NOW_MS + step_ms)
        assert read(cluster) == sorted([(key, 2) for key in KEYS[:10]] + [(key, 1) for key in KEYS[20:]])


@pytest.mark.parametrize("read", [by_sql, by_arrow, by_global_table])
def test_keys_that_move_back_to_their_first_partition(read):
    with streamlog.open(":memory:") as cluster:
        create(cluster, "partitions=1")
        for count in (1, 2, 3):
            write(cluster, KEYS, count, NOW_MS + count)
            cluster.topic("accounts").add_partitions(count + 1)
        assert read(cluster) == sorted((key, 3) for key in KEYS)


def test_event_time_does_not_decide_which_row_is_the_latest():
    with streamlog.open(":memory:") as cluster:
        create(cluster, "partitions=2, timestamp='at'")
        write(cluster, KEYS, 1, NOW_MS)
        cluster.topic("accounts").add_partitions(3)
        write(cluster, KEYS, 2, NOW_MS + 1)
        rows = cluster.sql("SELECT cents, rowtime FROM accounts")
        assert list(map(tuple, rows)) == [(2, NOW_MS - 2)] * len(KEYS)
