"""The transaction that moves due jobs, and the handling of jobs that cannot be moved.

    the topic is missing or rejects the job    the job is postponed, for 10 seconds at first and an hour at most
    the partition is unavailable               its jobs remain due, and are skipped for now

One failed record fails the whole transaction. To find it, the next transaction has a single job, and the
number doubles with each success.

Other processes replace and cancel jobs without a lock, so the order of the schedule's log decides a race. The
transaction first claims its jobs, by writing their tombstones or progress. If another record for one of them
precedes the claims, it is aborted before anything is enqueued. A later record finds its job already enqueued.
"""

from functools import cache, partial
from typing import Final, NamedTuple
lazy from collections.abc import Callable, Iterable, Iterator

import msgspec
from msgspec.structs import replace

from streamlog import errors
from streamlog.client.cluster_core import backend_of
from streamlog.client.producing import write_hooks
from streamlog.client.scheduling.index import find_topic, unreadable
from streamlog.client.scheduling.recurrence import datetime_of
from streamlog.client.scheduling.stored import (
    DUE_HEADER,
    ID_HEADER,
    PROGRESS_PREFIX,
    SUMMARY_KEY,
    Job,
    Occurrence,
    Progress,
    Summary,
    id_of,
)
from streamlog.client.services.cluster_clients import admin_of
from streamlog.record import Headers, TopicPartition
from streamlog.runtime import INFO, WARNING, Logger
lazy from streamlog.client.producing.producer import Producer
lazy from streamlog.client.scheduling.index import Checkpoint, Entry
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.config import TopicConfig
lazy from streamlog.core.cluster.cluster_image import TopicImage

LOGGER: Final = "streamlog.schedule"
JOBS_MAX: Final = 1_000
BYTES_MAX: Final = 4 << 20
POSTPONE_MS_MIN: Final = 10_000
POSTPONE_MS_MAX: Final = 3_600_000
SKIP_MS: Final = 5_000
_REJECTIONS: Final = (
    errors.InvalidRecordError,
    errors.InvalidTimestampError,
    errors.InvalidTopicError,
    errors.RecordTooLargeError,
    errors.TopicAuthorizationError,
    errors.UnknownTopicOrPartitionError,
)


class DueJob(NamedTuple):
    """A job that was chosen for a transaction."""

    entry: "Entry"
    job: Job | None
    """The job to enqueue, or None if it is postponed or dropped."""
    claims: list[tuple[bytes, bytes | None]]
    """The keys and values of the records that change its entry."""
    problem: str = ""
    """The reason for postponing the job."""
    is_skipped: bool = False


class OvertakenError(Exception):
    """A chosen job was replaced or cancelled before it was claimed."""


class Transfer:
    """Chooses and moves due jobs, and remembers the failures of earlier attempts."""

    def __init__(self, cluster: ClusterClients, name: str, group_id: str) -> None:
        self._cluster = cluster
        self._name = name
        self._group_id = group_id
        self._runtime = backend_of(cluster).runtime
        self._jobs_max = JOBS_MAX
        self._rejected: dict[bytes, str] = {}
        self._skipped_until_ms: dict[tuple[str, int], int] = {}

    def choose(self, due: Iterable[Entry], now_us: int) -> list[DueJob]:
        """Return the jobs for the next transaction."""
        chosen: list[DueJob] = []
        size_bytes = 0
        now_ms = self._runtime.clock.monotonic_ms()
        image_of = cache(partial(find_topic, self._cluster))
        config_of = cache(self._config_of)
        for entry in due:
            job = entry.job
            problem = self._rejected.get(entry.key, "")
            assert job is not None  # others are never due
            try:
                image = None if job.is_cancelled else image_of(job.topic)
                if job.is_cancelled or (image is not None and job.topic_id not in ("", image.topic_id)):
                    chosen.append(DueJob(entry, None, _removal(entry)))
                elif image is None:
                    problem = f"topic {job.topic!r} does not exist"
                elif not self._is_available(image, job, now_ms):
                    continue
                elif job.skip_if_unfinished and self._is_unfinished(_last(entry)):
                    chosen.append(DueJob(entry, None, _after_enqueueing(entry, job, now_us), is_skipped=True))
                elif not problem:
                    if (config := config_of(job.topic)) is not None:
                        job.check(config)
                    placed = replace(
                        job,
                        partition=_partition_in(image, job),
                        headers=_headers(entry, job),
                        topic_id=image.topic_id,
                    )
                    chosen.append(DueJob(entry, placed, _after_enqueueing(entry, job, now_us)))
            except (errors.ConfigError, *_REJECTIONS) as error:
                problem = str(error)
            if not chosen or chosen[-1].entry is not entry:
                chosen.append(DueJob(entry, None, [_postponement(entry, job, now_us)], problem))
            size_bytes += job.size_bytes
            if len(chosen) >= self._jobs_max or size_bytes >= BYTES_MAX:
                break
        return chosen

    def _is_unfinished(self, last: Occurrence | None) -> bool:
        """Return whether the group is running an occurrence, or has yet to run or retry it."""
        if (
            last is None
            or (image := find_topic(self._cluster, last.topic)) is None
            or image.topic_id != last.topic_id
        ):
            return False
        tp = TopicPartition(last.topic, last.partition)
        offset = last.offset
        if (progress := admin_of(self._cluster).share_groups().progress(self._group_id).get(tp)) is None:
            return False
        if offset < progress.end:
            return any(span.first <= offset < span.end for span in progress.unfinished)
        partition = self._cluster.topic(last.topic)[last.partition]
        return partition.log_start_offset <= offset < partition.log_end_offset  # otherwise it was deleted

    def _is_available(self, image: TopicImage, job: Job, now_ms: int) -> bool:
        number = _partition_in(image, job)
        skipped_until_ms = self._skipped_until_ms.get((job.topic, number), now_ms)
        return image.partitions[number].leader >= 0 and now_ms >= skipped_until_ms

    def move(
        self, producer: Producer, chosen: list[DueJob], checkpoint: Checkpoint, confirm: Callable[[], None]
    ) -> int:
        """Move jobs that were chosen at `checkpoint`, and return the offset after the summary.

        Raises:
            OvertakenError: Nothing was moved, and the jobs must be chosen again.
        """
        offsets = unreadable(self._cluster, checkpoint.summary)
        claims = [claim for due in chosen for claim in due.claims]
        tombstones = checkpoint.tombstones + sum(value is None for _, value in claims)
        jobs = {due.entry.key: due.job for due in chosen if due.job}
        with producer.transaction():
            confirm()
            sends = [producer.send(self._name, value, key, partition=0) for key, value in claims]
            changed = set(self._keys_of_others(checkpoint.position, {sent.result().offset for sent in sends}))
            if not changed.isdisjoint(due.entry.key for due in chosen):
                self._jobs_max = max(1, len(chosen) // 2)  # so that jobs which keep changing delay no others
                raise OvertakenError
            written = self._enqueue(producer, jobs)
            offsets |= self._note_enqueued(producer, chosen, written)
            enqueued = tuple((*target, offset) for target, offset in offsets.items())
            count = checkpoint.count - sum(
                due.entry.is_waiting and due.claims[0][1] is None for due in chosen
            )
            summary = Summary(checkpoint.position, count, enqueued, tombstones)
            sent = producer.send(self._name, msgspec.msgpack.encode(summary), SUMMARY_KEY, partition=0)
        self._jobs_max = min(2 * self._jobs_max, JOBS_MAX)
        self._rejected = {}
        problems = {due.entry.job.topic: due.problem for due in chosen if due.problem and due.entry.job}
        for topic, problem in problems.items():
            message = (
                "share group %r cannot enqueue scheduled jobs in %r, and keeps them for a later attempt: %s"
            )
            Logger(LOGGER).log(WARNING, message, self._group_id, topic, problem)
        for due in chosen:
            if due.is_skipped:
                message = "share group %r skips an occurrence of %r, because the last one is unfinished"
                Logger(LOGGER).log(INFO, message, self._group_id, id_of(due.entry.key))
        return sent.result().offset + 1

    def _note_enqueued(
        self, producer: Producer, chosen: list[DueJob], written: dict[bytes, int]
    ) -> dict[tuple[str, int], int]:
        """Store the occurrences that later ones must wait for. Return the last job's offset in each partition."""
        offsets = {}
        for due in chosen:
            if due.job:
                offset = offsets[due.job.topic, due.job.partition] = written[due.entry.key]
                if (observer := write_hooks.observer) is not None:
                    place = due.entry.due_us, due.entry.offset
                    observer.on_written(due.job.topic_id, due.job.partition, offset, due=place)
                if due.job.skip_if_unfinished:
                    self._store_occurrence(producer, due, due.job, offset)
        return offsets

    def _store_occurrence(self, producer: Producer, due: DueJob, job: Job, offset: int) -> None:
        """Write a job's progress again, with the offset that was unknown when the job was claimed."""
        [(key, claim)] = due.claims
        progress = msgspec.msgpack.decode(claim or b"", type=Progress)
        last = Occurrence(job.topic, job.topic_id, job.partition, offset)
        producer.send(self._name, msgspec.msgpack.encode(replace(progress, last=last)), key, partition=0)

    def _keys_of_others(self, offset: int, own: set[int]) -> Iterator[bytes | None]:
        """Yield the keys that other processes have written from `offset` up to the transaction's own records."""
        last = max(own)
        while offset < last:
            if offset in own:
                offset += 1
                continue
            partition = self._cluster.topic(self._name)[0]
            records = partition.read(offset, min(JOBS_MAX, last - offset), isolation_level="read_uncommitted")
            if not records:
                raise errors.OffsetNotAvailableError(f"topic {self._name!r} is unavailable or was truncated")
            for record in records:
                if record.offset < last and record.offset not in own:
                    yield record.key
            offset = records[-1].offset + 1

    def _config_of(self, topic: str) -> TopicConfig | None:
        try:
            return backend_of(self._cluster).topic_config(topic)
        except errors.TopicAuthorizationError:
            return None  # permission to write does not imply DescribeConfigs

    def _enqueue(self, producer: Producer, jobs: dict[bytes, Job]) -> dict[bytes, int]:
        """Write jobs to their topics, and return their offsets."""
        try:
            return _send(producer, jobs)
        except errors.StreamlogError as error:
            self._jobs_max = 1
            if len(jobs) == 1:
                [(key, job)] = jobs.items()
                if isinstance(error, _REJECTIONS):
                    self._rejected = {key: str(error)}
                elif error.retriable or isinstance(error, errors.StreamlogTimeoutError):
                    until_ms = self._runtime.clock.monotonic_ms() + SKIP_MS
                    self._skipped_until_ms[job.topic, job.partition] = until_ms
            raise errors.TransactionAbortableError(f"a job could not be enqueued: {error}") from error


def _partition_in(image: TopicImage, job: Job) -> int:
    """Return a job's partition in a topic that may have been recreated with fewer."""
    return job.partition % len(image.partitions)


def _last(entry: Entry) -> Occurrence | None:
    return None if entry.progress is None else entry.progress.last


def _occurrence_us(entry: Entry) -> int:
    """Return the time at which a periodic job became due, before any postponement."""
    progress = entry.progress
    if progress is not None and progress.due_us == entry.due_us:  # otherwise the job was replaced
        return progress.postponed_from_us or entry.due_us
    return entry.due_us


def _headers(entry: Entry, job: Job) -> Headers:
    if job.recurrence is None:
        return job.headers
    due = datetime_of(_occurrence_us(entry)).isoformat()
    return (ID_HEADER, id_of(entry.key).encode()), (DUE_HEADER, due.encode()), *job.headers


def _removal(entry: Entry) -> list[tuple[bytes, bytes | None]]:
    keys = [entry.key] if entry.progress is None else [entry.key, PROGRESS_PREFIX + entry.key]
    return [(key, None) for key in keys]


def _after_enqueueing(entry: Entry, job: Job, now_us: int) -> list[tuple[bytes, bytes | None]]:
    """Return the records that remove a job, or move it past all the occurrences that are due."""
    if job.recurrence is None:
        return _removal(entry)
    progress = Progress(job.recurrence, job.recurrence.next_us(now_us, job.due_us or 0), last=_last(entry))
    return [(PROGRESS_PREFIX + entry.key, msgspec.msgpack.encode(progress))]


def _postponement(entry: Entry, job: Job, now_us: int) -> tuple[bytes, bytes]:
    count = entry.progress.postponements if job.recurrence and entry.progress else job.postponements
    due_us = now_us + 1000 * min(POSTPONE_MS_MIN << min(count, 32), POSTPONE_MS_MAX)
    if job.recurrence is None:
        return entry.key, msgspec.msgpack.encode(replace(job, postponements=count + 1, due_us=due_us))
    progress = Progress(job.recurrence, due_us, count + 1, _occurrence_us(entry), _last(entry))
    return PROGRESS_PREFIX + entry.key, msgspec.msgpack.encode(progress)


def _send(producer: Producer, jobs: dict[bytes, Job]) -> dict[bytes, int]:
    sent = [producer.send(job.topic, job.value, job.key, job.headers, job.partition) for job in jobs.values()]
    return {key: future.result().offset for key, future in zip(jobs, sent, strict=True)}
