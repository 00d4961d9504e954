"""The metrics that `cluster.metrics()` reports for running applications, under Kafka Streams' names.

Recording a batch takes a few additions and a sample of its timestamps. Everything else is computed when the
metrics are read.

Unlike in Kafka Streams, an application is one thread, whose `thread-id` is the application's name, and task
metrics are aggregated over all its tasks. Rates are not lowered during the first 30 seconds.

Source: Kafka's ThreadMetrics and TaskMetrics; KIP-444, KIP-869.
"""

from collections import deque
from collections.abc import Collection, Iterator
from typing import Final

from streamlog.client.services.internals import backend_of
from streamlog.metrics import RESERVOIR_VALUES_MAX, MetricsRegistry, Reading, WindowedRate, full_name, mean_of
from streamlog.streams.rows.batch import running_max
from streamlog.streams.running.profiler import Profile
lazy from streamlog.streams.running.engine import Engine
lazy from streamlog.streams.tasks.intake import TakenRecords

THREAD: Final = "kafka.streams:type=stream-thread-metrics"
TASK: Final = "kafka.streams:type=stream-task-metrics"
LATENESS_RECORDS: Final = 100
"""The number of records per partition and batch whose lateness is measured."""


class EngineMetrics:
    """The metrics and the profile of one engine. Only the engine's thread updates them."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._registry: MetricsRegistry = backend_of(engine.cluster).metrics
        now_ms = engine.clock.monotonic_ms()
        self.profile = Profile(engine)
        self._rates = {
            name: WindowedRate(now_ms, is_padded=False) for name in ("process", "commit", "dropped-records")
        }
        self._records = self._batches = 0
        self._times: deque[tuple[float, float]] = deque(maxlen=RESERVOIR_VALUES_MAX)
        """The processing time and commit time of each recent batch, in ms."""
        self._lateness: deque[tuple[float, int]] = deque(maxlen=RESERVOIR_VALUES_MAX)
        """The mean and maximum lateness in each partition of each recent batch, in ms."""
        self._registry.collect(self.read)

    def stepped(self, taken: Collection[TakenRecords], work_us: int, commit_us: int) -> None:
        """Record a committed batch."""
        self.profile.commit(taken, work_us, commit_us)
        self._batches += 1
        self._times.append((work_us / 1_000, commit_us / 1_000))
        for some in taken:
            self._records += len(some.columns)
            times = (some.columns.timestamps or [])[-LATENESS_RECORDS:]
            if len(times) > 1:
                late = [latest - time for latest, time in zip(running_max(times), times, strict=True)]
                self._lateness.append((sum(late) / len(late), max(late)))
            else:
                self._lateness.append((0.0, 0))

    def close(self) -> None:
        """Unregister the metrics and finish the profile."""
        self._registry.forget(self.read)
        self.profile.close()

    def read(self, now_ms: int) -> Iterator[Reading]:
        """Yield the thread metrics and the task metrics."""
        engine = self._engine
        tags = {"thread-id": engine.program.name}
        work, commits = [time for time, _ in list(self._times)], [other for _, other in list(self._times)]
        lateness = list(self._lateness)
        dropped = sum(self.profile.faults())
        restoring = engine.restoring
        folds = [] if restoring is None else list(restoring.folds.values())
        yield (
            full_name(THREAD, tags),
            {
                "process-total": self._records,
                "process-rate": self._rates["process"].read(self._records, now_ms),
                "process-latency-avg": mean_of(work),
                "process-latency-max": max(work, default=0.0),
                "commit-total": self._batches,
                "commit-rate": self._rates["commit"].read(self._batches, now_ms),
                "commit-latency-avg": mean_of(commits),
                "commit-latency-max": max(commits, default=0.0),
            },
        )
        yield (
            full_name(TASK, tags),
            {
                "dropped-records-total": dropped,
                "dropped-records-rate": self._rates["dropped-records"].read(dropped, now_ms),
                "record-lateness-avg": mean_of([mean for mean, _ in lateness]),
                "record-lateness-max": max([most for _, most in lateness], default=0),
                "restore-remaining-records-total": sum(
                    [max(0, fold.until_offset - fold.next_offset) for fold in folds]
                ),
            },
        )
