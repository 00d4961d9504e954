"""An on-disk copy of the waiting jobs, ordered by due time, which follows the committed records of their topic.

A checkpoint is written atomically with each change, so the index resumes after a restart. It is rebuilt if:

 1. The topic was recreated.
 2. The last record that it read is no longer in the log, which may therefore have been truncated.
 3. It has read fewer tombstones than the latest summary counts, because compaction removed unread ones.

None of these checks depends on a clock. The store has these keys:

    ENTRIES + the job's key                  its `Entry`
    WAITING + due time + offset              the key of a job that is waiting
    CANCELLED + time of removal + offset     the key of a job that was cancelled
"""

from contextlib import suppress
from typing import Final
from zlib import crc32
lazy from collections.abc import Generator, Iterator

import msgspec
from msgspec.structs import replace

from streamlog.broker.partitions.reading import settled_view_of
from streamlog.client.cluster_core import backend_of, is_remote, runtime_of
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.scheduling.stored import (
    JOB_PREFIX,
    PROGRESS_PREFIX,
    SUMMARY_KEY,
    Job,
    Progress,
    Summary,
    decoded_job,
    is_job_key,
)
from streamlog.client.state_store import StateStore, temporary_store
from streamlog.errors import (
    CorruptRecordError,
    OffsetNotAvailableError,
    StoreForkedError,
    StreamlogError,
    UnknownTopicOrPartitionError,
)
from streamlog.record import Record, TopicPartition
from streamlog.runtime import ERROR, Logger, call_all
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.core.cluster.cluster_image import TopicImage

CANCELLED: Final = b"c"
ENTRIES: Final = b"e"
WAITING: Final = b"w"
CHECKPOINT_KEY: Final = b"\xfe"
NEVER_US: Final = 2**63
RECORDS_PER_STEP: Final = 2_000
EMPTY_POLLS_MAX: Final = 500
FETCH_WAIT_MS: Final = 50


class Checkpoint(msgspec.Struct, frozen=True):
    """The progress of an index."""

    topic_id: str = ""
    position: int = 0
    count: int = 0
    last_offset: int = -1
    last_checksum: int = 0
    summary: Summary = Summary()
    tombstones: int = 0
    """The number of tombstones before `position`, to be compared with that in `summary`."""


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """The latest records of one job."""

    key: bytes
    offset: int = -1
    """The offset of the job's record, or -1 if there is none."""
    job: Job | None = None
    """None if there is no record, or its value cannot be decoded."""
    progress: Progress | None = None

    @property
    def is_waiting(self) -> bool:
        return self.offset >= 0 and not (self.job and self.job.is_cancelled)

    @property
    def due_us(self) -> int:
        job, progress = self.job, self.progress
        if job is None:
            return NEVER_US  # so that it is kept for a version that can decode it
        if job.due_us is None:
            return 0 if self.key.startswith(JOB_PREFIX) else int.from_bytes(self.key[:8], "big")
        if progress is not None and progress.recurrence == job.recurrence:
            return max(job.due_us, progress.due_us)
        return job.due_us

    @property
    def order_key(self) -> bytes:
        """The entry's key in the order of due times."""
        kind = WAITING if self.is_waiting else CANCELLED
        return _bound(kind, self.due_us) + self.offset.to_bytes(8, "big")


class Index:
    """The waiting jobs of one schedule. It is not thread-safe."""

    def __init__(self, cluster: ClusterClients, name: str, *, is_of_mover: bool) -> None:
        """Open the index. That of a mover persists if the cluster is a directory."""
        self._backend, self._partition = backend_of(cluster), TopicPartition(name, 0)
        self._consumer = cluster.consumer(isolation_level="read_committed", fetch_max_wait_ms=FETCH_WAIT_MS)
        engine_of(self._consumer).is_internal = True
        self._store = _open_store(cluster, name, is_of_mover and not is_remote(cluster))
        stored = self._store.get(CHECKPOINT_KEY)
        self.checkpoint = Checkpoint() if stored is None else msgspec.msgpack.decode(stored, type=Checkpoint)
        self._steps: Iterator[None] | None = None
        self._version: object = None
        self._due_bound, self._due_count = WAITING, 0
        self._first_us: dict[bytes, int | None] = {}

    def close(self) -> None:
        self._steps = None
        call_all([self._consumer.close, self._store.close])

    def clear(self, topic_id: str = "") -> None:
        self._version, self._first_us, self._due_bound, self._due_count = None, {}, WAITING, 0
        self._store.clear()
        self.checkpoint = Checkpoint(topic_id)

    def entry(self, key: bytes) -> Entry:
        """Return the entry of a job, which is empty if the job is unknown."""
        stored = self._store.get(ENTRIES + key)
        return Entry(key) if stored is None else _decode_entry(stored)

    def waiting(self, after: Entry | None = None) -> Iterator[Entry]:
        """Iterate over the waiting jobs, earliest first."""
        start = WAITING if after is None else after.order_key + b"\0"
        return (self.entry(key) for _, key in self._store.items(start, _bound(WAITING, NEVER_US)))

    def due(self, now_us: int) -> Iterator[Entry]:
        """Iterate over the due jobs, earliest first, and then over the cancelled ones that can be removed."""
        for kind in (WAITING, CANCELLED):
            yield from (self.entry(key) for _, key in self._store.items(kind, _bound(kind, now_us + 1)))

    def due_count(self, now_us: int) -> int:
        """Count the due jobs, visiting only those whose state has changed since the last call."""
        bound = _bound(WAITING, now_us + 1)
        between = sum(1 for _ in self._store.items(*sorted((self._due_bound, bound))))
        self._due_count += between if bound > self._due_bound else -between
        self._due_bound = bound
        return self._due_count

    def next_due_us(self, kind: bytes = WAITING) -> int | None:
        if kind not in self._first_us:
            first = next(self._store.items(kind, _bound(kind, NEVER_US)), None)
            self._first_us[kind] = None if first is None else int.from_bytes(first[0][1:9], "big")
        return self._first_us[kind]

    def was_waiting(self, key: bytes, earlier: Checkpoint, offset: int) -> bool:
        """Return whether a job that was waiting at an earlier checkpoint still was just before `offset`.

        Call this after `advance` has passed that offset. It is False if compaction has removed the evidence.
        """
        now, is_waiting, tombstones = self.checkpoint, True, earlier.tombstones
        if now.topic_id != earlier.topic_id or offset == earlier.position:
            return now.topic_id == earlier.topic_id
        for records in self._read(earlier.position, now.position):
            for record in records:
                tombstones += record.value is None
                if record.key == key and record.offset < offset:
                    is_waiting = _with_record(Entry(key), record).is_waiting
        return is_waiting and tombstones == now.tombstones and now.position > offset

    def advance(self, image: TopicImage, offset: int) -> bool:
        """Read a limited number of records. Return whether the index is verified and has reached `offset`."""
        steps, self._steps = self._steps, None
        if self.checkpoint.topic_id != image.topic_id:
            self.clear(image.topic_id)
            self._consumer.unsubscribe()
            steps = None
        steps = steps or self._catch_up(image)
        for _ in steps:
            self._steps = steps
            return False
        return self.checkpoint.position >= offset

    def finish(self, image: TopicImage) -> None:
        """Complete the reading that `advance` has begun."""
        while self.is_reading:
            self.advance(image, 0)

    @property
    def is_reading(self) -> bool:
        """Whether `advance` has more work to do immediately."""
        return self._steps is not None

    def _catch_up(self, image: TopicImage) -> Iterator[None]:
        end = settled_view_of(self._backend.partition(*self._partition)).last_stable_offset
        version = (end, image.partitions[0].leader, image.partitions[0].leader_epoch)
        if version == self._version:
            return
        if not self._consumer.assignment:
            self._consumer.assign([self._partition])
        if not (yield from self._follow(end)):
            self.clear(image.topic_id)
            yield from self._follow(end)
        self._write(replace(self.checkpoint, position=end, tombstones=self.checkpoint.summary.tombstones), [])
        self._version = version

    def _follow(self, end: int) -> Generator[None, None, bool]:
        """Apply the records before `end`. Return False if the index must be rebuilt."""
        start = self.checkpoint
        is_continuous = start.last_offset < 0
        for records in self._read(max(0, start.last_offset), end):
            if records and not is_continuous:
                first = records.pop(0)
                if (first.offset, _checksum(first)) != (start.last_offset, start.last_checksum):
                    return False
                is_continuous = True
            if records:
                self._apply(records)
            yield
        if not is_continuous or end < start.position:
            return False
        return start.last_offset < 0 or self.checkpoint.tombstones == self.checkpoint.summary.tombstones

    def _read(self, offset: int, end: int) -> Iterator[list[Record]]:
        consumer = self._consumer
        consumer.seek(self._partition, offset)
        empty_polls = 0  # if only transaction markers remain, a poll waits for its whole timeout
        while offset < end:
            records = self._poll(0.01 if empty_polls else 0)
            offset = consumer.position(self._partition)
            empty_polls = 0 if records else empty_polls + 1
            if empty_polls > EMPTY_POLLS_MAX:
                raise OffsetNotAvailableError(f"{self._partition} is unavailable or was truncated")
            yield [record for record in records if record.offset < end]

    def _poll(self, seconds: float) -> list[Record]:
        try:
            return self._consumer.poll(seconds, RECORDS_PER_STEP)
        except CorruptRecordError as error:
            if error.next_offset is None:
                raise
            message = "skipping a corrupt batch, whose scheduled jobs are lost or enqueued again: %s"
            Logger("streamlog.schedule").log(ERROR, message, error)
            self._consumer.seek(self._partition, error.next_offset)
            return []

    def _apply(self, records: list[Record]) -> None:
        last, summary, tombstones = records[-1], self.checkpoint.summary, self.checkpoint.tombstones
        changes: dict[bytes, tuple[Entry, Entry]] = {}
        for record in records:
            key = (record.key or b"").removeprefix(PROGRESS_PREFIX)
            tombstones += record.value is None
            if key == SUMMARY_KEY and record.value:
                summary = msgspec.msgpack.decode(record.value, type=Summary)
            elif is_job_key(key):
                before, after = changes.get(key) or (entry := self.entry(key), entry)
                changes[key] = before, _with_record(after, record)
        checkpoint = replace(
            self.checkpoint,
            position=last.offset + 1,
            last_offset=last.offset,
            last_checksum=_checksum(last),
            summary=summary,
            tombstones=tombstones,
        )
        self._write(checkpoint, list(changes.values()))

    def _write(self, checkpoint: Checkpoint, changes: list[tuple[Entry, Entry]]) -> None:
        """Store a checkpoint with the entries that have changed, each given before and after."""
        removed = {before.order_key for before, _ in changes if before.offset >= 0}
        added = {after.order_key: after.key for _, after in changes if after.offset >= 0}
        puts, deletes = list(added.items()), list(removed.difference(added))
        for before, after in changes:
            if after.offset >= 0 or after.progress is not None:
                puts.append((ENTRIES + after.key, msgspec.msgpack.encode(after)))
            elif before != after:
                deletes.append(ENTRIES + after.key)

        def growth_before(end: bytes) -> int:
            return sum(WAITING < key < end for key in added) - sum(WAITING < key < end for key in removed)

        checkpoint = replace(
            checkpoint, count=checkpoint.count + growth_before(_bound(WAITING, NEVER_US + 1))
        )
        due_count = self._due_count + growth_before(self._due_bound)
        self.checkpoint = Checkpoint()  # an interrupted write leads to a rebuild
        self._store.write([*puts, (CHECKPOINT_KEY, msgspec.msgpack.encode(checkpoint))], deletes)
        self._first_us = {} if changes else self._first_us
        self._due_count, self.checkpoint = due_count, checkpoint


_decode_entry: Final = msgspec.msgpack.Decoder(Entry).decode


def _with_record(entry: Entry, record: Record) -> Entry:
    """Return an entry after a record with the key of its job or its progress."""
    value = record.value
    if record.key != entry.key:
        return replace(
            entry, progress=None if value is None else msgspec.msgpack.decode(value, type=Progress)
        )
    if value is None:
        return replace(entry, offset=-1, job=None)
    if (job := decoded_job(value)) is None:
        message = "the scheduled job at offset %d of %r cannot be decoded, and is not enqueued"
        Logger("streamlog.schedule").log(ERROR, message, record.offset, record.topic)
    return replace(entry, offset=record.offset, job=job)


def _bound(kind: bytes, due_us: int) -> bytes:
    """Return the lowest key that an entry with this due time can have."""
    return kind + max(0, due_us).to_bytes(8, "big")


def _open_store(cluster: ClusterClients, name: str, is_persistent: bool) -> StateStore:
    if is_persistent:
        with suppress(StoreForkedError):  # the parent process had it open
            return cluster.state_store(name)
    return temporary_store(name, runtime_of(cluster))


def find_topic(cluster: ClusterClients, name: str) -> TopicImage | None:
    """Return a topic's metadata, or None if it does not exist. This never creates the topic."""
    backend = backend_of(cluster)
    try:
        return backend.topic(name) if is_remote(cluster) else backend.topics.get(name)
    except UnknownTopicOrPartitionError:
        return None


def unreadable(cluster: ClusterClients, summary: Summary) -> dict[tuple[str, int], int]:
    """Return the offsets, by partition, of the moved jobs that `read_committed` does not deliver yet."""
    backend = backend_of(cluster)

    def is_pending(topic: str, partition: int, offset: int) -> bool:
        try:
            view = settled_view_of(backend.partition(topic, partition))
        except StreamlogError as error:
            return not isinstance(error, UnknownTopicOrPartitionError)
        return view.last_stable_offset <= offset < view.high_watermark

    def pending() -> dict[tuple[str, int], int]:
        return {entry[:2]: entry[2] for entry in summary.enqueued if is_pending(*entry)}

    with backend.together():
        return pending()


def _checksum(record: Record) -> int:
    return crc32(record.value or b"", crc32(record.key or b""))
