"""Recognize a command that commits on a timer, and find when it really finished a backlog.

Such commits, like those of a Kafka client's auto-commit, show the timer and not the work. No request says which
kind a commit is, so the benchmark tests it once, after the first trial:

    commit --one record---------------> commit --pause--one record--------> commit
           |<-------- interval -------->|      |<-------- interval -------->|

Only a timer makes the second record wait less by the length of the pause. A slow handler needs its time again.
"""

from collections.abc import Callable, Sequence
from itertools import pairwise
from math import inf
from statistics import median
from typing import Final

from streamlog.backends.local.admin import brokers_of
from streamlog.benchmarking.completion import Timeline
from streamlog.benchmarking.faults import written_counts
from streamlog.client.services.internals import internal_producer
from streamlog.client.services.record_sizes import any_size
from streamlog.errors import BenchmarkError
from streamlog.runtime.clock import monotonic_seconds
lazy from streamlog.benchmarking.driver import Load
lazy from streamlog.benchmarking.observers import CommitObserver
lazy from streamlog.client.cluster.cluster import Cluster

INTERVAL_SECONDS_MIN: Final = 0.15
"""A shorter interval cannot be distinguished from the timeout of a poll loop, and counts as part of the work."""
TOLERANCE: Final = 0.1
"""The share of an interval by which a tick may be off, and the share of a trial that an interval may take."""
PAUSE_SHARE: Final = 0.6
REMEDY: Final = (
    "set output to measure up to an output topic, or commit as soon as records are handled (with "
    "enable.auto.commit=false, or with auto.commit.interval.ms=10)"
)


class Activity:
    """The times at which a command has fetched and written records in one trial."""

    def __init__(self, cluster: Cluster, input_topic: str) -> None:
        self._cluster, self._input_topic = cluster, input_topic
        self.fetches, self.writes = Timeline(), Timeline()
        self.before_last_write = self._observed = -inf
        """The last observation that lacked the last write. That write was certainly later."""

    def observe(self) -> None:
        """Record the current counts."""
        fetches = sum(
            listener.readers.fetches_with_records for listener in brokers_of(self._cluster).listeners
        )
        written = written_counts(self._cluster)
        now = monotonic_seconds()
        self.fetches.add(now, fetches)
        if self.writes.add(now, written.total() - written[self._input_topic]):
            self.before_last_write = self._observed
        self._observed = now


class TimerTest:
    """The test for a timer. It sends copies of a finished trial's last record."""

    def __init__(
        self,
        cluster: Cluster,
        load: Load,
        observer: CommitObserver,
        activity: Activity,
        observe_until: Callable[[Callable[[], bool]], None],
    ) -> None:
        self._cluster, self._load, self._observer = cluster, load, observer
        self._activity, self._observe_until = activity, observe_until
        self._partition = max(range(len(load.numbers)), key=lambda number: load.numbers[number][-1:])
        self.writes_when_idle = False
        """Whether the command wrote while it had no input. Its last write then does not mark the end of its work."""

    def run(self, started: float, timeout: float) -> float | None:
        """Return the timer's interval in seconds, or None if the commits follow the work.

        Args:
            started: The time at which the trial's measured records began.
            timeout: The longest wait for a commit.
        """
        times = self._observer.times()
        finished = {times[number] for number in self._load.numbers[self._partition]}
        commits = sorted(time for time in finished if time > started)
        # A timer has ticked at least this often. A command that commits every N records never commits the copy.
        longest = max(later - earlier for earlier, later in pairwise([started, *commits])) if commits else 0
        has_warmed_up = len(commits) < len(finished)
        limit = 2 * longest + INTERVAL_SECONDS_MIN if has_warmed_up else timeout
        # The first copy only finds the next tick, since the trial's last commit is some time ago.
        if (tick := self._send_one(limit)) == inf or (first := self._send_one(limit)) == inf:
            return None
        interval = first - tick
        if interval < INTERVAL_SECONDS_MIN or not is_on_tick(tick - max(finished), interval):
            return None
        if not may_be_timer(interval, [started, *commits, tick, first], self._activity.writes.times):
            return None
        self._observe_until(lambda: monotonic_seconds() > first + PAUSE_SHARE * interval)
        self.writes_when_idle = self._activity.writes.times[-1] > first + TOLERANCE * interval
        return interval if is_on_tick(self._send_one(2 * interval) - first, interval) else None

    def _send_one(self, limit: float) -> float:
        """Send a record, and return when it was finished, or infinity if that takes more than `limit` seconds."""
        cluster, record = self._cluster, self._load.records[self._load.numbers[self._partition][-1]]
        with internal_producer(cluster, linger_ms=0, **any_size(cluster)) as producer:
            sent = producer.send(
                self._load.topic, record.value, record.key, headers=record.headers, partition=self._partition
            )
            end = sent.result().offset + 1
        deadline = monotonic_seconds() + limit

        def finished() -> float:
            return self._observer.finished(self._partition, end)

        self._observe_until(lambda: finished() < inf or monotonic_seconds() > deadline)
        return finished()


def may_be_timer(interval: float, commits: Sequence[float], writes: Sequence[float]) -> bool:
    """Return whether the times of a command's commits and writes are consistent with a timer of an interval.

    A loop that collects records for a fixed time has ticks too. But it commits sooner once its batches are full,
    and it writes only just before each commit. `commits` begins with the start of the trial.
    """
    spans = list(pairwise(commits))
    if median(end - start for start, end in spans[1:]) < (1 - 2 * TOLERANCE) * interval:
        return False
    for start, end in reversed(spans):
        if (write := next((time for time in writes if start < time <= end), None)) is not None:
            return end - write > interval / 2
    return True


def is_on_tick(seconds: float, interval: float) -> bool:
    """Return whether a commit came an integral number of intervals after the previous one."""
    return seconds < inf and abs(seconds / interval - round(seconds / interval)) <= TOLERANCE


def backlog_end(interval: float, committed: float, fetched: float, written: float) -> float:
    """Return when a command that commits on a timer finished a backlog. Raises BenchmarkError if that is unknown.

    Times are in seconds since the backlog began.

    Args:
        interval: The seconds between its commits.
        committed: The time of its last commit.
        fetched: The time of its last fetch.
        written: The time of the last write that the backlog has caused, or minus infinity.
    """
    # An earlier tick that left records uncommitted proves that the command was still working then.
    if written >= max(fetched, committed - (1 + TOLERANCE) * interval):
        return written
    if interval <= TOLERANCE * committed:
        return committed
    raise BenchmarkError(
        f"cannot observe when the command finished the backlog: it commits on a timer, every {interval:.2g} s, and "
        f"no write marks the end of its work; use a backlog that takes {interval / TOLERANCE:.0f} s, {REMEDY}"
    )


def unobserved_latency(interval: float) -> BenchmarkError:
    """Return the error for a trial that needs the time of each record."""
    return BenchmarkError(
        f"cannot observe when the command finishes each record: it commits on a timer, every {interval:.2g} s. "
        f"Measure a backlog without a fault, {REMEDY}"
    )
