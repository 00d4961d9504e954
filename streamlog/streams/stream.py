"""The `Stream` class. Each of its methods adds a node to the topology and returns the resulting stream.

Functions and expressions receive a record's value, and with `with_key=True` also its key. Only `group_by`, `rekey`
and `process` can change the key, so only they make it necessary to repartition.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, compress, repeat
from operator import not_
from typing import Any, Literal, NoReturn, overload

from streamlog.client.declared_formats import encoding_of
from streamlog.client.handles import Handle, formats_of, name_of
from streamlog.client.suggestions import unknown_argument
from streamlog.errors import ConfigError
from streamlog.streams.rows.aliases import SuggestsNames
from streamlog.streams.rows.arguments import Buffering, described
from streamlog.streams.rows.batch import RowBatch, merged
from streamlog.streams.rows.copies import copied_column, is_equal
from streamlog.streams.rows.declared import declared_key_converter, key_encoding, with_declared
from streamlog.streams.rows.expressions import ColumnFunction, Selector, col, of_key_and_value
from streamlog.streams.rows.formats import Format, uses_registry, written_keys
from streamlog.streams.rows.inspection import may_change_arguments
from streamlog.streams.rows.key_quotes import KeyQuotes
from streamlog.streams.rows.topology import ALL, EACH, VALUES, Node, Operate, looks_at
from streamlog.streams.steps.concurrent_calls import ConcurrentCalls, check_concurrency
from streamlog.streams.steps.evaluation import computed, elements_of
from streamlog.streams.steps.joins.join_keys import (
    aligned,
    guard_merge,
    guarded,
    in_format,
    merged_format,
    with_new_keys,
)
from streamlog.streams.steps.key_types import key_decoder, watch_keys
from streamlog.streams.steps.result_types import output_types, result_type
from streamlog.values.descriptions import TABLE, Description
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.grouped import Grouped
lazy from streamlog.streams.steps.joins.global_table import GlobalTable, join_global
lazy from streamlog.streams.steps.joins.stream_join import join_streams
lazy from streamlog.streams.steps.joins.table_join import checked_condition, checked_joiner, join_table
lazy from streamlog.streams.steps.materialize import table_of
lazy from streamlog.streams.steps.output_check import output_checks
lazy from streamlog.streams.steps.processor import Batch, batches, process
lazy from streamlog.streams.steps.repartition import moved
lazy from streamlog.streams.steps.schema_sink import schema_sink
lazy from streamlog.streams.steps.sink import sink
lazy from streamlog.streams.table import Table
lazy from streamlog.streams.tasks.task import Task
lazy from streamlog.streams.top_n import TopArguments, distinct_of, top_of_stream

type _Many[R] = Iterable[R] | Awaitable[Iterable[R]] | AsyncIterator[R]


class Stream[K, V](SuggestsNames):
    """An unbounded sequence of records, created by `Streams.stream` or by a method of another stream.

    Functions may be declared with `async def`. A function of the value may also be an expression such as
    `col.price`. Records keep their timestamps and headers.
    """

    def __init__(
        self,
        program: ProgramBuilder,
        node: Node,
        key_format: Format,
        value_format: Format | None,
        is_moved: bool,
    ) -> None:
        self.kind = "stream"
        self.program = program
        self.node = node
        self.key_format = key_format
        self.value_format = value_format
        """The format of the values. If it is None, sinks choose one from the type of each value."""
        self.is_moved = is_moved
        """Whether the keys have changed, so that equal keys may be in different partitions."""

    def __repr__(self) -> str:
        return f"<Stream {self.node.meaning}>"

    # -- stateless steps -------------------------------------------------------------------------------------

    @overload
    def map[R](
        self, function: Callable[[V], Awaitable[R]], value: object = None, *, concurrency: int = 1
    ) -> Stream[K, R]: ...
    @overload
    def map[R](
        self, function: Callable[[V], R], value: object = None, *, concurrency: int = 1
    ) -> Stream[K, R]: ...
    @overload
    def map(
        self,
        function: Callable[[K, V], Any],
        value: object = None,
        *,
        concurrency: int = 1,
        with_key: Literal[True],
    ) -> Stream[K, Any]: ...
    def map(
        self,
        function: Callable[..., Any],
        value: object = None,
        *,
        concurrency: int = 1,
        with_key: bool = False,
    ) -> Stream[K, Any]:
        """Replace the value of each record.

        Args:
            function: A function or expression that computes the new value from the old one.
            value: The format of the results, as in `Streams.stream`.
            concurrency: The maximum number of simultaneous calls. Above 1, a blocking function runs in a
                thread pool and must be thread-safe. Calls for the same key never overlap, and the output
                keeps the order of the input.
            with_key: Whether the function is called as `function(key, value)`.

        Returns:
            A stream of the new values, with the same keys.
        """
        return self._column_step(
            "map", function, lambda rows, results: rows.with_values(results), value, concurrency, with_key
        )

    @overload
    def filter(self, condition: Callable[[V], object], *, concurrency: int = 1) -> Stream[K, V]: ...
    @overload
    def filter(
        self, condition: Callable[[K, V], object], *, concurrency: int = 1, with_key: Literal[True]
    ) -> Stream[K, V]: ...
    def filter(
        self, condition: Callable[..., object], *, concurrency: int = 1, with_key: bool = False
    ) -> Stream[K, V]:
        """Keep only the records that satisfy a condition.

        Args:
            condition: A function or expression of the value.
            concurrency: The maximum number of simultaneous calls. See `map`.
            with_key: Whether the function is called as `function(key, value)`.

        Returns:
            A stream of the records for which the condition is true.
        """
        return self._column_step(
            "filter", condition, lambda rows, results: rows.where(results), None, concurrency, with_key
        )

    @overload
    def flat_map[R](
        self, function: Callable[[V], _Many[R]], value: object = None, *, concurrency: int = 1
    ) -> Stream[K, R]: ...
    @overload
    def flat_map[R](
        self,
        function: Callable[[K, V], _Many[R]],
        value: object = None,
        *,
        concurrency: int = 1,
        with_key: Literal[True],
    ) -> Stream[K, R]: ...
    def flat_map[R](
        self,
        function: Callable[..., _Many[R]],
        value: object = None,
        *,
        concurrency: int = 1,
        with_key: bool = False,
    ) -> Stream[K, R]:
        """Replace each record with zero or more records.

        Args:
            function: A function of the value that returns an iterable. It may be a generator or an async
                generator.
            value: The format of the results, as in `Streams.stream`.
            concurrency: The maximum number of simultaneous calls. See `map`.
            with_key: Whether the function is called as `function(key, value)`.

        Returns:
            A stream with one record per element, each with the key of the original record.
        """
        return self._column_step("flat_map", function, _flattened, value, concurrency, with_key)

    @overload
    def peek(self, function: Callable[[V], object], *, concurrency: int = 1) -> Stream[K, V]: ...
    @overload
    def peek(
        self, function: Callable[[K, V], object], *, concurrency: int = 1, with_key: Literal[True]
    ) -> Stream[K, V]: ...
    def peek(
        self, function: Callable[..., object], *, concurrency: int = 1, with_key: bool = False
    ) -> Stream[K, V]:
        """Call a function for each record, for its side effects.

        Args:
            function: A function of the value. Its result is ignored.
            concurrency: The maximum number of simultaneous calls. See `map`.
            with_key: Whether the function is called as `function(key, value)`.

        Returns:
            A stream of the same records, with any changes that the function has made in place.
        """
        return self._column_step("peek", function, lambda rows, results: rows, None, concurrency, with_key)

    @overload
    def rekey[R](self, key: Callable[[V], R], format: object = None) -> Stream[R, V]: ...
    @overload
    def rekey[R](
        self, key: Callable[[K, V], R], format: object = None, *, with_key: Literal[True]
    ) -> Stream[R, V]: ...
    def rekey[R](
        self, key: Callable[..., R], format: object = None, *, with_key: bool = False
    ) -> Stream[R, V]:
        """Replace the key of each record.

        Records are repartitioned by the new key only if a later join, aggregation or store requires it.

        Args:
            key: A function or expression that computes the key from the value. Strings are written as UTF-8,
                bytes unchanged, and other keys as JSON.
            format: The format in which later steps and store queries read the keys, or their type, such as
                `int`, `UUID` or an enum. By default they get text.
            with_key: Whether the function is called with the old key and the value.

        Returns:
            A stream of the same values with the new keys.
        """

        def change(rows: RowBatch, results: list[Any]) -> RowBatch:
            return with_new_keys(rows, written_keys(results), self.key_format)

        stream = self._column_step(
            "rekey",
            key,
            change,
            with_key=with_key,
            key_format=self.program.key_format(format),
        )
        stream.is_moved = True
        watch_keys(self.program, stream.key_format, stream.node.meaning)
        stream.key_format.key_type = partial(result_type, key, self)
        return stream

    def _column_step(
        self,
        kind: str,
        given: object,
        change: Callable[[RowBatch, list[Any]], RowBatch],
        value: object = None,
        concurrency: int = 1,
        with_key: bool = False,
        key_format: Format | None = None,
    ) -> Stream[Any, Any]:
        function = of_key_and_value(given, kind, key_decoder(self.key_format)) if with_key else given
        column = ColumnFunction(function, kind)
        check_concurrency(concurrency, kind)
        overlapping = None
        if concurrency > 1 and not column.is_pure:
            overlapping = ConcurrentCalls(column.given, concurrency, returns_iterable=kind == "flat_map")

        def open(task: Task) -> Operate:
            quotes = (
                None if key_format is None else KeyQuotes(self.program, key_format, task.faults.application)
            )

            def operate(rows: RowBatch) -> RowBatch:
                # Copies that are not passed on are made for each call, which is faster than all in advance.
                on_copies = not keeps and node in task.ownership.copying
                if not on_copies:
                    rows = task.owned(node, rows)
                values = rows.shown
                originals = copied_column(values) if may_change and rows.encoded is not None else values
                if with_key:
                    keys = self.key_format.decodable(rows)
                    rows = rows.with_values(list(zip(keys, rows.shown, strict=True)), rows.encoded)
                if overlapping is None:
                    results, rows = computed(task, column.on_copies() if on_copies else column, rows, node)
                else:
                    results, rows = overlapping.computed(task, rows, node, on_copies)
                if with_key:
                    rows = rows.with_values([value for _, value in rows.shown], rows.encoded)
                if originals is not values:
                    rows = _with_changes(rows, values, originals, self.value_format)
                if with_key and key_format is not None and key_format.base.is_compared:
                    self.key_format.check_copies(rows, results)
                if key_format is not None and key_format.numbers is not None:
                    key_format.numbers.check(results)
                return change(rows, results if quotes is None else quotes.applied(results))

            return operate

        keeps = kind in ("filter", "peek", "rekey")
        may_change = keeps and column.modifies and may_change_arguments(given)
        format = None if value is None else self.program.format(value, "value")
        node = self.program.add(
            Node(
                kind,
                [self.node],
                open,
                detail=column,
                asks=looks_at(column),
                passes=ALL if keeps else [EACH],
                is_by_row=True,
                modifies=column.modifies,
                shares=kind == "flat_map" or (kind == "map" and column.has_constants),
                arguments=described(key=key_format, value=format, with_key=with_key),
            )
        )
        if kind == "map":
            self.program.result_types[node] = partial(result_type, given, self)
        format = self.value_format if keeps else format
        return self.program.stream(node, key_format or self.key_format, format, self.is_moved)

    # -- custom steps, branches and joins --------------------------------------------------------------------

    def process(
        self, function: Callable[..., Any], store: str | None = None, value: object = None
    ) -> Stream[K, Any]:
        """Call a function with each complete record, in order, optionally with a state store.

        Args:
            function: Called as `function(record)`, or as `function(record, state)` if there is a store. It
                may return None to emit nothing, a value, a `(key, value)` tuple, a `Record`, or a list or
                generator of these.
            store: The name of the store that backs `state`. Use it with `state.get(key)` and
                `state.put(key, value, ttl="1h")`.
            value: The format of the results, as in `Streams.stream`.

        Returns:
            A stream of the records that the function emits.
        """
        return process(self, function, store, value)

    def batches(self, function: Callable[[Batch], Any], value: object = None) -> Stream[K, Any]:
        """Transform many records in one call, for example with a model or a data frame library.

        Args:
            function: Called as `function(columns)`, where `columns["ms"]` is a list of that field of each
                record. It must return one result per record, or a dict of such columns.
            value: The format of the results, as in `Streams.stream`.

        Returns:
            A stream of the results, with the same keys.
        """
        return batches(self, function, value)

    def merge(self, *others: Stream[K, V]) -> Stream[K, V]:
        """Combine this stream with other streams.

        Args:
            *others: The other streams.

        Returns:
            A stream of the records of all inputs.

        Raises:
            ConfigError: An argument is not a stream.
        """
        for other in others:
            if not isinstance(other, Stream):
                raise ConfigError(
                    f"merge({other!r:.80}): expected streams, as in one.merge(two, three). Join a table, "
                    "or convert it with to_stream()",
                    option="merge",
                    value=repr(other)[:80],
                    allowed="streams",
                )
        key_format = merged_format([stream.key_format for stream in (self, *others)])
        streams = [in_format(stream, key_format) for stream in (self, *others)]
        nodes = [stream.node for stream in streams]

        def open(task: Task) -> Operate:
            return lambda *inputs: merged([rows for rows in inputs if rows is not None and len(rows)])

        node = self.program.add(Node("merge", nodes, open, asks=[VALUES], passes=ALL, is_by_row=True))
        is_same = all(other.value_format is self.value_format for other in others)
        is_moved = any(stream.is_moved for stream in streams)
        guard_merge(node, self.program, [stream.key_format for stream in streams], key_format)
        return self.program.stream(node, key_format, self.value_format if is_same else None, is_moved)

    def split(
        self, branches: Mapping[Any, Callable[[V], object]], otherwise: str | Handle | None = None
    ) -> Mapping[str, Stream[K, V]]:
        """Write each record to the first topic whose condition it satisfies.

        Args:
            branches: A condition for each topic, in the order in which they are tested.
            otherwise: The topic for the remaining records. By default they are dropped.

        Returns:
            The stream of each topic by name, for further processing.

        Raises:
            ConfigError: `branches` is not a mapping of topics to conditions.
        """
        if not isinstance(branches, Mapping):
            raise ConfigError(
                f"split({branches!r:.80}): expected a dict of topics and conditions, such as "
                '{"errors": col.status >= 500}',
                option="split",
                value=repr(branches)[:80],
                allowed="a dict of topics and conditions",
            )
        columns = [ColumnFunction(condition, "split").on_copies() for condition in branches.values()]

        def open(task: Task) -> Operate:
            def operate(rows: RowBatch) -> list[RowBatch]:
                found = []
                for column in columns:
                    results, rows = computed(task, column, rows, node)
                    found.append(rows.where(results))
                    rows = rows.where(list(map(not_, results)))
                return [*found, rows]

            return operate

        node = self.program.add(
            Node(
                "split",
                [self.node],
                open,
                detail=[name_of(topic) for topic in branches],
                arguments=described(conditions=columns),
                functions=columns,
                asks=looks_at(*columns),
                passes=ALL,
                is_by_row=True,
            )
        )
        topics = [*branches, *([] if otherwise is None else [otherwise])]
        streams: dict[str, Stream[K, V]] = {}
        for number, topic in enumerate(topics):
            name = name_of(topic)
            branch = self.program.add(
                Node("branch", [node], _nth(number), detail=repr(name), passes=ALL, is_by_row=True)
            )
            streams[name] = self.program.stream(branch, self.key_format, self.value_format, self.is_moved)
            streams[name].to(topic)
        return streams

    def join(
        self,
        other: Stream[K, Any] | Table[Any, Any] | GlobalTable,
        function: object = None,
        *,
        within: object = None,
        before: object = None,
        after: object = None,
        grace: object = None,
        on: object = None,
        key: Selector | None = None,
        value: object = None,
        store: str | None = None,
        where: object = None,
    ) -> Stream[K, Any]:
        """Join with a table, a global table or another stream, dropping records that have no match.

        With a table, each record is joined with the row for its key. With a stream, each pair of records
        that have equal keys and are close enough in time produces a result.

        Args:
            other: The right side of the join.
            function: Called as `function(left, right)` with both values. Defaults to returning the pair.
            within: For streams, the maximum time between the two records, such as `"15m"`. With `"forever"`,
                all records are kept.
            before: Instead of `within`, how much earlier the right record may be.
            after: Instead of `within`, how much later the right record may be.
            grace: For streams, how much longer to wait for out-of-order records.
            on: An alias of `function`.
            key: For a global table, a function or expression that computes the lookup key from the left
                value, such as `col.country`. Defaults to the record's key.
            value: The format of the results, as in `Streams.stream`.
            store: For streams, the name of the store that buffers the records.
            where: For a stream or table, a further condition for a match, called as `where(left, right)`.

        Returns:
            A stream of the results.

        Raises:
            ConfigError: An argument does not apply to this kind of join.
        """
        buffering = Buffering(within, before, after, grace, store)
        return self._joined("join", other, function if on is None else on, value, key, where, buffering)

    def left_join(
        self,
        other: Stream[K, Any] | Table[Any, Any] | GlobalTable,
        function: object = None,
        *,
        within: object = None,
        before: object = None,
        after: object = None,
        grace: object = None,
        on: object = None,
        key: Selector | None = None,
        value: object = None,
        store: str | None = None,
        where: object = None,
    ) -> Stream[K, Any]:
        """Join like `join`, but also emit unmatched records of this stream, with None as the right value.

        With a table they are emitted immediately. With a stream they are emitted when their join window
        closes.
        """
        buffering = Buffering(within, before, after, grace, store)
        return self._joined("left_join", other, function if on is None else on, value, key, where, buffering)

    def outer_join(
        self,
        other: Stream[K, Any],
        function: object = None,
        *,
        within: object = None,
        before: object = None,
        after: object = None,
        grace: object = None,
        on: object = None,
        value: object = None,
        store: str | None = None,
        where: object = None,
    ) -> Stream[K, Any]:
        """Join two streams like `join`, but also emit the unmatched records of both.

        They are emitted when their join window closes, with None for the missing side.
        """
        buffering = Buffering(within, before, after, grace, store)
        return self._joined(
            "outer_join", other, function if on is None else on, value, None, where, buffering
        )

    def _joined(
        self,
        word: str,
        other: Any,
        function: object,
        value: object,
        key: Selector | None,
        where: object,
        buffering: Buffering,
    ) -> Stream[K, Any]:
        kind = getattr(other, "kind", None)
        if kind == "global table" and where is not None:
            raise ConfigError(
                f"{word}(..., where=...) is not supported for a global table; filter the results instead",
                option="where",
                value=repr(where)[:80],
                allowed="with a stream or a table",
            )
        if kind == "global table" and word != "outer_join":
            return join_global(self, word, other, function, value, key)
        if key is not None:
            raise ConfigError(
                f"{word}(..., key={key!r:.80}): key= requires a global table. For other joins, call "
                "rekey(...) first",
                option="key",
                value=repr(key)[:80],
                allowed="with app.global_table(topic)",
            )

        if kind == "stream":
            left, right = aligned(self, other)
            return guarded(join_streams(left, word, right, function, value, where, buffering), left, right)
        if kind != "table" or word == "outer_join" or any(option is not None for option in buffering):
            raise ConfigError(
                f"{word}({other!r:.80}): expected a stream and a time limit such as within='15m', or, "
                "for join and left_join, a table without within, before, after, grace or store",
                option=word,
                value=repr(other)[:80],
                allowed="a table, or a stream and a time limit",
            )
        joiner = checked_joiner(function, word)
        condition = checked_condition(where)
        left, right = aligned(self, other)
        return guarded(join_table(left, word, right, joiner, value, condition), left, right)

    # -- deduplication and top-N -----------------------------------------------------------------------------

    def distinct(
        self, by: Callable[[V], object] | None = None, *, within: object = None, store: str | None = None
    ) -> Stream[K, V]:
        """Drop duplicate records, keeping the first one. Records whose value is None are dropped too.

        Args:
            by: A function or expression of the value, such as `col.id`. Records with equal results are
                duplicates, whatever their keys, unless the result is None. By default, both the key and the
                value must be equal.
            within: How long the first record is remembered, in event time, such as `"1h"` or `"forever"`. A
                duplicate with a later time is passed on, and is remembered in turn. A late record is remembered
                as long as a punctual one. This is required.
            store: The name of the state store. By default it is derived from the preceding steps.

        Returns:
            A stream of the remaining records.

        Raises:
            ConfigError: `within` is missing or invalid.
        """
        return distinct_of(self, by, within, store)

    def top(
        self, n: int, by: Callable[[V], object] = col, *, smallest: bool = False, store: str | None = None
    ) -> Table[str, list[V]]:
        """Keep the `n` largest values of the whole stream. Call `group_by` first to do so for each key.

        Args:
            n: The number of values.
            by: A function or expression that computes what is compared. It must always give the same result
                for a value. Records for which it is None are ignored, and earlier records win ties.
            smallest: Whether to keep the smallest values instead.
            store: The name of the state store. By default it is derived from the other arguments.

        Returns:
            A table with the single key `"top"`, whose value is the sorted list.

        Raises:
            ConfigError: `n` is not a positive integer.
        """
        return top_of_stream(self, TopArguments(n, by, smallest), store)

    # -- outputs ---------------------------------------------------------------------------------------------

    def to(
        self,
        topic: str | Handle | Selector,
        *,
        key: object = None,
        value: object = None,
        partitions: int | None = None,
        **others: NoReturn,
    ) -> None:
        """Write the records to a topic, creating it if necessary.

        Args:
            topic: The name of the topic, or a function or expression that computes it from each value. A
                record for which it returns None is not written. Keys and values are converted to the formats of a
                declared topic, and the error policy applies to those that it could not read.
            key: A serde of the schema registry to convert the keys to. Other formats have no effect: keys are
                written as they were read, or as `rekey` encoded them.
            value: The format of the values, as in `Streams.stream`. By default they keep the format in which
                they were read. Computed strings are written as UTF-8, bytes unchanged, and other values as
                JSON.
            partitions: The number of partitions if the topic is created. Defaults to the highest number
                among the input topics.
        """
        if others:
            raise unknown_argument(Stream.to, others)
        convert_key = None
        check_of = output_checks(self.program, topic, key is None, value is None)
        if declared := formats_of(topic):
            key, wanted = with_declared(topic, key, value)
            own = None if self.value_format is None else self.value_format.name
            if own not in ("bytes", declared.value.name) and wanted != "bytes":
                value = wanted
            convert_key = (
                None
                if uses_registry(key)
                else declared_key_converter(self.key_format, declared.key, str(name_of(topic)))
            )
        topic = name_of(topic)
        format = self.value_format if value is None else self.program.format(value, "value")
        keys = self.program.format(key, "key") if uses_registry(key) else None
        if any(map(uses_registry, (format, key, self.key_format))):
            node = schema_sink(
                self.node, topic, check_of, format, value is not None, self.key_format, keys, convert_key
            )
        else:
            node = sink(self.node, topic, check_of, format, value is not None, convert_key)
        if declared and convert_key:
            keys = self.program.format(declared.key, "key")
        node.format = format
        node.key_format = keys or self.key_format
        self.program.add(node)
        if isinstance(topic, str):
            self.program.outputs.setdefault(topic, partitions)
            description = self._as_output(node.key_format, format, value is not None)
            self.program.output_descriptions.setdefault(topic, []).append(description)
            self.program.output_types.setdefault(topic, []).append(partial(output_types, self, node))

    def _as_output(self, key_format: Format, format: Format | None, is_converted: bool) -> Description:
        """Describe the records that this stream writes to a topic."""
        values = None if format is None else encoding_of(format.codec)
        node = self.node
        if node not in self.program.table_nodes:
            return Description(value=values if values and values.shape.fields else None)
        while node.kind in ("final", "filter"):
            node = node.parents[0]
        if node in self.program.result_encodings and not is_converted:
            values = self.program.result_encodings[node]() or values
        return Description(key_encoding(key_format, self.program.table_nodes[self.node]), values, TABLE)

    def to_table(self, store: str | None = None, value: object = None) -> Table[K, V]:
        """Keep the latest value of each key. A record whose value is None deletes its key.

        Args:
            store: The name of the table's store. By default it is derived from the preceding steps.
            value: The format of the stored values, as in `Streams.stream`.

        Returns:
            The table.
        """
        return table_of(self, store, value)

    def repartition(self, partitions: int | None = None, name: str | None = None) -> Stream[K, V]:
        """Send each record to the partition of its key, through an internal topic.

        Args:
            partitions: The number of partitions of the topic. By default the application chooses it.
            name: The name used in the topic's name. By default it is derived from the preceding steps.

        Returns:
            The repartitioned stream.
        """
        return moved(self, partitions, name)

    # -- grouping --------------------------------------------------------------------------------------------

    def group_by[R](self, key: Callable[[V], R], format: object = None) -> Grouped[R, V]:
        """Group the records by a key computed from their values.

        Args:
            key: A function or expression of the value.
            format: The format of the keys, as in `rekey`.

        Returns:
            The groups, to be windowed or aggregated.
        """
        return self.program.grouped(self, ColumnFunction(key, "group_by"), self.program.key_format(format))

    def group_by_key(self) -> Grouped[K, V]:
        """Group the records by their existing key. Records without a key are dropped.

        Returns:
            The groups, to be windowed or aggregated.
        """
        return self.program.grouped(self, None, self.key_format)


def _nth(number: int) -> Callable[[Task], Operate]:
    return lambda task: lambda branches: branches[number]


def _with_changes(rows: RowBatch, values: list[Any], originals: list[Any], format: Format | None) -> RowBatch:
    """Replace the bytes of the rows that a function has changed in place.

    `values` are the values that it was called with, and `originals` their earlier copies.
    """
    if is_equal(values, originals):
        return rows
    changed = {id(value) for value, old in zip(values, originals, strict=True) if not is_equal(value, old)}
    if format is not None and not uses_registry(format):
        with suppress(Exception):  # a step that writes such a value reports its record
            pairs = zip(rows.shown, rows.encoded or (), strict=True)
            encoded = [format.encode_one(value) if id(value) in changed else data for value, data in pairs]
            return rows.with_values(rows.shown, encoded)
    return rows.with_values(rows.shown)


def _flattened(rows: RowBatch, results: list[Any]) -> RowBatch:
    if not set(map(type, results)) <= {list, tuple}:
        results = list(map(elements_of, results))
    counts = list(map(len, results))

    def repeated(column: Sequence[Any]) -> list[Any]:
        return list(chain.from_iterable(map(repeat, column, counts)))

    return RowBatch(
        lambda: repeated(rows.keys),
        list(chain.from_iterable(results)),
        None,
        lambda: repeated(rows.timestamps),
        lambda: repeated(rows.order),
        newest_ms=lambda: max(compress(rows.timestamps, counts)),
        headers=None if rows.headers is None else repeated(rows.headers),
    )
