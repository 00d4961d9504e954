"""The network endpoint of one broker.

Each broker has its own address, so that clients see real leaders, failovers and coordinators. The address
stays bound while the broker is down, but new and existing connections are closed. A paused broker accepts
requests without responding, like a broker that hangs.
"""

from __future__ import annotations

import socket
from selectors import EVENT_READ
from typing import TYPE_CHECKING, Final

from streamlog.runtime import WARNING, Logger
from streamlog.runtime.hooks import forks
from streamlog.runtime.platform.sockets import allow_rebinding
from streamlog.wire.server.connection import MAPPED, Connection

if TYPE_CHECKING:
    from streamlog.broker.broker import Broker
    from streamlog.wire.handlers.share_sessions import ShareSession
    from streamlog.wire.server.listener import Listener

_LOGGER = Logger()
BACKLOG: Final = 1024
ACCEPTS_PER_ROUND_MAX: Final = 64
ALL_ADDRESSES: Final = ("", "0.0.0.0", "::")
PAUSED_POLL_MS: Final = 10
ACCEPT_RETRY_MS: Final = 100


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
            self._socket.bind((host, port))
            self._socket.listen(BACKLOG)
            self._socket.setblocking(False)
        except (OSError, OverflowError):
            self._socket.close()
            raise
        self.port: int = self._socket.getsockname()[1]
        self.connections: dict[Connection, None] = {}
        self.share_sessions: dict[tuple[str, str], ShareSession] = {}
        """The open sessions, by group ID and member ID."""
        self._held: dict[Connection, None] = {}
        self._missed_ms: int | None = None
        """The time at which a client request first found the broker down."""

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
        if not cluster.is_replicated or not cluster.peers.has_members:
            return None if cluster.closed else cluster.broker
        return cluster.peers.running(self.broker_id)

    def is_registered(self) -> bool:
        """Return whether clients see the broker in metadata responses.

        As in Kafka, a stopped broker stays listed until its session expires. Removing it sooner could hang
        librdkafka, which can wait forever for a coordinator that is missing from one response and is back in
        the next.
        """
        clock, config = self.listener.cluster.runtime.clock, self.listener.cluster.config
        if self.broker() is not None:
            self._missed_ms = None
        elif self._missed_ms is None:
            self._missed_ms = clock.monotonic_ms()
        return (
            self._missed_ms is None
            or clock.monotonic_ms() - self._missed_ms < config.broker_session_timeout_ms
        )

    def open(self) -> None:
        """Start accepting connections. Must be called in the reactor thread."""
        self.listener.reactor.watch(self._socket, EVENT_READ, self._accept)

    def _accept(self, _: int) -> None:
        security = self.listener.security
        for _ in range(ACCEPTS_PER_ROUND_MAX):
            try:
                sock, address = self._socket.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError as error:
                # The process is out of file descriptors. Pending connections are accepted on a later attempt.
                _LOGGER.log(WARNING, "%r cannot accept a connection: %s", self, error)
                self.listener.reactor.unwatch(self._socket)
                self.listener.reactor.later(ACCEPT_RETRY_MS, self.open)
                return
            if self.broker() is None or not self.listener.may_connect(sock.fileno()):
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

    def close(self) -> None:
        """Close the listening socket and all connections."""
        self.listener.reactor.unwatch(self._socket)
        self._socket.close()
        for connection in list(self.connections):
            connection.close("the listener was closed")
