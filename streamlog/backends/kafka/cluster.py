"""The cluster object that `streamlog.connect("kafka://host:port,host:port")` returns.

`KafkaCluster` is the client's `Cluster` on top of a `Connection`. Its administrative operations are in
`cluster_admin`.
"""

from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, cast

from streamlog import pitfalls
from streamlog.backends.kafka.cluster_admin import KafkaAdmin
from streamlog.backends.kafka.connection import SCHEME, Connection
from streamlog.backends.kafka.forking import CurrentConnection, watch
from streamlog.backends.kafka.options import (
    KafkaConsumerConfig,
    KafkaProducerConfig,
    connection_options,
)
from streamlog.backends.kafka.topic_defaults import topic_defaults
from streamlog.backends.local.opening import close_all_at_exit
from streamlog.client.cluster.cluster import Cluster
from streamlog.client.cluster.registry import registry
from streamlog.client.timeouts import milliseconds
from streamlog.config import ConsumerConfig, ProducerConfig
from streamlog.errors import (
    ConfigError,
)
from streamlog.runtime.hooks import forks
lazy from streamlog.backends.kafka.consumer import kafka_consumer
lazy from streamlog.backends.kafka.producer import KafkaProducer
lazy from streamlog.backends.kafka.transactions import KafkaTransactionalProducer
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.producing.awaiting import CallersLoop
lazy from streamlog.client.producing.backend import ProducerBackend

CONNECT_MS: Final = 10_000
REQUEST_MS: Final = 30_000


class KafkaCluster(Cluster):
    """A connection to an Apache Kafka cluster, with the interface of `Cluster`.

    Create one with `streamlog.connect`. When it is used as a context manager, the connection is closed at the
    end of the block.
    """

    def __init__(self, connection: Connection) -> None:
        """Wrap a connection. Applications call `streamlog.connect` instead."""
        current = CurrentConnection(connection)
        backend = cast("Connection", current)
        opened = registry.add(backend, KafkaAdmin(current, self), KafkaClients(current), object(), {})
        close_all_at_exit()
        super().__init__(opened)
        watch(opened)

    def __repr__(self) -> str:
        return f"<KafkaCluster {self._backend.directory.location!r} {'closed' if self.closed else self._admin.summary()}>"


class KafkaClients:
    """Creates producers and consumers that use librdkafka."""

    producer_config = KafkaProducerConfig
    consumer_config = KafkaConsumerConfig

    def __init__(self, current: CurrentConnection) -> None:
        self._current = current

    def producer(
        self, config: ProducerConfig, loop: CallersLoop | None, defers_fencing: bool = False
    ) -> ProducerBackend:
        assert isinstance(config, KafkaProducerConfig)
        kind = KafkaProducer if config.transactional_id is None else KafkaTransactionalProducer
        return kind(self._current.get(), config, loop)

    def consumer(self, config: ConsumerConfig, on_close: Callable[[Consumer], None]) -> Consumer:
        assert isinstance(config, KafkaConsumerConfig)
        return kafka_consumer(self._current.get(), config, on_close)


def connect_kafka(
    url: str,
    /,
    *,
    timeout: float | None = None,
    request_timeout_ms: int = REQUEST_MS,
    config: Mapping[str, Any] | None = None,
    ignore_warnings: Collection[str] = (),
    **options: Any,
) -> KafkaCluster:
    """Connect to an Apache Kafka cluster.

    Args:
        url: The bootstrap servers, as `kafka://host:port[,host:port]`.
        timeout: Maximum time to wait for a broker to respond, in seconds. Defaults to 10.
        request_timeout_ms: The timeout of each later request by the cluster, its topics and its groups.
        config: librdkafka connection options, such as `{"security.protocol": "SASL_SSL"}`. They apply to
            every producer and consumer of the cluster.
        ignore_warnings: The names of warnings that this process does not log while the cluster is open.
        **options: The same options as keyword arguments, such as `security_protocol="SASL_SSL"`.

    Returns:
        The connected cluster.

    Raises:
        BrokerNotAvailableError: No broker responded within `timeout`.
        AuthenticationError: SASL authentication or the TLS handshake failed.
        ConfigError: The URL or an option is invalid.
    """
    servers = url[len(SCHEME) :].rstrip("/")
    for server in servers.split(","):
        host, _, port = server.rpartition(":")
        if not host or not port.isdecimal() or "/" in server or "@" in server:
            raise ConfigError(
                f"invalid url={url!r} for connect(): {server!r} is not a host and port; "
                "expected kafka://host:port,host:port, with any credentials passed as the options "
                "sasl_username and sasl_password",
                option="url",
                value=url,
                allowed="kafka://host:port[,host:port]",
            )
    parsed, of_cluster = connection_options(options, config)
    request_ms = ConsumerConfig.from_options({"request_timeout_ms": request_timeout_ms}).request_timeout_ms
    timeout_ms = milliseconds("connect", timeout, CONNECT_MS)
    ignored = pitfalls.checked_names(ignore_warnings)
    forks.notice()
    connection = Connection(servers, parsed, max(1, request_ms), topic_defaults(of_cluster))
    try:
        connection.connect(timeout_ms)
    except BaseException:
        connection.close()
        raise
    cluster = KafkaCluster(connection)
    pitfalls.ignore(cluster, ignored)
    return cluster
