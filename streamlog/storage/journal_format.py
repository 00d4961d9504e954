"""The layout of the JOURNAL file. See docs/internals/storage-format.md.

    0             the large commit that is not durable yet, if any (`PendingCommit`)
    2 KiB         the `Header`
    4 KiB         two slots, which hold the two latest `SteadyState` records
    RING_START    a ring of entries, each with the changes of one commit

Each of these values is a frame: its size and CRC-32C as two big-endian 32-bit integers, then MessagePack.
So is the file metadata/UNCLOSED. Releases ignore fields at the end of an entry that they do not know.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from struct import Struct
from typing import Any, Final, NamedTuple

import msgspec
from google_crc32c import value as crc32c

from streamlog.runtime import platform
from streamlog.storage.bit_errors import corrected
from streamlog.storage.filesystem import METADATA

JOURNAL_FILE: Final = "JOURNAL"
UNCLOSED_FILE: Final = os.path.join(METADATA, "UNCLOSED")
FRAME: Final = Struct(">II")
HEADER_START: Final = 2 * 1024
SLOTS_START: Final = 4 * 1024
SLOT_BYTES: Final = 14 * 1024
STORES_MAX: Final = 64
"""The number of stores that fit in a slot."""
RING_START: Final = SLOTS_START + 2 * SLOT_BYTES
RING_END: Final = 16 * 1024 * 1024
NO_FRAME: Final = bytes(FRAME.size)

_PAGE_HEADER: Final = Struct("NHHI")
PAGE_HEADER_BYTES: Final = _PAGE_HEADER.size
META: Final = Struct("IIPN" + "IHHNNNNN" * 2 + "NN")
"""LMDB's MDB_meta: a header, the free list's tree, the main tree, the last page and the transaction id."""
_PAGE_BYTES = 4
_MAIN_ROOT = 19
_LAST_PAGE = 20
_TRANSACTION_ID = 21

type Changes = list[bytes | None]
"""Alternating keys and values. A value of None deletes the key."""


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
    follows_sync: bool = False
    """Whether all earlier entries were on disk when this one was written."""
    steady_number: int = 0
    """The latest steady state that was on disk by then."""

    def items(self) -> Iterator[tuple[bytes, bytes | None]]:
        for key, value in zip(self.changes[::2], self.changes[1::2], strict=True):
            assert key is not None
            yield key, value


class Header(NamedTuple):
    journal_id: int
    """A random number, chosen when the file is created."""
    synced_bytes: int
    """A size that the file is known to have had on disk."""


class Unclosed(NamedTuple):
    """The contents of UNCLOSED, which exists while the stores may have commits that only the journal has synced."""

    journal_id: int
    steady_number: int
    metadata_commit: int
    """The metadata store's transaction id at the time."""
    syncs_commits: bool


class PendingCommit(msgspec.Struct, frozen=True, array_like=True):
    """A commit that bypasses the journal, and is therefore visible before it is durable."""

    store: str
    transaction_id: int


_encode = msgspec.msgpack.Encoder().encode


def framed(value: object) -> bytes:
    """Serialize a value as a frame."""
    body = _encode(value)
    return FRAME.pack(len(body), crc32c(body)) + body


def read_frame[T](
    descriptor: int, position: int, end: int, kind: type[T], *, corrects: bool = False
) -> tuple[T, int] | None:
    """Return the value at a position and the position after it, or None if there is no intact frame.

    With `corrects`, a frame in which one bit has flipped counts as intact.
    """
    header = platform.pread(descriptor, FRAME.size, position)
    stored_size, crc = FRAME.unpack(header) if len(header) == FRAME.size else (0, 0)
    other_sizes = [stored_size ^ 1 << bit for bit in range(32)] if corrects and crc else []
    for size in (stored_size, *other_sizes):
        if not 0 < size <= end - position - FRAME.size:
            continue
        body: bytes | None = platform.pread(descriptor, size, position + FRAME.size)
        if body is not None and crc32c(body) != crc:
            body = corrected(body, crc) if corrects and size == stored_size else None
        if body is not None and len(body) == size:
            with suppress(msgspec.DecodeError):  # left over from the contents of an earlier entry
                return msgspec.msgpack.decode(body, type=kind), position + FRAME.size + size
    return None


def slot_of(number: int) -> int:
    """Return the position of the slot for a steady state."""
    return SLOTS_START + number % 2 * SLOT_BYTES


def read_steady_states(descriptor: int, corrections: list[str]) -> list[SteadyState]:
    """Return the intact steady states, the latest first. Those with a flipped bit are added to `corrections`."""
    slots = [
        _read_corrected(descriptor, slot, slot + SLOT_BYTES, _FIELDS, "the checkpoint", corrections)
        for slot in (slot_of(0), slot_of(1))
    ]
    return [
        SteadyState(number, position, sequence, [SteadyStore(*store) for store in stores], boot_id)
        for number, position, sequence, stores, boot_id in sorted(filter(None, slots), reverse=True)
    ]


def read_steady_state(descriptor: int) -> SteadyState | None:
    """Return the latest intact steady state, or None if none has been written."""
    return next(iter(read_steady_states(descriptor, [])), None)


def read_header(descriptor: int, corrections: list[str]) -> Header | None:
    """Return the header, or None if it is unreadable or an earlier release created the journal."""
    fields = _read_corrected(
        descriptor, HEADER_START, SLOTS_START, tuple[int, int], "the header", corrections
    )
    return None if fields is None else Header(*fields)


def _read_corrected[T](
    descriptor: int, start: int, end: int, kind: type[T], name: str, corrections: list[str]
) -> T | None:
    frame = read_frame(descriptor, start, end, kind)
    if frame is None and (frame := read_frame(descriptor, start, end, kind, corrects=True)):
        corrections.append(f"{name} at byte {start}")
    return None if frame is None else frame[0]


def read_unclosed(location: str) -> Unclosed | None:
    """Return the contents of a directory's UNCLOSED, or None if it is missing or was not written whole."""
    try:
        with open(os.path.join(location, UNCLOSED_FILE), "rb", buffering=0) as file:
            frame = read_frame(file.fileno(), 0, HEADER_START, tuple[int, int, int, bool], corrects=True)
    except FileNotFoundError, NotADirectoryError:
        return None
    return None if frame is None else Unclosed(*frame[0])


def remove_unclosed(location: str) -> None:
    with suppress(FileNotFoundError, NotADirectoryError):
        os.unlink(os.path.join(location, UNCLOSED_FILE))


def newest_meta(descriptor: int) -> bytes:
    """Return the meta page contents of the latest commit in an LMDB file. Raises struct.error if it is short."""
    first = platform.pread(descriptor, META.size, PAGE_HEADER_BYTES)
    second = platform.pread(descriptor, META.size, page_bytes_of(first) + PAGE_HEADER_BYTES)
    return max(first, second, key=transaction_id_of)


def valid_metas(descriptor: int, page_bytes: int) -> list[bytes]:
    """Return the contents of those meta pages of an LMDB file that LMDB would accept."""
    pages = [
        platform.pread(descriptor, PAGE_HEADER_BYTES + META.size, number * page_bytes) for number in (0, 1)
    ]
    return [
        meta
        for number, page in enumerate(pages)
        if page.startswith(meta_header(number))
        and len(meta := page[PAGE_HEADER_BYTES:]) == META.size
        and is_meta(meta)
    ]


def committed_bytes(descriptor: int) -> int | None:
    """Return the size of the pages that an LMDB file's commits have allocated, or None if its header is damaged."""
    first = platform.pread(descriptor, META.size, PAGE_HEADER_BYTES)
    metas = (
        valid_metas(descriptor, page_bytes_of(first)) if len(first) == META.size and is_meta(first) else []
    )
    if len(metas) < 2:
        return None
    return page_bytes_of(first) * (1 + max(int(META.unpack(meta)[_LAST_PAGE]) for meta in metas))


def used_bytes(descriptor: int) -> int:
    """Return a file's size, without the part that LMDB on Windows adds for its map (see `map_size`)."""
    size = os.fstat(descriptor).st_size
    return min(size, committed_bytes(descriptor) or size) if platform.IS_WINDOWS else size


def meta_header(number: int) -> bytes:
    """Return the page header of the first or the second meta page."""
    return _PAGE_HEADER.pack(number, 0, 8, 0)


def is_meta(meta: bytes) -> bool:
    """Return whether these are the contents of a meta page in the format of LMDB 0.9."""
    return META.unpack(meta)[:2] == (0xBEEFC0DE, 1) and page_bytes_of(meta) in [
        2**power for power in range(9, 17)
    ]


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
    fields = list(META.unpack(meta))
    number = transaction_id_of(meta)
    fields[_TRANSACTION_ID] = max(number - 1, 0)
    previous = META.pack(*fields)
    return [previous, meta] if number % 2 else [meta, previous]


def root_crc(descriptor: int, meta: bytes) -> int:
    """Return the checksum of a snapshot's root page, or 0 if the store is empty."""
    return int(crc32c(root_page(descriptor, meta)))


def root_page(descriptor: int, meta: bytes) -> bytes:
    page_bytes = page_bytes_of(meta)
    root = META.unpack(meta)[_MAIN_ROOT]
    is_empty = root == 2 ** (8 * Struct("N").size) - 1
    return b"" if is_empty else platform.pread(descriptor, page_bytes, root * page_bytes)


def write_all(descriptor: int, data: bytes, position: int) -> None:
    """Write all of `data`. After a short write, the next call raises the reason."""
    written = platform.pwrite(descriptor, data, position)
    while written < len(data):
        written += platform.pwrite(descriptor, data[written:], position + written)
