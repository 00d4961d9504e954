"""The scheduled jobs of a share group. `stored` describes their format, and `mover` how they are enqueued."""

import os
from contextlib import suppress
from datetime import timedelta, tzinfo
from functools import partial
from itertools import islice
from typing import Any, Final
lazy from collections.abc import Callable, Iterator, Mapping

import msgspec
from msgspec.structs import replace

from streamlog.broker.partitions.reading import settled_view_of
from streamlog.broker.requests.commits import TableRead
from streamlog.client.cluster_core import backend_of, check_open, component_of, is_embedded, is_remote
from streamlog.client.groups.error_policy import reject_argument
from streamlog.client.handles import Handle
from streamlog.client.retrying import retried
from streamlog.client.scheduling.index import Checkpoint, Entry, Index, find_topic, unreadable
from streamlog.client.scheduling.mover import POLL_MS, Mover, fencing_producer, is_recoverable
from streamlog.client.scheduling.recurrence import recurrence_of
from streamlog.client.scheduling.stored import Job, Summary, decoded_job, key_of, new_id, wall_us
from streamlog.client.scheduling.writer import Writer, checked_due_us
from streamlog.core.share.schedule_topic import schedule_name
from streamlog.dates import datetime
from streamlog.errors import (
    ClusterLockedError,
    ConfigError,
    StreamlogError,
    StreamlogTimeoutError,
    TopicAuthorizationError,
    UnknownTopicOrPartitionError,
)
from streamlog.errors.kept_errors import fresh_copy
from streamlog.pitfalls.clock_skew import check_due_time
from streamlog.runtime import call_all
from streamlog.runtime.hooks import forks
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.record import Record

PAUSE_MS_MAX: Final = 20
QUERY_TIMEOUT_MS: Final = 60_000
PAGE_JOBS: Final = 500
CANCELLED_US: Final = 60_000_000
"""The record of a cancellation is kept this long, so that the mover removes many in one transaction."""


class ScheduleStatus(msgspec.Struct, frozen=True):
    """The number of waiting jobs, how many of them are due, and the earliest due time since the epoch."""

    count: int
    due_count: int
    next_due_ms: int | None


def schedule_of(cluster: ClusterClients, group_id: str) -> Schedule:
    """Return a share group's schedule, without any I/O. A forked child must call this again."""
    forks.notice()
    return component_of(cluster, Schedule, group_id)


class Schedule:
    """The scheduled jobs of one share group. It is thread-safe."""

    def __init__(self, cluster: ClusterClients, group_id: str) -> None:
        self._cluster = cluster
        self._group_id = group_id
        self._name = schedule_name(group_id)
        self._backend = backend_of(cluster)
        self._runtime = self._backend.runtime
        self._process = os.getpid()
        self._writer = Writer(cluster, self._name)
        self._users_lock = self._runtime.lock()
        self._index_lock = self._runtime.lock()
        self._users: set[object] = set()
        self._mover: Mover | None = None
        self._index: Index | None = None
        """A temporary index, for queries while this object has no elected mover."""

    def add(self, topic: str | Handle, value: Any = None, key: Any = None, **options: Any) -> str:
        """Store the result of `new_job`, as `ShareGroup.schedule` does. Return its ID."""
        job_id, job = self.new_job(topic, value, key, **options)
        self._writer.write(self.record_of(key_of(job_id), job))
        self._wake_for(job)
        return job_id

    def new_job(
        self,
        topic: str | Handle,
        value: Any = None,
        key: Any = None,
        *,
        headers: Any = None,
        partition: int | None = None,
        delay: float | str | timedelta | None = None,
        at: datetime | None = None,
        job_id: str | None = None,
        cron: str | None = None,
        timezone: str | tzinfo | None = None,
        every: float | str | timedelta | None = None,
        producer_options: Mapping[str, Any] | None = None,
        ends_with_topic: bool = False,
        skip_if_unfinished: bool = False,
    ) -> tuple[str, Job]:
        """Return the ID and the job for a record that is to be written to `topic` later."""
        check_open(self._cluster)
        self._backend.check_may_write("scheduling a job")
        if sum(when is not None for when in (delay, at, cron, every)) != 1:
            allowed = "exactly one of delay, at, cron and every"
            raise ConfigError(
                f"schedule() takes {allowed}", option="delay", value=repr(delay), allowed=allowed
            )
        recurrence = recurrence_of(cron, timezone, every)
        if job_id is None and recurrence is not None:
            reject_argument(
                "id", job_id, "a name for the periodic job, so that a restart does not add another"
            )
        if skip_if_unfinished is not False and (skip_if_unfinished is not True or recurrence is None):
            reject_argument("skip_if_unfinished", skip_if_unfinished, "False, or True with cron or every")
        job_id = new_id(self._runtime) if job_id is None else job_id
        job_key = key_of(job_id)
        due_us = checked_due_us(wall_us(self._runtime), delay, at, recurrence)
        job = self._writer.job(topic, value, key, headers, partition, producer_options or {})
        if recurrence is not None:
            job = replace(job, skip_if_unfinished=skip_if_unfinished)
            declared = self._read(lambda index: index.entry(job_key).job, None)
            if declared is not None and declared.recurrence == recurrence:
                due_us = declared.due_us or due_us  # the job's progress still applies
        topic_id = self._backend.topic(job.topic).topic_id if ends_with_topic else ""
        if at is not None:
            check_due_time(self._runtime.clock, self._group_id, due_us // 1000)
        return job_id, replace(job, topic_id=topic_id, due_us=due_us, recurrence=recurrence)

    def cancellation(self) -> Job:
        """Return the job that replaces a cancelled one."""
        return Job("", 0, None, None, (), due_us=wall_us(self._runtime) + CANCELLED_US)

    def record_of(self, key: bytes, job: Job) -> Record:
        """Return the record of a job, whose topic then exists."""
        return self._writer.record_of(key, job)

    def note_stored(self, record: Record) -> None:
        """Note that the caller has stored a result of `record_of`."""
        if (job := decoded_job(record.value)) is not None:
            self._wake_for(job)

    def _wake_for(self, job: Job) -> None:
        if (job.due_us or 0) < wall_us(self._runtime) + 1000 * POLL_MS:
            self._wake()

    def look_up(self, key: bytes) -> tuple[int | None, TableRead]:
        """Return the offset of a job if it is waiting, and the condition under which that remains true."""

        def read(index: Index) -> tuple[int | None, TableRead]:
            entry, checkpoint = index.entry(key), index.checkpoint
            epoch = settled_view_of(self._backend.partition(self._name, 0)).leader_epoch
            condition = TableRead(
                self._name, checkpoint.topic_id, 1, [(0, epoch, checkpoint.position)], [key]
            )
            return entry.offset if entry.is_waiting else None, condition

        while (found := self._read(read, None)) is None:
            self.record_of(key, self.cancellation())  # a condition needs the topic
        return found

    def cancel(self, job_id: str) -> bool:
        """Cancel a job, and return whether it was still waiting. `transfer` describes the race with the mover."""
        check_open(self._cluster)
        self._backend.check_may_write("cancelling a job")
        key = key_of(job_id)

        def checkpoint_if_waiting(index: Index) -> Checkpoint | None:
            return index.checkpoint if index.entry(key).is_waiting else None

        if (earlier := self._read(checkpoint_if_waiting, None)) is None:
            return False
        offset = self._writer.write(self.record_of(key, self.cancellation()))
        return self._read(lambda index: index.was_waiting(key, earlier, offset), False)

    def has(self, job_id: str) -> bool:
        """Return whether a job is waiting. Any string may be given."""
        try:
            key = key_of(job_id)
        except ConfigError:
            return False
        return self._read(lambda index: index.entry(key).is_waiting, False)

    def entries(self) -> Iterator[Entry]:
        """Iterate over the waiting jobs, earliest first. Those that are scheduled meanwhile are left out."""

        def page_after(last: Entry | None, index: Index) -> list[Entry]:
            return list(islice(index.waiting(last), PAGE_JOBS))

        end = self._read(lambda index: index.checkpoint.position, 0)
        last = None
        periodic: set[bytes] = set()
        while page := self._read(partial(page_after, last), None):
            yield from [entry for entry in page if entry.offset < end and entry.key not in periodic]
            periodic.update(entry.key for entry in page if entry.job and entry.job.recurrence)
            last = page[-1]

    def start(self) -> Callable[[], None]:
        """Move due jobs in the background, until every caller has called the function that it got."""
        check_open(self._cluster)
        self._backend.check_may_write("moving scheduled jobs")
        user = object()
        with self._users_lock:
            self._mover = self._mover or Mover(self._cluster, self._name, self._group_id, self._index_lock)
            self._mover.wake()
            self._users.add(user)
        return partial(self._stop, user)

    def move_due(self, timeout_ms: int) -> None:
        """Wait until every job that is due now is readable in its topic, or was rejected and postponed."""
        clock = self._runtime.clock
        now_us = wall_us(self._runtime)
        deadline_ms = clock.monotonic_ms() + timeout_ms
        pause_ms = 1
        earlier_error = self._mover and self._mover.error
        moved: Summary | None = None

        def summary_if_moved(index: Index) -> Summary | None:
            next_due_us = index.next_due_us()
            return index.checkpoint.summary if next_due_us is None or next_due_us > now_us else None

        self._wake()
        while True:
            error = None if (mover := self._mover) is None else mover.error
            try:
                if moved is None:
                    moved = self._query(summary_if_moved, Summary(), deadline_ms, sees_all=True)
                if moved is not None and not unreadable(self._cluster, moved):
                    return
            except StreamlogError as failure:
                if not is_recoverable(failure):
                    raise
                error = error or failure
            if error is not None and error is not earlier_error and not is_recoverable(error):
                raise fresh_copy(error)
            if clock.monotonic_ms() >= deadline_ms:
                raise StreamlogTimeoutError(
                    f"the due jobs of share group {self._group_id!r} were not enqueued within {timeout_ms} ms: "
                    f"{error or 'a partition is unavailable or has an open transaction, or many jobs are due'}"
                )
            self._runtime.waiter().wait(pause_ms)
            pause_ms = min(2 * pause_ms, PAUSE_MS_MAX)

    @retried
    def status(self) -> ScheduleStatus:
        """Count the waiting jobs. The first call may read the whole topic, and later ones read the changes."""

        def status_of(index: Index) -> ScheduleStatus:
            next_due_us = index.next_due_us()
            next_due_ms = None if next_due_us is None else next_due_us // 1000
            return ScheduleStatus(
                index.checkpoint.count, index.due_count(wall_us(self._runtime)), next_due_ms
            )

        return self._query(status_of, ScheduleStatus(0, 0, None), self._deadline_ms(), sees_all=False)

    def delete(self) -> None:
        """Delete all waiting jobs and their topic. Idempotent."""
        check_open(self._cluster)
        self._backend.check_may_write("deleting scheduled jobs")
        if find_topic(self._cluster, self._name) is None:
            return
        fencing_producer(self._cluster, self._name).close()
        with suppress(UnknownTopicOrPartitionError):
            self._cluster.delete_topic(self._name)
        if not is_remote(self._cluster):  # a running mover has the store open, and clears it itself
            with suppress(ClusterLockedError), self._cluster.state_store(self._name) as store:
                store.clear()
        self._close_index()
        self._wake()

    def close(self) -> None:
        """Stop the mover and release the index. The cluster calls this when it closes."""
        self._users.clear()
        self._stop(None)
        self._close_index()

    def _deadline_ms(self) -> int:
        return self._runtime.clock.monotonic_ms() + QUERY_TIMEOUT_MS

    @retried
    def _read[ResultT, EmptyT](self, read: Callable[[Index], ResultT], empty: EmptyT) -> ResultT | EmptyT:
        """Query an index that has every earlier change. A read-only cluster cannot wait for a transaction."""
        return self._query(read, empty, self._deadline_ms(), sees_all=is_embedded(self._cluster))

    def _wake(self) -> None:
        if (mover := self._mover) is not None:
            mover.wake()

    def _stop(self, user: object) -> None:
        if os.getpid() != self._process:
            return
        with self._users_lock:
            self._users.discard(user)
            if not self._users and self._mover is not None:
                mover, self._mover = self._mover, None
                call_all([mover.stop])

    def _close_index(self) -> None:
        with self._index_lock:
            index, self._index = self._index, None
            if index is not None:
                index.close()

    def _query[ResultT, EmptyT](
        self, read: Callable[[Index], ResultT], empty: EmptyT, deadline_ms: int, *, sees_all: bool
    ) -> ResultT | EmptyT:
        """Update an index and return `read(index)`, or `empty` if the schedule has no topic.

        With `sees_all`, wait for an open transaction, which hides the jobs that were added after it began.
        """
        offsets: dict[str, int] = {}
        while True:
            check_open(self._cluster)
            image = self._visible_topic()
            if image is None:
                return empty
            if image.topic_id not in offsets:
                view = settled_view_of(self._backend.partition(self._name, 0))
                offsets[image.topic_id] = view.high_watermark if sees_all else view.last_stable_offset
            with self._index_lock:
                index = self._index_for(image.topic_id)
                if index is not None and index.advance(image, offsets[image.topic_id]):
                    return read(index)
            if self._runtime.clock.monotonic_ms() > deadline_ms:
                raise StreamlogTimeoutError(f"reading the scheduled jobs in topic {self._name!r} timed out")
            if index is None or not index.is_reading:
                self._runtime.waiter().wait(2)

    def _visible_topic(self) -> TopicImage | None:
        """Look up the topic. Kafka denies access even to a missing one, which must not break a plain queue."""
        try:
            return find_topic(self._cluster, self._name)
        except TopicAuthorizationError:
            if self._mover is not None and self._mover.topic_id is not None:
                raise
            return None

    def _index_for(self, topic_id: str) -> Index | None:
        """Return the mover's index or a temporary one, or None if the mover may be about to open its own."""
        if (mover := self._mover) is not None:
            if mover.topic_id != topic_id and mover.error is None:
                mover.wake()
                return None
            if mover.index is not None:
                return mover.index
        self._index = self._index or Index(self._cluster, self._name, is_of_mover=False)
        return self._index
