"""An on-disk copy of the waiting jobs, ordered by due time, which follows the committed records of their topic.

A checkpoint is written atomically with each change, so the index resumes after a restart. It is rebuilt if:

 1. The topic was recreated.
 2. The last record that it read is no longer in the log, which may therefore have been truncated.
 3. It has more jobs than the latest summary accounts for, because compaction removed unread tombstones.

None of these checks depends on a clock.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final
from zlib import crc32

import msgspec
from msgspec.structs import replace

from streamlog.broker.partitions.reading import settled_view_of
from streamlog.client.cluster.internals import backend_of, is_remote, runtime_of
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.scheduling.stored import JOB_KEY_BYTES, SUMMARY_KEY, Summary, due_us_of, key_after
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

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from streamlog.client.cluster.cluster import Cluster
    from streamlog.core.cluster.cluster_image import TopicImage

CHECKPOINT_KEY: Final = b"\xff"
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
    is_verified: bool = True
    """Whether `count` has been compared with `summary`."""


class Index:
    """The waiting jobs of one schedule. It is not thread-safe."""

    def __init__(self, cluster: Cluster, name: str, *, has_values: bool) -> None:
        """Open the index. Only that of a mover has values, and it persists if the cluster is a directory."""
        self._backend, self._partition = backend_of(cluster), TopicPartition(name, 0)
        self._has_values = has_values
        self._consumer = cluster.consumer(isolation_level="read_committed", fetch_max_wait_ms=FETCH_WAIT_MS)
        engine_of(self._consumer).is_internal = True
        self._store = _open_store(cluster, name, has_values and not is_remote(cluster))
        stored = self._store.get(CHECKPOINT_KEY)
        self.checkpoint = Checkpoint() if stored is None else msgspec.msgpack.decode(stored, type=Checkpoint)
        self._steps: Iterator[None] | None = None
        self._version: object = None
        self._due_bound, self._due_count = b"", 0
        self._first: bytes | None = None

    def close(self) -> None:
        self._steps = None
        call_all([self._consumer.close, self._store.close])

    def clear(self, topic_id: str = "") -> None:
        self._version, self._first, self._due_bound, self._due_count = None, None, b"", 0
        self._store.clear()
        self.checkpoint = Checkpoint(topic_id)

    def due(self, now_us: int) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the keys and values of the due jobs, earliest first."""
        return self._store.items(end=key_after(now_us))

    def due_count(self, now_us: int) -> int:
        """Count the due jobs, visiting only those whose state has changed since the last call."""
        bound = key_after(now_us)
        between = sum(1 for _ in self._store.items(*sorted((self._due_bound, bound))))
        self._due_count += between if bound > self._due_bound else -between
        self._due_bound = bound
        return self._due_count

    def next_due_us(self) -> int | None:
        if not self.checkpoint.count:
            return None
        self._first = self._first or next(self._store.items())[0]
        return due_us_of(self._first)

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
        self._write(replace(self.checkpoint, position=end, is_verified=True), {})
        self._version = version

    def _follow(self, end: int) -> Generator[None, None, bool]:
        """Apply the records before `end`. Return False if the index must be rebuilt."""
        start, added = self.checkpoint, 0
        is_continuous = start.last_offset < 0
        for records in self._read(max(0, start.last_offset), end):
            if records and not is_continuous:
                first = records.pop(0)
                if (first.offset, _checksum(first)) != (start.last_offset, start.last_checksum):
                    return False
                is_continuous = True
            if records:
                self._apply(records)
                added += _count_jobs(records)
            yield
        if not is_continuous or end < start.position:
            return False
        if self.checkpoint.is_verified:
            return True
        summary = self.checkpoint.summary
        if summary.offset != start.position:
            added = 0
            for records in self._read(summary.offset, end):
                added += _count_jobs(records)
                yield
        return self.checkpoint.count <= summary.count + added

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
        checkpoint, last = self.checkpoint, records[-1]
        latest = {record.key: record.value for record in records}
        if summary := latest.get(SUMMARY_KEY):
            decoded = msgspec.msgpack.decode(summary, type=Summary)
            checkpoint = replace(checkpoint, summary=decoded, is_verified=False)
        self._write(
            replace(
                checkpoint, position=last.offset + 1, last_offset=last.offset, last_checksum=_checksum(last)
            ),
            {key: value for key, value in latest.items() if _is_job_key(key)},
        )

    def _write(self, checkpoint: Checkpoint, jobs: dict[bytes, bytes | None]) -> None:
        """Store a checkpoint with the jobs that were added, or removed if their value is None."""
        puts, deletes = [], []
        for key, value in jobs.items():
            is_known = self._store.get(key) is not None
            if value is None and is_known:
                deletes.append(key)
            elif value is not None and not is_known:
                puts.append((key, value if self._has_values else b""))
        checkpoint = replace(checkpoint, count=checkpoint.count + len(puts) - len(deletes))
        bound = self._due_bound
        due = self._due_count + sum(key < bound for key, _ in puts) - sum(key < bound for key in deletes)
        first = None if deletes or self._first is None else min([self._first, *(key for key, _ in puts)])
        self.checkpoint = Checkpoint()  # an interrupted write leads to a rebuild
        self._store.write([*puts, (CHECKPOINT_KEY, msgspec.msgpack.encode(checkpoint))], deletes)
        self._due_count, self._first, self.checkpoint = due, first, checkpoint


def _open_store(cluster: Cluster, name: str, is_persistent: bool) -> StateStore:
    if is_persistent:
        with suppress(StoreForkedError):  # the parent process had it open
            return cluster.state_store(name)
    return temporary_store(name, runtime_of(cluster))


def find_topic(cluster: Cluster, name: str) -> TopicImage | None:
    """Return a topic's metadata, or None if it does not exist. This never creates the topic."""
    backend = backend_of(cluster)
    try:
        return backend.topic(name) if is_remote(cluster) else backend.topics.get(name)
    except UnknownTopicOrPartitionError:
        return None


def unreadable(cluster: Cluster, summary: Summary) -> dict[tuple[str, int], int]:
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


def _is_job_key(key: bytes | None) -> bool:
    return key is not None and len(key) == JOB_KEY_BYTES and key < CHECKPOINT_KEY


def _count_jobs(records: list[Record]) -> int:
    return sum(record.value is not None and _is_job_key(record.key) for record in records)


def _checksum(record: Record) -> int:
    return crc32(record.value or b"", crc32(record.key or b""))
