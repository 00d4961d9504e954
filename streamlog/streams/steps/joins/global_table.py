"""Global tables, which every process holds in full, so that joins need no co-partitioning.

They are updated between batches, independently of event time. A record is joined with the table as it was at
the start of the batch.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from streamlog.columns import FIELDS
from streamlog.record import TopicPartition
from streamlog.streams.rows.batch import RowBatch, has_none
from streamlog.streams.rows.expressions import ColumnFunction, Selector
from streamlog.streams.rows.formats import written_keys
from streamlog.streams.rows.topology import EACH, VALUES, Node, Operate, StoreSpec
from streamlog.streams.rows.typedefs import AnyStream
from streamlog.streams.steps.evaluation import computed
from streamlog.streams.steps.joins.table_join import SIDES, checked_joiner, joined
from streamlog.streams.tasks.restoration import take_rows
from streamlog.streams.tasks.store import Store

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.client.consuming.consumer import Consumer
    from streamlog.streams.program import Program
    from streamlog.streams.rows.error_policy import Faults
    from streamlog.streams.tasks.task import Task


class GlobalTable:
    """The latest value of each key of a topic, held in every process. See `Streams.global_table`."""

    kind = "global table"

    def __init__(self, program: Program, spec: StoreSpec) -> None:
        assert spec.source_topic is not None
        self.program, self.spec, self.topic = program, spec, spec.source_topic

    def __repr__(self) -> str:
        return f"<GlobalTable {self.topic!r}>"


class GlobalTables:
    """An engine's global table stores and the consumer that updates them."""

    def __init__(self, cluster: Cluster, tables: list[GlobalTable], faults: Faults) -> None:
        self._faults = faults
        self.stores = {table.topic: Store(table.spec.name, table.spec.format) for table in tables}
        self._reader: Consumer | None = None
        if tables:
            self._reader = cluster.consumer(isolation_level="read_committed", enable_auto_commit=False)
            places = [
                TopicPartition(topic, number)
                for topic in self.stores
                for number in range(len(cluster.topic(topic)))
            ]
            self._reader.assign(places)
            self._reader.seek_to_beginning(places)
            ends = self._reader.end_offsets(places)
            while any(self._reader.position(place) < ends[place] for place in places):
                self.follow(1.0)

    def follow(self, timeout: float = 0.0) -> None:
        """Apply the records that were written since the last call."""
        while self._reader is not None and (found := self._reader.poll_columns(timeout, fields=FIELDS)):
            for columns in found:
                place = TopicPartition(columns.topic, columns.partition)
                judge = partial(self._judge, place)
                self._faults.drop(
                    take_rows(self._faults.application, self.stores[columns.topic], columns, judge)
                )
            timeout = 0.0

    def _judge(self, place: TopicPartition, offset: int, error: Exception) -> None:
        """Handle an undecodable row. It is read again at every start, so it is not a dead letter."""
        self._faults.judge(place, offset, error, f"global_table({place.topic!r})", has_letter=False)

    def close(self) -> None:
        if self._reader is not None:
            self._reader.close()


def join_global(
    stream: AnyStream,
    word: str,
    table: GlobalTable,
    function: object,
    value: object,
    key: Selector | None,
) -> AnyStream:
    """Build `stream.join(global_table, function, key=...)` or the corresponding `left_join`."""
    joiner = checked_joiner(function, word)
    needs_table = SIDES[word][1]
    chosen = None if key is None else ColumnFunction(key, "key")
    program = stream.program

    def open(task: Task) -> Operate:
        entries = task.globals[table.topic].entries

        def operate(rows: RowBatch) -> RowBatch:
            if has_none(rows.shown):
                rows = rows.where([value is not None for value in rows.shown])
            keys: list[Any] = rows.keys
            if chosen is not None:
                results, rows = computed(task, chosen, rows, node)
                keys = written_keys(results)
            others = entries.values_of(keys)
            if needs_table and has_none(others):
                rows = rows.where([other is not None for other in others])
                others = [other for other in others if other is not None]
            return joined(task, joiner, rows, others, node)

        return operate

    node = program.add(
        Node(word, [stream.node], open, detail=f"all of {table.topic!r}", asks=[VALUES], passes=[EACH])
    )
    format = None if value is None else program.format(value, "value")
    return program.stream(node, stream.key_format, format, stream.is_moved)
