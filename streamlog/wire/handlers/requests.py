"""Dispatch requests to their handlers.

    frame --header--> API, version --decode--> Exchange --handler--> response, now or later

`SERVED` has one entry per API, with the supported versions, the handler's module and function, and whether
the handler can be slow. A slow handler runs in a worker thread, and later requests on its connection wait for
it. Handler modules are imported on first use.

As in Kafka, a request that cannot be parsed closes the connection, because the rest of the stream cannot be
trusted. The only exception is an unsupported version of ApiVersions, which clients use to discover the
supported versions (KIP-511).
"""

from collections.abc import Callable
from importlib import import_module
from typing import Final, NamedTuple
lazy from concurrent.futures import Executor

from streamlog.broker.requests.coordinator_api import CONSUMER_OFFSETS_TOPIC, SHARE_STATE_TOPIC
from streamlog.errors import InvalidRequestError, UnsupportedVersionError
from streamlog.wire.handlers.exchange import API_VERSIONS, Exchange
from streamlog.wire.protocol.codec import APIS, Message, decode_request, read_request_header
from streamlog.wire.protocol.schema import api_name
lazy from streamlog.broker.broker import Broker
lazy from streamlog.wire.handlers.authentication import BareToken
lazy from streamlog.wire.handlers.authorization import restrict
lazy from streamlog.wire.server.connection import Connection

PRODUCE: Final = 0
SMALL_BYTES_MAX: Final = 8 * 1024 * 1024
"""The size limit for all requests except Produce. Decoding can use 100 times a request's size in memory."""

INLINE_PARTITIONS_MAX: Final = 100
"""Metadata responses with this many partitions or more are built in a worker thread."""

FORWARDED: Final = frozenset({19, 20, 30, 31, 33, 37, 43, 44, 45, 46, 49, 51, 55, 64})
"""The APIs that a Kafka broker forwards to the controller (KIP-590). An isolated broker holds these requests."""
ISOLATED_POLL_MS: Final = 50

type Handler = Callable[[Exchange], "Message | None"]
"""A handler returns the response, or None if it calls `exchange.answer` itself, possibly later."""


class Served(NamedTuple):
    """A supported API and its handler."""

    versions_min: int
    versions_max: int
    module: str
    function: str
    is_slow: bool | Callable[[Exchange], bool] = False


def _is_slow_metadata(exchange: Exchange) -> bool:
    """Return whether a Metadata request may create topics or endpoints, or is big enough to delay others."""
    cluster, requested = exchange.cluster, exchange.message["topics"] or ()
    if len(requested) > INLINE_PARTITIONS_MAX or exchange.listener.has_missing_endpoints:
        return True
    images = [cluster.topics.get(topic["name"]) for topic in requested] or [*cluster.topics.copy().values()]
    sizes = [INLINE_PARTITIONS_MAX if image is None else len(image.partitions) for image in images]
    return sum(sizes) >= INLINE_PARTITIONS_MAX


def _must_create_offsets_topic(exchange: Exchange) -> bool:
    """Return whether the offsets topic must be created first, which may mean waiting for a controller."""
    return CONSUMER_OFFSETS_TOPIC not in exchange.cluster.topics


def _must_create_share_topic(exchange: Exchange) -> bool:
    return SHARE_STATE_TOPIC not in exchange.cluster.topics


SERVED: Final[dict[int, Served]] = {
    0: Served(3, 13, "producing", "produce"),
    1: Served(4, 18, "fetching", "fetch"),
    2: Served(0, 11, "offsets_by_time", "list_offsets", is_slow=True),
    3: Served(0, 13, "metadata", "metadata", is_slow=_is_slow_metadata),
    8: Served(2, 10, "group_offsets", "offset_commit"),
    9: Served(1, 10, "group_offsets", "offset_fetch", is_slow=True),
    10: Served(0, 6, "find_coordinator", "find_coordinator", is_slow=True),
    11: Served(0, 9, "membership", "join_group"),
    12: Served(0, 4, "membership", "heartbeat"),
    13: Served(0, 5, "membership", "leave_group"),
    14: Served(0, 5, "membership", "sync_group"),
    15: Served(0, 6, "groups", "describe_groups", is_slow=True),
    16: Served(0, 5, "groups", "list_groups", is_slow=True),
    17: Served(0, 1, "authentication", "sasl_handshake"),
    API_VERSIONS: Served(0, 4, "versions", "api_versions"),
    19: Served(2, 7, "topics", "create_topics", is_slow=True),
    20: Served(1, 6, "topics", "delete_topics", is_slow=True),
    21: Served(0, 2, "topics", "delete_records"),
    22: Served(0, 5, "transactions", "init_producer_id", is_slow=True),
    23: Served(2, 4, "offsets_by_time", "offset_for_leader_epoch"),
    24: Served(0, 3, "transactions", "add_partitions_to_txn"),
    25: Served(0, 4, "transactions", "add_offsets_to_txn", is_slow=_must_create_offsets_topic),
    26: Served(0, 5, "transactions", "end_txn"),
    28: Served(0, 5, "transactions", "txn_offset_commit", is_slow=_must_create_offsets_topic),
    29: Served(1, 3, "acls", "describe_acls", is_slow=True),
    30: Served(1, 3, "acls", "create_acls", is_slow=True),
    31: Served(1, 3, "acls", "delete_acls", is_slow=True),
    32: Served(1, 4, "configs", "describe_configs", is_slow=True),
    33: Served(0, 2, "configs", "alter_configs", is_slow=True),
    34: Served(1, 2, "administration", "alter_replica_log_dirs", is_slow=True),
    35: Served(1, 5, "administration", "describe_log_dirs", is_slow=True),
    36: Served(0, 2, "authentication", "sasl_authenticate", is_slow=True),
    37: Served(0, 3, "topics", "create_partitions", is_slow=True),
    42: Served(0, 2, "groups", "delete_groups", is_slow=True),
    43: Served(0, 2, "administration", "elect_leaders", is_slow=True),
    44: Served(0, 1, "configs", "incremental_alter_configs", is_slow=True),
    45: Served(0, 1, "administration", "alter_partition_reassignments", is_slow=True),
    46: Served(0, 0, "administration", "list_partition_reassignments", is_slow=True),
    47: Served(0, 0, "groups", "offset_delete"),
    48: Served(0, 1, "quotas", "describe_client_quotas", is_slow=True),
    49: Served(0, 1, "quotas", "alter_client_quotas", is_slow=True),
    50: Served(0, 0, "credentials", "describe_user_scram_credentials", is_slow=True),
    51: Served(0, 0, "credentials", "alter_user_scram_credentials", is_slow=True),
    55: Served(0, 2, "quorum", "describe_quorum", is_slow=True),
    60: Served(0, 2, "administration", "describe_cluster", is_slow=True),
    61: Served(0, 0, "administration", "describe_producers"),
    64: Served(0, 0, "quorum", "unregister_broker"),
    65: Served(0, 0, "transactions", "describe_transactions", is_slow=True),
    66: Served(0, 2, "transactions", "list_transactions", is_slow=True),
    68: Served(0, 1, "consumer_groups", "heartbeat", is_slow=True),
    69: Served(0, 1, "consumer_groups", "describe", is_slow=True),
    74: Served(0, 1, "configs", "list_config_resources", is_slow=True),
    75: Served(0, 0, "administration", "describe_topic_partitions", is_slow=True),
    76: Served(1, 1, "share_groups", "heartbeat", is_slow=_must_create_share_topic),
    77: Served(1, 1, "share_groups", "describe", is_slow=True),
    78: Served(1, 2, "share_fetching", "handle"),
    79: Served(1, 2, "share_fetching", "handle"),
    90: Served(0, 1, "share_groups", "describe_offsets", is_slow=True),
    91: Served(0, 0, "share_groups", "alter_offsets", is_slow=True),
}


class Requests:
    """Decodes requests and runs their handlers."""

    def __init__(self, workers: Callable[[], Executor]) -> None:
        """Create the dispatcher. `workers` returns the executor for slow handlers, creating it lazily."""
        self._workers = workers
        self._handlers: dict[int, Handler] = {}
        self.has_transactional_offsets = False
        """Whether a client has added offsets to a transaction (see `Endpoint.is_listed`)."""

    def read(self, connection: Connection, broker: Broker, frame: memoryview) -> Exchange:
        """Decode a frame into an exchange.

        Raises InvalidRequestError (including MalformedRequestError), UnsupportedVersionError or
        IllegalSaslStateError, after which the connection must be closed.
        """
        if connection.authentication is not None and connection.authentication.expects_bare_tokens:
            return BareToken(connection, broker, frame)
        header = read_request_header(frame)
        connection.client_id = header.client_id or ""
        if connection.authentication is not None:
            connection.authentication.admit(header.api_key)
        served = SERVED.get(header.api_key)
        if served is None or not served.versions_min <= header.version <= served.versions_max:
            if header.api_key == API_VERSIONS:  # respond in v0 with the supported versions
                requested = {"requested_version": header.version}
                return Exchange(
                    connection, broker, API_VERSIONS, 0, header.correlation_id, header.client_id, requested
                )
            raise UnsupportedVersionError(
                f"{api_name(header.api_key)} version {header.version} is not supported",
                api_key=header.api_key,
                version=header.version,
            )
        if len(frame) > SMALL_BYTES_MAX and header.api_key != PRODUCE:
            raise InvalidRequestError(
                f"{APIS[header.api_key].name} request of {len(frame)} bytes is too large: the limit for requests "
                f"other than Produce is {SMALL_BYTES_MAX} bytes",
                size_bytes=len(frame),
                allowed_bytes=SMALL_BYTES_MAX,
            )
        connection.listener.traffic.received(header.api_key, len(frame))
        message = decode_request(header.api_key, header.version, frame, header.body_at)
        return Exchange(
            connection, broker, header.api_key, header.version, header.correlation_id, header.client_id, message
        )  # fmt: skip

    def handle(self, exchange: Exchange) -> None:
        """Run the request's handler, in a worker thread if it can be slow."""
        if exchange.api_key in FORWARDED and exchange.broker.is_isolated:
            exchange.listener.reactor.later(ISOLATED_POLL_MS, lambda: self._forward_again(exchange))
            return
        is_slow = SERVED[exchange.api_key].is_slow
        if is_slow and (is_slow is True or is_slow(exchange)):
            try:
                self._workers().submit(self._run, exchange)
            except RuntimeError as error:  # no thread could be started
                exchange.fail(error)
        else:
            self._run(exchange)

    def _forward_again(self, exchange: Exchange) -> None:
        if not (exchange.connection.closed or exchange.broker.closed):
            self.handle(exchange)

    def _run(self, exchange: Exchange) -> None:
        listener = exchange.connection.listener
        try:
            if listener.security.authorizer is not None and not restrict(exchange):
                return
            has_quotas = listener.cluster.metadata.image.client_quotas
            begun_us = listener.traffic.clock_us() if has_quotas else 0
            handler = self._handlers.get(exchange.api_key) or self._handler(exchange.api_key)
            message = handler(exchange)
            if has_quotas:
                listener.throttle.worked(exchange, begun_us)
            if message is not None:
                exchange.answer(message)
        except Exception as error:
            exchange.fail(error)

    def _handler(self, api_key: int) -> Handler:
        served = SERVED[api_key]
        handler: Handler = getattr(import_module(f"{__package__}.{served.module}"), served.function)
        self._handlers[api_key] = handler
        return handler
