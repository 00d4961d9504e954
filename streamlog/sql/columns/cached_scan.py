"""Read a table for a pull query from its `TableCache`, instead of decoding all its records again.

A process's first scan of a table reads the log, so a single query pays nothing for the cache. Only a column that was
decoded without any problem is kept. Any other is decoded by every query, which therefore reports what a scan would.
"""

from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import partial
from itertools import chain, islice
from operator import itemgetter
from typing import Any, Protocol

from streamlog.client.cancellation import check_cancelled
from streamlog.sql import provenance
from streamlog.sql.columns import row_blocks
from streamlog.sql.columns.table_cache import Snapshot
lazy from streamlog.columns import Columns
lazy from streamlog.sql.columns.row_blocks import RowBlock
lazy from streamlog.sql.typedefs import Block

type Inspection = tuple[Hashable, Callable[["Columns"], bool]]
"""A name, and a function that examines records and returns whether it has found nothing of interest in them."""
type Piece = tuple[int, Sequence[int], Block]
"""A partition, and the offsets and columns of some of its rows."""


class Decoder(Protocol):
    """The part of a `TopicSource` that decodes columns."""

    name: str

    def block(self, part: Columns, names: Sequence[str]) -> Block: ...
    def clean_column(self, name: str, part: Columns) -> Sequence[Any] | None: ...
    def column_identity(self, name: str) -> Hashable: ...


class CachedScan:
    """One pass of a query over a snapshot."""

    def __init__(self, snapshot: Snapshot, decoder: Decoder) -> None:
        self._snapshot = snapshot
        self._decoder = decoder
        self._room_bytes = snapshot.cache.room_bytes - snapshot.cache.size_bytes
        self._used: set[Hashable] = set()

    def blocks(self, names: Sequence[str], inspections: Sequence[Inspection]) -> Iterator[tuple[int, Block]]:
        """Yield the named columns of all rows."""
        snapshot, decoder = self._snapshot, self._decoder
        columns: dict[str, tuple[Hashable, row_blocks.Decode]] = {
            name: (decoder.column_identity(name), partial(decoder.clean_column, name)) for name in names
        }
        pieces: list[Piece] = []
        count = 0
        try:
            for block in snapshot.blocks:
                rows = snapshot.live_rows(block)
                for name, inspect in inspections:
                    if self._column(block, name, partial(_passed, inspect, rows is None)) is None:
                        inspect(block.records(rows))
                if rows == []:
                    continue
                check_cancelled()
                offsets = block.offsets if rows is None else [block.offsets[row] for row in rows]
                pieces.append((block.partition, offsets, self._read(block, rows, columns)))
                count += len(offsets)
                if 8 * count >= row_blocks.BLOCK_ROWS:  # evaluating a few rows costs as much as hundreds
                    yield count, joined(decoder.name, pieces)
                    pieces, count = [], 0
            if pieces:
                yield count, joined(decoder.name, pieces)
            provenance.announce(None)
        finally:
            snapshot.cache.note_use(self._used, snapshot.blocks)

    def _column(self, block: RowBlock, identity: Hashable, decode: row_blocks.Decode) -> list[Any] | None:
        self._used.add(identity)
        if (values := block.current_column(identity)) is None:
            before = block.size_of(identity)
            values = block.column(identity, decode, self._room_bytes > 0)
            self._account(block, identity, before)
        return values

    def _account(self, block: RowBlock, identity: Hashable, before_bytes: int) -> None:
        self._snapshot.cache.note_change(identity)
        self._room_bytes -= block.size_of(identity) - before_bytes
        if self._room_bytes < 0:
            block.drop(identity)

    def _read(
        self, block: RowBlock, rows: list[int] | None, columns: dict[str, tuple[Hashable, row_blocks.Decode]]
    ) -> Block:
        """Return some rows of a block. A few are decoded by themselves, unless their column is there."""
        is_few = rows is not None and len(rows) * 16 < len(block.keys)
        found: Block = {}
        # With one index, `itemgetter` would return the value itself.
        gather = rows and (itemgetter(*rows) if len(rows) > 1 else itemgetter(slice(rows[0], rows[0] + 1)))
        for name, (identity, decode) in columns.items():
            self._used.add(identity)
            values = block.current_column(identity) if is_few else self._column(block, identity, decode)
            if values is not None:
                found[name] = list(gather(values)) if gather else values
        if others := [name for name in columns if name not in found]:
            found |= self._decoder.block(block.records(rows), others)
        return found


def joined(topic: str, pieces: list[Piece]) -> Block:
    """Combine decoded rows into one block, and announce their positions."""
    block = pieces[0][2]
    if len(pieces) > 1:
        block = {name: list(chain.from_iterable([piece[2][name] for piece in pieces])) for name in block}

    def position(index: int) -> provenance.Position:
        positions = ((topic, partition, offset) for partition, offsets, _ in pieces for offset in offsets)
        return next(islice(positions, index, None))

    provenance.announce(provenance.BlockOrigin(lambda: block, position))
    return block


def _passed(inspect: Callable[[Columns], bool], is_live: bool, part: Columns) -> list[None] | None:
    """Return a column that marks records as inspected. Expired ones must not be, since that can add columns."""
    return [None] * len(part) if is_live and inspect(part) else None
