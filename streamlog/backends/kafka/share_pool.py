"""The librdkafka share consumers of one consumer or of all workers, and the jobs that they have acquired.

    brokers --> clients --> ready --take--> a member --finish, delay--> the client that acquired the job

A client acquires whole batches, cannot renew a lock, and fetches only after all its jobs are acknowledged.
Workers therefore add one client each to a common pool, and take jobs from any of them.

Invariants:
 1. The pool is used only under its `lock`, because the clients are not thread-safe.
 2. A job starts in the first third of its lock. After that it is replaced by a copy, so it loses no attempt.
 3. A replaced job is accepted only after its copy is stored.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import confluent_kafka
import msgspec
from confluent_kafka import KafkaError, KafkaException

from streamlog.backends.kafka.connection import LOGGER
from streamlog.backends.kafka.failures import kafka_error_of
from streamlog.backends.kafka.partitions import record_of
from streamlog.backends.kafka.share_copies import enqueue_again, job_of, retries_of, retry_later
from streamlog.core.share.share_events import ACCEPT, RELEASE
from streamlog.errors import StreamlogError, TopicAuthorizationError, UnsupportedOperationError
from streamlog.errors.wording import plural
from streamlog.record import TopicPartition
from streamlog.runtime import Service, call_all
from streamlog.runtime.limited_log import LimitedLog

if TYPE_CHECKING:
    from collections.abc import Iterable

    from streamlog.backends.kafka.connection import Connection
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.client.queues.job import Job
    from streamlog.config.share_config import ShareGroupConfig

CHECK_MS: Final = 50
FETCH_WAIT_MS: Final = 100
HOLD_MS_MAX: Final = 1_000
"""During a shorter delay than this, a job stays locked instead of being copied."""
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


class Client(msgspec.Struct, eq=False):
    """A librdkafka share consumer."""

    consumer: Any
    unacknowledged: int = 0
    has_outcomes: bool = False
    fetching_ms: int | None = None
    """The time of the last poll, if it was empty. The client then acquires jobs in the background."""


class Held(msgspec.Struct, frozen=True):
    """An acquired job, with the earliest time at which its lock may have begun."""

    job: Job
    client: Client
    since_ms: int
    is_redelivered: bool


class SharePool:
    """The clients and the jobs of one or more members."""

    def __init__(
        self,
        cluster: Cluster,
        connection: Connection,
        group_id: str,
        topics: tuple[str, ...],
        config: ShareGroupConfig,
    ) -> None:
        self.group_id, self.topics, self.config, self.runtime = group_id, topics, config, connection.runtime
        self.lock = self.runtime.lock()
        self.log = LimitedLog(LOGGER, f"share group {group_id!r}", self.runtime.clock)
        self.ready: deque[Held] = deque()
        self.members = self.acquired = 0
        configured = connection.user_option("client.id", {})
        self.client_id = str(configured or f"streamlog-{self.runtime.random.getrandbits(48):012x}")
        self.error: StreamlogError | None = None
        """An error for the next member that fetches."""
        self._cluster, self._connection, self._now_ms = cluster, connection, self.runtime.clock.monotonic_ms
        self._clients: list[Client] = []
        self._delayed: list[tuple[int, Held]] = []
        self._uncompacted: set[str] = set()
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
        return not any(client.unacknowledged for client in self._clients)

    def is_expired(self, held: Held) -> bool:
        return self._now_ms() - held.since_ms >= self.config.record_lock_duration_ms

    # -- acquiring -------------------------------------------------------------------------------------------

    def add_client(self, records_max: int) -> None:
        """Create a client, unless there is one for each member."""
        if len(self._clients) >= self.members:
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
        self._clients.append(Client(self._connection.create_client(_share_consumer, options)))
        self._clients[-1].consumer.subscribe(list(self.topics))
        self._service.wake()

    def fill(self) -> None:
        """Fetch without waiting, unless jobs are ready."""
        for client in self._clients if not self.ready else ():
            if not client.unacknowledged:
                self._poll(client)

    def _poll(self, client: Client) -> None:
        now_ms = self._now_ms()
        since_ms, client.fetching_ms = client.fetching_ms or now_ms, now_ms
        try:
            messages = client.consumer.poll(0)
        except KafkaException as error:
            self._report(kafka_error_of(error))
            return
        acquired = []
        for message in messages:
            client.fetching_ms = None
            if message.error() is not None:  # librdkafka acknowledges an unreadable record itself
                self._report(message.error())
            elif job := job_of(self.group_id, record_of(message), message.delivery_count()):
                acquired.append(Held(job, client, since_ms, message.delivery_count() > 1))
            else:
                client.consumer.acknowledge(message)
                client.has_outcomes = True
        client.unacknowledged = len(acquired)
        self.acquired += len(acquired)
        self.ready += acquired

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
        job, client = held.job, held.client
        client.consumer.acknowledge_offset(job.topic, job.partition, job.offset, outcome)
        client.unacknowledged -= 1
        client.has_outcomes = True

    def delay(self, held: Held, delay_ms: int) -> None:
        """Release a job after a delay. If that fails, release it now and raise the error."""
        due_ms, outcome = self._now_ms() + delay_ms, RELEASE
        if delay_ms < HOLD_MS_MAX and due_ms < held.since_ms + self.config.record_lock_duration_ms:
            self._delayed.append((due_ms, held))
            return
        try:
            self._check_uncompacted([held.job])
            retry_later(self._cluster, self.group_id, held.job, delay_ms)
            outcome = ACCEPT
        finally:
            self.finish(held, outcome)

    def commit(self) -> dict[TopicPartition, StreamlogError]:
        """Send the outcomes, and return the errors."""
        errors = {}
        for client in [client for client in self._clients if client.has_outcomes]:
            client.has_outcomes = False
            try:
                results = client.consumer.commit_sync(self._connection.request_seconds)
            except KafkaException as error:
                raise self._connection.translated(error, "jobs could not be acknowledged") from error
            for partition, failure in results.items():
                if failure is not None:
                    tp = TopicPartition(partition.topic, partition.partition)
                    errors[tp] = self._connection.translated(
                        failure, f"jobs of {tp} could not be acknowledged"
                    )
        return errors

    def _check_uncompacted(self, jobs: Iterable[Job]) -> None:
        for topic in {job.topic for job in jobs} - self._uncompacted:
            try:
                compacts = self._connection.topic_config(topic).compacts
            except TopicAuthorizationError:
                compacts = True
            if compacts:
                raise UnsupportedOperationError(
                    f"cannot copy a job for a later attempt, because {topic!r} is compacted or its options cannot be "
                    "read, and the copy could replace a newer value; use backoff=0 or another topic",
                    topic=topic,
                )
            self._uncompacted.add(topic)

    # -- jobs that no member has -----------------------------------------------------------------------------

    def _check(self, now_ms: int) -> int:
        with self.lock:
            self._maintain(self.config.record_lock_duration_ms // 3)
        return self._now_ms() + CHECK_MS

    def _maintain(self, age_ms_max: int) -> None:
        """Collect background fetches, end short delays, and give up the ready jobs of at least this age."""
        for client in self._clients:
            if client.fetching_ms is not None:
                self._poll(client)
        now_ms = self._now_ms()
        for due_ms, held in self._delayed:
            if due_ms <= now_ms:
                self.finish(held, RELEASE)
        self._delayed = [delayed for delayed in self._delayed if delayed[0] > now_ms]
        if old := [held for held in self.ready if now_ms - held.since_ms >= age_ms_max]:
            self.ready = deque(held for held in self.ready if now_ms - held.since_ms < age_ms_max)
            self._give_up(old)
        self.commit_or_warn()

    def commit_or_warn(self) -> None:
        for error in self.commit().values():
            self.log.warn("late acknowledgements", "jobs may be delivered again: %s", error)

    def _give_up(self, old: list[Held]) -> None:
        locked, outcome = [], ACCEPT
        for held in old:
            if self.is_expired(held):
                self.finish(held, RELEASE)
            else:
                locked.append(held)
        self.commit_or_warn()
        jobs = [held.job for held in locked]
        try:
            self._check_uncompacted(jobs)
            enqueue_again(self._cluster, self.group_id, jobs)
        except StreamlogError as error:
            outcome = RELEASE
            message = "releasing %s counts as an attempt: %s"
            self.log.warn("released jobs", message, plural(len(jobs), "unstarted job"), error)
        for held in locked:
            self.finish(held, outcome)

    def close(self) -> None:
        """Give up all jobs and leave the group. Call this without the lock, after the last member has left."""
        closes = [partial(self._connection.close_client, client.consumer) for client in self._clients]
        call_all([self._service.stop, self._drain, *closes, self._stop_retries, self.log.flush])

    def _drain(self) -> None:
        for client in self._clients:
            if client.fetching_ms is not None:
                self._poll(client)
        # A client that is still fetching would acquire the jobs that the others give up.
        for client in [client for client in self._clients if client.fetching_ms is not None]:
            self._clients.remove(client)
            self._connection.close_client(client.consumer)
        self._maintain(0)
        while self._delayed:
            self.runtime.waiter().wait(CHECK_MS)
            self._maintain(0)


def _share_consumer(options: dict[str, Any]) -> Any:
    return confluent_kafka.ShareConsumer(
        {name: options[name] for name in options if name not in _INAPPLICABLE}
    )
