"""The key index of an event store's log, which lists the batches that may hold a key or a producer's marker.

    log 7:  [ batches ... ][ checkpoints ][ INDEX_BASE + slot, last offset: locations ] ... [ aborted ... ]

A *slot* is the hash of a key or, for transaction markers, of a producer ID. `key_reading` reads the index.

Invariants:
 1. Every batch below the log's *indexed end* has an entry in each of its slots. Readers scan the batches after
    it, so their results never depend on how far the index has been built.
 2. An entry is only a hint. Hashes collide, and truncation lowers the indexed end but leaves the entries.
 3. A location is valid only if it points to the key, and its checksum of the batch's CRC and the value matches.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from google_crc32c import value as crc32c

from streamlog.errors import (
    CorruptRecordError,
    CorruptStoreError,
    InvalidRecordError,
    UnsupportedCompressionTypeError,
)
from streamlog.format.batch import CRC_START, Batch, parse_batch
from streamlog.format.batch_header import CODEC_MASK, CONTROL
from streamlog.record import Record
from streamlog.storage import log
from streamlog.storage.env_transactions import EngineError
from streamlog.storage.keys import (
    BATCH_START,
    INDEX_BASE,
    INDEX_KEY,
    INDEX_LOCATION,
    MARKER_SLOTS,
    CheckpointKind,
    checkpoint_key,
    pack_key,
)

if TYPE_CHECKING:
    from streamlog.storage.env import Environment
    from streamlog.storage.env_transactions import WriteTransaction

UNREADABLE: Final = (CorruptRecordError, InvalidRecordError, UnsupportedCompressionTypeError)
"""The errors of a batch that cannot be decoded."""
SLICE_OFFSETS = 4096
"""The number of offsets that are indexed, verified or removed per transaction. Tests lower it."""
LOCATED_BYTES_MIN: Final = 2048
"""A smaller batch is cheap to decode whole, so its entries have no locations."""
LOCATED_SHARE_MAX: Final = 1 / 8
"""The same holds for a key that has a larger share of a batch's records."""

_KEYS: Final = frozenset({"key"})
_PAYLOAD_START: Final = BATCH_START + CRC_START
_CRC: Final = slice(_PAYLOAD_START - 4, _PAYLOAD_START)


def key_slot(key: bytes) -> int:
    slot: int = crc32c(key)
    return slot


def marker_slot(producer_id: int) -> int:
    return MARKER_SLOTS + producer_id % MARKER_SLOTS


# -- writing -------------------------------------------------------------------------------------------------


def extend(
    transaction: WriteTransaction, log_id: int, start_offset: int, end_offset: int, stop_offset: int
) -> int:
    """Index the batches from `start_offset` until one reaches `stop_offset`, and return the new indexed end.

    `end_offset` is the log end offset. At a batch that cannot be decoded, the indexed end stays before it and
    one of UNREADABLE is raised. The transaction can still be committed.
    """
    offset = start_offset
    try:
        while offset < stop_offset:
            batches = log.read(transaction, log_id, offset, end_offset, 1)
            if not batches:
                offset = (
                    end_offset  # the rest was deleted or compacted before the topic became an event store
                )
            for batch in batches:
                for slot, locations in _entries_of(batch, offset).items():
                    transaction.put(INDEX_KEY.pack(log_id, INDEX_BASE + slot, batch.last_offset), locations)
                offset = batch.next_offset
    except UNREADABLE:
        log.put_indexed_end(transaction, log_id, offset)
        raise
    log.put_indexed_end(transaction, log_id, offset)
    return offset


def clear_slice(transaction: WriteTransaction, log_id: int) -> bool:
    """Remove one slice of a log's index, and return whether nothing is left."""
    transaction.delete(checkpoint_key(log_id, CheckpointKind.KEY_INDEX))
    first, last = pack_key(log_id, INDEX_BASE), pack_key(log_id, INDEX_BASE + 2 * MARKER_SLOTS)
    try:
        cursor = transaction.cursor()
        cursor.set_range(first)
        for _ in range(SLICE_OFFSETS):
            if not first <= bytes(cursor.key()) < last:
                return True
            transaction.delete_at(cursor)
    except EngineError as error:
        raise transaction.environment.named(error) from error
    return False


def _entries_of(batch: Batch, start_offset: int) -> dict[int, bytes]:
    """Return the locations for each slot of a batch, ignoring the records before `start_offset`."""
    if batch.attributes & CONTROL:
        return {marker_slot(batch.producer_id): b""}
    records = batch.records("", 0, start_offset)
    if batch.size_bytes < LOCATED_BYTES_MIN or batch.attributes & CODEC_MASK:
        return {crc32c(record.key): b"" for record in records if record.key is not None}
    located: dict[int, list[bytes]] = defaultdict(list)
    batch_crc, last_offset = batch.crc.to_bytes(4, "big"), batch.last_offset
    key_starts = _starts(batch.payload, [record.key for record in records])
    value_starts = _starts(batch.payload, [record.value for record in records])
    for record, key_start, start in zip(records, key_starts, value_starts, strict=True):
        key, value = record.key, record.value
        if key is None:
            continue
        location = b""
        if key_start >= 0 and start >= 0 and not record.headers:
            fields = last_offset - record.offset, record.timestamp, key_start, len(key), start, len(value)
            location = INDEX_LOCATION.pack(
                *fields, crc32c(batch_crc + INDEX_LOCATION.pack(*fields, 0) + value)
            )
        located[crc32c(key)].append(location)
    count_max = len(records) * LOCATED_SHARE_MAX
    return {
        slot: b"".join(locations) if len(locations) <= count_max and all(locations) else b""
        for slot, locations in located.items()
    }


def _starts(payload: bytes, fields: list[bytes | None]) -> Iterator[int]:
    """Yield the position of each key or value in an uncompressed batch, or -1.

    They are stored in order, and any occurrence of the same bytes will do, so neither layout has to be parsed.
    """
    previous, start, position = None, -1, 0
    for field in fields:
        if field != previous:
            previous, start = field, -1 if field is None else payload.find(field, position)
            if field and start >= 0:
                position = start + len(field)
        yield start


# -- reading -------------------------------------------------------------------------------------------------


def located_records(
    stored: memoryview, last_offset: int, locations: memoryview, topic: str, partition: int, key: bytes
) -> list[Record] | None:
    """Return a key's records without decoding their batch, or None if the locations do not match it."""
    if len(locations) % INDEX_LOCATION.size:
        return None
    records, batch_crc, payload = [], bytes(stored[_CRC]), stored[_PAYLOAD_START:]
    for distance, timestamp, key_start, key_size, start, size, checksum in INDEX_LOCATION.iter_unpack(
        locations
    ):
        value = bytes(payload[start : start + size])
        fields = INDEX_LOCATION.pack(distance, timestamp, key_start, key_size, start, size, 0)
        if payload[key_start : key_start + key_size] != key or crc32c(batch_crc + fields + value) != checksum:
            return None
        records.append(Record(topic, partition, last_offset - distance, timestamp, key, value))
    return records


# -- verifying -----------------------------------------------------------------------------------------------


def problems(environment: Environment, log_id: int) -> Iterator[tuple[int, str]]:
    """Yield the last offset and a description of each indexed batch that a reader would miss."""
    offset: int | None = 0
    while offset is not None:
        with environment.snapshot() as snapshot:
            slice_problems, offset = _check_slice(snapshot, log_id, offset)
        yield from slice_problems


def _check_slice(snapshot: log.Reader, log_id: int, offset: int) -> tuple[list[tuple[int, str]], int | None]:
    """Return the problems in one slice, and the offset of the next one if there is any."""
    try:
        checkpoint = log.load_checkpoint(snapshot, log_id)
    except CorruptStoreError:
        checkpoint = None
    if checkpoint is None:
        return [], None  # reported with the log's structure
    end_offset = log.indexed_end(snapshot, log_id)
    if end_offset > checkpoint.log_end_offset:
        return [(-1, f"the key index ends at offset {end_offset}, after the log")], None
    missed, offset = [], max(offset, checkpoint.log_start_offset)
    for last_offset, stored in log.iterate_values(snapshot, log_id, offset):
        if last_offset >= end_offset:
            break
        try:
            slots = _slots_of(parse_batch(stored, position=BATCH_START), offset)
        except UNREADABLE:
            continue  # reported with the log's batches
        if any(
            snapshot.get(INDEX_KEY.pack(log_id, INDEX_BASE + slot, last_offset)) is None for slot in slots
        ):
            missed.append((last_offset, "the key index lacks the batch; `streamlog vacuum` rebuilds it"))
        if last_offset >= offset + SLICE_OFFSETS:
            return missed, last_offset + 1
    return missed, None


def _slots_of(batch: Batch, start_offset: int) -> set[int]:
    if batch.attributes & CONTROL:
        return {marker_slot(batch.producer_id)}
    columns, first = batch.columns(_KEYS), start_offset - batch.base_offset
    keys = zip(columns.offsets, columns.keys, strict=True)
    return {key_slot(key) for delta, key in keys if key is not None and delta >= first}
