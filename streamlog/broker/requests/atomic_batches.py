"""The conditional batch of `Cluster.transact`, whose only record carries all its reads and writes.

It goes to the partition of the first write, and only that write gets the sender's sequence number. All writes share
one commit, so that number suffices to recognize a resent batch.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from streamlog.broker.requests.conditional_batches import CONDITIONAL, LISTED
from streamlog.errors import InvalidRecordError
from streamlog.format.batch import seal_one

if TYPE_CHECKING:
    from streamlog.format.batch import Batch

ATOMIC: Final = 0x2000
"""An attribute that Kafka does not use, and that is never stored."""


class TableRead(msgspec.Struct, array_like=True, gc=False):
    """The rows of one topic on which the writes depend."""

    topic: str
    topic_id: str
    ends: list[tuple[int, int]]
    """Each partition's leader epoch, and the offset before which the caller knows the outcome of the rows' records."""
    keys: list[bytes] | None
    """The stored spellings of the rows' keys, or None for the whole table."""


class PlacedRecord(msgspec.Struct, array_like=True, gc=False):
    """A serialized record and its destination."""

    topic: str
    partition: int
    timestamp: int
    key: bytes | None
    value: bytes | None
    headers: tuple[tuple[str, bytes | None], ...]

    def sealed(self, *stamp: int) -> Batch:
        return seal_one(self.key, self.value, [self.headers], self.timestamp, 0, *stamp)


class AtomicWrite(msgspec.Struct, array_like=True, gc=False):
    """Records that are all appended if the rows that were read are unchanged."""

    reads: list[TableRead]
    records: list[PlacedRecord]
    is_outdated: bool
    """Whether the caller knows that a row has changed, and only claims the rows."""
    ticket: tuple[int, int]
    """This and the next fields are the arguments of `core.replica.key_claims`."""
    claim_ms: int
    waited_ms: int


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(AtomicWrite).decode


def atomic_batch(write: AtomicWrite) -> Batch:
    return seal_one(None, _encode(write), [()], -1, ATOMIC).with_offsets(LISTED, CONDITIONAL)


def split_atomic(batch: Batch) -> tuple[Batch, AtomicWrite]:
    """Return the batch of the first record, or of a placeholder if there is none, and the whole write."""
    try:
        [record] = batch.with_offsets(0, CONDITIONAL).records("", 0)
        write = _decode(record.value or b"")
    except (ValueError, msgspec.DecodeError) as error:
        raise InvalidRecordError("an atomic batch must have one record, with its reads and writes") from error
    first = write.records[0] if write.records else PlacedRecord("", 0, -1, b"", None, ())
    return first.sealed(batch.producer_id, batch.producer_epoch, batch.base_sequence), write
