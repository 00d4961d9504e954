"""The entries that one batch has in a key index. `key_index` describes the index and its invariants.

Event stores and topics with `index=true` have separate indexes, which differ only in their slots. An event
store's index has no slots for the spellings of a key.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from itertools import accumulate, repeat
from typing import Final

import msgspec
from google_crc32c import value as crc32c

from streamlog.errors import CorruptRecordError, InvalidRecordError, UnsupportedCompressionTypeError
from streamlog.format.batch import CRC_START, Batch, parse_batch
from streamlog.format.batch_header import CODEC_MASK, CONTROL
from streamlog.record import Record
from streamlog.storage.checkpoints import Reader, put_extra
from streamlog.storage.env_transactions import WriteTransaction
from streamlog.storage.key_slots import slot_of
from streamlog.storage.keys import (
    BATCH_START,
    INDEX_BASE,
    INDEX_KEY,
    INDEX_LOCATION,
    INDEX_SLOTS,
    INDEXED_END,
    LOOKUP_INDEX_BASE,
    MARKER_SLOTS,
    CheckpointKind,
    checkpoint_key,
)

UNREADABLE: Final = (CorruptRecordError, InvalidRecordError, UnsupportedCompressionTypeError)
"""The errors of a batch that cannot be decoded."""
LOCATED_BYTES_MIN: Final = 2048
"""A smaller batch is cheap to decode whole, so its entries have no locations."""
LOCATED_SHARE_MAX: Final = 1 / 8
"""The same holds for a slot that has a larger share of a batch's records."""
INDEXED_SLICE_BYTES: Final = 128 * 1024
"""The size of the batches that one turn deletes or compacts in an indexed log, where each record takes time."""

_KEYS: Final = frozenset({"key"})
_NOWHERE: Final = 2**32 - 1
_SHORT_BYTES_MAX: Final = 255
_PAYLOAD_START: Final = BATCH_START + CRC_START
_CRC: Final = slice(_PAYLOAD_START - 4, _PAYLOAD_START)


class KeyIndex(msgspec.Struct, frozen=True, eq=False):
    """One of the two kinds of key index."""

    checkpoint: CheckpointKind
    """The checkpoint that has its indexed end."""
    base: int
    """The number of its first slot in the store's keys."""
    slot_of: Callable[[bytes | None], int | None]
    """Returns the slot of a record's key, or None if the record has no entry."""

    def key(self, log_id: int, slot: int, last_offset: int = 0) -> bytes:
        """Return the store's key for an entry."""
        return INDEX_KEY.pack(log_id, self.base + slot, last_offset)

    def bounds(self, log_id: int) -> tuple[bytes, bytes]:
        """Return the first key that an entry of a log can have, and the key after the last."""
        return self.key(log_id, 0), self.key(log_id, INDEX_SLOTS)

    def stored_end(self, reader: Reader, log_id: int) -> int | None:
        """Return the indexed end, or None if the log has no such index. It may then still have some entries."""
        value = reader.get(checkpoint_key(log_id, self.checkpoint))
        return INDEXED_END.unpack(value)[0] if value is not None and len(value) == INDEXED_END.size else None

    def end(self, reader: Reader, log_id: int) -> int:
        """Return the offset below which all batches are in the index."""
        return self.stored_end(reader, log_id) or 0

    def put_end(self, transaction: WriteTransaction, log_id: int, offset: int) -> None:
        put_extra(transaction, log_id, self.checkpoint, INDEXED_END.pack(offset))

    def discard(self, transaction: WriteTransaction, log_id: int) -> None:
        """Stop all use of a log's index. Its entries must be cleared before it is built again."""
        transaction.delete(checkpoint_key(log_id, self.checkpoint))

    def slots_of(self, batch: Batch, start_offset: int = 0) -> set[int]:
        """Return the slots of a batch's records from `start_offset` on."""
        if batch.attributes & CONTROL:
            return {marker_slot(batch.producer_id)}
        columns = batch.columns(_KEYS)
        keys = columns.keys
        if start_offset > batch.base_offset:
            first = start_offset - batch.base_offset
            keys = [key for delta, key in zip(columns.offsets, keys, strict=True) if delta >= first]
        return {slot for slot in map(self.slot_of, set(keys)) if slot is not None}

    def entries_of(self, log_id: int, batch: Batch) -> list[tuple[bytes, bytes]]:
        """Return the key and value of each entry of a batch."""
        located: dict[int | None, bytes]
        if batch.attributes & (CONTROL | CODEC_MASK) or batch.size_bytes < LOCATED_BYTES_MIN:
            located = dict.fromkeys(self.slots_of(batch), b"")
        else:
            keys, locations = _locations(batch)
            located = _by_slot(list(map(self.slot_of, keys)), locations)
        pack = INDEX_KEY.pack
        base = self.base
        last_offset = batch.last_offset
        return [
            (pack(log_id, base + slot, last_offset), value)
            for slot, value in located.items()
            if slot is not None
        ]


def _checksum_slot(key: bytes | None) -> int | None:
    return None if key is None else crc32c(key)


EVENT_INDEX: Final = KeyIndex(CheckpointKind.KEY_INDEX, INDEX_BASE, _checksum_slot)
LOOKUP_INDEX: Final = KeyIndex(CheckpointKind.LOOKUP_INDEX, LOOKUP_INDEX_BASE, slot_of)
KEY_INDEXES: Final = (EVENT_INDEX, LOOKUP_INDEX)


def marker_slot(producer_id: int) -> int:
    return MARKER_SLOTS + producer_id % MARKER_SLOTS


def is_spent_marker(batch: Batch) -> bool:
    """Return whether a batch is the marker of a transaction whose records a compaction has removed."""
    return batch.is_control and (batch.delete_horizon_ms is not None or not batch.record_count)


class EntryChanges:
    """Keeps a log's `LOOKUP_INDEX` in step with the batches that one transaction deletes or rewrites."""

    def __init__(self, transaction: WriteTransaction, log_id: int) -> None:
        self._transaction = transaction
        self._log_id = log_id
        self.indexed_end = LOOKUP_INDEX.end(transaction, log_id)
        self._removed: set[bytes] = set()
        self._added: dict[bytes, bytes] = {}
        self._has_failed = False

    def note(self, last_offset: int, stored: memoryview, replacement: Batch | None = None) -> None:
        """Note a stored batch before it is deleted or replaced."""
        if last_offset >= self.indexed_end:
            return
        try:
            slots = LOOKUP_INDEX.slots_of(parse_batch(stored, position=BATCH_START))
            if replacement is not None and not is_spent_marker(replacement):
                self._added.update(LOOKUP_INDEX.entries_of(self._log_id, replacement))
        except UNREADABLE:
            self._has_failed = True
            return
        self._removed.update([LOOKUP_INDEX.key(self._log_id, slot, last_offset) for slot in slots])

    def apply(self) -> None:
        """Change the entries. If those of a batch are unknown, discard the index, so that it is built again."""
        if self._has_failed:
            LOOKUP_INDEX.discard(self._transaction, self._log_id)
            return
        for key in sorted(self._removed.difference(self._added)):
            self._transaction.delete(key)
        if self._added:
            self._transaction.put_all(sorted(self._added.items()))


# -- locations -----------------------------------------------------------------------------------------------


def _locations(batch: Batch) -> tuple[Sequence[bytes | None], list[bytes]]:
    """Return the keys of an uncompressed batch, and each record's location. That is empty if it has none.

    This is most of the cost of indexing, so it works on whole columns.
    """
    keys, values, headers, timestamps, deltas = batch.columns()
    key_starts, key_sizes = _positions(batch.payload, keys)
    value_starts, value_sizes = _positions(batch.payload, values)
    distances = list(map(batch.last_offset_delta.__sub__, deltas))
    fields = distances, timestamps, key_starts, key_sizes, value_starts, value_sizes
    unchecked = map(INDEX_LOCATION.pack, *fields, repeat(0))
    checked = zip(repeat(batch.crc.to_bytes(4, "big")), unchecked, [value or b"" for value in values])
    locations = list(map(INDEX_LOCATION.pack, *fields, map(crc32c, map(b"".join, checked))))
    if any(headers) or _NOWHERE in key_starts or _NOWHERE in value_starts:
        for index, starts in enumerate(zip(key_starts, value_starts, strict=True)):
            if headers[index] or _NOWHERE in starts:
                locations[index] = b""
    return keys, locations


def _by_slot(slots: list[int | None], locations: list[bytes]) -> dict[int | None, bytes]:
    """Join the locations of each slot. A slot has none unless all of its records have one."""
    count_max = len(slots) * LOCATED_SHARE_MAX
    if count_max < 1:
        return dict.fromkeys(slots, b"")
    located = dict(zip(slots, locations, strict=True))
    if len(located) == len(slots):
        return located
    shared: dict[int | None, list[bytes]] = {slot: [] for slot, count in Counter(slots).items() if count > 1}
    for slot, location in zip(slots, locations, strict=True):
        if slot in shared:
            shared[slot].append(location)
    for slot, some in shared.items():
        located[slot] = b"".join(some) if len(some) <= count_max and all(some) else b""
    return located


def _positions(payload: bytes, fields: Sequence[bytes | None]) -> tuple[list[int], list[int]]:
    """Return the position and the size of each key or value in an uncompressed batch."""
    if all(fields) and max(sizes := list(map(len, fields))) <= _SHORT_BYTES_MAX:  # type: ignore[arg-type]
        # In a columnar batch, such fields follow each other, each after two bytes of msgpack.
        first = payload.find(fields[0] or b"")
        starts = list(accumulate(map((2).__add__, sizes[:-1]), initial=first))
        if first >= 0 and payload.startswith(fields[-1] or b"", starts[-1]):
            return starts, sizes
    return list(_starts(payload, fields)), [len(field or b"") for field in fields]


def _starts(payload: bytes, fields: Sequence[bytes | None]) -> Iterator[int]:
    """Yield the position of each field, or `_NOWHERE`.

    They are stored in order, and any occurrence of the same bytes will do, so neither layout has to be parsed.
    """
    previous, start, position = None, -1, 0
    for field in fields:
        if field != previous:
            previous, start = field, -1 if field is None else payload.find(field, position)
            if field and start >= 0:
                position = start + len(field)
        yield start if start >= 0 else _NOWHERE


def located_records(
    stored: memoryview, last_offset: int, locations: memoryview, topic: str, partition: int
) -> list[Record] | None:
    """Return an entry's records without decoding their batch, or None if the locations do not match it.

    The checksums do not cover the keys, so the caller must compare those.
    """
    if len(locations) % INDEX_LOCATION.size:
        return None
    records = []
    batch_crc = bytes(stored[_CRC])
    payload = stored[_PAYLOAD_START:]
    for distance, timestamp, key_start, key_size, start, size, checksum in INDEX_LOCATION.iter_unpack(
        locations
    ):
        value = bytes(payload[start : start + size])
        fields = INDEX_LOCATION.pack(distance, timestamp, key_start, key_size, start, size, 0)
        if crc32c(batch_crc + fields + value) != checksum:
            return None
        key = bytes(payload[key_start : key_start + key_size])
        records.append(Record(topic, partition, last_offset - distance, timestamp, key, value))
    return records
