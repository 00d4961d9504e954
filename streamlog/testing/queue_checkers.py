"""The invariants of a job queue, checked against what its clients observed.

A job is identified by its value. Times are those of any monotonic clock, unless they are named as wall times.
"""

from collections import Counter

from streamlog.testing.checkers import Checker
lazy from streamlog.record import Record


class JobsFinishOnce(Checker):
    """Every job is accepted or dead-lettered, and is not delivered again once its acceptance is confirmed."""

    def __init__(self) -> None:
        self._handled: set[bytes] = set()
        self._confirmed_at: dict[bytes, int] = {}

    def on_delivered(self, job: bytes, requested_at: int) -> None:
        """Check a delivery by the time of its request, because a response can outlast the lock."""
        if requested_at > self._confirmed_at.get(job, requested_at):
            self.fail(f"{job!r} was accepted at {self._confirmed_at[job]} and delivered after {requested_at}")

    def on_handled(self, job: bytes) -> None:
        """Record an acceptance that may or may not have been stored."""
        self._handled.add(job)

    def on_accepted(self, job: bytes, confirmed_at: int) -> None:
        if job in self._confirmed_at:
            self.fail(f"{job!r} was accepted at {self._confirmed_at[job]} and again at {confirmed_at}")
        self._confirmed_at[job] = confirmed_at

    def on_drained(self, jobs: list[Record], letters: list[Record]) -> None:
        """Check the committed jobs and the dead letters of a queue that reports no unfinished jobs."""
        enqueued, dead = {job.value for job in jobs}, {letter.value for letter in letters}
        finished = dead.union(self._handled, self._confirmed_at)
        for values, problem in (
            (enqueued - finished, "neither accepted nor dead-lettered"),
            (finished - enqueued, "delivered, but are not committed records"),
            (dead.intersection(self._confirmed_at), "both accepted and dead-lettered"),
        ):
            if values:
                self.fail(f"{sorted(values)[:10]} were {problem}")


class ScheduledOnce(Checker):
    """A scheduled job is enqueued exactly once, and not before it is due."""

    def __init__(self) -> None:
        self._due_wall_ms: dict[bytes, int] = {}
        self._confirmed: set[bytes] = set()

    def on_scheduling(self, job: bytes, due_wall_ms: int) -> None:
        self._due_wall_ms[job] = due_wall_ms

    def on_scheduled(self, job: bytes) -> None:
        """Record that `schedule` has returned. Otherwise the job is enqueued at most once."""
        self._confirmed.add(job)

    def on_clock_set_back(self, from_wall_ms: int, to_wall_ms: int) -> None:
        """Keep the jobs that were due before the jump due, because they may already be on their way."""
        for job, due_wall_ms in self._due_wall_ms.items():
            if to_wall_ms < due_wall_ms <= from_wall_ms:
                self._due_wall_ms[job] = to_wall_ms

    def on_enqueued(self, job: bytes, wall_ms: int) -> None:
        if wall_ms < self._due_wall_ms.get(job, wall_ms):
            self.fail(f"{job!r} was enqueued {self._due_wall_ms[job] - wall_ms} ms early")

    def on_drained(self, jobs: list[Record]) -> None:
        """Check the committed jobs of a queue that reports no scheduled jobs."""
        for job in jobs:
            self.on_enqueued(job.value, job.timestamp)
        counts = Counter(job.value for job in jobs)
        for value in self._due_wall_ms:
            if counts[value] > 1 or (value in self._confirmed and not counts[value]):
                self.fail(f"{value!r} was enqueued {counts[value]} times")
