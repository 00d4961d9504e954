"""Handling of records without a key, which a compacted target topic rejects.

An affected partition is copied up to its first such record. All other partitions are copied to the end.

    transaction fails --block_keyless--> first keyless record per partition --> later transactions stop there

Such records occur if the source topic is not compacted, or was not compacted when they were written.
"""

from collections.abc import Mapping, Sequence

from streamlog.errors import DeliveryError, InvalidRecordError, StreamlogError, TransactionAbortableError
from streamlog.runtime import ERROR, Logger
lazy from streamlog.record import Record, TopicPartition


class BlockedPartitions:
    """The offsets at which partitions are blocked by a record without a key."""

    def __init__(self, is_following: bool) -> None:
        self._is_following = is_following
        self._offsets: dict[TopicPartition, int] = {}

    def __repr__(self) -> str:
        return f"<BlockedPartitions {self._offsets}>"

    def block_keyless(
        self, failure: StreamlogError, by_partition: Mapping[TopicPartition, Sequence[Record]]
    ) -> bool:
        """If keyless records caused `failure`, block their partitions and return `True`."""
        if not isinstance(failure, InvalidRecordError):
            return False
        first_keyless = {
            tp: next((record.offset for record in batch if record.key is None), None)
            for tp, batch in by_partition.items()
            if tp.topic == failure.topic
        }
        new = {tp: offset for tp, offset in first_keyless.items() if offset is not None}
        self._offsets |= new
        if new and self._is_following:  # otherwise `check` soon raises the error
            Logger("streamlog.connectors").log(ERROR, "the mirror has %s", self._error())
        return bool(new)

    def filter_records(self, records: list[Record]) -> list[Record]:
        """Return the records that precede the blocked offset of their partition, if it has one."""
        if not self._offsets:
            return records
        return [
            record
            for record in records
            if record.offset < self.position((record.topic, record.partition), record.offset + 1)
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
        others = "".join(
            f" and {other} at offset {start}" for other, start in sorted(self._offsets.items()) if other != tp
        )
        return InvalidRecordError(
            f"stopped copying {tp} at offset {offset}{others}: the record has no key and the target topic is "
            "compacted. Remove `compact` from the target topic's cleanup.policy and run the mirror again, or "
            "exclude the topic",
            topic=tp.topic,
            partition=tp.partition,
            offset=offset,
        )


def cause_of(error: StreamlogError) -> StreamlogError:
    """Return the record-level error that caused a flush or commit to fail, or else `error` itself."""
    cause = error.__cause__
    is_wrapper = isinstance(error, (DeliveryError, TransactionAbortableError))
    return cause if is_wrapper and isinstance(cause, StreamlogError) else error
