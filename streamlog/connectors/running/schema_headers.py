"""The headers in which `registered_records` describes a record's schemas to a sink. They are never stored."""

from __future__ import annotations

from functools import lru_cache
from typing import Final

import msgspec

from streamlog.files.column_types import NATIVE_HEADER
from streamlog.record import Record
from streamlog.values.keys import unquoted
from streamlog.values.shapes import TypeShape

VALUE_SCHEMA: Final = "streamlog.value-schema"
KEY_VERSIONS: Final = "streamlog.key-versions"
KEY_INTEGERS: Final = "streamlog.key-integers"
"""A JSON array of the key's fields that are integers in all versions. An empty name is the key itself."""
SCHEMA_HEADERS: Final = (VALUE_SCHEMA, KEY_VERSIONS, KEY_INTEGERS, NATIVE_HEADER)
"""The headers that describe types, and so never become columns."""


class ValueSchema(msgspec.Struct, frozen=True):
    """The columns of a value's schema."""

    shapes: dict[str, TypeShape]
    """The kind, precision and scale of each field."""
    may_have_decimals: bool
    omitted: tuple[str, ...] = ()
    """The optional JSON properties that this value lacks."""


class KeyVersions(msgspec.Struct, frozen=True):
    """One key in the versions of its schema."""

    spellings: list[str]
    """The key in each version that holds it exactly, oldest first, and then any other spellings."""
    added: list[str] = []
    """The fields that distinguish it from all keys of another version."""


@lru_cache(256)
def _value_schema(header: bytes) -> ValueSchema:
    return msgspec.json.decode(header, type=ValueSchema)


def value_schema(record: Record) -> ValueSchema | None:
    """Return the schema of a record's value, or None if it had none."""
    for name, content in record.headers:
        if name == VALUE_SCHEMA and content:
            return _value_schema(content)
    return None


def key_versions(record: Record) -> KeyVersions | None:
    """Return the versions of a record's key, or None if it has only one or a transform has replaced it."""
    for name, content in record.headers:
        if name == KEY_VERSIONS and content:
            found = msgspec.json.decode(content, type=KeyVersions)
            return found if record.key in map(str.encode, found.spellings) else None
    return None


def with_key_versions(record: Record, key: bytes, versions: KeyVersions) -> Record:
    """Replace a record's key with one of its spellings, and list the others in a header."""
    headers = [header for header in record.headers if header[0] != KEY_VERSIONS]
    headers.append((KEY_VERSIONS, msgspec.json.encode(versions)))
    return msgspec.structs.replace(record, key=key, headers=tuple(headers))


def key_spellings(record: Record) -> list[str]:
    """Return the strings under which a destination may hold a record's key, starting with the one to write.

    Invalid UTF-8 is escaped, so that binary keys remain distinct.
    """
    own = record.key.decode("utf-8", "backslashreplace")
    versions = key_versions(record) if record.headers else None
    if versions is None:
        return [own[1:-1], own] if own[:1] == '"' and unquoted(record.key) != record.key else [own]
    if own[:1] != '"':
        return list(dict.fromkeys([own, *versions.spellings]))
    return list(dict.fromkeys([*(unquoted(key.encode()).decode() for key in versions.spellings), own]))
