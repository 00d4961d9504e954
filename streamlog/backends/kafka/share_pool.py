"""The librdkafka share consumer of one consumer or of all workers, and the jobs that it has acquired.

    brokers --> the client --> ready --take--> a member --finish, delay--> the client

The client acquires whole batches, cannot renew a lock, and fetches only after all its jobs are acknowledged.
Workers still share one client: with several, one crash of their process can cost a job several attempts.

Invariants:
 1. The pool is used only under its `lock`, because the client is not thread-safe.
 2. A job starts in the first third of its lock. After that it is replaced by a copy, so it loses no attempt.
 3. A replaced job is accepted only after its copy is stored.
 4. Workers run the last two attempts of a suspect, a job that may have killed a worker, with no other job.
"""

from collections import deque
from functools import partial
from typing import Any, Final

import msgspec
from confluent_kafka import KafkaError, KafkaException
from msgspec.structs import replace

from streamlog.backends.kafka import handles
from streamlog.backends.kafka.connection import LOGGER
from streamlog.backends.kafka.failures import kafka_error_of
from streamlog.backends.kafka.partitions import record_of
from streamlog.backends.kafka.share_copies import (
    enqueue_again,
    is_suspect_copy,
    job_of,
    retries_of,
    retry_later,
    uncounted_retries_of,
)
from streamlog.client.queues.engine import describe_job, place_of
from streamlog.core.share.share_events import ACCEPT, RELEASE
from streamlog.errors import StreamlogError, TopicAuthorizationError, UnsupportedOperationError
from streamlog.errors.wording import plural
from streamlog.record import TopicPartition
from streamlog.runtime import Service, call_all
from streamlog.runtime.limited_log import LimitedLog
lazy from streamlog.backends.kafka.connection import Connection
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.queues.job import Job
lazy from streamlog.config.share_config import ShareGroupConfig
lazy from streamlog.record import Record

CHECK_MS: Final = 50
FETCH_WAIT_MS: Final = 100
HOLD_MS_MAX: Final = 1_000
"""During a shorter delay than this, a job stays locked instead of being copied."""
NEIGHBORS_MAX: Final = 32
"""The most jobs that are copied before a suspect's last attempt. The total cost grows with its square."""
RELEASED_MAX: Final = 20_000
_INAPPLICABLE: Final = (
    "allow.auto.create.topics",
    "fetch.error.backoff.ms",
    "fetch.queue.backoff.ms",
    "group.protocol",
    "message.copy.max.bytes",
    "queued.max.messages.kbytes",
    "queued.min.messages",
    "socket.max.fails",
    "topic.blacklist",
)
"""The connection options that a share consumer rejects."""


class Held(msgspec.Struct, frozen=True, eq=False):
    """An acquired job, with the earliest time at which its lock may have begun."""

    job: "Job"
    since_ms: int
    deliveries: int
    """The broker's count for this offset."""
    is_suspect: bool
    uncounted_retries: int
    is_kept: bool = False
    """Whether it stays ready for its whole lock, because it cannot be copied and a release would lose it."""


class SharePool:
    """The client and the jobs of one or more members."""

    def __init__(
        self,
        cluster: Cluster,
        connection: Connection,
        group_id: str,
        topics: tuple[str, ...],
        config: ShareGroupConfig,
    ) -> None:
        self.group_id = group_id
        self.topics = topics
        self.config = config
        self.runtime = connection.runtime
        self.deliveries_max = config.delivery_count_limit
        """The limit for one offset. That in `config`, for a job with all its copies, may be higher."""
        self.lock = self.runtime.lock()
        self.log = LimitedLog(LOGGER, f"share group {group_id!r}", self.runtime.clock)
        self.ready: deque[Held] = deque()
        self.members = self.acquired = 0
        configured = connection.user_option("client.id", {})
        self.client_id = str(configured or f"streamlog-{self.runtime.random.getrandbits(48):012x}")
        self.error: StreamlogError | None = None
        """An error for the next member that fetches."""
        self._cluster = cluster
        self._connection = connection
        self._now_ms = self.runtime.clock.monotonic_ms
        self._client: Any = None
        self._unacknowledged = 0
        self._has_outcomes = False
        self._fetching_ms: int | None = None
        """The time of the last poll, if it was empty. The client then acquires jobs in the background."""
        self._delayed: list[tuple[int, Held]] = []
        self._copy_ids: dict[tuple[str, int, int], str] = {}
        """The scheduled copies of the latest jobs with a longer delay."""
        self._copy_limits: dict[str, int] = {}
        self._released: dict[tuple[str, int, int, int], tuple[int, bool]] = {}
        """The `delivery_count` and `is_suspect` of the deliveries that follow this pool's own releases."""
        self._locked_until_ms = 0
        self._runs_alone = self._is_closing = False
        self._service = Service(self.runtime, "streamlog-share", self._check)
        self._stop_retries = retries_of(cluster, group_id).start()
        if config.auto_offset_reset != "earliest":
            self.log.warn(
                "offset resets",
                "Kafka applies auto_offset_reset=%r again whenever the group restarts, and so can skip jobs, "
                "until a job of the partition is acknowledged",
                config.auto_offset_reset,
            )

    @property
    def is_idle(self) -> bool:
        return not self._unacknowledged

    @property
    def _is_running(self) -> bool:
        """Whether a member has a job that may still be locked."""
        held = self._unacknowledged
        return held > len(self.ready) + len(self._delayed) and self._now_ms() < self._locked_until_ms

    def is_expired(self, held: Held) -> bool:
        return self._now_ms() - held.since_ms >= self.config.record_lock_duration_ms

    def needs_copy(self, held: Held) -> bool:
        """Return whether a job may have more attempts than the brokers will deliver its offset."""
        return (
            self.deliveries_max < self.config.delivery_count_limit and held.deliveries >= self.deliveries_max
        )

    # -- acquiring -------------------------------------------------------------------------------------------

    def connect(self, records_max: int) -> None:
        """Create the client, unless it exists."""
        if self._client is not None:
            return
        options = {
            "check.crcs": True,
            "client.id": self.client_id,
            "fetch.wait.max.ms": FETCH_WAIT_MS,
            "group.id": self.group_id,
            "max.poll.interval.ms": 86_400_000,  # the maximum, since the locks already limit a slow member
            "max.poll.records": records_max,
            "share.acknowledgement.mode": "explicit",
        }
        self._client = self._connection.create_client(_share_consumer, options)
        self._client.subscribe(list(self.topics))
        self._service.wake()

    def fill(self) -> None:
        """Fetch without waiting, if all jobs are acknowledged."""
        if not self._unacknowledged and self.error is None:  # a run that ends would waste their deliveries
            self._poll()

    def _poll(self) -> None:
        now_ms = self._now_ms()
        since_ms = self._fetching_ms or now_ms
        self._fetching_ms = now_ms
        try:
            messages = self._client.poll(0)
        except KafkaException as error:
            self._report(kafka_error_of(error))
            return
        acquired = []
        for message in messages:
            self._fetching_ms = None
            if message.error() is not None:  # librdkafka acknowledges an unreadable record itself
                self._report(message.error())
            elif held := self._held(record_of(message), since_ms, message.delivery_count()):
                acquired.append(held)
            else:
                self._client.acknowledge(message)
                self._has_outcomes = True
        self._unacknowledged = len(acquired)
        self.acquired += len(acquired)
        # A job that has only its extra delivery left comes first, so that its dead letter is written in time.
        self.ready += sorted(acquired, key=lambda held: held.deliveries <= self.deliveries_max)

    def _held(self, record: Record, since_ms: int, deliveries: int) -> Held | None:
        if (job := job_of(self.group_id, record, deliveries)) is None:
            return None
        uncounted = uncounted_retries_of(record)
        if known := self._released.pop((*place_of(job), deliveries), None):
            return Held(replace(job, delivery_count=known[0]), since_ms, deliveries, known[1], uncounted)
        return Held(job, since_ms, deliveries, deliveries > 1 or is_suspect_copy(record), uncounted)

    def take(self, is_worker: bool) -> Held | None:
        """Remove and return a ready job, if one may start now."""
        if not self.ready or (self._runs_alone and self._is_running):
            return None
        first = self.ready[0]
        limit = self.config.delivery_count_limit
        # Alternate the ends, so that the jobs on both sides of a bad one are accepted before the limit.
        held = (
            self.ready[-1] if is_worker and first.is_suspect and first.job.delivery_count % 2 == 0 else first
        )
        runs_alone = is_worker and held.is_suspect and limit - 1 <= held.job.delivery_count <= limit
        if runs_alone:
            if self._is_running:
                return None
            self._protect_neighbors(held)
        self.ready.remove(held)
        self._runs_alone = runs_alone
        self._locked_until_ms = max(
            self._locked_until_ms, held.since_ms + self.config.record_lock_duration_ms
        )
        return held

    def _protect_neighbors(self, suspect: Held) -> None:
        """Replace the ready jobs that would die with a suspect."""
        limit = self.config.delivery_count_limit
        others = [
            held
            for held in self.ready
            if held is not suspect and held.job.delivery_count >= limit and not held.is_kept
        ]
        if 0 < len(others) <= NEIGHBORS_MAX:
            self.ready = deque(held for held in self.ready if held not in others)
            self.ready += [replace(held, is_kept=True) for held, _ in self._copy(others)]

    def _report(self, cause: KafkaError) -> None:
        context = f"share group {self.group_id!r} could not fetch jobs"
        error = self._connection.translated(cause, context, group_id=self.group_id)
        if cause.code() == KafkaError._BAD_MSG or error.fatal or not error.retriable:
            self.error = error
        else:
            self.log.warn("failures", "%s", error)

    # -- acknowledging ---------------------------------------------------------------------------------------

    def finish(self, held: Held, outcome: int) -> None:
        """Accept or release a job with the next `commit`."""
        job = held.job
        self._client.acknowledge_offset(job.topic, job.partition, job.offset, outcome)
        self._unacknowledged -= 1
        self._has_outcomes = True

    def release(self, held: Held, *, was_started: bool) -> None:
        """Release a job, and remember why in case it returns to this pool."""
        if len(self._released) >= RELEASED_MAX:
            del self._released[next(iter(self._released))]
        known = held.job.delivery_count + was_started, held.is_suspect and not was_started
        delivery = (*place_of(held.job), held.deliveries + 1)
        self._released[delivery] = known
        if held.deliveries > self.deliveries_max:
            message = (
                "%s is dropped without a dead letter, because Kafka will not deliver it again; increase "
                "record_lock_duration_ms, and allow the group to write copies to the topic"
            )
            self.log.error("dropped jobs", message, describe_job(held.job), exc_info=None)
        self.finish(held, RELEASE)

    def delay(self, held: Held, delay_ms: int, *, may_shorten: bool) -> None:
        """Release a job after a delay. If its copy fails, shorten the delay, or release it now and raise."""
        due_ms = self._now_ms() + delay_ms
        lock_ms = self.config.record_lock_duration_ms
        if delay_ms < HOLD_MS_MAX and due_ms < held.since_ms + lock_ms and not self.needs_copy(held):
            self._delayed.append((due_ms, held))
            return
        try:
            self._copy_bytes_max(held.job.topic)
            copy_id = retry_later(self._cluster, self.group_id, held.job, held.uncounted_retries, delay_ms)
        except BaseException as error:
            if not (may_shorten and isinstance(error, StreamlogError)):
                self.release(held, was_started=True)
                raise
            self._delayed.append((min(due_ms, held.since_ms + 2 * lock_ms // 3), held))
            message = "%s stays locked until its retry, which may be early and delays other jobs: %s"
            self.log.warn("locked retries", message, describe_job(held.job), error)
        else:
            self.finish(held, ACCEPT)
            if len(self._copy_ids) >= RELEASED_MAX:
                del self._copy_ids[next(iter(self._copy_ids))]
            self._copy_ids[place_of(held.job)] = copy_id

    def delay_uncounted(self, held: Held, delay_ms: int) -> None:
        """Replace a job with a delayed copy that repeats its attempt. If that fails, keep it ready and raise."""
        job = msgspec.structs.replace(held.job, delivery_count=held.job.delivery_count - 1)
        try:
            self._copy_bytes_max(job.topic)
            retry_later(self._cluster, self.group_id, job, held.uncounted_retries + 1, delay_ms)
        except BaseException:
            self.ready.append(held)
            raise
        self.finish(held, ACCEPT)

    def accept_delayed(self, job: Job) -> bool:
        """Prevent the retry of a job. Return False if its delay has ended."""
        for delayed in () if self._is_closing else self._delayed:
            if place_of(delayed[1].job) == place_of(job):
                self._delayed.remove(delayed)
                self.finish(delayed[1], ACCEPT)
                return not self.commit()
        copy_id = self._copy_ids.pop(place_of(job), None)
        return copy_id is not None and retries_of(self._cluster, self.group_id).cancel(copy_id)

    def commit(self) -> dict[TopicPartition, StreamlogError]:
        """Send the outcomes, and return the errors."""
        errors = {}
        if self._has_outcomes:
            self._has_outcomes = False
            try:
                results = self._client.commit_sync(self._connection.request_seconds)
            except KafkaException as error:
                raise self._connection.translated(error, "jobs could not be acknowledged") from error
            for partition, failure in results.items():
                if failure is not None:
                    tp = TopicPartition(partition.topic, partition.partition)
                    errors[tp] = self._connection.translated(
                        failure, f"jobs of {tp} could not be acknowledged"
                    )
        return errors

    def _copy_bytes_max(self, topic: str) -> int:
        """Return a topic's `max.message.bytes`, or raise an error if it must not get copies."""
        if topic not in self._copy_limits:
            try:
                config = self._connection.topic_config(topic)
            except TopicAuthorizationError:
                config = None
            if config is None or config.compacts:
                raise UnsupportedOperationError(
                    f"cannot copy a job for a later attempt, because {topic!r} is compacted or its options cannot be "
                    "read, and the copy could replace a newer value; use backoff=0 or another topic",
                    topic=topic,
                )
            self._copy_limits[topic] = config.max_message_bytes
        return self._copy_limits[topic]

    # -- jobs that no member has -----------------------------------------------------------------------------

    def _check(self, now_ms: int) -> int:
        with self.lock:
            self._maintain(self.config.record_lock_duration_ms // 3)
        return self._now_ms() + CHECK_MS

    def _maintain(self, age_ms_max: int) -> None:
        """Collect background fetches, end short delays, and give up the ready jobs of at least this age."""
        if self._fetching_ms is not None:
            self._poll()
        now_ms = self._now_ms()
        for due_ms, held in self._delayed:
            if due_ms <= now_ms:
                self.release(held, was_started=True)
        self._delayed = [delayed for delayed in self._delayed if delayed[0] > now_ms]
        if old := [held for held in self.ready if now_ms - held.since_ms >= age_ms_max]:
            self.ready = deque(held for held in self.ready if now_ms - held.since_ms < age_ms_max)
            self._give_up(old)
        self.commit_or_warn()

    def commit_or_warn(self) -> None:
        for error in self.commit().values():
            self.log.warn("late acknowledgements", "jobs may be delivered again: %s", error)

    def _give_up(self, old: list[Held]) -> None:
        locked = []
        limit = self.config.delivery_count_limit
        for held in old:
            if self.is_expired(held):
                self.release(held, was_started=False)
            elif held.is_kept and not self._is_closing:
                self.ready.appendleft(held)
            else:
                locked.append(held)
        self.commit_or_warn()
        failed = self._copy(locked)
        for held, _ in failed:
            if held.deliveries > self.deliveries_max and not self._is_closing:
                self.ready.appendleft(replace(held, is_kept=True))
            else:
                self.release(held, was_started=False)
        if last := [
            (held, error)
            for held, error in failed
            if held.deliveries >= self.deliveries_max or held.job.delivery_count >= limit
        ]:
            jobs = plural(len(last), "unfinished job")
            message = "%s at the delivery limit will count as failed in any other run or consumer: %s"
            self.log.warn("last deliveries", message, jobs, last[0][1])
            if not last[0][1].retriable:  # more jobs would fail without having run
                self.error = self.error or last[0][1]
        elif failed:
            message = "releasing %s counts toward the delivery limit: %s"
            self.log.warn("released jobs", message, plural(len(failed), "unstarted job"), failed[0][1])
        elif locked and not self._is_closing:
            message = (
                "the topic grows by copies of %s that waited too long; add workers or produce smaller batches"
            )
            self.log.warn("copied jobs", message, plural(len(locked), "job"))

    def _copy(self, unstarted: list[Held]) -> list[tuple[Held, StreamlogError]]:
        """Replace jobs by copies. Return those that are still held, with the reasons."""
        failed = []
        for topic in sorted({held.job.topic for held in unstarted}):
            batch = [held for held in unstarted if held.job.topic == topic]
            jobs = [(held.job, held.uncounted_retries, held.is_suspect) for held in batch]
            try:
                errors = enqueue_again(self._cluster, self.group_id, jobs, self._copy_bytes_max(topic))
            except StreamlogError as error:
                errors = dict.fromkeys(range(len(batch)), error)
            for index, held in enumerate(batch):
                if index in errors:
                    failed.append((held, errors[index]))
                else:
                    self.finish(held, ACCEPT)
        return failed

    def close(self) -> None:
        """Give up all jobs and leave the group. Call this without the lock, after the last member has left."""
        closes = [] if self._client is None else [partial(self._connection.close_client, self._client)]
        call_all([self._service.stop, self._drain, *closes, self._stop_retries, self.log.flush])

    def _drain(self) -> None:
        self._is_closing = True
        latest_ms = self._now_ms() + HOLD_MS_MAX
        self._delayed = [(min(due_ms, latest_ms), held) for due_ms, held in self._delayed]
        self._maintain(0)
        while self._delayed:
            self.runtime.waiter().wait(CHECK_MS)
            self._maintain(0)


def _share_consumer(options: dict[str, Any]) -> Any:
    return handles.ShareConsumer({name: options[name] for name in options if name not in _INAPPLICABLE})
