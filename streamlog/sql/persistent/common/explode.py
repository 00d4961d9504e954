"""The table functions EXPLODE and CUBE_EXPLODE, which produce one row per array element or combination.

    SELECT id, EXPLODE(tags) AS tag    ann, ["a","b"]    -->    ann, a    ann, b
    CUBE_EXPLODE(ARRAY[a, b])          each element or NULL, in every combination: 2**n rows for n elements

A call can be part of an expression, as in `EXPLODE(items)->price * 2`, which is then evaluated for each element.
Several calls in one query are zipped together, and shorter arrays are padded with NULL. If all arrays are
empty, no row is produced.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Final, TypeGuard

import msgspec

from streamlog.sql import syntax
from streamlog.sql.functions.aggregates import AGGREGATES
from streamlog.sql.functions.arrays import CUBE, FOR_EACH, cube
from streamlog.sql.functions.types import ANY, UNKNOWN, SqlType
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import (
    changed,
    fingerprint,
    name_of,
    own_parts_of,
    parts_of,
    with_case,
)
from streamlog.sql.typedefs import Column, SqlValue

NAMES: Final = ("EXPLODE", "CUBE_EXPLODE")
_HINT: Final = "select it in a stream or subquery of its own, and query that"


class ExplodedQuery(msgspec.Struct):
    """A query whose EXPLODE calls have been replaced by their array arguments."""

    query: syntax.Query
    cubes: dict[int, bool]
    """Maps the `id()` of each array expression to whether it is an argument of CUBE_EXPLODE."""

    def is_one(self, expression: syntax.Expression) -> bool:
        return id(expression) in self.cubes

    def type_of(self, text: str, expression: syntax.Expression, type: SqlType) -> SqlType:
        """Return the type of a result column, given the `type` of its expression.

        Raises:
            SqlError: The expression is exploded but is not an array.
        """
        if not self.is_one(expression):
            return type
        if type.name not in ("ARRAY", ANY):
            raise error_at(text, expression.at, expression.width, f"EXPLODE takes an array, not {type}")
        return type if self.cubes[id(expression)] else type.element or UNKNOWN

    def refuse_groups(self, text: str) -> None:
        """Raise SqlError if the query uses EXPLODE. Called for queries that cannot support it."""
        if self.cubes:
            message = f"EXPLODE is not supported with GROUP BY or on a table; {_HINT}"
            raise error_at(text, self.query.at, self.query.width, message)

    def rows(
        self, expressions: Sequence[syntax.Expression], columns: Sequence[Column], count: int
    ) -> tuple[list[list[SqlValue]], list[int]]:
        """Return the exploded columns and the number of output rows for each input row."""
        lists = {
            number: [_elements(value, self.cubes[id(expression)]) for value in columns[number]]
            for number, expression in enumerate(expressions)
            if self.is_one(expression)
        }
        sizes = [max(len(some[row]) for some in lists.values()) for row in range(count)]
        made = []
        for number, column in enumerate(columns):
            if number in lists:
                some = lists[number]
                made.append(
                    [
                        value
                        for found, size in zip(some, sizes, strict=True)
                        for value in [*found, *[None] * (size - len(found))]
                    ]
                )
            else:
                made.append([value for value, size in zip(column, sizes, strict=True) for _ in range(size)])
        return made, sizes


def exploded(text: str, query: syntax.Query) -> ExplodedQuery:
    """Replace the EXPLODE calls of a query with their array arguments.

    Raises:
        SqlError: A call does not have exactly one argument, is nested in another, or is not in the SELECT list.
    """
    calls = [part for selected in query.select for part in parts_of(selected) if _is_call(part)]
    for call in calls:
        if len(call.arguments) != 1:
            raise error_at(text, call.at, call.width, f"{call.name} takes one argument, an array")
    cubes: dict[int, bool] = {}
    select = []
    for number, selected in enumerate(query.select, 1):
        if any(map(_is_call, parts_of(selected))):
            item = changed(selected.expression, with_case)
            if isinstance(item, syntax.Field) and item.name == "*":
                message = f"->* cannot be applied to EXPLODE; name the fields, or {_HINT}"
                raise error_at(text, item.at, item.width, message)
            for part in parts_of(item):
                if isinstance(part, syntax.Call) and part.name in AGGREGATES:
                    message = f"EXPLODE cannot be combined with the aggregate {part.name}; {_HINT}"
                    raise error_at(text, part.at, part.width, message)
            array = item.arguments[0] if _is_call(item) else _for_each(item, changed(tuple(calls), with_case))
            cubes[id(array)] = _is_call(item) and item.name == "CUBE_EXPLODE"
            selected = syntax.Selected(
                array, selected.alias or name_of(item, number), at=selected.at, width=selected.width
            )
        select.append(selected)
    made = msgspec.structs.replace(query, select=tuple(select))
    for part in own_parts_of(made):
        if _is_call(part):
            message = f"{part.name} is allowed only in the SELECT list, and cannot be nested; {_HINT}"
            raise error_at(text, part.at, part.width, message)
    return ExplodedQuery(made, cubes)


def _is_call(node: syntax.Node) -> TypeGuard[syntax.Call]:
    return isinstance(node, syntax.Call) and node.name in NAMES


def _for_each(expression: syntax.Expression, calls: Sequence[syntax.Call]) -> syntax.Call:
    """Rewrite an expression that contains table functions to an array with its value for each output row."""
    at, width = expression.at, expression.width
    arrays = {
        fingerprint(call): call.arguments[0]
        if call.name == "EXPLODE"
        else syntax.Call(CUBE, call.arguments, at=at)
        for call in calls
    }
    names = {key: f"element {number}" for number, key in enumerate(arrays)}

    def element(node: syntax.Node) -> syntax.Node | None:
        if not _is_call(node):
            return None
        array = arrays[fingerprint(node)]
        if any(isinstance(part, syntax.Call) for part in parts_of(array)):  # Compute it only once per row.
            return syntax.Name(names[fingerprint(node)], at=node.at, width=node.width)
        # Keeps the type.
        return syntax.Item(array, syntax.Name("element index"), at=node.at, width=node.width)

    function = syntax.Lambda(
        ("element index", *names.values()), changed(expression, element), at=at, width=width
    )
    return syntax.Call(FOR_EACH, (function, *arrays.values()), at=at, width=width)


def regrouped(values: Sequence[SqlValue], sizes: Sequence[int]) -> list[list[SqlValue]]:
    """Split a flat list of results into one list per input row."""
    rest = iter(values)
    return [list(islice(rest, size)) for size in sizes]


def _elements(value: SqlValue, is_cube: bool) -> Sequence[SqlValue]:
    if not isinstance(value, list):
        return []
    return cube(value) if is_cube else value
