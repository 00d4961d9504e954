"""A broker's work for event stores: maintain each replica's key index, and decide conditional batches.

    a turn appends or copies batches --same transaction--> their index entries
    an existing topic becomes an event store --Tick: one slice--> ... --> its old batches are indexed

The leader compares versions with its whole log, including the records that are not replicated yet and those of
the same turn. It rejects a batch for a key that has records in an open transaction, because those could later
appear in the middle of the key's history.

The storage modules are imported on first use, since most programs have no event store.
"""

from __future__ import annotations

from functools import cache, partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from streamlog.broker.partitions.reading import corrupt_at
from streamlog.broker.requests.conditional_batches import conditions_of, expects_versions, version_after
from streamlog.errors import (
    ConcurrentTransactionsError,
    CorruptRecordError,
    OffsetNotAvailableError,
    StreamlogError,
    VersionConflictError,
)
from streamlog.storage.log import indexed_end

if TYPE_CHECKING:
    from streamlog.broker.broker import Broker
    from streamlog.broker.partitions.drafts import PartitionDraft
    from streamlog.broker.partitions.partition import Partition
    from streamlog.broker.turns.pending import Pending, Turn
    from streamlog.core.cluster.cluster_image import TopicImage
    from streamlog.format.batch import Batch

SLICE_PAUSE_MS: Final = 1


class RebuildKeyIndex(msgspec.Struct, frozen=True):
    """A request for one step of rebuilding a replica's index. The reply is whether its phase is complete."""

    partition: Partition
    is_clearing: bool
    """Whether to remove entries, which is the first phase, or to add them."""


class EventStores:
    """The event stores of one broker. Only its turns change this state."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._backlog: dict[tuple[str, int], None] = {}
        """The partitions that may have batches that are not indexed."""
        self._next_slice_ms = 0
        broker.deciders[RebuildKeyIndex] = self._rebuild

    # -- the index -------------------------------------------------------------------------------------------

    def index(self, turn: Turn, draft: PartitionDraft) -> StreamlogError | None:
        """Index a turn's batches or, if older ones come first, one slice. If any are left, return the reason."""
        key_index = _storage()[0]
        partition = draft.partition
        end_offset = draft.state.log_end_offset
        transaction = turn.transaction or self._broker.transaction(turn)
        indexed = indexed_end(transaction, partition.log_id)
        if indexed >= end_offset:
            return None
        start = max(indexed, draft.state.log_start_offset)
        stop = start + key_index.SLICE_OFFSETS
        if stop >= draft.before.log_end_offset:
            stop = end_offset
        try:
            if key_index.extend(transaction, partition.log_id, start, end_offset, stop) >= end_offset:
                return None
        except key_index.UNREADABLE as error:
            return _readable_error(partition, error)
        turn.effects.append(partial(self._schedule, partition.topic, partition.number))
        return OffsetNotAvailableError(
            f"the keys of {partition.name} are still being indexed",
            topic=partition.topic,
            partition=partition.number,
        )

    def index_topic(self, topic: TopicImage) -> None:
        """Start indexing the existing batches in this broker's replicas of a topic."""
        for number, image in enumerate(topic.partitions):
            if self._broker.id in image.replicas:
                self._schedule(topic.name, number)

    def _schedule(self, topic: str, number: int) -> None:
        self._backlog.setdefault((topic, number))
        self._broker.has_earlier_deadline = True

    def deadline_ms(self) -> int | None:
        """Return when the next slice is due, or None if there is nothing to index."""
        return self._next_slice_ms if self._backlog else None

    def on_tick(self, turn: Turn) -> None:
        """Index one slice, if one is due."""
        if not self._backlog or turn.now_ms < self._next_slice_ms:
            return
        # Dequeue it now, so that a full disk does not fail every tick. Its next write would schedule it again.
        key = next(iter(self._backlog))
        del self._backlog[key]
        try:
            partition = self._broker.partition(*key)
            if not (partition.config.event_store and partition.state.log_end_offset):
                return
            self._broker.transaction(turn)
        except StreamlogError:
            return  # it was deleted or moved, or the store is full
        self.index(turn, partition.draft(turn))  # this queues it again at the end, unless it is complete
        turn.effects.append(self._pause)

    def _pause(self) -> None:
        self._next_slice_ms = self._broker.clock.monotonic_ms() + SLICE_PAUSE_MS

    def _rebuild(self, turn: Turn, pending: Pending, request: RebuildKeyIndex) -> None:
        partition = request.partition
        if request.is_clearing:
            transaction = self._broker.transaction(turn, reclaiming=True)
            turn.reply(pending, _storage()[0].clear_slice(transaction, partition.log_id))
        else:
            reason = self.index(turn, partition.draft(turn))
            turn.reply(pending, not isinstance(reason, OffsetNotAvailableError))

    # -- conditional batches ---------------------------------------------------------------------------------

    def rejection(self, turn: Turn, draft: PartitionDraft, batch: Batch) -> StreamlogError | None:
        """Return the error for a conditional batch, or None if it may be appended. Raises StorageError."""
        partition = draft.partition
        state = draft.state
        where = {"topic": partition.topic, "partition": partition.number}
        if not partition.config.event_store:  # a client can see the topic's change just before this broker
            return OffsetNotAvailableError(f"topic {partition.topic!r} is not an event store", **where)
        stable_offset = _stable_offset(draft)
        if not expects_versions(batch) and stable_offset == state.log_end_offset:
            return None
        if (reason := self.index(turn, draft)) is not None:
            return reason
        key_index, key_reading = _storage()
        reader = key_reading.KeyReader(turn.transaction, partition.log_id, partition.topic, partition.number)
        try:
            conditions = conditions_of(batch)
            latest = [
                reader.last(key, state.log_start_offset, stable_offset, state.log_end_offset)
                for key, _ in conditions
            ]
        except key_index.UNREADABLE as error:
            return _readable_error(partition, error)
        for index, (last, is_open) in enumerate(latest):
            actual = version_after(last)
            expected = conditions[index][1]
            if expected is not None and (actual > expected or (actual < expected and not is_open)):
                message = f"expected version {expected}, not {actual}"
                return VersionConflictError(message, actual=actual, condition=index, **where)
        if any(is_open for _, is_open in latest):
            return ConcurrentTransactionsError(
                f"a transaction that is still open has written to the same key in {partition.name}", **where
            )
        return None


def _stable_offset(draft: PartitionDraft) -> int:
    """Return an offset before which no transaction is open, including those of this turn."""
    table = draft.partition.producers
    offset = draft.state.log_end_offset
    if table is not None and table.open_offsets:
        offset = min(offset, *table.open_offsets.values())
    for producer in draft.producers.values():
        if producer is not None and 0 <= producer.open_offset < offset:
            offset = producer.open_offset
    return offset


def _readable_error(partition: Partition, error: StreamlogError) -> StreamlogError:
    """Return the error for a batch that cannot be decoded. Sending the same request again cannot help."""
    if isinstance(error, CorruptRecordError):
        error = corrupt_at(partition.topic, partition.number, None, error)
    error.retriable = False  # type: ignore[misc]
    return error


@cache
def _storage() -> tuple[Any, Any]:
    """Import the storage modules. Cached, because an `import` takes 3 us."""
    from streamlog.storage import key_index, key_reading

    return key_index, key_reading
