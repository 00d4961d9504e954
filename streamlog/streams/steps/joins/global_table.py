"""Global tables, which every process holds in full, so that joins need no co-partitioning.

They are updated between batches, independently of event time. A record is joined with the table as it was at
the start of the batch.
"""

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any

from streamlog.client.consuming.consumer import keep_resent_copies
from streamlog.client.groups.resent_copies import columns_for
from streamlog.client.reading.latest import LatestRecords, at_offsets
from streamlog.columns import FIELDS, Columns
from streamlog.record import TopicPartition
from streamlog.streams.rows.arguments import described
from streamlog.streams.rows.batch import RowBatch, has_none
from streamlog.streams.rows.expressions import ColumnFunction, Selector
from streamlog.streams.rows.formats import written_keys
from streamlog.streams.rows.key_quotes import KeyQuotes
from streamlog.streams.rows.topology import EACH, VALUES, Node, Operate, StoreSpec
from streamlog.streams.steps.evaluation import computed
from streamlog.streams.steps.joins.join_keys import KeyEncoder, SpellingCheck, in_format
from streamlog.streams.steps.joins.table_join import SIDES, checked_joiner
from streamlog.streams.steps.missing_keys import NO_ROW_KEY, check_has_keys, has_computed_keys, keyed_rows
from streamlog.streams.steps.typedefs import AnyStream
from streamlog.streams.tasks.restoration import take_rows
from streamlog.streams.tasks.store import Store, stored_keys
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.rows.error_policy import Faults
lazy from streamlog.streams.tasks.task import Task


class GlobalTable:
    """The latest value of each key of a topic, held in every process. See `Streams.global_table`."""

    kind = "global table"

    def __init__(self, program: ProgramBuilder, spec: StoreSpec) -> None:
        assert spec.source_topic is not None
        self.program, self.spec, self.topic = program, spec, spec.source_topic
        spec.key_format.compare()

    def __repr__(self) -> str:
        return f"<GlobalTable {self.topic!r}>"


class GlobalTables:
    """An engine's global table stores and the consumer that updates them."""

    def __init__(self, cluster: Cluster, tables: list[GlobalTable], faults: Faults) -> None:
        self._faults = faults
        self.stores = {table.topic: Store(table.spec.name, table.spec.format) for table in tables}
        self._key_formats = {table.topic: table.spec.key_format for table in tables}
        self._reader: Consumer | None = None
        if tables:
            self._reader = keep_resent_copies(cluster.consumer())
            places = {
                topic: [partition.topic_partition for partition in cluster.topic(topic)]
                for topic in self.stores
            }
            self._reader.assign([place for some in places.values() for place in some])
            self._load(self._reader, {topic: len(some) for topic, some in places.items()})

    def _load(self, reader: Consumer, partitions: dict[str, int]) -> None:
        """Read the tables. If keys are in several partitions, read them again to apply their latest records last."""
        latest = {topic: LatestRecords(count) for topic, count in partitions.items() if count > 1}
        for columns in _existing(reader, reader.end_offsets(reader.assignment)):
            self._apply(columns)
            if columns.topic in latest:
                latest[columns.topic].add(columns_for(self._faults.application, columns))
        moved = {
            TopicPartition(topic, number): offsets
            for topic, records in latest.items()
            for number, offsets in records.moved_offsets().items()
        }
        positions = {place: reader.position(place) for place in reader.assignment}
        if moved:
            for columns in _existing(reader, {place: positions[place] for place in moved}):
                offsets = moved.get(TopicPartition(columns.topic, columns.partition), set())
                take_rows(self._faults.application, self.stores[columns.topic], at_offsets(columns, offsets))
            for place, offset in positions.items():
                reader.seek(place, offset)

    def follow(self) -> None:
        """Apply the records that were written since the last call."""
        while self._reader is not None and (found := self._reader.poll_columns(0.0, fields=FIELDS)):
            for columns in found:
                self._apply(columns)

    def _apply(self, columns: Columns) -> None:
        self._key_formats[columns.topic].check_keys(columns.keys or [], columns.headers)
        judge = partial(self._judge, TopicPartition(columns.topic, columns.partition))
        if take_rows(self._faults.application, self.stores[columns.topic], columns, judge):
            check_has_keys(self._faults.cluster, columns.topic)
            for offset, key, value in zip(
                columns.offsets, columns.keys or [], columns.values or [], strict=True
            ):
                if key is None and value is not None:
                    judge(offset, LookupError(NO_ROW_KEY))

    def _judge(self, place: TopicPartition, offset: int, error: Exception) -> None:
        """Handle an undecodable row. It is read again at every start, so it is not a dead letter."""
        self._faults.judge(place, offset, error, f"global_table({place.topic!r})", has_letter=False)

    def close(self) -> None:
        if self._reader is not None:
            self._reader.close()


def _existing(reader: Consumer, ends: Mapping[TopicPartition, int]) -> Iterator[Columns]:
    """Read some partitions from the beginning, at least up to the given offsets."""
    reader.seek_to_beginning(list(ends))
    while any(reader.position(place) < end for place, end in ends.items()):
        yield from reader.poll_columns(1.0, fields=FIELDS)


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
    if chosen is None:
        stream = in_format(stream, table.spec.key_format)
    format = None if value is None else program.format(value, "value")
    needs_keys = chosen is None and not has_computed_keys(stream.node)

    def open(task: Task) -> Operate:
        store, key_format = task.globals[table.topic], table.spec.key_format
        entries, encode, quotes = (
            store.entries,
            KeyEncoder(key_format),
            KeyQuotes(program, key_format, task.faults.application),
        )
        check = SpellingCheck(node, [stream.key_format if chosen is None else key_format, key_format])

        def operate(rows: RowBatch) -> RowBatch:
            if has_none(rows.shown):
                rows = rows.where([value is not None for value in rows.shown])
            rows = task.owned(node, keyed_rows(task, rows, node) if needs_keys else rows)
            keys: list[Any] = rows.keys
            if chosen is not None:
                results, rows = computed(task, chosen, rows, node)
                keys = (
                    list(map(encode, results))
                    if key_format.is_binary
                    else written_keys(quotes.applied(results))
                )
            if not check.is_done:
                check.add(0, keys)
                check.add(1, stored_keys(store))
                check.check()
            others = entries.values_of(keys)
            task.faults.note_lookups(node, others)
            if needs_table and has_none(others):
                task.faults.drop(keys.count(None))
                rows = rows.where([other is not None for other in others])
                others = [other for other in others if other is not None]
            return joiner.applied(task, rows, others, node, owns_rows=True)

        return operate

    node = program.add(
        Node(
            word,
            [stream.node],
            open,
            detail=f"all of {table.topic!r}",
            asks=[VALUES],
            passes=[EACH],
            modifies=joiner.modifies or (chosen is not None and chosen.modifies),
            shares=not joiner.modifies,
            arguments=described(key=chosen, table_value=table.spec.format, value=format),
        )
    )
    return program.stream(node, stream.key_format, format, stream.is_moved)
