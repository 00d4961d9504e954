"""Decode the stored records of a topic in its declared formats, and compare their keys by value."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timezone
from decimal import Decimal
from itertools import repeat
from typing import TYPE_CHECKING, Any, Final

from streamlog.client import serde
from streamlog.client.batch_decoder import BatchDecoder
from streamlog.client.record_serdes import RecordSerializer, bound_deserializer, record_deserializer
from streamlog.errors import DeserializationError, SerializationError
from streamlog.files.column_types import HEADER, NATIVE_HEADER
from streamlog.files.imported_rows import IMPORT_HEADERS
from streamlog.record import Headers, Record
from streamlog.values.identity import identity

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.client.handles import Formats
    from streamlog.columns import Columns

_DECODING_HEADERS: Final = frozenset({"__key_schema_id", "__value_schema_id", HEADER, NATIVE_HEADER})


def records_in(part: Columns) -> list[Record]:
    """Convert columns with all fields to records."""
    fields: list[Any] = [part.offsets, part.timestamps, part.keys, part.values, part.headers]
    return list(map(Record, repeat(part.topic), repeat(part.partition), *fields))


class RecordDecoder:
    """The decoder of one topic. Thread-safe.

    Other writers may spell a key differently, such as a UUID in quotes or JSON with spaces. All spellings of a key
    have the same canonical key, which is normally the one that `Topic.write` stores.
    """

    def __init__(self, cluster: Cluster, topic: str, formats: Formats) -> None:
        self.topic, self.formats = topic, formats
        self.has_one_spelling = (
            formats.key is serde.STR or formats.key is serde.BYTES or formats.key is serde.INT64
        )
        self._serialize = RecordSerializer(formats.key, None, cluster, ("key", "value")).serialize
        self._batch = BatchDecoder(formats.key, formats.value)
        self._key_of = record_deserializer(bound_deserializer(formats.key, "key", cluster), "key")
        self._value_of = record_deserializer(bound_deserializer(formats.value, "value", cluster), "value")

    def decoded(self, record: Record, remedy: str) -> Record:
        """Decode one record, or raise a DeserializationError that ends with `remedy`, which may contain `{key}`."""
        try:
            key = record.key if self._key_of is None else self._key_of(record)
            value = record.value if self._value_of is None else self._value_of(record)
        except DeserializationError as error:
            raise DeserializationError(
                f"record {record.offset} of {record.topic}-{record.partition} cannot be read: {error}; "
                + remedy.format(key=record.key),
                topic=record.topic,
                partition=record.partition,
                offset=record.offset,
                next_offset=record.offset + 1,
                record=record,
            ) from error
        return Record(
            record.topic, record.partition, record.offset, record.timestamp, key, value, record.headers
        )

    def decoded_batch(self, part: Columns) -> list[Record] | None:
        """Decode a column at a time. Return None if each record must be decoded by itself."""
        return None if (decoded := self._batch.columns(part)) is None else records_in(decoded)

    def canonical_key(self, key: Any) -> bytes:
        """Return the canonical form of a key. Raise SerializationError unless it has the declared type."""
        data, _, headers = self._serialize(self.topic, key, None, None)
        if (canonical := self._canonical(serde.to_bytes(data, "key"), headers or ())) is None:
            message = f"{key!r:.80} cannot be a key of {self.topic!r}, whose keys are {self.formats.key.name}"
            raise SerializationError(message, topic=self.topic)
        return canonical

    def identify(self, record: Record) -> bytes:
        """Return the canonical key of a stored record, or its key as it is if that cannot be decoded."""
        return self._canonical(record.key, record.headers) or record.key

    def canonical_keys(self, part: Columns) -> Sequence[bytes | None]:
        """Return the canonical form of stored keys, with None for those that cannot be decoded."""
        keys = part.keys or []
        if self.has_one_spelling:
            return keys
        distinct = dict(zip(keys, part.headers or repeat(()), strict=False))
        canonical = {key: self._canonical(key, headers) for key, headers in distinct.items()}
        return list(map(canonical.__getitem__, keys))

    def _canonical(self, data: bytes | None, headers: Headers) -> bytes | None:
        if self.has_one_spelling or self._key_of is None:
            return data
        try:
            key = self._key_of(Record(self.topic, key=data, headers=headers))
            if isinstance(key, (Decimal, tuple)) and isinstance(self.formats.key, serde.TypedSerde):
                return identity(key)  # 1.5 equals 1.50, although they are serialized differently
            if isinstance(key, datetime) and key.tzinfo is not None:
                key = key.astimezone(timezone.utc)
            return serde.to_bytes(self._serialize(self.topic, key, None, None)[0], "key")
        except DeserializationError:
            return None
        except SerializationError:  # a custom serde need not accept what it returns
            return data


def decoding_headers(headers: Headers) -> Headers:
    """Return the headers that describe how a record is encoded."""
    return tuple(header for header in headers if header[0] in _DECODING_HEADERS)


def kept_headers(headers: Headers) -> Headers:
    """Return the decoding headers, or else the bare names of those that mark an imported row."""
    return decoding_headers(headers) or tuple((name, None) for name, _ in headers if name in IMPORT_HEADERS)
