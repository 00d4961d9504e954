"""Read a table for a pull query from its `TableCache`, instead of decoding all its records again.

A process's first scan of a table reads the log, so a single query pays nothing for the cache. Only a column that was
decoded without any problem is kept. Any other is decoded by every query, which therefore reports what a scan would.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import partial
from itertools import chain, islice
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Protocol

from streamlog.client.cancellation import check_cancelled
from streamlog.client.cluster_core import runtime_of
from streamlog.client.topics.table_replica import replica_of
from streamlog.sql import provenance
from streamlog.sql.columns import row_blocks
from streamlog.sql.columns.table_cache import Identify, Snapshot, TableCache

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.client.topics.stored_rows import StoredRows
    from streamlog.columns import Columns
    from streamlog.core.replica.replica import ReplicaState
    from streamlog.sql.columns.row_blocks import RowBlock
    from streamlog.sql.typedefs import Block

Equality = tuple[str, Sequence[Any]]
"""A column, and the strings or the integers of which it must equal one."""
Inspection = tuple[Hashable, Callable[["Columns"], bool]]
"""A name, and a function that examines records and returns whether it has found nothing of interest in them."""


class Decoder(Protocol):
    """The part of a `TopicSource` that decodes columns."""

    name: str

    def block(self, part: Columns, names: Sequence[str]) -> Block: ...
    def clean_column(self, name: str, part: Columns) -> Sequence[Any] | None: ...
    def column_identity(self, name: str) -> Hashable: ...


def snapshot_of(
    cluster: Cluster,
    topic: str,
    definition: object,
    identify: Identify,
    has_captured_keys: bool,
    expires: bool,
) -> Snapshot | None:
    """Return the current rows of a table, or None if they do not fit into memory or need a scan."""
    replica = replica_of(cluster, topic)
    now_ms = runtime_of(cluster).clock.wall_ms()

    def update(
        rows: StoredRows, views: Sequence[ReplicaState], room_bytes: int
    ) -> tuple[TableCache, list[RowBlock]] | None:
        cache, rows.cache = rows.cache, None  # an exception must not leave one that is partly updated
        if not isinstance(cache, TableCache) or not cache.fits(views, definition):
            if row_blocks.ROW_BYTES * rows.count > room_bytes:
                return None
            cache = TableCache(definition, views)
        cache.room_bytes = room_bytes
        blocks = cache.updated_blocks(rows, identify, has_captured_keys, now_ms)
        rows.cache = cache
        return (cache, blocks) if cache.is_usable else None

    found = replica.with_rows(update)
    return found and Snapshot(*found, replica.limits.expired_times() if expires else range(0))


class CachedScan:
    """One pass of a query over a snapshot."""

    def __init__(self, snapshot: Snapshot, decoder: Decoder) -> None:
        self._snapshot = snapshot
        self._decoder = decoder
        self._room_bytes = snapshot.cache.room_bytes - snapshot.cache.size_bytes
        self._used: set[Hashable] = set()

    def blocks(
        self, names: Sequence[str], equalities: Sequence[Equality], inspections: Sequence[Inspection]
    ) -> Iterator[tuple[int, Block]]:
        """Yield the named columns of at least the rows that satisfy the equalities."""
        snapshot, decoder = self._snapshot, self._decoder
        cache = snapshot.cache
        columns: dict[str, tuple[Hashable, row_blocks.Decode]] = {
            name: (decoder.column_identity(name), partial(decoder.clean_column, name)) for name in names
        }
        cache.comparisons.update(columns[name][0] for name, _ in equalities)
        mapped = [
            (columns[name], wanted) for name, wanted in equalities if cache.comparisons[columns[name][0]] > 1
        ]
        self._used.update(identity for (identity, _), _ in mapped)
        pieces: list[tuple[RowBlock, Sequence[int], Block]] = []
        count = 0
        try:
            for block in snapshot.blocks:
                rows = snapshot.live_rows(block)
                for name, inspect in inspections:
                    if self._column(block, name, partial(_passed, inspect, rows is None)) is None:
                        inspect(block.records(rows))
                for (identity, decode), wanted in mapped:
                    if rows != [] and (found := self._rows_with(block, identity, decode, wanted)) is not None:
                        rows = found if rows is None else sorted(set(rows).intersection(found))
                        break
                if rows == []:
                    continue
                check_cancelled()
                pieces.append(
                    (
                        block,
                        range(len(block.keys)) if rows is None else rows,
                        self._read(block, rows, columns),
                    )
                )
                count += len(pieces[-1][1])
                if 8 * count >= row_blocks.BLOCK_ROWS:  # evaluating a few rows costs as much as hundreds
                    yield count, self._joined(pieces)
                    pieces, count = [], 0
            if pieces:
                yield count, self._joined(pieces)
            provenance.announce(None)
        finally:
            cache.note_use(self._used, snapshot.blocks)

    def _column(self, block: RowBlock, identity: Hashable, decode: row_blocks.Decode) -> list[Any] | None:
        self._used.add(identity)
        if (values := block.current_column(identity)) is None:
            before = block.size_of(identity)
            values = block.column(identity, decode, self._room_bytes > 0)
            self._account(block, identity, before)
        return values

    def _rows_with(
        self, block: RowBlock, identity: Hashable, decode: row_blocks.Decode, wanted: Sequence[Any]
    ) -> list[int] | None:
        if (rows := block.rows_with(identity, wanted)) is not None:
            return rows
        if self._column(block, identity, decode) is None:
            return None
        if not block.has_map(identity) and self._room_bytes > row_blocks.MAP_BYTES * 2 * len(block.keys):
            before = block.size_of(identity)
            block.add_map(identity)
            self._account(block, identity, before)
        return block.rows_with(identity, wanted)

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

    def _joined(self, pieces: list[tuple[RowBlock, Sequence[int], Block]]) -> Block:
        joined = pieces[0][2]
        if len(pieces) > 1:
            joined = {
                name: list(chain.from_iterable(piece[name] for _, _, piece in pieces)) for name in joined
            }

        def position(index: int) -> provenance.Position:
            places = ((block, row) for block, rows, _ in pieces for row in rows)
            block, row = next(islice(places, index, None))
            return self._decoder.name, block.partition, block.offsets[row]

        provenance.announce(provenance.BlockOrigin(lambda: joined, position))
        return joined


def _passed(inspect: Callable[[Columns], bool], is_live: bool, part: Columns) -> list[None] | None:
    """Return a column that marks records as inspected. Expired ones must not be, since that can add columns."""
    return [None] * len(part) if is_live and inspect(part) else None
