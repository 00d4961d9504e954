"""The rule that keeps compaction from tearing a read of a whole partition. It applies to every reader that has an end.

    offsets   0 .... k=1 .......... | end ..... k=2 ..... | compacted end

A read stops at the end that the partition had at its start. Meanwhile, compaction can remove an unread record in
favor of one after that end, and the read would have neither. A read is therefore complete only if compaction has not
passed its position. Otherwise its end moves to where compaction has got.

Compaction can pass a slow reader again and again. After `MOVES_MAX` moves, the remaining records are therefore taken
from one snapshot and kept in memory. They are compacted, so there is about one for each row that has changed.

Apache Kafka has no snapshots, and does not report how far it has compacted. There the end moves if the read has met
a gap in the offsets, and the remaining records are fetched without waiting for the reader until a range has no gap.
"""

from typing import Final, NamedTuple, cast

from streamlog.broker.partitions.reading import (
    READ_UNCOMMITTED,
    aborted_of,
    check_end_known,
    corrupt_at,
    end_for,
    view_of,
)
from streamlog.errors import AuthorizationError, CorruptRecordError, UnknownTopicOrPartitionError
from streamlog.storage.checkpoints import load_compacted_end
from streamlog.storage.records import read_records
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.broker.partitions.reading import PartitionLog
lazy from streamlog.client.backend import Backend, LogBackend
lazy from streamlog.record import Record
lazy from streamlog.storage.env_transactions import Snapshot

MOVES_MAX: Final = 2
"""The number of times that an end moves before the remaining records are kept in memory."""
REMOTE_RANGES_MAX: Final = 8
"""The limit on the ranges that are then fetched from Apache Kafka, where transaction markers leave gaps too."""
_UNLIMITED_BYTES: Final = 1 << 62


class Rest(NamedTuple):
    """The part of a log that a read needs in addition."""

    end_offset: int
    records: "list[Record] | None"
    """The records up to that offset, or None if the reader must fetch them itself."""


class ReadEnd:
    """The state of one read of one partition.

    Attributes:
        leader_epoch: The epoch in which the read began. Each replica is compacted by itself, so another leader
            cannot tell what its predecessor has removed.
        has_gaps: Whether the read has skipped offsets since its end last moved. Only Apache Kafka needs it.
    """

    __slots__ = ("leader_epoch", "has_gaps", "_moves")

    def __init__(self, leader_epoch: int, *, has_gaps: bool = False) -> None:
        self.leader_epoch = leader_epoch
        self.has_gaps = has_gaps
        self._moves = 0

    def rest(
        self, backend: Backend, partition: PartitionLog, offset: int, isolation_level: str
    ) -> Rest | None:
        """Return what a reader still needs that has reached its end at `offset`, or None if the read is complete."""
        if self._moves > MOVES_MAX:
            return None
        if backend.kind == "kafka":
            rest = self._remote_rest(backend, partition, offset, isolation_level)
        else:
            rest = self._stored_rest(
                cast("LogBackend", backend), cast("Partition", partition), offset, isolation_level
            )
        self._moves = MOVES_MAX + 1 if rest is None else self._moves + 1
        self.has_gaps = False
        return rest

    def _stored_rest(
        self, backend: LogBackend, partition: Partition, offset: int, isolation_level: str
    ) -> Rest | None:
        topic_id = partition.topic_id
        try:
            # A guest's partition keeps the options that its topic had at first.
            policy = backend.topic(partition.topic).config.get("cleanup.policy", "")
            if not (partition.config.compacts or "compact" in policy):
                return None
            partition = backend.partition(partition.topic, partition.number)
        except UnknownTopicOrPartitionError:
            return None
        if partition.topic_id != topic_id:
            return None
        view, snapshot = backend.leader_of(partition).reader.open(partition)
        with snapshot:
            end = load_compacted_end(snapshot, partition.log_id)
            if view.leader_epoch != self.leader_epoch:
                check_end_known(partition, view)
                end = max(end, view.last_stable_offset)
                self.leader_epoch = view.leader_epoch
            if end <= offset:
                return None
            if self._moves < MOVES_MAX:
                return Rest(end, None)
            offsets = range(max(offset, view.log_start_offset), end)
            return Rest(end, _read(partition, snapshot, offsets, isolation_level))

    def _remote_rest(
        self, backend: Backend, partition: PartitionLog, offset: int, isolation_level: str
    ) -> Rest | None:
        if not self.has_gaps:
            return None
        end = end_for(view_of(partition), isolation_level)
        if end <= offset or not _may_be_compacted(partition):
            return None
        if self._moves < MOVES_MAX:
            return Rest(end, None)
        records: list[Record] = []
        for _ in range(REMOTE_RANGES_MAX):
            offsets = range(offset, end_for(view_of(partition), isolation_level))
            fetched = _fetch(backend, partition, offsets, isolation_level)
            records += fetched
            offset = max(offset, offsets.stop)
            if len(fetched) == len(offsets):
                break
        return Rest(offset, records)


def _read(partition: Partition, snapshot: Snapshot, offsets: range, isolation_level: str) -> list[Record]:
    tp = partition.topic, partition.number
    skips_aborted = partition.producers is not None and isolation_level != READ_UNCOMMITTED
    records: list[Record] = []
    start: int | None = offsets.start
    while start is not None and start < offsets.stop:
        aborted = aborted_of(partition, snapshot, start, offsets.stop) if skips_aborted else ()
        try:
            found, start, _ = read_records(
                snapshot, partition.log_id, *tp, start, offsets.stop, _UNLIMITED_BYTES, True, aborted
            )
        except CorruptRecordError as error:
            raise corrupt_at(*tp, start, error) from error
        records += found
    return records


def _may_be_compacted(partition: PartitionLog) -> bool:
    try:
        return partition.config.compacts
    except AuthorizationError:
        return True


def _fetch(backend: Backend, partition: PartitionLog, offsets: range, isolation_level: str) -> list[Record]:
    reader = backend.leader_of(partition).reader
    records: list[Record] = []
    offset = offsets.start
    while offset < offsets.stop and (
        batches := reader.read(partition, offset, _UNLIMITED_BYTES, isolation_level)[1]
    ):
        for batch in batches:
            records += batch.records(partition.topic, partition.number, offset)
            offset = batch.next_offset
    return [record for record in records if record.offset < offsets.stop]
