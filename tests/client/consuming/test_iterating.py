"""Tests that iteration yields the same records with and without the C extension, whatever the body does."""

from collections.abc import Iterator
from itertools import count
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

import streamlog
from streamlog import Cluster, Consumer, TopicPartition
from streamlog._native import speedups
from streamlog.client.consuming import assigned_partition
from streamlog.client.consuming.consumer import engine_of

PARTITIONS = [TopicPartition("orders", 0), TopicPartition("orders", 1)]
RECORDS = 60
GROUPS = count()

needs_it = pytest.mark.skipif(speedups is None, reason="not built: no compiler, or STREAMLOG_PURE_PYTHON")

ACTIONS = st.one_of(
    st.tuples(st.just("poll"), st.integers(1, 30)),
    st.tuples(st.just("seek"), st.integers(0, RECORDS)),
    st.tuples(st.just("next of another iterator"), st.just(0)),
    st.tuples(st.just("commit"), st.just(0)),
    st.tuples(st.just("pause, and resume the other"), st.integers(0, 1)),
    st.tuples(st.just("assign"), st.integers(0, 1)),
    st.tuples(st.just("close"), st.just(0)),
)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with streamlog.open(":memory:") as opened:
        opened.create_topic("orders", partitions=2)
        with opened.producer() as producer:
            for number in range(2 * RECORDS):
                producer.send("orders", b"%d" % number, partition=number % 2)
                if number % 25 == 0:
                    producer.flush()
        yield opened


def act(consumer: Consumer, action: str, number: int, partition: int) -> object:
    if action == "poll":
        return [(record.partition, record.offset) for record in consumer.poll(0, max_records=number)]
    if action == "seek":
        return consumer.seek(PARTITIONS[partition], number)
    if action == "next of another iterator":
        return next(iter(consumer), None)
    if action == "commit":
        return consumer.commit()
    if action == "assign":
        return consumer.assign([PARTITIONS[number]])
    if action == "close":
        return consumer.close()
    consumer.pause(PARTITIONS[number])
    return consumer.resume(PARTITIONS[1 - number])


def trace(cluster: Cluster, actions: dict[int, tuple[str, int]]) -> list[Any]:
    """Iterate, run `actions[n]` at the n-th record, and return everything that the loop observed."""
    group_id = f"group-{next(GROUPS)}"  # a new group with no committed offsets
    consumer = cluster.consumer(stop_at_end=True, group_id=group_id, enable_auto_commit=False)
    seen: list[Any] = []
    try:
        consumer.assign(PARTITIONS)
        for tp in PARTITIONS:
            consumer.seek(tp, 0)
        for number, record in enumerate(consumer):
            seen += [record, [consumer.position(tp) for tp in consumer.assignment]]
            if number in actions:
                seen.append(act(consumer, *actions[number], record.partition))
            if number == 4 * RECORDS:
                break
    except streamlog.StreamlogError as error:
        seen.append((type(error), str(error).replace(group_id, "group")))
    finally:
        consumer.close()
    return seen


@needs_it
@settings(max_examples=40, deadline=None)
@given(st.dictionaries(st.integers(0, 2 * RECORDS), ACTIONS, max_size=6))
@example({0: ("assign", 0), 1: ("assign", 1), 2: ("commit", 0)})  # the positions equal the committed offsets
def test_c_extension_and_python_yield_the_same_records(
    cluster: Cluster, actions: dict[int, tuple[str, int]]
) -> None:
    quick = trace(cluster, actions)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(assigned_partition, "speedups", None)
        assert trace(cluster, actions) == quick
    if not actions:
        assert len(quick) == 2 * 2 * RECORDS


@pytest.mark.parametrize("compiled", [pytest.param(True, marks=needs_it), False])
def test_iterator_checks_the_consumer_after_a_notification_or_deadline(
    cluster: Cluster, compiled: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It checks at the next record after a notification, and within 20 records after the deadline."""
    if not compiled:
        monkeypatch.setattr(assigned_partition, "speedups", None)
    consumer = cluster.consumer()
    consumer.assign(PARTITIONS[:1])
    consumer.poll(0, max_records=1)
    assigned = engine_of(consumer).assigned[PARTITIONS[0]]
    group_changes: dict[str, None] = {}
    now_ns, requested_at = 0, []

    def partitions() -> Iterator[tuple[assigned_partition.AssignedPartition, dict[str, None], int]]:
        while assigned.buffered:
            requested_at.append(assigned.position)
            yield assigned, group_changes, now_ns + 1

    records = assigned_partition.iterate_records_fast(partitions(), lambda: now_ns)
    assert [next(records).offset for _ in range(21)] == list(range(1, 22)) and requested_at == [1]
    group_changes["rebalance"] = None
    assert next(records).offset == 22 and requested_at == [1, 22]
    group_changes.clear()
    now_ns = 1
    assert [record.offset for record in records] == list(range(23, RECORDS))
    assert requested_at == [1, 22, 42]
    consumer.close()
