"""SQL functions for encodings, hashes, UUIDs and binary numbers."""

import base64
import struct
import uuid
from typing import Any, Final
lazy import hashlib

from streamlog.runtime import SystemRandom
from streamlog.sql.functions.signatures import Definitions, Implementation
from streamlog.sql.functions.types import BIGINT, BYTES, DOUBLE, INTEGER, STRING, text_of

_BYTE_ORDERS: Final = {"BIG_ENDIAN": ">", "LITTLE_ENDIAN": "<"}


def _to_bytes(text: str, encoding: str, errors: str = "strict") -> bytes:
    if encoding.lower() == "hex":
        if text[:2] in ("0x", "0X"):  # Only this notation may omit a leading zero.
            text = "0" * (len(text) % 2) + text[2:]
        return bytes.fromhex(text[2:-1] if text[:2] in ("x'", "X'") and text.endswith("'") else text)
    if encoding.lower() == "base64":
        return base64.b64decode(text, validate=True)
    return text.encode(encoding, errors)


def _from_bytes(data: bytes, encoding: str, errors: str = "strict") -> str:
    if encoding.lower() == "hex":
        return data.hex()
    if encoding.lower() == "base64":
        return base64.b64encode(data).decode()
    return data.decode(encoding, errors)


def check_encoding(encoding: str) -> None:
    """Raise `ValueError` if there is no such encoding."""
    try:
        _to_bytes("0000", encoding)
    except LookupError:
        raise ValueError(f"unknown encoding {encoding!r}; expected hex, base64, utf8 or ascii") from None


def _ksql_from_bytes(data: bytes, encoding: str) -> str:
    return data.hex().upper() if encoding.lower() == "hex" else _from_bytes(data, encoding, "replace")


def _number_from_bytes(code: str) -> Implementation:
    def from_bytes(data: bytes, byte_order: str = "BIG_ENDIAN") -> Any:
        if len(data) != struct.calcsize(f">{code}"):
            raise ValueError("wrong number of bytes")
        return struct.unpack(_BYTE_ORDERS[byte_order.upper()] + code, data)[0]

    return from_bytes


def _hash(algorithm: str) -> Implementation:
    def digest(value: Any) -> str:
        data = value if isinstance(value, bytes) else text_of(value).encode()
        return hashlib.new(algorithm, data, usedforsecurity=False).hexdigest()

    return digest


def _uuid(data: bytes | None = None) -> str:
    if data is None:
        return str(uuid.UUID(int=SystemRandom().getrandbits(128), version=4))
    return str(uuid.UUID(bytes=bytes(memoryview(data))))


FUNCTIONS: Final[Definitions] = {
    "ENCODE": (lambda text, source, target: _from_bytes(_to_bytes(text, source), target), STRING),
    "TO_BYTES": (lambda text, encoding: _to_bytes(text, encoding), BYTES),
    "FROM_BYTES": (lambda data, encoding: _from_bytes(data, encoding), STRING),
    "INT_FROM_BYTES": (_number_from_bytes("i"), INTEGER),
    "BIGINT_FROM_BYTES": (_number_from_bytes("q"), BIGINT),
    "DOUBLE_FROM_BYTES": (_number_from_bytes("d"), DOUBLE),
    **{name.upper(): (_hash(name), STRING) for name in ("md5", "sha1", "sha256", "sha512")},
    "UUID": (_uuid, STRING),
}
KSQL_FORMS: Final[dict[str, Implementation]] = {
    "ENCODE": lambda text, source, target: _from_bytes(_to_bytes(text, source, "replace"), target, "replace"),
    "TO_BYTES": lambda text, encoding: _to_bytes(text, encoding, "replace"),
    "FROM_BYTES": _ksql_from_bytes,
}
"""ksqlDB replaces the characters that an encoding lacks, and its FROM_BYTES writes hex in upper case."""
