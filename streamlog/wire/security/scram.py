"""Server-side SCRAM, in which a client proves that it knows the password without sending it (sans-I/O).

    client  n,,n=alice,r=<client nonce>
    server  r=<client nonce + server nonce>,s=<salt>,i=<iterations>
    client  c=biws,r=<client nonce + server nonce>,p=<proof>
    server  v=<signature>                    proves that the server has the credential too

A password is stored as a `Salted` credential. Its text form is the one that PostgreSQL uses:

    SCRAM-SHA-256$4096:<salt>$<stored key>:<server key>        the last three in base64

Invariants:
 1. An unknown user is challenged like any other, with a salt that is specific to the name and never changes.
 2. Secrets are compared in constant time and never appear in an error or a repr.

Sources: RFC 5802, RFC 7677; Kafka ScramSaslServer, and ScramMessages for the accepted syntax. As in Kafka,
the client's channel binding field (`c=`) is covered by the signature, but its value is not checked.
Not implemented: channel binding (no Kafka client requests it), SASLprep (Kafka lacks it too), delegation
tokens.
"""

import hashlib
import hmac
import re
from base64 import b64decode, b64encode
from binascii import Error as Base64Error
from collections.abc import Callable
from typing import Final

import msgspec

from streamlog.errors import SaslAuthenticationError

HASHES: Final = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}
ITERATIONS: Final = 4096
"""The minimum iteration count in Kafka and in RFC 7677."""

INVALID_CREDENTIALS: Final = "invalid user name or password"

_FIRST = re.compile(
    rb"n,(?:a=(?P<authzid>(?:[^\0,=]|=2C|=3D)+))?,"
    rb"(?P<bare>n=(?P<name>(?:[^\0,=]|=2C|=3D)+),r=(?P<nonce>[!-+\--~]+)(?:,[A-Za-z]+=[^\0,]+)*)"
)
_FINAL = re.compile(
    rb"(?P<unproven>c=[A-Za-z0-9+/=]*,r=(?P<nonce>[!-+\--~]+)(?:,[A-Za-z]+=[^\0,]+)*),p=(?P<proof>[A-Za-z0-9+/=]+)"
)
_SALTED = re.compile(
    r"(SCRAM-SHA-(?:256|512))\$(\d{4,9}):([A-Za-z0-9+/=]+)\$([A-Za-z0-9+/=]+):([A-Za-z0-9+/=]+)"
)


class Salted(msgspec.Struct, frozen=True):
    """A salted SCRAM credential, which is used to verify a client's proof.

    The password cannot be derived from it, but it does allow offline guessing.
    """

    mechanism: str
    iterations: int
    salt: bytes
    stored_key: bytes
    server_key: bytes

    def __repr__(self) -> str:
        return f"<{self.mechanism}, {self.iterations} iterations>"

    def text(self) -> str:
        """Return the credential in PostgreSQL's text format, for use in `users` or in a users file."""
        salt, stored_key, server_key = (
            b64encode(part).decode() for part in (self.salt, self.stored_key, self.server_key)
        )
        return f"{self.mechanism}${self.iterations}:{salt}${stored_key}:{server_key}"


def salted(password: str, mechanism: str, salt: bytes, iterations: int = ITERATIONS) -> Salted:
    """Derive a SCRAM credential from a password, so that the password itself need not be stored.

    This takes about 2 ms of CPU time with the default iteration count.

    Args:
        password: The user's password.
        mechanism: `"SCRAM-SHA-256"` or `"SCRAM-SHA-512"`.
        salt: Random bytes, such as `os.urandom(16)`.
        iterations: The number of PBKDF2 iterations.

    Returns:
        The credential. Its `text()` can be used instead of a password in a listener's `users`.
    """
    name = HASHES[mechanism]
    secret = hashlib.pbkdf2_hmac(name, password.encode(), salt, iterations)
    return Salted(mechanism, iterations, salt, *keys_of(secret, mechanism))


def keys_of(salted_password: bytes, mechanism: str) -> tuple[bytes, bytes]:
    """Return the stored key and the server key, or empty keys if the input has the wrong length."""
    name = HASHES[mechanism]
    if len(salted_password) != hashlib.new(name).digest_size:
        return b"", b""
    client_key = hmac.digest(salted_password, b"Client Key", name)
    return hashlib.new(name, client_key).digest(), hmac.digest(salted_password, b"Server Key", name)


def read_salted(text: str) -> Salted | None:
    """Parse the text form of a credential. Return None for any other string, which is then a password."""
    match = _SALTED.fullmatch(text)
    if match is None:
        return None
    mechanism, iterations, *parts = match.groups()
    try:
        salt, stored_key, server_key = (b64decode(part, validate=True) for part in parts)
    except Base64Error:
        return None
    size = hashlib.new(HASHES[mechanism]).digest_size
    if not len(stored_key) == len(server_key) == size:
        return None
    return Salted(mechanism, int(iterations), salt, stored_key, server_key)


class ScramServer:
    """The server side of one SCRAM exchange, which consists of two client messages and two replies."""

    def __init__(
        self,
        mechanism: str,
        salt_of: Callable[[str, str], tuple[bytes, int]],
        find: Callable[[str, str], Salted],
        nonce: str,
    ) -> None:
        """Start an exchange. Both functions take a user and a mechanism, and must accept unknown users.

        Args:
            salt_of: Returns the salt and the iteration count.
            find: Returns the credential that the proof is verified against.
            nonce: A printable string without commas that has never been used before.
        """
        self.mechanism = mechanism
        self.user: str | None = None
        """The user name, set once the proof has been verified."""
        self._salt_of, self._find, self._nonce = salt_of, find, nonce.encode()
        self._name = ""
        self._signed = b""

    def __repr__(self) -> str:
        return f"<ScramServer {self.mechanism}{'' if self.user is None else ' done'}>"

    def step(self, token: bytes) -> bytes:
        """Return the reply to the client's next message. May raise SaslAuthenticationError."""
        return self._final(token) if self._signed else self._first(token)

    def _first(self, token: bytes) -> bytes:
        match = _FIRST.fullmatch(token)
        if match is None:
            raise SaslAuthenticationError("invalid SCRAM client-first message")
        try:
            self._name = match["name"].replace(b"=2C", b",").replace(b"=3D", b"=").decode()
        except UnicodeDecodeError as error:
            raise SaslAuthenticationError("the user name is not valid UTF-8") from error
        if match["authzid"] not in (None, match["name"]):
            raise SaslAuthenticationError("the authorization id must be empty or match the user name")
        salt, iterations = self._salt_of(self._name, self.mechanism)
        self._nonce = match["nonce"] + self._nonce
        response = b"r=%s,s=%s,i=%d" % (self._nonce, b64encode(salt), iterations)
        self._signed = match["bare"] + b"," + response
        return response

    def _final(self, token: bytes) -> bytes:
        match = _FINAL.fullmatch(token)
        if match is None or match["nonce"] != self._nonce:
            raise SaslAuthenticationError("invalid SCRAM client-final message for this exchange")
        try:
            proof = b64decode(match["proof"], validate=True)
        except Base64Error as error:
            raise SaslAuthenticationError("the client proof is not valid base64") from error
        known = self._find(self._name, self.mechanism)
        name = HASHES[self.mechanism]
        signed = self._signed + b"," + match["unproven"]
        signature = hmac.digest(known.stored_key, signed, name)
        if len(proof) != len(signature):
            raise SaslAuthenticationError(INVALID_CREDENTIALS)
        client_key = bytes(byte ^ other for byte, other in zip(signature, proof, strict=True))
        if not hmac.compare_digest(hashlib.new(name, client_key).digest(), known.stored_key):
            raise SaslAuthenticationError(INVALID_CREDENTIALS)
        self.user = self._name
        return b"v=" + b64encode(hmac.digest(known.server_key, signed, name))
