"""Each invariant checker detects its violation in a cluster whose state is corrupted on purpose."""

from pathlib import Path
from typing import Any

import msgspec
import pytest

from streamlog.config import ClusterConfig
from streamlog.core.replica.leader_epochs import EpochEntry, EpochHistory
from streamlog.record import Record
from streamlog.testing.checkers import (
    EachOnceInOrder,
    ElrHoldsCommitted,
    ElrKeepsLeavers,
    InvariantViolatedError,
)
from streamlog.testing.checks import CHECKERS
from tests.testing.broken_clusters import Opened, corrupt_replica, failing_checker, replica
from tests.testing.broken_clusters import opened as opened


def corrupt_image(cluster: Any, **changes: Any) -> None:
    metadata = cluster._backend.metadata
    topic = metadata.image.topics["t"]
    partition = msgspec.structs.replace(topic.partitions[0], **changes)
    metadata.image.topics["t"] = msgspec.structs.replace(topic, partitions=(partition,))
    metadata.turns_total += 1


def followers(cluster: Any) -> list[int]:
    return [broker_id for broker_id in (0, 1, 2) if broker_id != cluster.topic("t")[0].leader]


def test_healthy_cluster_has_no_violations(opened: Opened) -> None:
    cluster, _, checks = opened
    checks.run()
    assert checks.batches_compared >= 9 and not checks.unconverged()
    checks.read(cluster.topic("t")[0].read())
    checks.end_offset_reported("t", 0, 3)


def test_decreasing_high_watermark_is_detected(opened: Opened) -> None:
    cluster, _, checks = opened
    corrupt_replica(cluster, cluster.topic("t")[0].leader, high_watermark=2)
    assert failing_checker(checks) == "HighWatermarkMonotonic"


def test_decreasing_end_offset_reported_to_consumers_is_detected(opened: Opened) -> None:
    _, _, checks = opened
    checks.end_offset_reported("t", 0, 3)
    with pytest.raises(InvariantViolatedError, match="HighWatermarkMonotonic"):
        checks.end_offset_reported("t", 0, 2)


def test_leader_without_committed_records_is_detected(opened: Opened) -> None:
    cluster, _, checks = opened
    corrupt_replica(cluster, cluster.topic("t")[0].leader, high_watermark=2, log_end_offset=2, leader_epoch=7)
    assert failing_checker(checks) == "CommittedNeverLost"


def test_follower_with_different_bytes_is_detected(opened: Opened) -> None:
    cluster, _, checks = opened
    batches = checks.logs[cluster.topic("t").topic_id, 0].batches
    for offset, batch in batches.items():
        batches[offset] = msgspec.structs.replace(batch, checksum=batch.checksum + 1)
    follower = replica(cluster, followers(cluster)[0])
    checks._verified[follower] = 0
    corrupt_replica(cluster, followers(cluster)[0], size_bytes=1)
    assert failing_checker(checks) == "LogsIdentical"


def test_follower_ahead_of_every_leader_is_detected(opened: Opened) -> None:
    cluster, _, checks = opened
    corrupt_replica(cluster, followers(cluster)[0], high_watermark=9, log_end_offset=9)
    assert failing_checker(checks) == "LogsIdentical"


def test_isr_member_without_committed_records_is_detected(opened: Opened) -> None:
    cluster, _, checks = opened
    corrupt_replica(cluster, followers(cluster)[0], high_watermark=2, log_end_offset=2, truncation_count=1)
    assert failing_checker(checks) == "IsrHoldsCommitted"


def test_two_leaders_in_one_epoch_are_detected(opened: Opened) -> None:
    cluster, _, checks = opened
    replica(cluster, followers(cluster)[0]).serves = True
    corrupt_replica(cluster, followers(cluster)[0], size_bytes=1)
    assert failing_checker(checks) == "OneLeaderPerEpoch"


def test_leader_outside_its_isr_is_detected(opened: Opened) -> None:
    cluster, _, checks = opened
    corrupt_image(cluster, isr=tuple(followers(cluster)), partition_epoch=9)
    assert failing_checker(checks) == "LeaderInIsr"


def test_decreasing_partition_epoch_is_detected(opened: Opened) -> None:
    cluster, _, checks = opened
    corrupt_image(cluster, partition_epoch=-1, isr=(0, 2, 1))
    assert failing_checker(checks) == "ImageInvariants"


def test_offset_gap_is_detected(opened: Opened) -> None:
    from streamlog.storage.keys import pack_key

    cluster, _, checks = opened
    broker = cluster._backend.peers.running(followers(cluster)[0])
    follower = replica(cluster, broker.id)
    transaction = broker.environment.write()
    transaction.delete(pack_key(follower.log_id, 1))
    transaction.commit()
    checks._verified[follower] = 0
    corrupt_replica(cluster, broker.id, size_bytes=1)
    assert failing_checker(checks) == "OffsetsDense"


def test_epoch_history_that_contradicts_the_log_is_detected(opened: Opened) -> None:
    cluster, _, checks = opened
    follower = replica(cluster, followers(cluster)[0])
    follower.epochs = EpochHistory((EpochEntry(0, 0), EpochEntry(1, 1)))
    checks._verified[follower] = 0
    corrupt_replica(cluster, followers(cluster)[0], size_bytes=1)
    assert failing_checker(checks) == "EpochsMatchLog"


def test_acknowledgement_before_commit_is_detected(opened: Opened) -> None:
    _, _, checks = opened
    with pytest.raises(InvariantViolatedError, match="AckedSurvives"):
        checks.acked("t", 0, 3)


def test_read_past_the_high_watermark_is_detected(opened: Opened) -> None:
    _, _, checks = opened
    with pytest.raises(InvariantViolatedError, match="NoUncommittedRead"):
        checks.read([Record("t", 0, 3, 0, None, b"x", ())])


def test_changed_record_at_a_previously_read_offset_is_detected(opened: Opened) -> None:
    _, _, checks = opened
    checks.read([Record("t", 0, 1, 0, None, b"1", ())])
    with pytest.raises(InvariantViolatedError, match="NoUncommittedRead"):
        checks.read([Record("t", 0, 1, 0, None, b"x", ())])


@pytest.mark.parametrize(
    ("offsets", "what"),
    [
        ({5: b"0-7", 6: b"0-7"}, "twice"),
        ({5: b"0-7", 6: b"0-6"}, "reordered"),
        ({6: b"0-6", 5: b"0-7"}, "reordered"),
    ],
)
def test_duplicated_or_reordered_idempotent_records_are_detected(
    opened: Opened, offsets: dict[int, bytes], what: str
) -> None:
    cluster, _, checks = opened
    checker, committed = checks[EachOnceInOrder], checks.logs[cluster.topic("t").topic_id, 0]
    records = [Record("t", 0, offset, 0, None, value, ()) for offset, value in offsets.items()]
    checker.on_read(committed, records[:1])
    checker.on_read(committed, records[:1])  # reading the same record again is allowed
    checker.on_read(
        committed, [Record("t", 0, 9, 0, None, b"1-3", ()), Record("t", 0, 1, 0, None, b"other", ())]
    )
    checker.on_read(
        committed, [Record("t", 0, 2, 0, None, b"loose-1-3", ()), Record("t", 0, 3, 0, None, None, ())]
    )
    with pytest.raises(InvariantViolatedError, match="EachOnceInOrder"):
        checker.on_read(committed, records[1:])


def test_record_at_a_different_offset_than_acknowledged_is_detected(opened: Opened) -> None:
    cluster, _, checks = opened
    checker, committed = checks[EachOnceInOrder], checks.logs[cluster.topic("t").topic_id, 0]
    checker.on_acked(committed, 2, b"0-7")
    with pytest.raises(InvariantViolatedError, match="EachOnceInOrder"):
        checker.on_read(committed, [Record("t", 0, 3, 0, None, b"0-7", ())])


def test_eligible_replica_without_committed_records_is_detected(opened: Opened) -> None:
    cluster, _, checks = opened
    eligible = followers(cluster)[0]
    image = msgspec.structs.replace(cluster._backend.metadata.image.partition("t", 0), elr=(eligible,))
    committed = checks.logs[cluster.topic("t").topic_id, 0]
    checks[ElrHoldsCommitted].on_committed(committed, image)
    corrupt_replica(cluster, eligible, high_watermark=2, log_end_offset=2)
    with pytest.raises(InvariantViolatedError, match="ElrHoldsCommitted"):
        checks[ElrHoldsCommitted].on_committed(committed, image)


def test_replica_that_leaves_a_small_isr_without_becoming_eligible_is_detected(opened: Opened) -> None:
    cluster, _, checks = opened
    checker, topic = checks[ElrKeepsLeavers], cluster._backend.metadata.image.topic("t")
    checker.on_config(ClusterConfig(eligible_leader_replicas=True, min_insync_replicas=2))
    before = topic.partitions[0]
    alone = msgspec.structs.replace(before, isr=(before.leader,))
    checker.on_image(topic, 0, before, msgspec.structs.replace(alone, elr=tuple(followers(cluster))))
    with pytest.raises(InvariantViolatedError, match="ElrKeepsLeavers"):
        checker.on_image(topic, 0, before, alone)


def test_unconverged_cluster_is_reported_until_it_recovers(opened: Opened) -> None:
    cluster, simulation, checks = opened
    cluster.brokers[followers(cluster)[0]].crash()
    assert checks.unconverged()
    for broker in cluster.brokers:
        if broker.state == "down":
            broker.start()
    simulation.sleep(3)
    assert not checks.unconverged()


def test_every_checker_is_tested_here() -> None:
    here = Path(__file__)
    source = "".join(path.read_text(encoding="utf-8") for path in here.parent.glob("test_*checkers.py"))
    assert not [kind.__name__ for kind in CHECKERS if source.count(kind.__name__) < 1]
