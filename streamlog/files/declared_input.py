"""Convert JSON and CSV input to the formats and types of a declared topic, for `produce` and for sources."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final

import msgspec

from streamlog.dates import datetime
from streamlog.errors import ConnectorError
from streamlog.files.column_types import SCHEMA_TYPES, TEXT_KINDS, converter, types_of
from streamlog.files.json_paths import fields_of
from streamlog.files.json_records import BadLine
from streamlog.record import Headers
from streamlog.values.accepted_types import alternatives
from streamlog.values.described_values import UNDECODABLE, from_text, readable
from streamlog.values.descriptions import Encoding
from streamlog.values.fitting import EXPORT_COLUMNS, Fitted, RowFitter, letters_of
from streamlog.values.keys import value_of
from streamlog.values.shapes import Misfit, TypeShape, to_json

_decode_exactly: Final = msgspec.json.Decoder(float_hook=Decimal).decode


class DeclaredInput:
    """The conversion of input to the keys or the values of one declared topic."""

    def __init__(
        self,
        topic: str,
        encoding: Encoding,
        declarations: Iterable[Encoding | None],
        *,
        is_key: bool = False,
        has_cells: bool = False,
        is_reader: bool = False,
    ) -> None:
        """Prepare the conversion. `encoding` is the merged `declarations`; see `RowFitter` for the rest.

        `is_reader` means that the rows are already stored, so that they need only be readable.
        """
        self._topic = topic
        self._encoding = encoding
        self._is_key = is_key
        self._has_cells = has_cells
        self._declarations = [declaration for declaration in declarations if declaration]
        self._fitter = RowFitter(
            topic, self._declarations, is_key=is_key, has_cells=has_cells, is_stored=is_reader
        )
        self._kinds = {field.name: field.shape.kind for field in encoding.shape.fields}
        self.kind_of = lru_cache(4096)(self._declared_kind)

    def fit(self, data: bytes, headers: Headers = ()) -> Fitted:
        """Return input as the topic's class reads it. Raise ValueError if it cannot be converted without loss."""
        if not self._fitter.is_typed:
            return Fitted(self.unchecked(data, headers))
        try:
            value = self._decoded(data, headers)
        except (*UNDECODABLE, ArithmeticError) as error:
            part = "key" if self._is_key else "value"
            raise Misfit(f"topic {self._topic!r} cannot hold this {part}: {data[:60]!r}: {error}") from None
        try:
            fitted = self._fitter.fit(value)
        except Misfit:
            if not isinstance(value, dict) or "" not in value.values():
                raise
            # SQLite's `.import` and many converters save an empty cell as an empty string.
            nulls = [name for name, cell in value.items() if cell == "" and self._takes_no_text(name)]
            fitted = self._fitter.fit(value | dict.fromkeys(nulls))
        is_document = self._encoding.format == "json" and not (self._is_key or self._has_cells)
        if is_document and fitted.data != data and fitted.data == to_json(value):
            return Fitted(data, fitted.doubt)  # a document that fits keeps its spacing and escapes
        return fitted

    def check_header(self, path: str, data: bytes | None, keys: Iterable[str]) -> None:
        """Apply `check_columns` to the newest class. `keys` are the columns that form the record's key."""
        if not self._declarations:
            return
        types = self._declarations[-1].types
        record, *others = alternatives(types[0], types)
        if record.has_validator or any(other.kind != "null" for other in others):
            return  # a validator may rename columns, and the classes of a union read different ones
        optional = {field.name: field.aliases for field in record.fields if not field.is_required}
        names = (name for field in record.fields for name in (field.name, *field.aliases))
        check_columns(path, data, f"topic {self._topic!r}", optional, (*keys, *record.computed, *names))

    def unchecked(self, data: bytes, headers: Headers = ()) -> bytes:
        """Return input in the declared format, whether or not the class can read it. Raises `BadLine`."""
        encoding = self._encoding
        if self._has_cells and (encoding.shape.fields or encoding.format == "msgpack"):
            data = _without_empty_cells(self._typed(msgspec.json.decode(data), headers), encoding.shape)
        try:
            return from_text(data, encoding, is_key=self._is_key)
        except ValueError as error:
            raise BadLine(str(error)) from None

    def _decoded(self, data: bytes, headers: Headers) -> Any:
        if self._encoding.format == "text":
            return data.decode()
        if self._encoding.format != "json" and not data.decode("latin-1").isprintable():
            data = readable(data, self._encoding) or data  # a transform may have written the binary format
        if self._is_key:
            return value_of(data)
        row = _decode_exactly(data)
        return self._typed(row, headers) if self._has_cells and self._encoding.shape.kind == "record" else row

    def _typed(self, row: Any, headers: Headers) -> dict[str, Any]:
        """Parse the cells of a row in the file's spelling of numbers and dates."""
        if not isinstance(row, dict):
            raise BadLine("it is not an object")
        types = types_of(headers)
        inferred = types.specs if types else {}
        for name, cell in row.items():
            kind = self.kind_of(name)
            # The file has no type for a column whose cells are all empty, and takes 0 and 1 for integers.
            spec = "boolean" if kind == "boolean" else inferred.get(name) or SCHEMA_TYPES.get(kind)
            row[name] = _typed_cell(cell, spec, kind)
            if kind == "timestamp" and isinstance(row[name], datetime) and row[name].tzinfo:
                with suppress(msgspec.ValidationError):  # the column's type has converted the offset to UTC
                    row[name] = msgspec.convert(cell, datetime)
        return row

    def _takes_no_text(self, column: str) -> bool:
        accepted = self._fitter.kinds_at([self._field_name(column)])
        return bool(accepted) and accepted.isdisjoint(("string", "bytes", "any"))

    def _field_name(self, column: str) -> str:
        """Return the name of the field that a column fills, whose case or punctuation may differ."""
        similar = (name for name in self._kinds if letters_of(name) == letters_of(column))
        return column if column in self._kinds else next(similar, column)

    def _declared_kind(self, column: str) -> str:
        name = self._field_name(column)
        kind = self._kinds.get(name, "any")
        accepted = self._fitter.kinds_at([name])
        return accepted.pop() if kind == "any" and len(accepted) == 1 else kind


def check_columns(
    path: str, data: bytes | None, reader: str, fields: Mapping[str, Iterable[str]], known: Iterable[str]
) -> None:
    """Raise `ConnectorError` if a file lacks a field, and has an unused column that may be meant for it.

    Args:
        path: The file.
        data: One of its rows, as JSON.
        reader: The topic, stream or table that declares the fields.
        fields: The fields that a row can lack without an error, each with its aliases.
        known: The names of all columns that are read.
    """
    try:
        columns = fields_of(data or b"")
    except UNDECODABLE:
        return
    used = set(map(letters_of, (*known, *EXPORT_COLUMNS)))
    unused = [name for name in columns if letters_of(name) not in used]
    present = set(map(letters_of, columns))
    omitted = [
        name for name, aliases in fields.items() if present.isdisjoint(map(letters_of, (name, *aliases)))
    ]
    if omitted and unused:
        raise ConnectorError(
            f"{path} has no column for the field {' or '.join(map(repr, omitted)):.200} of {reader}, "
            f"and no field reads its column {' or '.join(map(repr, unused)):.200}. Name the columns of a CSV file "
            "with --columns (columns=), or leave the unused ones out with --exclude (exclude=)",
            is_mistake=True,
        )


def typed_cells(row: dict[str, Any], specs: Mapping[str, str], shape: TypeShape) -> bytes:
    """Convert the cells of a CSV row to JSON for a registered schema."""
    kinds = {field.name: field.shape.kind for field in shape.fields}
    typed = {name: _typed_cell(cell, specs.get(name), kinds.get(name)) for name, cell in row.items()}
    return _without_empty_cells(typed, shape)


def _typed_cell(cell: Any, spec: str | None, kind: str | None) -> Any:
    """Convert a cell to its inferred type, unless the kind of its field needs its text or digits."""
    if spec is None or kind in TEXT_KINDS:
        return cell
    return converter(spec.replace("double", "decimal") if kind == "decimal" else spec)(cell)


def _without_empty_cells(row: dict[str, Any], shape: TypeShape) -> bytes:
    """Encode a row. An empty cell leaves a field its default, since the field may not accept null."""
    defaults = {field.name for field in shape.fields if field.default is not None}
    return to_json({name: cell for name, cell in row.items() if cell is not None or name not in defaults})
