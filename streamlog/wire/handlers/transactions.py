"""Handlers for the transaction APIs. Network clients use the same coordinator as in-process producers.

    InitProducerId --> AddPartitionsToTxn --> Produce --> AddOffsetsToTxn, TxnOffsetCommit --> EndTxn

Only clients from before KIP-890 send AddPartitionsToTxn and AddOffsetsToTxn, and they keep their epoch across
transactions. ApiVersions advertises `transaction.version=2`, which tells newer clients that the broker adds
partitions implicitly. These clients send Produce v12, TxnOffsetCommit v5 and EndTxn v5, and their epoch is
bumped with every transaction.

Sources: KIP-98, KIP-360, KIP-447, KIP-664, KIP-890; Kafka KafkaApis, TransactionCoordinator.
Not implemented: two-phase commit with an external coordinator (KIP-939).
"""

from collections.abc import Callable
from typing import Any, Final

from streamlog.broker.partitions.producer_states import known_to
from streamlog.broker.requests.api import AddPartitions, EndTxn, InitProducerId, TransactionRequest
from streamlog.broker.requests.coordinator_api import (
    CONSUMER_OFFSETS_TOPIC,
    PRODUCER_EPOCH_MAX,
    STATE_NAMES,
    TransactionState,
    TxnOffsetCommit,
    coordinator_partition,
)
from streamlog.cluster.coordinator_client import coordinator_for, ensure_topic
from streamlog.errors import (
    InvalidProducerEpochError,
    InvalidRequestError,
    NotCoordinatorError,
    ProducerFencedError,
    StreamlogError,
    TransactionAbortableError,
    TransactionalIdNotFoundError,
    UnknownTopicOrPartitionError,
)
from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.handlers.group_offsets import committed, offsets_of
from streamlog.wire.handlers.membership import submit_group_event
from streamlog.wire.protocol.codec import Message
lazy from streamlog.broker.turns.pending import Pending
lazy from streamlog.wire.handlers.patterns import Pattern

OPERATION_NOT_ATTEMPTED: Final = 55


def init_producer_id(exchange: Exchange) -> Message | None:
    """Handle InitProducerId v0-5.

    Without a transactional ID, returns a new producer ID. With one, returns its producer ID with the next
    epoch, which fences the previous producer. Any open transaction is aborted first, and until then the
    response is CONCURRENT_TRANSACTIONS.

    Versions: v2 is flexible, v3 lets a producer recover from an error (KIP-360), v4 adds PRODUCER_FENCED, and
    v5 adds TRANSACTION_ABORTABLE.
    """
    request, metadata = exchange.message, exchange.cluster.metadata
    transactional_id = request["transactional_id"]
    if transactional_id is None:
        return {"producer_id": metadata.new_producer_id(), "producer_epoch": 0}
    if not transactional_id:
        return {"error_code": InvalidRequestError.code, "producer_epoch": -1}
    ensure_topic(exchange.cluster, TransactionRequest)
    known = request["producer_id"], request["producer_epoch"]
    event = InitProducerId(
        request["transaction_timeout_ms"], metadata.new_producer_id(), known if known[0] >= 0 else None, True
    )
    metadata.transactional_ids[transactional_id] = None
    _submit(
        exchange,
        transactional_id,
        event,
        lambda stamp: {"producer_id": stamp[0], "producer_epoch": stamp[1]},
        lambda error: {
            "error_code": fenced_code(error, exchange.version >= 4, exchange.version >= 5),
            "producer_epoch": -1,
        },
    )
    return None


def add_partitions_to_txn(exchange: Exchange) -> None:
    """Handle AddPartitionsToTxn v0-3.

    The request is atomic. If one partition does not exist, the others get OPERATION_NOT_ATTEMPTED.

    Versions: v2 adds PRODUCER_FENCED, and v3 is flexible. v4 is only used between brokers.
    """
    request = exchange.message
    topics = [(topic["name"], topic["partitions"]) for topic in request["v3_and_below_topics"]]
    partitions = [(name, index) for name, indexes in topics for index in indexes]

    def build_response(code_of: Callable[[tuple[str, int]], int]) -> Message:
        return {
            "results_by_topic_v3_and_below": [
                {
                    "name": name,
                    "results_by_partition": [
                        {"partition_index": index, "partition_error_code": code_of((name, index))}
                        for index in indexes
                    ],
                }
                for name, indexes in topics
            ]
        }

    unknown = {partition for partition in partitions if not _exists(exchange, partition)}
    if unknown:
        exchange.answer(
            build_response(
                lambda partition: (
                    UnknownTopicOrPartitionError.code if partition in unknown else OPERATION_NOT_ATTEMPTED
                )
            )
        )
        return
    event = AddPartitions(
        request["v3_and_below_producer_id"], request["v3_and_below_producer_epoch"], partitions
    )
    _submit(
        exchange,
        request["v3_and_below_transactional_id"],
        event,
        lambda _: build_response(lambda _: 0),
        lambda error: build_response(lambda _: fenced_code(error, exchange.version >= 2, False)),
    )


def _exists(exchange: Exchange, partition: tuple[str, int]) -> bool:
    image = exchange.cluster.topics.get(partition[0])
    return image is not None and 0 <= partition[1] < len(image.partitions)


def add_offsets_to_txn(exchange: Exchange) -> None:
    """Handle AddOffsetsToTxn v0-4.

    Adds the partition that stores the group's offsets to the transaction.

    Versions: v2 adds PRODUCER_FENCED, v3 is flexible, and v4 adds TRANSACTION_ABORTABLE.
    """
    exchange.listener.requests.has_transactional_offsets = True
    request = exchange.message
    event = AddPartitions(
        request["producer_id"],
        request["producer_epoch"],
        [offsets_partition_of(exchange, request["group_id"])],
    )
    _submit(
        exchange,
        request["transactional_id"],
        event,
        lambda _: {},
        lambda error: {"error_code": fenced_code(error, exchange.version >= 2, exchange.version >= 4)},
    )


def offsets_partition_of(exchange: Exchange, group_id: str) -> tuple[str, int]:
    """Return the partition that stores a group's offsets."""
    exchange.cluster.ensure_offsets_topic()
    count = len(exchange.cluster.topic(CONSUMER_OFFSETS_TOPIC).partitions)
    return CONSUMER_OFFSETS_TOPIC, coordinator_partition(group_id, count)


def txn_offset_commit(exchange: Exchange) -> None:
    """Handle TxnOffsetCommit v0-5.

    The offsets take effect when the transaction commits. Until then, an OffsetFetch with `require_stable`
    gets a retriable error.

    Versions: v2 adds leader epochs, v3 is flexible and adds the member ID and generation (KIP-447), and v5
    adds the group's partition to the transaction implicitly.
    """
    request = exchange.message
    stamp = request["producer_id"], request["producer_epoch"]
    offsets = offsets_of(request)
    home = offsets_partition_of(exchange, request["group_id"])
    event = TxnOffsetCommit(
        token=0,
        offsets=offsets,
        member_id=request["member_id"],
        generation=request["generation_id"],
        group_instance_id=request["group_instance_id"],
        producer_id=stamp[0],
        producer_epoch=stamp[1],
        keeps_epoch=exchange.version < 5,
        verified=known_to(exchange.broker, *home, stamp[0]),
    )

    def failed(error: StreamlogError) -> Message:
        if fenced_code(error, True, exchange.version >= 4) == ProducerFencedError.code:
            error = InvalidProducerEpochError(str(error))  # the code that all client versions expect here
        return committed(request, dict.fromkeys(offsets, error))

    def commit() -> None:
        submit_group_event(
            exchange, request["group_id"], event, lambda reply: committed(request, reply.errors), failed
        )

    # Check with the coordinator first. A commit that arrives after its transaction has ended would stay
    # pending forever, because no marker would follow it.
    joining = AddPartitions(*stamp, [home], verify_only=exchange.version < 5)
    return join(
        exchange, request["transactional_id"], joining, commit, lambda error: exchange.answer(failed(error))
    )


def end_txn(exchange: Exchange) -> None:
    """Handle EndTxn v0-5.

    Kafka responds when the outcome is replicated. Here the response also waits for the markers, so that a test can
    read its own commit, unless one of the partitions is unavailable.

    Versions: v2 adds PRODUCER_FENCED, and v3 is flexible. v5 returns a new epoch for the next transaction
    (KIP-890), and a new producer ID when the epochs are exhausted.
    """
    request = exchange.message
    transactional_id = request["transactional_id"]
    event = EndTxn(
        request["producer_id"],
        request["producer_epoch"],
        request["committed"],
        wait_ms=exchange.listener.options.request_wait_ms,
        keeps_epoch=exchange.version < 5,
    )
    answered = exchange.answering(
        lambda stamp: {"producer_id": stamp[0], "producer_epoch": stamp[1]},
        lambda error: {"error_code": fenced_code(error, exchange.version >= 2, exchange.version >= 4)},
    )

    def ended(pending: Pending) -> None:
        if pending.error is not None or pending.reply[1] <= PRODUCER_EPOCH_MAX:
            return answered(pending)
        # The epoch has reached its maximum, so switch to a new producer ID. Ending a transaction bumps the
        # epoch, so the old ID could not complete another one.
        try:
            timeout_ms = exchange.broker.coordinators.transactions.replicated_states()[
                transactional_id
            ].timeout_ms
            new_id = exchange.cluster.metadata.new_producer_id()
            renewal = InitProducerId(timeout_ms, new_id, pending.reply, is_remote=True)
        except StreamlogError as error:
            pending.error = error  # the client retries and gets the same result
            return answered(pending)
        return exchange.put(TransactionRequest(transactional_id, renewal), answered)

    exchange.put(TransactionRequest(transactional_id, event), ended)


def describe_transactions(exchange: Exchange) -> Message:
    """Handle DescribeTransactions v0 (KIP-664). Returns each ID's producer and open transaction."""
    try:
        known = exchange.broker.coordinators.transactions.replicated_states()
    except StreamlogError as error:
        failed = {"error_code": error.code}
        return {
            "transaction_states": [
                {"transactional_id": name, **failed} for name in exchange.message["transactional_ids"]
            ]
        }
    return {
        "transaction_states": [
            {"transactional_id": name, **_described(exchange, name, known.get(name))}
            for name in exchange.message["transactional_ids"]
        ]
    }


def _described(exchange: Exchange, transactional_id: str, state: TransactionState | None) -> Message:
    if not transactional_id:
        return {"error_code": InvalidRequestError.code}
    if state is None:
        try:
            exchange.broker.coordinators.transactions.check_coordinates(transactional_id)
        except NotCoordinatorError as error:
            return {"error_code": error.code}
        return {"error_code": TransactionalIdNotFoundError.code}
    topics: dict[str, list[int]] = {}
    for topic, number in sorted(state.partitions):
        topics.setdefault(topic, []).append(number)
    return {
        "transaction_state": STATE_NAMES[state.state],
        "transaction_timeout_ms": state.timeout_ms,
        "transaction_start_time_ms": state.started_ms,
        "producer_id": state.producer_id,
        "producer_epoch": state.producer_epoch,
        "topics": [{"topic": topic, "partitions": numbers} for topic, numbers in topics.items()],
    }


def list_transactions(exchange: Exchange) -> Message:
    """Handle ListTransactions v0-2 (KIP-664).

    Lists only the transactional IDs that this broker coordinates. Clients query every broker. An unknown
    state in the filter matches nothing and is reported in the response.

    Versions: v1 adds a filter for the minimum duration (KIP-994), and v2 adds a regular expression filter for
    IDs (KIP-1152).
    """
    request = exchange.message
    states, producer_ids = set(request["state_filters"]), set(request["producer_id_filters"])
    began_before_ms = exchange.cluster.runtime.clock.wall_ms() - request["duration_filter"]
    pattern: Pattern | None = None
    try:
        if request["transactional_id_pattern"]:
            pattern = Pattern(request["transactional_id_pattern"])
        known = exchange.broker.coordinators.transactions.replicated_states()
    except StreamlogError as error:
        return {"error_code": error.code}
    return {
        "unknown_state_filters": sorted(states - set(STATE_NAMES.values())),
        "transaction_states": [
            {
                "transactional_id": transactional_id,
                "producer_id": state.producer_id,
                "transaction_state": STATE_NAMES[state.state],
            }
            for transactional_id, state in known.items()
            if (not states or STATE_NAMES[state.state] in states)
            and (not producer_ids or state.producer_id in producer_ids)
            and (request["duration_filter"] < 0 or state.started_ms < began_before_ms)
            and (pattern is None or pattern.matches(transactional_id))
        ],
    }


def fenced_code(error: StreamlogError, supports_fenced: bool, supports_abortable: bool) -> int:
    """Return an error code that the client's version understands.

    PRODUCER_FENCED comes from KIP-588 and TRANSACTION_ABORTABLE from KIP-890. A client that predates
    TRANSACTION_ABORTABLE is told that it is fenced, which is what older brokers do.
    """
    if isinstance(error, TransactionAbortableError) and not supports_abortable:
        error = ProducerFencedError()
    if isinstance(error, ProducerFencedError) and not supports_fenced:
        return InvalidProducerEpochError.code
    return error.code


def _submit(
    exchange: Exchange,
    transactional_id: str,
    event: Any,
    done: Callable[[Any], Message],
    failed: Callable[[StreamlogError], Message],
) -> None:
    """Submit an event to the broker that received the request, which should be the coordinator."""
    exchange.put(TransactionRequest(transactional_id, event), exchange.answering(done, failed))


def join(
    exchange: Exchange,
    transactional_id: str,
    event: AddPartitions,
    then: Callable[[], None],
    failed: Callable[[StreamlogError], None],
) -> None:
    """Ask the coordinator to add partitions to a transaction, or to verify that they are in it.

    On success, call `then`.
    """

    def answered(pending: Pending) -> None:
        error = pending.error
        if error is None:
            then()
        elif isinstance(error, StreamlogError):
            failed(error)
        else:
            exchange.drop(f"the broker failed to process a request: {error!r}")

    try:
        coordinator = coordinator_for(exchange.cluster, exchange.broker, transactional_id)
    except StreamlogError as error:
        return failed(error)
    exchange.put(TransactionRequest(transactional_id, event), answered, broker=coordinator)
    return None
