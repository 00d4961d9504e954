"""Handle `Produce` requests, which append clients' batches to logs. `committing` appends with the same functions.

entry --> check leadership, validate, deduplicate --> append to the draft --> reply, or park for acks=all
"""

from functools import partial

from streamlog.broker.requests.api import Produce, Produced
from streamlog.broker.turns.pending import DEFER, Pending, Turn
from streamlog.errors import InvalidTxnStateError, StreamlogError
from streamlog.format.batch_header import LOG_APPEND_TIME, TRANSACTIONAL
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions import producer_states
lazy from streamlog.broker.partitions.drafts import PartitionDraft
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.broker.partitions.real_time import note_arrival
lazy from streamlog.broker.requests.api import AddPartitions
lazy from streamlog.broker.requests.commits import Entry
lazy from streamlog.core.transaction.producer_state import KnownBatch
lazy from streamlog.format.batch import Batch


def decide(broker: Broker, turn: Turn, pending: Pending, request: Produce) -> object:
    """Handle a Produce request in a turn: append each batch or record its error, and reply or wait for replication."""
    if turn.reclaiming:
        return DEFER  # this turn may use the space reserved for deletions, which a Produce must not
    replication = broker.replication
    acks = request.acks
    results: list[Produced] = []
    waiting: list[tuple[Partition, int, int]] = []  # the entries that await replication (`acknowledgements`)
    for name, number, batch in request.entries:
        try:
            partition = broker.partition(name, number)
            draft = partition.draft(turn)
            if replication is not None:
                replication.check_leads(turn, draft, acks)
            batch = partition.admit(batch, turn.wall_ms)
            known = None if batch.producer_id < 0 else _known(broker, turn, draft, batch, request)
        except StreamlogError as error:
            results.append(Produced(-1, -1, -1, error))
            count_failure(broker, turn, [(name, number, batch)], error)
            continue
        if known is None:
            results.append(append_admitted(turn, draft, batch))
            end_offset = draft.state.log_end_offset
            if request.client_times_ms:
                log = partition.topic_id, number
                note_arrival(
                    broker.clock, log, end_offset, batch.max_timestamp, turn.wall_ms, request.client_times_ms
                )
        else:
            results.append(result_of(turn, draft, batch, known))
            end_offset = known.last_offset + 1
        if acks == -1 and not draft.has_one_replica and draft.state.high_watermark < end_offset:
            waiting.append((partition, end_offset, len(results) - 1))
    if waiting and replication is not None:
        replication.acknowledgements.park(turn, pending, results, waiting, request.timeout_ms)
        return None
    if not acks:  # Kafka sends no response for acks=0, so omit the offsets, but still report errors
        results = [Produced(-1, -1, -1, result.error) for result in results]
    turn.replies.append((pending, results, None))
    return None


def append_admitted(turn: Turn, draft: PartitionDraft, batch: Batch) -> Produced:
    """Append a batch that its partition has admitted, and that is no duplicate. A StorageError fails the turn."""
    partition = draft.partition
    base_offset = draft.append(turn, batch)
    if batch.producer_id >= 0:
        producer_states.observe_data(draft, batch, base_offset)
    elif partition.producers is not None:
        partition.producers.unsaved_batches += 1
    turn.counts.append(partial(partition.meters.written, batch.last_offset_delta + 1, batch.size_bytes))
    append_time = batch.max_timestamp if batch.attributes & LOG_APPEND_TIME else -1
    return Produced(base_offset, append_time, draft.state.log_start_offset)


def result_of(turn: Turn, draft: PartitionDraft, duplicate: Batch, known: KnownBatch) -> Produced:
    """Return the result of a resent batch, which is that of its stored original. Kafka's metrics count it again."""
    meters = draft.partition.meters
    turn.counts.append(partial(meters.written, duplicate.last_offset_delta + 1, duplicate.size_bytes))
    append_time = known.max_timestamp if duplicate.attributes & LOG_APPEND_TIME else -1
    return Produced(known.base_offset, append_time, draft.state.log_start_offset)


def duplicate_of(draft: PartitionDraft, batch: Batch, keeps_epoch: bool = False) -> KnownBatch | None:
    """Check a batch's producer epoch and sequence number. Return the stored original if it is a duplicate.

    Raises InvalidProducerEpochError, OutOfOrderSequenceError or InvalidTxnStateError.
    """
    partition = draft.partition
    known = producer_states.known_in(draft, batch.producer_id)
    return producer_states.admit(known, batch, partition.topic, partition.number, keeps_epoch)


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
    """Return the result of `duplicate_of`, after adding a transactional batch's partition to its transaction."""
    partition = draft.partition
    is_transactional = batch.attributes & TRANSACTIONAL
    # With replication, the dispatcher has already added the partition (see `cluster.transaction_partitions`).
    # The exception is a request with an `identity`: an in-process producer put it directly into the inbox,
    # bypassing the dispatcher. Add its partition here, even if replication has started in the meantime.
    if is_transactional and (
        broker.replication is None or request.identity is not None or request.joins_transaction
    ):
        _join_transaction(broker, turn, request, batch, partition)
    duplicate = duplicate_of(draft, batch, request.keeps_epoch)
    if duplicate is None and request.verified is not None and is_transactional:
        verified = request.verified.get((partition.topic, partition.number))
        producer_states.check_verified(
            producer_states.known_in(draft, batch.producer_id), partition, verified
        )
    return duplicate


def count_failure(broker: Broker, turn: Turn, entries: list[Entry], error: StreamlogError) -> None:
    """Update the failure metrics for batches that were not written."""
    for name, _, batch in entries:
        turn.counts.append(partial(broker.meters_of(name).not_written, error, batch.size_bytes))
