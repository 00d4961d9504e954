"""Compare an expected key or value with the bytes of a record."""

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any
lazy from collections.abc import Callable

import msgspec

from streamlog.client import serde
from streamlog.client.handles import Handle, formats_of
from streamlog.testing.records import deserialized
from streamlog.values.branches import without_tags
from streamlog.values.class_fields import has_fields
from streamlog.values.dataclass_unions import TAG, implied_tag
from streamlog.values.instances import fields_of_instance
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.schema_registry import Decoded
lazy from streamlog.record import Record
lazy from streamlog.schemas.classes import builder


class RegisteredData(bytes):
    """A key or value that was written with a registered schema. It is shown in decoded form."""

    decoded: Decoded

    def __repr__(self) -> str:
        return f"{self.decoded.value!r} ({self.decoded.schema.type})"


class DeclaredData(bytes):
    """A key or value of a declared topic. JSON is shown as stored, because decoding can hide fields."""

    value: Any
    codec: serde.Serde[Any]

    def __repr__(self) -> str:
        return repr(bytes(self) if self.is_json else self.value)

    @property
    def is_json(self) -> bool:
        return isinstance(self.codec, serde.TypedSerde) and self.codec.format == "json"

    def matches(self, wanted: Any) -> bool:
        """Return whether it decodes to the expected value, or a dict or list describes it."""
        is_plain = isinstance(wanted, dict) and has_fields(type(self.value))
        if is_plain and (tag := implied_tag(self.value, TAG)) is not None:
            fields = json.loads(self) if self.is_json else fields_of_instance(self.value)
            return _is_equal({TAG: tag, **wanted}, {TAG: tag, **fields})
        if not self.is_json:
            return _is_equal(wanted, fields_of_instance(self.value) if is_plain else self.value)
        stored = json.loads(self)
        if not has_fields(type(wanted)) or not has_fields(type(self.value)):
            return _is_equal(wanted, stored) or _is_equal(wanted, self.value)
        # The format may write more than the fields, such as the class name in a union.
        written = json.loads(self.codec.serialize(self.value) or b"null")
        if isinstance(stored, dict):
            stored = {name: value for name, value in stored.items() if (name, value) not in written.items()}
        return bool(wanted == self.value) and not _is_changed_by_parsing(self.value, stored)


def with_declared_data(cluster: Cluster, topic: str | Handle, records: list[Record]) -> list[Record]:
    """Replace the keys and values that a handle decodes with `DeclaredData`. Raises DeserializationError."""
    if (formats := formats_of(topic)) is None:
        return records

    def data_of(stored: bytes | None, value: Any, codec: serde.Serde[Any]) -> Any:
        if stored is None or codec is serde.BYTES:
            return stored
        data = DeclaredData(stored)
        data.value = value
        data.codec = codec
        return data

    return [
        msgspec.structs.replace(
            record,
            key=data_of(record.key, read.key, formats.key),
            value=data_of(record.value, read.value, formats.value),
        )
        for record, read in zip(records, deserialized(cluster, topic, records), strict=True)
    ]


def with_values(record: Record) -> Record:
    """Replace a record's `DeclaredData` with the decoded values."""
    key, value = (
        data.value if isinstance(data, DeclaredData) else data for data in (record.key, record.value)
    )
    return msgspec.structs.replace(record, key=key, value=value)


def with_decoded_data(cluster: Cluster, records: Sequence[Record]) -> list[Record]:
    """Replace the keys and values that have a registered schema with `RegisteredData`."""

    def data_of(record: Record, part: str) -> Any:
        decoded = cluster.schemas.decode(record, key=part == "key")
        if decoded is None:
            return getattr(record, part)
        data = RegisteredData(getattr(record, part))
        data.decoded = decoded
        return data

    return [
        msgspec.structs.replace(record, key=data_of(record, "key"), value=data_of(record, "value"))
        for record in records
    ]


def data_matches(wanted: Any, data: Any) -> bool:
    """Return whether a key or value matches the expected one, as defined by `assert_records`."""
    if isinstance(data, DeclaredData):
        return bool(wanted == data) or data.matches(wanted)
    if isinstance(wanted, str):
        return wanted.encode() == data or (isinstance(data, RegisteredData) and wanted in _meanings(data))
    if wanted is None or isinstance(wanted, (bytes, bytearray, memoryview)) or not isinstance(data, bytes):
        return bool(wanted == data)
    if wanted == data:
        return True
    return any(_is_equal(wanted, value) for value in _meanings(data)) and _can_decode(type(wanted), data)


def _can_decode(cls: type, data: bytes) -> bool:
    """Return false if a class rejects plain JSON. The comparison is more lenient, for example with a strict model."""
    if isinstance(data, RegisteredData) or not has_fields(cls):
        return True
    try:
        _json_decoder(cls)(data)
    except ValueError, msgspec.DecodeError:
        return False
    return True


def _meanings(data: bytes) -> Iterator[Any]:
    """Yield the values that data can be decoded to."""
    if isinstance(data, RegisteredData):
        yield data.decoded.value
        data = without_tags(data.decoded.json) if data.decoded.schema.type == "AVRO" else data.decoded.json
    try:
        yield json.loads(data)
    except ValueError:
        with suppress(ValueError):
            yield data.decode()


def _is_equal(wanted: Any, value: Any) -> bool:
    if type(wanted).__module__ != "builtins" and wanted == value:  # it may have its own comparison
        return True
    if isinstance(wanted, dict) and isinstance(value, dict):
        return wanted.keys() == value.keys() and all(_is_equal(wanted[name], value[name]) for name in value)
    if isinstance(wanted, list) and isinstance(value, list):
        return len(wanted) == len(value) and all(map(_is_equal, wanted, value))
    if wanted == value:
        return {type(wanted), type(value)} not in ({bool, int}, {bool, float})  # `true` is not 1 in JSON
    return type(wanted).__module__ != "builtins" and _is_equal_instance(wanted, value)


def _is_equal_instance(wanted: Any, value: Any) -> bool:
    """Return whether a plain value is a form of a date, a decimal, a dataclass, a pydantic model or the like."""
    cls: Any = type(wanted)
    if hasattr(wanted, "model_dump") and _is_readable_dump(wanted, value):
        return True
    try:
        if not has_fields(cls):
            return bool(wanted == msgspec.convert(value, cls))
        if getattr(cls, "__parameters__", ()) and _is_equal(fields_of_instance(wanted), value):
            return True  # a generic class does not know the types to decode its fields to
        is_equal = fields_of_instance(wanted) == fields_of_instance(_builder(cls)(value))
        return is_equal and not _is_changed_by_parsing(wanted, value)
    except ValueError, TypeError, LookupError, AttributeError, msgspec.ValidationError:
        return False


def _is_readable_dump(wanted: Any, value: Any) -> bool:
    """Return whether a pydantic model writes this value and reads it back. It can write names that it ignores."""
    with suppress(ValueError, TypeError):
        dumps = [wanted.model_dump(mode="json", by_alias=flag, warnings=False) for flag in (False, True)]
        if value in dumps:
            written = wanted.model_dump_json(by_alias=value == dumps[1], round_trip=True, warnings=False)
            decoded = type(wanted).model_validate_json(written)
            return decoded.model_dump(mode="json", warnings=False) in dumps
    return False


def _is_changed_by_parsing(parsed: Any, value: Any) -> bool:
    """Return whether parsing `value` has dropped an unknown field, or has read a string as a number."""
    if isinstance(value, list) and isinstance(parsed, (list, tuple)):
        return any(map(_is_changed_by_parsing, parsed, value))
    if isinstance(value, dict) and has_fields(type(parsed)):
        fields = {**getattr(parsed, "__dict__", {}), **fields_of_instance(parsed)}
        names = [name for name in value if not _is_tag(parsed, name, value[name])]
        return any(name not in fields or _is_changed_by_parsing(fields[name], value[name]) for name in names)
    return isinstance(value, str) and type(parsed) in (int, float, bool)


def _is_tag(parsed: Any, name: str, stored: Any) -> bool:
    """Return whether a stored field names the class of an object, as a union writes it."""
    return (name, stored) == (TAG, type(parsed).__name__) or implied_tag(parsed, name) == stored is not None


@lru_cache(128)
def _builder(cls: Any) -> Callable[[Any], Any]:
    return builder(cls)


@lru_cache(128)
def _json_decoder(cls: Any) -> Callable[[bytes], Any]:
    return serde.json(cls).deserialize
