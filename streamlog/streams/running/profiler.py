"""Measure a run of an application for its `Report`: the work of each step, latency and state size.

Tasks wrap their operators with `Profile.timed`, which adds to running totals. A commit publishes the totals
and a failed batch rolls them back, so retried records count once. Only output is counted: a step's input is
the output of its parents.

Invariant: measuring does not compute a lazy column of values that the application does not need.
"""

from collections.abc import Iterable
from typing import Any, Final

from streamlog.client.recording import SAMPLE_RECORDS, Measurements, Recorder
from streamlog.client.report import Report, StepReport, StoreReport
from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.step_names import step_name
from streamlog.streams.rows.topology import (
    EVERY,
    Node,
    Operate,
    RepartitionNode,
    SourceNode,
    Subtopology,
    handed_on,
    upstream_of,
)
from streamlog.streams.steps.partials import WindowPartials
from streamlog.streams.tasks.typedefs import AnyStore
lazy from streamlog.columns import Columns
lazy from streamlog.streams.rows.event_time import EventTimes, TimeRule
lazy from streamlog.streams.running.engine import Engine
lazy from streamlog.streams.tasks.intake import TakenRecords
lazy from streamlog.streams.tasks.task import Task

SAMPLE_ENTRIES: Final = 256
"""The number of entries from which a store's size is estimated, divided among its partitions."""
SAMPLE_ENTRIES_MIN: Final = 16
READ_ATTEMPTS: Final = 3
PENDING_BATCHES_MAX: Final = 256


class Profile:
    """The measurements of one engine. The engine's thread updates them, and any thread may read them."""

    def __init__(self, engine: Engine) -> None:
        self._source: Engine | Measurements = engine
        """The engine while it runs, and then the final measurements, so that the engine can be freed."""
        self._faults = engine.faults
        self._recorder = Recorder(engine.program.name, engine.clock)
        self._wall_ns = engine.clock.wall_ns
        self._pending: list[tuple[list[tuple[str, int, list[int]]], int, int, int]] = []
        """Committed batches that `_summarize` has not seen yet."""
        self._unchanged_topics: dict[Node, str] = {}
        """The sources that pass on everything they read and need no measuring, with their topics."""
        self._parents = {node: node.parents for node in engine.program.topology.nodes}
        """A copy, because a step is inserted when an input gains partitions."""
        self._indexes = {node: 2 * number for number, node in enumerate(engine.program.topology.nodes)}
        self._totals = [0] * (2 * len(self._indexes))
        """For each node, its time in nanoseconds followed by its number of output records."""
        self._committed_totals = self._totals.copy()
        self._committed_faults = self._fault_counts()
        self._abandoned_faults = [0, 0, 0]
        """The part of the engine's fault counts that comes from failed batches."""
        self._read = dict.fromkeys(engine.program.topology.inputs, 0)
        """The number of records read from each input topic."""
        self._latency_topics = {topic for plan in engine.plans for topic in _latency_topics(plan)}
        self._extracted: dict[str, tuple[int, int]] = {}
        """For each topic, the uncommitted records whose event times were extracted, and the nanoseconds taken."""
        self._rule_indexes: dict[str | None, int] = {}
        """For each input topic with an event-time rule, the index of the first source that has one."""
        for node, index in self._indexes.items():
            if isinstance(node, SourceNode) and node.time_rule is not None:
                self._rule_indexes.setdefault(node.topic, index)

    def timed(self, task: Task, node: Node, operate: Operate) -> Operate:
        """Wrap a function that does work for a node, so that its time and output are counted."""
        if _is_inline(node):
            return operate
        if operate is handed_on and node.topic is not None and node.topic not in self._rule_indexes:
            self._unchanged_topics[node] = node.topic
            return operate
        totals, index, now_ns = self._totals, self._indexes[node], self._recorder.clock.monotonic_ns
        is_stateful = node.store is not None

        def step(*inputs: Any) -> Any:
            started_ns = now_ns()
            result = operate(*inputs)
            if isinstance(result, RowBatch):
                # `len` would compute the results of an aggregate, which its children may not need.
                totals[index + 1] += len(result.order if is_stateful else result)
            elif isinstance(result, list):
                count = len(result)
                for item in result:
                    if type(item) is WindowPartials:
                        count += len(item.keys) - 1
                totals[index + 1] += count
            totals[index] += now_ns() - started_ns
            return result

        def sink(rows: RowBatch) -> None:
            started_ns, before = now_ns(), len(task.sends)
            operate(rows)
            for send in task.sends[before:]:
                totals[index + 1] += len(send.keys)
            totals[index] += now_ns() - started_ns

        return sink if node.kind == "to" else step

    def extract_times(self, rule: TimeRule, columns: Columns, wall_ms: int) -> EventTimes:
        """Extract event times while records are read, and count that as time spent in their source."""
        now_ns = self._recorder.clock.monotonic_ns
        started_ns = now_ns()
        times = rule.extract(columns, wall_ms)
        spent_ns = now_ns() - started_ns
        self._totals[self._rule_indexes[columns.topic]] += spent_ns
        count, earlier_ns = self._extracted.get(columns.topic, (0, 0))
        self._extracted[columns.topic] = count + len(columns), earlier_ns + spent_ns
        return times

    def _take_extraction_us(self, topic: str, count: int) -> int:
        """Return the share of `count` records in the time of `extract_times`, which runs ahead of the batches."""
        waiting, spent_ns = self._extracted.pop(topic, (0, 0))
        if count >= waiting:
            return spent_ns // 1_000
        share_ns = spent_ns * count // waiting
        self._extracted[topic] = waiting - count, spent_ns - share_ns
        return share_ns // 1_000

    def commit(self, taken: Iterable[TakenRecords], work_us: int, commit_us: int) -> None:
        """Record a committed batch.

        Batches from a single partition are summarized later, many at a time, because doing it immediately
        would add about 2% to the latency of a single record.
        """
        parts = []
        for some in taken:
            if timestamps := some.columns.timestamps:
                count = len(timestamps)
                parts.append((some.columns.topic, count, timestamps[:: count // SAMPLE_RECORDS + 1]))
                if self._extracted:
                    work_us += self._take_extraction_us(some.columns.topic, count)
        with self._recorder.lock:
            self._pending.append((parts, work_us, commit_us, self._wall_ns()))
            self._committed_totals = self._totals.copy()
            self._committed_faults = self._fault_counts()
            if len(parts) > 1 or len(self._pending) >= PENDING_BATCHES_MAX:
                self._summarize()

    def _summarize(self) -> None:
        """Add the pending batches to the measurements. The caller holds the lock."""
        pending, self._pending, recorder = self._pending, [], self._recorder
        for parts, work_us, commit_us, committed_ns in pending:
            size = 0
            for topic, count, sample in parts:
                size += count
                if topic in self._read:
                    self._read[topic] += count
                if topic in self._latency_topics:
                    recorder.add_timestamps(sample, count, committed_ns // 1_000)
            recorder.add_batch(size, work_us, commit_us)

    def abandon(self) -> None:
        """Discard everything that was counted since the last commit."""
        self._extracted.clear()
        with self._recorder.lock:
            self._totals[:] = self._committed_totals
            counts = self._fault_counts()
            for kind, count in enumerate(counts):
                self._abandoned_faults[kind] += count - self._committed_faults[kind]
            self._committed_faults = counts

    def close(self) -> None:
        """End the run. The measurements no longer change."""
        self._source = self.measurements()

    def set_reached_end(self, reached_end: bool) -> None:
        """Record whether a run with `stop_at_end` has processed all of its input."""
        self._recorder.measured.reached_end = reached_end

    def add_missed(self, count: int) -> None:
        """Record input records that were deleted before they were read."""
        self._recorder.add_missed(count)

    def faults(self, with_uncommitted: bool = False) -> list[int]:
        """Return the numbers of skipped, late and dropped records, by default in committed batches only."""
        with self._recorder.lock:
            counts = self._fault_counts() if with_uncommitted else self._committed_faults
            return [fault - other for fault, other in zip(counts, self._abandoned_faults, strict=True)]

    def report(self) -> Report:
        """Return the report as of the last commit."""
        return self.measurements().report()

    def measurements(self) -> Measurements:
        """Return the measurements as of the last commit."""
        source = self._source
        if isinstance(source, Measurements):
            return source
        with self._recorder.lock:
            self._summarize()
            measured = self._recorder.snapshot()
            measured.records = sum(self._read.values())
            measured.skipped, measured.late, measured.dropped = self.faults()
            measured.steps = [self._step_report(node) for node in self._indexes if not _is_inline(node)]
        measured.stores = _store_sizes(source.readable)
        return measured

    def _fault_counts(self) -> tuple[int, int, int]:
        faults = self._faults
        return faults.skipped, faults.late, faults.dropped

    def _step_report(self, node: Node) -> StepReport:
        if node.topic is not None:
            records_in = self._read[node.topic]
        elif node.kind == EVERY:  # a timer's parent only determines where it runs
            records_in = 0
        elif node.kind == "branch":
            records_in = self._output(node)
        else:
            records_in = sum(map(self._output, self._parents[node]))
        return StepReport(
            step_name(node), records_in, self._output(node), self._committed_totals[self._indexes[node]] / 1e9
        )

    def _output(self, node: Node) -> int:
        if _is_inline(node):
            return self._output(self._parents[node][0])
        if node in self._unchanged_topics:
            return self._read[self._unchanged_topics[node]]
        if node.kind == "split":
            return sum(self._output(branch) for branch in self._indexes if node in branch.parents)
        return self._committed_totals[self._indexes[node] + 1]


def _is_inline(node: Node) -> bool:
    """Return whether the node is a repartitioning that does nothing because there is only one partition."""
    return isinstance(node, RepartitionNode) and node.is_inline


def _latency_topics(plan: Subtopology) -> list[str]:
    """Return the topics of a subtopology whose timestamps measure end-to-end latency.

    Records that are only repartitioned have not reached the end yet; they are measured downstream. That is
    impossible if their timestamps were replaced by an event-time field on the way.
    """
    if plan.sends and not any(node.kind == "to" for node in plan.nodes):
        return []
    return [topic for topic, (node, *_) in plan.sources.items() if node.topic or not _has_event_time(node)]


def _has_event_time(node: Node) -> bool:
    """Return whether the node is downstream of a source with a timestamp extractor."""
    return any(step.topic is not None and ", timestamp=" in step.detail for step in upstream_of([node]))


def _store_sizes(tasks: list[Task]) -> dict[str, dict[int, StoreReport]]:
    """Return the size of each store by partition. A global table counts once, as partition 0."""
    stores: dict[str, dict[int, Any]] = {}
    for task in tasks:
        for name, store in task.stores.items():
            stores.setdefault(name, {})[task.partition] = store
        for store in task.globals.values():
            stores[store.name] = {0: store}
    return {
        name: {
            partition: _store_size(name, store, max(SAMPLE_ENTRIES_MIN, SAMPLE_ENTRIES // len(parts)))
            for partition, store in parts.items()
        }
        for name, parts in stores.items()
    }


def _store_size(name: str, store: AnyStore, sample_entries: int) -> StoreReport:
    entries = None
    for _ in range(READ_ATTEMPTS):
        try:
            entries = len(store)
            return StoreReport(name, entries, round(entries * _mean_entry_bytes(store, sample_entries)))
        except Exception:
            # The engine's thread changed or closed the store meanwhile, or a failed batch left a value in it
            # that cannot be serialized. Neither may hide the outcome of the run.
            continue
    return StoreReport(name, entries, None)


def _mean_entry_bytes(store: AnyStore, sample_entries: int) -> float:
    count = size = 0
    for change in store.records(sample_entries):
        count += len(change.keys)
        size += sum(map(len, filter(None, [*change.keys, *change.values])))
        if count >= sample_entries:
            break
    return size / count if count else 0.0
