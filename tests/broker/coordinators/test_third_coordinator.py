"""A new kind of coordinator needs only its rules and records, as this counter coordinator shows."""

from pathlib import Path

import msgspec
import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.coordinators import coordinator_shard
from streamlog.broker.coordinators.coordinator import Coordinator
from streamlog.broker.coordinators.host import COORDINATORS, Registration
from streamlog.broker.requests.api import CoordinatorRequest
from streamlog.cluster.cluster import BrokerCluster
from streamlog.cluster.coordinator_client import call, ensure_topic
from streamlog.core.machine import IMMEDIATE_TOKEN, Decision, Machine
from streamlog.errors import StorageError
from tests.broker.builders import opened


class Add(msgspec.Struct, frozen=True):
    """An event that adds to a counter and returns the new value."""

    by: int


class CounterRequest(CoordinatorRequest, frozen=True):
    """An event for one counter."""


class Counter(Machine):
    """The state machine of one counter."""

    def __init__(self, name: str, value: int = 0) -> None:
        self.name, self.value = name, value

    def handle(self, event: Add, now_ms: int, wall_ms: int) -> Decision[int]:
        value = self.value + event.by
        return Decision([(self.name.encode(), b"%d" % value)], [value], [(IMMEDIATE_TOKEN, value)])

    def apply(self, decision: Decision[int]) -> None:
        self.value = decision.changes[-1]

    def replay(self, key: bytes, value: bytes | None, now_ms: int) -> None:
        self.value = int(value or 0)

    def fork(self) -> Counter:
        return Counter(self.name, self.value)


class CounterCoordinator(Coordinator):
    topic = "counters"
    new_machine = Counter

    def name_of(self, key: bytes) -> str:
        return key.decode()


@pytest.fixture(autouse=True)
def registered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(COORDINATORS, CounterRequest, Registration("counters", CounterCoordinator))


def made(path: Path) -> BrokerCluster:
    cluster = opened(path, num_partitions=4)
    ensure_topic(cluster, CounterRequest)
    return cluster


def test_counter_state_is_checkpointed_and_survives_reopening(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(coordinator_shard, "CHECKPOINT_EVERY_RECORDS", 3)
    cluster = made(tmp_path)
    cluster.housekeeping.stop()  # its thread would otherwise save the checkpoints first
    for number in range(20):
        assert cluster.broker.call(CounterRequest(f"c{number % 5}", Add(1))) == 1 + number // 5
    assert cluster.housekeeping.save_folds() > 0, "it has checkpoints"
    cluster.close()
    cluster = opened(tmp_path)
    assert [cluster.broker.call(CounterRequest(f"c{number}", Add(10))) for number in range(5)] == [14] * 5
    cluster.close()


def test_requests_of_one_turn_see_each_other_and_produce_one_record(tmp_path, monkeypatch) -> None:
    cluster = made(tmp_path)
    monkeypatch.setattr(
        "streamlog.broker.turns.turn.TURN_MS_MAX", 3_600_000
    )  # or a slow turn would end early
    with cluster.broker.turn_lock:
        posted = [cluster.broker.enqueue(CounterRequest("c", Add(1))) for _ in range(50)]
    cluster.broker.wait(posted[-1])
    assert [pending.result() for pending in posted] == list(range(1, 51))
    partition = cluster.broker.coordinators.of(CounterRequest).home_of("c")
    assert partition.state.log_end_offset == 1
    cluster.close()


def test_failed_turn_leaves_the_counter_unchanged(tmp_path: Path) -> None:
    cluster = made(tmp_path)
    cluster.broker.call(CounterRequest("c", Add(1)))
    cluster.broker.disk_is_full = True
    with pytest.raises(StorageError):
        cluster.broker.call(CounterRequest("c", Add(1)))
    cluster.broker.disk_is_full = False
    assert cluster.broker.call(CounterRequest("c", Add(1))) == 2
    cluster.close()


def test_responses_wait_for_replication() -> None:
    with streamlog.open(":memory:", brokers=3, sync="off") as cluster:
        cluster.create_topic("counters", replication_factor=3)
        backend = brokers_of(cluster)
        assert [call(backend, CounterRequest("c", Add(1)), 30_000) for _ in range(3)] == [1, 2, 3]
        assert backend.partition("counters", 0).state.high_watermark == 3
