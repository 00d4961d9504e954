"""The `Table` class, which represents the latest value of each key.

A table is processed as a sequence of changes. Each change also carries the previous value, so that
aggregates can retract it.
"""

from functools import partial
from typing import Any, Literal, NoReturn, overload
lazy from collections.abc import Callable

from streamlog.client.handles import Handle
from streamlog.config.durations import Duration, duration_ms
from streamlog.errors import ConfigError
from streamlog.streams.rows.aliases import SuggestsNames
from streamlog.streams.rows.arguments import described
from streamlog.streams.rows.batch import RowBatch, has_none
from streamlog.streams.rows.expressions import ColumnFunction, Selector, col, of_key_and_value
from streamlog.streams.rows.formats import Format
from streamlog.streams.rows.topology import EACH, OLDS, VALUES, Node, Operate
from streamlog.streams.steps.evaluation import all_computed
from streamlog.streams.steps.joins.join_keys import aligned, guarded
from streamlog.streams.steps.key_types import key_decoder
from streamlog.streams.steps.result_types import result_type
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.grouped import Grouped
lazy from streamlog.streams.rows.windows import Windows
lazy from streamlog.streams.steps.joins.foreign_key_join import join_foreign
lazy from streamlog.streams.steps.joins.table_join import join_tables
lazy from streamlog.streams.steps.suppress import final
lazy from streamlog.streams.steps.window_values import window_values
lazy from streamlog.streams.stream import Stream
lazy from streamlog.streams.tasks.task import Task
lazy from streamlog.streams.top_n import TopArguments, top_of_table


class Table[K, V](SuggestsNames):
    """The latest value of each key, created by `Streams.table`, an aggregation or a join of tables."""

    def __init__(
        self,
        program: ProgramBuilder,
        node: Node,
        key_format: Format,
        value_format: Format | None,
        windows: Windows | None = None,
        results: Callable[[list[Any]], list[Any]] | None = None,
    ) -> None:
        self.kind = "table"
        self.is_moved = False
        self.program = program
        self.node = node
        self.key_format = key_format
        self.value_format = value_format
        self.windows = windows
        self.results = results
        """For an aggregation, the function that converts stored states to results."""

    def __repr__(self) -> str:
        return f"<Table {self.node.meaning}>"

    @overload
    def filter(self, condition: Callable[[V], object]) -> Table[K, V]: ...
    @overload
    def filter(self, condition: Callable[[K, V], object], *, with_key: Literal[True]) -> Table[K, V]: ...
    def filter(self, condition: Callable[..., object], *, with_key: bool = False) -> Table[K, V]:
        """Keep only the rows that satisfy a condition. A row that stops satisfying it is deleted.

        Args:
            condition: A function or expression of the value.
            with_key: Whether the function is called as `function(key, value)`. The key has no window.

        Returns:
            The filtered table.
        """
        return self._changed(
            "filter",
            condition,
            lambda values, results: [
                value if result else None for value, result in zip(values, results, strict=True)
            ],
            self.value_format,
            with_key,
        )

    @overload
    def map[R](self, function: Callable[[V], R], value: object = None) -> Table[K, R]: ...
    @overload
    def map[R](
        self, function: Callable[[K, V], R], value: object = None, *, with_key: Literal[True]
    ) -> Table[K, R]: ...
    def map[R](
        self, function: Callable[..., R], value: object = None, *, with_key: bool = False
    ) -> Table[K, R]:
        """Replace the value of each row.

        Args:
            function: A function or expression of the value. When a row changes, it is applied to both the
                old and the new value.
            value: The format of the results, as in `Streams.stream`.
            with_key: Whether the function is called as `function(key, value)`. The key has no window.

        Returns:
            A table of the new values.
        """
        format = None if value is None else self.program.format(value, "value")
        return self._changed("map", function, lambda values, results: results, format, with_key)

    def _changed(
        self, kind: str, given: object, change: Any, format: Format | None, with_key: bool
    ) -> Table[K, Any]:
        column = ColumnFunction(
            of_key_and_value(given, kind, self._key_decoder()) if with_key else given, kind
        )
        keeps_bytes = kind == "filter" and self.node.reuses_bytes
        if keeps_bytes:  # A later store relies on the values being equal to their bytes.
            column = column.on_copies()

        def open(task: Task) -> Operate:
            def side(rows: RowBatch, values: list[Any]) -> list[Any]:
                """Apply the function to the old or the new values. None stays None."""
                indexes: Any = range(len(values))  # used as keys, to identify the rows that remain
                given = list(zip(rows.keys, values, strict=True)) if with_key else values
                some = RowBatch(indexes, given, None, rows.timestamps, rows.order)
                if has_none(values):
                    some = some.where([value is not None for value in values])
                (results,), good = all_computed(task, [column], some, node)
                if len(good) == len(values):
                    return list(change(values, results))
                made: list[Any] = [None] * len(values)
                indexes = good.keys
                for index, result in zip(
                    indexes, change(map(values.__getitem__, indexes), results), strict=True
                ):
                    made[index] = result
                return made

            def operate(rows: RowBatch) -> RowBatch:
                rows = task.owned(node, rows)
                olds = task.on_olds(side, rows, rows.olds or [None] * len(rows))
                new_values = side(rows, rows.shown)
                changed = [
                    old is not None or new is not None for old, new in zip(olds, new_values, strict=True)
                ]
                encoded = (
                    change(rows.encoded, [new is not None for new in new_values])
                    if keeps_bytes and rows.encoded
                    else None
                )
                return RowBatch(
                    rows.keys, new_values, encoded, rows.timestamps, rows.order, olds, headers=rows.headers
                ).where(changed)

            return operate

        node = self.program.add(
            Node(
                kind,
                [self.node],
                open,
                detail=column,
                asks=[VALUES, OLDS],
                passes=[EACH],
                is_table=True,
                modifies=column.modifies,
                shares=column.has_constants,
                reuses_bytes=keeps_bytes,
                arguments=described(value=format if kind == "map" else None, with_key=with_key),
            )
        )
        if kind == "map":
            self.program.result_types[node] = partial(result_type, column.given, self)
        return self.program.table(node, self.key_format, format, self.windows)

    def _key_decoder(self) -> Callable[[bytes], Any]:
        decode = key_decoder(self.key_format)
        return decode if self.windows is None else lambda key: decode(key.rpartition(b"@")[0])

    def top(
        self, n: int, by: Callable[[V], object] = col, *, smallest: bool = False, store: str | None = None
    ) -> Table[str, list[tuple[K, V]]]:
        """Keep the `n` rows with the largest values, separately for each window if the table has windows.

        Args:
            n: The number of rows.
            by: A function or expression that computes what is compared. It must always give the same result
                for a value. Rows for which it is None are ignored, and lower keys win ties.
            smallest: Whether to keep the rows with the smallest values instead.
            store: The name of a state store for the result, if it should have one.

        Returns:
            A table with the single key `"top"`, whose value is the sorted list of `(key, value)` pairs.

        Raises:
            ConfigError: `n` is not a positive integer, or the table has session or sliding windows.
        """
        return top_of_table(self, TopArguments(n, by, smallest), store)

    def to(
        self,
        topic: str | Handle | Selector,
        *,
        key: object = None,
        value: object = None,
        partitions: int | None = None,
        **others: NoReturn,
    ) -> None:
        """Write each change to a topic. The arguments are those of `Stream.to`.

        A deletion is written as a tombstone. The keys of a windowed table end in `@` and the window's start.
        """
        self.to_stream().to(topic, key=key, value=value, partitions=partitions, **others)

    @overload
    def to_stream(self) -> Stream[K, V]: ...

    @overload
    def to_stream(self, windows: bool) -> Stream[K, Any]: ...

    def to_stream(self, windows: bool = False) -> Stream[K, Any]:
        """Convert the table to a stream of its changes.

        Args:
            windows: For a windowed table, whether to emit the plain key and a value with the attributes
                `start_ms`, `end_ms` and `value`.

        Returns:
            A stream with one record per change.

        Raises:
            ConfigError: `windows` is true, but the table is not windowed.
        """
        if windows:
            return window_values(self)
        return self.program.stream(self.node, self.key_format, self.value_format)

    def emit(self, when: str, *, idle: object = None, idle_ms: Duration | None = None) -> Table[K, V]:
        """Choose when a windowed aggregation emits its results.

        Args:
            when: `"updates"` emits the latest result of each changed key and window once per batch.
                `"final"` emits one result per key when the window closes, by default five seconds of stream time
                after its end.
            idle: With `"final"`, a duration such as `"30s"`. When a task has received no record for that long
                by the wall clock, its open windows close and are emitted. Records that arrive for them
                afterwards are late.
            idle_ms: The duration in milliseconds, as an alternative to `idle`.

        Returns:
            The table with this behavior.

        Raises:
            ConfigError: An argument is invalid, `"final"` does not directly follow a windowed aggregation, or
                `idle` is given without `"final"`.
        """
        if when not in ("updates", "final") or (when == "final" and not (self.windows and self.results)):
            raise ConfigError(
                f"emit({when!r}): expected 'updates', or 'final' directly after a windowed aggregation",
                option="emit",
                value=when,
                allowed="'updates', 'final'",
            )
        if idle is not None or idle_ms is not None:
            idle_ms = duration_ms(idle, "idle", idle_ms, least_ms=1)
            if when != "final":
                raise ConfigError(
                    f"emit({when!r}, idle=...): idle applies only to emit('final'), because updates are not delayed",
                    option="idle",
                    value=idle_ms,
                    allowed="only with emit('final')",
                )
        if when == "updates" or self.windows is None or self.results is None:
            return self
        node = final(self.program, self.node, self.windows, idle_ms)
        return self.program.table(node, self.key_format, self.value_format, self.windows)

    def join(
        self,
        other: Table[Any, Any],
        function: object = None,
        *,
        on: Selector | None = None,
        value: object = None,
    ) -> Table[K, Any]:
        """Join with another table, keeping the rows that have a match. A change to either updates the result.

        Args:
            other: The right table.
            function: Called as `function(left, right)` with both values. Defaults to returning the pair.
            on: For a foreign-key join, a function or expression that computes the right table's key from the
                left value, such as `col.owner`. By default rows with equal keys are joined.
            value: The format of the results, as in `Streams.stream`.

        Returns:
            A table of the results, with the keys of this table.

        Raises:
            ConfigError: `other` is not a table.
        """
        return self._joined("join", other, function, on, value)

    def left_join(
        self,
        other: Table[Any, Any],
        function: object = None,
        *,
        on: Selector | None = None,
        value: object = None,
    ) -> Table[K, Any]:
        """Join like `join`, but keep all rows of this table. A missing right value is None."""
        return self._joined("left_join", other, function, on, value)

    def outer_join(
        self, other: Table[Any, Any], function: object = None, *, value: object = None
    ) -> Table[K, Any]:
        """Join by key like `join`, but keep the rows of both tables. A missing side is None."""
        return self._joined("outer_join", other, function, None, value)

    def _joined(
        self, word: str, other: Table[Any, Any], function: object, on: object, value: object
    ) -> Table[K, Any]:
        if getattr(other, "kind", None) != "table":
            raise ConfigError(
                f"a table can only be joined with a table, not {other!r:.80}. To join a stream with it, write "
                f"stream.{word}(table, function)",
                option=word,
                value=repr(other)[:80],
                allowed="a table",
            )
        if on is not None:
            return join_foreign(self, word, other, function, on, value)
        left, right = aligned(self, other)
        return guarded(join_tables(left, word, right, function, value), left, right)

    def group_by[R](self, key: Callable[[V], R], format: object = None) -> Grouped[R, V]:
        """Group the rows by a key computed from their values. A changed row's old value is retracted.

        A windowed table is grouped within each window, and the result has the same windows.

        Args:
            key: A function or expression of the value.
            format: The format of the keys, as in `Stream.rekey`.

        Returns:
            The groups, to be aggregated.

        Raises:
            ConfigError: The table has session or sliding windows.
        """
        return self.program.grouped(self, ColumnFunction(key, "group_by"), self.program.key_format(format))
