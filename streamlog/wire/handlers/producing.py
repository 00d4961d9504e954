"""The Produce handler, which stores the batches of Kafka clients byte for byte.

records --check header, CRC and body--> Batch --> broker's inbox --> turn --> offsets, once `acks` is met
"""

from contextlib import suppress
from typing import Any, Final
lazy from collections.abc import Callable, Sequence

from streamlog.broker.partitions.producer_states import known_to
from streamlog.broker.partitions.real_time import earlier_times_ms
from streamlog.broker.requests.api import AddPartitions, Produce, Produced
from streamlog.broker.turns.pending import Pending
from streamlog.errors import (
    CoordinatorLoadInProgressError,
    CoordinatorNotAvailableError,
    CorruptRecordError,
    InvalidProducerEpochError,
    InvalidProducerIdMappingError,
    InvalidRecordError,
    InvalidRequiredAcksError,
    InvalidTimestampError,
    NotCoordinatorError,
    NotEnoughReplicasError,
    ProducerFencedError,
    StorageError,
    StreamlogError,
    TransactionAbortableError,
    TransactionalIdAuthorizationError,
    UnsupportedCompressionTypeError,
)
from streamlog.format.batch import MAGIC_V2, Batch, parse_batch
from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.handlers.metadata import hinted_leaders, leader_hint
from streamlog.wire.handlers.topic_ids import check_known
from streamlog.wire.protocol.codec import Message
lazy from streamlog.broker.broker import Broker
lazy from streamlog.wire.handlers.transactions import join

MAGIC_AT: Final = 16
NO_ERROR: Final = 0
CLIENT_ID_CHARS_MAX: Final = 200
KAFKA_STORAGE_ERROR: Final = 56
ABORTABLE_ERROR_SINCE: Final = 11
IMPLICIT_ADD_PARTITIONS_SINCE: Final = 12
"""From this Produce version on, the broker adds partitions to the transaction implicitly (KIP-890)."""


def produce(exchange: Exchange) -> Message | None:
    """Handle Produce v3-13.

    Each partition has one batch, which is accepted or rejected separately. A request with acks=0 gets no
    response. If it fails, the connection is closed, which is how the client finds out.

    Versions: v7 adds zstd, v8 adds per-record errors (KIP-467), and v9 is flexible. v10 returns the current
    leader with NOT_LEADER (KIP-951). v11 adds TRANSACTION_ABORTABLE. From v12, the broker adds the partitions
    to the transaction implicitly (KIP-890). v13 uses topic IDs.
    """
    request = exchange.message
    acks = request["acks"]
    transactional_id = request["transactional_id"]
    entries: list[tuple[str, int, Batch]] = []
    rejected: dict[tuple[str, int], StreamlogError] = {}
    for topic in exchange.listener.topic_ids.name(request["topic_data"]):
        for partition in topic["partition_data"]:
            key = (topic["name"], partition["index"])
            try:
                check_known(topic["name"])
                if acks not in (-1, 0, 1):
                    raise InvalidRequiredAcksError(f"invalid acks={acks}: expected 0, 1 or -1")
                batch = _batch_of(partition["records"])
                if transactional_id is None and batch.is_transactional:
                    raise TransactionalIdAuthorizationError(
                        "a transactional batch requires a transactional id"
                    )
                entries.append((*key, batch))
            except StreamlogError as error:
                rejected[key] = error

    def answered(pending: Pending) -> None:
        error = pending.error
        if error is not None and not isinstance(error, StreamlogError):
            return exchange.drop(f"the broker failed to process a request: {error!r}")
        results: Sequence[Produced] = pending.reply or [Produced(-1, -1, -1, error)] * len(entries)
        _count(exchange, entries, results)
        _answer(exchange, entries, results, rejected)

    def put() -> None:
        size_bytes = sum([batch.size_bytes for _, _, batch in entries])
        produce = Produce(
            entries,
            acks,
            request["timeout_ms"],
            transactional_id=transactional_id,
            keeps_epoch=exchange.version < IMPLICIT_ADD_PARTITIONS_SINCE,
            verified=verified,
            client_times_ms=earlier_times_ms(exchange.broker.clock),
        )
        exchange.put(produce, answered, size_bytes)

    verified = None
    if not entries:
        _answer(exchange, entries, (), rejected)
    elif transactional_id is None:
        put()
    else:
        if exchange.version < IMPLICIT_ADD_PARTITIONS_SINCE:
            verified = {
                (name, index): known_to(exchange.broker, name, index, batch.producer_id)
                for name, index, batch in entries
            }
        _put_in_transaction(exchange, transactional_id, entries, put, rejected)
    return None


def _count(
    exchange: Exchange, entries: Sequence[tuple[str, int, Batch]], results: Sequence[Produced]
) -> None:
    """Count the written records by client id and topic, for `Cluster.flow`."""
    counts = exchange.listener.cluster.metrics.produced
    client_id = exchange.client_id[:CLIENT_ID_CHARS_MAX]
    for (topic, _, batch), produced in zip(entries, results, strict=True):
        if produced.error is None:
            counts.add(client_id, topic, batch.record_count)


def _put_in_transaction(
    exchange: Exchange,
    transactional_id: str,
    entries: list[tuple[str, int, Batch]],
    put: Callable[[], None],
    rejected: dict[tuple[str, int], StreamlogError],
) -> None:
    """Write the batches once the coordinator confirms that their partitions are in the transaction.

    A partition that is not in the transaction would never get a commit or abort marker.
    """
    outside = [entry for entry in entries if not _is_open(exchange.broker, *entry)]
    if not outside:
        return put()

    def joined() -> None:
        put()
        exchange.connection.blocks_later_requests = False
        # No response is ready yet. This call is made because it also starts the connection's queued requests.
        exchange.listener.schedule_responses(exchange.connection)

    def fail(error: StreamlogError) -> None:
        exchange.connection.blocks_later_requests = False
        _answer(exchange, (), (), {(name, index): error for name, index, _ in entries} | rejected)

    stamp, *others = {(batch.producer_id, batch.producer_epoch) for _, _, batch in outside}
    if others:
        return fail(
            InvalidProducerIdMappingError("the request contains transactional batches from several producers")
        )
    exchange.connection.blocks_later_requests = True
    partitions = [(name, index) for name, index, _ in outside]
    joining = AddPartitions(*stamp, partitions, verify_only=exchange.version < IMPLICIT_ADD_PARTITIONS_SINCE)
    return join(exchange, transactional_id, joining, joined, fail)


def _is_open(broker: Broker, topic: str, number: int, batch: Batch) -> bool:
    """Return whether a batch is non-transactional, or its transaction is already open on the partition."""
    state = known_to(broker, topic, number, batch.producer_id)
    is_known = state is not None and state.open_offset >= 0 and state.producer_epoch == batch.producer_epoch
    return is_known or not batch.is_transactional


def _batch_of(records: memoryview | None) -> Batch:
    """Parse and validate the single batch of a partition.

    Raises CorruptRecordError, InvalidRecordError or InvalidTimestampError.
    """
    if records is None or len(records) <= MAGIC_AT:
        raise InvalidRecordError(
            "a Produce request must have exactly one record batch per partition, but found none"
        )
    if records[MAGIC_AT] != MAGIC_V2:  # also rejects the columnar format, which is in-process only
        raise InvalidRecordError(
            f"unsupported record batch magic {records[MAGIC_AT]}: only Kafka's message format version {MAGIC_V2} "
            "is supported",
            magic=records[MAGIC_AT],
        )
    size_bytes = int.from_bytes(records[8:12], "big", signed=True) + 12
    if 12 < size_bytes < len(records):
        raise InvalidRecordError(
            "a Produce request must have exactly one record batch per partition, but found several"
        )
    batch = parse_batch(records)
    if batch.record_count != batch.last_offset_delta + 1 or not batch.record_count:
        raise InvalidRecordError(
            f"invalid record batch: record count {batch.record_count} with last offset delta {batch.last_offset_delta}",
            record_count=batch.record_count,
        )
    if batch.producer_id >= 0 > batch.base_sequence:  # the next batch would be mistaken for a retry
        raise InvalidRecordError(
            f"invalid sequence number {batch.base_sequence} in a batch from producer {batch.producer_id}",
            producer_id=batch.producer_id,
        )
    if batch.is_log_append_time:
        raise InvalidTimestampError(
            "a producer must not set the timestamp type to LogAppendTime; only the broker sets it"
        )
    with suppress(UnsupportedCompressionTypeError):  # Kafka clients can still read it
        batch.validate()
    return batch


def _answer(
    exchange: Exchange,
    entries: Sequence[tuple[str, int, Batch]],
    results: Sequence[Produced],
    rejected: dict[tuple[str, int], StreamlogError],
) -> None:
    for error in rejected.values():  # the broker counts only the entries that reach it
        exchange.listener.cluster.request_times.produced.failed(error)
    if exchange.message["acks"] == 0:
        errors = [*rejected.values(), *[produced.error for produced in results if produced.error is not None]]
        if errors:
            return exchange.drop(f"a record sent with acks=0 was rejected: {errors[0]}")
        return exchange.answer(None)
    by_partition = {(name, index): result for (name, index, _), result in zip(entries, results, strict=True)}
    for key, error in rejected.items():
        by_partition.setdefault(key, Produced(-1, -1, -1, error))
    responses = []
    for topic in exchange.message["topic_data"]:
        name = topic["name"]
        responses.append(
            {
                "name": name,
                "topic_id": topic["topic_id"],
                "partition_responses": [
                    _partition_response(exchange, name, part["index"], by_partition[name, part["index"]])
                    for part in topic["partition_data"]
                ],
            }
        )
    partitions = [part for response in responses for part in response["partition_responses"]]
    exchange.answer({"responses": responses, "node_endpoints": hinted_leaders(exchange, partitions)})


def _code(error: StreamlogError, version: int) -> int:
    """Return the error code for a Produce response. Clients expect INVALID_PRODUCER_EPOCH if fenced."""
    is_aborted = isinstance(error, TransactionAbortableError) and version < ABORTABLE_ERROR_SINCE
    if is_aborted or isinstance(error, ProducerFencedError):
        return InvalidProducerEpochError.code
    if isinstance(error, StorageError):  # a full disk, for example, has no Kafka code; clients retry this one
        return KAFKA_STORAGE_ERROR
    if isinstance(error, (CoordinatorLoadInProgressError, CoordinatorNotAvailableError, NotCoordinatorError)):
        return NotEnoughReplicasError.code  # as in Kafka, because not every producer retries those errors
    return error.code


def _partition_response(exchange: Exchange, topic: str, index: int, produced: Produced) -> dict[str, Any]:
    error = produced.error
    if error is None:
        return {
            "index": index,
            "error_code": NO_ERROR,
            "base_offset": produced.base_offset,
            "log_append_time_ms": produced.log_append_time,
            "log_start_offset": produced.log_start_offset,
        }
    response: dict[str, Any] = {
        "index": index,
        "error_code": _code(error, exchange.version),
        "base_offset": -1,
        "log_append_time_ms": -1,
        "log_start_offset": -1,
        "error_message": str(error),
        **leader_hint(exchange, topic, index, error),
    }
    indexes = error.facts.get("record_indexes")
    if isinstance(indexes, list):
        response["record_errors"] = [
            {"batch_index": number, "batch_index_error_message": None} for number in indexes
        ]
    if isinstance(error, CorruptRecordError):
        response["error_message"] = f"{error}; the batch was corrupted in transit"
    return response
