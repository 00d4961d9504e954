"""Consumers of a Kafka cluster that does not always respond. The listener acts as the cluster."""

import threading
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

from confluent_kafka import KafkaError, KafkaException
from confluent_kafka import TopicPartition as Place

import streamlog
from streamlog.backends.kafka import membership
from streamlog.backends.kafka.connection import Connection
from streamlog.backends.kafka.consumer import KafkaBackend
from streamlog.backends.kafka.membership import KafkaMembership
from streamlog.client.consuming.assignment import Assignment
from streamlog.client.consuming.consumer import engine_of
from streamlog.errors import (
    NetworkError,
    StreamlogError,
    StreamlogTimeoutError,
    UnknownLeaderEpochError,
    UnknownTopicOrPartitionError,
)
from streamlog.record import TopicPartition
from streamlog.testing import Faults
from tests.support.waiting import until


@pytest.mark.parametrize("stop_at_end", [False, True])
@pytest.mark.parametrize(
    ("method", "error"),
    [("topic", NetworkError), ("topic", StreamlogTimeoutError), ("view", UnknownLeaderEpochError)],
)
def test_member_reads_partitions_assigned_while_lookups_fail(
    method: str, error: type[StreamlogError], stop_at_end: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After an outage, the coordinator can be reachable before the leader is."""
    assign = Assignment.on_assigned

    def fail(*arguments: object) -> None:
        raise error("not yet")

    def assign_in_silence(assignment: Assignment, partitions: list[TopicPartition]) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(Connection, method, fail)
            assign(assignment, partitions)

    monkeypatch.setattr(Assignment, "on_assigned", assign_in_silence)
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("orders")
        with cluster.producer() as producer:
            producer.send("orders", b"0")
        with streamlog.connect(f"kafka://{cluster.listen().bootstrap_servers}") as connected:
            group = connected.consumer_group("billing", ["orders"], auto_offset_reset="earliest")
            with group.consumer(stop_at_end=stop_at_end) as consumer:
                assert [record.value for record in consumer.poll(30)] == [b"0"]
                if stop_at_end:
                    assert list(consumer) == []


def test_resuming_at_the_end_of_a_partition_skips_no_record(monkeypatch: pytest.MonkeyPatch) -> None:
    tps = [TopicPartition("orders", number) for number in range(16)]
    on_event, at_end = KafkaBackend._on_event, set()

    def note_end(backend: KafkaBackend, assigned: Any, event: KafkaError, offset: int) -> None:
        if event.code() == KafkaError._PARTITION_EOF:
            at_end.add(assigned.tp)
        on_event(backend, assigned, event, offset)

    monkeypatch.setattr(KafkaBackend, "_on_event", note_end)
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("orders", partitions=len(tps))
        url = f"kafka://{cluster.listen().bootstrap_servers}"
        with streamlog.connect(url) as connected, connected.consumer() as consumer:
            consumer.assign(tps)
            until(lambda: consumer.poll(0) or len(at_end) == len(tps))
            consumer.pause(*tps)
            with cluster.producer() as producer:
                for tp in tps * 2:
                    producer.send("orders", b"x", partition=tp.partition)
            consumer.resume(*tps)
            records: list[streamlog.Record] = []
            until(lambda: records.extend(consumer.poll(0)) or sum(one.offset for one in records) == len(tps))
            assert len(records) == 2 * len(tps)


def test_stop_at_end_leaves_later_records_for_the_next_run(monkeypatch: pytest.MonkeyPatch) -> None:
    """librdkafka can deliver a later record together with the end-of-partition event that follows it."""
    tps = [TopicPartition("orders", number) for number in range(2)]
    on_event, ends = KafkaBackend._on_event, {}

    def note_end(backend: KafkaBackend, assigned: Any, event: KafkaError, offset: int) -> None:
        if event.code() == KafkaError._PARTITION_EOF:
            ends[assigned.tp] = offset
        on_event(backend, assigned, event, offset)

    monkeypatch.setattr(KafkaBackend, "_on_event", note_end)
    monkeypatch.setattr(KafkaBackend, "pause", lambda *_: None)  # an early pause would discard the event
    with streamlog.open(":memory:") as cluster, cluster.producer() as producer:
        cluster.create_topic("orders", partitions=2)
        for tp in tps:
            producer.send("orders", b"first", partition=tp.partition).result()
        with streamlog.connect(f"kafka://{cluster.listen().bootstrap_servers}") as connected:
            group = connected.consumer_group("billing", ["orders"])
            with group.consumer(stop_at_end=True) as consumer:
                assert [record.value for record in consumer] == [b"first"] * 2
                for tp in tps:
                    producer.send("orders", b"later", partition=tp.partition).result()
                until(lambda: consumer.poll(0) or ends == dict.fromkeys(tps, 2))
                consumer.commit()
        with cluster.consumer_group("billing", ["orders"]).consumer(stop_at_end=True) as consumer:
            assert [record.value for record in consumer] == [b"later"] * 2


def test_member_tolerates_assignment_of_a_deleted_partition(monkeypatch: pytest.MonkeyPatch) -> None:
    given = []

    def is_gone(connection: Connection, topic: str, number: int) -> None:
        given.append((topic, number))
        raise UnknownTopicOrPartitionError("deleted")

    monkeypatch.setattr(Connection, "partition", is_gone)
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("orders")
        with streamlog.connect(f"kafka://{cluster.listen().bootstrap_servers}") as connected:
            consumer = connected.consumer_group("billing", ["orders"]).consumer()
            while not given:
                assert consumer.poll(0.1) == []
            assert not consumer.assignment


def test_closing_during_a_rebalance_calls_on_revoked_once() -> None:
    """A commit in the callback stops librdkafka from reporting the rebalance, which would never finish."""
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("orders", partitions=4)
        with cluster.producer() as producer:
            for number in range(4):
                producer.send("orders", b"x", partition=number)
        options = {"partition_assignment_strategy": "cooperative-sticky", "enable_auto_commit": False}
        with streamlog.connect(f"kafka://{cluster.listen().bootstrap_servers}") as connected:
            group = connected.consumer_group("billing", ["orders"], heartbeat_interval_ms=50, **options)
            notified: list[int] = []

            def commit(partitions: list[TopicPartition]) -> None:
                notified.append(len(partitions))
                leaving.commit()

            leaving = group.consumer(on_revoked=commit)
            for _ in range(4):
                leaving.poll(10, max_records=1)
            with group.consumer() as another:
                until(lambda: another.poll(0.05) or (len(group.members()) == 2 and group.state == "Stable"))
                leaving.close()
                assert notified == [4] and sum(group.lag().values()) == 0


@pytest.mark.parametrize("strategy", ["cooperative-sticky", "range"])
def test_pending_assignment_is_handled_before_librdkafka_closes(
    strategy: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A rebalance callback that runs while librdkafka shuts down can block forever with the GIL held."""
    events: list[str] = []

    def record(owner: type, name: str) -> None:
        original = getattr(owner, name)

        def recording(*arguments: Any) -> None:
            events.append(name)
            original(*arguments)

        monkeypatch.setattr(owner, name, recording)

    record(KafkaMembership, "on_assign")
    record(KafkaMembership, "on_revoke")
    record(Connection, "close_client")
    monkeypatch.setattr(membership, "LEAVE_MS_MAX", 60_000)
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("orders", partitions=2)
        with streamlog.connect(f"kafka://{cluster.listen().bootstrap_servers}") as connected:
            group = connected.consumer_group("billing", ["orders"], partition_assignment_strategy=strategy)
            consumer = group.consumer()
            monkeypatch.setattr(KafkaBackend, "receive", lambda *arguments: False)  # leaves callbacks pending
            engine_of(consumer).membership.advance()
            until(lambda: any(member.assignment for member in group.members()))
            assert events == []
            consumer.close()
            assert events == ["on_assign", "on_revoke", "close_client"]


@pytest.mark.parametrize("strategy", ["cooperative-sticky", "range"])
def test_revocation_tolerates_a_client_that_is_being_destroyed(strategy: str) -> None:
    """librdkafka revokes partitions while closing, and may shut down before the callback responds."""

    def ending(*arguments: object) -> None:
        raise KafkaException(KafkaError(KafkaError._DESTROY))

    notified: list[TopicPartition] = []
    librdkafka: Any = SimpleNamespace(assignment=ending, unassign=ending)
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("orders")
        with streamlog.connect(f"kafka://{cluster.listen().bootstrap_servers}") as connected:
            group = connected.consumer_group("billing", ["orders"], partition_assignment_strategy=strategy)
            consumer: Any = group.consumer(on_revoked=notified.extend)
            until(lambda: consumer.poll(0.05) or consumer.assignment)
            engine_of(consumer).membership.on_revoke(librdkafka, [Place("orders", 0)])
            assert notified == [("orders", 0)]


def test_unresponsive_connection_is_replaced() -> None:
    """This also applies to reads without a consumer."""
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("orders")
        with cluster.producer() as producer:
            producer.send("orders", b"0")
        faults = Faults(cluster)

        def call_after_unanswered(api: str, call: Callable[[], object]) -> Any:
            fault = faults.delay(api, 3_600_000)
            results: list[object] = []
            caller = threading.Thread(target=lambda: results.append(call()))
            caller.start()
            until(lambda: fault.met)
            faults.clear()
            caller.join(30)  # librdkafka's own timeout is 60 s
            return results

        url = f"kafka://{cluster.listen().bootstrap_servers}"
        with streamlog.connect(url, request_timeout_ms=1_000) as connected:
            partition = connected.topic("orders")[0]
            consumer = connected.consumer(request_timeout_ms=1_000)
            consumer.assign(("orders", 0))
            for call in (lambda: consumer.poll(60), partition.read):
                [records] = call_after_unanswered("Fetch", call)
                assert [record.value for record in records] == [b"0"]


def test_paused_partition_is_fetched_after_it_is_assigned_again() -> None:
    with streamlog.open(":memory:") as served, served.listen() as listener:
        served.create_topic("t")
        served.producer().send("t", b"1").result()
        with streamlog.connect(f"kafka://{listener.bootstrap_servers}") as cluster:
            consumer = cluster.consumer(auto_offset_reset="earliest")
            for _ in range(2):
                consumer.assign([("t", 0)])
                assert [record.value for record in consumer.poll(20.0)] == [b"1"]
                consumer.pause(("t", 0))
                consumer.unsubscribe()


@pytest.mark.parametrize("reset", ["latest", "earliest", "none"])
def test_consumer_resumes_where_the_logs_diverge(reset: str) -> None:
    def read(count: int) -> list[bytes]:
        records: list[Any] = []
        until(lambda: records.extend(consumer.poll(0.1)) or len(records) >= count)
        return [record.value for record in records]

    with streamlog.open(":memory:", brokers=3) as cluster, cluster.listen() as listener:
        orders = cluster.declare_topic("orders", replication_factor=2, config={"min.insync.replicas": 1})
        leader = orders[0].leader
        [follower] = set(orders[0].replicas) - {leader}
        orders.write(b"kept")
        cluster.brokers[follower].stop()
        for _ in range(3):
            orders.write(b"lost")
        with (
            streamlog.connect(f"kafka://{listener.bootstrap_servers}") as connected,
            connected.consumer(auto_offset_reset=reset) as consumer,
        ):
            consumer.assign([("orders", 0)])
            consumer.seek(("orders", 0), 0)
            read(4)
            cluster.brokers[leader].stop()
            cluster.brokers[follower].start()
            cluster.elect_leaders("orders", election="unclean")
            for _ in range(3):
                orders.write(b"new")
            if reset == "none":
                with pytest.raises(streamlog.errors.LogTruncationError) as raised:
                    read(1)
                consumer.seek(("orders", 0), raised.value.next_offset)
            assert read(3) == [b"new"] * 3
