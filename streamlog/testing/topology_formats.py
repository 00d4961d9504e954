"""Encode the records that `TopologyDriver` sends, and decode those that it reads, in an application's formats."""

import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final

import msgspec

from streamlog.client.serde import resolve_serializer
from streamlog.errors import SerializationError
from streamlog.errors.schemas import SchemaNotFoundError
from streamlog.streams.rows.formats import ComputedKeys, Format
from streamlog.streams.rows.schema_formats import SchemaFormat
from streamlog.streams.running.topics import input_formats, input_key_formats
from streamlog.values.keys import NULL_KEY, string_or_bytes, written_key
lazy from streamlog.record import Record
lazy from streamlog.streams.rows.topology import Node
lazy from streamlog.streams.running.runnable import RunnableProgram

_WINDOWED: Final = re.compile(rb"(.*)(@-?\d+(?:--?\d+)?)", re.DOTALL)


class TopicFormats:
    """The formats of an application's inputs and outputs."""

    def __init__(self, program: RunnableProgram) -> None:
        self._program = program
        self.inputs, self._input_keys = input_formats(program), input_key_formats(program)
        self._source_keys = {node.key_format for node in program.topology.nodes if node.topic}
        self._has_windows = any(spec.windows for spec, _ in program.topology.stores.values())
        self._sent_keys: dict[tuple[str, bytes], Any] = {}
        """The keys that were sent, by format and bytes. They need not fit their format if no step decodes them."""

    def sinks(self, topic: str) -> list[Node]:
        """Return the steps that name a topic or, if it is not a known output, those that compute their topics."""
        outputs = self._program.outputs
        sinks = [node for node in self._program.topology.nodes if node.kind == "to"]
        if topic in outputs:
            return [node for node in sinks if node.detail == repr(topic)]
        return [node for node in sinks if node.detail not in map(repr, outputs)]

    def encode_value(self, topic: str, value: Any) -> bytes | None:
        """Serialize a value for an input."""
        if value is None or isinstance(value, bytes):
            return value
        format = self.inputs[topic]
        if isinstance(format, SchemaFormat) and format.serde.model is None:
            return format.bound(topic).serialize(value)  # with the latest schema of the topic's subject
        return format.encode_one(value)

    def encode_key(self, topic: str, key: Any) -> bytes | None:
        """Serialize a key for an input."""
        if key is None or isinstance(key, bytes):
            return key
        format = self._input_keys.get(topic)
        if isinstance(format, SchemaFormat):
            with suppress(SerializationError, SchemaNotFoundError):
                return format.bound(topic).serialize(key)
            return written_key(key)
        name = "bytes" if format is None else format.name
        serialized = None if format is None else _serialized_key(format, key)
        data = written_key(key) if serialized is None else serialized
        if isinstance(key, str) and (
            serialized or name == "str" or (name == "bytes" and key[:1] not in '{["')
        ):
            self._sent_keys[name, data] = key
        else:
            with suppress(TypeError):  # only its own serde can encode this key
                self._sent_keys[name, data] = decoded(written_key(key))
        return data

    def decode(self, topic: str, records: list[Record]) -> list[tuple[Any, Any]]:
        """Return the keys and values of a topic's records."""
        sinks = self.sinks(topic)
        # Dead letters and late records have no sink, and keep the keys of the inputs.
        keys = [node.key_format for node in sinks] or [*self._input_keys.values()]
        values = [node.format for node in sinks]
        return [
            (_agreed(self._key, keys, record.key, record), _agreed(_value, values, record.value, record))
            for record in records
        ]

    def _key(self, format: Format, data: bytes, record: Record) -> Any:
        format = format.joined or format
        if format.is_computed and data[:2] in (NULL_KEY, NULL_KEY + b"@"):
            return None if data == NULL_KEY else decoded(data)
        if format.numbers is not None:  # a step has computed the key, so it is in plain form
            return data.decode() if isinstance(format.numbers.example, str) else decoded(data)
        is_of_timer = format.name == "str" and not format.merged and format not in self._source_keys
        if isinstance(format, ComputedKeys) or is_of_timer:
            return decoded(data)
        if self._has_windows and not format.is_text and (windowed := _WINDOWED.fullmatch(data)):
            with suppress(Exception):  # the key itself may end like a window
                return decoded(written_key(self._input_key(format, windowed[1], record)) + windowed[2])
        return self._input_key(format, data, record)

    def _input_key(self, format: Format, data: bytes, record: Record) -> Any:
        sent = self._sent_keys.get((format.name, data))
        return _value(format, data, record) if sent is None else sent


def _value(format: Format, data: bytes, record: Record) -> Any:
    if isinstance(format, SchemaFormat):
        return format.bound(record.topic).deserialize(data, record.headers)
    is_json = format.is_text and format.name != "str"
    return decoded(data) if is_json or format.name == "bytes" else format.decode_one(data)


def _agreed(
    decode: Callable[[Format, bytes, Record], Any],
    formats: Iterable[Format | None],
    data: bytes | None,
    record: Record,
) -> Any:
    """Decode data that has one of several formats. Guess if none of them reads it, or if they disagree."""
    if data is None:
        return None
    results = []
    for format in formats:
        with suppress(Exception):  # a custom serde may raise any error
            results.append(decoded(data) if format is None else decode(format, data, record))
    return results[0] if results and all(other == results[0] for other in results[1:]) else decoded(data)


def _serialized_key(format: Format, key: Any) -> bytes | None:
    """Serialize a key as a producer would, or return None if its plain form is to be written."""
    if isinstance(format, ComputedKeys) or format.is_text:
        return None
    if not format.is_binary:
        with suppress(Exception):  # a custom serde may raise any error
            read = format.decode_one(written_key(key))
            is_serialized_text = isinstance(key, str) and (
                not isinstance(read, str) or format.encode_one(read) == key.encode()
            )
            if read == key or is_serialized_text:
                return None
    serialize = resolve_serializer(format.codec, "key") or written_key
    try:
        return serialize(key)
    except SerializationError:  # a test may send a faulty key on purpose
        return None


def decoded(data: bytes | None) -> Any:
    """Decode stored bytes as JSON if possible, or else as UTF-8. Return other data unchanged."""
    if data is None:
        return None
    try:
        return msgspec.json.decode(data)
    except msgspec.DecodeError, UnicodeDecodeError:
        return string_or_bytes(data)
