"""Server-side SASL authentication for one connection (sans-I/O).

    SaslHandshake "SCRAM-SHA-256" --choose--> SaslAuthenticate --step, once or twice--> "User:alice"

Before authentication, only ApiVersions and the two SASL requests are allowed. Afterwards, SASL requests are
rejected, so the principal never changes. After SaslHandshake v0, which clients older than Kafka 1.0 use, raw
tokens are exchanged without request headers.

Sources: RFC 4616 (PLAIN), `scram`; Kafka SaslServerAuthenticator, PlainSaslServer; KIP-43, KIP-152.
Not implemented: re-authentication (KIP-368), delegation tokens, GSSAPI, OAUTHBEARER.
"""

from collections.abc import Callable, Sequence
from typing import Final, Protocol

from streamlog.errors import IllegalSaslStateError, SaslAuthenticationError, UnsupportedSaslMechanismError
from streamlog.wire.protocol.codec import APIS
from streamlog.wire.security.scram import HASHES, INVALID_CREDENTIALS, ScramServer
lazy from streamlog.wire.security.users import Users

SASL_HANDSHAKE: Final = 17
API_VERSIONS: Final = 18
SASL_AUTHENTICATE: Final = 36
PRE_AUTHENTICATION_APIS: Final = frozenset({SASL_HANDSHAKE, API_VERSIONS, SASL_AUTHENTICATE})


class Mechanism(Protocol):
    """The server side of one authentication exchange."""

    user: str | None

    def step(self, token: bytes) -> bytes: ...


class PlainServer:
    """The PLAIN mechanism, which takes a single token: \\0 user \\0 password."""

    def __init__(self, accepts: Callable[[str, str], bool]) -> None:
        self.user: str | None = None
        self._accepts = accepts

    def step(self, token: bytes) -> bytes:
        """Verify the token. Raise SaslAuthenticationError if it is malformed or the password is wrong."""
        try:
            authorization_id, user, password = token.decode().split("\0")
        except ValueError as error:
            raise SaslAuthenticationError(
                "invalid PLAIN token: expected \\0 user \\0 password, in UTF-8"
            ) from error
        if authorization_id not in ("", user):
            raise SaslAuthenticationError("the authorization id must be empty or match the user name")
        if not self._accepts(user, password):
            raise SaslAuthenticationError(INVALID_CREDENTIALS)
        self.user = user
        return b""


class Authentication:
    """The SASL state of one connection."""

    def __init__(self, users: Users, mechanisms: Sequence[str], nonce: Callable[[], str]) -> None:
        """Offer the given mechanisms. `nonce` must return a new, unique value on every call."""
        self.principal = ""
        self.mechanisms = mechanisms
        self._users, self._nonce = users, nonce
        self._mechanism: Mechanism | None = None
        self._has_failed = False
        self._is_bare = False

    def __repr__(self) -> str:
        return f"<Authentication {self.principal}>"

    @property
    def is_done(self) -> bool:
        """Whether the client has authenticated."""
        return self.principal != ""

    def admit(self, api_key: int) -> None:
        """Raise IllegalSaslStateError if a request is not allowed now. The connection must then close."""
        if self._has_failed or not (self.is_done or api_key in PRE_AUTHENTICATION_APIS):
            name = APIS[api_key].name if api_key in APIS else f"API {api_key}"
            raise IllegalSaslStateError(
                f"received a {name} request before authentication; this listener has users, so clients must set "
                "security.protocol=SASL_PLAINTEXT (SASL_SSL with a certificate), a user name and a password"
            )

    @property
    def expects_bare_tokens(self) -> bool:
        """Whether the next frame is a raw token without a request header."""
        return self._is_bare and not (self.is_done or self._has_failed)

    def choose(self, mechanism: str, *, is_bare: bool = False) -> None:
        """Select the mechanism. May raise UnsupportedSaslMechanismError or IllegalSaslStateError."""
        if self._mechanism is not None:
            raise IllegalSaslStateError("a SASL mechanism has already been selected")
        if mechanism not in self.mechanisms:
            raise UnsupportedSaslMechanismError(
                f"unsupported SASL mechanism; enabled mechanisms: {', '.join(self.mechanisms)}"
            )
        users = self._users
        self._mechanism = (
            ScramServer(mechanism, users.salt_of, users.find, self._nonce())
            if mechanism in HASHES
            else PlainServer(users.accepts)
        )
        self._is_bare = is_bare

    def step(self, token: bytes) -> bytes:
        """Process the client's next token and return the server's reply.

        Raises:
            SaslAuthenticationError: Authentication failed. The client cannot retry on this connection.
            IllegalSaslStateError: No token is expected.
        """
        if self._mechanism is None or self.is_done:
            raise IllegalSaslStateError(
                "the client is already authenticated" if self.is_done else "SaslHandshake must be sent first"
            )
        try:
            response = self._mechanism.step(token)
        except SaslAuthenticationError:
            self._has_failed = True
            raise
        if self._mechanism.user is not None:
            self.principal = f"User:{self._mechanism.user}"
        return response
