"""A non-blocking TLS socket that `Connection` can use exactly like a plain socket.

    recv      completes the handshake, then returns decrypted data; BlockingIOError if more input is needed
    send      encrypts and sends; BlockingIOError if the client is not reading
    sendmsg   like send, and joins small buffers into one TLS record

Invariant: `recv` leaves no decrypted data buffered, because the selector would not report it as readable.

Sources: RFC 8446, RFC 4514 (distinguished names); Kafka SslTransportLayer, DefaultKafkaPrincipalBuilder.
Not implemented: handshake messages that do not fit into the socket's send buffer (the handshake times out),
and `ssl.principal.mapping.rules`.
"""

import re
import ssl
from typing import Any, Final
lazy from collections.abc import Sequence

from streamlog.errors import ConfigError

RECORD_BYTES: Final = 16 * 1024
"""The maximum payload of a TLS record."""

_SHORT: Final = {
    "commonName": "CN",
    "countryName": "C",
    "localityName": "L",
    "stateOrProvinceName": "ST",
    "organizationName": "O",
    "organizationalUnitName": "OU",
    "streetAddress": "STREET",
    "domainComponent": "DC",
    "userId": "UID",
}


class TlsSocket(ssl.SSLSocket):
    """The non-blocking server side of a TLS connection."""

    is_ready = False
    """Whether the handshake is complete."""
    principal = ""
    """The principal from the client certificate, such as "User:CN=alice,O=example", or "" without one."""

    def recv(self, size: int = RECORD_BYTES, flags: int = 0) -> bytes:
        """Read whole TLS records while any are available, up to about `size` bytes."""
        pieces: list[bytes] = []
        received = 0
        try:
            if not self.is_ready:
                self.do_handshake()
                self.is_ready = True
                certificate = self.getpeercert()  # read now: other threads must not use this SSL object
                if certificate:
                    self.principal = f"User:{_name(certificate['subject'])}"
            while received < size:
                piece = super().recv(RECORD_BYTES)
                if not piece:
                    break
                pieces.append(piece)
                received += len(piece)
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as error:
            if not pieces:
                raise BlockingIOError from error
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    def send(self, data: Any, flags: int = 0) -> int:
        try:
            return super().send(data)
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as error:
            raise BlockingIOError from error

    def sendmsg(self, buffers: Sequence[Any], *_: Any) -> int:  # type: ignore[override]
        """Send from the first buffer, or from several joined together if the first is small."""
        data = buffers[0]
        if len(data) < RECORD_BYTES:
            taken, size = [], 0
            for buffer in buffers:
                taken.append(buffer[: RECORD_BYTES - size])
                size += len(taken[-1])
                if size == RECORD_BYTES:
                    break
            data = b"".join(taken)
        return self.send(data)

    def close(self) -> None:
        """Send the TLS shutdown alert if that is possible without blocking, and close the socket."""
        if self.is_ready:
            self.is_ready = False
            try:
                self.unwrap()
            except OSError, ValueError:
                pass  # the client's reply is not required
        super().close()


def server_context(certificate: str, key: str | None, client_ca: str | None) -> ssl.SSLContext:
    """Create the server's TLS context from PEM files. Raise ConfigError if they cannot be used.

    If `key` is None, the key is read from the certificate file. If `client_ca` is set, clients must present a
    certificate that this CA has signed.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.sslsocket_class = TlsSocket
    try:
        context.load_cert_chain(certificate, key, password=_no_password)
        if client_ca is not None:
            context.load_verify_locations(client_ca)
            context.verify_mode = ssl.CERT_REQUIRED
    except (OSError, ValueError) as error:  # SSLError is an OSError
        raise ConfigError(
            f"cannot load the TLS files (certificate={certificate!r}, key={key!r}, client_ca={client_ca!r}): {error}",
            option="certificate",
        ) from error
    return context


def _no_password() -> str:
    raise ValueError("the key is encrypted; use an unencrypted key")


def _name(subject: Any) -> str:
    """Format a certificate's subject as a distinguished name, last component first (RFC 4514, 2.1)."""
    return ",".join(
        "+".join(f"{_SHORT.get(kind, kind)}={_escaped(value)}" for kind, value in parts)
        for parts in reversed(subject)
    )


def _escaped(value: str) -> str:
    return re.sub(r'([,+"\\<>;]|^[ #]| $)', r"\\\1", value)
