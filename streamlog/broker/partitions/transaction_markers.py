"""Write the commit or abort markers of a transaction to the partitions that it wrote to.

    WriteMarkers --> check leadership and epoch --> append a control batch --> replicate --> reply

A marker is an ordinary batch: it takes an offset, is replicated and survives a failover. Writing a marker
again is harmless, and the coordinator retries until every marker has been acknowledged.

Source: Kafka WriteTxnMarkers, ProducerAppendInfo.appendEndTxnMarker.
"""

import msgspec

from streamlog.broker.partitions.partition import Partition
from streamlog.broker.partitions.producer_states import observe_marker, state_of
from streamlog.broker.requests.api import Produced, WriteMarkers
from streamlog.broker.turns.pending import Pending, Turn
from streamlog.core.transaction.producer_state import admit_marker
from streamlog.errors import StreamlogError
from streamlog.format.batch import ControlType, control_batch
lazy from streamlog.broker.broker import Broker
lazy from streamlog.format.batch import Batch


def append_marker(
    turn: Turn, partition: Partition, marker: Batch, kind: ControlType, coordinator_epoch: int
) -> None:
    """Stage a marker in a partition that this broker leads.

    In a coordinator's partition, this also applies or discards the records that the transaction wrote.
    """
    if partition.internal:
        is_commit = kind is ControlType.COMMIT
        partition.home.coordinators.end_transaction(turn, partition, marker.producer_id, is_commit)
    if turn.transaction is None:
        partition.home.begin_with_reserve(turn)
    draft = partition.draft(turn)
    observe_marker(turn, draft, marker, draft.append(turn, marker), kind, coordinator_epoch)


def write_markers(broker: Broker, turn: Turn, pending: Pending, request: WriteMarkers) -> None:
    """Append a marker to each partition, and reply after replication with one `Produced` per marker."""
    kind = ControlType.COMMIT if request.is_commit else ControlType.ABORT
    marker = control_batch(
        kind,
        producer_id=request.producer_id,
        producer_epoch=request.producer_epoch,
        timestamp=turn.wall_ms,
        coordinator_epoch=request.coordinator_epoch,
    )
    results: list[Produced] = []
    waiting: list[tuple[Partition, int, int]] = []
    for topic, number in request.partitions:
        try:
            partition = broker.partition(topic, number)
            if broker.replication is not None:
                broker.replication.check_leads(turn, partition.draft(turn), -1)
            known = state_of(turn, partition, request.producer_id)
            is_new = admit_marker(
                known, marker, request.coordinator_epoch, topic, number, request.keeps_epoch
            )
        except StreamlogError as error:
            results.append(Produced(-1, -1, -1, error))
            continue
        if is_new:
            append_marker(turn, partition, marker, kind, request.coordinator_epoch)
        elif known is not None:
            # No new marker is needed, but replace the state anyway. That fences the previous coordinator and
            # invalidates earlier verifications (see `producer_states.check_verified`).
            again = msgspec.structs.replace(known, coordinator_epoch=request.coordinator_epoch)
            partition.draft(turn).producers[request.producer_id] = again
        draft = partition.draft(turn)
        state = draft.state
        results.append(Produced(state.log_end_offset - 1, -1, state.log_start_offset))
        if not draft.has_one_replica and state.high_watermark < state.log_end_offset:
            waiting.append((partition, state.log_end_offset, len(results) - 1))
    if waiting and broker.replication is not None:
        broker.replication.acknowledgements.park(turn, pending, results, waiting, request.timeout_ms)
    else:
        turn.reply(pending, results)
