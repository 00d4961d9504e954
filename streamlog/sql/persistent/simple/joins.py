"""Joins for persistent and push queries, built on the joins of `streams` and applied from left to right.

    FROM orders o JOIN users u ON o.user_id = u.id LEFT JOIN cities c ON u.city = c.name

    Left     Right    Join
    stream   stream   pairs of records with equal keys, WITHIN a time range
    stream   table    each record with the table's row for its key
    table    stream   the same, with the sides swapped
    table    table    rows with equal keys, or a foreign-key join on a column of the left table

Invariant: only the columns that the query refers to are repartitioned and stored.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import timedelta
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.columns.plan import ExpressionEvaluator, Named
from streamlog.sql.functions.types import ANY, SqlType
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.sql_text import written
from streamlog.sql.parsing.tree_transforms import conditions_of
from streamlog.sql.persistent.catalogue.keys import contains_null, is_null
from streamlog.sql.persistent.common.flows import GRACE_MS, RowFlow
from streamlog.sql.persistent.common.inputs import QuerySource, flow_of
from streamlog.sql.persistent.common.row_expressions import RowExpressions, RowSchema, StreamExpression
from streamlog.sql.semantics import FIRST_SEMANTICS
from streamlog.sql.typedefs import Block, Parameters
from streamlog.streams.app import Streams
from streamlog.streams.rows.copies import read_only
from streamlog.streams.rows.topology import plain_name
from streamlog.streams.steps.joins.foreign_key_join import join_foreign
from streamlog.streams.steps.joins.table_join import join_tables

_WORDS: Final = {"INNER": "join", "LEFT": "left_join", "FULL": "outer_join"}
_MIRRORED: Final = {"INNER": "INNER", "LEFT": "RIGHT", "RIGHT": "LEFT", "FULL": "FULL"}
_Pair = tuple[syntax.Expression, syntax.Expression]


class JoinCondition(NamedTuple):
    """The expressions of the left (`first`) and right (`second`) side of an equi-join condition."""

    first: tuple[syntax.Expression, ...]
    second: tuple[syntax.Expression, ...]


class JoinOperand(NamedTuple):
    """One side of a join."""

    flow: RowFlow
    by: Sequence[syntax.Expression]
    is_key: bool
    """Whether the join expression is the record key, so that the records need no rekeying."""

    @property
    def partitions(self) -> int | None:
        """The partition count, or None if this side adopts the count of the other side."""
        return self.flow.partitions if self.is_key else None

    def spread(self, partitions: int) -> JoinOperand:
        """Return this side, repartitioned to the given partition count if necessary."""
        if self.partitions in (None, partitions):
            return self
        return self._replace(
            flow=replace(self.flow, of=self.flow.stream.repartition(partitions), partitions=partitions)
        )


class JoinOptions(NamedTuple):
    """The join type, and how much earlier or later a right record may be than a left record."""

    kind: str
    before_ms: int | None
    after_ms: int | None

    def mirrored(self) -> JoinOptions:
        return JoinOptions(_MIRRORED[self.kind], self.after_ms, self.before_ms)


def _must_swap(first: JoinOperand, second: JoinOperand, kind: str) -> bool:
    """Return whether to swap the sides, because `streams` needs a stream on the left, a key on the right."""
    if first.flow.is_table and second.flow.is_table:
        return not second.is_key or (kind == "RIGHT" and first.is_key)
    return first.flow.is_table or (kind == "RIGHT" and not second.flow.is_table)


class JoinedSources:
    """The input of a query that joins several sources."""

    def __init__(
        self, text: str, joins: Sequence[syntax.Join], sides: Sequence[QuerySource], parameters: Parameters
    ) -> None:
        """Validate the joins. `sides` holds the first source, followed by the source of each join.

        Raises:
            SqlError: Two sources have the same name, or an ON condition is invalid.
        """
        self._text, self._joins, self._sides, self._parameters = text, joins, sides, parameters
        names = [side.name.upper() for side in sides]
        for join, name in zip(joins, names[1:], strict=True):
            if names.count(name) > 1:
                message = f"two sources are named {join.source.alias or join.source.name}; give one an alias with AS"
                raise error_at(text, join.source.at, join.source.width, message)
        self.table = self
        self.named: Mapping[str, Named] = {
            f"{number}.{name}": (side.name, name)
            for number, side in enumerate(sides)
            for name in side.source.columns
        }
        self._expressions = ExpressionEvaluator(text, self.columns, parameters, None, self.named)
        self._ons = [self._on(number, join) for number, join in enumerate(joins, 1)]
        self.partitions = max(side.source.partitions for side in sides)
        self._computed: list[set[str]] | None = None
        """For each join, the columns from which it computes new keys."""
        self.topics = list(dict.fromkeys(side.source.name for side in sides))
        self.is_table = all(side.is_table for side in sides)
        self.in_keys: Sequence[str] = ()

    def _error(self, node: syntax.Node, message: str) -> SqlError:
        return error_at(self._text, node.at, node.width, message)

    def _on(self, number: int, join: syntax.Join) -> JoinCondition:
        """Parse the condition that joins the left side to the source with the given number."""
        pairs = []
        name = self._sides[number].name
        message = f"ON must compare a column of each side, as in {self._sides[0].name}.a = {name}.b"
        for condition in conditions_of(join.on):
            self._expressions.check(condition)
            if not isinstance(condition, syntax.Binary) or condition.operator != "=":
                raise self._error(condition, f"{message}; put other conditions in WHERE")
            sides = [
                {int(column.partition(".")[0]) for column in self._expressions.used([side])}
                for side in (condition.left, condition.right)
            ]
            for pair, (left, right) in (
                ((condition.left, condition.right), sides),
                ((condition.right, condition.left), sides[::-1]),
            ):
                if right == {number} and left and max(left) < number:
                    self._check_kinds(condition, *pair)
                    pairs.append(pair)
                    break
            else:
                raise self._error(condition, message)
        first, second = zip(*self._in_key_order(pairs, number), strict=True)
        return JoinCondition(first, second)

    def _in_key_order(self, pairs: list[_Pair], number: int) -> list[_Pair]:
        """Sort the terms of an ON condition like a table's key columns, if they name each of those once."""
        for index, source in ((1, number), (0, 0))[: 2 if number == 1 else 1]:
            by_column = {min(self._names([pair[index]])): pair for pair in pairs}
            key = self._composite_key(source)
            if len(pairs) == len(key) and by_column.keys() == set(key):
                return [by_column[name] for name in key]
        return pairs

    def _composite_key(self, number: int) -> list[str]:
        """Return the key columns of a source if it is a table with several, and no window, in its key."""
        side = self._sides[number]
        is_composite = side.is_table and side.keys.window_ms is None and len(side.in_keys) > 1
        return [f"{number}.{name}" for name in side.in_keys] if is_composite else []

    def _is_composite_key(self, by: Sequence[syntax.Expression], number: int) -> bool:
        """Return whether the expressions are exactly the key columns of a source, in order."""
        return [min(self._names([expression])) for expression in by] == self._composite_key(number)

    def _check_kinds(self, node: syntax.Node, *pair: syntax.Expression) -> None:
        """Raise SqlError unless equal values of the two types serialize to equal keys."""
        left, right = (self._expressions.check(operand).type for operand in pair)
        names = {"BIGINT" if type.name == "INTEGER" else type.name for type in (left, right)}
        if len(names) == 1:  # The keys 7.5 and 7.50 differ.
            is_valid = left.scale == right.scale or self._sides[0].source.semantics == FIRST_SEMANTICS
        else:
            is_valid = ANY in names or ("STRING" in names and (left.is_from_text or right.is_from_text))
        if not is_valid:
            raise self._error(node, f"cannot join {left} with {right}; CAST one of them")

    # -- the Table interface ---------------------------------------------------------------------------------

    @property
    def columns(self) -> Mapping[str, SqlType]:
        return {
            f"{number}.{name}": type
            for number, side in enumerate(self._sides)
            for name, type in side.source.columns.items()
        }

    @property
    def shown(self) -> Sequence[str]:
        return [f"{number}.{name}" for number, side in enumerate(self._sides) for name in side.source.shown]

    def look_at_all(self) -> bool:
        """Return False: the columns of joined topics are declared, or inferred from their first records."""
        return False

    def blocks(self, names: Sequence[str], follows: bool = False) -> Iterator[tuple[int, Block]]:
        raise self._error(
            self._joins[0], "this JOIN requires a persistent query: CREATE STREAM ... AS SELECT"
        )

    # -- the Input interface ---------------------------------------------------------------------------------

    def flow(self, app: Streams, names: Sequence[str], keeps: bool) -> RowFlow:
        """Return the joined rows with the given columns."""
        if self._computed is None:  # A dry run finds the columns to rekey by, so no others are read.
            every = [set(self._expressions.used([*on.first, *on.second])) for on in self._ons]
            self._computed = [set() for _ in self._ons]
            self._flow(Streams(app.cluster, app.name), names, every)
        return self._flow(app, names, self._computed)

    def _flow(self, app: Streams, names: Sequence[str], by: Sequence[set[str]]) -> RowFlow:
        """Build the chain of joins. `by` holds the columns from which each join computes keys."""
        needed = [list(names)]
        """The columns needed after each join, last join first."""
        for used in reversed(by):
            needed.append(list(dict.fromkeys([*needed[-1], *sorted(used)])))
        wanted = needed.pop()
        flow = self._source(app, 0, wanted, None)
        for number in range(1, len(self._sides)):
            flow = self._join(app, flow, number, wanted, needed.pop())
        return flow

    def _source(self, app: Streams, number: int, names: Sequence[str], partitions: int | None) -> RowFlow:
        own = {name: name.partition(".")[2] for name in names if name.startswith(f"{number}.")}
        side = self._sides[number]
        return flow_of(app, side, own, partitions=partitions, key=f"{number}.{side.key}")

    def _join(
        self, app: Streams, flow: RowFlow, number: int, wanted: Sequence[str], needed: Sequence[str]
    ) -> RowFlow:
        """Join the flow so far with the next source, keeping the `needed` columns."""
        join, on, side = self._joins[number - 1], self._ons[number - 1], self._sides[number]
        is_key = self._names(on.first) <= flow.keys or (number == 1 and self._is_composite_key(on.first, 0))
        first = JoinOperand(flow, on.first, is_key)
        is_key = side.is_keyed and self._names(on.second) == {f"{number}.{side.key}"}
        is_key = is_key or self._is_composite_key(on.second, number)
        meeting = first.partitions if is_key else None
        # Repartition the stream instead of the table, so that lookups come after the table's updates.
        if side.is_table and not flow.is_table and meeting is not None:
            first, meeting = first.spread(side.source.partitions), None
        second = JoinOperand(self._source(app, number, wanted, meeting), on.second, is_key)
        how = JoinOptions(join.kind, join.before_ms, join.after_ms)
        if _must_swap(first, second, how.kind):
            first, second, how = second, first, how.mirrored()
        self._check(join, how.kind, first, second)
        left, right = first.flow, second.flow
        columns = {**left.shape.columns, **right.shape.columns}
        kept = {name: columns[name] for name in columns if name in needed}
        called = {name: ".".join(map(str, self.named[name])) for name in kept}
        shape = RowSchema(kept, called, left.shape.unsure | right.shape.unsure)
        options: dict[str, Any] = {"value": shape.type}
        if not right.is_table:
            grace_ms = GRACE_MS if join.grace_ms is None else join.grace_ms
            options |= {
                "before": timedelta(milliseconds=how.before_ms or 0),
                "after": timedelta(milliseconds=how.after_ms or 0),
                "grace": timedelta(milliseconds=grace_ms),
                "store": plain_name(f"pairs-with-{side.name.lower()}"),
            }
        moving = [self._expression(half, number) for half in (first, second) if not half.is_key]
        of: Any = left.of if left.is_table or first.is_key else left.stream.rekey(moving[0])
        other: Any = right.of if second.is_key else right.stream.rekey(moving[-1])
        joiner = _joiner(left.shape, right.shape, shape, written(join.on, self._parameters))
        word, is_foreign = _WORDS[how.kind], left.is_table and not first.is_key
        if is_foreign:
            name = plain_name(f"{word}-with-{side.name.lower()}")
            of = join_foreign(of, word, other, joiner, moving[0], shape.type, name)
        elif left.is_table:
            of = join_tables(of, word, other, joiner, shape.type, self._null_test(second.by))
        else:
            of = getattr(of, word)(other, joiner, **options)
        partitions = (
            None
            if is_foreign
            else first.partitions
            or second.partitions
            or max(side.source.partitions for side in self._sides[: number + 1])
        )
        return RowFlow(
            of,
            shape,
            left.is_table and right.is_table,
            left.keys if is_foreign else self._keys(how.kind, first, second),
            partitions,
        )

    def _null_test(self, key: Sequence[syntax.Expression]) -> Callable[[bytes], bool] | None:
        """Return the function that finds the record keys with a NULL, which equal no other key."""
        if len(key) > 1:
            return contains_null
        return None if self._expressions.check(key[0]).type.name == "BYTES" else is_null

    def _check(self, join: syntax.Join, kind: str, first: JoinOperand, second: JoinOperand) -> None:
        """Raise SqlError if this kind of join is not supported for these two sides."""
        if not second.flow.is_table:
            if join.before_ms is None:
                raise self._error(join, "a join of two streams requires a time range, such as WITHIN 1 HOUR")
            return
        if join.before_ms is not None:
            raise self._error(
                join, "WITHIN is not allowed in a join with a table, which uses the table's current row"
            )
        if not second.is_key:
            keys = [
                " and ".join(f"{side.name}.{name}" for name in ([side.key] if side.key else side.in_keys))
                for side in self._sides
                if side.is_table and (side.key or side.keys.window_ms is None)
            ]
            hint = f": {', or '.join(keys)}" if any(keys) else ", which is not one of its columns"
            raise self._error(join.on, f"a table must be joined on exactly its primary key{hint}")
        if first.flow.is_table and not first.is_key and kind in ("RIGHT", "FULL"):
            message = (
                "a foreign-key join can keep only the rows that hold the foreign key; use JOIN or LEFT JOIN"
            )
            raise self._error(join, message)
        if not first.flow.is_table and kind in ("RIGHT", "FULL"):
            message = (
                "a stream-table join cannot keep unmatched table rows, because a later record may match them; "
                "use FROM stream LEFT JOIN table, or create a table from the stream and join that"
            )
            raise self._error(join, message)

    def _names(self, by: Sequence[syntax.Expression]) -> set[str]:
        """Return the join column as a set, or `{""}` if the join expression is not a single column."""
        is_column = len(by) == 1 and isinstance(by[0], syntax.Name)
        return set(self._expressions.used(by)) if is_column else {""}

    def _expression(self, half: JoinOperand, number: int) -> StreamExpression:
        """Return the expression that computes a side's join key, and record the columns it uses."""
        if self._computed is not None:
            self._computed[number - 1].update(self._expressions.used(half.by))
        semantics = self._sides[0].source.semantics
        return RowExpressions(
            self._text, self._expressions, half.flow.shape, self._parameters, semantics
        ).key(half.by, is_of_join=True)

    def _keys(self, kind: str, first: JoinOperand, second: JoinOperand) -> frozenset[str]:
        """Return the columns that equal the result's key, excluding those of a side that may be missing."""
        found: set[str] = set()
        for half in {"INNER": (first, second), "LEFT": (first,), "FULL": ()}[kind]:
            found |= (self._names(half.by) - {""}) | (half.flow.keys if half.is_key else set())
        return frozenset(found)


def _joiner(left: RowSchema, right: RowSchema, made: RowSchema, text: str) -> Any:
    """Compile a function that merges two rows into one. Either row may be None."""

    def fields(has_left: bool, has_right: bool) -> str:
        found = []
        for name in made.columns:
            side, is_there, shape = ("a", has_left, left) if name in left.columns else ("b", has_right, right)
            found.append(f"{side}.{shape.fields[name]}" if is_there else "None")
        return f"Row({', '.join(found)})"

    source = (
        f"lambda a, b: {fields(True, True)} if a is not None is not b else "
        f"{fields(True, False)} if b is None else {fields(False, True)}"
    )
    joiner = eval(source, {"Row": made.type})
    joiner.__name__ = text
    return read_only(joiner)
