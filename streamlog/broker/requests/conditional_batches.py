"""Conditional batches, which a leader appends only if their keys have the expected versions (KAFKA-2260).

The condition travels in the two header fields that a client otherwise leaves for the leader to assign. They are
neither covered by the CRC nor stored, so a conditional batch takes the same route as any other, through
dispatchers and the links of guests, and has the same protection against duplicates.

    leader_epoch   CONDITIONAL
    base_offset    the expected version plus 1, 0 for any version, or LISTED

The versions of several keys do not fit there. They are LISTED in an extra header of the first record, which the
leader removes.

A key's version is the offset after its last record, or 0 if it has none.
"""

from __future__ import annotations

from binascii import crc32
from typing import TYPE_CHECKING, Final

import msgspec

from streamlog.errors import InvalidRecordError

if TYPE_CHECKING:
    from streamlog.format.batch import Batch
    from streamlog.record import Record

CONDITIONAL: Final = -2260
LISTED: Final = (1 << 63) - 1
VERSION_MAX: Final = LISTED - 2
_VERSIONS: Final = "__streamlog.expected"

Condition = tuple[bytes, int | None]
"""A key and its expected version, or None for any."""


def conditional(batch: Batch, conditions: list[Condition]) -> Batch:
    """Return a conditional copy of a batch. Each of its keys must have a condition, and other keys may."""
    if len(conditions) == 1:
        expected = conditions[0][1]
        return batch.with_offsets(0 if expected is None else expected + 1, CONDITIONAL)
    first, *rest = batch.columns().headers
    listed = (_VERSIONS, msgspec.msgpack.encode(conditions))
    return batch.with_headers([(*first, listed), *rest]).with_offsets(LISTED, CONDITIONAL)


def expects_versions(batch: Batch) -> bool:
    return batch.base_offset != 0


def conditions_of(batch: Batch) -> list[Condition]:
    """Return the conditions of a conditional batch. Raises InvalidRecordError or CorruptRecordError."""
    if batch.base_offset == LISTED:
        try:
            listed = dict(batch.columns().headers[0][-1:])[_VERSIONS]
            return msgspec.msgpack.decode(listed or b"", type=list[Condition])
        except (LookupError, msgspec.DecodeError) as error:
            raise InvalidRecordError("a conditional batch lacks its list of versions") from error
    keys = {key for key, _ in batch.entries()}
    if len(keys) != 1 or (key := keys.pop()) is None:
        raise InvalidRecordError("the records of a conditional batch must have one key")
    return [(key, batch.base_offset - 1 if batch.base_offset else None)]


def as_stored(batch: Batch) -> Batch:
    """Return a valid conditional batch without its list of versions."""
    if batch.base_offset != LISTED:
        return batch
    first, *rest = batch.columns().headers
    return batch.with_headers([first[:-1], *rest]).with_offsets(0, CONDITIONAL)


def version_after(last: Record | None) -> int:
    """Return the version of a key, given its last record."""
    return 0 if last is None else last.offset + 1


def partition_of(key: bytes, partitions: int) -> int:
    """Return the partition of a key's events, which is the one that producers choose by default."""
    return crc32(key) % partitions


def is_misplaced(key: bytes | None, number: int, partitions: int) -> bool:
    """Return whether a key's events do not belong in the partition `number`."""
    return key is not None and partition_of(key, partitions) != number
