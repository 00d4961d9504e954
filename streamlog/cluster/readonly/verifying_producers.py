"""Verify a log's producer state.

The PRODUCER_STATE checkpoint plus the headers after it must give the same state as replaying all headers. An
entry in the index of aborted transactions must refer to a marker of the same producer.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

import msgspec

from streamlog.broker.partitions import producer_states
from streamlog.core.transaction.producer_state import ProducerState
from streamlog.errors import CorruptRecordError, CorruptStoreError
from streamlog.storage import log
from streamlog.storage.aborted import aborted_between
from streamlog.storage.env import Environment
from streamlog.storage.keys import CheckpointKind

HEADERS_MAX: Final = 4096
"""The number of headers read per snapshot."""

Finding = tuple[str, object, object]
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
        end_offset = 0 if checkpoint is None else checkpoint.log_end_offset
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
    markers = {each.last_offset: each.producer_id for each in aborted}
    try:
        for producer_id, last_offset, is_control in _fold(environment, log_id, end_offset, states):
            if last_offset in markers and not (is_control and markers[last_offset] == producer_id):
                yield (
                    f"an aborted transaction is indexed at offset {last_offset}, but its producer has no "
                    "marker there",
                    f"producer {markers[last_offset]}",
                    f"producer {producer_id}",
                )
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


def _fold(
    environment: Environment, log_id: int, end_offset: int, states: dict[int, ProducerState]
) -> Iterator[tuple[int, int, bool]]:
    """Apply all headers to `states`, yielding (producer id, last offset, is_control) for each batch."""
    offset = 0
    while True:
        with environment.snapshot() as snapshot:
            headers = [
                each.header for each in islice(log.iterate_headers(snapshot, log_id, offset), HEADERS_MAX)
            ]
            for header in headers:
                if header.base_offset >= end_offset:
                    continue
                producer_states.fold(snapshot, log_id, states, header)
        for header in headers:
            if header.base_offset >= end_offset:
                return
            yield header.producer_id, header.last_offset, header.is_control
        if not headers:
            return
        offset = headers[-1].next_offset


def _facts(state: ProducerState) -> tuple[int, int, bool]:
    """Return the producer state that can be rebuilt from batch headers, even after old ones are deleted."""
    return state.producer_epoch, state.last_sequence, state.open_offset >= 0
