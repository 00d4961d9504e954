"""The FindCoordinator handler, which locates the coordinator of a group or transactional ID."""

from typing import Final

from streamlog.broker.requests.api import CoordinatorRequest, GroupRequest, TransactionRequest
from streamlog.cluster.coordinator_client import ensure_topic, known_coordinator
from streamlog.errors import CoordinatorNotAvailableError, InvalidRequestError, StreamlogError
from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.protocol.codec import Message
lazy from streamlog.wire.server.endpoint import Endpoint

KINDS: Final[dict[int, type[CoordinatorRequest]]] = {0: GroupRequest, 1: TransactionRequest}
"""The request class for each of Kafka's coordinator key types."""


def find_coordinator(exchange: Exchange) -> Message:
    """Handle FindCoordinator v0-6.

    The coordinator is the leader of the internal partition that the key hashes to. The first request creates
    the internal topic.

    Versions: v1 adds transactional IDs, v3 is flexible, v4 takes several keys (KIP-699), and v5 adds
    TRANSACTION_ABORTABLE. v6 adds share coordinators (KIP-932), which are rejected.
    """
    request = exchange.message
    kind = request["key_type"]
    if exchange.version >= 4:
        return {
            "coordinators": [
                {"key": key, **_coordinator(exchange, kind, key)} for key in request["coordinator_keys"]
            ]
        }
    return _coordinator(exchange, kind, request["key"])


def _coordinator(exchange: Exchange, kind: int, key: str) -> Message:
    try:
        endpoint = _endpoint(exchange, kind, key)
    except StreamlogError as error:
        return {"error_code": error.code, "error_message": str(error), "node_id": -1, "host": "", "port": -1}
    return {
        "error_code": 0,
        "error_message": "NONE" if exchange.version < 4 else "",  # the same strings that Kafka sends
        "node_id": endpoint.broker_id,
        "host": endpoint.host_for(exchange.connection),
        "port": endpoint.port,
    }


def _endpoint(exchange: Exchange, kind: int, key: str) -> Endpoint:
    if kind not in KINDS:
        raise InvalidRequestError(
            f"unsupported coordinator type {kind}: expected 0 (group) or 1 (transaction)"
        )
    if not exchange.broker.is_isolated:
        ensure_topic(exchange.cluster, KINDS[kind])
    endpoint = exchange.listener.endpoints.get(known_coordinator(exchange.broker, KINDS[kind], key))
    if endpoint is None:
        raise CoordinatorNotAvailableError(f"no coordinator is currently available for {key!r}", group_id=key)
    return endpoint
