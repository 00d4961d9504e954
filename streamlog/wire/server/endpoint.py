"""The network endpoint of one broker.

Each broker has its own address, so that clients see real leaders, failovers and coordinators. The address
stays bound while the broker is down, but its connections are closed. New ones are refused on Linux. Other systems
cannot do that, so they are accepted and closed. A paused broker accepts requests without responding, like a broker
that hangs.
"""

import socket
from collections.abc import Callable
from selectors import EVENT_READ
from typing import Final

from streamlog.runtime import WARNING, Logger
from streamlog.runtime.hooks import forks
from streamlog.runtime.platform.sockets import allow_rebinding, bind_listener, stop_listening
from streamlog.wire.server.connection import MAPPED, Connection
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.requests.coordinator_api import ClusterImage
lazy from streamlog.wire.handlers.share_sessions import ShareSession
lazy from streamlog.wire.server.listener import Listener

_LOGGER = Logger()
BACKLOG: Final = 1024
ACCEPTS_PER_ROUND_MAX: Final = 64
ALL_ADDRESSES: Final = ("", "0.0.0.0", "::")
PAUSED_POLL_MS: Final = 10
ACCEPT_RETRY_MS: Final = 100
REACTOR_WAIT_MS: Final = 5_000


class Endpoint:
    """The listening socket of one broker, and the connections it has accepted."""

    def __init__(self, listener: Listener, broker_id: int, host: str, port: int) -> None:
        """Bind and listen. Raise OSError if the address is unavailable, or OverflowError for a bad port."""
        self.listener = listener
        self.broker_id = broker_id
        self.host = host
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self._socket = socket.socket(family, socket.SOCK_STREAM)
        forks.keep_from_children(self._socket)
        try:
            allow_rebinding(self._socket)
            bind_listener(self._socket, (host, port))
            self._socket.listen(BACKLOG)
            self._socket.setblocking(False)
        except OSError, OverflowError:
            self._socket.close()
            raise
        self.port: int = self._socket.getsockname()[1]
        self._is_listening = True
        self.connections: dict[Connection, None] = {}
        self.share_sessions: dict[tuple[str, str], ShareSession] = {}
        """The open sessions, by group ID and member ID."""
        self._held: dict[Connection, None] = {}

    def __repr__(self) -> str:
        return f"<Endpoint of broker {self.broker_id} at {self.address}, {len(self.connections)} connections>"

    @property
    def address(self) -> str:
        return self.address_at(self.host)

    def address_at(self, host: str) -> str:
        """Return "host:port", with brackets around an IPv6 address."""
        return f"[{host}]:{self.port}" if ":" in host else f"{host}:{self.port}"

    def host_for(self, connection: Connection) -> str:
        """Return the host name or address to advertise to a client."""
        advertised = self.listener.options.advertised_host
        return advertised or (connection.own_host if self.host in ALL_ADDRESSES else self.host)

    def broker(self) -> Broker | None:
        """Return the broker, or None if it is not running."""
        cluster = self.listener.cluster
        if not self._has_peers():
            return None if cluster.closed else cluster.broker
        return cluster.peers.running(self.broker_id)

    def is_online(self, image: ClusterImage) -> bool:
        """Return whether the broker has a valid session in `image`. Otherwise its replicas are offline."""
        return not self._has_peers() or (
            self.broker_id in image.brokers and not image.brokers[self.broker_id].fenced
        )

    def is_listed(self, image: ClusterImage) -> bool:
        """Return whether a Metadata response that is built from `image` lists the broker.

        As in Kafka, a broker leaves the list when it has stopped, or when its session expires.

        There is one exception. If a group's coordinator leaves the list, librdkafka can hang in
        `send_offsets_to_transaction`, whatever its timeout (librdkafka issues 5511 and 5456). Once a client has
        made that call, a broker is therefore listed while it runs, and for one session after it has stopped.
        """
        if self.is_online(image):
            return True
        if not self.listener.requests.has_transactional_offsets:
            return False
        cluster = self.listener.cluster
        departure = cluster.peers.departures.get(self.broker_id)
        if departure is None:
            return self.broker() is not None
        return (
            cluster.runtime.clock.monotonic_ms() - departure.left_ms
            < cluster.config.broker_session_timeout_ms
        )

    def _has_peers(self) -> bool:
        """Return False for a lone broker that has never had a fault, and therefore has no session."""
        cluster = self.listener.cluster
        return cluster.is_replicated and cluster.peers.has_members

    def open(self) -> None:
        """Start accepting connections. Must be called in the reactor thread."""
        if self._socket.fileno() < 0:
            return  # the listener has been closed
        if not self._is_listening:
            self._socket.listen(BACKLOG)
            self._is_listening = True
        self.listener.reactor.watch(self._socket, EVENT_READ, self._accept)

    def _accept(self, _: int) -> None:
        security = self.listener.security
        for _ in range(ACCEPTS_PER_ROUND_MAX):
            try:
                sock, address = self._socket.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                # The process is out of file descriptors. Pending connections are accepted on a later attempt.
                _LOGGER.log(WARNING, "%r cannot accept a connection: %s", self, error)
                self.listener.reactor.unwatch(self._socket)
                self.listener.reactor.later(ACCEPT_RETRY_MS, self.open)
                return
            if self.broker() is None or not (
                security.admits(sock, address) and self.listener.may_connect(sock.fileno())
            ):
                sock.close()
                continue
            sock.setblocking(False)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            try:
                sock = security.wrap(sock)
            except OSError:
                sock.close()  # the client has already disconnected
                continue
            forks.keep_from_children(sock)
            connection = Connection(self, sock, address[0].removeprefix(MAPPED))
            self.connections[connection] = None
            security.expect(connection)
            self.listener.traffic.connections_created += 1
            self.listener.traffic.connections += 1

    def hold(self, connection: Connection) -> None:
        """Hold a connection's requests until the paused broker resumes."""
        if not self._held:
            self.listener.reactor.later(PAUSED_POLL_MS, self._resume_held)
        self._held[connection] = None

    def _resume_held(self) -> None:
        broker = self.broker()
        if broker is not None and broker.paused:
            self.listener.reactor.later(PAUSED_POLL_MS, self._resume_held)
            return
        held, self._held = self._held, {}
        for connection in held:
            connection.handle_waiting()

    def on_closed(self, connection: Connection) -> None:
        if connection in self.connections:
            del self.connections[connection]
            self.listener.traffic.connections -= 1
        self._held.pop(connection, None)
        for session in list(self.share_sessions.values()):
            if session.connection is connection:
                session.close()

    def disconnect_clients(self) -> None:
        """Close the connections of a broker that has gone down, and wait for that. Any thread may call this.

        An idle client must notice it now. With acks=0, it would otherwise lose its next record without an error.
        """
        self._call_in_reactor(self._end_connections)

    def admit_clients(self) -> None:
        """Accept connections for a broker that has started again, and wait for that. Any thread may call this."""
        self._call_in_reactor(self.open)

    def _call_in_reactor(self, call: Callable[[], None]) -> None:
        reactor = self.listener.reactor
        if reactor.is_here:
            call()
            return
        done = self.listener.cluster.runtime.waiter()
        reactor.soon(call)
        reactor.soon(done.set)
        done.wait(REACTOR_WAIT_MS)

    def _end_connections(self) -> None:
        # kafka-python tries another broker if it is refused, but raises an error if it is accepted and closed.
        if self._is_listening and stop_listening(self._socket):
            self._is_listening = False
            self.listener.reactor.unwatch(self._socket)
        for connection in list(self.connections):
            connection.end("the broker is down")

    def close(self) -> None:
        """Close the listening socket and all connections."""
        self.listener.reactor.unwatch(self._socket)
        self._socket.close()
        self._is_listening = False
        for connection in list(self.connections):
            connection.close("the listener was closed")
