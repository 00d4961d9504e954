"""The table functions EXPLODE and CUBE_EXPLODE, which produce one row per array element or combination.

    SELECT id, EXPLODE(tags) AS tag    ann, ["a","b"]    -->    ann, a    ann, b
    CUBE_EXPLODE(ARRAY[a, b])          each element or NULL, in every combination: 2**n rows for n elements

Several calls in one query are zipped together, and shorter arrays are padded with NULL. If all arrays are
empty, no row is produced.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice, product
from typing import Any, Final

import msgspec

from streamlog.sql import syntax
from streamlog.sql.functions.types import ANY, UNKNOWN, SqlType
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.rewriting import name_of, own_parts_of

NAMES: Final = ("EXPLODE", "CUBE_EXPLODE")


class Exploded(msgspec.Struct):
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
            told = "EXPLODE is for streams without groups: make a stream of its rows, and go on from that"
            raise error_at(text, self.query.at, self.query.width, told)

    def rows(
        self, expressions: Sequence[syntax.Expression], columns: Sequence[Sequence[Any]], count: int
    ) -> tuple[list[list[Any]], list[int]]:
        """Return the exploded columns and the number of output rows for each input row."""
        lists = {
            number: [_elements(value, self.cubes[id(one)]) for value in columns[number]]
            for number, one in enumerate(expressions)
            if self.is_one(one)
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


def exploded(text: str, query: syntax.Query) -> Exploded:
    """Replace the EXPLODE calls of a query with their array arguments.

    Raises:
        SqlError: A call does not have exactly one argument, or is not a top-level item of the SELECT list.
    """
    cubes: dict[int, bool] = {}
    select = []
    for number, one in enumerate(query.select, 1):
        call = one.expression
        if isinstance(call, syntax.Call) and call.name in NAMES:
            if len(call.arguments) != 1:
                raise error_at(text, call.at, call.width, f"{call.name} takes an array")
            (array,) = call.arguments
            cubes[id(array)] = call.name == "CUBE_EXPLODE"
            one = syntax.Selected(array, one.alias or name_of(call, number), at=one.at, width=one.width)
        select.append(one)
    made = msgspec.structs.replace(query, select=tuple(select))
    for part in own_parts_of(made):
        if isinstance(part, syntax.Call) and part.name in NAMES:
            told = f"{part.name} stands alone behind SELECT: make a stream of its rows, and go on from that"
            raise error_at(text, part.at, part.width, told)
    return Exploded(made, cubes)


def regrouped(values: Sequence[Any], sizes: Sequence[int]) -> list[list[Any]]:
    """Split a flat list of results into one list per input row."""
    rest = iter(values)
    return [list(islice(rest, size)) for size in sizes]


def _elements(value: Any, is_cube: bool) -> Sequence[Any]:
    if not isinstance(value, list):
        return []
    if not is_cube:
        return value
    choices = [[None] if one is None else [None, one] for one in value]
    return [list(row) for row in product(*choices)]
