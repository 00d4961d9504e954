"""Subqueries in FROM and JOIN, including UNION, EXCEPT and INTERSECT.

A subquery streams its rows and computes only the columns that the enclosing query reads. So does UNION ALL. The other
set operations compare whole rows, and hold the distinct ones. The first operand names the columns.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from decimal import Decimal
from functools import cached_property, reduce
from itertools import chain

from streamlog.sql.columns.ranges import Ranges
from streamlog.sql.columns.sort import keys_of, representatives
from streamlog.sql.functions.types import SqlType, common, either, needs_promotion, promoted
from streamlog.sql.pull.pull_query import Chunk, PullQuery, concatenated, first_rows, taken
from streamlog.sql.typedefs import Block, Column


class SingleRow:
    """The input of a query without FROM."""

    named = None
    columns: Mapping[str, SqlType] = {}
    shown: Sequence[str] = ()

    def blocks(self, names: Sequence[str], follows: bool = False) -> Iterator[tuple[int, Block]]:
        yield 1, {}


class Subquery:
    """The result of a query, or of set operations on several, as a table."""

    named = None

    def __init__(self, first: PullQuery, others: Sequence[tuple[str, PullQuery]]) -> None:
        """Combine `first` with each of `others`, given as the operation and a query with as many columns."""
        self._first, self._others = first, others
        self.shown: Sequence[str] = list(first.names)
        if not others:
            first.select_order()
        types = list(zip(first.types, *(other.types for _, other in others), strict=True))
        self._common = list(map(common, types))
        self.columns: Mapping[str, SqlType] = {
            name: reduce(either, some) for name, some in zip(first.names, types, strict=True)
        }

    def restrict(self, ranges: Mapping[str, Ranges]) -> None:
        if self._streams:
            by_position = {self.shown.index(name): some for name, some in ranges.items()}
            for query in (self._first, *(other for _, other in self._others)):
                query.restrict(by_position)

    @property
    def _streams(self) -> bool:
        return all(kind == "UNION ALL" for kind, _ in self._others)

    def blocks(self, names: Sequence[str], follows: bool = False) -> Iterator[tuple[int, Block]]:
        read = names if self._streams else self.shown
        positions = [self._first.names.index(name) for name in read]
        chunks: Iterable[Chunk] = self._chunks(self._first, positions)
        for kind, query in self._others:
            other = self._chunks(query, positions)
            if kind in ("EXCEPT", "INTERSECT"):
                left, right = first_rows(chunks, len(read)), first_rows(other, len(read))
                chunks = [_compared(left, right, keeps_common=kind == "INTERSECT")]
            else:
                chunks = chain(chunks, other)
                chunks = [first_rows(chunks, len(read))] if kind == "UNION" else chunks
        for count, columns in chunks:
            block = dict(zip(read, columns, strict=True))
            yield count, {name: block[name] for name in names}

    def _chunks(self, query: PullQuery, positions: Sequence[int]) -> Iterator[Chunk]:
        """Yield the rows of one operand, with the values in the common types of all operands."""
        pairs = [(query.types[position], self._common[position]) for position in positions]
        for count, columns in query.chunks(positions):
            yield (
                count,
                [
                    [promoted(value, to) for value in column]
                    if needs_promotion(type, to) or (self._others and _may_have_averages(column, to))
                    else column
                    for column, (type, to) in zip(columns, pairs, strict=True)
                ],
            )


class SharedRows:
    """The rows of a WITH query that is computed once for all references to it."""

    named = None

    def __init__(self, rows: Subquery) -> None:
        self._rows, self.shown, self.columns = rows, rows.shown, rows.columns

    @cached_property
    def _blocks(self) -> list[tuple[int, Block]]:
        return list(self._rows.blocks(list(self.columns)))

    def blocks(self, names: Sequence[str], follows: bool = False) -> Iterator[tuple[int, Block]]:
        return ((count, {name: list(block[name]) for name in names}) for count, block in self._blocks)


def _may_have_averages(column: Column, type: SqlType) -> bool:
    """Return whether a column can hold exact averages of decimals, which differ from the equal floats."""
    return type.contains("DOUBLE") and any(
        isinstance(value, (Decimal, list, dict)) for value in representatives(column)
    )


def _compared(left: Chunk, right: Chunk, keeps_common: bool) -> Chunk:
    """Return the left rows that are also on the right, or those that are not."""
    count, columns = concatenated([left, right], len(left[1]))
    keys = keys_of(columns, count)
    on_right = set(keys[left[0] :])
    rows = [row for row in range(left[0]) if (keys[row] in on_right) is keeps_common]
    return taken(columns, rows)
