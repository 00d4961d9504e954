"""A leader's check of the versions that an append to an event store expects. It reads `key_indexes`.

The leader compares versions with its whole log, including the records that are not replicated yet and those of
the same turn. It rejects a batch for a key that has records in an open transaction, because those could later
appear in the middle of the key's history.
"""

from functools import partial

from streamlog.broker.partitions.key_indexes import readable_error
from streamlog.broker.requests.event_keys import version_after
from streamlog.errors import (
    ConcurrentTransactionsError,
    OffsetNotAvailableError,
    StreamlogError,
    VersionConflictError,
)
from streamlog.storage.key_entries import EVENT_INDEX, UNREADABLE
lazy from streamlog.broker.partitions.drafts import PartitionDraft
lazy from streamlog.broker.requests.commits import ExpectedVersion
lazy from streamlog.broker.turns.pending import Turn
lazy from streamlog.storage.key_reading import KeyReader


def append_rejection(
    turn: Turn, draft: PartitionDraft, versions: list[ExpectedVersion]
) -> StreamlogError | None:
    """Return the error for an append, or None if its events may be stored. Raises StorageError."""
    partition = draft.partition
    state = draft.state
    where = {"topic": partition.topic, "partition": partition.number}
    if not partition.config.event_store:  # a client can see the topic's change just before this broker
        return OffsetNotAvailableError(f"topic {partition.topic!r} is not an event store", **where)
    stable_offset = _stable_offset(draft)
    if len(versions) == 1 and versions[0][1] is None and stable_offset == state.log_end_offset:
        return None
    new_reader = partial(
        KeyReader, partition.home.transaction(turn), partition.log_id, partition.topic, partition.number
    )
    reader = new_reader()
    if reader.indexed_end < state.log_end_offset:
        if (reason := partition.home.key_indexes.extend(turn, draft, EVENT_INDEX)) is not None:
            return reason
        reader = new_reader()
    try:
        latest = [
            reader.last(key, state.log_start_offset, stable_offset, state.log_end_offset)
            for key, _ in versions
        ]
    except UNREADABLE as error:
        return readable_error(partition, error)
    has_open_transaction = False
    for index, (last, is_open) in enumerate(latest):
        has_open_transaction |= is_open
        actual = version_after(last)
        expected = versions[index][1]
        if expected is not None and (actual > expected or (actual < expected and not is_open)):
            message = f"expected version {expected}, not {actual}"
            return VersionConflictError(message, actual=actual, condition=index, **where)
    if has_open_transaction:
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
