"""Handle `Produce` requests, which append clients' batches to logs.

entry --> check leadership, validate, deduplicate, check its condition --> append to the draft
      --> reply, or park for acks=all
"""

from __future__ import annotations

from functools import cache, partial
from typing import TYPE_CHECKING, Any

from streamlog.broker.partitions.atomic_writes import append_rest, checked_rest
from streamlog.broker.partitions.event_stores import append_rejection
from streamlog.broker.partitions.row_updates import update_rejection
from streamlog.broker.requests.api import AddPartitions, Produce, Produced
from streamlog.broker.requests.atomic_batches import ATOMIC, split_atomic
from streamlog.broker.requests.conditional_batches import CONDITIONAL, as_stored
from streamlog.broker.requests.update_batches import is_update, split_update
from streamlog.broker.turns.pending import DEFER, Pending, Turn
from streamlog.errors import InvalidTxnStateError, StreamlogError, VersionConflictError
from streamlog.format.batch_header import LOG_APPEND_TIME, TRANSACTIONAL

if TYPE_CHECKING:
    from streamlog.broker.broker import Broker
    from streamlog.broker.partitions.drafts import PartitionDraft
    from streamlog.broker.partitions.partition import Partition
    from streamlog.core.transaction.producer_state import KnownBatch
    from streamlog.format.batch import Batch


def decide(broker: Broker, turn: Turn, pending: Pending, request: Produce) -> object:
    """Handle a Produce request in a turn: append each batch or record its error, and reply or wait for replication."""
    if turn.reclaiming:
        return DEFER  # this turn may use the space reserved for deletions, which a Produce must not
    replication = broker.replication
    acks = request.acks
    results: list[Produced] = []
    waiting: list[tuple[Partition, int, int]] = []  # the entries that await replication (`acknowledgements`)
    for name, number, batch in request.entries:
        is_conditional = batch.leader_epoch == CONDITIONAL
        row_condition = request.condition
        atomic = None
        try:
            partition = broker.partition(name, number)
            draft = partition.draft(turn)
            if replication is not None:
                replication.check_leads(turn, draft, acks)
            if is_conditional and is_update(batch):
                batch, row_condition = split_update(batch)
            elif is_conditional and batch.attributes & ATOMIC:
                batch, atomic = split_atomic(batch)
                is_conditional = False
            batch = partition.admit(batch, turn.wall_ms)
            known = None if batch.producer_id < 0 else _known(broker, turn, draft, batch, request)
            rest = None if atomic is None or known is not None else checked_rest(broker, turn, atomic)
        except StreamlogError as error:
            results.append(Produced(-1, -1, -1, error))
            if type(error) is not VersionConflictError:
                turn.counts.append(partial(broker.meters_of(name).not_written, error, batch.size_bytes))
            continue
        if (is_conditional or row_condition is not None) and known is None:
            if row_condition is None:
                rejection = append_rejection(turn, draft, batch)
            else:
                rejection = update_rejection(turn, draft, row_condition)
            if rejection is not None:
                results.append(Produced(-1, -1, -1, rejection))
                # A conflict is final only once the records that caused it cannot be lost in a failover.
                end_offset = draft.state.log_end_offset
                if type(rejection) is VersionConflictError and draft.state.high_watermark < end_offset:
                    waiting.append((partition, end_offset, len(results) - 1))
                continue
            batch = as_stored(batch)
        append_time = batch.max_timestamp if batch.attributes & LOG_APPEND_TIME else -1
        if known is None:
            base_offset = draft.append(turn, batch)
            end_offset = draft.state.log_end_offset
            if batch.producer_id >= 0:
                _producer_states().observe_data(draft, batch, base_offset)
            elif partition.producers is not None:
                partition.producers.unsaved_batches += 1
        else:
            base_offset = known.base_offset
            end_offset = known.last_offset + 1
            append_time = known.max_timestamp if append_time >= 0 else -1
        turn.counts.append(partial(partition.meters.written, batch.last_offset_delta + 1, batch.size_bytes))
        later_offsets = append_rest(turn, rest) if rest else ()
        results.append(Produced(base_offset, append_time, draft.state.log_start_offset, None, later_offsets))
        if acks == -1 and not draft.has_one_replica and draft.state.high_watermark < end_offset:
            waiting.append((partition, end_offset, len(results) - 1))
    if waiting and replication is not None:
        replication.acknowledgements.park(turn, pending, results, waiting, request.timeout_ms)
        return None
    if not acks:  # Kafka sends no response for acks=0, so omit the offsets, but still report errors
        results = [Produced(-1, -1, -1, result.error) for result in results]
    turn.replies.append((pending, results, None))
    return None


def _join_transaction(
    broker: Broker, turn: Turn, request: Produce, batch: Batch, partition: Partition
) -> None:
    """Add the batch's partition to its transaction on behalf of the producer (KIP-890).

    Raises the coordinator's error if it rejects the request.
    """
    if request.transactional_id is None:
        raise InvalidTxnStateError(
            f"the transactional batch for {partition.name} has no transactional id",
            topic=partition.topic,
            partition=partition.number,
        )
    event = AddPartitions(batch.producer_id, batch.producer_epoch, [(partition.topic, partition.number)])
    broker.coordinators.transactions.ask(turn, request.transactional_id, event)


def _known(
    broker: Broker, turn: Turn, draft: PartitionDraft, batch: Batch, request: Produce
) -> KnownBatch | None:
    """Check a batch's producer epoch and sequence number.

    Return the stored original if the batch is a duplicate, or None if it is new.

    For a transactional batch, this also adds the partition to the transaction if necessary. Raises
    InvalidProducerEpochError, OutOfOrderSequenceError or InvalidTxnStateError.
    """
    partition = draft.partition
    is_transactional = batch.attributes & TRANSACTIONAL
    # With replication, the dispatcher has already added the partition (see `cluster.transaction_partitions`).
    # The exception is a request with an `identity`: an in-process producer put it directly into the inbox,
    # bypassing the dispatcher. Add its partition here, even if replication has started in the meantime.
    if is_transactional and (
        broker.replication is None or request.identity is not None or request.joins_transaction
    ):
        _join_transaction(broker, turn, request, batch, partition)
    states = _producer_states()
    known = states.known_in(draft, batch.producer_id)
    duplicate: KnownBatch | None = states.admit(
        known, batch, partition.topic, partition.number, request.keeps_epoch
    )
    if duplicate is None and request.verified is not None and is_transactional:
        states.check_verified(known, partition, request.verified.get((partition.topic, partition.number)))
    return duplicate


@cache
def _producer_states() -> Any:
    """Return the module `producer_states`, which is imported only once a batch has a producer ID.

    The result is cached, because an `import` statement takes 3 us each time.
    """
    from streamlog.broker.partitions import producer_states

    return producer_states


def count_rejected(broker: Broker, turn: Turn, request: Produce, error: StreamlogError) -> None:
    """Update the failure metrics for a request that the store rejected as a whole."""
    for name, _, batch in request.entries:
        turn.counts.append(partial(broker.meters_of(name).not_written, error, batch.size_bytes))
