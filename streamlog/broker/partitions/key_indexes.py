"""A broker's work on the key indexes of its replicas, for event stores and for topics with `index=true`.

    a turn appends or copies batches --same transaction--> their entries
    a topic gains an index --Tick: one slice--> ... --> its old batches are indexed
    a topic loses its index --Tick: one slice--> ... --> its entries are removed

The store alone shows which work is left, so a crash loses none. `storage.key_index` is imported on first use, since
most programs have no index.
"""

from functools import partial
from typing import Final

import msgspec

from streamlog.broker.partitions.reading import corrupt_at
from streamlog.core.cluster.topic_changes import is_indexed
from streamlog.errors import CorruptRecordError, OffsetNotAvailableError, StreamlogError
from streamlog.storage import log
from streamlog.storage.key_entries import EVENT_INDEX, LOOKUP_INDEX, UNREADABLE, KeyIndex
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.drafts import PartitionDraft
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.broker.turns.pending import Pending, Turn
lazy from streamlog.config import TopicConfig
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.storage import key_index

SLICE_PAUSE_MS: Final = 1


class RebuildKeyIndex(msgspec.Struct, frozen=True):
    """A request for one step of rebuilding a replica's index. The reply is whether its phase is complete."""

    partition: "Partition"
    index: KeyIndex
    is_clearing: bool
    """Whether to remove entries, which is the first phase, or to add them."""


class ResumeKeyIndexes(msgspec.Struct, frozen=True):
    """A request to continue building or removing the indexes of a topic's replicas."""

    topic: str


def indexes_of(config: TopicConfig) -> list[KeyIndex]:
    """Return the indexes that a topic's replicas must have."""
    return [EVENT_INDEX] * bool(config.event_store) + [LOOKUP_INDEX] * bool(config.index)


def is_unfinished(reader: log.Reader, log_id: int, wants_index: bool) -> bool:
    """Return whether the index of the option `index` must be extended or removed."""
    if wants_index:
        newest = log.newest_batch_end(reader, log_id)
        return newest is not None and LOOKUP_INDEX.end(reader, log_id) <= newest[0]
    if LOOKUP_INDEX.stored_end(reader, log_id) is not None:
        return True
    first, end = LOOKUP_INDEX.bounds(log_id)
    cursor = reader.cursor()
    return cursor.set_range(first) and bytes(cursor.key()) < end


class KeyIndexes:
    """The key indexes of one broker. Only its turns change this state."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._backlog: dict[tuple[str, int], None] = {}
        """The partitions that may have batches to index, or entries to remove."""
        self._next_slice_ms = 0
        broker.deciders[RebuildKeyIndex] = self._rebuild
        broker.deciders[ResumeKeyIndexes] = self._resume

    def extend(self, turn: Turn, draft: PartitionDraft, index: KeyIndex) -> StreamlogError | None:
        """Index a turn's batches or, if older ones come first, one slice. If any are left, return the reason."""
        partition = draft.partition
        end_offset = draft.state.log_end_offset
        transaction = turn.transaction or self._broker.transaction(turn)
        indexed = index.stored_end(transaction, partition.log_id)
        if (indexed or 0) >= end_offset:
            return None
        start = max(indexed or 0, draft.state.log_start_offset)
        # A slice is as much longer as the turn has appended, so that the index catches up with any writer.
        appended = max(0, end_offset - draft.before.log_end_offset)
        stop = min(end_offset, start + key_index.SLICE_OFFSETS + appended)
        try:
            # A turn that only frees space may be using the store's reserve, so it leaves the backlog to a tick.
            may_grow = appended or not turn.reclaiming
            if may_grow and (
                indexed is not None or key_index.clear_slice(transaction, index, partition.log_id)
            ):
                indexed = key_index.extend(transaction, index, partition.log_id, start, end_offset, stop)
        except UNREADABLE as error:
            return readable_error(partition, error)
        if (indexed or 0) >= end_offset:
            return None
        turn.effects.append(partial(self._schedule, partition.topic, partition.number))
        return OffsetNotAvailableError(
            f"the keys of {partition.name} are still being indexed",
            topic=partition.topic,
            partition=partition.number,
        )

    def resume_all(self) -> None:
        """Continue building or removing the indexes that a crash or a close has left. Any thread may call this."""
        for topic in list(self._broker.topics.values()):
            if self._unfinished(topic):
                self._broker.post(ResumeKeyIndexes(topic.name))

    def _resume(self, turn: Turn, pending: Pending, request: ResumeKeyIndexes) -> None:
        turn.effects.append(partial(self._broker.refresh, request.topic))
        turn.reply(pending, None)

    def review(self, topic: TopicImage, config: TopicConfig) -> None:
        """Schedule the work that this broker's replicas of a topic need under its present options."""
        for number in self._own(topic) if config.event_store else self._unfinished(topic):
            self._schedule(topic.name, number)

    def _own(self, topic: TopicImage) -> list[int]:
        return [number for number, image in enumerate(topic.partitions) if self._broker.id in image.replicas]

    def _unfinished(self, topic: TopicImage) -> list[int]:
        try:
            with self._broker.environment.snapshot() as snapshot:
                return self._unfinished_in(snapshot, topic)
        except StreamlogError:
            return []  # the store is closed or corrupt, which its readers and writers report

    def _unfinished_in(self, snapshot: log.Reader, topic: TopicImage) -> list[int]:
        wants_index = is_indexed(topic.config)
        return [
            number
            for number in self._own(topic)
            if is_unfinished(snapshot, topic.partitions[number].log_id, wants_index)
        ]

    def _schedule(self, topic: str, number: int) -> None:
        self._backlog.setdefault((topic, number))
        self._broker.has_earlier_deadline = True

    def deadline_ms(self) -> int | None:
        """Return when the next slice is due, or None if there is nothing to do."""
        return self._next_slice_ms if self._backlog else None

    def on_tick(self, turn: Turn) -> None:
        """Index or remove one slice, if one is due."""
        if not self._backlog or turn.now_ms < self._next_slice_ms:
            return
        # Dequeue it now, so that a full disk does not fail every tick. Its next write would schedule it again.
        key = next(iter(self._backlog))
        del self._backlog[key]
        try:
            partition = self._broker.partition(*key)
            indexes = indexes_of(partition.config)
            if indexes and not partition.state.log_end_offset:
                return
            transaction = self._broker.transaction(turn, reclaiming=not indexes)
        except StreamlogError:
            return  # it was deleted or moved, or the store is full
        for index in indexes:
            self.extend(turn, partition.draft(turn), index)  # this queues it again, unless it is complete
        if LOOKUP_INDEX not in indexes and not key_index.clear_slice(
            transaction, LOOKUP_INDEX, partition.log_id
        ):
            turn.effects.append(partial(self._schedule, *key))
        turn.effects.append(self._pause)

    def _pause(self) -> None:
        self._next_slice_ms = self._broker.clock.monotonic_ms() + SLICE_PAUSE_MS

    def _rebuild(self, turn: Turn, pending: Pending, request: RebuildKeyIndex) -> None:
        partition = request.partition
        if request.is_clearing:
            transaction = self._broker.transaction(turn, reclaiming=True)
            turn.reply(pending, key_index.clear_slice(transaction, request.index, partition.log_id))
        else:
            reason = self.extend(turn, partition.draft(turn), request.index)
            turn.reply(pending, not isinstance(reason, OffsetNotAvailableError))


def readable_error(partition: Partition, error: StreamlogError) -> StreamlogError:
    """Return the error for a batch that cannot be decoded. Sending the same request again cannot help."""
    if isinstance(error, CorruptRecordError):
        error = corrupt_at(partition.topic, partition.number, None, error)
    error.retriable = False  # type: ignore[misc]
    return error
