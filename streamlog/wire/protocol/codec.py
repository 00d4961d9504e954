"""Encode and decode Kafka protocol frames, headers and messages. Messages are dicts.

    int32 size | request header | body        `encode_*` output includes the size prefix;
    int32 size | response header | body       the input for decoding (a frame) does not

    header = read_request_header(frame)
    message = decode_request(header.api_key, header.version, frame, header.body_at)
    buffers = encode_response(header.api_key, header.version, header.correlation_id, {"topics": [...]})

1. A decoded message has all of Kafka's fields in snake_case, whatever its version; `messages_*.py` lists
   them. When encoding, an omitted field takes its default and an unknown field raises TypeError.
2. `records` are never copied. They are decoded as a memoryview, which keeps the whole frame alive, and are
   encoded from one buffer, several buffers or None.
3. Malformed input raises MalformedRequestError and nothing else. A decoded message can take up to 100 times
   the memory of its frame (for example, an array of empty names), so callers must limit the frame size,
   especially for requests without records.
4. Trailing bytes after the body are ignored, as in Kafka. librdkafka sends three with Metadata v9 and later.
5. Importing this module compiles nothing. Each codec is generated on first use, in about a millisecond. If
   two threads generate the same one, either result works.

Sources: Kafka's protocol guide; KIP-482 (flexible versions), KIP-511 (the ApiVersions header).
"""

from collections.abc import Mapping
from struct import Struct
from struct import error as struct_error
from typing import Any

import msgspec

from streamlog.errors import InvalidRequestError
from streamlog.wire.protocol.decoding import Decode, compile_decoder, read_tags
from streamlog.wire.protocol.encoding import Buffer, Encode, compile_encoder, find_mismatch
from streamlog.wire.protocol.schema import Api, Field, read_apis, read_message

__all__ = [
    "APIS",
    "Api",
    "Buffer",
    "MalformedRequestError",
    "Message",
    "RequestHeader",
    "decode_request",
    "decode_response",
    "encode_request",
    "encode_response",
    "read_request_header",
]

Message = dict[str, Any]
APIS: Mapping[int, Api] = read_apis()
API_VERSIONS = 18  # always uses response header v0, since clients read it before agreeing on versions

_REQUEST_HEADER = Struct(">hhih")  # key, version, correlation id, length of the client id
_RESPONSE_HEADER = Struct(">ii")  # size, correlation id
_CORRELATION_ID = Struct(">i")

_fields: dict[tuple[int, str], tuple[Field, ...]] = {}
_decoders: dict[tuple[int, int, str], Decode] = {}
_encoders: dict[tuple[int, int, str], Encode] = {}


class MalformedRequestError(InvalidRequestError):
    """The bytes are not a valid Kafka message, or their API or version is unknown."""

    api_key: int | None = None
    version: int | None = None
    size: int | None = None  # the size of the frame


class RequestHeader(msgspec.Struct, frozen=True, gc=False):
    """The header of a request."""

    api_key: int
    version: int
    correlation_id: int
    client_id: str | None
    body_at: int  # the offset of the body within the frame


def read_request_header(frame: Buffer) -> RequestHeader:
    """Parse a request header, even if its API or version is unknown (check `APIS` for that).

    For an unknown API, `body_at` assumes that the version is not flexible.
    """
    try:
        api_key, version, correlation_id, length = _REQUEST_HEADER.unpack_from(frame)
        at = _REQUEST_HEADER.size + max(length, 0)
        client_id = None if length < 0 else str(frame[_REQUEST_HEADER.size : at], "utf-8")
        api = APIS.get(api_key)
        if api is not None and version >= api.flexible_since:
            tags, at = frame[at], at + 1
            if tags:
                _, at = read_tags(frame, at, tags, {})
    except (ValueError, IndexError, struct_error) as error:
        raise MalformedRequestError(f"invalid request header: {error}", size=len(frame)) from error
    if at > len(frame):
        raise MalformedRequestError("the request header is truncated", size=len(frame))
    return RequestHeader(api_key, version, correlation_id, client_id, at)


def decode_request(api_key: int, version: int, frame: Buffer, at: int) -> Message:
    """Decode the request body at offset `at`. Raise MalformedRequestError if it is invalid."""
    return _decode(api_key, version, "request", frame, at)


def encode_response(api_key: int, version: int, correlation_id: int, message: Message) -> list[Buffer]:
    """Encode a response, with its size and header, as a list of buffers for `sendmsg`.

    A response without records is a single buffer. Each non-empty `records` field adds its own buffers, and
    one more for the bytes that follow it.
    """
    api = _api(api_key, version)
    buffers = _encode(api, version, "response", message)
    tags = b"\0" if version >= api.flexible_since and api_key != API_VERSIONS else b""
    size = 4 + len(tags) + sum(map(len, buffers))
    buffers[0] = _RESPONSE_HEADER.pack(size, correlation_id) + tags + buffers[0]
    return buffers


def encode_request(
    api_key: int, version: int, correlation_id: int, client_id: str | None, message: Message
) -> bytes:
    """Encode a complete request, as a client sends it."""
    api = _api(api_key, version)
    name = b"" if client_id is None else client_id.encode()
    length = -1 if client_id is None else len(name)
    tags = b"\0" if version >= api.flexible_since else b""
    header = _REQUEST_HEADER.pack(api_key, version, correlation_id, length) + name + tags
    request = b"".join([header, *_encode(api, version, "request", message)])
    return _CORRELATION_ID.pack(len(request)) + request


def decode_response(api_key: int, version: int, frame: Buffer) -> tuple[int, Message]:
    """Decode a response as a client does, and return its correlation ID and body."""
    api = _api(api_key, version)
    at = _CORRELATION_ID.size
    try:
        (correlation_id,) = _CORRELATION_ID.unpack_from(frame)
        if version >= api.flexible_since and api_key != API_VERSIONS:
            _, at = read_tags(frame, at + 1, frame[at], {})
    except (ValueError, IndexError, struct_error) as error:
        raise MalformedRequestError(f"invalid response header: {error}", size=len(frame)) from error
    return correlation_id, _decode(api_key, version, "response", frame, at)


def _api(api_key: int, version: int) -> Api:
    api = APIS.get(api_key)
    if api is None:
        raise MalformedRequestError(f"unsupported API key {api_key}", api_key=api_key, version=version)
    if not api.versions_min <= version <= api.versions_max:
        raise MalformedRequestError(
            f"unsupported {api.name} version {version}: expected {api.versions_min} to {api.versions_max}",
            api_key=api_key,
            version=version,
        )
    return api


def _message_fields(api: Api, direction: str) -> tuple[Field, ...]:
    fields = _fields.get((api.key, direction))
    if fields is None:
        fields = _fields[api.key, direction] = read_message(api, direction)
    return fields


def _decode(api_key: int, version: int, direction: str, frame: Buffer, at: int) -> Message:
    decode = _decoders.get((api_key, version, direction))
    if decode is None:
        api = _api(api_key, version)
        decode = compile_decoder(_message_fields(api, direction), version, version >= api.flexible_since)
        _decoders[api_key, version, direction] = decode
    try:
        message, end = decode(frame, at)
        if end > len(frame):
            raise ValueError(f"the message is truncated by {end - len(frame)} bytes")
    except (ValueError, IndexError, struct_error) as error:
        raise MalformedRequestError(
            f"malformed {APIS[api_key].name} {direction} (version {version}): {error}",
            api_key=api_key,
            version=version,
            size=len(frame),
        ) from error
    return message  # type: ignore[no-any-return]


def _encode(api: Api, version: int, direction: str, message: Message) -> list[Buffer]:
    encode = _encoders.get((api.key, version, direction))
    if encode is None:
        encode = compile_encoder(_message_fields(api, direction), version, version >= api.flexible_since)
        _encoders[api.key, version, direction] = encode
    try:
        return encode(message)
    except Exception as error:  # a value of the wrong type can raise anything
        path = f"{api.name} {direction}"
        found = find_mismatch(_message_fields(api, direction), version, message, path)
        raise TypeError(found or f"{path}, version {version}: {error}") from error
