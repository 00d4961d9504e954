"""The partition and the version of a key in an event store, on which clients and leaders must agree."""

from binascii import crc32
from typing import Final

lazy from streamlog.record import Record

VERSION_MAX: Final = (1 << 63) - 3


def version_after(last: Record | None) -> int:
    """Return the version of a key, which is the offset after its last record, or 0 if it has none."""
    return 0 if last is None else last.offset + 1


def partition_of(key: bytes, partitions: int) -> int:
    """Return the partition of a key's events, which is the one that producers choose by default."""
    return crc32(key) % partitions


def is_misplaced(key: bytes | None, number: int, partitions: int) -> bool:
    """Return whether a key's events do not belong in the partition `number`."""
    return key is not None and partition_of(key, partitions) != number
