"""The current rows of a table in blocks, kept beside the process's copy of it for repeated queries.

    TableReplica --the keys that have changed--> TableCache --snapshot--> the blocks, for one query

Invariants:
 1. The blocks have the rows that `latest_records` would choose among the copy's records, without regard to expiry.
 2. The cache belongs to one `StoredRows`, so it ends whenever the copy is rebuilt. It is changed under the copy's lock.
 3. It uses only the memory that the copy leaves, and the copy drops it to make room.
"""

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from streamlog.client.reading.record_decoder import AS_STORED
from streamlog.client.topics.stored_rows import CACHE_UNUSED_MS, StoredRows
from streamlog.columns import FIELDS, Columns, columns_of, selected_records
from streamlog.files.column_types import types_of
from streamlog.sql.columns import row_blocks
from streamlog.sql.columns.row_blocks import ROW_BYTES, RowBlock
from streamlog.sql.formats import object_keys
from streamlog.sql.formats.record_batches import latest_records
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.record import Headers

ALIAS_BYTES: Final = 300
type Identify = Callable[[Columns], Sequence[bytes | None] | None]
"""Returns bytes that are equal for equal keys, or None if the keys themselves are."""


class _Slot:
    """The place of a block in its partition, which stays the same when the block is replaced."""

    __slots__ = ("block",)

    def __init__(self, block: RowBlock) -> None:
        self.block = block


class Snapshot:
    """The blocks of a table at one moment. Iterating over it gives the records that have not expired."""

    def __init__(self, cache: TableCache, blocks: list[RowBlock], expired: range) -> None:
        self.cache = cache
        self.blocks = blocks
        self._expired = expired

    def __iter__(self) -> Iterator[Columns]:
        return filter(len, (block.records(self.live_rows(block)) for block in self.blocks))

    def __bool__(self) -> bool:
        return any(self.live_rows(block) != [] for block in self.blocks)

    def live_rows(self, block: RowBlock) -> list[int] | None:
        """Return the indexes of a block's rows that have not expired, or None for all."""
        if not self._expired or block.oldest_ms >= self._expired.stop:
            return None
        start, stop = self._expired.start, self._expired.stop
        return [row for row, time_ms in enumerate(block.times) if not start <= time_ms < stop]


class TableCache:
    """The blocks of one copy of a table, for one definition of its columns."""

    def __init__(self, definition: object, views: Sequence[ReplicaState]) -> None:
        self.definition = definition
        self.used_ms = 0
        self.room_bytes = 0
        """The memory that the copy leaves."""
        self.is_usable = True
        """False if the table has records that only a scan reads correctly."""
        self._starts = [view.log_start_offset for view in views]
        self._slots: dict[int, list[_Slot]] = defaultdict(list)
        self._slot_of: dict[bytes, _Slot] = {}
        """By stored key. Of the keys of one row, only that of its latest record is here."""
        self._aliases: dict[bytes | None, set[bytes]] = {}
        """The stored keys that differ from their identity, by that identity."""
        self._columns: dict[Hashable, tuple[int, int]] = {}
        """The time of each column's last use, and its memory then."""
        self._resized: set[Hashable] = set()
        self._checked_headers = 0
        self._is_loaded = False

    @property
    def size_bytes(self) -> int:
        columns = sum(size for _, size in self._columns.copy().values())
        return ROW_BYTES * len(self._slot_of) + ALIAS_BYTES * len(self._aliases) + columns

    def fits(self, views: Sequence[ReplicaState], definition: object) -> bool:
        """Return whether it can continue. New partitions and deleted records can change any key's latest record."""
        return self._starts == [view.log_start_offset for view in views] and self.definition == definition

    def updated_blocks(
        self, rows: StoredRows, identify: Identify, has_captured_keys: bool, now_ms: int
    ) -> list[RowBlock]:
        """Apply the copy's changes, and return the blocks. The caller holds the copy's lock."""
        self.used_ms = now_ms
        keys = rows.take_changed_keys()
        headers = rows.distinct_headers[self._checked_headers :]
        self._checked_headers += len(headers)
        if rows.has_keyless_records or has_undecided_types(headers):
            self.is_usable = False
        if has_captured_keys and not object_keys.are_of_one_table(keys if self._is_loaded else rows.keys()):
            self.is_usable = False
        if not self.is_usable:
            self._slots.clear()
            self._slot_of.clear()
        elif not self._is_loaded:
            self._load(rows, identify)
        elif keys:
            self._apply(rows, identify, keys)
        blocks = [slot.block for _, slots in sorted(self._slots.items()) for slot in slots if slot.block.keys]
        for name, (used_ms, _) in self._columns.copy().items():
            if now_ms - used_ms > CACHE_UNUSED_MS:
                del self._columns[name]
                for block in blocks:
                    block.drop(name)
        return blocks

    def note_change(self, name: Hashable) -> None:
        """Note that the memory of a column has changed."""
        self._resized.add(name)

    def note_use(self, names: Iterable[Hashable], blocks: list[RowBlock]) -> None:
        for name in names:
            size_bytes = self._columns.get(name, (0, 0))[1]
            if name in self._resized:
                self._resized.discard(name)
                size_bytes = sum([block.size_of(name) for block in blocks])
            self._columns[name] = self.used_ms, size_bytes

    def _load(self, rows: StoredRows, identify: Identify) -> None:
        for part in self._latest(rows, rows.parts(), identify):
            keys: list[bytes] = part.keys  # type: ignore[assignment]
            for start in range(0, len(keys), row_blocks.BLOCK_ROWS):
                some = keys[start : start + row_blocks.BLOCK_ROWS]
                slot = _Slot(RowBlock(part.partition, some, rows.packed(part.partition, some), rows.unpacked))
                self._slots[part.partition].append(slot)
                self._slot_of.update(dict.fromkeys(some, slot))
        self._is_loaded = True

    def _apply(self, rows: StoredRows, identify: Identify, changed: set[bytes]) -> None:
        """Choose the latest record of some keys again, among all their spellings and partitions."""
        identities = {one for part in _parts_of(rows, changed) for one in self._identities(part, identify)}
        keys = changed.union(*(self._aliases.get(one, ()) for one in identities))
        own = _parts_of(rows, {one for one in identities if one is not None} - keys)
        keys.update(
            key
            for part in own
            for key, one in zip(part.keys or (), self._identities(part, identify), strict=True)
            if key == one and key
        )
        latest = {
            key: part.partition
            for part in self._latest(rows, _parts_of(rows, keys), identify)
            for key in part.keys or ()
            if key is not None
        }
        changes: dict[_Slot, dict[bytes, bytes | None]] = defaultdict(dict)
        added: dict[_Slot, list[bytes]] = defaultdict(list)
        for key in keys:
            slot = self._slot_of.get(key)
            if slot is not None and slot.block.partition != latest.get(key):
                changes[self._slot_of.pop(key)][key] = None
        for key, number in latest.items():
            if (slot := self._slot_of.get(key)) is None:
                slots = self._slots[number]
                if not slots or len(slots[-1].block.keys) + len(added[slots[-1]]) >= row_blocks.BLOCK_ROWS:
                    slots.append(_Slot(RowBlock(number, [], [], rows.unpacked)))
                slot = self._slot_of[key] = slots[-1]
                added[slot].append(key)
            changes[slot][key] = rows.packed(number, [key])[0]
        for slot, some in changes.items():
            slot.block = slot.block.changed(some, added.get(slot, ()))

    def _latest(self, rows: StoredRows, parts: Iterable[Columns], identify: Identify) -> Iterator[Columns]:
        retained = (_from_offset(part, self._starts[part.partition]) for part in parts)
        count = len(self._starts)
        return latest_records(
            rows.topic, count, retained, lambda part: self._identities(part, identify), range(0), True
        )

    def _identities(self, part: Columns, identify: Identify) -> Sequence[bytes | None]:
        keys = part.keys or []
        identities = identify(part)
        if identities is None or identities == keys:
            return keys
        for key, identity in zip(keys, identities, strict=True):
            if key is not None and key != identity:
                self._aliases.setdefault(identity, set()).add(key)
        return identities


def has_undecided_types(headers: Iterable[Headers]) -> bool:
    """Return whether one of some records has a CSV column whose type depends on other records."""
    return any((types := types_of(one)) and types.undecided for one in filter(None, headers))


def _parts_of(rows: StoredRows, keys: set[bytes]) -> list[Columns]:
    """Return the last records of some stored keys, in the order in which they were first written."""
    by_partition = defaultdict(list)
    for record in rows.find(keys, AS_STORED) if keys else ():
        by_partition[record.partition].append(record)
    return [
        replace(columns_of(records, frozenset(FIELDS)), offsets=[record.offset for record in records])
        for records in by_partition.values()
    ]


def _from_offset(part: Columns, start: int) -> Columns:
    return selected_records(part, [offset >= start for offset in part.offsets]) if start else part
