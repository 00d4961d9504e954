"""Push queries (`SELECT ... EMIT CHANGES`), which yield rows for as long as the caller iterates.

A query that only filters and projects is evaluated directly on the topic's records (see `plan.follow`). For
any other query, the records are copied to an in-memory cluster, where the query's application runs.

An aggregation or join therefore leaves nothing in the source cluster, and can run in a process that has
read-only access to a directory owned by another process.
"""

from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing, suppress
from contextvars import copy_context
from functools import partial
from itertools import chain, islice
from typing import Any, Final

from msgspec.structs import replace

from streamlog.backends.local.opening import open_cluster
from streamlog.client.rows import ResultWarning, Row, Rows
from streamlog.client.services.internals import internal_producer
from streamlog.client.services.record_sizes import RECORD_BYTES_MAX, any_size
from streamlog.client.services.staleness import CHECK_SECONDS, AddedPartitions, reject_recreated_topics
from streamlog.columns import FIELDS
from streamlog.errors import ClosedError, SqlError, StreamProcessingError
from streamlog.record import TopicPartition
from streamlog.sql import syntax
from streamlog.sql.columns.cell_text import with_cell_text
from streamlog.sql.columns.plan import WINDOW_COLUMNS, follow
from streamlog.sql.columns.rare_fields import with_rare_fields
from streamlog.sql.conversions import Position, Problems, Reports, collecting
from streamlog.sql.functions.aggregates import AGGREGATES
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.sql.persistent.catalogue.declarations import Declaration
from streamlog.sql.persistent.catalogue.entries import Catalogue, create_text, declared_in
from streamlog.sql.persistent.catalogue.status import HEALTHY, QueryStatus
from streamlog.sql.persistent.common.explode import NAMES as EXPLODE
from streamlog.sql.persistent.nested.query import NestedQuery
from streamlog.sql.persistent.planner import Continuous, Planner, is_flat, sources_of
from streamlog.sql.persistent.workers.error_policy import QueryFaults
from streamlog.sql.persistent.workers.missing_columns import ViewColumns
from streamlog.sql.result_values import ResultValues
from streamlog.sql.typedefs import Column, Parameters
from streamlog.streams.for_sql.programs import Hooks
from streamlog.streams.for_sql.running import OUTPUT, opened
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.sql.columns.topic_source import TopicSource
lazy from streamlog.sql.context import Context
lazy from streamlog.streams.for_sql.running import Engine

type Update = tuple[bytes | None, Row | None]

NAME: Final = "result"
"""The name of the in-memory application and of its output topic."""
OTHER_OFFSETS: Final = (
    "a push query with an aggregate, join, DISTINCT or EXPLODE cannot use rowoffset, because the offsets of its "
    "input have gaps or do not start at 0; use a persistent query"
)


class Changes(Rows):
    """The unbounded result of a push query. Iterating over it waits for new rows.

    Attributes:
        key_columns: The columns that identify a row. It is empty if rows are only appended, or if the query does
            not select all of them.
    """

    is_finite = False

    def __init__(
        self,
        columns: Sequence[str],
        rows: Callable[[PushConsumers], Iterator[Row]],
        cluster: Cluster,
        updates: Callable[[PushConsumers], Iterator[Update]] | None = None,
        key_columns: Sequence[str] = (),
    ) -> None:
        super().__init__(columns, [])
        self._rows = rows
        self._updates = updates
        self._following = PushConsumers(cluster)
        self.key_columns = tuple(key_columns)

    def __iter__(self) -> Iterator[Row]:
        return self._isolated(self._rows)

    def updates(self) -> Iterator[Update]:
        """Iterate over the changes of the result, with deletions, which plain iteration omits or shows as NULLs.

        Returns:
            Pairs of a key and a row. A row replaces the previous one with the same key, and None deletes it. The
            keys are opaque, and None if rows are only appended.
        """
        if self._updates is None:
            return self._isolated(lambda following: ((None, row) for row in self._rows(following)))
        return self._isolated(self._updates)

    def _isolated[T](self, items: Callable[[PushConsumers], Iterator[T]]) -> Iterator[T]:
        # A generator shares its caller's context, in which other statements run between two rows.
        context = copy_context()
        rows = self._collecting(items)
        try:
            while (row := context.run(next, rows, None)) is not None:
                yield row
        finally:
            context.run(rows.close)

    def _collecting[T](self, items: Callable[[PushConsumers], Iterator[T]]) -> Generator[T]:
        following = self._following
        following.status = HEALTHY
        following.nulls = Reports()
        try:
            with collecting(following.nulls):
                yield from items(following)
        except ClosedError:
            if not following.is_closed:
                raise

    @property
    def warnings(self) -> tuple[ResultWarning, ...]:  # type: ignore[override]
        """The values that have become NULL and the records that have been skipped so far."""
        following = self._following
        problems = following.status.plus(QueryStatus(nulls=dict(following.nulls)))
        return tuple(problems.warnings())

    def __repr__(self) -> str:
        return f"<Changes: {', '.join(self.columns)}>"

    def close(self) -> None:
        """Stop all iteration over these rows. This method is thread-safe."""
        self._following.end()


class PushConsumers:
    """Tracks the consumers of a push query so that another thread can interrupt them, and its problems."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._consumers: list[Consumer] = []
        self.is_closed = False
        self.status = HEALTHY
        """The problems of the query's application, if it has one."""
        self.nulls = Reports()

    def consumer(self, **options: Any) -> Consumer:
        """Create a consumer. After `end`, it is returned closed, and using it raises ClosedError."""
        consumer = self._cluster.consumer(**options)
        reject_recreated_topics(consumer)  # the result would mix the records of two topics
        self._consumers.append(consumer)
        if self.is_closed:
            consumer.close()
        return consumer

    def end(self) -> None:
        self.is_closed = True
        for consumer in self._consumers:
            consumer.close()


def push(context: Context, text: str, query: syntax.Query, parameters: Parameters) -> Changes:
    """Plan a SELECT with EMIT CHANGES or EMIT FINAL and return its rows.

    Raises:
        SqlError: The query is invalid.
    """
    names = [source.name for source in sources_of(query)]
    is_read_only = context.workers.is_read_only
    views = ViewColumns(context, query)
    persistent: Continuous | None = None
    follows: Callable[[PushConsumers], Generator[Row]]
    if _needs_application(query):
        persistent = _validated(context, text, query, parameters)
        columns = persistent.names
        follows = partial(_computed_rows, context, persistent, views)
    else:
        source, is_table = context.planner.table(text, query.source)
        types, plain = with_rare_fields(
            text,
            query,
            [source],
            lambda: follow(text, with_cell_text(query, [source], parameters), source, parameters),
        )
        columns = list(types)
        values = ResultValues(list(types.values()), lambda: source.shows_zones)

        def follows(following: PushConsumers) -> Generator[Row]:
            source.read_with(following.consumer, views.check)
            following.nulls.is_strict = not source.is_ksqldb
            with closing(plain()) as blocks:
                for block in blocks:
                    yield from _rows(columns, values.of(block))

        with suppress(SqlError):  # A result that cannot be stored is only appended.
            persistent = _validated(context, text, query, parameters) if is_table else None

    def started[T](items: Callable[[PushConsumers], Generator[T]], following: PushConsumers) -> Iterator[T]:
        if not is_read_only:
            context.workers.ensure_running(context.queries_behind(names))
        return _counted(items(following), query.offset, query.limit)

    if persistent is None or not persistent.is_table:
        return Changes(columns, partial(started, follows), context.cluster)
    updates = partial(started, partial(_computed, context, persistent, views))
    return Changes(
        columns, partial(started, follows), context.cluster, updates, _key_columns(context, persistent)
    )


def _validated(context: Context, text: str, query: syntax.Query, parameters: Parameters) -> Continuous:
    persistent = context.planner.persistent_query(text, query, parameters)
    persistent.application(context.cluster, NAME, _target(persistent))
    return persistent


def _key_columns(context: Context, persistent: Continuous) -> list[str]:
    """Return the result columns that identify a row of a table."""
    if isinstance(persistent, NestedQuery):
        return persistent.key_columns
    keys = persistent.keys(context.cluster)
    if persistent.query.window is None:
        return keys
    bounds = [
        name
        for name, column in zip(persistent.names, persistent.plan.selected, strict=True)
        if isinstance(column.expression, syntax.Name) and column.expression.name in WINDOW_COLUMNS
    ]
    return [*keys, *bounds] if bounds and (keys or not persistent.query.group_by) else []


def _counted[T](rows: Generator[T], offset: int, limit: int | None) -> Iterator[T]:
    """Apply OFFSET and LIMIT to the rows, and close the generator afterwards."""
    with closing(rows):
        if limit != 0:
            yield from islice(rows, offset, None if limit is None else offset + limit)


def _needs_application(query: syntax.Query) -> bool:
    """Return whether a query does more than filter and project the records of one topic."""
    if query.joins or query.group_by or query.window or query.emit == "FINAL" or not is_flat(query):
        return True
    calls = [
        part.name for column in query.select for part in parts_of(column) if isinstance(part, syntax.Call)
    ]
    return query.is_distinct or any(name in AGGREGATES or name in EXPLODE for name in calls)


def _target(persistent: Continuous) -> Declaration:
    create = create_text("TABLE" if persistent.is_table else "STREAM", NAME, persistent.columns, [], NAME)
    return declared_in(create)


def _computed_rows(
    context: Context, persistent: Continuous, views: ViewColumns, following: PushConsumers
) -> Generator[Row]:
    with closing(_computed(context, persistent, views, following)) as updates:
        yield from (row for _, row in updates if row is not None)


def _computed(
    context: Context, persistent: Continuous, views: ViewColumns, following: PushConsumers
) -> Generator[Update]:
    """Run the query's application on an in-memory copy of the input and yield its results."""
    target = _target(persistent)
    names = [part.name.lower() for part in parts_of(persistent.query) if isinstance(part, syntax.Name)]
    uses_offsets = "rowoffset" in names
    with (
        open_cluster(":memory:", sync="off", message_max_bytes=RECORD_BYTES_MAX) as memory,
        following.consumer(isolation_level="read_committed") as reader,
    ):
        copying = TopicCopier(context.cluster, memory, reader, persistent.topics)

        def count(batch: QueryStatus) -> None:
            skipped = copying.in_source(batch.skipped)
            nulls = copying.in_source(batch.nulls)
            following.status = following.status.plus(QueryStatus(skipped=skipped, nulls=nulls))

        faults = QueryFaults(memory, None, persistent.topics, count)
        faults.nulls.is_strict = not persistent.is_ksqldb
        app = persistent.application(memory, NAME, target, exactly_once=False, hooks=Hooks(faults))
        parts = copying.parts(needs_all=persistent.needs_order)
        if len(persistent.topics) > 1:  # A join infers the partitioners of its inputs when it starts.
            parts = chain([next(parts)], parts)
        with opened(app.program) as engine, memory.consumer() as reading:
            results = Planner(memory, Catalogue(memory)).topic(NAME, target)
            results.is_ksqldb = persistent.is_ksqldb
            partitions = [TopicPartition(NAME, number) for number in range(results.partitions)]
            reading.assign(partitions)
            reading.seek_to_beginning(partitions)
            yielded: set[bytes | None] = set()
            """For DISTINCT, the keys of the rows that have been yielded and not deleted since."""
            for _ in parts:
                views.check()
                with collecting(faults.nulls):
                    _run(engine, following)
                if uses_offsets and copying.has_other_offsets():
                    raise SqlError(OTHER_OFFSETS)
                copying.delete_copies()
                for key, row in _results(reading, results, persistent.names):
                    if row is None:
                        yielded.discard(key)
                    elif key in yielded:
                        continue
                    elif persistent.query.is_distinct and not isinstance(persistent, NestedQuery):
                        yielded.add(key)
                    yield key, row


def _results(reading: Consumer, results: TopicSource, names: list[str]) -> Iterator[Update]:
    """Yield the available results with their keys. The row is None for a deleted group or row."""
    values = ResultValues([results.columns[name] for name in names], lambda: results.shows_zones)
    while parts := reading.poll_columns(0.0):
        for part in parts:
            block = results.block(part, names)
            rows = _rows(names, values.of([block[name] for name in names]))
            for key, value, row in zip(part.keys or (), part.values or (), rows, strict=True):
                yield key, None if value is None else row


def _rows(names: list[str], columns: list[Column]) -> Iterator[Row]:
    return (Row(names, values) for values in zip(*columns, strict=True))


def _run(engine: Engine, following: PushConsumers) -> None:
    """Step the engine until it is idle or the query is closed."""
    engine.expect_no_more_input()
    idle = 0
    while idle < 2 and not following.is_closed:  # The first step may only have joined the consumer group.
        try:
            idle = 0 if engine.step(0.0 if engine.tasks else 0.05) or not engine.tasks else idle + 1
        except StreamProcessingError as error:
            if isinstance(error.__cause__, SqlError):
                raise error.__cause__ from None
            raise


class TopicCopier:
    """Copies records to an in-memory cluster as they arrive."""

    def __init__(self, source: Cluster, target: Cluster, reader: Consumer, topics: Sequence[str]) -> None:
        self._source = source
        self._target = target
        self._reader = reader
        self._partitions = [
            TopicPartition(topic, number) for topic in topics for number in range(len(source.topic(topic)))
        ]
        for topic in topics:
            target.create_topic(topic, partitions=len(source.topic(topic)), config=OUTPUT)
        self._producer = internal_producer(target, **any_size(target))
        self._offsets: dict[tuple[str, int], list[Sequence[int]]] = {}
        """The original offsets of the copies that have not been deleted."""

    def parts(self, needs_all: bool) -> Iterator[None]:
        """Copy records, yielding after each poll.

        If `needs_all` is true, the first yield comes only after all existing records have been copied.

        Raises:
            SqlError: A topic has gained partitions, for which the running application has no tasks.
        """
        reader = self._reader
        partitions = self._partitions
        reader.assign(partitions)
        reader.seek_to_beginning(partitions)
        ends = reader.end_offsets(partitions)
        added = AddedPartitions(self._source, reader)
        while True:
            is_at_end = all(reader.position(tp) >= ends[tp] for tp in partitions)
            parts = reader.poll_columns(CHECK_SECONDS if is_at_end else 0.0, fields=FIELDS)
            if new := added.find(bool(parts)):
                raise SqlError(
                    f"partitions were added to topic {new[0].topic!r}; run the query again to read them"
                )
            for part in parts:
                self._offsets.setdefault((part.topic, part.partition), []).append(part.offsets)
                self._producer.send_columns(
                    part.topic,
                    part.values or [],
                    part.keys,
                    timestamps=part.timestamps,
                    headers=part.headers,
                    partition=part.partition,
                )
            self._producer.flush()
            if not needs_all or all(reader.position(tp) >= ends[tp] for tp in partitions):
                yield

    def in_source(self, problems: Problems) -> Problems:
        """Return the problems with the positions of the original records instead of their copies."""
        return {
            name: replace(problem, position=problem.position and self._original(*problem.position))
            for name, problem in problems.items()
        }

    def _original(self, topic: str, partition: int, offset: int) -> Position | None:
        index = offset - self._target.topic(topic)[partition].log_start_offset
        for offsets in self._offsets.get((topic, partition), ()):
            if 0 <= index < len(offsets):
                return topic, partition, offsets[index]
            index -= len(offsets)
        return None

    def has_other_offsets(self) -> bool:
        """Return whether any copy has a different offset than its original, because the source has gaps."""
        return any(
            offsets[-1][-1] != self._target.topic(topic)[partition].high_watermark - 1
            for (topic, partition), offsets in self._offsets.items()
        )

    def delete_copies(self) -> None:
        """Delete the copied records. Call this once they have been processed."""
        self._offsets.clear()
        for topic, number in self._partitions:
            partition = self._target.topic(topic)[number]
            if partition.high_watermark > partition.log_start_offset:
                partition.delete_records(partition.high_watermark)
