"""The SQL sink with a key whose records are in several partitions."""

import time

import pytest

from streamlog import connectors
from streamlog.connectors.databases.sql_sink import SqlSink
from streamlog.record import TopicPartition
from streamlog.testing import wait_until
from tests.connectors.databases.helpers import export, run


@pytest.fixture
def write(cluster):
    """Return a function that writes a record, given its age in milliseconds."""
    cluster.create_topic("t", partitions=2, config={"cleanup.policy": "compact"})
    now_ms = time.time_ns() // 10**6

    def write(partition: int, key: bytes, n: int | None, age_ms: int) -> None:
        with cluster.producer(value_serializer="json") as producer:
            value = None if n is None else {"n": n}
            producer.send("t", value, key, partition=partition, timestamp=now_ms - age_ms)

    return write


def numbers(url: str) -> list[int]:
    return [n for (n,) in run(url, "SELECT n FROM t ORDER BY n")]


@pytest.mark.parametrize("keys_max", [0, 100], ids=["on_disk", "in_memory"])
@pytest.mark.parametrize("batch", [1, 100])
@pytest.mark.parametrize("newer", [0, 1])
def test_older_record_after_a_restart_is_skipped(
    cluster, url: str, write, monkeypatch, newer, batch, keys_max
):
    monkeypatch.setattr("streamlog.connectors.databases.moved_keys.KEYS_MAX", keys_max)
    for key, n, age_ms in (b"a", 1, 50), (b"b", 2, 40), (b"c", 3, 30), (b"c", None, 20), (b"a", 4, 10):
        write(newer, key, n, age_ms)
    export(cluster, url, "t")
    # Their timestamps descend, so that each batch needs more of the written records.
    for key, n, age_ms in (b"c", 5, 25), (b"b", 6, 35), (b"d", 7, 60), (b"a", 8, 15):
        write(1 - newer, key, n, age_ms)
    export(cluster, url, "t", max_poll_records=batch)
    assert numbers(url) == [4, 6, 7]


def test_reset_of_one_partition_keeps_the_newer_row(cluster, url: str, write) -> None:
    write(0, b"a", 1, 20)
    write(1, b"a", 2, 10)
    export(cluster, url, "t")
    cluster.consumer_group("connect-export", ["t"]).reset_offsets({TopicPartition("t", 0): 0})
    export(cluster, url, "t")
    assert numbers(url) == [2]


def test_restart_does_not_reread_older_records(cluster, url: str, write) -> None:
    write(0, b"a", 1, 20)
    export(cluster, url, "t")
    write(1, b"a", 2, 10)
    seen = []
    export(cluster, url, "t", transform=lambda record: seen.append(record.partition) or record)
    assert (seen, numbers(url)) == ([1], [2])


@pytest.mark.parametrize("newer", [0, 1])
def test_older_record_in_the_partition_of_another_worker_is_skipped(cluster, url: str, write, newer) -> None:
    group = cluster.consumer_group("connect-export", ["t"])
    with connectors.Worker(cluster) as first, connectors.Worker(cluster) as second:
        for worker in first, second:
            worker.sink("export", connectors.sql(url), ["t"])
        wait_until(lambda: [len(member.assignment) for member in group.members()] == [1, 1])
        for partition, n, age_ms in (newer, 2, 10), (1 - newer, 1, 20):
            write(partition, b"a", n, age_ms)
            wait_until(lambda n=partition: group.offsets().get(TopicPartition("t", n)) == 1)
    assert numbers(url) == [2]


def race(
    cluster, url: str, write, monkeypatch, step: str, newer: int | None, is_blocked=lambda: False
) -> list[int]:
    """Let a worker write a key's newer record while another is at a step of writing the older one."""
    group = cluster.consumer_group("connect-export", ["t"])
    write(0, b"other", 0, 30)
    export(cluster, url, "t")
    original, pending = getattr(SqlSink, step), [newer]

    def has_committed(partition: int, offset: int) -> bool:
        return group.offsets().get(TopicPartition("t", partition)) == offset

    def overtaken(*arguments) -> None:
        original(*arguments)
        if pending:
            write(1, b"a", pending.pop(), 10)
            wait_until(lambda: has_committed(1, 1) or is_blocked())

    with connectors.Worker(cluster) as first, connectors.Worker(cluster) as second:
        for worker in first, second:
            worker.sink("export", connectors.sql(url), ["t"])
        wait_until(lambda: [len(member.assignment) for member in group.members()] == [1, 1])
        monkeypatch.setattr(SqlSink, step, overtaken)
        write(0, b"a", 1, 20)
        wait_until(lambda: has_committed(0, 2) and has_committed(1, 1))
    return numbers(url)


@pytest.mark.parametrize("newer", [2, None])
def test_record_that_another_worker_overtakes_is_skipped(
    cluster, url: str, write, monkeypatch, newer
) -> None:
    assert race(cluster, url, write, monkeypatch, "note_newer_records", newer) == ([0, 2] if newer else [0])
