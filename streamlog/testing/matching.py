"""Compare an expected key or value with the bytes of a record."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, Any

import msgspec

if TYPE_CHECKING:
    from collections.abc import Callable

    from streamlog.client.cluster.cluster import Cluster
    from streamlog.client.schema_registry import Decoded
    from streamlog.record import Record


class RegisteredData(bytes):
    """A key or value that was written with a registered schema. It is shown in decoded form."""

    decoded: Decoded

    def __repr__(self) -> str:
        return f"{self.decoded.value!r} ({self.decoded.schema.type})"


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
    if isinstance(wanted, str):
        return wanted.encode() == data or (isinstance(data, RegisteredData) and wanted in _meanings(data))
    if wanted is None or isinstance(wanted, (bytes, bytearray, memoryview)) or not isinstance(data, bytes):
        return bool(wanted == data)
    return bool(wanted == data) or any(_is_equal(wanted, value) for value in _meanings(data))


def _meanings(data: bytes) -> Iterator[Any]:
    """Yield the values that data can be decoded to."""
    if isinstance(data, RegisteredData):
        yield data.decoded.value
        data = data.decoded.json
    try:
        yield json.loads(data)
    except ValueError:
        with suppress(ValueError):
            yield data.decode()


def _is_equal(wanted: Any, value: Any) -> bool:
    if wanted == value:
        return True
    if isinstance(wanted, dict) and isinstance(value, dict):
        return wanted.keys() == value.keys() and all(_is_equal(wanted[name], value[name]) for name in value)
    if isinstance(wanted, list) and isinstance(value, list):
        return len(wanted) == len(value) and all(map(_is_equal, wanted, value))
    return type(wanted).__module__ != "builtins" and _is_equal_instance(wanted, value)


def _is_equal_instance(wanted: Any, value: Any) -> bool:
    """Return whether a plain value decodes to an equal dataclass, pydantic model or Struct."""
    from streamlog.schemas.instances import fields_of_instance, has_fields

    cls: Any = type(wanted)
    if not has_fields(cls):
        return False
    if hasattr(
        wanted, "model_dump"
    ):  # pydantic writes the names of fields, but may accept only their aliases
        with suppress(ValueError):
            if wanted.model_dump(mode="json", warnings=False) == value:
                return True
    build = _builder(cls)
    try:
        return fields_of_instance(wanted) == fields_of_instance(build(value))
    except (ValueError, TypeError, LookupError, AttributeError, msgspec.ValidationError):
        return False


@lru_cache(128)
def _builder(cls: Any) -> Callable[[Any], Any]:
    from streamlog.schemas.classes import builder

    return builder(cls)
