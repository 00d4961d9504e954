"""Move conditions as close to the sources as the result allows, so that later steps see and store fewer rows.

A condition on both sides of an inner join becomes a join condition, and an upper limit on a rank makes a top-N.
"""

from collections.abc import Callable, Mapping, Sequence
from math import ceil, floor
from typing import Any, Final

from msgspec.structs import replace

from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.columns.plan import ExpressionEvaluator
from streamlog.sql.persistent.common.volatility import volatile_call
from streamlog.sql.persistent.nested.relations import (
    RANKS,
    WINDOW_TYPES,
    Distinct,
    Filter,
    Group,
    Join,
    Over,
    Project,
    Relation,
    Union,
    Windows,
    filtered,
    names_in,
    substituted,
)
from streamlog.sql.typedefs import Parameters

type Conditions = Sequence[syntax.Expression]
MIRRORED: Final = {"=": "=", "<": ">", ">": "<", "<=": ">=", ">=": "<="}


class Pushdown:
    """The rewriter of one statement."""

    def __init__(self, text: str, parameters: Parameters) -> None:
        self._text, self._parameters = text, parameters

    def __call__(self, relation: Relation, conditions: Conditions = ()) -> Relation:
        """Return the rows of a relation that satisfy the conditions."""
        if isinstance(relation, Filter):
            return self(relation.inputs[0], [*relation.conditions, *conditions])
        if isinstance(relation, Join):
            return self._join(relation, conditions)
        if isinstance(relation, Over):
            relation, conditions = self._limited(relation, conditions)
        copies, below, above = _unchanged_columns(relation), [], []
        for condition in conditions:
            moved = self._moved(condition, copies, relation.inputs[0]) if relation.inputs else None
            above += [condition] * (moved is None)
            below += [] if moved is None else [moved]
        return filtered(
            replace(relation, inputs=tuple(self(child, below) for child in relation.inputs)), above
        )

    def _moved(self, condition: syntax.Expression, copies: Mapping[str, str], to: Relation) -> Any:
        """Return a condition in terms of an input's columns, or None if it cannot be applied there."""
        names = names_in(condition)
        if not names or not names <= copies.keys() or volatile_call(condition):
            return None
        moved = substituted(condition, {name: syntax.Name(copies[name]) for name in names})
        try:
            ExpressionEvaluator(self._text, to.columns, self._parameters).check(moved)
        except SqlError:  # Only a column that is named like a time can be compared with a date in a string.
            return None
        return moved

    def _join(self, join: Join, conditions: Conditions) -> Relation:
        kind = join.clause.kind
        is_padded = (kind in ("RIGHT", "FULL"), kind in ("LEFT", "FULL"))
        below: tuple[list[syntax.Expression], ...] = ([], [])

        def move(some: Conditions, may_move: Callable[[int], bool]) -> list[syntax.Expression]:
            """Move conditions to the inputs that allow it, and return the others."""
            rest: list[syntax.Expression] = []
            for condition in some:
                names = names_in(condition)
                sides = [
                    side
                    for side, relation in enumerate(join.inputs)
                    if names
                    and names <= relation.columns.keys()
                    and may_move(side)
                    and join.tables[side] is None
                ]
                (below[sides[0]] if sides and not volatile_call(condition) else rest).append(condition)
            return rest

        # A row that fails ON is still in the result if its side is preserved.
        own = move(join.conditions, lambda side: not is_padded[1 - side])
        above = move(conditions, lambda side: not is_padded[side])
        if kind == "INNER":
            own += [condition for condition in above if not volatile_call(condition)]
            above = [condition for condition in above if volatile_call(condition)]
        inputs = tuple(map(self, join.inputs, below))
        return filtered(replace(join, inputs=inputs, conditions=tuple(own)), above)

    def _limited(self, over: Over, conditions: Conditions) -> tuple[Over, Conditions]:
        """Turn the conditions on a rank into a limit, and return those that the limit does not imply."""
        (name, call), *_ = over.calls.items()
        if call.name not in RANKS:
            return over, conditions
        constant = ExpressionEvaluator(self._text, {}, self._parameters).constant
        found = [(condition, *_upper_limit(condition, name, constant)) for condition in conditions]
        limits = [limit for _, limit, _ in found if limit is not None]
        if not limits:
            return over, conditions
        rest = [condition for condition, limit, is_all in found if limit is None or limit < 1 or not is_all]
        return replace(over, limit=max(1, min(limits))), rest


def _unchanged_columns(relation: Relation) -> Mapping[str, str]:
    """Map the columns that can be filtered before an operator instead of after it to their names in its input."""
    if isinstance(relation, Project):
        return relation.copies
    if isinstance(relation, (Union, Distinct)):
        return {name: name for name in relation.columns}
    # A condition between Windows and Group would keep them from being combined.
    if isinstance(relation, Group):
        keys = {name: key.name for name, key in relation.keys.items() if isinstance(key, syntax.Name)}
        return {name: key for name, key in keys.items() if key not in WINDOW_TYPES}
    if isinstance(relation, Windows) and relation.window.kind != "SESSION":
        return {name: name for name in relation.inputs[0].columns if name not in WINDOW_TYPES}
    if isinstance(relation, (Over, Windows)):
        return {
            expression.name: expression.name
            for expression in relation.partition_by
            if isinstance(expression, syntax.Name)
        }
    return {}


def _upper_limit(
    condition: syntax.Expression, rank: str, constant: Callable[[syntax.Expression], Any]
) -> tuple[int | None, bool]:
    """Return the highest rank that a condition allows, if any, and whether it allows all lower ones."""

    def is_rank(node: syntax.Expression) -> bool:
        return isinstance(node, syntax.Name) and node.name == rank

    def numbers(*nodes: syntax.Expression) -> list[float]:
        values = list(map(constant, nodes))
        return values if all(type(value) in (int, float) and abs(value) < 2**63 for value in values) else []

    if isinstance(condition, syntax.Binary) and condition.operator in MIRRORED:
        sign, left, right = condition.operator, condition.left, condition.right
        if is_rank(right):
            sign, left, right = MIRRORED[sign], right, left
        if is_rank(left) and sign in ("<", "<=", "=") and (values := numbers(right)):
            return ceil(values[0]) - 1 if sign == "<" else floor(values[0]), sign != "=" or values[0] == 1
    elif isinstance(condition, syntax.Between) and not condition.is_not and is_rank(condition.operand):
        if values := numbers(condition.low, condition.high):
            return floor(values[1]), values[0] <= 1
    elif isinstance(condition, syntax.In) and not condition.is_not and is_rank(condition.operand):
        values = numbers(*condition.values)
        return floor(max(values)) if values else None, False
    return None, False
