"""Conditional batches, which a leader appends only if their key has the expected version (KAFKA-2260).

The condition travels in the two header fields that a client otherwise leaves for the leader to assign. They are
neither covered by the CRC nor stored, so a conditional batch takes the same route as any other, through
dispatchers and the links of guests, and has the same protection against duplicates.

    leader_epoch   CONDITIONAL
    base_offset    the expected version plus 1, or 0 for any version

A key's version is the offset after its last record, or 0 if it has none.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from streamlog.format.batch import Batch
    from streamlog.record import Record

CONDITIONAL: Final = -2260
VERSION_MAX: Final = (1 << 63) - 2


def conditional(batch: Batch, expected: int | None) -> Batch:
    """Return a conditional copy of a batch whose records all have the same key."""
    return batch.with_offsets(0 if expected is None else expected + 1, CONDITIONAL)


def expected_version(batch: Batch) -> int | None:
    return batch.base_offset - 1 if batch.base_offset else None


def version_after(last: Record | None) -> int:
    """Return the version of a key, given its last record."""
    return 0 if last is None else last.offset + 1
