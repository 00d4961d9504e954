"""Convert the records of a described topic to the form that the built-in sinks read.

A key becomes its text, and a value becomes JSON with the native header of `files.column_types`. `schema_headers`
has what these do not show. The conversion follows the user's transform, which gets the stored bytes, and it does
not decode a key or value that the transform has replaced.
"""

from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal
from functools import lru_cache
from itertools import filterfalse
from typing import Any, Final

import msgspec

from streamlog.connectors.running.schema_headers import (
    KEY_SCHEMA,
    VALUE_SCHEMA,
    KeySchema,
    KeyVersions,
    ValueSchema,
    with_key_schema,
    with_key_versions,
)
from streamlog.errors import DeserializationError
from streamlog.files.column_types import DECIMAL_STRING, SCHEMA_TYPES, native_headers, types_of
from streamlog.files.described_columns import CELL_TYPES, DescribedColumns
from streamlog.files.typed_columns import parsed_column
from streamlog.record import Headers, Record
from streamlog.values.described_values import UNDECODABLE, decoder_of, defaults_of, split_window
from streamlog.values.descriptions import EVENTS, Description, Encoding
from streamlog.values.json_classes import check_json
from streamlog.values.keys import NULL_KEY
from streamlog.values.numbers import DECODER, ENCODER, PRECISION_MAX
from streamlog.values.shapes import TypeShape, unexpected
from streamlog.values.times import date_of, timestamp_of

_TYPES: Final = {**SCHEMA_TYPES, "double": "double", "bytes": "binary"}
_KEY_TYPES: Final = {"long": "integer", "date": "date"}

_OPEN_KINDS: Final = ("any", "timestamp")
"""The kinds whose column type depends on the values. A class does not state whether a datetime has a zone."""
_OPAQUE: Final = Encoding("custom")


class DescribedRecords:
    """The conversion for one description."""

    def __init__(self, description: Description) -> None:
        self.description = description
        self._key, self._value = key, value = description.key or _OPAQUE, description.value or _OPAQUE
        self._decode_key = decoder_of(key)
        schema = _key_schema(description, key)
        self._key_headers = () if schema == KeySchema() else ((KEY_SCHEMA, msgspec.json.encode(schema)),)
        self._converts_keys = bool(self._key_headers) or key.format in ("json", "msgpack", "computed")
        self._is_plain_json = value.format == "json" and value.shape.kind == "any"
        self._has_defaults = defaults_of(value) is not None
        is_text = value.format == "text" and value.shape.kind in ("string", "any")
        is_ready = is_text or (self._is_plain_json and (description.kind is None or key.format == "row"))
        self._decode_value = None if is_ready else decoder_of(value)
        self._shapes = {field.name: field.shape for field in description.columns}
        # A generic or attrs class gives no column types, but its decimals must not be ordered as text.
        untyped = (
            field for field in value.shape.actual.fields if field.shape.kind != field.shape.actual.kind
        )
        self._decimal_headers = native_headers(
            {field.name: "decimal" for field in untyped if field.shape.actual.kind == "decimal"}
        )
        self._headers = lru_cache(256)(self._new_headers)
        self._columns = DescribedColumns(value)
        self._kinds = dict[str, str]()
        self._unchecked = self._shapes
        self.undeclared = set[str]()
        """The fields of converted values that their class lacks."""
        self.changes_records = (
            self._converts_keys or self._decode_value is not None or bool(self._decimal_headers)
        )

    def check_batch(self, records: list[Record]) -> None:
        """Check stored values column by column. Call this for each batch, before converting its records."""
        columns = self._columns.read([record.value for record in records if record.value is not None])
        self._kinds = {
            name: _regular_kind(columns[name], shape.kind) if columns else ""
            for name, shape in self._shapes.items()
        }
        self._unchecked = {name: shape for name, shape in self._shapes.items() if not self._kinds[name]}

    def converted(self, record: Record, given: Record, stored: Record) -> Record:
        """Convert the result of the transform, whose argument was `given`.

        Raises:
            DeserializationError: The record contradicts the topic's declaration.
        """
        if self._converts_keys and record.key is not None and record.key == given.key:
            record = self._checked("key", self._with_key, record)
        is_stored = record.value is not None and record.value == stored.value
        if self._decimal_headers and self._is_plain_json and is_stored and not types_of(record.headers):
            record = msgspec.structs.replace(record, headers=record.headers + self._decimal_headers)
        # A registered schema or a SQL declaration takes precedence, and has converted the value by now.
        if self._decode_value is None or record.value is None or given.value is not stored.value:
            return record
        if (self._is_plain_json or types_of(record.headers)) and record.value[:1] == b"{":
            if self._is_plain_json and self._has_defaults and record.value == stored.value:
                with suppress(*UNDECODABLE):  # a generic or attrs class has defaults, but no column types
                    return msgspec.structs.replace(
                        record, value=ENCODER.encode(self._decode_value(record.value))
                    )
            return record
        if record.value == stored.value:
            return self._checked("value", self._with_value, record)
        return self._with_remaining_types(record)

    def _checked(self, part: str, convert: Callable[[Record], Record], record: Record) -> Record:
        try:
            return convert(record)
        except UNDECODABLE as error:
            if not self.description.is_declared:  # the topic may have other writers
                return record
            raise DeserializationError(f"the {part} does not match the declared topic: {error}") from None

    def _with_key(self, record: Record) -> Record:
        key = plain = record.key if self._key.window_ms is None else split_window(record.key, self._key)[0]
        if plain == NULL_KEY and not self.description.is_declared:
            record = msgspec.structs.replace(record, headers=record.headers + self._key_headers)
            return with_key_schema(record, is_none=True) if self._key.format == "computed" else record
        if self._decode_key is not None:
            value = self._decode_key(plain)
            if self.description.is_declared:
                _checked_cell(value, self._key.shape)
            if isinstance(value, str):
                key = value.encode()
            elif self._key.format not in ("json", "row"):
                key = ENCODER.encode(value)
        key += record.key[len(plain) :]
        result = msgspec.structs.replace(record, key=key, headers=record.headers + self._key_headers)
        if key != record.key and plain[:1] == b'"' and self._key.format in ("json", "computed"):
            # An existing table or index may have the key in quotes.
            return with_key_versions(result, key, KeyVersions([key.decode(), record.key.decode()]))
        return result

    def _with_value(self, record: Record) -> Record:
        assert self._decode_value is not None
        value, kind = _checked_cell(self._decode_value(record.value), self._value.shape)
        if not isinstance(value, dict):
            return self._with_json(record, value, {"value": kind}, ())
        kinds = self._kinds.copy()
        for name, shape in self._unchecked.items():
            try:
                cell, kinds[name] = _checked_cell(value.get(name), shape)
            except ValueError as error:
                raise ValueError(f"field {name!r}: {error}") from None
            if cell is not None:
                value[name] = cell
        omitted = tuple(filterfalse(value.__contains__, kinds))
        if kinds and len(value) + len(omitted) > len(kinds):
            self.undeclared |= value.keys() - kinds.keys()
        return self._with_json(record, value, kinds, omitted)

    def _with_remaining_types(self, record: Record) -> Record:
        """Give their types to the declared fields that a transform has left in a value."""
        value = None
        kinds = {}
        with suppress(*UNDECODABLE):
            value = DECODER.decode(record.value)
        if not isinstance(value, dict):
            return record
        for name in filter(value.__contains__, self._shapes):
            with suppress(ValueError):
                value[name], kinds[name] = _checked_cell(value[name], self._shapes[name])
        return self._with_json(record, value, kinds, ()) if kinds else record

    def _with_json(
        self, record: Record, value: Any, kinds: dict[str, str], omitted: tuple[str, ...]
    ) -> Record:
        headers = record.headers + self._headers(tuple(kinds.items()), omitted)
        return msgspec.structs.replace(record, value=ENCODER.encode(value), headers=headers)

    def _new_headers(self, kinds: tuple[tuple[str, str], ...], omitted: tuple[str, ...]) -> Headers:
        shapes = {name: TypeShape(kind) for name, kind in kinds if kind != "any"}
        defaults: dict[str, dict[str, Any]] = {}
        if self._value.dataclass in self._value.members and self._value.tag in shapes:
            # The class of the rows from before the union.
            defaults[self._value.tag] = {"": self._value.dataclass}
        for member, shape in (self._value.members or {"": self._value.shape}).items():
            for field in shape.fields:
                if field.default is not None and field.name in shapes and field.shape.kind not in _OPEN_KINDS:
                    defaults.setdefault(field.name, {})[member] = field.default
        schema = ValueSchema(shapes, True, omitted, tuple(dict(kinds)), self._value.tag, defaults)
        types = native_headers({name: _TYPES.get(kind) for name, kind in kinds})
        return (*types, (VALUE_SCHEMA, msgspec.json.encode(schema)))


def _key_schema(description: Description, key: Encoding) -> KeySchema:
    kinds = {field.name: field.shape.kind for field in key.shape.fields}
    kinds[""] = "long" if key.format == "int64" else key.shape.kind
    is_typed = not description.key_columns  # an import has its key in the value too, with its type
    types = {name: _KEY_TYPES[kind] for name, kind in kinds.items() if kind in _KEY_TYPES}
    windowed = None if key.window_ms is None else key
    return KeySchema(
        types if is_typed and not windowed else {},
        description.kind == EVENTS,
        windowed,
        description.is_declared,
    )


def _regular_kind(cells: list[Any], kind: str) -> str:
    """Return the kind that `_checked_cell` gives all the cells without changing any, or else an empty string."""
    if kind in ("timestamp", "local"):
        kinds = ("timestamp", "local") if all(cells) else ()
        return next((kind for kind in kinds if parsed_column(_TYPES[kind], cells)), "")
    if kind == "decimal":
        return kind if all(cell is None or DECIMAL_STRING.fullmatch(cell) for cell in cells) else ""
    return kind if kind in CELL_TYPES and (kind != "date" or parsed_column(kind, cells)) else ""


def _checked_cell(cell: Any, shape: TypeShape) -> tuple[Any, str]:
    """Return decoded JSON as the native header expects it, and its kind. Raise ValueError if it has another type."""
    kind = shape.kind
    if cell is None or kind == "any":
        return cell, "any" if kind in _OPEN_KINDS else kind
    check_json(cell, shape)
    if kind in ("timestamp", "local"):
        return cell, "local" if timestamp_of(cell).tzinfo is None else "timestamp"
    if kind == "date":
        date_of(cell)
    if kind == "decimal":
        try:
            number = Decimal(cell)
        except ArithmeticError:
            raise unexpected("decimal", cell) from None
        return f"{number:f}" if abs(number.adjusted()) < PRECISION_MAX else cell, kind
    return cell, kind
