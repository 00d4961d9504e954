"""The layout of the JOURNAL file. See docs/internals/storage-format.md.

    0             the large commit that is not durable yet, if any (`PendingCommit`)
    4 KiB         two slots, which hold the two latest `SteadyState` records
    RING_START    a ring of entries, each with the changes of one commit

Each of these values is a frame: its size and CRC-32C as two big-endian 32-bit integers, then MessagePack.
"""

# No `from __future__ import annotations`: msgspec would have to evaluate every annotation.

import os
from collections.abc import Iterator
from struct import Struct
from typing import Any, Final, TypeVar

import msgspec
from google_crc32c import value as crc32c

JOURNAL_FILE: Final = "JOURNAL"
FRAME: Final = Struct(">II")
SLOTS_START: Final = 4 * 1024
SLOT_BYTES: Final = 14 * 1024
STORES_MAX: Final = 64
"""The number of stores that fit in a slot."""
RING_START: Final = SLOTS_START + 2 * SLOT_BYTES
RING_END: Final = 16 * 1024 * 1024
NO_FRAME: Final = bytes(FRAME.size)

PAGE_HEADER_BYTES: Final = Struct("NHHI").size
META: Final = Struct("IIPN" + "IHHNNNNN" * 2 + "NN")
"""LMDB's MDB_meta: a header, the free list's tree, the main tree, the last page and the transaction id."""
_PAGE_BYTES, _MAIN_ROOT, _TRANSACTION_ID = 4, 19, 21

Changes = list[bytes | None]
"""Alternating keys and values. A value of None deletes the key."""
T = TypeVar("T")


class SteadyStore(msgspec.Struct, frozen=True, array_like=True):
    """A snapshot of one store whose pages are all on disk, and are not reused while it is the latest."""

    name: str
    """The store's folder."""
    meta: bytes
    """The contents of the snapshot's LMDB meta page."""
    root_crc: int
    """The checksum of its root page, which shows whether a file is still the same store."""
    file_bytes: int


class SteadyState(msgspec.Struct, frozen=True, array_like=True):
    """Snapshots of the open stores at one instant, and the place in the ring where later commits begin."""

    number: int
    """Increases with each record. Its parity selects the slot."""
    position: int
    sequence: int
    """The sequence number of the next entry."""
    stores: list[SteadyStore]
    """Empty if no store needs recovery."""
    boot_id: str = ""


_FIELDS: Final[type[Any]] = tuple[int, int, int, list[tuple[str, bytes, int, int]], str]
"""A `SteadyState` as it is read. Analyzing the classes would take msgspec a tenth of the time of an opening."""


class JournalEntry(msgspec.Struct, frozen=True, array_like=True):
    """One commit. `_native/journal.c` writes the same layout."""

    sequence: int
    store: str
    changes: Changes


class PendingCommit(msgspec.Struct, frozen=True, array_like=True):
    """A commit that bypasses the journal, and is therefore visible before it is durable."""

    store: str
    transaction_id: int


_encode = msgspec.msgpack.Encoder().encode


def framed(value: object) -> bytes:
    """Serialize a value as a frame."""
    body = _encode(value)
    return FRAME.pack(len(body), crc32c(body)) + body


def read_frame(descriptor: int, position: int, end: int, kind: type[T]) -> tuple[T, int] | None:
    """Return the value at a position and the position after it, or None if there is no intact frame."""
    header = os.pread(descriptor, FRAME.size, position)
    size, crc = FRAME.unpack(header) if len(header) == FRAME.size else (0, 0)
    if not 0 < size <= end - position - FRAME.size:
        return None
    body = os.pread(descriptor, size, position + FRAME.size)
    if len(body) != size or crc32c(body) != crc:
        return None
    try:
        return msgspec.msgpack.decode(body, type=kind), position + FRAME.size + size
    except msgspec.DecodeError:
        return None  # left over from the contents of an earlier entry


def slot_of(number: int) -> int:
    """Return the position of the slot for a steady state."""
    return SLOTS_START + number % 2 * SLOT_BYTES


def read_steady_state(descriptor: int) -> SteadyState | None:
    """Return the latest intact steady state, or None if none has been written."""
    slots = (slot_of(0), slot_of(1))
    frames = [
        frame[0] for slot in slots if (frame := read_frame(descriptor, slot, slot + SLOT_BYTES, _FIELDS))
    ]
    if not frames:
        return None
    number, position, sequence, stores, boot_id = max(frames)
    return SteadyState(number, position, sequence, [SteadyStore(*store) for store in stores], boot_id)


def read_entries(descriptor: int, state: SteadyState) -> Iterator[JournalEntry]:
    """Yield the entries after a steady state, up to the first that is missing or torn.

    Each entry follows the previous one, or is at the start of the ring if it did not fit there.
    """
    position, sequence = state.position, state.sequence
    while True:
        frames = (read_frame(descriptor, start, RING_END, JournalEntry) for start in (position, RING_START))
        frame = next((frame for frame in frames if frame and frame[0].sequence == sequence), None)
        if frame is None:
            return
        entry, position = frame
        sequence += 1
        yield entry


def newest_meta(descriptor: int) -> bytes:
    """Return the meta page contents of the latest commit in an LMDB file. Raises struct.error if it is short."""
    first = os.pread(descriptor, META.size, PAGE_HEADER_BYTES)
    second = os.pread(descriptor, META.size, page_bytes_of(first) + PAGE_HEADER_BYTES)
    return max(first, second, key=transaction_id_of)


def page_bytes_of(meta: bytes) -> int:
    size: int = META.unpack(meta)[_PAGE_BYTES]
    return size


def transaction_id_of(meta: bytes) -> int:
    number: int = META.unpack(meta)[_TRANSACTION_ID]
    return number


def meta_pages_of(meta: bytes) -> list[bytes]:
    """Return contents for both meta pages, in file order, that make `meta` the latest commit.

    Commits alternate between the pages, so the other one gets the same snapshot with the previous id.
    """
    fields, number = list(META.unpack(meta)), transaction_id_of(meta)
    fields[_TRANSACTION_ID] = max(number - 1, 0)
    previous = META.pack(*fields)
    return [previous, meta] if number % 2 else [meta, previous]


def root_crc(descriptor: int, meta: bytes) -> int:
    """Return the checksum of a snapshot's root page, or 0 if the store is empty."""
    page_bytes, root = page_bytes_of(meta), META.unpack(meta)[_MAIN_ROOT]
    is_empty = root == 2 ** (8 * Struct("N").size) - 1
    return 0 if is_empty else int(crc32c(os.pread(descriptor, page_bytes, root * page_bytes)))


def write_all(descriptor: int, data: bytes, position: int) -> None:
    """Write all of `data`. After a short write, the next call raises the reason."""
    written = os.pwrite(descriptor, data, position)
    while written < len(data):
        written += os.pwrite(descriptor, data[written:], position + written)
