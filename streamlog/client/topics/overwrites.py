"""Find the changes that a caller overwrites when it reads a row with `get` and writes it back.

    records of one key:    the row that was read ... a rival ... the caller's last write

A rival is another writer's record between those two that is not aborted, and whose value is not the one that was
read. Nothing can be added to that range once the write is in the log, so a transaction can check it before it commits.
A `Commit` is checked as if its write were at the end of the log, and the broker checks the records after that.
The log is read only if the partition has gained records that are not the caller's.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import cast

from msgspec import Struct

from streamlog.broker.requests.commits import TableRead
from streamlog.client.cluster_core import backend_of, runtime_of
from streamlog.client.groups.row_claims import WAIT_MS, wait_until
from streamlog.client.reading.decided_offsets import DecidedOffsets, joined_ranges
from streamlog.client.reading.log_follower import LogFollower
from streamlog.client.reading.record_decoder import AS_STORED, Spelling, records_in
from streamlog.client.topics.table_replica import replica_of
lazy from streamlog.client.backend import RemoteBackend
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.client.topics.stored_rows import Found
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.record import Record

type Progress = dict[tuple[str, int], DecidedOffsets]
"""By topic ID and partition, what a caller's earlier checks have learned about open transactions."""


class RowRead(Struct, gc=False):
    """One lookup of a stored row, by its canonical key."""

    key: bytes
    value: bytes | None
    found: "Found"


class Change(Struct):
    """A row that was read, and its last write."""

    read: RowRead
    written: "Record"

    def is_rival(self, record: Record) -> bool:
        """Apply the rule to another writer's record of this key and partition."""
        if record.offset > self.written.offset or record.value == self.read.value:
            return False
        seen = self.read.found.records
        return not any(row.partition == record.partition and row.offset >= record.offset for row in seen)


class PartitionChanges(Struct):
    """One caller's changes in one partition."""

    number: int
    own_offsets: Collection[int]
    """The offsets of all its records, including those of rows that it has not read."""
    changes: list[Change]
    own_contents: Collection[tuple[bytes | None, bytes | None]] = ()
    """The keys and values of its records whose offsets are unknown."""

    def is_own(self, record: Record) -> bool:
        return record.offset in self.own_offsets or (record.key, record.value) in self.own_contents

    def table_read(self, topic: str, view: ReplicaState | None = None) -> TableRead:
        """Return the changed rows as the subject of a claim, or as a condition on the records after a view."""
        found = self.changes[0].read.found
        keys = {
            record.key for change in self.changes for record in (change.written, *change.read.found.records)
        }
        ends = [] if view is None else [(self.number, view.leader_epoch, view.high_watermark)]
        return TableRead(topic, found.topic_id, len(found.views), ends, list(keys))


class Rivals(Struct):
    """The result of a check."""

    committed: "list[tuple[Change, Record]]" = []
    undecided: "list[tuple[Change, Record]]" = []


class Overwrites:
    """The checks of one declared table. Thread-safe."""

    def __init__(self, cluster: ClusterClients, topic: str, spelling: Spelling) -> None:
        self._cluster = cluster
        self._follower = LogFollower(cluster, topic)
        self._spelling = spelling
        self.topic = topic
        self.is_remote = self._follower.is_remote

    def changes(self, reads: Mapping[bytes, RowRead], written: Iterable[Record]) -> list[PartitionChanges]:
        """Match a caller's reads with its records, which have offsets and are in the order of sending."""
        by_partition = defaultdict(list)
        for record in written:
            by_partition[record.partition].append(record)
        parts = []
        for number, records in by_partition.items():
            changes = []
            for key, record in {record.key: record for record in records}.items():
                if key is not None and (read := reads.get(key) or reads.get(self._spelling.identify(record))):
                    changes.append(Change(read, record))
            if changes:
                parts.append(PartitionChanges(number, {record.offset for record in records}, changes))
        return parts

    def unsent_changes(
        self, reads: Mapping[bytes, RowRead], rows: Mapping[bytes, Record], latest: Mapping[bytes, Record]
    ) -> tuple[PartitionChanges, Rivals]:
        """Match reads with rows that are about to be sent, and find the rivals among the keys' latest records."""
        changes = {key: Change(reads[key], row) for key, row in rows.items()}
        found = [(changes[key], record) for key, record in latest.items() if key in changes]
        rivals = Rivals([(change, record) for change, record in found if change.is_rival(record)])
        return PartitionChanges(-1, (), list(changes.values())), rivals

    def has_moved(self, parts: list[PartitionChanges]) -> bool:
        """Return whether the topic was recreated or has gained partitions since one of the reads."""
        with self._without_waiting():
            topic_id, views = self._follower.views()
        lookups = (change.read.found for part in parts for change in part.changes)
        return any(found.topic_id != topic_id or len(found.views) != len(views) for found in lookups)

    def rivals(self, parts: list[PartitionChanges], progress: Progress) -> Rivals:
        """Return the records that some changes overwrite."""
        rivals = Rivals()
        for part in parts:
            if (before := _contested_view(part)) is not None:
                with self._without_waiting():
                    self._add_rivals(rivals, part, before, progress)
        return rivals

    def _without_waiting(self) -> AbstractContextManager[None]:
        """On Apache Kafka, do not wait for this process's commits, which the caller's open transaction may hide."""
        if not self.is_remote:
            return nullcontext()
        return cast("RemoteBackend", backend_of(self._cluster)).own_commits.ignored()

    def overwritten_key(self, parts: list[PartitionChanges]) -> bytes | None:
        """Return the key of a change that has a rival, if any. An open transaction's record may yet be aborted."""
        rivals = Rivals()
        progress: Progress = {}

        def is_decided() -> bool:
            nonlocal rivals
            rivals = self.rivals(parts, progress)
            return bool(rivals.committed) or not rivals.undecided

        if parts and self.has_moved(parts):
            return parts[0].changes[0].read.key
        runtime = runtime_of(self._cluster)
        # Two transactions can wait for each other. With different limits, one of them still commits.
        wait_until(runtime, is_decided, WAIT_MS // 2 + runtime.random.getrandbits(9))
        return next((change.read.key for change, _ in rivals.committed + rivals.undecided), None)

    def open_records(self, records: Sequence[Record], progress: Progress) -> Iterator[Record]:
        """Yield what open transactions have written to the keys of some records. This needs a directory."""
        topic_id, views = self._follower.views()
        keys = {record.key for record in records}
        for number in {record.partition for record in records if record.partition < len(views)}:
            offsets = self._offsets_at(progress, topic_id, number, views[number])
            yield from self._read(number, _open_ranges(offsets), keys)

    def _add_rivals(
        self, rivals: Rivals, part: PartitionChanges, before: ReplicaState, progress: Progress
    ) -> None:
        number = part.number
        topic_id, views = self._follower.views()
        by_key = {
            record.key: change
            for change in part.changes
            if change.read.found.topic_id == topic_id
            for record in (change.written, *change.read.found.records)
        }
        if not by_key:
            return
        if self.is_remote:
            self._add_remote_rivals(
                rivals, part, by_key, before.last_stable_offset, views[number].last_stable_offset
            )
            return
        offsets = self._offsets_at(progress, topic_id, number, before)
        decided = self._advance(offsets, number, views[number])
        undecided = [batch for batch in _open_ranges(offsets) if batch.start not in part.own_offsets]
        for ranges, found in (decided, rivals.committed), (undecided, rivals.undecided):
            for record in self._read(number, ranges, by_key):
                change = by_key[record.key]
                if not part.is_own(record) and change.is_rival(record):
                    found.append((change, record))

    def _add_remote_rivals(
        self,
        rivals: Rivals,
        part: PartitionChanges,
        by_key: dict[bytes | None, Change],
        start: int,
        stable: int,
    ) -> None:
        """Add the rivals on Apache Kafka, whose clients cannot tell what is committed after an open transaction."""
        stable = max(start, stable)
        records = self._read(part.number, [range(start, stable)], by_key) if start < stable else []
        partition = self._cluster.topic(self.topic)[part.number]
        first_own = min(change.written.offset for change in part.changes)
        offset = stable
        end = max(change.written.offset for change in part.changes)
        while offset < end:
            if offset in part.own_offsets:
                offset += 1
            elif unstable := partition.read(
                offset, min(end - offset, 1_000), isolation_level="read_uncommitted"
            ):
                records += [record for record in unstable if record.key in by_key]
                offset = unstable[-1].offset + 1
            else:
                break
        for record in records:
            if not part.is_own(record) and by_key[record.key].is_rival(record):
                # The caller's own transaction keeps a record after its first one from ever becoming stable.
                found = rivals.undecided if stable <= record.offset < first_own else rivals.committed
                found.append((by_key[record.key], record))

    def _offsets_at(
        self, progress: Progress, topic_id: str, number: int, view: ReplicaState
    ) -> DecidedOffsets:
        """Return a reader that has reached a view. Reusing one avoids a rescan from the oldest open transaction."""
        offsets = progress.get((topic_id, number))
        if offsets is None or not view.last_stable_offset < offsets.next_offset <= view.high_watermark:
            offsets = progress[topic_id, number] = DecidedOffsets(view.last_stable_offset)
        self._advance(offsets, number, view)
        return offsets

    def _advance(self, offsets: DecidedOffsets, number: int, view: ReplicaState) -> list[range]:
        start = max(view.last_stable_offset, offsets.next_offset)
        headers = self._follower.headers(number, start, view.high_watermark)
        return offsets.advance(view.last_stable_offset, view.high_watermark, headers)

    def _read(self, number: int, ranges: list[range], keys: Collection[bytes | None]) -> list[Record]:
        """Return the records of some stored keys that are not aborted."""
        spans = [(number, offsets) for offsets in joined_ranges(ranges)]
        if self.is_remote:
            parts = replica_of(self._cluster, self.topic).select(spans, keys)
        else:
            parts = [AS_STORED.select(part, keys) for part in self._follower.read_spans(spans)]
        return [record for part in parts for record in records_in(part)]


def _contested_view(part: PartitionChanges) -> ReplicaState | None:
    """Return the partition's offsets at the earliest read, or None if only the caller has written to it since."""
    earliest = None
    for change in part.changes:
        views = change.read.found.views
        if part.number < len(views):
            view = views[part.number]
            if earliest is None or view.high_watermark < earliest.high_watermark:
                earliest = view
    if earliest is None:
        return None
    start = min(earliest.last_stable_offset, *part.own_offsets)
    return earliest if max(part.own_offsets) - start >= len(part.own_offsets) else None


def _open_ranges(offsets: DecidedOffsets) -> list[range]:
    return [batch for transaction in offsets.open.values() for batch in transaction.batches]
