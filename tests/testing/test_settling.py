"""`settle` waits until all records are assigned, read and committed, or reports which group is stuck."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Event, Thread
from typing import Any

import pytest

import streamlog
from streamlog import Cluster, Consumer, aio
from streamlog.broker.coordinators.marker_sender import MarkerSender
from streamlog.errors import ConfigError, IllegalStateError
from streamlog.testing import settling
from streamlog.testing.settling import NotSettledError, Stuck, settle
from tests.support.waiting import until
from tests.wire.consumer_group import WireGroup
from tests.wire.wire_client import WireClient


def send(cluster: Cluster, count: int = 10) -> None:
    with cluster.producer() as producer:
        producer.send_many("orders", [(b"%d" % number, b"order") for number in range(count)])


@contextmanager
def polling(consumer: Consumer) -> Iterator[None]:
    """Poll in another thread, as the code under test would."""
    stop = Event()

    def poll() -> None:
        while not stop.is_set():
            consumer.poll(timeout=5)

    thread = Thread(target=poll)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        consumer.wakeup()
        thread.join()


def stuck(cluster: Cluster, timeout: float = 0, groups: str | None = None) -> list[Stuck]:
    with pytest.raises(NotSettledError) as caught:
        settle(cluster, timeout, groups)
    return caught.value.stuck


def test_settle_returns_when_everything_is_read_and_committed(cluster: Cluster) -> None:
    send(cluster)
    group = cluster.consumer_group("billing", ["orders"], auto_commit_interval_ms=3_600_000)
    with group.consumer() as consumer, polling(consumer):
        settle(cluster)  # does not wait for the auto commit interval
        assert sum(group.offsets().values()) == 10
        send(cluster)
        settle(cluster)
        assert sum(group.offsets().values()) == 20


def test_settle_waits_for_the_first_group(cluster: Cluster) -> None:
    assert [one.why for one in stuck(cluster)] == [
        "no consumer group exists; consumers without a group are not tracked"
    ]
    assert [(one.group, one.why) for one in stuck(cluster, groups="billing")] == [
        ("billing", "has no members")
    ]


def test_error_names_the_stuck_member_and_partition(cluster: Cluster) -> None:
    send(cluster)
    group = cluster.consumer_group("billing", ["orders"], enable_auto_commit=False)
    with group.consumer() as consumer:
        until(lambda: consumer.poll(0.1, max_records=1))
        found = {one.partition: one for one in stuck(cluster)}
        assert {(one.group, one.committed, one.end) for one in found.values()} == {
            ("billing", None, cluster.topic("orders")[number].high_watermark) for number in range(2)
        }
        assert sorted(one.position or 0 for one in found.values()) == [0, 1]
        assert all("of client 'streamlog'" in one.member for one in found.values())
        read = 1
        while read < 10:
            read += len(consumer.poll(1))
        assert {one.why for one in stuck(cluster)} == {"fetched but not committed"}
        consumer.commit()
        settle(cluster, 0)


def test_error_includes_the_last_error_of_the_consumer(cluster: Cluster) -> None:
    send(cluster, 1)
    group = cluster.consumer_group("billing", ["orders"], value_deserializer="int64")
    with group.consumer() as consumer:
        with pytest.raises(ValueError):
            until(lambda: consumer.poll(0.1))
        with pytest.raises(NotSettledError, match="last error: DeserializationError: record 0 of orders-"):
            settle(cluster, 0)


def test_group_without_members_is_settled_when_it_has_no_lag(cluster: Cluster) -> None:
    send(cluster)
    cluster.consumer_group("billing", ["orders"]).run(lambda record: None, stop_at_end=True)
    settle(cluster, 0)
    send(cluster)
    assert {one.why for one in stuck(cluster)} == {"unread records remain, and the group has no members"}


def test_settle_ignores_markers_and_aborted_records(cluster: Cluster) -> None:
    with cluster.producer(transactional_id="t") as producer:
        with producer.transaction():
            producer.send("orders", b"one", partition=0)
        group = cluster.consumer_group("billing", ["orders"], isolation_level="read_committed")
        # librdkafka commits the offset after the last record.
        group.reset_offsets({("orders", 0): 1, ("orders", 1): 0})
        settle(cluster, 0)
        with pytest.raises(RuntimeError), producer.transaction():
            producer.send("orders", b"two", partition=0)
            producer.flush()
            assert [one.why for one in stuck(cluster)] == [
                "a transaction that starts at offset 2 is still open"
            ]
            raise RuntimeError
        settle(cluster, 0)


def test_transactional_output_is_readable_after_settle(monkeypatch: pytest.MonkeyPatch) -> None:
    """The offset commit can become visible before the output does."""

    def bill() -> None:
        with producer.transaction():
            producer.send("bills", b"one")

    with streamlog.open(":memory:", brokers=3, sync="off") as cluster:
        cluster.create_topic("orders")
        cluster.create_topic("bills")
        cluster.consumer_group("billing", ["orders"]).reset_offsets({("orders", 0): 0})
        producer = cluster.producer(transactional_id="t")
        billing = Thread(target=bill)
        with monkeypatch.context() as patched:
            patched.setattr(MarkerSender, "send", lambda *ignored: None)
            billing.start()
            until(lambda: cluster.topic("bills")[0].high_watermark)
            until(lambda: [one.why for one in stuck(cluster)] == ["waiting for a transaction marker"])
        settle(cluster)
        with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
            reader.assign(("bills", 0))
            assert [record.value for record in reader] == [b"one"]
        billing.join()


def test_consumer_that_started_at_the_end_needs_no_commit(cluster: Cluster) -> None:
    send(cluster)
    options = {"auto_offset_reset": "latest", "auto_commit_interval_ms": 600_000}
    group = cluster.consumer_group("billing", ["orders"], **options)
    with group.consumer() as consumer:
        with polling(consumer):
            settle(cluster)
        settle(cluster)
        consumer.poll(0)  # this would commit if `settle` had asked for it
        assert group.offsets() == {}


def test_settle_waits_for_buffered_records(cluster: Cluster) -> None:
    group = cluster.consumer_group("billing", ["orders"])
    with cluster.producer(linger_ms=100) as producer, group.consumer() as consumer, polling(consumer):
        settle(cluster)
        producer.send("orders", b"one")
        settle(cluster)
        assert sum(group.offsets().values()) == 1


def test_settle_waits_for_records_written_during_its_check(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One group's output can be the input of a group that was already checked."""
    group = cluster.consumer_group("billing", ["orders"])
    checks = 0
    find_stuck = settling._stuck

    def check_and_write(*arguments: Any) -> list[Stuck]:
        nonlocal checks
        stuck = list(find_stuck(*arguments))
        if not stuck:
            checks += 1
            if checks == 1:
                producer.send("orders", b"one").result()
        return stuck

    monkeypatch.setattr(settling, "_stuck", check_and_write)
    with cluster.producer() as producer, group.consumer() as consumer, polling(consumer):
        settle(cluster)
        assert sum(group.offsets().values()) == 1


def test_error_names_a_missing_topic(cluster: Cluster) -> None:
    with cluster.consumer_group("billing", ["ordres"]).consumer() as consumer:
        until(lambda: consumer.poll(0) or cluster.consumer_group("billing").state == "Stable")
        assert [one.why for one in stuck(cluster)] == [
            "is subscribed to topic 'ordres', which does not exist"
        ]


def test_empty_list_of_groups_is_rejected(cluster: Cluster) -> None:
    with pytest.raises(ConfigError, match="expected one or more group names"):
        settle(cluster, groups=[])


def test_blocking_settle_is_rejected_in_an_event_loop(cluster: Cluster) -> None:
    async def main() -> None:
        with pytest.raises(IllegalStateError, match=r"await streamlog\.testing\.aio\.settle"):
            settle(cluster)
        async with aio.open(":memory:") as other:
            with pytest.raises(ConfigError, match=r"await streamlog\.testing\.aio\.settle"):
                settle(other)  # type: ignore[arg-type]

    asyncio.run(main())


def test_timeout_names_each_unsupported_request_once(cluster: Cluster) -> None:
    with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
        WireGroup(client).join("a")
        client.call("JoinGroup", 5, group_id="billing")
        for _ in range(2):
            client.call("UnregisterBroker", 0, broker_id=0)
        client.send("GetTelemetrySubscriptions", 0)
        assert client.is_closed()
        with pytest.raises(NotSettledError) as caught:
            settle(cluster, timeout=0, groups="jobs")
    lines = str(caught.value).splitlines()[2:]
    requests = ["JoinGroup version 5", "UnregisterBroker version 0", "GetTelemetrySubscriptions version 0"]
    for request, line in zip(requests, lines, strict=True):
        assert f"unsupported request from 127.0.0.1 ('test'): {request}" in line


def test_consumer_protocol_group_is_not_settled_until_it_has_all_matching_topics(cluster: Cluster) -> None:
    with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
        group = WireGroup(client)
        group.join("a", subscribed_topic_regex="orders.*")
        assert group.commit("a", 2, 0, 0) == group.commit("a", 2, 1, 0) == 0
        settle(cluster, timeout=0)
        cluster.create_topic("orders-eu", partitions=2)
        with pytest.raises(NotSettledError, match="orders-eu-1: unassigned"):
            settle(cluster, timeout=0)
        group.join("b")
        with pytest.raises(NotSettledError, match="Reconciling"):
            settle(cluster, timeout=0)
