"""Read an input of a join a second time, and turn its records into rows without affecting the application."""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping
from contextvars import Context
from typing import Final

from streamlog.client.consuming.consumer import keep_resent_copies
from streamlog.client.groups.resent_copies import columns_for
from streamlog.client.services.internals import runtime_of
from streamlog.columns import FIELDS, Columns
from streamlog.errors.schemas import is_fault_of_record
from streamlog.record import TopicPartition
from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.error_policy import Faults
from streamlog.streams.rows.topology import Node, SourceNode, handed_on, upstream_of
from streamlog.streams.steps.joins.lookup_node import STORING, LookupNode
from streamlog.streams.tasks.intake import BatchOrigin, TakenRecords
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.streams.tasks.task import Task

FETCH_WAIT_MS: Final = 50
"""On Kafka, a seek waits for the pending fetch."""


class _IgnoredFaults(Faults):
    """Skips failed records in silence. The application applies its own policy when it reads them."""

    def judge(
        self,
        partition: TopicPartition,
        offset: int,
        error: Exception,
        step: str,
        has_letter: bool = True,
        branch: str = "",
    ) -> None:
        if not is_fault_of_record(error):
            raise error


class Rereader:
    """Gives the joins of one engine access to their inputs."""

    def __init__(
        self,
        cluster: Cluster,
        new_task: Callable[[Faults], Task],
        prepared: Callable[[list[Columns]], list[Columns]],
        note_alive: Callable[[], None],
    ) -> None:
        """Prepare to read.

        Args:
            cluster: The cluster that the engine runs on.
            new_task: Creates a task without steps, which is never committed.
            prepared: Converts records to the form that the steps expect.
            note_alive: Keeps the engine in its group during a long read.
        """
        self.cluster = cluster
        self.new_task = new_task
        self.prepared = prepared
        self._note_alive = note_alive

    def consumer(self) -> Consumer:
        """Create a consumer without a group."""
        consumer = self.cluster.consumer(
            enable_auto_commit=False,
            auto_offset_reset="earliest",
            config={"fetch.max.wait.ms": FETCH_WAIT_MS},
        )
        return keep_resent_copies(consumer)

    def poll_until(self, consumer: Consumer, ends: Mapping[TopicPartition, int]) -> Iterator[Columns]:
        """Yield a consumer's records, at least up to the given offsets."""
        while any(consumer.position(tp) < end for tp, end in ends.items()):
            self._note_alive()
            yield from consumer.poll_columns(FETCH_WAIT_MS / 1000, fields=FIELDS)

    def read(self, tp: TopicPartition, start: int = 0, end: int | None = None) -> Iterator[Columns]:
        """Yield the records of a partition that remain between two offsets."""
        with self.consumer() as consumer:
            consumer.assign([tp])
            consumer.seek(tp, max(start, consumer.beginning_offsets([tp])[tp]))
            last = consumer.end_offsets([tp])[tp]
            end = last if end is None else min(end, last)
            for columns in self.poll_until(consumer, {tp: end}):
                if count := bisect_left(columns.offsets, end):
                    yield columns.between(0, count)


class RepeatedSteps:
    """The steps up to one parent of a join, in a task of their own that takes the records of all partitions."""

    def __init__(self, rereader: Rereader, join: LookupNode, last: Node | None) -> None:
        """Open the steps. Without a `last` one, rows have the keys and values that their records have."""
        program = join.program
        self._rereader = rereader
        self._application = program.name
        self._has_own_context = join.has_declared_table
        self._last = last
        faults = _IgnoredFaults(rereader.cluster, program.name, "skip", None)
        faults.needs_keys = program.hooks.checks_keys
        self._task = rereader.new_task(faults)
        steps = upstream_of([last] if last else [])
        self._task.ownership.copying.update(step for step in steps if step.modifies)
        self._operators = {
            node: handed_on if node.kind in STORING else node.open(self._task)
            for node in program.topology.nodes
            if node in steps
        }

    def rows(self, source: SourceNode, records: Columns) -> Iterator[RowBatch]:
        """Yield the rows that some records lead to. Their `order` is the offset of their record."""
        for columns in self._rereader.prepared([columns_for(self._application, records)]):
            yield from self._valid_rows(source, columns)

    def _valid_rows(self, source: SourceNode, columns: Columns) -> Iterator[RowBatch]:
        try:
            # A query counts failed conversions in its context, and must not count them twice.
            rows = (
                Context().run(self._run, source, columns)
                if self._has_own_context
                else self._run(source, columns)
            )
        except Exception as error:
            if not is_fault_of_record(error):
                raise
            if middle := len(columns) // 2:
                yield from self._valid_rows(source, columns.between(0, middle))
                yield from self._valid_rows(source, columns.between(middle, len(columns)))
        else:
            if rows:
                yield rows

    def _run(self, source: SourceNode, columns: Columns) -> RowBatch | None:
        offsets = list(columns.offsets)
        self._task.origin = BatchOrigin([TakenRecords(columns, offsets, -1)])
        rows = RowBatch(
            columns.keys or [],
            None,
            columns.values or [],
            columns.timestamps or [],
            offsets,
            headers=columns.headers,
        )
        if source.time_rule is not None:
            times, errors = source.time_rule.extract(
                columns, runtime_of(self._rereader.cluster).clock.wall_ms()
            )
            rows = rows.with_timestamps(times, None).where([offset not in errors for offset in offsets])
        results: dict[Node, RowBatch] = {}
        for node, operate in self._operators.items():
            inputs = [rows] if node is source else [results.get(parent) for parent in node.parents]
            if any(inputs):
                results[node] = operate(*inputs)
                if node.is_table and node.kind in ("filter", "map"):
                    results[node] = _with_deletions(results[node.parents[0]], results[node])
        for store in self._task.stores.values():
            store.commit()
        return rows if self._last is None else results.get(self._last)


def _with_deletions(given: RowBatch, results: RowBatch) -> RowBatch:
    """Restore the deletions that a step has left out, because it did not get the rows that they replace."""
    values = dict(zip(results.order, results.shown, strict=True))
    return given.with_values([values.get(offset) for offset in given.order])
