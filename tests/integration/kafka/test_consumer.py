"""Consuming from a real Kafka: groups, rebalance listeners, late topics, waiting and closing."""

import re
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

import streamlog
from streamlog import Cluster, Consumer, Record, TopicPartition
from streamlog.backends.kafka.direct_requests import DirectRequests
from streamlog.backends.kafka.partitions import record_of
from streamlog.client.services.internals import backend_of
from streamlog.errors import CommitFailedError, FencedInstanceIdError, IllegalStateError

FAST = {"heartbeat_interval_ms": 100, "fetch_max_wait_ms": 50}


def fill(cluster: Cluster, name: str, count: int, partitions: int = 1) -> None:
    cluster.create_topic(name, partitions=partitions)
    with cluster.producer() as producer:
        for number in range(count):
            producer.send(name, b"%d" % number, partition=number % partitions)


def poll_until(is_so: Callable[[], bool], *consumers: Consumer) -> None:
    deadline = time.monotonic() + 30
    while not is_so():
        assert time.monotonic() < deadline, consumers
        for consumer in consumers:
            consumer.poll(0.02)


@pytest.mark.parametrize("strategy", ["range", pytest.param("cooperative-sticky", marks=pytest.mark.long)])
def test_rebalance_moves_partitions_and_calls_listeners(connected: Cluster, name: str, strategy: str) -> None:
    fill(connected, name, 40, partitions=4)
    group = connected.consumer_group(name, [name], partition_assignment_strategy=[strategy], **FAST)
    told: list[tuple[str, int]] = []
    with group.consumer(
        on_assigned=lambda tps: told.append(("assigned", len(tps))),
        on_revoked=lambda tps: told.append(("revoked", len(tps))),
    ) as one:
        poll_until(lambda: len(one.assignment) == 4, one)
        with group.consumer() as two:
            poll_until(lambda: len(one.assignment) == 2 == len(two.assignment), one, two)
        poll_until(lambda: len(one.assignment) == 4 and all(one.lag(tp) == 0 for tp in one.assignment), one)
    eager = [("revoked", 4), ("assigned", 2), ("revoked", 2), ("assigned", 4), ("revoked", 4)]
    cooperative = [("revoked", 2), ("assigned", 2), ("revoked", 4)]
    told = [one for one in told if one[1]]  # on_assigned is also called without new partitions
    assert told == [("assigned", 4), *(eager if strategy == "range" else cooperative)]
    assert sum(group.lag().values()) == 0


@pytest.mark.long
@pytest.mark.parametrize("strategy", ["range", "cooperative-sticky"])
def test_workers_share_the_records_and_stop_at_the_end(connected: Cluster, name: str, strategy: str) -> None:
    fill(connected, name, 400, partitions=4)
    group = connected.consumer_group(name, [name], partition_assignment_strategy=[strategy], **FAST)
    handled: list[bytes] = []
    group.run(lambda record: handled.append(record.value), workers=3, stop_at_end=True)
    assert set(handled) == {b"%d" % number for number in range(400)} and sum(group.lag().values()) == 0


def test_a_listener_may_seek_and_commit(connected: Cluster, name: str) -> None:
    fill(connected, name, 10)
    group = connected.consumer_group(name, [name])
    consumer: Consumer

    def begin_at_7(partitions: list[TopicPartition]) -> None:
        consumer.seek(partitions[0], 7)

    with group.consumer(
        on_assigned=begin_at_7, on_revoked=lambda tps: consumer.commit({tps[0]: 9}), enable_auto_commit=False
    ) as consumer:
        assert [record.offset for record in consumer.poll(10)] == [7, 8, 9]
    assert list(group.offsets().values()) == [9]


def test_listener_exception_is_raised_by_poll(connected: Cluster, name: str) -> None:
    fill(connected, name, 3)

    def fail(partitions: list[TopicPartition]) -> None:
        raise KeyError("mine")

    with connected.consumer_group(name, [name]).consumer(on_assigned=fail) as consumer:
        with pytest.raises(KeyError, match="mine"):
            consumer.poll(10)
        assert len(consumer.poll(10)) == 3


def test_topics_created_after_subscribing_are_assigned(connected: Cluster, name: str) -> None:
    by_name = connected.consumer_group(f"{name}-n", [f"{name}-a"], **FAST).consumer()
    by_pattern = connected.consumer_group(f"{name}-p", re.compile(rf"{name}-\w$"), **FAST).consumer()
    with by_name, by_pattern:
        assert by_name.poll(0.1) == by_pattern.poll(0.1) == []
        fill(connected, f"{name}-a", 1)
        fill(connected, f"{name}-bb", 1)
        poll_until(lambda: bool(by_name.assignment and by_pattern.assignment), by_name, by_pattern)
        assert by_name.assignment == by_pattern.assignment == {TopicPartition(f"{name}-a", 0)}
        assert by_pattern.subscription == {f"{name}-a"}


@pytest.mark.long
def test_a_static_member_keeps_its_partitions(connected: Cluster, name: str) -> None:
    fill(connected, name, 4, partitions=2)
    group = connected.consumer_group(name, [name], **FAST)
    with group.consumer(group_instance_id="one") as consumer:
        assert len(consumer.poll(10)) > 0
    assert [member.group_instance_id for member in group.members()] == ["one"], "it has not left"
    with group.consumer(group_instance_id="one") as consumer:
        consumer.poll(2)
        with group.consumer(group_instance_id="one") as another:
            poll_until(lambda: len(another.assignment) == 2, another)
            with pytest.raises(FencedInstanceIdError):
                poll_until(lambda: False, consumer)


def test_a_member_that_was_replaced_cannot_commit(connected: Cluster, name: str) -> None:
    fill(connected, name, 4)
    group = connected.consumer_group(name, [name], enable_auto_commit=False, **FAST)
    with group.consumer() as consumer:
        assert len(consumer.poll(10)) == 4
        librdkafka_commits = {TopicPartition(name, 0): 2}
        consumer.unsubscribe()
        with group.consumer() as another:
            poll_until(lambda: len(another.assignment) == 1, another)
            with pytest.raises(CommitFailedError):
                consumer.commit(librdkafka_commits)
    assert group.offsets() == {}


def test_another_thread_wakes_a_poll_or_closes_it(connected: Cluster, name: str) -> None:
    fill(connected, name, 0)
    with connected.consumer() as consumer:
        consumer.assign((name, 0))
        for end in (consumer.wakeup, consumer.close):
            threading.Timer(0.2, end).start()
            begun = time.monotonic()
            try:
                assert consumer.poll(30) == []
            except streamlog.errors.ClosedError:
                assert end == consumer.close
            assert time.monotonic() - begun < 10


@pytest.mark.parametrize("strike", [KeyboardInterrupt, MemoryError])
def test_an_interrupt_loses_no_record(
    connected: Cluster, name: str, monkeypatch: pytest.MonkeyPatch, strike: type[BaseException]
) -> None:
    fill(connected, name, 100, partitions=2)
    taken = 0

    def struck(message: Any) -> Record:
        nonlocal taken
        taken += 1
        if taken in (1, 40, 41, 90):
            raise strike
        return record_of(message)

    monkeypatch.setattr("streamlog.backends.kafka.consumer.record_of", struck)
    places = [TopicPartition(name, 0), TopicPartition(name, 1)]
    read: dict[TopicPartition, list[int]] = {place: [] for place in places}
    while sum(map(len, read.values())) < 100:
        with connected.consumer(**FAST) as consumer:
            consumer.assign(places)
            for place in places:
                consumer.seek(place, len(read[place]))
            with suppress(IllegalStateError):  # interrupted mid-call: use a new consumer
                while sum(map(len, read.values())) < 100:
                    with suppress(strike):
                        for record in consumer.poll(10, max_records=7):
                            read[TopicPartition(name, record.partition)].append(record.offset)
    assert taken > 100 and all(offsets == list(range(50)) for offsets in read.values())


def test_reset_by_duration_starts_at_recent_records(connected: Cluster, name: str) -> None:
    connected.create_topic(name)
    now_ms = int(time.time() * 1000)
    with connected.producer() as producer:
        for hours in (5, 3, 1):
            producer.send(name, b"%d" % hours, timestamp=now_ms - hours * 3_600_000)
    with connected.consumer(auto_offset_reset="by_duration:PT4H") as consumer:
        consumer.assign((name, 0))
        assert [record.value for record in consumer.poll(10)] == [b"3", b"1"]
    with connected.consumer(auto_offset_reset="by_duration:PT1M", fetch_max_wait_ms=50) as consumer:
        consumer.assign((name, 0))
        assert consumer.poll(0.2) == []
        with connected.producer() as producer:
            producer.send(name, b"now")
        assert [record.value for record in consumer.poll(10)] == [b"now"]


def test_records_are_read_as_they_arrive(connected: Cluster, name: str) -> None:
    fill(connected, name, 0)
    with connected.producer(linger_ms=0) as producer, connected.consumer() as consumer:
        consumer.assign((name, 0))
        assert consumer.poll(0.1) == []
        for number in range(20):
            producer.send(name, b"%d" % number).result()
            assert [record.value for record in consumer.poll(10)] == [b"%d" % number]


def test_client_id_option_applies_to_the_consumer(connected: Cluster, name: str) -> None:
    fill(connected, name, 1)
    group = connected.consumer_group(name, [name], client_id="me")
    with group.consumer() as consumer:
        consumer.poll(10)
        assert [member.client_id for member in group.members()] == ["me"]


def test_offsets_of_many_partitions_are_requested_together(
    connected: Cluster, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    connected.create_topic(name, partitions=20)
    partitions = [TopicPartition(name, number) for number in range(20)]
    reader: Any = connected._backend.reader  # type: ignore[attr-defined]
    asked: list[int] = []
    ask = reader._views
    monkeypatch.setattr(reader, "_views", lambda tps: (asked.append(len(tps)), ask(tps))[1])
    with connected.consumer() as consumer:
        assert consumer.end_offsets(partitions) == dict.fromkeys(partitions, 0)
        assert consumer.beginning_offsets(partitions) == dict.fromkeys(partitions, 0)
        assert consumer.end_offsets(partitions[7]) == {partitions[7]: 0}
    assert asked == [20, 20, 1]


def test_workers_with_the_consumer_protocol_handle_and_commit_all_records(
    connected: Cluster, name: str
) -> None:
    pytest.importorskip("confluent_kafka", minversion="2.12")
    connected.create_topic(name, partitions=2)
    with connected.producer() as producer:
        for number in range(100):
            producer.send(name, b"%d" % number, partition=number % 2)
    group, seen = connected.consumer_group(name, [name], group_protocol="consumer"), []
    group.run(lambda record: seen.append(int(record.value)), workers=3, stop_at_end=True)
    assert sorted(seen) == list(range(100))
    assert group.offsets() == {(name, 0): 50, (name, 1): 50}


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_commit_metadata_is_stored_and_read_exactly(connected: Cluster, name: str, protocol: str) -> None:
    fill(connected, name, 2, partitions=2)
    tp, text = TopicPartition(name, 1), "x" * 24
    with connected.consumer(group_id=name, group_protocol=protocol, enable_auto_commit=False) as consumer:
        consumer.subscribe([name])
        poll_until(lambda: tp in consumer.assignment, consumer)
        consumer.commit({tp: streamlog.OffsetAndMetadata(1, text)})
        assert consumer.committed_metadata(tp) == text
    stored = DirectRequests(backend_of(connected)).ask_coordinator(
        name, "OffsetFetch", 5, group_id=name, topics=None
    )
    assert [partition["metadata"] for partition in stored["topics"][0]["partitions"]] == [text]
