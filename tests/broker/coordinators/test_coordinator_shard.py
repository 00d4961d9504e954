"""A machine's state becomes visible only once its records are replicated, and is never rolled back."""

import gc
from types import SimpleNamespace
from typing import Any

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.coordinators.coordinator_shard import HostedMachine
from streamlog.errors import StreamlogTimeoutError
from streamlog.record import TopicPartition
from streamlog.testing import Simulation

T0, T1 = TopicPartition("t", 0), TopicPartition("t", 1)


class Number:
    """A machine whose state is one number."""

    def __init__(self, value: int = 0) -> None:
        self.value = value

    def fork(self) -> Number:
        return Number(self.value)


def hosted() -> tuple[HostedMachine, Any]:
    """Return a hosted machine and the state of its partition."""
    state = SimpleNamespace(high_watermark=0)
    shard: Any = SimpleNamespace(partition=SimpleNamespace(state=state))
    return HostedMachine("n", Number(), shard), state


def write(one: HostedMachine, value: int, end_offset: int) -> None:
    for _ in range(2):  # an effect may be run twice
        one.note_unreplicated(end_offset)
        one.machine.value = value


def told(one: HostedMachine, state: Any, high_watermark: int) -> int:
    state.high_watermark = high_watermark
    return one.replicated(lambda machine: machine.value)


def test_previous_state_is_visible_until_the_record_is_replicated() -> None:
    one, state = hosted()
    for value, end_offset in ((5, 1), (7, 2), (9, 4)):
        write(one, value, end_offset)
    assert [told(one, state, mark) for mark in range(5)] == [0, 5, 7, 7, 9]


def test_superseded_states_are_freed_at_the_next_record() -> None:
    one, state = hosted()
    for number in range(100):
        state.high_watermark = number
        write(one, number, number + 1)
    kept = [each for each in gc.get_objects() if type(each) is Number]
    assert len(kept) <= 2, "the newest, and what counts until that is replicated"
    assert told(one, state, 99) == 98 and told(one, state, 100) == 99


def test_isolated_leader_does_not_expose_unreplicated_offsets() -> None:
    simulation = Simulation(7)
    with streamlog.open(
        ":memory:", brokers=3, sync="off", runtime=simulation, offsets_topic_num_partitions=1
    ) as cluster:
        cluster.create_topic("t", partitions=2, replication_factor=3)
        group = cluster.consumer_group("g")
        with cluster.consumer(group_id="g", enable_auto_commit=False) as consumer:
            consumer.commit({T0: 5})
            assert group.offsets() == {T0: 5}
            leader = cluster.topic("__consumer_offsets")[0].leader
            cluster.network.partition({leader}, {0, 1, 2, "metadata"} - {leader})
            with pytest.raises(StreamlogTimeoutError):
                consumer.commit({T0: 8, T1: 3}, timeout=1)
            assert cluster.topic("__consumer_offsets")[0].leader == leader, "it still leads"
            assert (
                brokers_of(cluster)
                .brokers[leader]
                .coordinators.groups.group("g")
                .machine.all_committed()[T0]
                .offset
                == 8
            )
            assert group.offsets() == {T0: 5}
            assert consumer.committed(T0) == 5 and consumer.committed(T1) is None
            simulation.sleep(30)
            assert cluster.topic("__consumer_offsets")[0].leader != leader
            assert group.offsets() == {T0: 5}
            cluster.network.heal()
            simulation.sleep(10)
            consumer.commit({T0: 9})
            assert group.offsets() == {T0: 9}
