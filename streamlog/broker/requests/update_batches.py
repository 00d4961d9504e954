"""The conditional batch of `Topic.update`: one record, which a leader appends only if its row is unchanged.

It has the marker of `conditional_batches`, and its condition is in an extra header that the leader removes. The
attribute `UPDATE` tells it from an event store's batch, and keeps it off the host's fast path.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from streamlog.broker.requests.conditional_batches import CONDITIONAL, LISTED
from streamlog.errors import InvalidRecordError
from streamlog.format.batch import seal_one

if TYPE_CHECKING:
    from streamlog.format.batch import Batch
    from streamlog.record import Record

UPDATE: Final = 0x4000
"""An attribute that Kafka does not use, and that is never stored."""
OUTDATED: Final = -1
"""The `read_offset` of a batch that must be rejected. It only claims its key, or waits for the partition."""
_CONDITION: Final = "__streamlog.unchanged"


class RowCondition(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state of a partition from which a caller has computed a row."""

    topic_id: str
    partitions: int
    leader_epoch: int
    read_offset: int
    """The caller has seen the outcome of every record of its key before this offset."""
    keys: list[bytes]
    """The key of the new record, and any other spellings that it is stored in."""
    ticket: tuple[int, int]
    """This and the next fields are the arguments of `core.replica.key_claims`."""
    claim_ms: int
    waited_ms: int


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(RowCondition).decode


def update_batch(record: Record, timestamp_ms: int, condition: RowCondition) -> Batch:
    """Return the batch for a serialized record."""
    headers = (*record.headers, (_CONDITION, _encode(condition)))
    return seal_one(record.key, record.value, [headers], timestamp_ms, UPDATE).with_offsets(
        LISTED, CONDITIONAL
    )


def is_update(batch: Batch) -> bool:
    return batch.leader_epoch == CONDITIONAL and bool(batch.attributes & UPDATE)


def split_update(batch: Batch) -> tuple[Batch, RowCondition]:
    """Return the batch to store, and its condition. Raises InvalidRecordError or CorruptRecordError."""
    try:
        [record] = batch.with_offsets(0, CONDITIONAL).records("", 0)
        condition = _decode(dict(record.headers)[_CONDITION] or b"")
    except (LookupError, ValueError, msgspec.DecodeError) as error:
        raise InvalidRecordError("the batch of an update must have one record and a condition") from error
    if condition.keys[:1] != [record.key]:
        raise InvalidRecordError("the condition of an update must name the key of its record")
    stamp = batch.producer_id, batch.producer_epoch, batch.base_sequence
    return seal_one(record.key, record.value, [record.headers[:-1]], record.timestamp, 0, *stamp), condition
