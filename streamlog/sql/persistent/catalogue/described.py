"""Map the stored description of a topic to SQL's columns, key layouts and decoders."""

from collections.abc import Callable, Container, Iterable, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from streamlog.columns import Columns
from streamlog.files.typed_columns import BatchTypes
from streamlog.sql.formats.column_decoders import Report, from_json, ignore_losses
from streamlog.sql.formats.shape_types import type_of_shape
from streamlog.sql.formats.value_formats import JsonValues, UnwrappedValues, ValueDecoder
from streamlog.sql.functions.types import STRING, TEMPORAL, UNKNOWN, SqlType
from streamlog.sql.persistent.catalogue.keys import EITHER, KeyLayout
from streamlog.sql.typedefs import Column
from streamlog.values.described_values import BINARY_FORMATS, UNDECODABLE, completion, decoder_of, readable
from streamlog.values.descriptions import Description, Encoding
from streamlog.values.shapes import ANY, TypeShape, to_json
lazy from streamlog.files.described_columns import CELL_TYPES, DescribedColumns
lazy from streamlog.sql.formats.typed_json import FieldReader, is_supported, typed_reader
lazy from streamlog.values.equal_keys import key_identities

_KEY_FORMATS: Final = {
    "text": "PLAIN",
    "int64": "KAFKA",
    "json": "JSON",
    "msgpack": "JSON",
    "computed": EITHER,
}


class Reading(msgspec.Struct, frozen=True):
    """The way in which a query reads a described topic. A persistent query stores it, because its state depends on it."""

    description: Description
    is_table: bool = False
    """Whether only the latest record of each key is a row."""
    is_lookup: bool = False
    """Whether a stream looks up the rows of this table, so that a later change to them changes no result."""

    @property
    def has_current_rows(self) -> bool:
        """Whether it is a table whose changes update all results, as they would those of a pull query."""
        return self.is_table and not self.is_lookup

    def _type(self, shape: TypeShape) -> SqlType:
        type = type_of_shape(shape)
        # Without a description these were strings, and existing queries may still use them as such.
        was_string = not self.description.is_declared and type.name in (*TEMPORAL, "DECIMAL", "BYTES")
        return replace(type, is_from_text=was_string)

    @property
    def key_type(self) -> SqlType:
        """The type of the pseudo-column `key`."""
        key = self.description.key
        if key is None or key.format not in _KEY_FORMATS or key.window_ms is not None:
            return UNKNOWN
        type = type_of_shape(key.shape)
        if self.description.is_declared:
            return type
        # Existing queries compare the key with strings. The key of an imported row stays one.
        is_typed = (type.is_number or type.name in TEMPORAL) and not self.description.key_columns
        return replace(type, is_from_text=True) if is_typed else UNKNOWN

    def key_layout(self) -> KeyLayout | None:
        """Return the layout that decodes the pseudo-column `key`, or None if its text is its value."""
        key, type = self.description.key, self.key_type
        if key is None or key.format not in _KEY_FORMATS or key.window_ms is not None:
            return None
        type = STRING if type == UNKNOWN else replace(type, is_from_text=False)
        declared = key if self.is_table and self.description.is_declared and key_identities(key) else None
        if key.format == "text" and type == STRING and declared is None:
            return None
        return KeyLayout((("key", type),), _KEY_FORMATS[key.format], declared=declared)

    @property
    def key_format(self) -> str | None:
        return None if self.description.key is None else self.description.key.format

    @property
    def has_plain_rows(self) -> bool:
        """Whether the values are JSON whose columns must be inferred, as those of an import are."""
        value = self.description.value
        is_untyped = (
            value is not None and value.shape.kind == "any" and replace(value, shape=ANY) == Encoding("json")
        )
        return is_untyped and self.key_format != "schema"

    @property
    def has_structured_values(self) -> bool:
        """Whether the values are JSON or can be converted to it, as opposed to text or bytes."""
        value = self.description.value
        return value is not None and value.format in ("json", *BINARY_FORMATS)

    @property
    def has_binary_values(self) -> bool:
        """Whether `as_json` converts the values."""
        return self.description.value is not None and self.description.value.format in BINARY_FORMATS

    def as_json(self, part: Columns) -> Columns:
        """Convert the keys and values that SQL's decoders cannot read to JSON."""
        key, value = self.description.key, self.description.value
        if part.keys and self.key_format == "msgpack":
            part = replace(part, keys=_rewritten(part.keys, range(len(part)), decoder_of(key)))
        if part.values and self.has_binary_values:
            part = replace(part, values=_rewritten(part.values, range(len(part)), decoder_of(value)))
        return part

    def describes(self, values: ValueDecoder) -> bool:
        """Return whether a result of `values` has no inferred columns."""
        typed = values.described.columns if isinstance(values, ClassValues) else {}
        return self.description.value is not None and len(typed) == len(values.columns)

    def values(self, inferred: ValueDecoder) -> ValueDecoder:
        """Return the decoder of the values. Fields that only the records have keep their inferred types."""
        encoding = self.description.value
        if encoding is None or not self.has_structured_values:
            return inferred
        others = inferred if isinstance(inferred, JsonValues) else JsonValues({})
        if columns := {field.name: self._type(field.shape) for field in encoding.shape.fields}:
            typed = {
                name: type for name, type in columns.items() if type != UNKNOWN or name not in others.columns
            }
            order = (
                [*columns, *others.columns] if self.description.is_declared else [*others.columns, *columns]
            )
            return ClassValues(encoding, typed, others, order)
        if encoding.shape.actual.fields and completion(encoding.shape) and others.columns:
            # The columns of a generic or attrs class are inferred, but its defaults still apply.
            fields = encoding.shape.actual.fields
            added = {field.name: UNKNOWN for field in fields if field.name not in others.columns}
            return ClassValues(encoding, added, others, [*others.columns, *added])
        return others if others.columns else ScalarValues(self._type(encoding.shape))


def _rewritten(
    column: list[bytes | None], rows: Iterable[int], decode: Callable[[bytes], Any] | None
) -> list[bytes | None]:
    """Decode some items of a column and write them as JSON. Those that fail stay, for the decoder to report."""
    assert decode is not None
    column = list(column)
    for row in rows:
        if (data := column[row]) is not None:
            with suppress(*UNDECODABLE):
                column[row] = to_json(decode(data))
    return column


class ScalarValues(ValueDecoder):
    """A decoder for JSON values that have no fields, such as counts."""

    def __init__(self, type: SqlType) -> None:
        super().__init__()
        self.entire_type, self._decoder = type, UnwrappedValues({"value": type})

    def entire(self, values: list[bytes | None], report: Report) -> Column:
        return self._decoder.read(Columns("", 0, range(len(values)), values=values), ["value"], report)[0]


class BinaryValues(ValueDecoder):
    """A decoder for the results of a query whose topic was declared with a binary format."""

    def __init__(self, of_json: ValueDecoder, encoding: Encoding) -> None:
        super().__init__(of_json.columns)
        self._of_json, self._encoding, self.is_result = of_json, encoding, of_json.is_result

    def read(self, part: Columns, names: Sequence[str], report: Report) -> list[Column]:
        values = [readable(value, self._encoding) for value in part.values or ()]
        return self._of_json.read(replace(part, values=values), names, report)


def _one_pass_reader(
    columns: dict[str, SqlType], names: Sequence[str]
) -> tuple[FieldReader | None, Container[str]]:
    """Return the C extension's reader, which needs every field, and the fields that it leaves as strings."""
    strings = {name: STRING for name in names if not is_supported([name], columns)}
    return typed_reader(names, columns | strings), strings


class ClassValues(JsonValues):
    """A decoder for the JSON of a class. A record that lacks a field has its default, as the class would read it."""

    def __init__(
        self, encoding: Encoding, columns: dict[str, SqlType], others: JsonValues, order: list[str]
    ) -> None:
        super().__init__({name: columns.get(name) or others.columns[name] for name in order})
        self.described, self._others = JsonValues(columns, True, others.has_cell_types), others
        self._decode = decoder_of(replace(encoding, format="json"))
        fields = [
            field for shape in (encoding.shape.actual, *encoding.members.values()) for field in shape.fields
        ]
        self._with_default = {
            field.name for field in fields if field.default is not None or field.aliases
        } | {encoding.tag}
        self._with_nested_defaults = {field.name for field in fields if completion(field.shape)}
        self._batch_decoder = cache(partial(DescribedColumns, replace(encoding, format="json")))
        self._one_pass_reader = cache(partial(_one_pass_reader, self.columns))
        self._scalars = {field.name for field in encoding.shape.fields if field.shape.kind in CELL_TYPES}
        if len({field.name.upper() for field in encoding.shape.fields}) < len(encoding.shape.fields):
            self._scalars.clear()  # a missing field may be read from the one in another letter case

    def uses_cell_types(self, name: str) -> bool:
        return (self.described if name in self.described.columns else self._others).uses_cell_types(name)

    def read(self, part: Columns, names: Sequence[str], report: Report) -> list[Column]:
        if (regular := self._regular_columns(part, names, report)) is not None:
            return regular
        described = [name for name in names if name in self.described.columns]
        others = [name for name in names if name not in self.described.columns]
        if rows := self._incomplete_rows(part, list(names)):
            part = replace(part, values=_rewritten(part.values or [], rows, self._decode))
        block: dict[str, Column] = {}
        for decoder, some in (self.described, described), (self._others, others):
            if some:
                block |= zip(some, decoder.read(part, some, report), strict=True)
        return [block[name] for name in names]

    def regular_reader(self, names: Sequence[str]) -> FieldReader | None:
        return typed_reader(names, self.columns) if self._are_scalars(names) else None

    def _are_scalars(self, names: Sequence[str]) -> bool:
        return self._scalars.issuperset(names) and self._with_nested_defaults.isdisjoint(names)

    def _regular_columns(self, part: Columns, names: Sequence[str], report: Report) -> list[Column] | None:
        """Decode scalar fields in one pass, or return None if a record is irregular or was imported."""
        if not self._are_scalars(names) or (part.headers and any(BatchTypes(part.headers))):
            return None
        read, strings = self._one_pass_reader(tuple(names))
        if read is not None and (typed := read(part.values or [])) is not None:
            return [
                self._converted(name, column, from_json, report) if name in strings else column
                for name, column in zip(names, typed, strict=True)
            ]
        if (cells := self._batch_decoder(tuple(names)).read(part.values or [])) is None:
            return None
        return [self._converted(name, cells[name], from_json, report) for name in names]

    def _incomplete_rows(self, part: Columns, names: list[str]) -> Sequence[int]:
        """Return the records that may lack a field with a default in these columns."""
        if not self._with_nested_defaults.isdisjoint(names):
            return range(len(part))
        names = [name for name in names if name in self._with_default]
        if not names:
            return ()
        columns = JsonValues(dict.fromkeys(names, UNKNOWN)).read(part, names, ignore_losses)
        return [row for row, cells in enumerate(zip(*columns, strict=True)) if None in cells]
