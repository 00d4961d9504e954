"""A listener that serves the Kafka protocol for the brokers of this process.

    Kafka client --> Endpoint of broker 0 --+
    Kafka client --> Endpoint of broker 1 --+--> Reactor (one thread) --> requests --> broker/requests/api.py

Each broker has its own address. A turn is one round of request processing in a broker. Requests that arrive
together share one turn and one commit: they are queued in the brokers' inboxes while the sockets are read,
and the turns run at the end of the reactor's round, which is one iteration of the event loop.

Source: Kafka SocketServer, KafkaApis.
Not implemented: running a listener in a simulation, because sockets need real time.
"""

from typing import Any, Final, Self
lazy from collections.abc import Iterable, Iterator
lazy from concurrent.futures import Executor

import msgspec

from streamlog.cluster.remote_clients.serving_clients import cluster_id, has_requests, run_stranded_requests
from streamlog.errors import ConfigError, ListenerError
from streamlog.runtime import WARNING, Logger, platform, thread_pool
from streamlog.runtime.platform.sockets import SOCKETS_MAX
from streamlog.wire.handlers.readers import Readers
from streamlog.wire.handlers.requests import Requests
from streamlog.wire.handlers.topic_ids import TopicIds
from streamlog.wire.security.security import Security, SecurityOptions, checked_options
from streamlog.wire.server.dead_letters import DeadLetters
from streamlog.wire.server.endpoint import Endpoint
from streamlog.wire.server.memory import ClientMemory
from streamlog.wire.server.metrics import Traffic
from streamlog.wire.server.reactor import Reactor, Timer
from streamlog.wire.server.refused_connections import RejectionLog
from streamlog.wire.server.throttling import Throttle
lazy from streamlog.broker.broker import Broker
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.wire.server.connection import Connection

_LOGGER = Logger()
PORT_MAX: Final = 65_535
WORKERS_MAX: Final = 4
RESERVED_DESCRIPTORS: Final = 32
"""The number of file descriptors reserved for the application, however many clients connect."""
UNLIMITED: Final = 1 << 62
CLOSE_WAIT_MS: Final = 5_000
STRANDED_POLL_MS: Final = 50
"""The interval between checks for requests that were left to another thread that was then interrupted."""
IDLE_CHECK_INTERVAL_MS: Final = 60_000


def listen(cluster: BrokerCluster, host: str, port: int, options: dict[str, Any]) -> Listener:
    """Validate the options and start a listener for `cluster.listen`.

    Raises ConfigError for an invalid option, or ListenerError if the address cannot be used.
    """
    if not isinstance(port, int) or not 0 <= port <= PORT_MAX:
        raise ConfigError(
            f"invalid port={port!r}: expected an integer from 0 (any free port) to {PORT_MAX}", option="port"
        )
    allowed = ListenerOptions.__struct_fields__
    for name in options:
        if name not in allowed:
            raise ConfigError(
                f"unknown option {name!r} for listen(); valid options: host, port, {', '.join(allowed)}",
                option=name,
            )
    try:
        checked: ListenerOptions = checked_options(options, ListenerOptions)
    except msgspec.ValidationError as error:
        raise ConfigError(f"invalid option for listen(): {error}", option="listen") from error
    return Listener(cluster, host, port, checked)


def descriptors_max() -> int:
    """Return the maximum number of file descriptors that this process may open."""
    return platform.resource_limit("NOFILE") or UNLIMITED


class ListenerOptions(SecurityOptions, frozen=True, kw_only=True):
    """The options of a listener, which are passed to `cluster.listen` as keyword arguments."""

    frame_bytes_max: int = 100 * 1024 * 1024
    """The maximum size of a request, like Kafka's `socket.request.max.bytes`."""
    clients_bytes_max: int = 128 * 1024 * 1024
    """The memory limit for the requests and unsent responses of all clients together.

    It corresponds to Kafka's `queued.max.request.bytes`.
    """
    connections_max: int = 10_000
    connections_max_idle_ms: int = 600_000
    """The time after which an idle connection is closed, like Kafka's `connections.max.idle.ms`."""
    auto_create_topics: bool = True
    advertised_host: str = ""
    """The host that clients are directed to, like Kafka's `advertised.listeners`.

    If it is empty, the listening address is advertised. If that is a wildcard address such as 0.0.0.0, each
    client gets the address that it connected to.
    """
    request_wait_ms: int = 30_000
    """The maximum time that an EndTxn response waits for the transaction markers to be written."""


class Listener:
    """A server that lets Kafka clients connect to an embedded cluster.

    Create one with `cluster.listen`. It runs in a background thread until it or the cluster is closed. When
    it is used as a context manager, it is closed at the end of the block.

    Example:
        ```python
        with cluster.listen() as listener:
            producer = confluent_kafka.Producer({"bootstrap.servers": listener.bootstrap_servers})
        ```
    """

    def __init__(
        self,
        cluster: BrokerCluster,
        host: str = "127.0.0.1",
        port: int = 0,
        options: ListenerOptions | None = None,
    ) -> None:
        """Bind one port for each broker and start serving. Applications call `cluster.listen` instead.

        Args:
            cluster: The brokers to serve.
            host: The address to listen on.
            port: The port of the first broker. The other brokers use the following ports. With 0, each broker
                gets any free port.
            options: Limits and security settings.

        Raises:
            ListenerError: An address is unavailable, or other machines could connect without authentication.
            ConfigError: A security option is invalid.
        """
        self.cluster = cluster
        self.options = options or ListenerOptions()
        self.security = Security(cluster, host, self.options)
        self.traffic = Traffic(cluster)
        self.throttle: Throttle = next((other.throttle for other in cluster.listeners), None) or Throttle(
            cluster
        )
        self.reactor = Reactor(cluster.runtime, self._after_round)
        self.rejections = RejectionLog(self.reactor)
        self.memory = ClientMemory(self.options.clients_bytes_max, self.reactor, self._connections)
        self.requests = Requests(self._workers)
        self.readers = Readers()
        self.dead_letters = DeadLetters(cluster, self.reactor, self._workers)
        self.topic_ids = TopicIds(cluster.topics)
        self.endpoints: dict[int, Endpoint] = {}
        self._host, self._port = host, port
        self._pool: Executor | None = None
        self._answered: dict[Connection, None] = {}
        self._busy_brokers: dict[Broker, None] = {}
        self._stranded_checks: dict[Broker, Timer] = {}
        self._cluster_id: str | None = None
        self._closed = False
        self._is_full = False
        self._descriptors_max = descriptors_max() - RESERVED_DESCRIPTORS
        self._opening = cluster.runtime.lock()
        try:
            self._open_endpoints()
        except BaseException:
            self._release()
            raise
        self._task = cluster.runtime.spawn("streamlog-listener", self.reactor.run)
        cluster.listeners.append(self)
        cluster.on_listen(self)
        cluster.metrics.collect(self.traffic.read)
        cluster.metrics.collect(self.throttle.read)
        self.reactor.soon(self._close_idle)
        cluster.directory.announce(listener=self.bootstrap_servers)

    def __repr__(self) -> str:
        return f"<Listener {'closed' if self._closed else self.bootstrap_servers}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def bootstrap_servers(self) -> str:
        """The value for a Kafka client's `bootstrap.servers`: a comma-separated `host:port` per broker."""
        return ",".join(endpoint.address for endpoint in self.endpoints.values())

    @property
    def cluster_id(self) -> str:
        """The cluster ID that Kafka clients see. It stays the same for the lifetime of the directory."""
        if self._cluster_id is None:
            self._cluster_id = cluster_id(self.cluster.metadata.environment)
        return self._cluster_id

    @property
    def port(self) -> int:
        """The port of the first broker."""
        return next(iter(self.endpoints.values())).port

    def waiting_fetches(self) -> list[tuple[str, dict[tuple[str, int], int]]]:
        """Return the client ID and offsets of each waiting fetch. Can be called from any thread."""
        return [
            connection.watches.parked_positions()
            for endpoint in list(self.endpoints.values())
            for connection in list(endpoint.connections)
            if connection.watches is not None
        ]

    @property
    def has_missing_endpoints(self) -> bool:
        """Whether any newly added broker still lacks an endpoint."""
        return len(self.endpoints) != len(self.cluster.metadata.image.brokers)

    def open_missing_endpoints(self) -> None:
        """Open endpoints for newly added brokers. Can be called from any thread.

        If the next port is in use, any free port is chosen.
        """
        if not self.has_missing_endpoints:
            return
        with self._opening:
            try:
                self._open_endpoints()
            except ListenerError as error:
                _LOGGER.log(WARNING, "%s (falling back to any free port)", error)
                self._port = 0
                self._open_endpoints()

    def _connections(self) -> Iterator[Connection]:
        return (connection for endpoint in self.endpoints.values() for connection in endpoint.connections)

    def _open_endpoints(self) -> None:
        for broker_id in sorted(self.cluster.metadata.image.brokers):
            if broker_id in self.endpoints:
                continue
            port = self._port and self._port + len(self.endpoints)
            try:
                endpoint = Endpoint(self, broker_id, self._host, port)
            except (OSError, OverflowError) as error:
                reason = getattr(error, "strerror", None) or error
                raise ListenerError(
                    f"cannot listen on {self._host}:{port} for broker {broker_id}: {reason}; use another port, or 0 for "
                    "any free port",
                    host=self._host,
                    port=port,
                ) from error
            self.endpoints = {**self.endpoints, broker_id: endpoint}  # other threads may be iterating over it
            self.reactor.soon(endpoint.open)

    def close(self) -> None:
        """Close all connections and release the ports.

        Records that were acknowledged to clients remain stored. Closing a closed listener has no effect.
        """
        if self._closed:
            return
        self._closed = True
        if self.cluster.is_foreign:
            return  # in a forked child, unregistering sockets would also affect the parent's selector
        self.cluster.metrics.forget(self.traffic.read)
        if self in self.cluster.listeners:
            self.cluster.listeners.remove(self)
        if all(other.throttle is not self.throttle for other in self.cluster.listeners):
            self.cluster.metrics.forget(self.throttle.read)
        self.reactor.soon(self._close_endpoints)
        self.reactor.stop()
        self._task.join(CLOSE_WAIT_MS)
        if not self.cluster.closed:  # a closed cluster is about to release the directory anyway
            newest = self.cluster.listeners[-1:]
            self.cluster.directory.announce(listener=newest[0].bootstrap_servers if newest else "")
        self._release()

    def _close_endpoints(self) -> None:
        for endpoint in self.endpoints.values():
            endpoint.close()
        self.rejections.flush()

    def _release(self) -> None:
        self._close_endpoints()  # the reactor may have stopped before it did so
        if self._pool is not None:
            self._pool.shutdown(wait=False, cancel_futures=True)
        self.reactor.close()

    # -- the reactor's round ---------------------------------------------------------------------------------

    def may_connect(self, descriptor: int) -> bool:
        """Return whether a new connection is within the limits.

        The OS assigns the lowest free file descriptor, so `descriptor` shows how many are in use.
        """
        was_full = self._is_full
        connections_max = min(self.options.connections_max, SOCKETS_MAX or UNLIMITED)
        self._is_full = self.traffic.connections >= connections_max or descriptor >= self._descriptors_max
        if self._is_full and not was_full:
            _LOGGER.log(
                WARNING,
                "%r has %d connections and is rejecting new ones: connections_max=%d, and the process may open %d files "
                "(ulimit -n), of which %d are reserved for the application",
                self,
                self.traffic.connections,
                connections_max,
                self._descriptors_max + RESERVED_DESCRIPTORS,
                RESERVED_DESCRIPTORS,
            )
        return not self._is_full

    def schedule_turns(self, broker: Broker) -> None:
        """Schedule a broker's turns for the end of the round, because its inbox has a new request."""
        self._busy_brokers[broker] = None

    def schedule_responses(self, connection: Connection) -> None:
        """Schedule the sending of a connection's responses. Can be called from any thread."""
        if self.reactor.is_here:
            self._answered[connection] = None
        else:
            self.reactor.soon(connection.send_responses)

    def _after_round(self) -> bool:
        """Run the pending turns and send the finished responses. Return whether that created more work."""
        busy, self._busy_brokers = self._busy_brokers, {}
        if busy and self.cluster.is_replicated and self.cluster.runtime.may_help():
            # Replicate in this thread, which is faster than waking the followers' threads. The responses that
            # need no follower are sent before that.
            self.cluster.peers.fetch_scheduler.fetch_until(lambda: self._run_turns(busy), lambda: False)
            self._send_responses()
        else:
            self._run_turns(busy)
        return bool(self._busy_brokers or self._answered)

    def _run_turns(self, brokers: Iterable[Broker]) -> None:
        """Run the turns of brokers, and send the responses that are finished then."""
        for broker in brokers:
            broker.advance()
            if has_requests(broker):
                self._schedule_stranded_check(broker)
        self._send_responses()

    def _send_responses(self) -> None:
        answered, self._answered = self._answered, {}
        for connection in answered:
            connection.send_responses()

    def _close_idle(self) -> None:
        """Close idle connections, including those that never sent a complete request."""
        self.readers.prune(self.traffic.clock_us())
        idle_ms = self.options.connections_max_idle_ms
        now_us = self.traffic.clock_us()
        for endpoint in self.endpoints.values():
            for connection in list(endpoint.connections):
                if connection.is_idle and now_us - connection.used_us > idle_ms * 1_000:
                    connection.close(f"idle for more than {idle_ms} ms")
        self.throttle.evict_unused()
        self.reactor.later(max(1, min(idle_ms // 4, IDLE_CHECK_INTERVAL_MS)), self._close_idle)

    def _check_stranded(self, broker: Broker) -> None:
        """Check on requests that were left to another thread, in case that thread was interrupted."""
        self._stranded_checks.pop(broker, None)
        if run_stranded_requests(broker):
            self._schedule_stranded_check(broker)

    def _schedule_stranded_check(self, broker: Broker) -> None:
        if broker not in self._stranded_checks:
            self._stranded_checks[broker] = self.reactor.later(
                STRANDED_POLL_MS, lambda: self._check_stranded(broker)
            )

    def _workers(self) -> Executor:
        if self._pool is None:
            self._pool = thread_pool("streamlog-listener", WORKERS_MAX)
        return self._pool
