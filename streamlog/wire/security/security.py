"""The security settings of a listener: TLS, authentication and authorization.

    host                 requirement                  reason
    loopback             `users`, `client_ca`, or a   other machines cannot reach it, but other users can
                         user of the directory
    other                `users` or `client_ca`       otherwise anyone could connect (ListenerError)
    other, without TLS   SCRAM; PLAIN is not offered  PLAIN would send passwords in clear text

`insecure=True` lifts all three requirements. ACLs apply if the listener has users or requires client certificates.
Otherwise all clients are anonymous and no ACLs are checked.
"""

from typing import Any, Final
lazy import socket
lazy from ipaddress import ip_address
lazy from os import PathLike, fspath
lazy from ssl import SSLContext

import msgspec

from streamlog.cluster.remote_clients.local_users import LocalUsers
from streamlog.errors import ConfigError, ListenerError
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.remote_clients.access_control import Authorizer, authorizer_of
lazy from streamlog.wire.security.sasl import Authentication
lazy from streamlog.wire.security.tls import server_context
lazy from streamlog.wire.security.users import Users
lazy from streamlog.wire.server.connection import Connection

ANONYMOUS: Final = "User:ANONYMOUS"
FAILED_AUTHENTICATION_DELAY_MS: Final = 100
"""The delay before an authentication failure is reported (`connection.failed.authentication.delay.ms`).

It slows down password guessing without affecting other connections.
"""
UNAUTHENTICATED_FRAME_BYTES_MAX: Final = 512 * 1024
"""The request size limit before authentication (Kafka's `sasl.server.max.receive.size`)."""


class SecurityOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The listener options for TLS, authentication and authorization."""

    users: dict[str, str] = {}
    """Each user's password, either in clear text or hashed with `streamlog.wire.scram.salted(...).text()`."""
    certificate: str | None = None
    """A PEM file with the listener's certificate and any intermediate ones. Setting it enables TLS."""
    key: str | None = None
    """A PEM file with the private key, if the key is not in the certificate file."""
    client_ca: str | None = None
    """A PEM file with the CA that signs client certificates. Setting it makes them mandatory."""
    super_users: list[str] = []
    """The users that are exempt from ACLs (Kafka's `super.users`)."""
    allow_everyone_if_no_acl_found: bool | None = None
    """Whether resources without ACLs are open to all users. By default, they are unless there are `super_users`."""
    authentication_timeout_ms: int = 10_000
    """The time that a client has to complete the TLS handshake and authentication."""
    insecure: bool = False
    """Whether to allow unauthenticated access by any user or machine, and clear-text passwords on any address."""

    def __repr__(self) -> str:
        shown = (
            f"{name}={f'<{len(self.users)}>' if name == 'users' else getattr(self, name)!r}"
            for name in self.__struct_fields__
        )
        return f"{type(self).__name__}({', '.join(shown)})"


class Security:
    """The security settings that all connections of a listener share."""

    def __init__(self, cluster: BrokerCluster, host: str, options: SecurityOptions) -> None:
        """Validate the options and set up TLS, users and ACLs.

        Raises:
            ListenerError: Other machines could connect without authentication.
            ConfigError: An option is invalid.
        """
        self.options = options
        self.users: Users | None = None
        self.authorizer: Authorizer | None = None
        self.administrators: Authorizer | None = None
        """The authorizer for changes to ACLs and credentials, which are not open to all users by default."""
        self._would_expose_passwords = False
        self._local_users: LocalUsers | None = None
        self._random = cluster.runtime.random
        is_loopback = is_loopback_host(host)
        if not (is_loopback or options.users or options.client_ca or options.insecure):
            raise ListenerError(
                f"{host or '0.0.0.0'} is reachable from other machines, and this listener has no authentication; pass "
                'users={"alice": "..."} (--users FILE), or client_ca=... with a certificate, or insecure=True '
                "(--insecure) to allow unauthenticated access",
                host=host,
            )
        if options.certificate is None and (options.key or options.client_ca):
            raise ConfigError("key and client_ca require a certificate", option="certificate")
        self._tls: SSLContext | None = None
        if options.certificate is not None:
            self._tls = server_context(options.certificate, options.key, options.client_ca)
        if options.users:
            self.users = Users(options.users, self._random, lambda: cluster.metadata.image.scram_credentials)
            self._would_expose_passwords = not (is_loopback or self._tls or options.insecure)
        if options.users or options.client_ca:
            super_users = [
                name if name.startswith("User:") else f"User:{name}" for name in options.super_users
            ]
            allows = options.allow_everyone_if_no_acl_found
            self.authorizer = authorizer_of(
                cluster, super_users, not super_users if allows is None else allows
            )
            self.administrators = authorizer_of(cluster, super_users, bool(allows))
        elif not options.insecure:
            self._local_users = LocalUsers(cluster.directory.location, "the listener")

    def __repr__(self) -> str:
        return f"Security({self.users!r}, {'TLS' if self._tls else 'plain'}, {self.authorizer!r})"

    @property
    def protocol(self) -> str:
        """Kafka's name for the security protocol: "PLAINTEXT", "SSL", "SASL_PLAINTEXT" or "SASL_SSL"."""
        transport = "PLAINTEXT" if self._tls is None else "SSL"
        return transport if self.users is None else f"SASL_{transport}"

    @property
    def requires_handshake(self) -> bool:
        """Whether clients must complete a TLS handshake or authenticate before they are served."""
        return self._tls is not None or self.users is not None

    def admits(self, sock: socket.socket, address: tuple[Any, ...]) -> bool:
        """Return whether a client that has just connected from `address` may continue."""
        return self._local_users is None or self._local_users.admits(sock.getsockname(), address)

    def wrap(self, sock: socket.socket) -> socket.socket:
        """Wrap a socket in TLS if a certificate is configured. This does not block."""
        if self._tls is None:
            return sock
        return self._tls.wrap_socket(sock, server_side=True, do_handshake_on_connect=False)

    def authentication(self) -> Authentication | None:
        """Return the SASL state for a new connection, or None if SASL is not required."""
        if self.users is None:
            return None
        mechanisms = [
            name for name in self.users.mechanisms if not (self._would_expose_passwords and name == "PLAIN")
        ]
        return Authentication(self.users, mechanisms, lambda: f"{self._random.getrandbits(144):036x}")

    def expect(self, connection: Connection) -> None:
        """Close a connection if it has not authenticated by the timeout, even if it is still sending."""

        def check_authenticated() -> None:
            if not connection.is_trusted:
                connection.close("authentication timed out")

        if self.requires_handshake:
            connection.listener.reactor.later(self.options.authentication_timeout_ms, check_authenticated)


def is_loopback_host(host: str) -> bool:
    """Return whether a host is a loopback address. Host names other than localhost count as remote."""
    if host in ("127.0.0.1", "localhost"):
        return True
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return False


def checked_options(options: dict[str, Any], kind: type[msgspec.Struct]) -> Any:
    """Convert options to a struct, accepting path objects for files. May raise msgspec.ValidationError."""
    return msgspec.convert(
        {name: fspath(value) if isinstance(value, PathLike) else value for name, value in options.items()},
        kind,
    )
