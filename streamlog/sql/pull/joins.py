"""Joins for pull queries. See `persistent/joins.py` for joins in persistent and push queries.

    blocks of the first source --ON--> second source, indexed by join key --ON--> third source ...

Equality conditions are evaluated as a hash join, and the rest of the ON clause is evaluated for each matching
pair. Without an equality condition, it is evaluated for every pair of rows.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import date, datetime
from itertools import compress
from operator import itemgetter
from typing import Any, Final

import msgspec

from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.columns.ordering import GroupKeys
from streamlog.sql.columns.plan import Expressions, Named, Table
from streamlog.sql.columns.topic_source import Block
from streamlog.sql.functions.identity import are_several, kinds_of
from streamlog.sql.functions.timestamps import to_timestamp
from streamlog.sql.functions.types import MOMENTS, SqlType
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.rewriting import conditions_of

PAIRS_MAX: Final = 100_000
"""The approximate maximum number of rows in a block of joined rows."""


class Side(msgspec.Struct):
    """One source of a join."""

    name: str
    """The name or alias that the query uses."""
    table: Table


class _Condition(msgspec.Struct):
    """An ON clause, split into equality conditions and the remaining condition."""

    ours: list[syntax.Expression]
    theirs: list[syntax.Expression]
    """The right-hand expressions. Each must equal the expression at the same index in `ours`."""
    rest: syntax.Expression | None


class JoinedRows:
    """A table that consists of the joined rows of several sources."""

    def __init__(
        self,
        text: str,
        joins: Sequence[syntax.Join],
        sides: Sequence[Side],
        parameters: Sequence[Any],
        where: syntax.Expression | None = None,
    ) -> None:
        """Validate the joins.

        Args:
            text: The SQL text, for error positions.
            joins: The JOIN clauses, one fewer than `sides`.
            sides: The sources, in query order.
            parameters: The values of the `?` placeholders.
            where: The query's WHERE clause. If all joins are inner joins, its equalities are also used as
                join conditions.

        Raises:
            SqlError: Two sources have the same name, or an ON condition is invalid.
        """
        is_inner = where is not None and all(join.kind == "INNER" for join in joins)
        self._where = conditions_of(where) if is_inner and where is not None else []
        self._text, self._joins, self._sides, self._parameters = text, joins, sides, parameters
        names = [side.name.upper() for side in sides]
        for number, join in enumerate(joins, 1):
            if names[number] in names[:number]:
                told = f"two sources are called {sides[number].name}: give one another name behind it"
                raise error_at(text, join.source.at, join.source.width, told)
        self._prepare()

    def _prepare(self) -> None:
        sides = self._sides
        self.named: dict[str, Named] = {
            f"{number}.{name}": (side.name, name)
            for number, side in enumerate(sides)
            for name in side.table.columns
        }
        self._of = [
            Expressions(self._text, self._up_to(number), self._parameters, named=self._names_up_to(number))
            for number in range(len(sides))
        ]
        self._on = [self._taken_apart(number, join) for number, join in enumerate(self._joins, 1)]

    @property
    def columns(self) -> Mapping[str, SqlType]:
        return self._up_to(len(self._sides) - 1)

    @property
    def shown(self) -> Sequence[str]:
        """The columns that `*` expands to. A USING column comes from the side that is never missing."""
        hidden = set()
        for number, join in enumerate(self._joins, 1):
            place = number - 1 if join.kind == "RIGHT" else number
            hidden |= {f"{place}.{name}".upper() for name in join.using if join.kind != "FULL"}
        names = [f"{number}.{name}" for number, side in enumerate(self._sides) for name in side.table.shown]
        return [name for name in names if name.upper() not in hidden]

    def look_at_all(self) -> bool:
        found = [side.table.look_at_all() for side in self._sides]
        if any(found):
            self._prepare()
        return any(found)

    def _names_up_to(self, last: int) -> dict[str, Named]:
        return {name: named for name, named in self.named.items() if int(name.partition(".")[0]) <= last}

    def _up_to(self, last: int) -> dict[str, SqlType]:
        return {
            f"{number}.{name}": type
            for number, side in enumerate(self._sides[: last + 1])
            for name, type in side.table.columns.items()
        }

    # -- conditions ------------------------------------------------------------------------------------------

    def _taken_apart(self, number: int, join: syntax.Join) -> _Condition:
        found = _Condition([], [], None)
        for part in conditions_of(join.on):
            self._of[number].check(part)
            pair = self._pair(number, part)
            if pair is not None:
                found.ours.append(pair[0])
                found.theirs.append(pair[1])
            elif not (isinstance(part, syntax.Literal) and part.value is True):
                found.rest = part if found.rest is None else syntax.Binary("AND", found.rest, part)
        for part in self._where:
            try:
                pair = self._pair(number, part)
            except SqlError:  # The condition refers to a source that is joined later.
                continue
            if pair is not None:
                found.ours.append(pair[0])
                found.theirs.append(pair[1])
        if join.before_ms is not None:
            within = self._within(number, join)
            found.rest = within if found.rest is None else syntax.Binary("AND", found.rest, within)
        return found

    def _pair(
        self, number: int, part: syntax.Expression
    ) -> tuple[syntax.Expression, syntax.Expression] | None:
        """Return the (left, right) operands of an equality between the two sides of a join, or None."""
        if not isinstance(part, syntax.Binary) or part.operator != "=":
            return None
        of = [self._numbers(number, one) for one in (part.left, part.right)]
        if not all(of):
            return None
        if max(of[0]) < number and of[1] == {number}:
            return part.left, part.right
        return (part.right, part.left) if max(of[1]) < number and of[0] == {number} else None

    def _numbers(self, number: int, expression: syntax.Expression) -> set[int]:
        """Return the numbers of the sources that an expression refers to."""
        return {int(name.partition(".")[0]) for name in self._of[number].used([expression])}

    def _within(self, number: int, join: syntax.Join) -> syntax.Expression:
        """Convert WITHIN to a BETWEEN condition relative to the timestamp of the first source's row."""
        time = syntax.Name("rowtime", self._sides[0].name, at=join.at, width=join.width)
        low = syntax.Binary("-", time, syntax.Literal(join.before_ms))
        high = syntax.Binary("+", time, syntax.Literal(join.after_ms))
        return syntax.Between(
            msgspec.structs.replace(time, source=self._sides[number].name), low, high, False
        )

    # -- rows ------------------------------------------------------------------------------------------------

    def blocks(self, names: Sequence[str], follows: bool = False) -> Iterator[tuple[int, Block]]:
        needed = list(names)
        for number, on in enumerate(self._on, 1):
            rest = [] if on.rest is None else [on.rest]
            needed += self._of[number].used([*on.ours, *on.theirs, *rest])
        needed = list(dict.fromkeys(needed))
        found = self._side(0, needed)
        for number in range(1, len(self._sides)):
            found = self._joined(found, number, needed)
        yield from found

    def _side(self, number: int, needed: Sequence[str]) -> Iterator[tuple[int, Block]]:
        own = [name.partition(".")[2] for name in needed if name.startswith(f"{number}.")]
        for count, block in self._sides[number].table.blocks(own):
            yield count, {f"{number}.{name}": column for name, column in block.items()}

    def _joined(
        self, ours: Iterator[tuple[int, Block]], number: int, needed: Sequence[str]
    ) -> Iterator[tuple[int, Block]]:
        """Join the rows so far with the rows of the next source."""
        kind, on = self._joins[number - 1].kind, self._on[number - 1]
        theirs: dict[str, list[Any]] = {name: [] for name in needed if name.startswith(f"{number}.")}
        before = [name for name in needed if int(name.partition(".")[0]) < number]
        total = 0
        for count, block in self._side(number, needed):
            total += count
            for name, column in block.items():
                theirs[name].extend(column)
        rows_by_key = _RowsByKey(self._keys(number, on.theirs, on.ours, theirs, total), total)
        met: set[int] = set()
        for count, block in ours:
            keys, index = rows_by_key.meeting(self._keys(number, on.ours, on.theirs, block, count), count)
            for first, end, rows, places in _pairs(keys, index):
                if on.rest is not None:
                    pairs = _together(block, before, rows, theirs, places)
                    mask = [one is True for one in self._of[number].compute(on.rest, pairs, len(rows))]
                    rows, places = list(compress(rows, mask)), list(compress(places, mask))
                if kind in ("RIGHT", "FULL"):
                    met.update(places)
                if kind in ("LEFT", "FULL"):
                    rows, places = _with_all(first, end, rows, places)
                if rows:
                    yield len(rows), _together(block, before, rows, theirs, places)
        if kind in ("RIGHT", "FULL") and len(met) < total:
            left = [place for place in range(total) if place not in met]
            nothing: Block = {name: [None] * len(left) for name in before}
            yield (
                len(left),
                {**nothing, **{name: [column[place] for place in left] for name, column in theirs.items()}},
            )

    def _keys(
        self,
        number: int,
        own: Sequence[syntax.Expression],
        others: Sequence[syntax.Expression],
        block: Mapping[str, Sequence[Any]],
        count: int,
    ) -> list[list[Any]]:
        """Compute the join key columns, converting dates to midnight so that they can equal timestamps."""
        columns = []
        for one, other in zip(own, others, strict=True):
            column = self._of[number].compute(one, block, count)
            kinds = {self._of[number].check(each).type.name for each in (one, other)}
            if kinds & set(MOMENTS):
                column = [None if value is None else _moment(value) for value in column]
            columns.append([to_timestamp(one) if type(one) is date else one for one in column])
        return columns


class _RowsByKey:
    """An index of row positions by join key."""

    def __init__(self, columns: Sequence[Sequence[Any]], count: int) -> None:
        self._columns, self._count = columns, count
        self._kinds = list(map(kinds_of, columns))
        self._indexes: dict[tuple[bool, ...], dict[Any, list[int]]] = {}

    def meeting(
        self, columns: Sequence[Sequence[Any]], count: int
    ) -> tuple[list[Any], Mapping[Any, list[int]]]:
        """Return the keys of the other side's rows, and an index from such keys to this side's rows."""
        kinds = [ours | kinds_of(theirs) for ours, theirs in zip(self._kinds, columns, strict=True)]
        is_written_out = tuple(map(are_several, kinds))
        index = self._indexes.get(is_written_out)
        if index is None:
            index = self._indexes[is_written_out] = {}
            for place, key in enumerate(GroupKeys(is_written_out).of(self._columns, self._count)):
                if None not in key:
                    index.setdefault(key, []).append(place)
        return GroupKeys(is_written_out).of(columns, count), index


def _moment(value: Any) -> datetime | None:
    try:
        return to_timestamp(value)
    except (ValueError, TypeError, OverflowError):
        return None


def _pairs(
    keys: Sequence[tuple[Any, ...]], index: Mapping[Any, list[int]]
) -> Iterator[tuple[int, int, list[int], list[Any]]]:
    """Yield the matching pairs in chunks of about `PAIRS_MAX`.

    Each chunk has the start and end of the range of left rows it covers, followed by the left and right row
    positions of its pairs.
    """
    first = 0
    rows: list[int] = []
    places: list[Any] = []
    for row, key in enumerate(keys):
        found = index.get(key)
        if found is not None:
            rows += [row] * len(found)
            places += found
            if len(rows) >= PAIRS_MAX:
                yield first, row + 1, rows, places
                first, rows, places = row + 1, [], []
    yield first, len(keys), rows, places


def _with_all(first: int, end: int, rows: list[int], places: list[Any]) -> tuple[list[int], list[Any]]:
    """Add each unmatched left row in the range to the pairs, with None as its right position."""
    met = set(rows)
    alone = [(row, None) for row in range(first, end) if row not in met]
    if not alone:
        return rows, places
    both = sorted([*zip(rows, places, strict=True), *alone], key=itemgetter(0))
    return [row for row, _ in both], [place for _, place in both]


def _together(
    block: Block,
    names: Sequence[str],
    rows: Sequence[int],
    theirs: Mapping[str, list[Any]],
    places: Sequence[Any],
) -> Block:
    """Build the block of joined columns for the given pairs of row positions."""
    found: Block = {name: [block[name][row] for row in rows] for name in names}
    for name, column in theirs.items():
        found[name] = [None if place is None else column[place] for place in places]
    return found
