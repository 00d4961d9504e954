"""Convert the keys or values of a declared topic to Arrow arrays.

A class states neither the digits of a decimal nor whether a datetime has a zone. Both come from the records, so
all of them are observed before any is converted.
"""

from contextlib import suppress
from decimal import Decimal
from importlib import import_module
from itertools import chain
from typing import Any

from msgspec.structs import replace

from streamlog.client.arrow.shapes import applied, with_json_text
from streamlog.client.serde import Serde
from streamlog.columns import Columns
from streamlog.files.arrow_columns import parsed_array, timestamp_array
from streamlog.files.arrow_types import DECIMAL128_DIGITS, shape_type
from streamlog.files.column_types import types_of
from streamlog.files.described_columns import DescribedColumns
from streamlog.files.imported_rows import ImportedRows
from streamlog.values.described_values import UNDECODABLE, decoder_of
from streamlog.values.descriptions import Encoding
from streamlog.values.json_classes import check_json
from streamlog.values.numbers import digits_of
from streamlog.values.shapes import TypeShape, from_json
from streamlog.values.times import timestamp_of

type _Fields = list[tuple[Any, list[Any]]]
"""For each field, its array and the cells that decide its type, or else None and all its cells."""


class DeclaredColumn:
    """The conversion of the keys or the values in one export."""

    def __init__(self, arrow: Any, encoding: Encoding) -> None:
        self._arrow = arrow
        self._decode = decoder_of(encoding)
        shape = TypeShape("long") if encoding.format == "int64" else encoding.shape
        self._shape = shape.mapped(lambda part: TypeShape("local") if part.kind == "timestamp" else part)
        self.is_typed = shape.kind != "any"
        self.needs_records = self._shape.contains("decimal", "local")
        self._is_text = encoding.format == "text" and shape.kind in ("string", "uuid")
        self._columns = DescribedColumns(encoding, ignores_others=True)
        self._declared = self._shape.fields
        self._kept: dict[int, tuple[object, _Fields]] = {}
        """The observed batches by their `id`. Each entry holds its batch, so that the `id` stays unique."""
        self._errors = (*UNDECODABLE, OverflowError, arrow.ArrowException)

    def decoded(self, column: list[bytes | None]) -> list[Any]:
        """Return keys or values in JSON form."""
        return applied(self._decode, column)

    def observe(self, columns: list[list[bytes | None]], keeps_arrays: bool = False) -> None:
        """Widen the types for some batches. With `keeps_arrays`, `array` need not decode them again."""
        if not self.needs_records:
            return
        joined = list(chain.from_iterable(columns))
        with suppress(*self._errors):
            if len(joined) > 1 and (fields := self._fields(joined)):
                self._shape = _with_fitted_fields(self._shape, [cells for _, cells in fields])
                if keeps_arrays and _have_arrays(fields):
                    self._keep(columns, fields)
                return
        with suppress(*UNDECODABLE):
            self._shape = _fitted(self._shape, self.decoded(joined))
            return
        for data in joined if len(joined) > 1 else ():  # so that `array` reports the right record
            self.observe([[data]])

    def _keep(self, columns: list[list[bytes | None]], fields: _Fields) -> None:
        """Give each batch its slice of the arrays."""
        start = 0
        for column in columns:
            sliced = [(array.slice(start, len(column)), cells) for array, cells in fields]
            self._kept[id(column)] = column, sliced
            start += len(column)

    def check(self, data: bytes) -> None:
        """Raise one of `UNDECODABLE` if a value has another type."""
        _fitted(self._shape, values := self.decoded([data]))
        applied(from_json(self._shape), values)

    def array(self, column: list[bytes | None]) -> Any:
        """Convert observed keys or values. Raise one of `UNDECODABLE` if any has another type."""
        with suppress(*self._errors):
            if self._is_text:
                return self._arrow.array(column, self._arrow.binary()).cast(self._arrow.string())
            if fields := self._kept.pop(id(column))[1] if id(column) in self._kept else self._fields(column):
                return self._struct(column, fields)
        return self._converted(self._shape, self.decoded(column))

    def _fields(self, column: list[bytes | None]) -> _Fields:
        """Decode a batch field by field. The result is empty if a record is irregular."""
        cells = self._columns.read(column)
        return [self._field(field.shape, cells[field.name]) for field in self._declared] if cells else []

    def _field(self, shape: TypeShape, cells: list[Any]) -> tuple[Any, list[Any]]:
        arrow = self._arrow
        if shape.kind in ("boolean", "long", "double", "string", "uuid"):
            return arrow.array(cells, shape_type(arrow, shape)), []
        if shape.kind in ("decimal", "date", "local") and (first := next(filter(None, cells), None)):
            strings = arrow.array(cells, arrow.string())
            if shape.kind == "local":
                array = timestamp_array(arrow, strings, timestamp_of(first).tzinfo is not None)
            else:
                array = parsed_array(arrow, shape.kind, strings)
            if array is not None:
                return array, _widest(array, cells) if shape.kind == "decimal" else [first]
        return (None, cells) if shape.contains("decimal", "local") else (self._converted(shape, cells), [])

    def _struct(self, column: list[bytes | None], fields: _Fields) -> Any:
        """Give the fields of a batch their final types, and combine them."""
        arrow = self._arrow
        types = list(shape_type(self._arrow, self._shape, DECIMAL128_DIGITS))
        arrays = [
            self._converted(field.shape, cells) if array is None else _cast(array, final.type)
            for field, final, (array, cells) in zip(self._shape.fields, types, fields, strict=True)
        ]
        tombstones = None if all(column) else arrow.array([data is None for data in column])
        return arrow.StructArray.from_arrays(arrays, fields=types, mask=tombstones)

    def _converted(self, shape: TypeShape, values: list[Any]) -> Any:
        """Convert values in JSON form one by one. Decimals get the precision that their sums may need."""
        _fitted(shape, values)  # Arrow would truncate a fraction for an integer column
        values = applied(with_json_text(shape), applied(from_json(shape), values))
        try:
            return self._arrow.array(values, shape_type(self._arrow, shape, DECIMAL128_DIGITS))
        except (TypeError, OverflowError) as error:
            raise ValueError(str(error)) from None


def with_converted_imports(part: Columns, imported: ImportedRows) -> Columns:
    """Convert the rows that were imported before the declaration, which still have their column types."""
    if not (part.values and part.headers and any(part.headers)):
        return part
    values = [
        imported.converted(data, headers)[0] if types_of(headers) else data
        for data, headers in zip(part.values, part.headers, strict=True)
    ]
    return replace(part, values=values)


def with_converted_keys(part: Columns, codec: Serde[Any]) -> Columns:
    """Give the keys of a table that was imported before the declaration, such as `{"id":7}`, their declared form."""
    if max(filter(None, part.keys or ()), default=b"") < b"{":
        return part

    def converted(key: bytes | None) -> bytes | None:
        with suppress(ValueError):  # `DeclaredColumn` reports a key that cannot be read
            return codec.serialize(codec.deserialize(key)) if key and key.startswith(b"{") else key
        return key

    return replace(part, keys=list(map(converted, part.keys or ())))


def _fitted(shape: TypeShape, values: list[Any]) -> TypeShape:
    """Return a shape with the digits and zones that values in JSON form need. Raise ValueError for a misfit."""
    values = [value for value in values if value is not None]
    for example in dict(zip(map(type, values), values, strict=True)).values():
        check_json(example, shape)
    if shape.element is not None:
        items = [item for value in values for item in (value.values() if shape.kind == "map" else value)]
        return replace(shape, element=_fitted(shape.element, items))
    if shape.kind == "local" and any(timestamp_of(value).tzinfo for value in values):
        return TypeShape("timestamp")
    if shape.kind == "decimal":
        before, after = digits_of(map(Decimal, applied(from_json(shape), values)))
        scale = max(after, shape.scale or 0)
        return replace(
            shape, precision=max(before, (shape.precision or 0) - (shape.scale or 0)) + scale, scale=scale
        )
    return _with_fitted_fields(shape, [[value.get(field.name) for value in values] for field in shape.fields])


def _cast(array: Any, kind: Any) -> Any:
    return array if array.type == kind else array.cast(kind)  # even a cast that changes nothing is slow


def _have_arrays(fields: _Fields) -> bool:
    return all(array is not None for array, _ in fields)


def _with_fitted_fields(shape: TypeShape, columns: list[list[Any]]) -> TypeShape:
    pairs = zip(shape.fields, columns, strict=True)
    return replace(
        shape, fields=tuple(replace(field, shape=_fitted(field.shape, cells)) for field, cells in pairs)
    )


def _widest(decimals: Any, cells: list[Any]) -> list[Any]:
    """Return a few numbers that need as many digits as all the cells of an array of decimals."""
    least, greatest = import_module("pyarrow.compute").min_max(decimals).as_py().values()
    # 0 has a digit before the point, but 0.5 and 0.0 have none.
    return [least, greatest, *({"0", "-0"}.intersection(cells) if -1 < least <= greatest < 1 else ())]
