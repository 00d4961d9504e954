"""The `ShareConsumer` class, which polls and acknowledges single jobs."""

from collections.abc import Callable, Iterable, Iterator
from datetime import timedelta
from typing import Final, Generic, Self

from streamlog.client.consuming.polled_list import PolledList
from streamlog.client.groups.error_policy import delay_ms_of, reject_argument
from streamlog.client.queues.engine import ShareEngine, describe_job, place_of
from streamlog.client.queues.job import Job
from streamlog.client.timeouts import milliseconds
from streamlog.core.share.share_events import ACCEPT, REJECT, RELEASE, RENEW, RETURN
from streamlog.errors import DeserializationError, IllegalStateError, InvalidRecordStateError, StreamlogError
from streamlog.errors.wording import plural
from streamlog.record import K_co, V_co
from streamlog.runtime import call_all
from streamlog.runtime.hooks.pollers import caller_id
lazy from streamlog.client.queues.backend import Place
lazy from streamlog.config.durations import Seconds

type HeldJobs = dict[tuple[str, int, int], tuple[Job, Job]]
"""By topic, partition and offset, each job as the application got it and as it is stored."""
OUTCOMES: Final = {"accept": ACCEPT, "release": RELEASE, "reject": REJECT, "renew": RENEW}
WAIT_MS: Final = 1_000


class ShareConsumer(Generic[K_co, V_co]):
    """A member of a share group, which holds a lock on each job until it acknowledges the job.

    Get one from `ShareGroup.consumer`, and use it in one thread at a time.

    Attributes:
        config (ShareConsumerConfig): The consumer's options.

    Example:
        ```python
        with cluster.share_group("mailers", ["emails"]).consumer(acknowledgement_mode="explicit") as consumer:
            for job in consumer.poll(timeout=1.0):
                consumer.acknowledge(job, "accept")
        ```
    """

    def __init__(self, engine: ShareEngine, on_close: list[Callable[[], None]]) -> None:
        self.config = engine.config
        self._engine = engine
        self._on_close = on_close
        self._delivered: HeldJobs = {}
        """The jobs that the application has not acknowledged."""
        self._renewed: HeldJobs = {}
        self._last_polled: PolledList[Job] = PolledList()
        self._current: Job | None = None
        """The job that an iterator has yielded. Only that iterator may accept it implicitly."""

    def __repr__(self) -> str:
        return f"<ShareConsumer of {self._engine.group_id!r}{' closed' if self.closed else ''}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, exception: BaseException | None, traceback: object) -> None:
        try:
            self.close()
        except StreamlogError as error:
            if exception is None:
                raise
            self._engine.log.warn("failures", "closing a consumer failed: %s", error)

    @property
    def closed(self) -> bool:
        """Whether the consumer has been closed."""
        return self._engine.closed

    @property
    def at_end(self) -> bool:
        """Whether `stop_at_end` is set, and the last poll found that the group has finished its jobs."""
        return self._engine.membership.at_end

    def poll(self, timeout: Seconds = 1.0, max_records: int | None = None) -> list[Job[K_co, V_co]]:
        """Lock and return the next jobs. In implicit mode, first accept those of the previous poll.

        If the calling thread or task has left its loop over the previous list early, the job at which it did so is
        released. The jobs that the loop did not reach return to the queue without using an attempt.

        Args:
            timeout: Maximum time to wait for the first job, in seconds.
            max_records: The maximum number of jobs to return. Defaults to `max_poll_records`.

        Returns:
            The jobs. The list is empty if the timeout expires or `wakeup()` is called.

        Raises:
            IllegalStateError: The mode is explicit, and a job of the previous poll is not acknowledged.
            InvalidRecordStateError: An implicit acknowledgement came too late.
            DeserializationError: The next job cannot be deserialized. It is released.
        """
        timeout_ms = milliseconds("poll", timeout, WAIT_MS)
        if max_records is not None and (type(max_records) is not int or max_records < 1):
            reject_argument("max_records", max_records, "an integer >= 1")
        count = max_records or self.config.max_poll_records
        self._leave_loop()
        self._finish_delivered()
        self._engine.fetch(timeout_ms, count)
        jobs = self._last_polled = PolledList()
        while len(jobs) < count and (job := self._next(may_raise=not jobs)) is not None:
            jobs.append(job)
        jobs.owner = caller_id()
        return jobs

    def __iter__(self) -> Iterator[Job[K_co, V_co]]:
        """Yield jobs until `wakeup()` is called or, with `stop_at_end`, until the group has finished its jobs.

        In implicit mode, asking for the next job accepts the previous one. If the loop ends early, by an
        exception or by `break`, its current job is released unless it was acknowledged.
        """
        self._leave_loop()
        while (job := self._advance()) is not None:
            try:
                yield job
            except GeneratorExit:
                if self._current is job:
                    self._leave_loop()
                raise

    def _advance(self) -> Job | None:
        """Finish a loop's current job, and wait for its next one."""
        engine = self._engine
        self._finish_delivered()
        self._current = None
        if engine.take_wakeup():
            engine.return_fetched()
            engine.exchange()
            return None
        while (job := self._next(may_raise=True)) is None:
            if not engine.fetch(WAIT_MS, engine.paced_size()) or (self.at_end and not engine.fetched):
                return None
        self._current = job
        return job

    def _leave_loop(self) -> None:
        engine, job, self._current = self._engine, self._current, None
        if job is None or engine.closed or engine.is_foreign:
            return
        self._release_abandoned([job])
        engine.return_fetched()
        try:
            engine.exchange()
        except StreamlogError as error:  # a generator's finalizer cannot raise
            engine.log.warn("failures", "jobs may be delivered again: %s", error)

    def _release_abandoned(self, jobs: list[Job]) -> None:
        for job in jobs:
            if (held := self._delivered.pop(place_of(job), None)) is not None:
                self._engine.finish(held[1], RELEASE)
                message = "%s is released, because its loop ended early"
                self._engine.log.warn("released jobs", message, describe_job(job))

    def _next(self, *, may_raise: bool) -> Job | None:
        engine = self._engine
        if (stored := engine.take()) is None:
            return None
        try:
            job = engine.deserialized(stored)
        except StreamlogError as error:
            if may_raise and isinstance(error, DeserializationError):
                engine.finish(stored, RELEASE, 0, error)
                engine.exchange()
            else:
                engine.fetched.appendleft(stored)
            if may_raise:
                raise
            return None
        self._delivered[place_of(job)] = job, stored
        return job

    def _finish_delivered(self) -> None:
        """Finish the jobs that the application has had, before it gets more."""
        self._engine.check_open()
        polled = self._last_polled
        unread = self._unread() if polled and not polled.has_running_loop else set()
        if len(self._delivered) > len(unread) and self.config.acknowledgement_mode == "explicit":
            raise IllegalStateError(
                f"the previous poll left {plural(len(self._delivered) - len(unread), 'job')} unacknowledged; with "
                "acknowledgement_mode='explicit', call acknowledge() for every job before polling again"
            )
        if polled:
            self._release_abandoned(polled.abandoned())
            self._return_unread(unread)
        self._accept_delivered(set())

    def _unread(self) -> set[Place]:
        """Return the unacknowledged jobs that a loop over the last poll's list has not reached."""
        return self._delivered.keys() & map(place_of, self._last_polled.unread())

    def _return_unread(self, unread: set[Place]) -> None:
        for place in sorted(unread):
            self._engine.finish(self._delivered.pop(place)[1], RETURN)
        self._last_polled.detach()
        self._last_polled = PolledList()

    def _accept_delivered(self, kept: set[Place]) -> None:
        delivered = self._delivered
        self._delivered = {place: delivered.pop(place) for place in kept}
        for _, stored in delivered.values():
            self._engine.finish(stored, ACCEPT)
        if self._engine.is_overdue:  # other consumers may be idle, and the locks may even have expired
            self._engine.return_fetched()

    def acknowledge(
        self,
        job: Job | Iterable[Job],
        outcome: str = "accept",
        *,
        delay: float | str | timedelta | None = None,
    ) -> None:
        """Report the outcome of a job, and wait until it is stored.

        Args:
            job: A job, or several, which is faster than one call for each.
            outcome: `"accept"` finishes the job. `"release"` makes it available for another attempt. `"reject"`
                fails the job. `"renew"` restarts its lock, and the job must be acknowledged again later.
            delay: With `"release"`, the time until the next attempt, as seconds, a `timedelta` or a string
                such as `"2s"`.

        Raises:
            InvalidRecordStateError: The consumer no longer holds a job. Nothing is changed in its partition.
            ConfigError: An argument is invalid.
        """
        jobs = list(job) if isinstance(job, Iterable) else [job]
        if not all(isinstance(given, Job) for given in jobs):
            reject_argument("job", job, "a job from poll(), or several")
        if not isinstance(outcome, str) or outcome not in OUTCOMES:
            reject_argument("outcome", outcome, "'accept', 'release', 'reject' or 'renew'")
        if delay is not None and outcome != "release":
            reject_argument("delay", delay, "None, unless the outcome is 'release'")
        delay_ms, engine = 0 if delay is None else delay_ms_of(delay, "delay"), self._engine
        engine.check_open()
        stays_implicit = outcome == "renew" and self.config.acknowledgement_mode == "implicit"
        places = {place_of(given): self._held(given) for given in jobs}
        if outcome == "renew":
            engine.return_fetched()
        try:
            engine.exchange()  # so that a late outcome does not take the earlier implicit ones with it
        finally:  # otherwise the next poll would accept a job whose release has failed
            self._queue(places, OUTCOMES[outcome], delay_ms, stays_implicit)
        engine.exchange()
        if outcome == "renew" and not stays_implicit:
            self._renewed |= places

    def _queue(self, jobs: HeldJobs, outcome: int, delay_ms: int, stays_implicit: bool) -> None:
        for place, (_, stored) in jobs.items():
            self._engine.finish(stored, outcome, delay_ms)
            self._renewed.pop(place, None)
            if not stays_implicit:
                self._delivered.pop(place, None)

    def _held(self, job: Job) -> tuple[Job, Job]:
        """Return a job with its stored form. Raise if this consumer holds a later delivery of its offset."""
        place = place_of(job)
        held = self._delivered.get(place)
        if held is None and place not in map(place_of, self._engine.fetched):
            held = self._renewed.get(place, (job, job))
        if held is None or not (held[0] is job or held[0] == job):
            raise InvalidRecordStateError(
                f"the acknowledgement of {describe_job(job)} is too late: its offset has been delivered again",
                topic=job.topic,
                partition=job.partition,
                offset=job.offset,
            )
        return held

    def commit(self) -> None:
        """In implicit mode, accept the jobs that were delivered, and wait until that is stored.

        The current job of a loop is not accepted, because the loop's body may have failed. Neither are the jobs
        that a loop over a poll's list has not reached, or at which it was left.

        Raises:
            InvalidRecordStateError: The consumer no longer holds a job.
        """
        if self.config.acknowledgement_mode == "implicit" and self._current is None:
            self._engine.check_open()
            self._release_abandoned(self._last_polled.abandoned())
            self._accept_delivered(self._unread())
        self._engine.exchange()

    def wakeup(self) -> None:
        """End a loop, or the current or next wait for jobs. Any thread may call this."""
        self._engine.wakeup()

    def close(self) -> None:
        """Release the jobs that are not acknowledged, and leave the group. This method is idempotent."""
        steps, self._on_close = self._on_close, []
        call_all([self._leave_loop, self._release_delivered, self._engine.close, *steps])

    def _release_delivered(self) -> None:
        """Release the jobs here rather than by leaving, so that this consumer writes their dead letters."""
        self._return_unread(self._unread())
        engine, jobs = self._engine, [job for job, _ in (self._renewed | self._delivered).values()]
        if jobs and not (engine.closed or engine.is_foreign):
            engine.log.warn("released jobs", "closing releases %s", plural(len(jobs), "unacknowledged job"))
            try:
                self.acknowledge(jobs, "release")
            except InvalidRecordStateError:
                pass  # their locks have expired, with the same effect


def share_engine_of(consumer: ShareConsumer) -> ShareEngine:
    """Return a consumer's engine."""
    return consumer._engine


def current_job(consumer: ShareConsumer) -> Job | None:
    """Return the job that a loop is handling."""
    return consumer._current


def advance_loop(consumer: ShareConsumer, is_first: bool) -> Job | None:
    """Make one step of an `async for`."""
    if is_first:
        consumer._leave_loop()
    return consumer._advance()


def leave_loop(consumer: ShareConsumer, job: Job | None) -> None:
    """Release the job of an `async for` that has ended, unless the consumer has moved past it."""
    if consumer._current is job:
        consumer._leave_loop()


def put_back(consumer: ShareConsumer, jobs: list[Job]) -> None:
    """Return the jobs of a cancelled asyncio call to the group, without counting an attempt."""
    consumer._current = None
    for job in jobs:
        del consumer._delivered[place_of(job)]
        consumer._engine.finish(job, RETURN)
    consumer._engine.return_fetched()
    consumer._engine.exchange()
