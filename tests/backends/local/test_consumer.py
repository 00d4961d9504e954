"""Tests that fetching gives the same records and metrics with and without the C extension."""

from contextlib import ExitStack, suppress
from itertools import cycle
from operator import attrgetter
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import streamlog
from streamlog import Cluster, StreamlogError, Topic, TopicPartition
from streamlog._native import speedups
from streamlog.backends.local import consumer as local_consumer
from streamlog.client.consuming.assigned_partition import AssignedPartition
from tests.support.waiting import until

PARTITIONS = [TopicPartition("orders", 0), TopicPartition("orders", 1)]

needs_it = pytest.mark.skipif(speedups is None, reason="not built: no compiler, or STREAMLOG_PURE_PYTHON")

STEPS = st.tuples(
    st.sampled_from(
        [
            "send",
            "send many",
            "send headers",
            "commit",
            "abort",
            "poll",
            "poll",
            "poll",
            "seek",
            "pause",
            "resume",
            "delete",
        ]
    ),
    st.integers(0, 1),
    st.integers(1, 30),
)


class Undone(Exception):
    """An exception that aborts a transaction."""


def take_step(
    cluster: Cluster, producers: Any, consumer: Any, step: str, tp: TopicPartition, number: int
) -> object:
    if step == "poll":
        # The order of partitions is unspecified, so with two partitions the poll takes all records.
        found = consumer.poll(0, max_records=number if len(consumer.assignment) == 1 else 1000)
        return sorted(found, key=attrgetter("partition")), list(map(consumer.position, consumer.assignment))
    if step == "seek":
        return consumer.seek(tp, number)
    if step in ("pause", "resume"):
        return getattr(consumer, step)(tp)
    if step == "delete":
        return cluster.topic("orders").partitions[tp.partition].delete_records(number)
    lingering, transactional = producers
    options: Any = {"partition": tp.partition, "timestamp": number}
    if step in ("commit", "abort"):
        with suppress(Undone), transactional.transaction():
            for _ in range(number % 4):
                transactional.send("orders", step.encode(), **options)
            transactional.flush()
            if step == "abort":
                raise Undone
        log = cluster._backend.partition(*tp)
        until(lambda: log.view.first_unstable_offset < 0)  # the markers are written
        lingering.send("others", b"").result()  # and the turn that wrote them has finished
        return None
    headers = {"h": b"1"} if step == "send headers" else None
    for each in range(number if step == "send many" else 1):
        lingering.send("orders", b"%d" % each, headers=headers, **options)
    return lingering.flush()


def trace(steps: list[tuple[str, int, int]], partitions: int, isolation_level: str) -> list[Any]:
    seen: list[Any] = []
    with (
        streamlog.open(":memory:", sync="off") as cluster,
        cluster.producer(linger_ms=10_000) as lingering,
        cluster.producer(transactional_id="t") as transactional,
    ):
        cluster.create_topic("orders", partitions=partitions)
        cluster.create_topic("others")
        consumer = cluster.consumer(auto_offset_reset="earliest", isolation_level=isolation_level)
        consumer.assign(PARTITIONS[:partitions])
        for step, partition, number in [*steps, ("resume", 0, 1), ("resume", 1, 1), ("poll", 0, 1000)]:
            partition %= partitions
            try:
                seen.append(
                    take_step(
                        cluster, (lingering, transactional), consumer, step, PARTITIONS[partition], number
                    )
                )
            except StreamlogError as error:
                seen.append((type(error), str(error)))
    return seen


@needs_it
@settings(max_examples=40, deadline=None)
@given(
    st.lists(STEPS, max_size=25), st.integers(1, 2), st.sampled_from(["read_uncommitted", "read_committed"])
)
def test_c_extension_and_python_fetch_the_same_records(
    steps: list[tuple[str, int, int]], partitions: int, isolation_level: str
) -> None:
    quick = trace(steps, partitions, isolation_level)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(local_consumer, "speedups", None)
        assert trace(steps, partitions, isolation_level) == quick


@pytest.mark.parametrize("iterates", [False, True])
@pytest.mark.parametrize("aborts", [False, True])
def test_read_committed_hides_a_first_transaction_that_begins_during_the_fetch(
    monkeypatch: pytest.MonkeyPatch, aborts: bool, iterates: bool
) -> None:
    """`leader_of` is Python code in the middle of a fetch, so another thread can write there."""
    with streamlog.open(":memory:", sync="off") as cluster, ExitStack() as transaction:
        cluster.create_topic("orders")
        with cluster.producer() as plain:
            plain.send("orders", b"plain")
        producer = cluster.producer(transactional_id="t")
        consumer = cluster.consumer(isolation_level="read_committed")
        consumer.assign(PARTITIONS[:1])
        consumer.seek(PARTITIONS[0], 0)
        log, leader_of = cluster._backend.partition("orders", 0), cluster._backend.leader_of

        def write_first(partition: Any) -> Any:
            monkeypatch.undo()
            transaction.enter_context(producer.transaction())
            producer.send("orders", b"hidden").result()
            if aborts:
                transaction.__exit__(Undone, Undone(), None)
                until(lambda: log.view.first_unstable_offset < 0)
            return leader_of(partition)

        monkeypatch.setattr(cluster._backend, "leader_of", write_first)
        records = [next(iter(consumer))] if iterates else consumer.poll(0)
        assert log.view.log_end_offset > 1
        assert [record.value for record in records + consumer.poll(0)] == [b"plain"]


def counts(cluster: Cluster) -> dict[str, Any]:
    """Return the fetch counters, without the timings."""
    metrics = cluster.metrics()
    names = ["MessagesOutPerSec", "BytesOutPerSec", "TotalFetchRequestsPerSec"]
    counted: dict[str, Any] = {
        name: [attributes["Count"] for mbean, attributes in metrics.items() if f"name={name}" in mbean]
        for name in names
    }
    [errors] = [v["Count"] for name, v in metrics.items() if "ErrorsPerSec,request=Fetch,error=NONE" in name]
    [times] = [v["Count"] for name, v in metrics.items() if "TotalTimeMs,request=FetchConsumer" in name]
    consumer = [
        v
        for name, v in metrics.items()
        if "consumer-fetch-manager-metrics,client-id" in name and "partition" not in name
    ]
    totals = [{key: of_one[key] for key in of_one if key.endswith("-total")} for of_one in consumer]
    return {**counted, "errors": errors, "times": times, "consumer": totals}


@needs_it
def test_c_extension_and_python_report_the_same_metrics(monkeypatch: pytest.MonkeyPatch) -> None:
    found = []
    for uses_extension in (True, False):
        if not uses_extension:
            monkeypatch.setattr(local_consumer, "speedups", None)
        with streamlog.open(":memory:", sync="off") as cluster, cluster.producer(linger_ms=0) as producer:
            cluster.create_topic("orders", partitions=2)
            consumer = cluster.consumer(auto_offset_reset="earliest")
            consumer.assign(PARTITIONS)
            for number in range(5):
                producer.send("orders", b"x", partition=number % 2).result()
                assert len(consumer.poll(1)) == 1
            found.append(counts(cluster))
    assert found[0] == found[1]
    assert found[0]["MessagesOutPerSec"] == [5, 5] and found[0]["times"] == 5, "per topic and for all topics"


@needs_it
def test_single_new_record_is_read_by_the_c_extension(
    cluster: Cluster, single: Topic, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A renamed attribute would silently disable the fast path, and only the timing would show it."""
    consumer = cluster.consumer(auto_offset_reset="earliest")
    consumer.assign([("single", 0)])
    assert consumer.poll(0) == []
    with cluster.producer(linger_ms=0) as producer:
        producer.send("single", b"new").result()
    monkeypatch.setattr(AssignedPartition, "fetch", None)
    assert [record.value for record in consumer.poll(1)] == [b"new"]


@pytest.mark.parametrize("uses_extension", [pytest.param(True, marks=needs_it), False])
@pytest.mark.parametrize("partitions", [1, 2])
def test_records_stay_in_order_for_any_max_records(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, uses_extension: bool, partitions: int
) -> None:
    """The records that a poll leaves in a batch are returned before those of the next batch."""
    if uses_extension:
        monkeypatch.setattr(AssignedPartition, "fetch", None)
    else:
        monkeypatch.setattr(local_consumer, "speedups", None)
    cluster.create_topic("orders", partitions=partitions)
    with cluster.producer(batch_size=10_000) as producer:
        for number in range(5000 * partitions):
            producer.send("orders", b"%d" % (number // partitions), partition=number % partitions)
    consumer = cluster.consumer()
    consumer.assign(PARTITIONS[:partitions])
    for tp in PARTITIONS[:partitions]:
        consumer.seek(tp, 0)
    found: dict[int, list[Any]] = {partition: [] for partition in range(partitions)}
    left = 5000 * partitions
    one_by_one = iter(consumer)
    for requested in cycle([1, 999, 10, 1500, 3, 700]):
        records = [next(one_by_one)] if requested == 3 else consumer.poll(1, max_records=requested)
        left -= len(records)
        assert len(records) in (1, requested) or not left
        for record in records:
            found[record.partition].append((record.offset, record.value))
        for partition, known in found.items():
            assert consumer.position(PARTITIONS[partition]) == len(known)
        if not left:
            break
    assert all(known == [(number, b"%d" % number) for number in range(5000)] for known in found.values())
