"""A leader's decision on the conditional batches of event stores. `key_indexes` maintains the index that it reads.

The leader compares versions with its whole log, including the records that are not replicated yet and those of
the same turn. It rejects a batch for a key that has records in an open transaction, because those could later
appear in the middle of the key's history.
"""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING

from streamlog.broker.partitions.key_indexes import readable_error
from streamlog.broker.requests.conditional_batches import conditions_of, expects_versions, version_after
from streamlog.errors import (
    ConcurrentTransactionsError,
    OffsetNotAvailableError,
    StreamlogError,
    VersionConflictError,
)
from streamlog.storage.key_entries import EVENT_INDEX, UNREADABLE

if TYPE_CHECKING:
    from streamlog.broker.partitions.drafts import PartitionDraft
    from streamlog.broker.turns.pending import Turn
    from streamlog.format.batch import Batch
    from streamlog.storage.key_reading import KeyReader


def append_rejection(turn: Turn, draft: PartitionDraft, batch: Batch) -> StreamlogError | None:
    """Return the error for a conditional batch, or None if it may be appended. Raises StorageError."""
    partition = draft.partition
    state = draft.state
    where = {"topic": partition.topic, "partition": partition.number}
    if not partition.config.event_store:  # a client can see the topic's change just before this broker
        return OffsetNotAvailableError(f"topic {partition.topic!r} is not an event store", **where)
    stable_offset = _stable_offset(draft)
    if not expects_versions(batch) and stable_offset == state.log_end_offset:
        return None
    if (reason := partition.home.key_indexes.extend(turn, draft, EVENT_INDEX)) is not None:
        return reason
    reader = _reader_class()(
        partition.home.transaction(turn), partition.log_id, partition.topic, partition.number
    )
    try:
        conditions = conditions_of(batch)
        latest = [
            reader.last(key, state.log_start_offset, stable_offset, state.log_end_offset)
            for key, _ in conditions
        ]
    except UNREADABLE as error:
        return readable_error(partition, error)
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


@cache
def _reader_class() -> type[KeyReader]:
    """Import the reader on first use, since most programs have no event store. An `import` takes 3 us."""
    from streamlog.storage.key_reading import KeyReader

    return KeyReader
