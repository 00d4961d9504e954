"""A hash join of two streams of blocks that holds only the smaller one in memory.

No statistics are needed to find the smaller side: both are read alternately until one ends. A right side of up to
`SMALL_ROWS` rows is always the one that is held, which keeps the result in the order of the left side.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from decimal import Decimal
from functools import partial
from itertools import compress, repeat
from operator import itemgetter
from typing import Any, Final

import msgspec

from streamlog.client.cancellation import check_cancelled
from streamlog.dates import date
from streamlog.sql import provenance
from streamlog.sql.columns.sort import GroupKeys, representatives
from streamlog.sql.functions.identity import are_several, as_fraction
from streamlog.sql.functions.timestamps import to_timestamp
from streamlog.sql.pull.range_bounds import Bound
from streamlog.sql.pull.range_index import Evaluate, RangeIndex
from streamlog.sql.typedefs import Block, Column, SqlValue
from streamlog.streams.for_sql.rows import has_none

SMALL_ROWS: Final = 100_000
PAIRS_MAX: Final = 100_000
"""The approximate maximum number of rows in a block of joined rows."""
_FLAGS: Final[dict[Any, int]] = {True: 1, False: 0, "true": 1, "false": 0}
"""TRUE equals both 1 and its text, but 1 is serialized differently."""
_FRACTIONS: Final = {"float": float, "decimal": Decimal}
type Blocks = Iterator[tuple[int, Block]]


class HashJoinInput(msgspec.Struct):
    """One side of a join."""

    blocks: Blocks
    names: Sequence[str]
    """The columns of the blocks."""
    keys: Callable[[Block, int], list[Column]]
    """A function that computes the join key columns of a block."""
    is_outer: bool
    """Whether rows without a match are in the result."""


class ResidualCondition(msgspec.Struct):
    """The part of a join condition that is evaluated for each pair of rows with equal keys."""

    names: Sequence[str]
    mask: Callable[[Block, int], Sequence[bool | None]]


class JoinRanges(msgspec.Struct):
    """The inequalities that the pairs satisfy, and the function that evaluates their operands."""

    bounds: Sequence[Bound]
    names: Sequence[str]
    """The columns of the operands."""
    evaluate: Evaluate


def hash_join(
    left: HashJoinInput,
    right: HashJoinInput,
    residual: ResidualCondition | None,
    ranges: JoinRanges,
    names: Sequence[str],
    keeps_order: bool,
) -> Blocks:
    """Yield the named columns of the joined rows. `keeps_order` holds the right side regardless of its size."""
    held, streamed = (right, left) if keeps_order else _smaller_first(left, right)
    columns: dict[str, list[Any]] = {name: [] for name in held.names}
    total = 0
    for count, block in held.blocks:
        total += count
        for name, column in columns.items():
            column.extend(block[name])
    index = KeyIndex([list(key) for key in held.keys(dict(columns), total)], total)
    bounds = [bound if held is left else bound.mirrored() for bound in ranges.bounds]
    operands: Block = {name: column[:] for name, column in columns.items() if name in ranges.names}
    by_range = RangeIndex(bounds, ranges.evaluate, operands, total) if bounds else None
    for column in columns.values():
        column.append(None)  # The partner of unmatched rows, at position `total`.
    matched: set[int] = set()
    for count, block in streamed.blocks:
        narrow = iter if by_range is None else partial(by_range.narrowed, block=block)
        for span, rows, partners in index.pairs(streamed.keys(block, count), count, narrow):
            check_cancelled()
            if residual is not None and rows:
                mask = residual.mask(_joined(residual.names, block, rows, columns, partners), len(rows))
                rows, partners = list(compress(rows, mask)), list(compress(partners, mask))
            if held.is_outer:
                matched.update(partners)
            if streamed.is_outer and rows != span:
                rows, partners = _with_unmatched(span, rows, partners, total)
            if rows:
                yield len(rows), _joined(names, block, rows, columns, partners)
            provenance.announce(None)  # Failed casts in further pairs are not repetitions.
    if held.is_outer and len(matched) < total:
        partners = [row for row in range(total) if row not in matched]
        nulls: Block = dict.fromkeys(streamed.names, [None] * len(partners))
        yield len(partners), _joined(names, nulls, range(len(partners)), columns, partners)


def _smaller_first(left: HashJoinInput, right: HashJoinInput) -> tuple[HashJoinInput, HashJoinInput]:
    """Read from both sides until one ends. Return that side and the other, each with all its blocks."""
    sides, counts = (left, right), [0, 0]
    buffers: tuple[deque[tuple[int, Block]], ...] = (deque(), deque())
    while True:
        side = 1 if counts[1] <= max(SMALL_ROWS, counts[0]) else 0
        pair = next(sides[side].blocks, None)
        if pair is None:
            break
        buffers[side].append(pair)
        counts[side] += pair[0]
    for join_input, buffer in zip(sides, buffers, strict=True):
        join_input.blocks = _resumed(buffer, join_input.blocks)
    return sides[side], sides[1 - side]


def _resumed(buffer: deque[tuple[int, Block]], rest: Blocks) -> Blocks:
    while buffer:
        provenance.announce(None)  # The block that was decoded last is a different one.
        yield buffer.popleft()
    yield from rest


class KeyIndex:
    """The positions of the held rows by join key.

    The types on both sides determine how keys are compared, and they can differ between blocks of an undeclared
    column. There is therefore one hash table for each combination of conversions that has been needed.
    """

    def __init__(self, columns: Sequence[Column], count: int) -> None:
        self._columns, self._count = columns, count
        self._types = [set(map(type, representatives(column))) for column in columns]
        self._tables: dict[tuple[str, ...], tuple[dict[Any, Any], bool]] = {}
        self._conversions: dict[tuple[type, ...], tuple[str, ...]] = {}

    def rows_of(self, key: Sequence[SqlValue]) -> Sequence[int]:
        """Return the positions of the rows that have a key, given as one value for each column."""
        kinds = tuple(map(type, key))
        conversions = self._conversions.get(kinds)
        if conversions is None:
            pairs = zip(self._types, kinds, strict=True)
            conversions = self._conversions[kinds] = tuple(_conversion(own, {kind}) for own, kind in pairs)
        table, is_unique = self._table(conversions)
        if any(conversions):
            found = table.get(_keys([[value] for value in key], 1, conversions)[0])
        else:
            found = table.get(key[0] if len(key) == 1 else key)
        return () if found is None else (found,) if is_unique else found

    def pairs(
        self, columns: Sequence[Column], count: int, narrow: Callable[[list[Any]], Iterable[list[int] | None]]
    ) -> Iterator[tuple[range, Sequence[int], Sequence[int]]]:
        """Match a block's key columns. Yield ranges of its rows, with the rows and held positions of their pairs.

        If keys have several held rows, `narrow` takes the list of each row and can omit some from it.
        """
        conversions = tuple(
            _conversion(types, set(map(type, representatives(column))))
            for types, column in zip(self._types, columns, strict=True)
        )
        table, is_unique = self._table(conversions)
        found: list[Any] = list(map(table.get, _keys(columns, count, conversions)))
        if not is_unique:
            yield from _expanded(narrow(found), count)
        elif has_none(found):
            mask = [match is not None for match in found]
            yield range(count), list(compress(range(count), mask)), list(compress(found, mask))
        else:
            yield range(count), range(count), found

    def _table(self, conversions: tuple[str, ...]) -> tuple[dict[Any, Any], bool]:
        if conversions not in self._tables:
            self._tables[conversions] = self._built(conversions)
        return self._tables[conversions]

    def _built(self, conversions: tuple[str, ...]) -> tuple[dict[Any, Any], bool]:
        """Return a table of the position of each key and True, or of lists of positions and False."""
        keys = _keys(self._columns, self._count, conversions)
        is_single = len(self._columns) == 1
        rows = [row for row, key in enumerate(keys) if (key is not None if is_single else None not in key)]
        table: dict[Any, Any] = {keys[row]: row for row in rows}
        if len(table) == len(rows):
            return table, True
        table = {key: [] for key in table}
        for row in rows:
            table[keys[row]].append(row)
        return table, False


def _conversion(held: set[type], streamed: set[type]) -> str:
    """Return the conversion after which Python's equality is SQL's for the types of the two sides."""
    types = held | streamed
    others = set() if str not in held ^ streamed else streamed if str in held else held
    kinds = {int if kind in (float, Decimal) else kind for kind in types - {type(None)}}
    if others & {float, Decimal} and kinds <= {str, int, bool}:
        return "float" if float in types else "decimal"
    if {bool, int} < kinds:
        return "flags"
    if are_several(kinds) or not kinds.isdisjoint((list, dict)):
        return "timestamp" if all(issubclass(kind, date) for kind in kinds) else "bytes"
    return "float" if {float, Decimal} <= types else ""


def _keys(columns: Sequence[Column], count: int, conversions: Sequence[str]) -> Sequence[Any]:
    """Return the hash key of each row: the value of a single column, or else a tuple."""
    converted = []
    for column, conversion in zip(columns, conversions, strict=True):
        if kind := _FRACTIONS.get(conversion):
            column = [value if type(value) is kind else as_fraction(value, kind) for value in column]
        elif conversion == "flags":
            column = [_FLAGS.get(value, value) if type(value) in (bool, str) else value for value in column]
            conversion = "bytes"
        elif conversion:
            column = [to_timestamp(value) if type(value) is date else value for value in column]
        converted.append(GroupKeys([True]).of([column], count, True) if conversion == "bytes" else column)
    if len(converted) == 1:
        return converted[0]
    return list(zip(*converted, strict=True)) if converted else [()] * count


def _expanded(found: Iterable[list[int] | None], count: int) -> Iterator[tuple[range, list[int], list[int]]]:
    """Convert each row's list of held positions to pairs, in chunks of about `PAIRS_MAX`."""
    first = 0
    rows: list[int] = []
    partners: list[int] = []
    for row, some in enumerate(found):
        if some is not None:
            rows += repeat(row, len(some))
            partners += some
            if len(rows) >= PAIRS_MAX:
                yield range(first, row + 1), rows, partners
                first, rows, partners = row + 1, [], []
    yield range(first, count), rows, partners


def _with_unmatched(
    span: range, rows: Sequence[int], partners: Sequence[int], null_row: int
) -> tuple[Sequence[int], Sequence[int]]:
    """Add each unmatched row in `span` to the pairs, with `null_row` as its partner."""
    unmatched = set(span).difference(rows)
    if not unmatched:
        return rows, partners
    pairs = sorted([*zip(rows, partners, strict=True), *zip(unmatched, repeat(null_row))], key=itemgetter(0))
    return list(map(itemgetter(0), pairs)), list(map(itemgetter(1), pairs))


def _joined(
    names: Sequence[str],
    block: Block,
    rows: Sequence[int],
    held: Mapping[str, Column],
    partners: Sequence[int],
) -> Block:
    """Build the named columns for pairs of a block's rows and held rows. A range of rows is the whole block."""
    joined: Block = {}
    for name in names:
        if name in held:
            column = held[name]
            joined[name] = [column[row] for row in partners]
        else:
            column = block[name]
            joined[name] = column if isinstance(rows, range) else [column[row] for row in rows]
    return joined
