"""Invariants of a replicated cluster that a simulation checks after every step, under any faults.

A step is one round of request processing in a broker, or the code that a simulated thread (an actor) runs
between two waits.

Each invariant is a class that inspects changes. `checks.Checks` detects the changes and calls the checkers.

The reference for all checks is a partition's *committed log*: every batch that was ever below a leader's high
watermark, with the bytes that it had at the time. Topics that allow unclean leader election may lose
committed records, so they are checked only for the invariants that hold regardless.

Sources: the Raft and Kafka TLA+ models (StrongIsr, LeaderInIsr, WeakIsr).
Not implemented: comparing the bytes of compacted topics.
"""

from bisect import bisect_left
from collections.abc import Iterable
from typing import Any, Final

import msgspec

lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.config import ClusterConfig
lazy from streamlog.core.cluster.cluster_image import PartitionImage, TopicImage
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.record import Record

type LogKey = tuple[str, int]
"""(topic id, partition number). A recreated topic has a different id."""

UNCLEAN: Final = "unclean.leader.election.enable"
MIN_ISR: Final = "min.insync.replicas"


class InvariantViolatedError(AssertionError):
    """A violation of an invariant. `checker` is the name of the class that detected it."""

    def __init__(self, checker: str, message: str) -> None:
        super().__init__(f"{checker}: {message}")
        self.checker = checker


class CommittedBatch(msgspec.Struct, frozen=True):
    """One batch below a high watermark."""

    base_offset: int
    last_offset: int
    leader_epoch: int
    checksum: int
    producer_id: int = -1
    is_transactional: bool = False
    is_control: bool = False
    decided: tuple[tuple[int, int, bool | None], ...] = ()
    """The transaction decisions in this marker or coordinator batch, as returned by `decisions`."""

    def __repr__(self) -> str:
        return (
            f"[{self.base_offset}, {self.last_offset}] of epoch {self.leader_epoch}, crc {self.checksum:08x}"
        )


class CommittedLog:
    """The data that one partition has committed and must not lose."""

    def __init__(
        self, topic: str, topic_id: str, number: int, *, is_exempt: bool, is_compacted: bool
    ) -> None:
        self.topic, self.topic_id, self.number = topic, topic_id, number
        self.is_exempt = is_exempt  # unclean leader election is enabled, so committed records may be lost
        self.is_compacted = is_compacted
        self.end_offset = 0
        """The highest high watermark of any leader."""
        self.known_end_offset = 0
        """The offset up to which `batches` is complete.

        It can be below `end_offset`, because a leader may crash before the checks have read its log.
        """
        self.batches: dict[int, CommittedBatch] = {}
        self.deleted_below = 0
        """The highest offset below which deletion of records was requested."""
        self.replicas: dict[int, Partition] = {}

    @property
    def name(self) -> str:
        return f"{self.topic}-{self.number}"


class ReplicaChange:
    """One replica before and after a step."""

    __slots__ = ("after", "before", "broker", "is_leader", "log", "partition", "was_leader")

    def __init__(
        self, broker: Broker, partition: Partition, committed: CommittedLog, before: tuple[Any, bool] | None
    ) -> None:
        self.broker, self.partition, self.log = broker, partition, committed
        self.before: ReplicaState | None = None if before is None else before[0]
        self.was_leader = before is not None and before[1]
        self.after = partition.state
        self.is_leader = partition.serves

    @property
    def is_readable(self) -> bool:
        """Whether the log can be read: its store is open, and it is not about to be deleted."""
        partition = self.partition
        return (
            not self.broker.stopped
            and self.broker.partitions.get((partition.topic, partition.number)) is partition
        )

    @property
    def is_truncated(self) -> bool:
        return self.before is not None and self.before.truncation_count != self.after.truncation_count

    def __repr__(self) -> str:
        role = "leader" if self.is_leader else "follower"
        return f"broker {self.broker.id}, {role} of {self.log.name}: {self.before} => {self.after}"


class Checker:
    """The base class of invariants. Subclasses override the hooks that they need and call `fail`."""

    def fail(self, message: str) -> None:
        raise InvariantViolatedError(type(self).__name__, message)

    def on_config(self, config: ClusterConfig) -> None:
        """Note the cluster's current options, before the controller's changes are checked."""

    def on_image(
        self, topic: TopicImage, number: int, before: PartitionImage | None, after: PartitionImage
    ) -> None:
        """Check a change that the controller made to a partition."""

    def on_replica(self, change: ReplicaChange) -> None:
        """Check a change of a replica's state."""

    def on_committed(self, committed: CommittedLog, image: PartitionImage | None) -> None:
        """Check a partition after its high watermark rose, its ISR changed or a replica was truncated."""

    def on_batches(self, change: ReplicaChange, batches: list[CommittedBatch], from_offset: int) -> None:
        """Check batches below a replica's high watermark. A new leader's batches are passed again."""

    def on_acked(self, committed: CommittedLog, offset: int, value: bytes | None) -> None:
        """Check a record that was acknowledged at this offset to a producer with acks=all."""

    def on_read(self, committed: CommittedLog, records: Iterable[Record]) -> None:
        """Check records that were returned to a consumer."""

    def on_end_offset(self, committed: CommittedLog, end_offset: int) -> None:
        """Check an end offset that was reported to a consumer."""

    def on_step(self) -> None:
        """Check the state after a step of an actor."""


class HighWatermarkMonotonic(Checker):
    """A leader's high watermark never decreases within a leader epoch.

    The end offset reported to consumers never decreases, even across epochs.
    """

    def __init__(self) -> None:
        self._reported: dict[CommittedLog, int] = {}

    def on_replica(self, change: ReplicaChange) -> None:
        before, after = change.before, change.after
        if (
            before is not None
            and change.is_leader
            and change.was_leader
            and before.leader_epoch == after.leader_epoch
            and after.high_watermark < before.high_watermark
        ):
            self.fail(f"{change}: the high watermark decreased")

    def on_end_offset(self, committed: CommittedLog, end_offset: int) -> None:
        reported = self._reported.get(committed, 0)
        if end_offset < reported and not committed.is_exempt:
            self.fail(
                f"{committed.name}: the end offset reported to consumers fell from {reported} to {end_offset}"
            )
        self._reported[committed] = max(reported, end_offset)


class CommittedNeverLost(Checker):
    """Every later leader has each record that was ever below a high watermark, with the same bytes."""

    def on_replica(self, change: ReplicaChange) -> None:
        committed, state = change.log, change.after
        if not change.is_leader or committed.is_exempt:
            return
        is_new = not change.was_leader or change.before is None
        is_shorter = change.before is not None and state.log_end_offset < change.before.log_end_offset
        if (is_new or is_shorter) and state.log_end_offset < committed.end_offset:
            self.fail(f"{change}: the log ends below the committed end offset {committed.end_offset}")
        if state.log_start_offset > committed.deleted_below and not committed.is_compacted:
            self.fail(
                f"{change}: the log starts above the requested deletion offset {committed.deleted_below}"
            )

    def on_batches(self, change: ReplicaChange, batches: list[CommittedBatch], from_offset: int) -> None:
        if change.is_leader:
            _compare(self, change, batches)


class LogsIdentical(Checker):
    """Below the high watermark all replicas hold the same batches, byte for byte."""

    def on_replica(self, change: ReplicaChange) -> None:
        if not change.log.is_exempt and change.after.high_watermark > change.log.end_offset:
            self.fail(f"{change}: no leader ever had a high watermark above {change.log.end_offset}")

    def on_batches(self, change: ReplicaChange, batches: list[CommittedBatch], from_offset: int) -> None:
        if not change.is_leader:
            _compare(self, change, batches)


class IsrHoldsCommitted(Checker):
    """Every replica that the controller lists in the ISR has all committed records."""

    def on_committed(self, committed: CommittedLog, image: PartitionImage | None) -> None:
        if image is not None:
            _check_complete(self, committed, "ISR", image.isr)


class ElrHoldsCommitted(Checker):
    """Every eligible leader replica (KIP-966) that is running has all committed records."""

    def on_committed(self, committed: CommittedLog, image: PartitionImage | None) -> None:
        if image is not None:
            _check_complete(self, committed, "ELR", image.elr)


class ElrKeepsLeavers(Checker):
    """With eligible leader replicas, a replica that leaves an ISR becomes eligible if that ISR is then too small.

    With `CommittedNeverLost`, this shows that committed records survive a power loss of the last in-sync replica.
    """

    def __init__(self) -> None:
        self._config: ClusterConfig | None = None  # None if eligible leader replicas are disabled
        self.elections = 0

    def on_config(self, config: ClusterConfig) -> None:
        self._config = config if config.eligible_leader_replicas else None

    def on_image(
        self, topic: TopicImage, number: int, before: PartitionImage | None, after: PartitionImage
    ) -> None:
        where = f"{topic.name}-{number}: {before} => {after}"
        if self._config is None:
            if after.elr or not after.isr:
                self.fail(f"{where}, although the option is off")
            return
        if before is None or topic.config.get(UNCLEAN) == "true":
            return
        self.elections += after.leader in before.elr
        configured = topic.overrides(self._config).get(MIN_ISR, self._config.min_insync_replicas)
        min_isr = min(int(configured), len(after.replicas))
        leavers = set(before.isr).intersection(after.replicas).difference(after.isr)
        if len(after.isr) < min_isr and not leavers.issubset(after.elr):
            self.fail(f"{where}: the brokers {sorted(leavers)} should be eligible")


class OneLeaderPerEpoch(Checker):
    """Each leader epoch of a partition has exactly one leader, the one that the controller elected."""

    def __init__(self) -> None:
        self._elected: dict[tuple[str, int, int], int] = {}

    def on_image(
        self, topic: TopicImage, number: int, before: PartitionImage | None, after: PartitionImage
    ) -> None:
        known = self._elected.setdefault((topic.topic_id, number, after.leader_epoch), after.leader)
        if known != after.leader:
            self.fail(
                f"{topic.name}-{number}: epoch {after.leader_epoch} has two leaders, {known} and {after.leader}"
            )

    def on_replica(self, change: ReplicaChange) -> None:
        if not change.is_leader:
            return
        partition = change.partition
        epoch = change.after.leader_epoch
        known = self._elected.get((partition.topic_id, partition.number, epoch))
        if known is not None and known != change.broker.id:
            self.fail(f"{change}: the elected leader of epoch {epoch} is broker {known}")


class LeaderInIsr(Checker):
    """The leader is in the ISR, both in the controller's metadata and in its own state."""

    def on_image(
        self, topic: TopicImage, number: int, before: PartitionImage | None, after: PartitionImage
    ) -> None:
        if after.leader >= 0 and after.leader not in after.isr:
            self.fail(f"{topic.name}-{number}: {after}")

    def on_replica(self, change: ReplicaChange) -> None:
        leadership = change.partition.leadership
        if leadership is not None and leadership.broker_id not in leadership.isr:
            self.fail(f"{change}: {leadership}")


class ImageInvariants(Checker):
    """The partition epoch increases with every change, and the leader epoch with every new leader.

    The ISR and the ELR are disjoint subsets of the replicas.
    """

    def __init__(self) -> None:
        self.elections = self.isr_shrinks = self.isr_expands = 0

    def on_image(
        self, topic: TopicImage, number: int, before: PartitionImage | None, after: PartitionImage
    ) -> None:
        where = f"{topic.name}-{number}: {before} => {after}"
        if set(after.isr) & set(after.elr) or not set(after.electable) <= set(after.replicas):
            self.fail(where)
        if before is None:
            return
        self.elections += before.leader != after.leader
        self.isr_shrinks += not set(before.isr) <= set(after.isr)
        self.isr_expands += not set(after.isr) <= set(before.isr)
        if after.partition_epoch <= before.partition_epoch or after.leader_epoch < before.leader_epoch:
            self.fail(where)
        if before.leader != after.leader and after.leader_epoch == before.leader_epoch:
            self.fail(where)


class OffsetsDense(Checker):
    """In a log that is not compacted, each batch starts where the previous one ended."""

    def on_batches(self, change: ReplicaChange, batches: list[CommittedBatch], from_offset: int) -> None:
        if change.log.is_compacted:
            return
        expected = None
        for batch in batches:
            wanted = from_offset if expected is None else expected
            # The first batch may start earlier, because the log start offset can be inside a batch.
            if batch.base_offset > wanted or (expected is not None and batch.base_offset != wanted):
                self.fail(f"{change}: offset {wanted} is missing; the next batch is {batch}")
            expected = batch.last_offset + 1
        end = from_offset if expected is None else expected
        if end < change.after.high_watermark:
            self.fail(f"{change}: offset {end} is missing")


class EpochsMatchLog(Checker):
    """A replica's list of leader epochs agrees with the epoch stored in each batch."""

    def on_batches(self, change: ReplicaChange, batches: list[CommittedBatch], from_offset: int) -> None:
        epochs = change.partition.epochs
        if not epochs.entries or change.log.is_compacted:
            return
        for batch in batches:
            offset = max(batch.base_offset, change.after.log_start_offset)
            if epochs.epoch_of(offset) != batch.leader_epoch:
                self.fail(f"{change}: {epochs} disagrees with the epoch of batch {batch}")


class AckedSurvives(Checker):
    """A record acknowledged with acks=all is already committed, and stays in the log.

    All such records are read again at the end of a run.
    """

    def on_acked(self, committed: CommittedLog, offset: int, value: bytes | None) -> None:
        if offset >= committed.end_offset and not committed.is_exempt:
            self.fail(
                f"{committed.name}: offset {offset} was acknowledged with acks=all before it was committed; "
                f"the committed end offset is {committed.end_offset}"
            )


class NoUncommittedRead(Checker):
    """Consumers see only committed records, and always see the same record at a given offset."""

    def __init__(self) -> None:
        self._seen: dict[tuple[CommittedLog, int], bytes | None] = {}

    def on_read(self, committed: CommittedLog, records: Iterable[Record]) -> None:
        if committed.is_exempt:
            return
        for record in records:
            where = f"{committed.name}: offset {record.offset}"
            if record.offset >= committed.end_offset:
                self.fail(f"{where} was read, but the committed end offset is {committed.end_offset}")
            seen = self._seen.setdefault((committed, record.offset), record.value)
            if seen != record.value:
                self.fail(f"{where} changed from {seen!r} to {record.value!r}")


class EachOnceInOrder(Checker):
    """An idempotent producer's records are stored at most once, in order, at the acknowledged offsets.

    The check covers values of the form `<producer>-<number>` with increasing numbers. Other values come from
    producers with weaker guarantees.
    """

    def __init__(self) -> None:
        self._found: dict[tuple[CommittedLog, bytes], list[tuple[int, int]]] = {}

    def on_acked(self, committed: CommittedLog, offset: int, value: bytes | None) -> None:
        self._check(committed, offset, value)

    def on_read(self, committed: CommittedLog, records: Iterable[Record]) -> None:
        for record in records:
            self._check(committed, record.offset, record.value)

    def _check(self, committed: CommittedLog, offset: int, value: bytes | None) -> None:
        producer, is_numbered, number = (value or b"").partition(b"-")
        if committed.is_exempt or not is_numbered or not number.isdigit():
            return
        found = self._found.setdefault((committed, producer), [])
        entry = (int(number), offset)
        at = bisect_left(found, entry)
        if at < len(found) and found[at] == entry:
            return
        neighbors = found[max(0, at - 1) : at + 1]
        for other_number, other_offset in neighbors:
            if other_number == entry[0]:
                self.fail(f"{committed.name}: {value!r} is duplicated at offsets {offset} and {other_offset}")
            if (other_number < entry[0]) != (other_offset < offset):
                self.fail(
                    f"{committed.name}: {value!r} at offset {offset} is out of order: "
                    f"record {other_number} of the same producer is at offset {other_offset}"
                )
        found.insert(at, entry)


def _check_complete(
    checker: Checker, committed: CommittedLog, name: str, broker_ids: tuple[int, ...]
) -> None:
    """Fail if a running member of the ISR or ELR, as `name` specifies, lacks committed records."""
    if committed.is_exempt:
        return
    for broker_id in broker_ids:
        replica = committed.replicas.get(broker_id)
        if replica is not None and replica.state.log_end_offset < committed.end_offset:
            checker.fail(
                f"{committed.name}: broker {broker_id} is in the {name} {list(broker_ids)}, but its log ends at "
                f"{replica.state.log_end_offset}, below the committed end offset {committed.end_offset}"
            )


def _compare(checker: Checker, change: ReplicaChange, batches: list[CommittedBatch]) -> None:
    committed = change.log
    if committed.is_exempt or committed.is_compacted:
        return
    for batch in batches:
        known = committed.batches.get(batch.base_offset)
        if known is None and batch.last_offset < committed.known_end_offset:
            checker.fail(f"{change}: batch {batch} does not start where any committed batch does")
        if known is not None and known != batch:
            checker.fail(f"{change}: batch {batch} differs from the committed batch {known}")
