"""Handling of records without a key, which a compacted target topic rejects.

An affected partition is copied up to its first such record. All other partitions are copied to the end.

    transaction fails --is_why--> first keyless record per partition --> later transactions stop there

Such records occur if the source topic is not compacted, or was not compacted when they were written.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from streamlog.errors import DeliveryError, InvalidRecordError, StreamlogError, TransactionAbortableError
from streamlog.runtime import WARNING, Logger

if TYPE_CHECKING:
    from streamlog.record import Record, TopicPartition


class Refusals:
    """The offsets at which partitions are blocked by a record without a key."""

    def __init__(self) -> None:
        self._offsets: dict[TopicPartition, int] = {}

    def __repr__(self) -> str:
        return f"<Refusals {self._offsets}>"

    def is_why(self, reason: StreamlogError, parts: Mapping[TopicPartition, Sequence[Record]]) -> bool:
        """Return whether keyless records in `parts` caused the failure, and if so, block their partitions."""
        if not isinstance(reason, InvalidRecordError):
            return False
        found = {
            tp: next((record.offset for record in part if record.key is None), None)
            for tp, part in parts.items()
            if tp.topic == reason.topic
        }
        new = {tp: offset for tp, offset in found.items() if offset is not None}
        self._offsets |= new
        if new:
            Logger().log(WARNING, "%s", self._error())
        return bool(new)

    def without(self, records: list[Record]) -> list[Record]:
        """Return the records that precede the blocked offset of their partition, if it has one."""
        if not self._offsets:
            return records
        return [
            one for one in records if one.offset < self.position((one.topic, one.partition), one.offset + 1)
        ]

    def position(self, tp: tuple[str, int], position: int) -> int:
        """Return the consumer's `position`, capped at the offset at which the partition is blocked."""
        return min(position, self._offsets.get(tp, position))  # type: ignore[call-overload]

    def check(self) -> None:
        """Raise `InvalidRecordError` if any partition is blocked."""
        if self._offsets:
            raise self._error()

    def _error(self) -> InvalidRecordError:
        tp, offset = min(self._offsets.items())
        others = "".join(f", {one} from {start}" for one, start in sorted(self._offsets.items()) if one != tp)
        return InvalidRecordError(
            f"{tp} was not copied from offset {offset} on{others}: the record there has no key, and the target's topic "
            "is compacted. Take `compact` out of its cleanup.policy there and mirror it again, or leave the topic out",
            topic=tp.topic,
            partition=tp.partition,
            offset=offset,
        )


def reason_of(error: StreamlogError) -> StreamlogError:
    """Return the record-level error that caused a flush or commit to fail, or else `error` itself."""
    cause = error.__cause__
    is_outer = isinstance(error, (DeliveryError, TransactionAbortableError))
    return cause if is_outer and isinstance(cause, StreamlogError) else error
