"""The example exchange of SCRAM, and the proof of a client."""

import hashlib
import hmac
from base64 import b64decode, b64encode

from streamlog.wire.security.scram import HASHES, Salted, ScramServer, salted

# RFC 7677, section 3.
CLIENT_NONCE, SERVER_NONCE = "rOprNGfwEbeRWgbNEkqO", "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0"
SALT = b64decode("W22ZaJ0SNY7soEsUEjb6gQ==")
FIRST = b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO"


def server(mechanism: str = "SCRAM-SHA-256", password: str = "pencil") -> ScramServer:
    def find(name: str, mechanism: str) -> Salted:
        return salted(password, mechanism, SALT)

    return ScramServer(mechanism, lambda name, mechanism: (SALT, 4096), find, SERVER_NONCE)


def proof(first: bytes, challenge: bytes, password: str, mechanism: str) -> bytes:
    """Build the client's final message from RFC 5802, section 3, independently of streamlog's code."""
    kind = HASHES[mechanism]
    fields = dict(part.split(b"=", 1) for part in challenge.split(b","))
    secret = hashlib.pbkdf2_hmac(kind, password.encode(), b64decode(fields[b"s"]), int(fields[b"i"]))
    key = hmac.new(secret, b"Client Key", kind).digest()
    final = b"c=biws,r=" + fields[b"r"]
    signed = b",".join([first.split(b",", 2)[2], challenge, final])
    signature = hmac.new(hashlib.new(kind, key).digest(), signed, kind).digest()
    return final + b",p=" + b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True)))
