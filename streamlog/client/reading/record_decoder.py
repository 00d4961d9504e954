"""Decode the stored records of a topic in its declared formats, and compare their keys by value."""

from collections.abc import Callable, Collection, Hashable, Sequence
from datetime import UTC
from decimal import Decimal
from itertools import repeat
from operator import attrgetter
from typing import Any, Final, NamedTuple
from uuid import UUID

from streamlog.client.reading.key_forms import ALL_EXACT, INTEGER_KEYS, UUID_KEYS, KeyForms
from streamlog.dates import datetime
from streamlog.errors import DeserializationError, SerializationError
from streamlog.record import Headers, Record
from streamlog.runtime.nonblocking import check_may_block
from streamlog.values.inexact_parts import inexact_parts
lazy from streamlog.client import serde
lazy from streamlog.client.batch_decoder import BatchDecoder
lazy from streamlog.client.declared_formats import encoding_of
lazy from streamlog.client.handles import Formats
lazy from streamlog.client.reading.latest import selected, selected_records
lazy from streamlog.client.record_serdes import (
    RecordSerializer,
    bound_deserializer,
    is_built_in,
    record_deserializer,
)
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.columns import Columns
lazy from streamlog.values.descriptions import Encoding
lazy from streamlog.values.equal_keys import Identities, as_stored, json_identities, key_identities
lazy from streamlog.values.identity import identity

_SEARCHED_KEYS_MAX: Final = 4
"""The number of keys up to which a search for each is faster than hashing all the keys of a batch."""


class Spelling(NamedTuple):
    """A reader's rule for which stored keys are equal. Rules with equal names must give equal results."""

    name: Hashable
    canonical_keys: "Callable[[Columns], Sequence[bytes | None]]"
    """Returns the same bytes for equal keys, and None for unreadable ones."""
    identify: Callable[[Record], bytes]
    """Returns the canonical key of one record, or its stored key if that is unreadable."""
    forms: KeyForms | None = None
    """The forms in which an index has the spellings of a key, or None if this rule cannot use an index."""

    def select(self, part: Columns, keys: Collection[bytes | None]) -> Columns:
        """Return the records that have one of some distinct canonical keys."""
        canonical = self.canonical_keys(part)
        if len(keys) > _SEARCHED_KEYS_MAX:
            return selected_records(part, list(map(keys.__contains__, canonical)))
        return selected(part, sorted(index for key in keys for index in _indexes_of(key, canonical)))


AS_STORED: Final[Spelling] = Spelling("bytes", lambda part: part.keys or [], attrgetter("key"), ALL_EXACT)
"""The rule that keys are equal only if their bytes are."""


def records_in(part: Columns) -> list[Record]:
    """Convert columns with all fields to records."""
    fields: list[Any] = [part.offsets, part.timestamps, part.keys, part.values, part.headers]
    return list(map(Record, repeat(part.topic), repeat(part.partition), *fields))


def key_forms_of(codec: serde.Serde[Any]) -> KeyForms | None:
    """Return the forms in which an index has the keys of a declared type, or None if they can have any."""
    if codec is serde.STR or codec is serde.BYTES or codec is serde.INT64:
        return ALL_EXACT
    if isinstance(codec, serde.TypedSerde) and codec.format == "text":
        return {int: INTEGER_KEYS, UUID: UUID_KEYS}.get(codec.of_type)
    return None


class RecordDecoder:
    """The decoder of one topic. Thread-safe.

    Other writers may spell a key differently, such as a UUID in quotes or JSON with spaces. All spellings of a key
    have the same canonical key, which is normally the one that `Topic.write` stores.
    """

    def __init__(self, cluster: ClusterClients, topic: str, formats: Formats) -> None:
        self.topic = topic
        self.formats = formats
        codec = formats.key
        self._has_one_spelling = key_forms_of(codec) is ALL_EXACT
        self._serialize = RecordSerializer(formats.key, None, cluster, ("key", "value")).serialize
        self.may_block = not (is_built_in(formats.key) and is_built_in(formats.value))
        """Whether a serde is custom or uses the schema registry."""
        is_int = isinstance(codec, serde.TypedSerde) and codec.format == "text" and codec.of_type is int
        self._plain_class = str if codec is serde.STR else int if is_int else None
        """The class of the keys whose canonical form is their text."""
        self._identities = _inexact_identities(codec)
        self._batch = BatchDecoder(formats.key, formats.value)
        self._key_of = record_deserializer(bound_deserializer(formats.key, "key", cluster), "key")
        self._value_of = record_deserializer(bound_deserializer(formats.value, "value", cluster), "value")

    @property
    def spelling(self) -> Spelling:
        """The rule by which the declared type compares stored keys."""
        if self._has_one_spelling:
            return AS_STORED
        codec = self.formats.key
        name = codec.name, getattr(codec, "of_type", None) or codec.deserialize
        return Spelling(name, self._canonical_keys, self.identify, key_forms_of(codec))

    def decoded(self, record: Record, remedy: str) -> Record:
        """Decode one record, or raise a DeserializationError that ends with `remedy`, which may contain `{key}`."""
        try:
            key = record.key if self._key_of is None else self._key_of(record)
            value = record.value if self._value_of is None else self._value_of(record)
        except DeserializationError as error:
            raise _unreadable(record, error, remedy) from error
        return Record(
            record.topic, record.partition, record.offset, record.timestamp, key, value, record.headers
        )

    def value_of(self, record: Record, remedy: str) -> Any:
        """Like `decoded`, but return only the value. The key must be known to be readable."""
        try:
            return record.value if self._value_of is None else self._value_of(record)
        except DeserializationError as error:
            raise _unreadable(record, error, remedy) from error

    def decoded_batch(self, part: Columns) -> list[Record] | None:
        """Decode a column at a time. Return None if each record must be decoded by itself."""
        return None if (decoded := self._batch.columns(part)) is None else records_in(decoded)

    def decoded_records(self, records: list[Record]) -> list[Record] | None:
        """Like `decoded_batch`, for at least one record."""
        return self._batch.records(records)

    def canonical_key(self, key: Any) -> bytes:
        """Return the canonical form of a key. Raise SerializationError unless it has the declared type."""
        if type(key) is self._plain_class:
            try:
                return str(key).encode()
            except ValueError:
                pass  # the serializer explains it
        data, _, headers = self._serialize(self.topic, key, None, None)
        if (canonical := self._canonical(serde.to_bytes(data, "key"), headers or ())) is None:
            message = f"{key!r:.80} cannot be a key of {self.topic!r}, whose keys are {self.formats.key.name}"
            raise SerializationError(message, topic=self.topic)
        return canonical

    def identify(self, record: Record) -> bytes:
        """Return the canonical key of a stored record, or its key as it is if that cannot be decoded."""
        return self._canonical(record.key, record.headers) or record.key

    def _canonical_keys(self, part: Columns) -> Sequence[bytes | None]:
        """Return the canonical form of stored keys, with None for those that cannot be decoded."""
        keys = part.keys or []
        distinct = dict(zip(keys, part.headers or repeat(()), strict=False))
        canonical = {key: self._canonical(key, headers) for key, headers in distinct.items()}
        return list(map(canonical.__getitem__, keys))

    def _canonical(self, data: bytes | None, headers: Headers) -> bytes | None:
        if self._has_one_spelling or self._key_of is None:
            return data
        if (
            self._plain_class is int
            and data
            and data.isdigit()
            and len(data) < 19
            and not data.startswith(b"0")
        ):
            return data  # the usual integer key, which needs no decoding
        if self.may_block:
            check_may_block()
        try:
            key = self._key_of(Record(self.topic, key=data, headers=headers))
            is_typed = isinstance(self.formats.key, serde.TypedSerde)
            if is_typed and isinstance(key, (Decimal, tuple)) and self._identities is None:
                return identity(key)  # 1.5 equals 1.50, although they are serialized differently
            if isinstance(key, datetime) and key.tzinfo is not None:
                key = key.astimezone(UTC)
            written = serde.to_bytes(self._serialize(self.topic, key, None, None)[0], "key")
            return written if self._identities is None else self._identities([written])[0]
        except DeserializationError:
            return None
        except SerializationError:  # a custom serde need not accept what it returns
            return data


class _DescribedKeyDecoder(RecordDecoder):
    """A decoder that returns bytes, but compares keys by the type in a table's description, as compaction does."""

    def __init__(self, cluster: ClusterClients, topic: str, formats: Formats, key: Encoding) -> None:
        super().__init__(cluster, topic, formats)
        self._name = "described", str(key), key.inexact_parts
        self._identities_of = key_identities(key) or as_stored

    @property
    def spelling(self) -> Spelling:
        return Spelling(self._name, lambda part: self._identities_of(part.keys or []), self.identify)

    def _canonical(self, data: bytes | None, headers: Headers) -> bytes | None:
        return self._identities_of([data])[0]


def undeclared_decoder(
    cluster: ClusterClients, topic: str, formats: Formats, key: Encoding | None
) -> RecordDecoder:
    """Return the decoder for the lookups of a handle without types. `key` is the table's declared key, if any."""
    if key is None or key_identities(key) is None:
        return RecordDecoder(cluster, topic, formats)
    return _DescribedKeyDecoder(cluster, topic, formats, key)


def _inexact_identities(codec: serde.Serde[Any]) -> Identities | None:
    """Return the comparison that SQL and compaction use, if the keys contain decimals, timestamps or floats."""
    encoding = encoding_of(codec)
    parts = inexact_parts([encoding.types]) if encoding.format == "json" else ()
    return json_identities(parts) if parts else None


def _unreadable(record: Record, error: DeserializationError, remedy: str) -> DeserializationError:
    return DeserializationError(
        f"record {record.offset} of {record.topic}-{record.partition} cannot be read: {error}; "
        + remedy.format(key=record.key),
        topic=record.topic,
        partition=record.partition,
        offset=record.offset,
        next_offset=record.offset + 1,
        record=record,
    )


def _indexes_of(key: bytes | None, keys: Sequence[bytes | None]) -> list[int]:
    """Return the positions of a key. `index` passes over the other keys several times faster than a loop does."""
    indexes: list[int] = []
    while True:
        try:
            indexes.append(keys.index(key, indexes[-1] + 1 if indexes else 0))
        except ValueError:
            return indexes
