"""Decode the keys and values of many records together, for consumers and `Topic.read`.

This reports no errors. If it returns None, the caller decodes each record, which gives the error and its offset.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from streamlog.client import serde
from streamlog.client.record_serdes import ByTopic, is_built_in
from streamlog.columns import Columns
from streamlog.record import Headers, Record

type Column = Sequence[bytes | None]


class BatchDecoder:
    """A key deserializer and a value deserializer, as they are given in a consumer's options."""

    def __init__(self, key: object, value: object) -> None:
        self._key = key
        self._value = value

    def columns(self, part: Columns) -> Columns | None:
        """Decode columns with all fields."""
        keys = part.keys or []
        values = part.values or []
        with suppress(Exception):
            if functions := self._functions(part.topic, values, part.headers or ()):
                return replace(part, keys=_decoded(functions[0], keys), values=_decoded(functions[1], values))
        return None

    def records(self, records: list[Record]) -> list[Record] | None:
        """Decode records of one topic."""
        values = [record.value for record in records]
        headers = [record.headers for record in records]
        with suppress(Exception):
            if functions := self._functions(records[0].topic, values, headers):
                key, value = functions
                return [
                    Record(
                        record.topic,
                        record.partition,
                        record.offset,
                        record.timestamp,
                        None if record.key is None else key(record.key),
                        None if record.value is None else value(record.value),
                        record.headers,
                    )
                    for record in records
                ]
        return None

    def _functions(self, topic: str, values: Column, headers: Sequence[Headers]) -> tuple[Any, Any] | None:
        key = _built_in(self._key, topic)
        value = _built_in(self._value, topic)
        if isinstance(value, serde.DeclaredSerde):
            value = value.for_batch(values, headers)
        return None if key is None or value is None else (key.deserialize, value.deserialize)


def _built_in(spec: object, topic: str) -> serde.Serde[Any] | None:
    """Return a topic's serde, unless it needs whole records or is custom. A custom one may depend on earlier calls."""
    codec = serde.named(spec.serdes.get(topic) if isinstance(spec, ByTopic) else spec, "deserializer")
    return codec if is_built_in(codec) else None


def _decoded(decode: Callable[[bytes], Any], column: Column) -> Any:
    # `map` would be as fast, but would take a StopIteration from `__post_init__` for the end of the column.
    if decode is serde.BYTES.deserialize:
        return column
    return [None if data is None else decode(data) for data in column]
