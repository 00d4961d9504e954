"""The worker that drains a queue. A coordinator delivers in any order, so it locks all due jobs and sorts them."""

from collections import Counter
from contextlib import ExitStack, nullcontext, suppress
from heapq import heappop, heappush
from typing import Any, Final

from streamlog.backends.local.share_membership import LocalShareMembership
from streamlog.client.groups.error_policy import ErrorPolicy, Reject, Retry
from streamlog.client.queues.engine import describe_job, place_of
from streamlog.client.queues.share_consumer import share_engine_of
from streamlog.client.queues.share_group import prepare_run, unfinished_status
from streamlog.client.queues.worker import LockKeeper, QueueWorker
from streamlog.client.scheduling.schedule import schedule_of
from streamlog.client.services.internals import is_remote, runtime_of
from streamlog.core.share.share_events import RELEASE, RETURN
from streamlog.errors import InvalidRecordStateError, StreamlogError
from streamlog.testing.drain_run import POLL_MS, DrainRun
from streamlog.testing.observing import observing
from streamlog.testing.replication import wait_for_followers
from streamlog.testing.write_order import Rank
lazy from streamlog.client.handles import Handle
lazy from streamlog.client.queues.job import Job
lazy from streamlog.client.queues.share_group import ShareGroup

FETCH_JOBS_MAX: Final = 100_000
STRAGGLER_POLLS: Final = 5
"""A round that has some jobs waits this often for the others that are reported as waiting."""


class QueueDrainPolicy(ErrorPolicy):
    """With "raise", ends the run for any error that is not deliberate, unless the call itself names dead letters.

    The queue's own dead letters do not count, because they would hide a failed assertion in the handler.
    """

    def __init__(self, on_error: Any, retries: int, dead_letters: str | Handle | None) -> None:
        super().__init__(on_error, retries, dead_letters=dead_letters)
        self._raises = on_error == "raise" and dead_letters is None

    def stops(self, error: Exception) -> bool:
        return not isinstance(error, (Retry, Reject)) if self._raises else super().stops(error)


class QueueDrain(QueueWorker):
    """The only worker of a drain. It is a member of the group until `stack` is closed."""

    _run: DrainRun

    def __init__(self, run: DrainRun, queue: ShareGroup, stack: ExitStack) -> None:
        self._queue = queue
        self._is_remote = is_remote(run.cluster)
        self._held: dict[tuple[str, int, int], Job] = {}
        self._ranks: list[Rank] = []
        """A heap with the rank of each held job."""
        self._left_in_full: Counter[tuple[str, int]] = Counter()
        """The number of held jobs in each partition that has reached its limit of locks."""
        self._retried: tuple[str, int, int] | None = None
        # The group's own `stop_at_end` would hide the jobs that the handler adds.
        member = stack.enter_context(
            prepare_run(queue, run.policy, {"stop_at_end": False}, is_endless=True)()
        )
        keeper = LockKeeper(runtime_of(run.cluster))
        super().__init__(run, run.handler, share_engine_of(member), keeper, nullcontext())
        if isinstance(self._engine.membership, LocalShareMembership):
            # Otherwise a new job could take the only free lock of a partition from the job that is retried.
            self._engine.membership.retries_first = True
        stack.callback(self._return_held)
        stack.callback(keeper.stop)

    async def _attempt(self, stored: Job) -> tuple[int, int, Exception | None, BaseException | None]:
        if place_of(stored) != self._retried and (
            excess := self._run.count_job("queue", describe_job(stored))
        ):
            return RETURN, 0, None, excess
        attempt = await super()._attempt(stored)
        self._retried = place_of(stored) if attempt[0] == RELEASE else None
        return attempt

    def keep_locks(self) -> None:
        """Renew the locks, but keep the jobs that have not started."""
        now_us = self._run.clock.monotonic_us()
        if (
            now_us - self._renewed_us
            >= 1_000 * self._engine.membership.group_config.record_lock_duration_ms // 3
        ):
            with suppress(StreamlogError):  # the next outcome shows whether the locks were lost
                self._engine.exchange(renews=True)
                self._renewed_us = now_us

    def _fetch(self, timeout_ms: int, records_max: int) -> None:
        """Store a job's outcome. `_await_jobs` chooses the next one."""
        try:
            self._engine.exchange()
        except InvalidRecordStateError as error:
            self._run.log.warn("late acknowledgements", "jobs may be handled again: %s", error)
            self._return_held()  # their locks have ended too, as after a failover
        self.keep_locks()

    async def _await_jobs(self) -> None:
        await self._call(self._choose_or_stop)

    def _choose_or_stop(self) -> None:
        if self._retried is not None or 0 in self._left_in_full.values():
            self._lock_jobs(0)
        if not self._ranks or not self._run.order.has_started(self._ranks[0]):
            self._start_round()
        if not self._ranks:
            self._run.stop()
            return
        job = self._held.pop(heappop(self._ranks).place)
        if (job.topic, job.partition) in self._left_in_full:
            self._left_in_full[job.topic, job.partition] -= 1
        self._engine.fetched.append(job)

    def _start_round(self) -> None:
        """Lock the jobs that are due, wherever they are on their way to the queue."""
        run = self._run
        timeout_ms = self._engine.config.default_api_timeout_ms
        run.flush_producers()
        schedule_of(run.cluster, self.group_id).move_due(timeout_ms)
        wait_for_followers(run.cluster, self._queue.topics)
        run.order.start_round()
        for polls in range(1 + timeout_ms // POLL_MS):
            self._lock_jobs(POLL_MS if polls else 0)
            with observing():
                if run.is_stopping or self._has_due_jobs(polls):
                    return
        raise AssertionError(
            f"queue {self.group_id!r} has waiting jobs, but delivered none in {timeout_ms} ms"
        )

    def _has_due_jobs(self, polls: int) -> bool:
        """Return whether this worker holds all the jobs that it can get now."""
        if self._held and (self._is_remote or self._left_in_full or polls >= STRAGGLER_POLLS):
            return True
        if not unfinished_status(self._queue).waiting:
            return True
        if not (polls and self._run.blocked_topics()):
            return False
        if not self._held:
            self._run.warn_if_blocked("share group")
        return True

    def _lock_jobs(self, timeout_ms: int) -> None:
        engine = self._engine
        jobs: list[Job] = []
        engine.exchange()  # a fetch together with outcomes could use outdated end offsets
        engine.fetch(timeout_ms, 1 if self._is_remote else FETCH_JOBS_MAX)  # Kafka cannot renew locks
        while engine.fetched:
            jobs += engine.fetched
            engine.fetched.clear()
            if not self._is_remote:
                engine.fetch(0, FETCH_JOBS_MAX)
        self._run.recorder.add_missed(engine.missed)
        engine.missed = 0
        jobs.sort(key=place_of)
        for job, rank in zip(jobs, self._run.order.ranks(jobs), strict=True):
            if rank.place not in self._held:
                heappush(self._ranks, Rank(-1, place=rank.place) if rank.place == self._retried else rank)
            self._held[rank.place] = job
        if 0 in self._left_in_full.values() or any(place_of(job) != self._retried for job in jobs):
            self._count_full_partitions()

    def _count_full_partitions(self) -> None:
        locks_max = self._engine.membership.group_config.partition_max_record_locks
        counts = Counter(place[:2] for place in self._held)
        self._left_in_full = Counter({tp: count for tp, count in counts.items() if count >= locks_max})

    def _return_held(self) -> None:
        for place in sorted(self._held):
            self._engine.finish(self._held.pop(place), RETURN)
        self._ranks.clear()
        self._left_in_full.clear()
