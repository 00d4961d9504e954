"""The transaction that moves due jobs, and the handling of jobs that cannot be moved.

    the topic is missing or rejects the job    the job is postponed, for 10 seconds at first and an hour at most
    the partition is unavailable               its jobs remain due, and are skipped for now

One failed record fails the whole transaction. To find it, the next transaction has a single job, and the
number doubles with each success.
"""

from __future__ import annotations

from functools import cache, partial
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from streamlog import errors
from streamlog.client.cluster.internals import backend_of
from streamlog.client.scheduling.index import find_topic, unreadable
from streamlog.client.scheduling.stored import SUMMARY_KEY, Job, Summary, new_key, wall_us
from streamlog.runtime import WARNING, Logger

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from streamlog.client.cluster.cluster import Cluster
    from streamlog.client.producing.producer import Producer
    from streamlog.client.scheduling.index import Checkpoint
    from streamlog.config import TopicConfig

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

    key: bytes
    value: bytes
    job: Job | None
    """None if the value cannot be decoded or, without a problem, if the job is dropped."""
    problem: str
    """The reason for postponing the job, or "" to enqueue it."""


class Transfer:
    """Chooses and moves due jobs, and remembers the failures of earlier attempts."""

    def __init__(self, cluster: Cluster, name: str, group_id: str) -> None:
        self._cluster, self._name, self._group_id = cluster, name, group_id
        self._runtime = backend_of(cluster).runtime
        self._jobs_max = JOBS_MAX
        self._rejected: dict[bytes, str] = {}
        self._skipped_until_ms: dict[tuple[str, int], int] = {}

    def choose(self, due: Iterable[tuple[bytes, bytes]]) -> list[DueJob]:
        """Return the jobs for the next transaction."""
        chosen: list[DueJob] = []
        size_bytes, now_ms = 0, self._runtime.clock.monotonic_ms()
        image_of = cache(partial(find_topic, self._cluster))
        config_of = cache(self._config_of)
        for key, value in due:
            job, problem = None, self._rejected.get(key, "")
            try:
                job = msgspec.msgpack.decode(value, type=Job)
                if (
                    image := image_of(job.topic)
                ) is not None:  # it may have been recreated with fewer partitions
                    job = msgspec.structs.replace(job, partition=job.partition % len(image.partitions))
                target = job.topic, job.partition
                if image is not None and job.topic_id not in ("", image.topic_id):
                    job, problem = None, ""
                elif image is None:
                    problem = f"topic {job.topic!r} does not exist"
                elif image.partitions[job.partition].leader < 0 or now_ms < self._skipped_until_ms.get(
                    target, now_ms
                ):
                    continue
                elif (config := config_of(job.topic)) is not None:
                    job.check(config)
            except (msgspec.DecodeError, UnicodeError, *_REJECTIONS) as error:
                problem = str(error)
            chosen.append(DueJob(key, value, job, problem))
            size_bytes += len(value)
            if len(chosen) >= self._jobs_max or size_bytes >= BYTES_MAX:
                break
        return chosen

    def move(
        self, producer: Producer, chosen: list[DueJob], checkpoint: Checkpoint, confirm: Callable[[], None]
    ) -> int:
        """Move jobs that were chosen at `checkpoint`, and return the offset after the summary."""
        offsets = unreadable(self._cluster, checkpoint.summary)
        postponed = [due for due in chosen if due.problem]
        ready = {due.key: due.job for due in chosen if due.job and not due.problem}
        with producer.transaction():
            confirm()
            offsets |= self._enqueue(producer, ready)
            for due in postponed:
                self._postpone(producer, due)
            producer.send_columns(self._name, [None] * len(chosen), [due.key for due in chosen], partition=0)
            enqueued = tuple((*target, offset) for target, offset in offsets.items())
            summary = Summary(checkpoint.position, checkpoint.count - len(chosen), enqueued)
            sent = producer.send(self._name, msgspec.msgpack.encode(summary), SUMMARY_KEY, partition=0)
        self._jobs_max = min(2 * self._jobs_max, JOBS_MAX)
        for topic, problem in {due.job and due.job.topic: due.problem for due in postponed}.items():
            message = (
                "share group %r cannot enqueue scheduled jobs in %r, and keeps them for a later attempt: %s"
            )
            Logger(LOGGER).log(WARNING, message, self._group_id, topic, problem)
        return sent.result().offset + 1

    def _config_of(self, topic: str) -> TopicConfig | None:
        try:
            return backend_of(self._cluster).topic_config(topic)
        except errors.TopicAuthorizationError:
            return None  # permission to write does not imply DescribeConfigs

    def _enqueue(self, producer: Producer, jobs: dict[bytes, Job]) -> dict[tuple[str, int], int]:
        """Write jobs to their topics, and return the last offset in each partition."""
        try:
            return _send(producer, jobs.values())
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

    def _postpone(self, producer: Producer, due: DueJob) -> None:
        value, delay_ms = due.value, POSTPONE_MS_MAX
        if due.job is not None:
            count = due.job.postponements
            value = msgspec.msgpack.encode(msgspec.structs.replace(due.job, postponements=count + 1))
            delay_ms = min(POSTPONE_MS_MIN << min(count, 32), POSTPONE_MS_MAX)
        key = new_key(self._runtime, wall_us(self._runtime) + 1000 * delay_ms)
        producer.send(self._name, value, key, partition=0)


def _send(producer: Producer, jobs: Iterable[Job]) -> dict[tuple[str, int], int]:
    sent = [(job, producer.send(job.topic, job.value, job.key, job.headers, job.partition)) for job in jobs]
    return {(job.topic, job.partition): future.result().offset for job, future in sent}
