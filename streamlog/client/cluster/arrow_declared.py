"""Convert the keys or values of a declared topic to Arrow arrays.

A class states neither the digits of a decimal nor whether a datetime has a zone. Both come from the records, so
all of them are observed before any is converted.
"""

from __future__ import annotations

from contextlib import suppress
from decimal import Decimal
from typing import Any, Final

from msgspec.structs import replace

from streamlog.client.cluster.arrow_shapes import applied, arrow_type, with_json_text
from streamlog.columns import Columns
from streamlog.files.column_types import types_of
from streamlog.files.imported_rows import ImportedRows
from streamlog.values.described_values import UNDECODABLE, decoder_of
from streamlog.values.descriptions import Encoding
from streamlog.values.json_classes import check_json
from streamlog.values.numbers import digits_of
from streamlog.values.shapes import TypeShape, from_json
from streamlog.values.times import timestamp_of

_DECIMAL128_DIGITS: Final = 38


class DeclaredColumn:
    """The conversion of the keys or the values in one export."""

    def __init__(self, arrow: Any, encoding: Encoding) -> None:
        self._arrow, self._decode = arrow, decoder_of(encoding)
        shape = TypeShape("long") if encoding.format == "int64" else encoding.shape
        self._shape = shape.mapped(lambda part: TypeShape("local") if part.kind == "timestamp" else part)
        self.is_typed = shape.kind != "any"
        self.needs_records = self._shape.contains("decimal", "local")

    def decoded(self, column: list[bytes | None]) -> list[Any]:
        """Return keys or values in JSON form."""
        return applied(self._decode, column)

    def observe(self, column: list[bytes | None]) -> None:
        """Widen the types for these keys or values."""
        if self.needs_records:
            with suppress(*UNDECODABLE):
                self._shape = _fitted(self._shape, self.decoded(column))
                return
            for data in column if len(column) > 1 else ():  # so that `array` reports the right record
                self.observe([data])

    def check(self, data: bytes) -> None:
        """Raise one of `UNDECODABLE` if a value has another type."""
        _fitted(self._shape, values := self.decoded([data]))
        applied(from_json(self._shape), values)

    def array(self, column: list[bytes | None]) -> Any:
        """Convert observed keys or values. Raise one of `UNDECODABLE` if any has another type."""
        values = self.decoded(column)
        _fitted(self._shape, values)  # Arrow would truncate a fraction for an integer column
        values = applied(with_json_text(self._shape), applied(from_json(self._shape), values))
        try:
            return self._arrow.array(values, arrow_type(self._arrow, self._shape.mapped(_with_spare_digits)))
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
    fields = [
        replace(field, shape=_fitted(field.shape, [value.get(field.name) for value in values]))
        for field in shape.fields
    ]
    return replace(shape, fields=tuple(fields))


def _with_spare_digits(shape: TypeShape) -> TypeShape:
    """Give a decimal the precision that its sums may need."""
    if shape.kind != "decimal":
        return shape
    return replace(shape, precision=max(shape.precision or 0, _DECIMAL128_DIGITS))
