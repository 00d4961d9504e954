"""Collect the figures of a `Report`.

    committed batches --Recorder--> Measurements --combine (for several processes)--> Report

Invariants:
 1. The cost is per batch, not per record: only a sample of each batch's timestamps is read. The exception
    is the duration of each call of a handler, because a sample would miss the slow calls.
 2. Memory use does not depend on the length of the run.
"""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from math import ceil, expm1, log
from operator import sub
from typing import Final

import msgspec

from streamlog.client.report import Latency, Report, StepReport, StoreReport
from streamlog.runtime import new_reentrant_lock
lazy from streamlog.record import Record
lazy from streamlog.runtime.clock import Clock

SAMPLE_RECORDS: Final = 64
"""The maximum number of timestamps sampled from a poll, or from one partition of a batch."""
BUCKETS_PER_LOG: Final = 50
"""Makes each bucket 2% wider than the previous one, so 1,600 buckets cover a microsecond to two years."""


class Distribution(msgspec.Struct):
    """A histogram of durations with logarithmic buckets."""

    weights: dict[int, float] = {}
    max_us: int = 0

    def add(self, us: int, weight: float) -> None:
        """Add a duration that represents `weight` events."""
        bucket, weights = int(log(us + 1) * BUCKETS_PER_LOG), self.weights
        weights[bucket] = weights.get(bucket, 0) + weight
        if us > self.max_us:
            self.max_us = us

    def add_all(self, durations_ns: Iterable[int]) -> None:
        """Add durations in nanoseconds, with one update for each bucket."""
        ordered, start = sorted(durations_ns), 0
        while start < len(ordered):
            bucket = int(log(ordered[start] // 1_000 + 1) * BUCKETS_PER_LOG)
            end = bisect_left(ordered, ceil(expm1((bucket + 1) / BUCKETS_PER_LOG)) * 1_000, start + 1)
            self.add(ordered[end - 1] // 1_000, end - start)
            start = end

    def include(self, other: Distribution) -> None:
        """Add all durations of another histogram."""
        for bucket, weight in other.weights.items():
            self.weights[bucket] = self.weights.get(bucket, 0) + weight
        self.max_us = max(self.max_us, other.max_us)

    def latency(self) -> Latency | None:
        """Return the percentiles, or None if the histogram is empty."""
        if not self.weights:
            return None
        total = sum(self.weights.values())
        p50, p95, p99 = (self._percentile_ms(total * share) for share in (0.5, 0.95, 0.99))
        return Latency(round(total), p50, p95, p99, self.max_us / 1_000)

    def _percentile_ms(self, rank: float) -> float:
        for bucket in sorted(self.weights):
            rank -= self.weights[bucket]
            if rank <= 0:
                break
        return min(round(expm1((bucket + 0.5) / BUCKETS_PER_LOG)), self.max_us) / 1_000


class Measurements(msgspec.Struct, kw_only=True):
    """The raw figures of a run. Unlike reports, they can be combined across processes."""

    name: str
    started_us: int
    """The wall-clock time at which the run started."""
    elapsed_us: int = 0
    records: int = 0
    batches: int = 0
    processing_us: int = 0
    commit_us: int = 0
    end_to_end: Distribution = msgspec.field(default_factory=Distribution)
    processing: Distribution = msgspec.field(default_factory=Distribution)
    commits: Distribution = msgspec.field(default_factory=Distribution)
    handler: Distribution = msgspec.field(default_factory=Distribution)
    skipped: int = 0
    missed: int = 0
    late: int | None = None
    dropped: int | None = None
    reached_end: bool | None = None
    steps: list[StepReport] = []
    stores: dict[str, dict[int, StoreReport]] = {}
    """The size of each store, by partition."""

    def report(self) -> Report:
        """Summarize the measurements."""
        seconds = self.elapsed_us / 1e6
        return Report(
            name=self.name,
            records=self.records,
            seconds=seconds,
            records_per_second=self.records / seconds if seconds else None,
            batches=self.batches,
            processing_seconds=self.processing_us / 1e6,
            commit_seconds=self.commit_us / 1e6,
            end_to_end_latency=self.end_to_end.latency(),
            processing_latency=self.processing.latency(),
            commit_latency=self.commits.latency(),
            handler_latency=self.handler.latency(),
            skipped=self.skipped,
            missed=self.missed,
            reached_end=self.reached_end,
            late=self.late,
            dropped=self.dropped,
            steps=tuple(self.steps),
            stores=tuple(
                StoreReport(
                    name,
                    total_of(part.entries for part in parts.values()),
                    total_of(part.estimated_bytes for part in parts.values()),
                )
                for name, parts in self.stores.items()
            ),
        )


def combine(parts: Sequence[Measurements]) -> Measurements:
    """Combine the measurements of one or more processes that ran the same program.

    A partition can move between processes, so its state is taken from its owner that finished last.
    """
    parts = sorted(parts, key=lambda part: part.started_us + part.elapsed_us)
    last, started_us = parts[-1], min(part.started_us for part in parts)
    whole = Measurements(
        name=last.name,
        started_us=started_us,
        elapsed_us=last.started_us + last.elapsed_us - started_us,
        reached_end=last.reached_end,
        late=total_of(part.late for part in parts),
        dropped=total_of(part.dropped for part in parts),
    )
    # The program's file may have been edited before a worker was restarted.
    names = [step.name for step in last.steps]
    comparable = [part.steps for part in parts if [step.name for step in part.steps] == names]
    for same in zip(*comparable, strict=True):
        records_in, records_out = (
            sum(step.records_in for step in same),
            total_of(step.records_out for step in same),
        )
        whole.steps.append(
            StepReport(same[0].name, records_in, records_out, sum(step.seconds for step in same))
        )
    for part in parts:
        whole.records += part.records
        whole.batches += part.batches
        whole.processing_us += part.processing_us
        whole.commit_us += part.commit_us
        whole.skipped += part.skipped
        whole.missed += part.missed
        whole.end_to_end.include(part.end_to_end)
        whole.processing.include(part.processing)
        whole.commits.include(part.commits)
        whole.handler.include(part.handler)
        for name, partitions in part.stores.items():
            whole.stores.setdefault(name, {}).update(partitions)
    return whole


def total_of(counts: Iterable[int | None]) -> int | None:
    """Return the sum, or None if any count is unknown."""
    total = 0
    for count in counts:
        if count is None:
            return None
        total += count
    return total


class Recorder:
    """Records the committed batches of a run, which starts when the recorder is created.

    Callers hold `lock` while they add to the measurements or copy them.
    """

    def __init__(self, name: str, clock: Clock) -> None:
        self.clock = clock
        self.lock = new_reentrant_lock()
        self.measured = Measurements(name=name, started_us=clock.wall_ns() // 1_000)
        self._started_ms = self.measured.started_us // 1_000
        self._monotonic_start_us = clock.monotonic_us()

    def add_batch(self, size: int, processing_us: int, commit_us: int) -> None:
        """Record the durations of a batch of `size` records."""
        measured = self.measured
        measured.batches += 1
        measured.processing_us += processing_us
        measured.commit_us += commit_us
        measured.commits.add(commit_us, 1)
        if size:
            measured.processing.add(processing_us + commit_us, size)

    def add_timestamps(self, sample: list[int], size: int, now_us: int) -> None:
        """Record the end-to-end latency of `size` records committed at `now_us`, from sampled timestamps.

        A timestamp from before the run or from the future says nothing about the pipeline and is ignored.
        """
        for timestamp in set(sample) if max(sample) >= self._started_ms else ():
            if self._started_ms <= timestamp <= now_us // 1_000:
                weight = sample.count(timestamp) * size / len(sample)
                self.measured.end_to_end.add(now_us - timestamp * 1_000, weight)

    def add_missed(self, count: int) -> None:
        """Record input records that were deleted before they were read."""
        if count:
            with self.lock:
                self.measured.missed += count

    def snapshot(self) -> Measurements:
        """Return a copy of the measurements so far."""
        copy = combine([self.measured])
        copy.elapsed_us = self.clock.monotonic_us() - self._monotonic_start_us
        return copy


class HandlerRecorder(Recorder):
    """Records a run of `ConsumerGroup.run` or `Cluster.process`, in which each poll is a batch."""

    def __init__(self, name: str, clock: Clock, has_output: bool) -> None:
        super().__init__(name, clock)
        self._has_output = has_output
        self._written = 0
        self._final: Report | None = None

    def add_poll(
        self,
        records: Sequence[Record],
        started_us: int,
        handled_us: int,
        skipped: int,
        written: int,
        times_ns: Sequence[int],
    ) -> None:
        """Record one or more records that were just committed.

        `started_us` and `handled_us` are the monotonic times at which handling them began and ended.
        `times_ns` has the time before the first call of the handler, and the time after each.
        """
        size, commit_us = len(records), self.clock.monotonic_us() - handled_us
        sample = [record.timestamp for record in records[:: size // SAMPLE_RECORDS + 1]]
        with self.lock:
            self.measured.records += size
            self.measured.skipped += skipped
            self._written += written
            self.measured.handler.add_all(map(sub, times_ns[1:], times_ns))
            self.add_batch(size, handled_us - started_us, commit_us)
            self.add_timestamps(sample, size, self.clock.wall_ns() // 1_000)

    def close(self) -> None:
        """End the run. The report no longer changes."""
        self._final = self.report()

    def report(self) -> Report:
        """Return the report, with the handler as its only step."""
        if self._final is not None:
            return self._final
        with self.lock:
            measured, written = self.snapshot(), self._written if self._has_output else None
        measured.steps = [StepReport("handler", measured.records, written, measured.processing_us / 1e6)]
        return measured.report()
