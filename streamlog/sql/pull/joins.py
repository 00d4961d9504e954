"""Plan the joins of a pull query. See `persistent/` for joins in persistent and push queries.

    first source --ON--> second source --ON--> third source ...

Equality conditions are evaluated as a hash join, inequalities select among the rows of a key, and the rest of the ON
clause is evaluated for each remaining pair. WHERE conditions on a single source are also applied before the join, so
that fewer rows are held.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import partial, reduce

import msgspec

from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.columns.held_values import with_uuid_keys
from streamlog.sql.columns.plan import ExpressionEvaluator, Named, QueryInput, filtered, is_repeatable
from streamlog.sql.columns.ranges import Ranges, Seekable
from streamlog.sql.conversions import reject
from streamlog.sql.functions.comparable_forms import as_timestamp
from streamlog.sql.functions.types import ANY, MOMENTS, SqlType
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import conditions_of
from streamlog.sql.pull.hash_join import Blocks, HashJoinInput, JoinRanges, ResidualCondition, hash_join
from streamlog.sql.pull.range_bounds import Bound, bounds_of
from streamlog.sql.typedefs import Block, Column, Parameters


class JoinSource(msgspec.Struct):
    """One source of a join."""

    name: str
    """The name or alias that the query uses."""
    table: QueryInput


class _Condition(msgspec.Struct):
    """An ON clause, split into equality conditions and the remaining condition."""

    left: list[syntax.Expression]
    right: list[syntax.Expression]
    """The right-hand expressions. Each must equal the expression at the same index in `left`."""
    rest: syntax.Expression | None
    bounds: Sequence[Bound] = ()


class JoinedRows:
    """A table that consists of the joined rows of several sources."""

    def __init__(
        self,
        text: str,
        joins: Sequence[syntax.Join],
        sides: Sequence[JoinSource],
        parameters: Parameters,
        where: syntax.Expression | None,
        keeps_order: bool,
    ) -> None:
        """Validate the joins.

        Args:
            text: The SQL text, for error positions.
            joins: The JOIN clauses, one fewer than `sides`.
            sides: The sources, in query order.
            parameters: The values of the `?` placeholders.
            where: The query's WHERE clause. If all joins are inner joins, its equalities are also used as
                join conditions.
            keeps_order: Keep the rows in the order of the first source, even if that takes more memory.

        Raises:
            SqlError: Two sources have the same name, or an ON condition is invalid.
        """
        self._where = [] if where is None else conditions_of(where)
        self._keeps_order = keeps_order
        self._text, self._joins, self._sides, self._parameters = text, joins, sides, parameters
        names = [side.name.upper() for side in sides]
        for number, join in enumerate(joins, 1):
            if names[number] in names[:number]:
                message = f"two sources are named {sides[number].name}; give one of them an alias"
                raise error_at(text, join.source.at, join.source.width, message)
        self.named: dict[str, Named] = {
            f"{number}.{name}": (side.name, name)
            for number, side in enumerate(sides)
            for name in side.table.columns
        }
        self._of = [
            ExpressionEvaluator(
                self._text, self._up_to(number), self._parameters, named=self._names_up_to(number)
            )
            for number in range(len(sides))
        ]
        self._on = [self._condition(number, join) for number, join in enumerate(self._joins, 1)]

    @property
    def columns(self) -> Mapping[str, SqlType]:
        return self._up_to(len(self._sides) - 1)

    @property
    def shown(self) -> Sequence[str]:
        return [f"{number}.{name}" for number, side in enumerate(self._sides) for name in side.table.shown]

    def _names_up_to(self, last: int) -> dict[str, Named]:
        return {name: named for name, named in self.named.items() if _number_of(name) <= last}

    def _up_to(self, last: int) -> dict[str, SqlType]:
        return {
            f"{number}.{name}": type
            for number, side in enumerate(self._sides[: last + 1])
            for name, type in side.table.columns.items()
        }

    # -- conditions ------------------------------------------------------------------------------------------

    def _condition(self, number: int, join: syntax.Join) -> _Condition:
        found = _Condition([], [], None)
        for part in conditions_of(join.on):
            self._of[number].check(part)
            pair = self._pair(number, part)
            if pair is not None:
                found.left.append(pair[0])
                found.right.append(pair[1])
            elif not (isinstance(part, syntax.Literal) and part.value is True):
                found.rest = part if found.rest is None else syntax.Binary("AND", found.rest, part)
        implied = []
        for part in self._where if all(join.kind == "INNER" for join in self._joins) else ():
            try:
                self._of[number].check(part)
            except SqlError:  # The condition refers to a source that is joined later.
                continue
            implied.append(part)
            if (pair := self._pair(number, part)) is not None:
                found.left.append(pair[0])
                found.right.append(pair[1])
        if join.before_ms is not None:
            within = self._within(number, join)
            found.rest = within if found.rest is None else syntax.Binary("AND", found.rest, within)
        implied += [] if found.rest is None else conditions_of(found.rest)
        found.bounds = bounds_of(implied, self._of[number], lambda name: _number_of(name) == number)
        return found

    def _pair(
        self, number: int, part: syntax.Expression
    ) -> tuple[syntax.Expression, syntax.Expression] | None:
        """Return the (left, right) operands of an equality between the two sides of a join, or None."""
        if not isinstance(part, syntax.Binary) or part.operator != "=":
            return None
        part = with_uuid_keys(part, self._of[number].type_of)
        of = [self._numbers(number, operand) for operand in (part.left, part.right)]
        if not all(of):
            return None
        if max(of[0]) < number and of[1] == {number}:
            return part.left, part.right
        return (part.right, part.left) if max(of[1]) < number and of[0] == {number} else None

    def _numbers(self, number: int, expression: syntax.Expression) -> set[int]:
        """Return the numbers of the sources that an expression refers to."""
        return {_number_of(name) for name in self._of[number].used([expression])}

    def _within(self, number: int, join: syntax.Join) -> syntax.Expression:
        """Convert WITHIN to a BETWEEN condition relative to the timestamp of the first source's row."""
        time = syntax.Name("rowtime", self._sides[0].name, at=join.at, width=join.width)
        low = syntax.Binary("-", time, syntax.Literal(join.before_ms))
        high = syntax.Binary("+", time, syntax.Literal(join.after_ms))
        return syntax.Between(
            msgspec.structs.replace(time, source=self._sides[number].name), low, high, False
        )

    # -- rows ------------------------------------------------------------------------------------------------

    def restrict(self, ranges: Mapping[str, Ranges]) -> None:
        # This is safe for outer joins too: an omitted row can only leave NULLs, which are outside every range.
        for name, some in ranges.items():
            table = self._sides[_number_of(name)].table
            if isinstance(table, Seekable):
                table.restrict({name.partition(".")[2]: some})

    def blocks(self, names: Sequence[str], follows: bool = False) -> Iterator[tuple[int, Block]]:
        return self._joined(len(self._sides) - 1, names)

    def _joined(self, number: int, names: Sequence[str]) -> Blocks:
        """Return the named columns of the join of all sources up to `number`."""
        if not number:
            return self._side(0, names)
        kind, on, rows = self._joins[number - 1].kind, self._on[number - 1], self._of[number]
        residual = (
            None if on.rest is None else ResidualCondition(rows.used([on.rest]), partial(rows.mask, on.rest))
        )
        operands = rows.used([operand for bound in on.bounds for operand in (bound.left, bound.right)])
        needed = dict.fromkeys(
            [*names, *operands, *rows.used([*on.left, *on.right]), *(residual.names if residual else ())]
        )
        left = [name for name in needed if _number_of(name) < number]
        right = [name for name in needed if _number_of(name) == number]
        types = [
            {rows.check(operand).type.name for operand in pair}
            for pair in zip(on.left, on.right, strict=True)
        ]
        left_keys, right_keys = (partial(_keys, rows, side, types) for side in (on.left, on.right))
        return hash_join(
            HashJoinInput(self._joined(number - 1, left), left, left_keys, kind in ("LEFT", "FULL")),
            HashJoinInput(self._side(number, right), right, right_keys, kind in ("RIGHT", "FULL")),
            residual,
            JoinRanges(on.bounds, operands, rows.compute),
            names,
            self._keeps_order,
        )

    def _side(self, number: int, names: Sequence[str]) -> Blocks:
        table = _Qualified(number, self._sides[number].table)
        return filtered(table, names, self._of[-1], self._filter(number))

    def _filter(self, number: int) -> syntax.Expression | None:
        """Return the WHERE conditions that can be applied to a source before it is joined, as well as after."""
        is_optional = number and self._joins[number - 1].kind in ("LEFT", "FULL")
        if is_optional or any(join.kind in ("RIGHT", "FULL") for join in self._joins[number:]):
            return None
        conditions = [
            condition
            for condition in self._where
            if is_repeatable(condition) and self._numbers(len(self._sides) - 1, condition) == {number}
        ]
        return reduce(partial(syntax.Binary, "AND"), conditions) if conditions else None


class _Qualified:
    """A source whose column names are prefixed with its number in the join."""

    def __init__(self, number: int, table: QueryInput) -> None:
        self._prefix, self._table = f"{number}.", table

    def blocks(self, names: Sequence[str], follows: bool = False) -> Blocks:
        for count, block in self._table.blocks([name.removeprefix(self._prefix) for name in names]):
            yield count, {self._prefix + name: column for name, column in block.items()}


def _number_of(name: str) -> int:
    """Return the number of the source that a joined column comes from."""
    return int(name.partition(".")[0])


def _keys(
    rows: ExpressionEvaluator,
    expressions: Sequence[syntax.Expression],
    types: Sequence[set[str]],
    block: Block,
    count: int,
) -> list[Column]:
    """Compute join key columns. `types` has the names of the types on both sides, which decide their conversions."""
    columns = []
    for expression, names in zip(expressions, types, strict=True):
        column = rows.compute(expression, block, count)
        if not names.isdisjoint(MOMENTS):
            column = list(map(as_timestamp, column))
        elif names == {"BYTES", ANY}:
            is_key = isinstance(expression, syntax.Name) and expression.name.lower() in ("key", "rowkey")
            column = [_bytes(value, is_key) if type(value) is str else value for value in column]
        columns.append(column)
    return columns


def _bytes(text: str, is_key: bool) -> bytes | None:
    """Return the bytes of a record key that was read as a string. Any other string has no known encoding."""
    if is_key:
        return text.encode()
    reject("a join with BYTES", 1, text, None, "is a string", "Convert it, as in TO_BYTES(x, 'base64')")
    return None
