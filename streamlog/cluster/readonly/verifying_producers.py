"""Verify a log's producer state.

The PRODUCER_STATE checkpoint plus the headers after it must give the same state as replaying all headers. An
entry in the index of aborted transactions must refer to an abort marker of the same producer, and cover that
transaction and no other.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

import msgspec

from streamlog.broker.partitions import producer_states
from streamlog.core.transaction.producer_state import ProducerState
from streamlog.errors import CorruptRecordError, CorruptStoreError
from streamlog.format.batch import BatchHeader, ControlType
from streamlog.storage import log
from streamlog.storage.aborted import aborted_between
from streamlog.storage.cleaned_transactions import AbortedTransaction
from streamlog.storage.env import Environment
from streamlog.storage.keys import CheckpointKind

HEADERS_MAX: Final = 4096
"""The number of headers read per snapshot."""

type Finding = tuple[str, object, object]
"""A problem, as (description, expected, actual)."""


def check_producers(environment: Environment, log_id: int) -> Iterator[Finding]:
    """Yield the problems in a log's producer state. Corruption of the log itself is reported elsewhere."""
    with environment.snapshot() as snapshot:
        if log.get_extra(snapshot, log_id, CheckpointKind.PRODUCER_STATE) is None:
            return
        try:
            checkpoint = log.load_checkpoint(snapshot, log_id)
        except CorruptStoreError:
            return  # already reported
        start_offset, end_offset = (
            (checkpoint.log_start_offset, checkpoint.log_end_offset) if checkpoint else (0, 0)
        )
        wrong = list(_checkpoints(snapshot, log_id, end_offset))
        yield from wrong
        try:
            table = producer_states.load(snapshot, log_id, 0, end_offset)
            aborted = aborted_between(snapshot, log_id, 0)
        except (CorruptRecordError, CorruptStoreError) as error:
            yield "the producer state cannot be loaded", "", error
            return
    if wrong or table is None:
        return
    states: dict[int, ProducerState] = {}
    indexed = {each.last_offset: each for each in aborted}
    previous_markers: dict[int, int] = {}
    try:
        for header, open_offset, is_abort in _fold(environment, log_id, end_offset, states):
            offset, entry = header.last_offset, indexed.get(header.last_offset)
            if entry is not None:
                yield from _check_entry(entry, header, previous_markers, open_offset, is_abort)
            elif is_abort and open_offset >= 0 and offset >= start_offset:
                yield f"the transaction that was aborted at offset {offset} is not indexed", "", ""
            if header.is_control:
                previous_markers[header.producer_id] = offset
    except CorruptRecordError:
        return  # already reported
    for producer_id, known in sorted(table.states.items()):
        found = states.get(producer_id)
        # A producer with no remaining batches exists only in the checkpoint.
        if found is not None and _facts(found) != _facts(known):
            yield (
                f"producer {producer_id} in the checkpoint does not match the log",
                _facts(found),
                _facts(known),
            )


def _check_entry(
    entry: AbortedTransaction,
    header: BatchHeader,
    previous_markers: dict[int, int],
    open_offset: int,
    is_abort: bool | None,
) -> Iterator[Finding]:
    """Check an entry against the batch at its last offset. Its first batches may have been deleted."""
    where = f"an aborted transaction is indexed at offset {entry.last_offset}"
    lowest = previous_markers.get(entry.producer_id, -1) + 1
    highest = open_offset if open_offset >= 0 else entry.last_offset
    if not header.is_control or header.producer_id != entry.producer_id:
        yield (
            f"{where}, but its producer has no marker there",
            f"producer {entry.producer_id}",
            f"producer {header.producer_id}",
        )
    elif is_abort is False:
        yield f"{where}, but it was committed", "", ""
    elif not lowest <= entry.first_offset <= highest:
        yield f"{where} with the wrong first offset", f"{lowest} to {highest}", entry.first_offset


def _checkpoints(snapshot: log.Reader, log_id: int, end_offset: int) -> Iterator[Finding]:
    for kind in (CheckpointKind.PRODUCER_STATE, CheckpointKind.PRODUCER_STATE_BEFORE):
        value = log.get_extra(snapshot, log_id, kind)
        if value is None:
            continue
        try:
            covered = producer_states.decode(value).end_offset
        except msgspec.MsgspecError as error:
            yield f"the producer checkpoint {kind.name} cannot be decoded", "", error
            continue
        if covered > end_offset:
            yield f"the producer checkpoint {kind.name} is past the log end offset", end_offset, covered


def _headers_before(batches: Iterator[log.StoredHeader], end_offset: int) -> list[BatchHeader]:
    return [batch.header for batch in batches if batch.header.base_offset < end_offset]


def _fold(
    environment: Environment, log_id: int, end_offset: int, states: dict[int, ProducerState]
) -> Iterator[tuple[BatchHeader, int, bool | None]]:
    """Apply all headers to `states`.

    Yield each with the first offset of its producer's open transaction, or -1, and whether it is an abort marker.
    That is None for data, and for a marker that compaction has emptied.
    """
    offset = 0
    while True:
        batches = []
        with environment.snapshot() as snapshot:
            stored = islice(log.iterate_headers(snapshot, log_id, offset), HEADERS_MAX)
            headers = _headers_before(stored, end_offset)
            for header in headers:
                before, is_abort = states.get(header.producer_id), None
                if header.is_control and header.record_count:
                    marker = log.read(snapshot, log_id, header.base_offset, header.next_offset, 1)[0]
                    is_abort = marker.control_record().kind is ControlType.ABORT
                batches.append((header, -1 if before is None else before.open_offset, is_abort))
                producer_states.fold(snapshot, log_id, states, header)
        yield from batches
        if not headers:
            return
        offset = headers[-1].next_offset


def _facts(state: ProducerState) -> tuple[int, int, bool]:
    """Return the producer state that can be rebuilt from batch headers, even after old ones are deleted."""
    return state.producer_epoch, state.last_sequence, state.open_offset >= 0
