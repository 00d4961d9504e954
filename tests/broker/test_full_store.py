"""A full store still handles the timeouts that other clients depend on, and still allows deletion."""

from contextlib import suppress
from pathlib import Path

import pytest

from streamlog.broker.requests import api
from streamlog.broker.requests.api import GroupRequest
from streamlog.broker.turns.turn import Tick
from streamlog.cluster.coordinator_client import call_transaction
from streamlog.core.group import group_events as events
from streamlog.core.group.group_state import State
from streamlog.core.transaction.transaction import State as TransactionState
from streamlog.errors import DiskFullError, StoreFullError
from streamlog.record import OffsetAndMetadata
from tests.broker.builders import produce
from tests.broker.coordinators.group_requests import T0, Clocked, join, sync
from tests.broker.coordinators.transaction_requests import batch, init, state
from tests.broker.coordinators.transaction_requests import produce as produce_batch


@pytest.fixture
def clocked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Clocked:
    monkeypatch.setattr("streamlog.runtime.Service.wake", lambda self: None)
    return Clocked(
        tmp_path / "c",
        disk_bytes_max=2 * 1024 * 1024,
        offsets_topic_num_partitions=1,
        log_message_timestamp_after_max_ms=1 << 60,
    )


def fill(clocked: Clocked) -> None:
    for size in (50_000, 1):
        with pytest.raises(StoreFullError):
            while True:
                produce(clocked.cluster, "t", 0, b"x" * size)


def commit(clocked: Clocked) -> None:
    clocked.cluster.call_group("other", events.OffsetCommit(token=0, offsets={T0: OffsetAndMetadata(1)}))


def test_silent_members_are_removed_on_a_full_store(clocked: Clocked) -> None:
    cluster = clocked.cluster
    for group in ("g", "h"):
        sync(cluster, group, join(cluster, group))
    fill(clocked)
    clocked.tick(10_001)
    for group in ("g", "h"):
        assert cluster.coordinator.group(group).view.state is State.EMPTY
    sync(cluster, "g", join(cluster, "g"))
    with pytest.raises(StoreFullError):
        commit(clocked)
    cluster.close()


def test_timed_out_transaction_is_aborted_on_a_full_store(clocked: Clocked) -> None:
    cluster = clocked.cluster
    identity = init(cluster, timeout_ms=5_000)
    call_transaction(cluster, "x", api.AddPartitions(*identity, [("t", 0)]))
    produce_batch(cluster, batch(identity))
    fill(clocked)
    clocked.tick(5_001)
    assert state(cluster, "x").state is TransactionState.COMPLETE_ABORT
    partition = cluster.broker.partition("t", 0)
    assert partition.view is not None and partition.view.last_stable_offset == partition.state.log_end_offset
    cluster.close()


def test_groups_cannot_exhaust_the_space_reserved_for_deletion(clocked: Clocked) -> None:
    cluster = clocked.cluster
    fill(clocked)
    for number in range(3_000):  # until half of the space reserved for deletion is used
        try:
            sync(cluster, f"{number}", join(cluster, f"{number}", client_id="c" * 200))
        except StoreFullError:
            break
    else:
        raise AssertionError("groups may take it all")
    end = cluster.broker.partition("t", 0).state.log_end_offset
    cluster.broker.call(api.DeleteRecords("t", 0, end))
    for _ in range(20):
        clocked.clock.advance(1_000)
        cluster.broker.call(Tick())
    commit(clocked)
    cluster.close()


def test_deadlines_that_need_no_write_fire_on_a_full_disk(clocked: Clocked) -> None:
    """A group whose deadline needs a write does not block the other groups."""
    cluster = clocked.cluster
    sync(cluster, "g", join(cluster, "g"))
    clocked.tick(10)
    sync(cluster, "h", join(cluster, "h"))
    second = cluster.broker.post(
        GroupRequest(
            "h",
            events.JoinGroup(
                token=0,
                protocols=(("range", b""),),
                incarnation=cluster.incarnation,
                session_timeout_ms=60_000,
                rebalance_timeout_ms=60_000,
            ),
        )
    )
    assert not second.done, "it waits for the first, which is silent"
    cluster.broker.disk_is_full = True
    clocked.clock.advance(10_001)
    for _ in range(3):
        with suppress(DiskFullError):
            cluster.broker.call(Tick())
    assert second.result().generation == 2
    assert len(cluster.coordinator.group("g").view.members) == 1, "for this the disk has to be written to"
    cluster.broker.disk_is_full = False
    cluster.broker.call(Tick())
    assert cluster.coordinator.group("g").view.members == ()
    cluster.close()
