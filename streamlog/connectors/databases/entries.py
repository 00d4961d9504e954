"""Parse records into the row changes that they describe."""

from contextlib import suppress
from typing import Any, Final

import msgspec

from streamlog.connectors.databases.column_values import NUMBER, as_integer
from streamlog.connectors.databases.postgres_changes import NEW_KEY, TABLE, TRUNCATED
from streamlog.connectors.running.schema_headers import (
    SCHEMA_HEADERS,
    key_schema,
    key_spellings,
    key_versions,
    value_schema,
)
from streamlog.files.change_headers import is_change
from streamlog.files.column_types import ColumnTypes, types_of
from streamlog.files.json_numbers import LOSSLESS, quote_non_finite
from streamlog.files.source_tables import UNAVAILABLE
from streamlog.record import Record
from streamlog.values.numbers import DECODER

KEY: Final = "key"
"""The column for the record key."""
ALTERNATE_KEY: Final = "_key"
"""The column for the record key if the value has a different field named `key`, or a view's grouping columns."""
ORIGIN: Final = ("_partition", "_offset", "_timestamp")
"""The columns that identify the record from which a row came."""

_TRUNCATION: Final = ("__op", TRUNCATED)

Fields = dict[str, Any]


class RowEntry(msgspec.Struct, gc=False):
    """The row change that a record describes."""

    record: Record
    fields: Fields | None
    """The values by column name, or `None` for a delete or truncation."""
    key: Fields | str | None
    """The primary key, as values by column name or as a string."""
    table: str | None
    """The table named in the record key."""
    cells: Fields | None = None
    """For a CSV row with column types, the original strings from which `fields` was converted."""

    @property
    def typed_fields(self) -> Fields:
        """The fields whose types come from a header, as keys."""
        types = types_of(self.record.headers)
        if (schema := value_schema(self.record)) and schema.described:
            return dict.fromkeys(schema.described)
        if not self.cells and not schema and (types or is_change(self.record.headers)):
            return self.fields or {}  # the header of an imported row omits its strings
        return self.cells or (types.types if types else {})

    def key_in(self, columns: list[str]) -> Fields | str | None:
        """Return the key in the version of its schema that has exactly these fields, or else as it is."""
        if isinstance(self.key, dict) and self.record.headers and self.key.keys() != set(columns):
            return next((key for key in self.all_keys() if key.keys() == set(columns)), self.key)
        return self.key

    def all_keys(self) -> list[Fields]:
        """Return a key that has fields in each version of its schema that holds it, newest first."""
        versions = key_versions(self.record)
        if versions is None or self.table is not None:
            return [self.key] if isinstance(self.key, dict) else []
        return [DECODER.decode(spelling) for spelling in reversed(versions.spellings)]

    def key_type(self, column: str) -> str:
        """Return the kind that the key's schema gives this key column. A transform may have replaced the key."""
        name, value = (column, self.key.get(column)) if isinstance(self.key, dict) else ("", self.key)
        schema = key_schema(self.record)
        kind = "text" if schema.has_group_columns else schema.types.get(name, "text")
        is_text = kind == "integer" and type(as_integer(value)) is not int and not self.is_none_group
        return "text" if is_text else kind

    @property
    def is_none_group(self) -> bool:
        """Whether the entry is an application's group of None, whose key is NULL."""
        return isinstance(self.key, str) and self.key[:4] == r"\xff" and key_schema(self.record).is_none

    @property
    def is_event(self) -> bool:
        """Whether the entry has a key, but its topic's description says that it replaces no other."""
        return self.fields is not None and key_schema(self.record).is_of_event

    @property
    def truncates(self) -> bool:
        """Whether the entry truncates the table. An empty string is a valid key and deletes only one row."""
        return self.fields is None and self.key in (None, {})

    @property
    def is_partial(self) -> bool:
        """Whether change data capture could not recover some values. A later record then replaces the row."""
        return UNAVAILABLE in dict(self.record.headers)

    @property
    def new_key(self) -> Fields | None:
        """For the tombstone that an update of the primary key produces, the key that replaces it."""
        return _object(dict(self.record.headers).get(NEW_KEY) or b"", DECODER)


def fields_of(record: Record, decoder: Any) -> Fields:
    """Return a record's columns: the fields of a JSON object, or else its headers and its value as text."""
    fields = _object(record.value or b"", decoder)
    if fields is not None:
        return fields
    text = _decoded(record.value)
    if text and "{" in text and (fields := _object(quote_non_finite(text.encode()), decoder)) is not None:
        return fields
    headers = {name: _decoded(content) for name, content in record.headers if name not in SCHEMA_HEADERS}
    if record.value and (schema := value_schema(record)) and (schema.described or record.value[:1] == b'"'):
        with suppress(msgspec.DecodeError):  # a transform may have replaced the JSON
            return {**headers, "value": (decoder if decoder is DECODER else LOSSLESS).decode(record.value)}
    return {**headers, "value": text}


def hides_key(fields: Fields, key: str | None) -> bool:
    """Return whether the fields include one named `key` that differs from the record key."""
    return key is not None and KEY in fields and str(fields[KEY]) != key


def is_captured(record: Record) -> bool:
    """Return whether a record comes from change data capture."""
    return {"__op", "__schema"} <= dict(record.headers).keys()


def entry_of(record: Record) -> RowEntry:
    """Parse a record into an `RowEntry`."""
    key: Fields | str | None = None if record.key is None else key_spellings(record)[0]
    table = None
    if key and "{" in key and (fields := _object(record.key or b"", DECODER)) is not None:
        if isinstance(fields.get(TABLE), str):
            table = fields.pop(TABLE)
        key = fields
    if record.value is None and (record.key is not None or _TRUNCATION in record.headers):
        return RowEntry(record, None, key, table)
    fields = fields_of(record, DECODER)
    if record.headers and (types := types_of(record.headers)):
        if not types.is_native:
            return RowEntry(record, types.convert(dict(fields)), key, table, fields)
        for name, kind in types.types.items():
            if kind == "decimal" and name in fields:
                fields[name] = native_decimal(name, types, fields[name])
    return RowEntry(record, fields, key, table)


def native_decimal(name: str, types: ColumnTypes, cell: Any) -> Any:
    """Convert a cell of a native decimal column if it is ambiguous without its type, as "1.250" is."""
    return types.converters[name](cell) if type(cell) is str and not NUMBER.fullmatch(cell) else cell


def _decoded(content: bytes | None) -> str | None:
    return None if content is None else content.decode("utf-8", "backslashreplace")


def _object(content: bytes, decoder: Any) -> Fields | None:
    if content[:1] != b"{" and not content.lstrip().startswith(b"{"):
        return None
    try:
        fields: Fields = decoder.decode(content)
    except msgspec.DecodeError, UnicodeDecodeError:
        return None
    return fields
