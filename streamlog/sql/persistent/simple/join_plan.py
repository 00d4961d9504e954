"""Decide whether the joins of a query are all of the kinds that ksqlDB has, and how each of them runs.

    Left     Right    Join
    stream   stream   pairs of records with equal keys, WITHIN a time range
    stream   table    each record with the table's row for its key
    table    stream   the same, with the sides swapped
    table    table    rows with equal keys, or a foreign-key join on a column of the left table

A query that was stored without its rules gets its planner from this decision, so the decision must not change.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.columns.held_values import with_uuid_keys
from streamlog.sql.columns.plan import ExpressionEvaluator, Named
from streamlog.sql.parsing.tree_transforms import columns_in, conditions_of
from streamlog.sql.persistent.common.inputs import QuerySource
from streamlog.sql.persistent.common.join_keys import MIRRORED_KINDS, have_equal_keys
from streamlog.sql.persistent.common.uuid_keys import is_text_as_uuid, without_respelling
from streamlog.sql.typedefs import Parameters

type _Pair = tuple[syntax.Expression, syntax.Expression]
_NO_EQUALITY: Final = "ON has a condition other than an equality of the two sides"


class JoinOperand(NamedTuple):
    """One side of a join."""

    by: Sequence[syntax.Expression]
    is_key: bool
    """Whether the join expression is the record key, so that the records need no rekeying."""
    is_table: bool
    keys: frozenset[str]
    """The columns whose values equal the record key."""


class JoinStep(NamedTuple):
    """One join, with its sides in the order that `streams` needs: a stream on the left, a key on the right."""

    first: JoinOperand
    second: JoinOperand
    kind: str
    is_swapped: bool


class JoinPlan:
    """The joins of a query without subqueries.

    Attributes:
        steps: The joins from left to right. The list is complete only if there is no obstacle.
        obstacle: The reason why the query needs the nested planner, or None.
    """

    def __init__(
        self, text: str, joins: Sequence[syntax.Join], sides: Sequence[QuerySource], parameters: Parameters
    ) -> None:
        """Plan the joins. `sides` holds the first source, followed by the source of each join.

        Raises:
            SqlError: An ON condition is invalid for either planner.
        """
        self.joins = joins
        self.sides = list(sides)
        self.named: Mapping[str, Named] = {
            f"{number}.{name}": (side.name, name)
            for number, side in enumerate(sides)
            for name in side.source.columns
        }
        self.columns = {
            f"{number}.{name}": type
            for number, side in enumerate(sides)
            for name, type in side.source.columns.items()
        }
        self.expressions = ExpressionEvaluator(text, self.columns, parameters, None, self.named)
        self.steps: list[JoinStep] = []
        self.obstacle = self._plan()

    def _plan(self) -> str | None:
        if len({side.name.upper() for side in self.sides}) < len(self.sides):
            return "two sources have the same name"
        is_table = self.sides[0].is_table
        keys = self._source_keys(0)
        for number, (join, side) in enumerate(zip(self.joins, self.sides[1:], strict=True), 1):
            pairs = [self._operands(condition, number) for condition in conditions_of(join.on)]
            if None in pairs:
                return _NO_EQUALITY
            if not all(self._have_equal_keys(pair, number) for pair in pairs if pair):
                return "ON compares values of different types"
            left, right = zip(*self._in_key_order(list(filter(None, pairs)), number), strict=True)
            is_key = self._names(left) <= keys or (number == 1 and self._is_composite_key(left, 0))
            first = JoinOperand(left, is_key, is_table, keys)
            is_key = self._names(right) <= self._source_keys(number) or self._is_composite_key(right, number)
            second = JoinOperand(right, is_key, side.is_table, self._source_keys(number))
            step = JoinStep(first, second, join.kind, False)
            if _must_swap(step):
                step = JoinStep(second, first, MIRRORED_KINDS[join.kind], True)
            step = self._with_uuid_keys(step, number)
            if obstacle := _obstacle(join, step):
                return obstacle
            self.steps.append(step)
            is_table = is_table and side.is_table
            keys = self.keys_after(step)
        return None

    def _with_uuid_keys(self, step: JoinStep, number: int) -> JoinStep:
        """Adapt a join in which a record key is compared as a UUID, but may have another spelling."""
        earlier = 0 if number == 1 else None
        first_side, second_side = (number, earlier) if step.is_swapped else (earlier, number)
        if step.kind != "FULL":
            first_side = None  # A foreign-key join leaves the keys of a table as they are.
        return step._replace(
            first=self._respelled(step.first, first_side), second=self._respelled(step.second, second_side)
        )

    def _respelled(self, half: JoinOperand, number: int | None) -> JoinOperand:
        """Respell the keys of the table with this number. Any other rows must compute their join key."""
        uuids = [operand for operand in half.by if without_respelling(operand) is not operand]
        if not uuids or not half.is_key:
            return half
        if number is None or not half.is_table:
            return half._replace(is_key=False)
        columns = frozenset(self.named[name][1] for name in self.expressions.used(uuids))
        self.sides[number] = replace(self.sides[number], uuid_keys=columns)
        return half

    def keys_after(self, step: JoinStep) -> frozenset[str]:
        """Return the columns that equal the result's key, excluding those of a side that may be missing."""
        first = step.first
        second = step.second
        if first.is_table and not first.is_key:
            return first.keys
        found: set[str] = set()
        for half in {"INNER": (first, second), "LEFT": (first,), "FULL": ()}[step.kind]:
            if not any(map(is_text_as_uuid, half.by)):
                found |= (self._names(half.by) - {""}) | (half.keys if half.is_key else set())
        return frozenset(found)

    def _source_keys(self, number: int) -> frozenset[str]:
        side = self.sides[number]
        return frozenset([f"{number}.{side.key}"] if side.is_keyed else ())

    def _operands(self, condition: syntax.Expression, number: int) -> _Pair | None:
        """Return the operands from the earlier sources and from the given one, if a condition equates them."""
        if not isinstance(condition, syntax.Binary) or condition.operator != "=":
            return None
        later = {name.upper() for side in self.sides[number + 1 :] for name in side.source.columns}
        if any(name.source is None and name.name.upper() in later for name in columns_in(condition)):
            return None  # Only the nested planner resolves names among the sources so far.
        self.expressions.check(condition)
        condition = with_uuid_keys(condition, self.expressions.type_of)
        for pair in (condition.left, condition.right), (condition.right, condition.left):
            left, right = (
                {int(column.partition(".")[0]) for column in self.expressions.used([operand])}
                for operand in pair
            )
            if right == {number} and left and max(left) < number:
                return pair
        return None

    def _have_equal_keys(self, pair: _Pair, number: int) -> bool:
        left, right = (self.expressions.check(operand).type for operand in pair)
        keys = {*self._source_keys(number), *self._composite_key(number)}
        is_lookup = self.sides[number].is_table and self._names([pair[1]]) <= keys
        table = self.sides[number].source.name if is_lookup else None
        return have_equal_keys(left, right, self.sides[0].key_forms, table)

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
        side = self.sides[number]
        is_composite = side.is_table and side.keys.window_ms is None and len(side.in_keys) > 1
        return [f"{number}.{name}" for name in side.in_keys] if is_composite else []

    def _is_composite_key(self, by: Sequence[syntax.Expression], number: int) -> bool:
        """Return whether the expressions are exactly the key columns of a source, in order."""
        return [min(self._names([expression])) for expression in by] == self._composite_key(number)

    def _names(self, by: Sequence[syntax.Expression]) -> set[str]:
        """Return the join column as a set, or `{""}` if the join expression is not a single column."""
        is_column = len(by) == 1 and isinstance(without_respelling(by[0]), syntax.Name)
        return set(self.expressions.used(by)) if is_column else {""}


def _must_swap(step: JoinStep) -> bool:
    first = step.first
    second = step.second
    if first.is_table and second.is_table:
        return not second.is_key or (step.kind == "RIGHT" and first.is_key)
    return first.is_table or (step.kind == "RIGHT" and not second.is_table)


def _obstacle(join: syntax.Join, step: JoinStep) -> str | None:
    """Return the reason why ksqlDB has no such join of these two sides, or None."""
    if not step.second.is_table:
        return None if join.before_ms is not None else "a join of two streams has no WITHIN"
    if join.before_ms is not None:
        return "a join with a table has WITHIN"
    if not step.second.is_key:
        return "a table is not joined on exactly its primary key"
    if step.kind in ("RIGHT", "FULL") and not (step.first.is_table and step.first.is_key):
        return "a join keeps the unmatched rows of a table that is looked up"
    return None
