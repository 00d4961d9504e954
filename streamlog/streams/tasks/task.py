"""A task: the steps and stores of one subtopology for one partition number.

    rows of each source --steps, in order--> records to send + pending changes of the stores

A batch has no other effects, and the engine commits both in one transaction. If that fails, the task is
discarded.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from itertools import groupby
from types import SimpleNamespace
from typing import Any, Final, Protocol

from streamlog._native import speedups
from streamlog.record import TopicPartition
from streamlog.streams.rows.batch import RowBatch, joined
from streamlog.streams.rows.copies import copied_rows
from streamlog.streams.rows.error_policy import Faults
from streamlog.streams.rows.records import ChangelogRecords, OutputRecords
from streamlog.streams.rows.topology import (
    CLOCK,
    Node,
    Operate,
    RepartitionNode,
    SourceNode,
    StoreSpec,
    Subtopology,
    handed_on,
)
from streamlog.streams.rows.windows import TimeWindows
from streamlog.streams.tasks.intake import BatchOrigin, TakenRecords
from streamlog.streams.tasks.key_window_store import KeyWindowStore
from streamlog.streams.tasks.ownership import Ownership
from streamlog.streams.tasks.reorder_buffer import with_sort_times
from streamlog.streams.tasks.resent_records import Bypasses, ResentRecords
from streamlog.streams.tasks.store import Store, joined_changes
from streamlog.streams.tasks.stream_time import UNLIMITED, StreamTime
from streamlog.streams.tasks.task_time import TaskTime, TrackedTime
from streamlog.streams.tasks.typedefs import AnyStore
lazy from streamlog.streams.rows.time_analysis import Timing
lazy from streamlog.streams.tasks.archive_files import ArchiveFile
lazy from streamlog.streams.tasks.checkpoint import LoggedStore
lazy from streamlog.streams.tasks.disk import DiskRegion
lazy from streamlog.streams.tasks.progress import TimeProgress

CHUNK_RECORDS: Final = 1_000
SMALL_RECORDS: Final = 500
"""Changes with fewer records are concatenated, which is faster than sending each one."""


def written(
    changes: Sequence[ChangelogRecords], topic: str, partition: int | None = None
) -> list[OutputRecords]:
    """Convert a store's changes to records to send, in order."""
    if len(changes) > 1:
        runs = groupby(changes, lambda change: len(change.keys) < SMALL_RECORDS)
        changes = [
            records for is_small, run in runs for records in ([joined_changes(run)] if is_small else run)
        ]
    return [
        OutputRecords(topic, keys, values, timestamps, partition)
        for keys, values, timestamps, _ in changes
        if keys
    ]


def new_store(
    spec: StoreSpec,
    open_disk: Callable[[], DiskRegion] | None,
    open_archive: Callable[[], ArchiveFile] | None,
) -> AnyStore:
    """Create an empty store for one partition."""
    if spec.make_on_disk is not None and open_disk is not None:
        return spec.make_on_disk(open_disk())
    if spec.make is not None:
        return spec.make()
    disk = None if open_disk is None else open_disk()
    if spec.windows is None or isinstance(spec.windows, TimeWindows):
        return Store(spec.name, spec.format, spec.keep_ms, disk, open_archive, spec.is_lasting)
    return KeyWindowStore(spec, disk)


class Schedule(Protocol):
    """The schedule of a timer, which a task commits with its offsets. `steps.processor.Timer` implements it."""

    key: str
    due_ms: int | None
    kept_ms: int | None
    is_unsaved: bool

    def is_due(self, wall_ms: int) -> bool: ...
    def restore(self, inputs: Iterable[TimeProgress], wall_ms: int) -> None: ...
    def resume(self, kept_ms: int | None) -> None: ...
    def commit(self) -> None: ...


class Task:
    """Runs the steps of one subtopology for one partition number.

    Attributes:
        globals: The stores of the global tables, by topic.
        stores: The task's stores by name. Each has at least `changes`, `commit` and `restore`.
        first_halves: The step and stream time of each aggregation whose store is in other tasks, by the store's name.
        folds: How far each store has followed its changelog.
        sends: The output of the current batch.
        time: The stream times that have watermarks, or that are committed with the offsets.
        wall_ms: The wall-clock time of the current batch.
        stream_ms: The highest event time that has been read.
        committed_ms: The same before the current batch.
        batch_ms: The highest event time in the current batch, including those that do not advance stream time.
        ceiling_ms: The highest timestamp of the current batch that may advance stream time.
        first_ms: The lowest event time of the first batch, or -1 if the stores had a stream time before it.
        contexts: The state that a step shares with the other tasks of the process. The step chooses its type.
        next_results: For each step that holds results back, functions that return when the next one is due, and
            how many there are.
        totals: The aggregates without groups, until the process has first caught up with its input.
        empty_totals: Those that get their row in the next batch; see `steps/empty_total.py`.
        last_order: The position of the current batch's last record.
    """

    def __init__(
        self,
        plan: Subtopology,
        partition: int,
        faults: Faults,
        shared: Mapping[str, Store] | None,
        open_disk: Callable[[], DiskRegion] | None,
        timing: Timing,
        timed: Callable[[Task, Node, Operate], Operate],
        resent: ResentRecords,
        contexts: Mapping[Node, object],
        open_archive: Callable[[], ArchiveFile] | None = None,
    ) -> None:
        self.plan = plan
        self.partition = partition
        self.faults = faults
        self.globals = shared or {}
        self.contexts = contexts
        self._open_disk = open_disk
        self._open_archive = open_archive
        self._timing = timing
        self._resent = resent
        self._bypasses: Bypasses = {}
        self.stores: dict[str, AnyStore] = {}
        self.first_halves: dict[str, tuple[Node, StreamTime]] = {}
        self.folds: dict[str, LoggedStore] = {}
        self.sends: list[OutputRecords] = []
        self.origin = BatchOrigin(())
        self.time = TaskTime(timing, plan)
        self.wall_ms = 0
        self.stream_ms = self.committed_ms = self.batch_ms = -1
        self.ceiling_ms = UNLIMITED
        self.first_ms: int | None = None
        self.last_order = 0
        self.next_results: dict[Node, tuple[Callable[[], int | None], Callable[[], int]]] = {}
        self.totals: set[Node] = set()
        self.empty_totals: set[Node] = set()
        numbers = {node: number for number, node in enumerate(plan.nodes)}
        self._numbers = numbers
        self._uses_clock = any(node.kind == CLOCK for node in plan.nodes)
        self._at = 0
        self._is_on_olds = False
        self.timers: list[Schedule] = []
        self._steps: list[tuple[Operate, list[int], bool]] = []
        for node in plan.nodes:
            is_source = node.topic is not None or (isinstance(node, RepartitionNode) and not node.is_inline)
            parents = [] if is_source else [numbers[parent] for parent in node.parents]
            operate = (
                node.receive(self) if is_source and isinstance(node, RepartitionNode) else node.open(self)
            )
            if node.wrap is not None:
                operate = node.wrap(operate)
            self._steps.append((operate, parents, node.ticks))
            if node.store is not None and node.has_stream_time and timing.lineages[node].has_watermark:
                self.track_time(node.store.name, self.store(node.store), node)
        self._plan_chunks()
        self.ownership = Ownership(plan, self._runs_before)
        self._moves = [
            (numbers[move.parents[0]], self._writer(move, topic)) for move, topic in plan.sends.items()
        ]
        self._measure(timed)

    def _measure(self, timed: Callable[[Task, Node, Operate], Operate]) -> None:
        """Wrap all operators for the report. Call this last, because the wrappers hide their attributes."""
        nodes = self.plan.nodes
        for number, (operate, parents, ticks) in enumerate(self._steps):
            self._steps[number] = timed(self, nodes[number], operate), parents, ticks
        for number, (gatherer, parent) in self._gatherers.items():
            add = timed(self, nodes[number], gatherer.add)
            take = timed(self, nodes[number], gatherer.take)
            self._gatherers[number] = SimpleNamespace(add=add, take=take), parent
        for index, (move, (parent, send)) in enumerate(zip(self.plan.sends, self._moves, strict=True)):
            self._moves[index] = parent, timed(self, move, send)

    def track_time(self, name: str, time: StreamTime, node: Node) -> TrackedTime:
        """Apply a step's watermark to a stream time, and commit that time with the offsets."""
        return self.time.track(name, time, self._timing.lineages[node], node in self._timing.holding)

    def _writer(self, move: RepartitionNode, topic: str) -> Operate:
        """Return a function that writes rows to a repartition topic, with what its readers need for time."""
        send = move.send(self, topic)
        timing = self._timing
        time = self.time
        lineage, _ = timing.senders[topic]
        channel = None
        if topic in timing.watermarked:
            channel = time.track(topic, StreamTime(), lineage, move in timing.holding)

        def write(rows: Any) -> None:
            send(rows)
            timestamps = self.sends[-1].timestamps
            headers = self.sends[-1].headers
            assert isinstance(timestamps, list)
            if channel is not None and timestamps:
                channel.time.observe(max(timestamps))
                channel.active_ms = self.wall_ms
            if topic in timing.ordered and timestamps:
                first_ms = max(time.committed_input_ms.get(name, -1) for name in lineage.topics)
                last_ms = max(time.input_ms.get(name, -1) for name in lineage.topics)
                headers = with_sort_times(timestamps, headers, first_ms, last_ms)
                self.sends[-1] = self.sends[-1]._replace(headers=headers)

        return write

    def _plan_chunks(self) -> None:
        """Determine which steps can process a batch in chunks."""
        plan = self.plan
        numbers = self._numbers
        first: set[int] = set()
        for number in reversed(range(len(plan.nodes))):
            _, parents, _ = self._steps[number]
            if number in first:
                first.update(parents)
            elif plan.nodes[number].is_by_row and plan.nodes[number].kind != "merge":
                first.update(parents[1:])
        self._first = sorted(first)
        """The steps that must finish before the first chunk: the tables that rows are joined with."""
        by_row: set[int] = set()
        for number, node in enumerate(plan.nodes):
            if node.is_by_row and number not in first:
                _, parents, _ = self._steps[number]
                if (by_row if node.kind == "merge" else by_row | first).issuperset(parents) and (
                    not parents or parents[0] in by_row
                ):
                    by_row.add(number)
        self._by_row = sorted(by_row)
        """The steps that can run in chunks."""
        self._gatherers: dict[int, tuple[Any, int]] = {
            number: (operate, parents[0])
            for number, (operate, parents, _) in enumerate(self._steps)
            if hasattr(operate, "take") and by_row.issuperset(parents)
        }
        """The steps that accumulate chunks, each with its parent."""
        self._handed_over = {
            parent
            for number, (_, parents, _) in enumerate(self._steps)
            if number not in by_row and number not in self._gatherers
            for parent in parents
            if parent in by_row
        } | {numbers[move.parents[0]] for move in plan.sends if numbers[move.parents[0]] in by_row}
        """The steps whose chunks must be concatenated for a later step."""
        self._gains_by_chunks = speedups is None or any(
            operate is not handed_on and (parents or number not in self._handed_over)
            for number, (operate, parents, _) in enumerate(self._steps)
            if number in by_row
        )
        """If only windows or steps on whole batches follow the sources, the C extension needs no chunks."""

    def _runs_before(self, node: Node, other: Node) -> bool:
        """Return whether a step gets each row before another one does, with and without chunks."""
        phases = [self._first, self._by_row, self._gatherers, range(len(self._steps))]
        early = self._numbers[node]
        late = self._numbers[other]
        return early < late and early in next(phase for phase in phases if early in phase or late in phase)

    def owned(self, node: Node, rows: RowBatch) -> RowBatch:
        """Return the input of a step in a form that its functions may change."""
        return copied_rows(rows) if node in self.ownership.copying else rows

    def __repr__(self) -> str:
        return f"<Task {self.plan.number}_{self.partition}>"

    @property
    def step_name(self) -> str:
        """The description of the step that ran last."""
        return repr(self.plan.nodes[self._at])

    def operator(self, node: Node) -> Operate:
        """Return the open operator of a step."""
        return self._steps[self._numbers[node]][0]

    def store(self, spec: StoreSpec) -> Any:
        """Return a step's store, creating it on the first call."""
        if spec.name not in self.stores:
            self.stores[spec.name] = new_store(spec, self._open_disk, self._open_archive)
        return self.stores[spec.name]

    def rows_of(self, parts: Sequence[TakenRecords], wall_ms: int) -> dict[Node, RowBatch]:
        """Return the rows of each source, after applying the error policy to records that cannot be used."""
        given: dict[Node, RowBatch] = {}
        self._bypasses = self._resent.bypasses(self.plan, parts, self.faults) if self._resent.failures else {}
        for columns, order, newest_ms, event_times, _ in parts:
            tp = TopicPartition(columns.topic, columns.partition)
            headers = columns.headers if columns.headers is not None and any(columns.headers) else None
            rows = RowBatch(
                columns.keys or [],
                None,
                columns.values or [],
                columns.timestamps or [],
                order,
                newest_ms=newest_ms if event_times is None else None,
                headers=headers,
            )
            culprits: set[int] = set()
            for offset in columns.offsets if self.faults.culprits else ():
                if (culprit := self.faults.culprits.get((tp, offset))) is not None:
                    self._judge(tp, offset, *culprit, self.plan.sources[tp.topic])
                    culprits.add(offset)
            untimed: dict[int, dict[Node, Exception]] = {}
            for node in self.plan.sources[columns.topic]:
                own = rows
                skipped = culprits
                if positions := self._bypasses.get((None, node)):
                    skipped = skipped.union(
                        offset for offset, at in zip(columns.offsets, order, strict=True) if at in positions
                    )
                if isinstance(node, SourceNode) and node.inspect is not None:
                    node.inspect(columns)
                if isinstance(node, SourceNode) and (rule := node.time_rule) is not None:
                    is_extracted = event_times is not None and rule == self._timing.rules[columns.topic]
                    times, errors = (
                        event_times if event_times and is_extracted else rule.extract(columns, wall_ms)
                    )
                    for offset in errors.keys() - skipped:
                        untimed.setdefault(offset, {})[node] = errors[offset]
                    own = rows.with_timestamps(times, newest_ms if is_extracted else None)
                    skipped = skipped.union(errors)
                if skipped:
                    own = own.where([offset not in skipped for offset in columns.offsets])
                if len(own):
                    given[node] = own
            for offset, failed in sorted(untimed.items()):
                node, error = next(iter(failed.items()))
                self._judge(tp, offset, error, str(node), list(failed))
        return given

    def run(self, given: dict[Node, RowBatch], parts: Sequence[TakenRecords], wall_ms: int) -> None:
        """Process one batch, given as the rows of each source and the records that they come from.

        A large batch passes through the steps with `Node.is_by_row` in chunks, because values that fit into
        the CPU cache are processed several times faster. The other steps get the whole batch.
        """
        self.origin = BatchOrigin(parts)
        self.wall_ms = wall_ms
        self.last_order = 0
        if self.first_ms is None and given:
            has_run = any(getattr(store, "now_ms", -1) >= 0 for store in self.stores.values())
            self.first_ms = -1 if has_run else min(min(rows.timestamps) for rows in given.values())
        self.ceiling_ms = UNLIMITED
        if any(part.trusted_ms is not None for part in parts) and not self._uses_clock:
            times = [part.newest_ms if part.trusted_ms is None else part.trusted_ms for part in parts]
            self.ceiling_ms = max(self.stream_ms, *times)
            with self._capped():
                self._run_batch(given)
        else:
            self._run_batch(given)

    @contextmanager
    def _capped(self) -> Iterator[None]:
        """Advance the stream times only after a batch that has records from a wrong clock, and not as far as those."""
        times = {time for time in (*self.stores.values(), *self.time.times) if isinstance(time, StreamTime)}
        with ExitStack() as stack:
            for time in times:
                stack.enter_context(time.capped(self.ceiling_ms))
                time.limit_ms = -1
            yield
        for time in times:
            time.catch_up()

    def _run_batch(self, given: dict[Node, RowBatch]) -> None:
        self.batch_ms = max((rows.newest_ms for rows in given.values()), default=-1)
        for rows in given.values():
            self.stream_ms = max(self.stream_ms, min(rows.newest_ms, self.ceiling_ms))
            self.last_order = max(self.last_order, rows.order[-1])
        results: list[Any] = [None] * len(self._steps)
        for node, rows in given.items():
            results[self._numbers[node]] = rows
        if self._bypasses:
            self._run_with_bypasses(results)
        elif self.last_order < 2 * CHUNK_RECORDS:
            self._run(range(len(self._steps)), results)
        else:
            self._run_in_chunks(results)
        for move, (number, send) in zip(self.plan.sends, self._moves, strict=True):
            if moved := self._passed_on(results, number, move):
                send(moved)
        self.time.catch_up(self.sends, self.wall_ms)

    def _run(self, numbers: Iterable[int], results: list[Any]) -> None:
        """Run some steps, and put their output into `results`."""
        for number in numbers:
            operate, parents, ticks = self._steps[number]
            if len(parents) > 1:
                inputs = [results[parent] for parent in parents]
                if ticks or any(inputs):
                    self._at = number
                    results[number] = operate(*inputs)
            else:
                rows = results[parents[0] if parents else number]
                if ticks or rows:
                    self._at = number
                    results[number] = operate(rows)

    def _run_with_bypasses(self, results: list[Any]) -> None:
        """Run all steps on a batch that has resent dead letters."""
        for number, node in enumerate(self.plan.nodes):
            visible = list(results)
            for parent in self._steps[number][1]:
                visible[parent] = self._passed_on(results, parent, node)
            self._run([number], visible)
            results[number] = visible[number]

    def _passed_on(self, results: list[Any], parent: int, child: Node) -> Any:
        """Return the output of a step for one of its children, without the resent records that bypass that child."""
        rows = results[parent]
        positions = self._bypasses.get((self.plan.nodes[parent], child))
        return (
            rows.where([position not in positions for position in rows.order]) if positions and rows else rows
        )

    def _run_in_chunks(self, results: list[Any]) -> None:
        if not self._gains_by_chunks:
            self._run(range(len(self._steps)), results)
            return
        self._run(self._first, results)
        whole = [(number, results[number]) for number in self._first]
        given = [(number, results[number]) for number in self._by_row if results[number] is not None]
        kept: dict[int, list[RowBatch]] = {number: [] for number in self._handed_over}
        for start in range(0, self.last_order + 1, CHUNK_RECORDS):
            chunk: list[Any] = [None] * len(results)
            for number, rows in whole:
                chunk[number] = rows
            for number, rows in given:
                chunk[number] = rows.between(start, start + CHUNK_RECORDS)
            self._run(self._by_row, chunk)
            for number, (gatherer, parent) in self._gatherers.items():
                if chunk[parent] is not None and len(chunk[parent]):
                    self._at = number
                    gatherer.add(chunk[parent])
            for number, rows_kept in kept.items():
                if chunk[number] is not None and len(chunk[number]):
                    rows_kept.append(chunk[number])
        for number, rows_kept in kept.items():
            results[number] = joined(rows_kept) if rows_kept else None
        for number, (gatherer, _) in self._gatherers.items():
            results[number] = gatherer.take()
        done = {*self._first, *self._by_row, *self._gatherers}
        self._run([number for number in range(len(results)) if number not in done], results)

    def is_due(self, wall_ms: int) -> bool:
        """Return whether a timer, a watermark or an empty total gives the task work, even without records."""
        due = [timer.is_due(wall_ms) for timer in self.timers]  # a timer starts when it is first checked
        is_unsaved = any(timer.is_unsaved for timer in self.timers)
        return True in due or self.time.is_due or is_unsaved or bool(self.empty_totals)

    def commit(self) -> None:
        self.sends, self.origin, self.committed_ms = [], BatchOrigin(()), self.stream_ms
        for store in self.stores.values():
            store.commit()
        for timer in self.timers:
            timer.commit()
        self.time.commit()
        self.empty_totals.clear()

    def input_records(self, topic: str, order: Sequence[int]) -> OutputRecords:
        """Return copies for a topic of the input records at some positions of the batch."""
        places = list(self.origin.records(list(order)))
        records: list[Any]
        if self._timing.reads_values:
            records = [
                (
                    part.keys[at],
                    part.values[at],
                    part.timestamps[at],
                    part.headers[at] if part.headers else (),
                )
                for part, at in places
                if part.keys and part.values and part.timestamps
            ]
        else:
            offsets = [(TopicPartition(part.topic, part.partition), part.offsets[at]) for part, at in places]
            records = [
                (each.key, each.value, each.timestamp, each.headers) for each in self.faults.read(offsets)
            ]
        keys, values, timestamps, headers = map(list, zip(*records, strict=True))
        return OutputRecords(topic, keys, values, timestamps, None, headers if any(headers) else None)

    def on_olds[T](self, compute: Callable[..., T], *arguments: Any) -> T:
        """Call a function that processes the replaced rows of a table.

        A row that fails again was skipped when it arrived, which is no fault of the record that replaces it.
        """
        self._is_on_olds = True
        try:
            return compute(*arguments)
        finally:
            self._is_on_olds = False

    def judge(self, place: int, error: Exception, step: object) -> None:
        """Apply the error policy to a row that a step failed on. Return only if the row is skipped."""
        if self._is_on_olds and not self.faults.stops(error):
            return
        if self.empty_totals:  # no record has failed, and the row of the first one may be valid
            return
        if not self.origin.has_records:  # a watermark released the row
            self.faults.judge_tick(self.partition, self.stream_ms, error, str(step))
            return
        partition, offset = self.origin(place)
        self._judge(
            partition,
            offset,
            error,
            str(step),
            [step if isinstance(step, Node) else self.plan.nodes[self._at]],
        )

    def _judge(
        self, tp: TopicPartition, offset: int, error: Exception, step: str, failed: Sequence[Node]
    ) -> None:
        """Apply the error policy to a record that the steps in `failed`, and those after them, will lack."""
        branch = self._resent.header(self.plan, tp, offset, failed) if self.faults.dead_letters else ""
        self.faults.judge(tp, offset, error, step, branch=branch)
