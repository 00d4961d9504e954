"""The headers in which `registered_records` and `described_records` give types to a sink. They are never stored."""

import re
from collections.abc import Iterable
from datetime import timedelta
from functools import lru_cache
from typing import Any, Final

import msgspec

from streamlog.client.reading.view_rows import WINDOW
from streamlog.dates import datetime
from streamlog.files.column_types import NATIVE_HEADER
from streamlog.record import Record
from streamlog.values.described_values import split_window
from streamlog.values.descriptions import Encoding
from streamlog.values.keys import NULL_KEY, unquoted
from streamlog.values.shapes import TypeShape
from streamlog.values.times import EPOCH

VALUE_SCHEMA: Final = "streamlog.value-schema"
KEY_VERSIONS: Final = "streamlog.key-versions"
KEY_SCHEMA: Final = "streamlog.key-schema"
DELETED_GROUP: Final = "streamlog.deleted-group"
"""The header in which a view's tombstone has its grouping columns, as a JSON object."""
OPERATION: Final = "_op"
"""The field that marks each change in the history of a table, and the header of a record that has been given it."""
SCHEMA_HEADERS: Final = (VALUE_SCHEMA, KEY_VERSIONS, KEY_SCHEMA, NATIVE_HEADER, DELETED_GROUP)
"""The headers that describe types, and so never become columns."""
"""The columns for the window of a key."""
_BINARY: Final = re.compile("[\x00-\x08\x0e-\x1a\udc80-\udcff]")
"""Matches invalid UTF-8, and the control characters that are neither whitespace nor separators."""


class ValueSchema(msgspec.Struct, frozen=True):
    """The columns of a value's schema."""

    shapes: dict[str, TypeShape]
    """The kind, precision and scale of each field."""
    may_have_decimals: bool
    omitted: tuple[str, ...] = ()
    """The optional JSON properties that this value lacks."""
    described: tuple[str, ...] = ()
    """The columns that come from the topic's description. `shapes` lacks those whose type is still open."""
    tag: str = ""
    """The field that names the class in a union."""
    defaults: dict[str, dict[str, Any]] = {}
    """The default of each described field, by the class's tag. Without a union, that tag is empty."""


class KeySchema(msgspec.Struct, frozen=True):
    """The type and the meaning of a key."""

    types: dict[str, str] = {}
    """The column type of each field that is an integer or a date. An empty name is the key itself."""
    is_of_event: bool = False
    """Whether the record is an event, and so does not replace the earlier ones with its key."""
    windowed: Encoding | None = None
    """The key's encoding, if it ends with a window."""
    is_declared: bool = False
    """Whether it comes from `declare_topic`."""
    is_described: bool = True
    """Whether this comes from the topic's description, and not from a registered schema."""
    is_none: bool = False
    """Whether the key is that of an application's group of None."""
    has_group_columns: bool = False
    """Whether the record is a view's row whose value has been given the columns of its key."""

    def window(self, key: bytes, fields: Iterable[str]) -> dict[str, datetime]:
        """Return the `WINDOW` columns of a key, if it has a window, except those that the value has as fields."""
        if self.windowed is None:
            return {}
        _, *bounds = split_window(key, self.windowed)
        taken = set(map(str.lower, fields))
        return {
            name: EPOCH + timedelta(milliseconds=ms)
            for name, ms in zip(WINDOW, bounds, strict=True)
            if name not in taken
        }


PLAIN_KEYS: Final = KeySchema(is_described=False)


class KeyVersions(msgspec.Struct, frozen=True):
    """One key in the versions of its schema."""

    spellings: list[str]
    """The key in each version that holds it exactly, oldest first, and then any other spellings."""
    added: list[str] = []
    """The fields that distinguish it from all keys of another version."""
    canonical: str = ""
    """The first spelling with times in UTC and without trailing zeros, if its schema does not fix those."""


@lru_cache(256)
def _value_schema(header: bytes) -> ValueSchema:
    return msgspec.json.decode(header, type=ValueSchema)


def value_schema(record: Record) -> ValueSchema | None:
    """Return the schema of a record's value, or None if it had none."""
    for name, content in record.headers:
        if name == VALUE_SCHEMA and content:
            return _value_schema(content)
    return None


@lru_cache(256)
def _key_schema(header: bytes) -> KeySchema:
    return msgspec.json.decode(header, type=KeySchema)


def key_schema(record: Record) -> KeySchema:
    """Return the schema of a record's key, or `PLAIN_KEYS` if it has none."""
    schema = PLAIN_KEYS
    for name, content in record.headers:
        if name == KEY_SCHEMA and content:  # registered types come before the topic's description
            found = _key_schema(content)
            schema = msgspec.structs.replace(found, types=schema.types) if schema.types else found
    return schema


def with_key_schema(record: Record, **changes: Any) -> Record:
    """Return a record whose key's schema has other attributes."""
    schema = msgspec.json.encode(msgspec.structs.replace(key_schema(record), **changes))
    headers = [header for header in record.headers if header[0] != KEY_SCHEMA]
    return msgspec.structs.replace(record, headers=(*headers, (KEY_SCHEMA, schema)))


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


def plain_key(record: Record, is_canonical: bool) -> bytes:
    """Return a record's key without quotes, in the oldest version of its schema that holds it."""
    versions = key_versions(record) if record.headers else None
    if versions is None:
        return unquoted(record.key)
    return unquoted(((is_canonical and versions.canonical) or versions.spellings[0]).encode())


def has_binary_key(record: Record) -> bool:
    """Return whether a record's key is not text. The NULL group of a view counts as text, also with a window."""
    if not isinstance(record.key, bytes) or record.key[:2] in (NULL_KEY, NULL_KEY + b"@"):
        return False
    return bool(_BINARY.search(record.key.decode(errors="surrogateescape"))) and not key_versions(record)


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
