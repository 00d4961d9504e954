"""Execute a pull query over the current rows of a table.

    blocks --WHERE--> used columns ------------------------SELECT, ORDER BY, LIMIT--> blocks
                      groups and windows, aggregated --HAVING--^

Rows flow through block by block, so an enclosing query can read the result as it is computed. Only OVER and an
ORDER BY without LIMIT hold all rows.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import compress
from typing import Any, Final, NamedTuple

import msgspec

from streamlog.client.cancellation import check_cancelled
from streamlog.client.rows import Rows
from streamlog.errors import SqlError
from streamlog.sql import provenance, syntax
from streamlog.sql.columns.plan import (
    Plan,
    QueryInput,
    chosen_rows,
    is_predicate,
    is_repeatable,
)
from streamlog.sql.columns.ranges import Ranges, Seekable, ranges_of
from streamlog.sql.columns.scan import ROW_ORDER, Scan
from streamlog.sql.columns.sort import GroupKeys, keys_of, ordered
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.functions.types import BIGINT, SqlType
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import changed, conditions_of, parts_of
from streamlog.sql.persistent.common.explode import exploded
from streamlog.sql.pull.group_by import grouped
from streamlog.sql.pull.key_lookup import KeyLookup, equalities_in, key_lookup
from streamlog.sql.pull.materialized_tables import MaterializedTable
from streamlog.sql.typedefs import Block, Column, Parameters
lazy from streamlog.sql.columns.window_functions import over, with_common_type
lazy from streamlog.sql.columns.window_tables import check_time
lazy from streamlog.sql.pull.row_order import in_row_order
lazy from streamlog.sql.pull.top_rows import TopRows

type Chunk = tuple[int, list[Column]]
"""A number of result rows, and their columns."""
_BUFFERED_ROWS: Final = 50_000
_EXPLODED_ROWS: Final = 256
"""The number of input rows that are exploded at a time. Each can become many rows."""


class ColumnarResult(msgspec.Struct):
    """The result of a query, stored by column."""

    names: list[str]
    types: list[SqlType]
    columns: list[Column]

    @property
    def rows(self) -> Rows:
        return Rows(self.names, list(zip(*self.columns, strict=True)), types=self.types)


class Selection(NamedTuple):
    """A query of the form `SELECT columns FROM table WHERE compared = ? ORDER BY columns LIMIT limit`."""

    table: Scan | MaterializedTable
    lookup: KeyLookup | None
    """The lookup, if the compared column is the key."""
    compared: str
    columns: list[str]
    """The columns of the result, followed by one for each item of `order`."""
    order: Sequence[syntax.Order]
    limit: int | None


def answer(
    text: str, query: syntax.Query, table: QueryInput, parameters: Parameters, time: syntax.Expression
) -> ColumnarResult:
    """Plan and execute a pull query. The arguments are those of `PullQuery`.

    Raises:
        SqlError: The query is invalid or cannot be evaluated.
    """
    return PullQuery(text, query, table, parameters, time).answer()


class PullQuery:
    """A validated query over a table that can be executed repeatedly.

    Attributes:
        names: The names of the result columns.
        types: Their types.
    """

    def __init__(
        self,
        text: str,
        query: syntax.Query,
        table: QueryInput,
        parameters: Parameters,
        time: syntax.Expression,
        order: syntax.Expression | None = None,
    ) -> None:
        """Plan and validate the query.

        Args:
            text: The SQL text, for error positions.
            query: The parsed query.
            table: The table to read.
            parameters: The values of the `?` placeholders.
            time: The expression for a row's timestamp, used to assign windows.
            order: The expression for a row's `ROW_ORDER`, if the table has one.

        Raises:
            SqlError: The query is invalid.
        """
        if query.partition_by:
            at, width = query.partition_by[0].at, query.partition_by[0].width
            message = "PARTITION BY requires a persistent query: CREATE STREAM ... AS SELECT"
            raise error_at(text, at, width, message)
        self._exploded = exploded(text, query)
        query = self._exploded.query
        self._plan = plan = Plan(text, query, table, parameters)
        if plan.is_grouped:
            self._exploded.refuse_groups(text)
        self._query, self._table, self._time = query, table, time
        shown = list(plan.selected)
        if query.window is not None:
            if not plan.is_grouped:
                message = "WINDOW requires GROUP BY or an aggregate"
                raise error_at(text, query.window.at, query.window.width, message)
            if query.window.time is not None:
                check_time(text, query.window.time, plan.rows)
        shown += plan.unselected_bounds
        self.names = [*plan.names, *(column.name for column in shown[len(plan.names) :])]
        self.types = [
            self._exploded.type_of(text, column.expression, plan.results.check(column.expression).type)
            for column in shown
        ]
        self._expressions = [*(column.expression for column in shown), *plan.distinct_on, *plan.order]
        inputs = plan.inputs if query.where is None else plan.inputs[1:]
        self._order = order
        if order is not None and plan.is_grouped:
            plan.calls = [in_row_order(call, order) for call in plan.calls]
            inputs = [*inputs, order]
        self._used = plan.rows.used([*inputs, *([time] if query.window is not None else [])])
        self._overs: list[syntax.Over] = []
        """The window function calls (OVER), which are computed before the other expressions."""
        self._results = plan.results
        self._qualify: syntax.Expression | None = changed(plan.qualify, self._column_of)
        if self._overs or any(
            isinstance(part, syntax.Over) for expression in self._expressions for part in parts_of(expression)
        ):
            if self._exploded.cubes:
                message = "EXPLODE cannot be combined with OVER; move EXPLODE to a subquery"
                raise error_at(text, query.at, query.width, message)
            self._expressions = [changed(expression, self._column_of) for expression in self._expressions]
            types = {
                f"over {number}": plan.results.check(call).type for number, call in enumerate(self._overs)
            }
            self._results = plan.results.with_more(types)
        if query.where is not None and isinstance(table, Seekable):
            table.restrict(ranges_of(query.where, plan.rows))
        self._lookup = None
        if query.where is not None and isinstance(table, (Scan, MaterializedTable)):
            self._lookup = table.lookup = key_lookup(table.topic, query.where, plan.rows, parameters)
        if query.where is not None and isinstance(table, Scan):
            table.equalities = partial(equalities_in, query.where, plan.rows, table.topic)
        self._prefilter(None, None)

    @property
    def unscanned_topic(self) -> TopicSource | None:
        """The query's topic, if its rows are found by key, in a query's store, or were last read from memory."""
        table = self._table
        if isinstance(table, MaterializedTable):
            return table.topic
        return table.topic if isinstance(table, Scan) and (table.is_indexed or table.is_cached) else None

    def selection(self) -> Selection | None:
        """Describe the query if it only selects and sorts the columns of the rows in which one equals a parameter."""
        query, rows, table = self._query, self._plan.rows, self._table
        where = query.where
        if not isinstance(where, syntax.Binary) or not isinstance(table, (Scan, MaterializedTable)):
            return None
        operands = {type(where.left), type(where.right)}
        is_equality = where.operator == "=" and operands == {syntax.Name, syntax.Parameter}
        omits_rows = self._plan.is_grouped or query.distinct_on or query.offset
        has_columns = all(isinstance(expression, syntax.Name) for expression in self._expressions)
        if not is_equality or omits_rows or self._overs or self._exploded.cubes or not has_columns:
            return None
        columns = [rows.used_by(expression)[0] for expression in self._expressions]
        return Selection(table, self._lookup, rows.used_by(where)[0], columns, query.order_by, query.limit)

    def select_order(self) -> None:
        """Add `ROW_ORDER` to the result columns, unless the query groups or sorts its rows."""
        query = self._query
        if self._order is not None and not (self._plan.is_grouped or query.order_by or query.distinct_on):
            self.names.append(ROW_ORDER)
            self.types.append(BIGINT)
            self._expressions.append(self._order)
            self._used = [*self._used, *self._plan.rows.used([self._order])]

    def _prefilter(self, key: syntax.Expression | None, top: TopRows | None) -> None:
        """Let a scan drop the rows that fail WHERE, or whose sort `key` is past the top rows, before decoding all."""
        rows, where = self._plan.rows, self._query.where
        expressions = [expression for expression in (where, key) if expression is not None]
        if not isinstance(self._table, Scan) or not expressions or not all(map(is_repeatable, expressions)):
            return

        conditions = [] if where is None else conditions_of(where)
        if where is not None and not all(map(is_predicate, conditions)):
            conditions = [where]

        def select(block: Block, count: int) -> Sequence[int]:
            kept: Sequence[int] = range(count)

            def remaining(expression: syntax.Expression) -> Block:
                if len(kept) == count:
                    return block
                return {name: list(map(block[name].__getitem__, kept)) for name in rows.used_by(expression)}

            for condition in conditions:
                kept = list(compress(kept, rows.mask(condition, remaining(condition), len(kept))))
                if not kept:
                    return kept
            if key is None or top is None:
                return kept
            return [kept[row] for row in top.candidates(rows.compute(key, remaining(key), len(kept)))]

        self._table.prefilter(rows.used(expressions), select)
        if key is None and self._table.topic.needs is not None:
            self._table.topic.needs.restrict((rows.used(expressions), select))

    def _column_of(self, node: syntax.Node) -> syntax.Node | None:
        """Replace a window function call with a reference to the column that will hold its results."""
        if not isinstance(node, syntax.Over):
            return None
        call = with_common_type(node, lambda part: self._plan.results.check(part).type)
        if call not in self._overs:  # An alias repeats its call.
            self._overs.append(call)
        return syntax.Name(f"over {self._overs.index(call)}", at=node.at, width=node.width)

    def bind(self, parameters: Parameters) -> None:
        """Bind new values to the `?` placeholders. They must have the same types as the original values.

        The table must not have been restricted to ranges, because it would keep those of the original values.
        """
        if self._lookup is not None:
            self._lookup.parameters = parameters
        if isinstance(self._table, MaterializedTable):
            self._table.parameters = parameters
        for evaluator in {
            id(evaluator): evaluator for evaluator in (self._plan.rows, self._plan.results, self._results)
        }.values():
            evaluator.bind(parameters)

    def restrict(self, ranges: Mapping[int, Ranges]) -> None:
        """Pass ranges of result columns, by position, on to the table if its rows map directly to result rows."""
        query, plan = self._query, self._plan
        omits_rows = query.limit is not None or query.offset or query.distinct_on
        if plan.is_grouped or self._overs or self._exploded.cubes or omits_rows:
            return
        for position, some in ranges.items():
            expression = self._expressions[position]
            if isinstance(expression, syntax.Name) and isinstance(self._table, Seekable):
                self._table.restrict({plan.rows.used([expression])[0]: some})

    def answer(self) -> ColumnarResult:
        """Execute the query against the current data."""
        positions = range(len(self.names))
        return ColumnarResult(self.names, self.types, concatenated(self.chunks(positions), len(positions))[1])

    def chunks(self, positions: Sequence[int]) -> Iterator[Chunk]:
        """Execute the query, and yield the result columns at the given positions."""
        query = self._query
        if query.limit == 0:
            return
        expressions = [self._expressions[position] for position in positions]
        expressions += self._expressions[len(self.names) :]
        end = None if query.limit is None else query.offset + query.limit
        if query.distinct_on:
            keys = slice(len(positions), len(positions) + len(query.distinct_on))
            chunks = iter([first_rows(self._evaluated(expressions), len(expressions), keys, query.order_by)])
        else:
            chunks = self._sorted(expressions, end) if query.order_by else self._evaluated(expressions)
        seen = 0
        for count, columns in chunks:
            low, high = max(0, query.offset - seen), count if end is None else min(count, end - seen)
            if high - low == count:
                yield count, columns[: len(positions)]
            elif low < high:
                yield high - low, [column[low:high] for column in columns[: len(positions)]]
            seen += count
            if end is not None and seen >= end:
                return

    def _sorted(self, expressions: Sequence[syntax.Expression], limit: int | None) -> Iterator[Chunk]:
        """Yield the first `limit` rows in sort order. The last of the expressions are the sort keys."""
        order = self._query.order_by
        first_key = len(expressions) - len(order)
        if limit is None:
            count, columns = concatenated(self._evaluated(expressions), len(expressions))
            rows = ordered(columns[first_key:], order)
            yield count, [list(map(column.__getitem__, rows)) for column in columns[:first_key]]
            return
        top = TopRows(len(expressions), order, limit)
        if self._exploded.cubes:
            for _, columns in self._evaluated(expressions):
                top.add(columns)
        else:
            if not self._plan.is_grouped and not self._overs:
                self._prefilter(expressions[first_key], top)
            for count, block in self._inputs(expressions):
                keys = self._results.compute(expressions[first_key], block, count)
                rows = top.candidates(keys)
                if rows:
                    block = {name: list(map(column.__getitem__, rows)) for name, column in block.items()}
                    known: dict[int, Sequence[Any]] = {
                        id(expressions[first_key]): list(map(keys.__getitem__, rows))
                    }
                    top.add(self._computed(expressions, block, len(rows), known))
        result: list[Sequence[Any]] = [*top.columns()]
        yield len(result[-1]), result

    def _evaluated(self, expressions: Sequence[syntax.Expression]) -> Iterator[Chunk]:
        """Yield the values of the expressions, in input order."""
        if not self._exploded.cubes:
            for count, block in self._inputs(expressions):
                yield count, self._computed(expressions, block, count, {})
            return
        # Every exploded column affects the number of rows, whether or not it was requested.
        every = [*expressions, *filter(self._exploded.is_one, self._expressions)]
        for count, block in self._inputs(every):
            for start in range(0, count, _EXPLODED_ROWS):
                check_cancelled()
                size = min(_EXPLODED_ROWS, count - start)
                part = {name: column[start : start + size] for name, column in block.items()}
                columns, sizes = self._exploded.rows(every, self._computed(every, part, size, {}), size)
                yield sum(sizes), [*columns[: len(expressions)]]
                provenance.announce(None)  # Failed casts in the next slice are not repetitions.

    def _computed(
        self,
        expressions: Sequence[syntax.Expression],
        block: Block,
        count: int,
        known: dict[int, Sequence[Any]],
    ) -> list[Column]:
        """Evaluate expressions. `known` caches columns by `id()`, since ORDER BY can repeat a selected one."""
        for expression in expressions:
            if id(expression) not in known:
                known[id(expression)] = self._results.compute(expression, block, count)
        return [known[id(expression)] for expression in expressions]

    def _inputs(self, expressions: Sequence[syntax.Expression]) -> Iterable[tuple[int, Block]]:
        """Return the blocks from which the result expressions are computed."""
        plan = self._plan
        if plan.is_grouped:
            count, block = self._groups()
        elif self._overs:
            chunks = (
                (count, [block[name] for name in self._used])
                for count, block in chosen_rows(plan, self._table, self._used)
            )
            count, columns = concatenated(chunks, len(self._used))
            block = dict(zip(self._used, columns, strict=True))
        else:
            is_all = len(expressions) == len(self._expressions) and not self._exploded.cubes
            return chosen_rows(plan, self._table, self._used if is_all else plan.rows.used(expressions))
        for number, call in enumerate(self._overs):
            try:
                column = over(call, lambda part: self._results.compute(part, block, count), count)
            except SqlError:
                raise
            except (TypeError, ValueError) as error:
                raise error_at(plan.text, call.at, call.width, f"{call.name}: {error}") from error
            block[f"over {number}"] = column
        count, block = self._satisfying(self._qualify, count, block)
        return [(count, block)] if count else []

    def _groups(self) -> tuple[int, Block]:
        """Return the groups that satisfy HAVING. If a key turns out to have mixed types, group again."""
        plan = self._plan
        keys: GroupKeys | None = GroupKeys([False] * len(plan.groups))
        while keys is not None:
            count, block = grouped(plan, chosen_rows(plan, self._table, self._used), keys, self._time)
            keys = keys.mixed()
        return self._satisfying(plan.having, count, block)

    def _satisfying(self, condition: syntax.Expression | None, count: int, block: Block) -> tuple[int, Block]:
        if condition is None:
            return count, block
        mask = self._results.mask(condition, block, count)
        return mask.count(True), {name: list(compress(column, mask)) for name, column in block.items()}


def concatenated(chunks: Iterable[Chunk], width: int) -> Chunk:
    """Combine chunks of `width` columns into one."""
    total = 0
    columns: list[list[Any]] = [[] for _ in range(width)]
    for count, some in chunks:
        total += count
        for column, values in zip(columns, some, strict=True):
            column.extend(values)
    return total, [*columns]


def first_rows(
    chunks: Iterable[Chunk], width: int, keys: slice = slice(None), order: Sequence[syntax.Order] = ()
) -> Chunk:
    """Return the first row of each key, removing the others whenever the rows have doubled.

    Args:
        chunks: The rows.
        width: The number of columns.
        keys: The columns of the key.
        order: The sort order, whose values are the last columns. Without one, rows keep their order.
    """

    def reduced(held: list[Chunk]) -> Chunk:
        count, columns = concatenated(held, width)
        if order:
            count, columns = taken(columns, ordered(columns[-len(order) :], order))
        firsts = dict(zip(reversed(keys_of(columns[keys], count)), reversed(range(count)), strict=True))
        return taken(columns, sorted(firsts.values()))

    held: list[Chunk] = []
    distinct = total = 0
    for chunk in chunks:
        held.append(chunk)
        total += chunk[0]
        if total > 2 * distinct + _BUFFERED_ROWS:
            held = [reduced(held)]
            distinct = total = held[0][0]
    return reduced(held)


def taken(columns: Sequence[Column], rows: Sequence[int]) -> Chunk:
    """Return the rows with the given indexes."""
    return len(rows), [list(map(column.__getitem__, rows)) for column in columns]
