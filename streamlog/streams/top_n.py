"""The `top` and `distinct` methods of streams, tables and groups."""

from functools import partial
from typing import Any, Final, cast

import msgspec

from streamlog.config.durations import duration_ms, format_duration
from streamlog.errors import ConfigError
from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.copies import read_only
from streamlog.streams.rows.csv_cells import retyped, with_text_types
from streamlog.streams.rows.expressions import ColumnFunction
from streamlog.streams.rows.formats import Bytes, Format, written_keys
from streamlog.streams.rows.sort_order import SortColumn, SortOrder
from streamlog.streams.rows.topology import EACH, OLDS, VALUES, Node
from streamlog.streams.rows.typedefs import AggregateState, ComputeColumn, Partial, Value
from streamlog.streams.rows.windows import TimeWindows
from streamlog.streams.steps.aggregates import Aggregate
from streamlog.streams.steps.distinct import add_distinct
from streamlog.streams.steps.key_by import GroupingRule, encoded_keys, regrouped
from streamlog.streams.steps.key_types import watch_keys
from streamlog.streams.steps.keyed_state import Lifetime
from streamlog.streams.steps.materialize import kept_as
from streamlog.streams.steps.top_n import Ranking, results_of, top
from streamlog.streams.steps.typedefs import AnyStream, AnyTable, StreamOrTable
from streamlog.streams.tasks.store import WINDOW_MARK, split_key
from streamlog.values.keys import NULL_KEY

TOP_KEY: Final = b"top"
"""The key of a top-N of all records or rows."""
_pack: Final = msgspec.msgpack.Encoder().encode


class TopArguments:
    """The arguments of `top`."""

    def __init__(self, n: object, by: object, smallest: bool) -> None:
        if type(n) is not int or n < 1:
            raise ConfigError(
                f"invalid top({n!r:.80}): expected the number of values to keep, as in top(10, by=col.price)",
                option="n",
                value=repr(n)[:80],
                allowed="an integer of at least 1",
            )
        self.n, self.smallest = n, smallest
        self.by = ColumnFunction(by, "top").on_copies()  # it is also applied to stored values
        self.by.sorted_by = self.by

    def __repr__(self) -> str:
        return f"{'smallest' if self.smallest else 'largest'} {self.n} by {self.by}"

    def ranking(self, compute: ComputeColumn) -> Ranking:
        """Return the ranking of rows, given the function that computes what they are compared by."""
        return Ranking(SortOrder(SortColumn(compute, is_descending=not self.smallest)), self.n)


class WindowTop(Aggregate):
    """A top-N as an aggregate, for windows. Partials and states are sorted lists of `[compared, value]`."""

    name = "top"
    holds = 2

    def __init__(self, arguments: TopArguments) -> None:
        @read_only
        def with_compared(value: Any) -> list[Any] | None:
            (compared,) = arguments.by.of(with_text_types(arguments.by, [value]))
            return None if compared is None else [compared, value]

        super().__init__(with_compared)
        assert self.argument is not None
        self.argument.sorted_by = arguments.by
        self._arguments = arguments
        self._order = arguments.ranking(
            lambda pairs: retyped(arguments.by, [pair[0] for pair in pairs])
        ).order

    def __repr__(self) -> str:
        return f"top({self._arguments})"

    def gather(self, values: list[Value]) -> list[Value]:
        return [values[index] for index in self._order.indexes(values)[: self._arguments.n]]

    def join(self, state: AggregateState, partial: Partial) -> AggregateState:
        return self.gather((state or []) + partial)

    def combined(self, partial: Partial, later: Partial) -> Partial:
        return self.join(partial, later)

    def result(self, state: AggregateState) -> Value:
        return [value for _, value in state]


def _record_key(rows: RowBatch) -> Bytes:
    return rows.keys


def _all_rows(rows: RowBatch) -> Bytes:
    return [TOP_KEY] * len(rows)


def _key_or_value(rows: RowBatch) -> Bytes:
    pairs = zip(rows.keys, rows.shown, strict=True)
    return written_keys([value if key is None else key for key, value in pairs])


def _stored_format(of: StreamOrTable) -> Format:
    format: Format | None = of.value_format
    if format is None:
        format = of.program.format("msgpack", "value")
        assert format is not None
        format.is_named = False
    return format


def top_of_groups(
    of: StreamOrTable,
    key: ColumnFunction | None,
    key_format: Format,
    arguments: TopArguments,
    store: str | None,
) -> AnyTable:
    """Add a top-N for each group of a stream or table. If `key` is None, the groups are the record keys."""
    name = store or of.program.topology.generated_name(f"top-{arguments}-of-{'key' if key is None else key}")
    grouping = GroupingRule(
        key or _record_key, arguments.by, keeps_windows=getattr(of, "windows", None) is not None
    )
    if key is not None:
        watch_keys(of.program, key_format, name)
        grouping = grouping._replace(key_format=key_format)
    is_moved = key is not None or of.is_moved
    return _top(of, grouping, key_format, arguments, arguments.by.of, name, is_moved, store is not None)


def top_of_stream(stream: AnyStream, arguments: TopArguments, store: str | None) -> AnyTable:
    """Add `stream.top(...)` to the topology."""
    name, key_format = (
        store or stream.program.topology.generated_name(f"top-{arguments}"),
        stream.program.key_format(None),
    )
    return _top(
        stream,
        GroupingRule(_all_rows, arguments.by),
        key_format,
        arguments,
        arguments.by.of,
        name,
        True,
        True,
    )


def top_of_table(table: AnyTable, arguments: TopArguments, store: str | None) -> AnyTable:
    """Add `table.top(...)` to the topology."""
    if table.windows is not None and not isinstance(table.windows, TimeWindows):
        raise ConfigError(
            "top is not supported for session and sliding windows, because each key has its own windows; call "
            "to_stream() first",
            option="top",
            value=repr(table)[:200],
            allowed="a table without windows, or with tumbling or hopping windows",
        )

    def compared(pairs: list[Any]) -> list[Any]:
        return arguments.by.of([value for _, value in pairs])

    def with_keys(rows: RowBatch) -> RowBatch:
        keys = decoded_keys(table, rows.keys)
        olds, afters = (
            [None if value is None else (key, value) for key, value in zip(keys, values, strict=True)]
            for values in (rows.olds or [None] * len(rows), rows.shown)
        )
        return RowBatch(rows.keys, afters, None, rows.timestamps, rows.order, olds)

    @read_only
    def by(pair: Any) -> Any:
        return compared([pair])[0]

    program = table.program
    node = Node(
        "with_key", [table.node], lambda task: with_keys, asks=[VALUES, OLDS], passes=[EACH], is_table=True
    )
    pairs = program.table(program.add(node), table.key_format, None, table.windows)
    grouping = GroupingRule(_all_rows, ColumnFunction(by, "top"), keeps_windows=table.windows is not None)
    name = store or table.program.topology.generated_name(f"top-{arguments}-of-{table.node.meaning}")
    return _top(pairs, grouping, program.key_format(None), arguments, compared, name, True, store is not None)


def _top(
    of: StreamOrTable,
    grouping: GroupingRule,
    key_format: Format,
    arguments: TopArguments,
    compute: ComputeColumn,
    name: str,
    is_moved: bool,
    is_named: bool,
) -> AnyTable:
    program, ranking = (
        of.program,
        arguments.ranking(lambda rows: compute(with_text_types(arguments.by, rows))),
    )
    rows = regrouped(of, grouping, _stored_format(of), name if is_moved else None)
    if not rows.is_table:
        results = program.results[name] = partial(results_of, rows.format)
        node = top(rows, ranking, name, repr(arguments), key_format=key_format)
        node.functions = [arguments.by]
        return program.table(node, key_format, None, results=results)
    lifetime, windows = Lifetime(), cast(AnyTable, of).windows
    if windows is not None:
        lifetime = Lifetime(lambda groups, _: [split_key(group)[1] + windows.keep_ms for group in groups])
    node = top(rows, ranking, f"{name}-rows", repr(arguments), lifetime, key_format)
    node.functions = [arguments.by]
    table = program.table(node, key_format, None, windows)
    return kept_as(table, name) if is_named else table


def decoded_keys(of: StreamOrTable, keys: Bytes) -> list[Value]:
    """Decode the keys of a stream or table, without their windows."""
    if getattr(of, "windows", None) is not None:
        keys = [key and key.rpartition(WINDOW_MARK)[0] for key in keys]
    decoded: list[Any] = of.key_format.decode([None if key == NULL_KEY else key for key in keys])
    return decoded


def distinct_of(stream: AnyStream, by: object, within: object, store: str | None) -> AnyStream:
    """Add `stream.distinct(...)` to the topology."""
    if within is None:
        raise ConfigError(
            "distinct requires a time for which records are remembered: pass within='1h', or within='forever'",
            option="within",
            value=None,
            allowed="a duration such as '1h', or 'forever'",
        )
    keep_ms = None if within == "forever" else duration_ms(within, "within")
    key = None if by is None else ColumnFunction(by, "distinct").on_copies()
    what = "key and value" if key is None else repr(key)
    name = store or stream.program.topology.generated_name(f"distinct-{what}-of-{stream.node.meaning}")
    grouping = GroupingRule(key or _key_or_value, keeps_ungrouped=True)
    rows = regrouped(stream, grouping, _stored_format(stream), name, with_keys=True)

    def identities(some: RowBatch) -> list[Any]:
        values = encoded_keys([value for _, value in some.shown])
        return [_pack((key, value)) for (key, _), value in zip(some.shown, values, strict=True)]

    def with_own_keys(some: RowBatch) -> RowBatch:
        keys, values = map(list, zip(*some.shown, strict=True))
        return some.with_values(values, some.encoded).with_keys(keys)

    detail = f"{what}, {'forever' if keep_ms is None else format_duration(keep_ms)}"
    firsts = add_distinct(rows, name, detail, Lifetime(keep_ms=keep_ms), identities if key is None else None)
    node = Node("restore_keys", [firsts], lambda task: with_own_keys, asks=[VALUES], passes=[EACH])
    return stream.program.stream(
        stream.program.add(node), stream.key_format, stream.value_format, is_moved=True
    )
