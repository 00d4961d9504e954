"""Offset commits in the coordinator: what is stored, what is rejected, and the effect of interrupts."""

from pathlib import Path
from typing import Any

import pytest

from streamlog.cluster.cluster import BrokerCluster
from streamlog.core.group import group_events as events
from streamlog.errors import IllegalGenerationError, StoreFullError, UnknownMemberIdError
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.storage import log
from tests.broker.builders import in_thread, opened
from tests.broker.interrupting import count_places, interrupted_at, places

SEED = 20_264
T0, T1 = TopicPartition("t", 0), TopicPartition("t", 1)


def commit(cluster: BrokerCluster, offsets: dict[TopicPartition, int], **options: Any) -> Any:
    wanted = {place: OffsetAndMetadata(offset) for place, offset in offsets.items()}
    return cluster.call_group("g", events.OffsetCommit(token=0, offsets=wanted, **options)).errors


def member(cluster: BrokerCluster) -> events.JoinGroupReply:
    joining = events.JoinGroup(
        token=0,
        protocols=(("range", b""),),
        incarnation=cluster.incarnation,
        session_timeout_ms=10_000,
        rebalance_timeout_ms=30_000,
    )
    joined: events.JoinGroupReply = cluster.call_group("g", joining)
    cluster.call_group(
        "g", events.SyncGroup(token=0, member_id=joined.member_id, generation=joined.generation)
    )
    return joined


def committed(cluster: BrokerCluster) -> dict[TopicPartition, int]:
    return {place: where.offset for place, where in cluster.coordinator.committed("g", None).items()}


def test_a_commit_survives_reopening(tmp_path: Path) -> None:
    cluster = opened(tmp_path)
    cluster.create_topic("t", 2, 1, {})
    commit(cluster, {T0: 1})
    commit(cluster, {T0: 7, T1: 9})
    cluster.close()
    cluster = opened(tmp_path)
    try:
        assert committed(cluster) == {T0: 7, T1: 9}
    finally:
        cluster.close()


def test_invalid_offsets_are_reported_and_the_valid_ones_are_stored(tmp_path: Path) -> None:
    cluster = opened(tmp_path)
    try:
        cluster.create_topic("t", 2, 1, {})
        commit(cluster, {T0: 1})
        errors = commit(cluster, {T0: 2, TopicPartition("t", 7): 1, TopicPartition("nowhere", 0): 1})
        assert [str(place) for place, error in errors.items() if error is not None] == ["t-7", "nowhere-0"]
        errors = cluster.call_group(
            "g", events.OffsetCommit(token=0, offsets={T1: OffsetAndMetadata(1, "m" * 5_000)})
        ).errors
        assert "the offset metadata has" in str(errors[T1])
        assert committed(cluster) == {T0: 2}
        joined = member(cluster)
        with pytest.raises(UnknownMemberIdError):
            commit(cluster, {T0: 3})
        with pytest.raises(IllegalGenerationError):
            commit(cluster, {T0: 3}, member_id=joined.member_id, generation=joined.generation + 1)
        assert committed(cluster) == {T0: 2}
        commit(cluster, {T0: 3}, member_id=joined.member_id, generation=joined.generation)
        assert committed(cluster) == {T0: 3}
    finally:
        cluster.close()


def test_commit_extends_the_session_of_the_member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("streamlog.runtime.Service.wake", lambda self: None)
    clock = ManualClock(1_000_000)
    cluster = opened(tmp_path, ThreadedRuntime(clock))
    try:
        cluster.create_topic("t", 2, 1, {})
        joined = member(cluster)
        clock.advance(6_000)
        commit(cluster, {T0: 3}, member_id=joined.member_id, generation=joined.generation)
        machine = cluster.coordinator.group("g").machine
        assert machine.next_deadline_ms() == clock.monotonic_ms() + 10_000
    finally:
        cluster.close()


def test_committed_offsets_do_not_carry_over_to_a_recreated_topic(tmp_path: Path) -> None:
    cluster = opened(tmp_path)
    try:
        cluster.create_topic("t", 2, 1, {})
        commit(cluster, {T0: 1})
        commit(cluster, {T0: 5})
        cluster.delete_topic("t")
        cluster.create_topic("t", 2, 1, {})
        assert committed(cluster) == {}
        commit(cluster, {T1: 6})
        assert committed(cluster) == {T1: 6}
    finally:
        cluster.close()


def test_commit_to_a_full_store_raises_and_stores_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = opened(tmp_path)
    try:
        cluster.create_topic("t", 2, 1, {})
        commit(cluster, {T0: 1})
        append = log.append

        def full(*given: Any) -> None:
            append(*given)
            raise StoreFullError("full")

        monkeypatch.setattr(log, "append", full)
        with pytest.raises(StoreFullError):
            commit(cluster, {T0: 2})
        assert committed(cluster) == {T0: 1}
        monkeypatch.undo()
        commit(cluster, {T0: 3})
        assert committed(cluster) == {T0: 3}
    finally:
        cluster.close()


def swept(path: Path, count: int) -> None:
    cluster = opened(path)
    try:
        cluster.create_topic("t", 2, 1, {})
        commit(cluster, {T0: 0})
        total = count_places(lambda: commit(cluster, {T0: 1}))
        print(f"seed {SEED}, {total} places")
        for place in places(total, count, SEED):
            struck, after = place * 10, place * 10 + 1
            before = committed(cluster)[T0]
            where = interrupted_at(place, lambda struck=struck: commit(cluster, {T0: struck}))
            assert cluster.broker.unfinished is None or not cluster.broker.unfinished.committed, where
            in_thread(lambda: commit(cluster, {T1: 1})).result()
            assert committed(cluster)[T0] in (before, struck), where
            in_thread(lambda after=after: commit(cluster, {T0: after})).result()
            assert committed(cluster)[T0] == after, where
    finally:
        cluster.close()
    cluster = opened(path)
    try:
        assert committed(cluster)[T0] == after
    finally:
        cluster.close()


def test_commit_is_atomic_under_sampled_interrupts(tmp_path: Path) -> None:
    swept(tmp_path, 60)


@pytest.mark.long
def test_commit_is_atomic_under_an_interrupt_at_every_point(tmp_path: Path) -> None:
    swept(tmp_path, 1_000_000)
