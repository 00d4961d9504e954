"""Run the checkers on a cluster, tracking what changed in each step and what has been committed.

    checks = Checks(simulation, cluster)   # runs every checker after each broker turn and each actor step
    checks.acked("t", 0, 17)               # a client reports an acknowledgment
    checks.read(records)                   # a client reports the records that it read

    broker.turns_total rose --> find the replicas whose state changed --> extend the committed logs
                                                                      --> pass the changes to the checkers

A turn is one round of request processing, and an actor is a simulated thread. The simulation calls `run` at
the end of every turn, so every state between turns is checked.
"""

from collections.abc import Iterable, Iterator
from typing import Any, Final
from zlib import crc32

from streamlog.backends.local.admin import brokers_of
from streamlog.core.cluster.cluster_image import TRANSACTION_STATE_TOPIC
from streamlog.errors import StreamlogError, UnknownTopicOrPartitionError
from streamlog.format.batch_header import parse_header
from streamlog.storage import log
from streamlog.storage.keys import BATCH_START
from streamlog.testing.checkers import (
    UNCLEAN,
    AckedSurvives,
    Checker,
    CommittedBatch,
    CommittedLog,
    CommittedNeverLost,
    EachOnceInOrder,
    ElrHoldsCommitted,
    ElrKeepsLeavers,
    EpochsMatchLog,
    HighWatermarkMonotonic,
    ImageInvariants,
    IsrHoldsCommitted,
    LeaderInIsr,
    LogKey,
    LogsIdentical,
    NoUncommittedRead,
    OffsetsDense,
    OneLeaderPerEpoch,
    ReplicaChange,
)
from streamlog.testing.queue_checkers import JobsFinishOnce, ScheduledOnce
from streamlog.testing.transaction_checkers import (
    CommitsMonotonic,
    ExactlyOnce,
    MarkersFollowDecisions,
    OneOwner,
    StableOffset,
    decisions,
)
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.record import Record
lazy from streamlog.testing.simulation import Simulation

CHECKERS: Final = (
    HighWatermarkMonotonic,
    CommittedNeverLost,
    LogsIdentical,
    IsrHoldsCommitted,
    ElrHoldsCommitted,
    ElrKeepsLeavers,
    OneLeaderPerEpoch,
    LeaderInIsr,
    ImageInvariants,
    OffsetsDense,
    EpochsMatchLog,
    AckedSurvives,
    NoUncommittedRead,
    EachOnceInOrder,
    ExactlyOnce,
    StableOffset,
    OneOwner,
    CommitsMonotonic,
    MarkersFollowDecisions,
    JobsFinishOnce,
    ScheduledOnce,
)


class Checks:
    """The set of checkers for one cluster, registered as a check of its simulation."""

    def __init__(
        self, simulation: Simulation, cluster: Cluster, checkers: Iterable[type[Checker]] = CHECKERS
    ) -> None:
        """Start checking `cluster`, as returned by `streamlog.open`."""
        self.checkers: list[Checker] = [kind() for kind in checkers]
        self._step_checkers = [
            checker for checker in self.checkers if type(checker).on_step is not Checker.on_step
        ]
        self.logs: dict[LogKey, CommittedLog] = {}
        self._backend = brokers_of(cluster)
        self._known_brokers: list[Broker] = []
        self._brokers: dict[Broker, dict[Partition, tuple[ReplicaState, bool]]] = {}
        """The brokers that may still run turns, with the last seen state and role of each replica."""
        self.brokers: dict[Broker, None] = {}
        """Every broker that has ever run. A restart creates a new object."""
        self._turns: dict[Any, int] = {}
        self._verified: dict[Partition, int] = {}
        self._topics: dict[str, TopicImage] = {}
        self.batches_compared = 0
        self.simulation = simulation
        simulation.checks.append(self.run)

    def __repr__(self) -> str:
        return f"<Checks {len(self.logs)} logs, {self.batches_compared} batches compared>"

    def __getitem__(self, kind: type[Any]) -> Any:
        """Return the checker of this class."""
        return next(checker for checker in self.checkers if type(checker) is kind)

    # -- reports from clients --------------------------------------------------------------------------------

    def acked(self, topic: str, number: int, offset: int, value: bytes | None = None) -> None:
        """Report that a record was acknowledged to a producer with acks=all."""
        self.run()
        committed = self._log(topic, number)
        for checker in self.checkers:
            checker.on_acked(committed, offset, value)

    def read(self, records: Iterable[Record]) -> None:
        """Report that a consumer received these records."""
        self.run()
        by_partition: dict[tuple[str, int], list[Record]] = {}
        for record in records:
            by_partition.setdefault((record.topic, record.partition), []).append(record)
        for (topic, number), partition_records in by_partition.items():
            committed = self._log(topic, number)
            for checker in self.checkers:
                checker.on_read(committed, partition_records)

    def end_offset_reported(self, topic: str, number: int, end_offset: int) -> None:
        """Report that a consumer received this end offset."""
        committed = self._log(topic, number)
        for checker in self.checkers:
            checker.on_end_offset(committed, end_offset)

    def deleting(self, topic: str, number: int, before_offset: int) -> None:
        """Report that the records below an offset are about to be deleted."""
        committed = self._log(topic, number)
        committed.deleted_below = max(committed.deleted_below, before_offset)

    def joined(self, consumer: Any) -> None:
        """Report a new group member."""
        self[OneOwner].members[consumer] = None

    def left(self, consumer: Any) -> None:
        """Report that a group member was closed or has died."""
        self[OneOwner].members.pop(consumer, None)

    def committed(self, group_id: str, offsets: dict[Any, int]) -> None:
        """Report that a client received these committed offsets for a group."""
        self[CommitsMonotonic].on_offsets(group_id, offsets)

    def deleted_below(self, topic: str, number: int) -> int:
        """Return the highest offset below which deletion of records was requested."""
        return self._log(topic, number).deleted_below

    def _log(self, topic: str, number: int) -> CommittedLog:
        image = self._backend.metadata.image.topic(topic)
        return self._committed_log(image, number)

    def _committed_log(self, topic: TopicImage, number: int) -> CommittedLog:
        key = (topic.topic_id, number)
        committed = self.logs.get(key)
        if committed is None:
            committed = self.logs[key] = CommittedLog(
                topic.name,
                topic.topic_id,
                number,
                is_exempt=topic.config.get(UNCLEAN, "false") == "true",
                is_compacted="compact" in topic.config.get("cleanup.policy", "delete"),
            )
        return committed

    # -- after every step ------------------------------------------------------------------------------------

    def run(self) -> None:
        """Check everything that changed since the last call. Raises InvariantViolatedError."""
        backend = self._backend
        metadata = backend.metadata
        affected: dict[CommittedLog, None] = {}
        if self._turns.get(metadata) != metadata.turns_total:
            self._turns[metadata] = metadata.turns_total
            self._check_image(affected)
        changes: list[ReplicaChange] = []
        if self._known_brokers is not backend.brokers:
            self._known_brokers = backend.brokers
            for broker in self._known_brokers:
                self._brokers.setdefault(broker, {})
                self.brokers[broker] = None
        for broker, states in list(self._brokers.items()):
            is_stopped = broker.stopped
            if is_stopped or self._turns.get(broker) != broker.turns_total:
                self._turns[broker] = broker.turns_total
                self._collect_changes(broker, states, changes)
            if is_stopped:
                del self._brokers[broker]
        if changes:
            # Process leaders first, because followers are checked against what the leaders have committed.
            changes.sort(key=lambda change: not (change.is_leader or change.was_leader))
            for change in changes:
                self._check_change(change, affected)
        if affected:
            self._check_committed(affected)
        for checker in self._step_checkers:
            checker.on_step()

    def _check_image(self, affected: dict[CommittedLog, None]) -> None:
        topics = self._backend.metadata.image.topics
        for checker in self.checkers:
            checker.on_config(self._backend.config)
        for name, topic in list(topics.items()):
            before = self._topics.get(name)
            if before is topic:
                continue
            known = before.partitions if before is not None and before.topic_id == topic.topic_id else ()
            for number, partition in enumerate(topic.partitions):
                old = known[number] if number < len(known) else None
                if old is partition or old == partition:
                    continue
                affected[self._committed_log(topic, number)] = None
                for checker in self.checkers:
                    checker.on_image(topic, number, old, partition)
            self._topics[name] = topic

    def _collect_changes(
        self,
        broker: Broker,
        states: dict[Partition, tuple[ReplicaState, bool]],
        changes: list[ReplicaChange],
    ) -> None:
        held = dict.fromkeys(broker.partitions.values())
        removed = [partition for partition in states if partition not in held]
        for partition in [*held, *removed]:  # include removed replicas, to see their final state
            state, is_leader = partition.state, partition.serves
            before = states.get(partition)
            if before is not None and before[0] is state and before[1] == is_leader:
                continue
            topic = self._topics.get(partition.topic)
            if (
                topic is None
                or topic.topic_id != partition.topic_id
                or partition.number >= len(topic.partitions)
            ):
                continue  # deleted
            committed = self._committed_log(topic, partition.number)
            changes.append(ReplicaChange(broker, partition, committed, before))
            states[partition] = (state, is_leader)
        for partition in removed:
            del states[partition]

    def _check_change(self, change: ReplicaChange, affected: dict[CommittedLog, None]) -> None:
        committed, state, partition = change.log, change.after, change.partition
        committed.replicas[change.broker.id] = partition
        # A broker may raise the high watermark and lose leadership in the same turn.
        if (change.is_leader or change.was_leader) and state.high_watermark > committed.end_offset:
            committed.end_offset = state.high_watermark
            affected[committed] = None
        if change.is_truncated or change.before is None:
            affected[committed] = None
        for checker in self.checkers:
            checker.on_replica(change)
        verified = self._verified.get(partition, 0)
        if change.is_truncated:
            verified = min(verified, state.log_end_offset)
        if change.is_leader and not change.was_leader:
            verified = 0  # verify a new leader's log from the beginning
        start = max(verified, state.log_start_offset)
        if state.high_watermark > start and change.is_readable:
            self._verify(change, start)
        self._verified[partition] = max(start, state.high_watermark)

    def _verify(self, change: ReplicaChange, start: int) -> None:
        batches = list(self._batches(change.partition, start, change.after.high_watermark))
        self.batches_compared += len(batches)
        for checker in self.checkers:
            checker.on_batches(change, batches, start)
        committed = change.log
        if change.is_leader and not committed.is_compacted and start <= committed.known_end_offset:
            for batch in batches:
                committed.batches.setdefault(batch.base_offset, batch)
            committed.known_end_offset = max(committed.known_end_offset, change.after.high_watermark)

    def _batches(self, partition: Partition, start: int, end: int) -> Iterator[CommittedBatch]:
        broker = partition.home
        assert broker is not None
        with broker.environment.snapshot() as snapshot:
            for last_offset, value in log.iterate_values(snapshot, partition.log_id, start):
                if last_offset >= end:
                    return
                header = parse_header(value, BATCH_START)
                checksum = crc32(value[BATCH_START:])
                has_decisions = header.is_control or partition.topic == TRANSACTION_STATE_TOPIC
                yield CommittedBatch(
                    header.base_offset,
                    last_offset,
                    header.leader_epoch,
                    checksum,
                    header.producer_id,
                    header.is_transactional,
                    header.is_control,
                    decisions(partition.topic, bytes(value[BATCH_START:])) if has_decisions else (),
                )

    def _check_committed(self, affected: dict[CommittedLog, None]) -> None:
        image = self._backend.metadata.image
        running = {broker.id: broker for broker in self._backend.brokers}
        for committed in affected:
            for broker_id, replica in list(committed.replicas.items()):
                if running.get(broker_id) is not replica.home:
                    del committed.replicas[broker_id]  # it is down; a restart loads a new replica object
            try:
                partition = image.partition(committed.topic, committed.number)
            except UnknownTopicOrPartitionError:
                continue
            if image.topics[committed.topic].topic_id != committed.topic_id:
                continue  # the topic was recreated
            for checker in self.checkers:
                checker.on_committed(committed, partition)

    # -- at the end ------------------------------------------------------------------------------------------

    def unconverged(self) -> list[str]:
        """List the partitions that have not converged. Call this when all faults have ended."""
        found: list[str] = []
        running = {broker.id: broker for broker in self._backend.brokers}
        for topic, number, image in self._backend.metadata.image.partitions():
            where = f"{topic.name}-{number}"
            if set(image.isr) != set(image.replicas) or image.leader < 0 or image.is_reassigning:
                found.append(f"{where}: {image}")
                continue
            ends = {}
            for broker_id in image.replicas:
                try:
                    state = running[broker_id].partition(topic.name, number).state
                except (StreamlogError, KeyError) as error:
                    found.append(f"{where} at broker {broker_id}: {error!r}")
                else:
                    ends[broker_id] = (state.high_watermark, state.log_end_offset)
            if len({offset for pair in ends.values() for offset in pair}) > 1:
                found.append(f"{where}: (high watermark, log end) {ends}")
        return found
