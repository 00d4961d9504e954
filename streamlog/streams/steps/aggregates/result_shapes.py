"""The types of an aggregation's results, as far as they follow from the class of its input."""

from typing import Final

from streamlog.client.declared_formats import encoding_of
from streamlog.streams.rows.expressions import ColumnFunction, Expression, fields_in
from streamlog.values.descriptions import Encoding
from streamlog.values.shapes import ANY, Field, TypeShape
lazy from streamlog.streams.rows.formats import Format
lazy from streamlog.streams.steps.aggregates.base import Aggregate
lazy from streamlog.streams.steps.aggregates.composite import Aggregates

_COUNTS: Final = ("count", "count_distinct")
_SUMS: Final = ("sum_", "average")
_CHOICES: Final = ("min_", "max_", "first", "last")


def result_encoding(aggregates: Aggregates, input_format: Format | None) -> Encoding | None:
    """Describe the results as a sink writes them by default, or return None if they may not be JSON."""
    row = ANY if input_format is None else encoding_of(input_format.codec).shape
    shapes = [_shape(part, row) for part in aggregates.parts]
    if not aggregates.is_single:
        return Encoding("json", TypeShape("record", fields=tuple(map(Field, aggregates.names, shapes))))
    is_json = aggregates.parts[0].name in _SUMS or shapes[0].kind not in ("any", "string", "bytes")
    return Encoding("json", shapes[0]) if is_json else None


def key_shape(key: ColumnFunction, input_format: Format | None) -> TypeShape:
    """Return the type of a grouping key that is an integer or date field. Other keys are read as their text."""
    if input_format is None or not isinstance(key.given, Expression):
        return ANY
    names, is_path = fields_in(key.given)
    shape = _field(encoding_of(input_format.codec).shape, names)
    return shape if is_path and shape.kind in ("long", "date") else ANY


def _shape(part: Aggregate, row: TypeShape) -> TypeShape:
    if part.name in _COUNTS:
        return TypeShape("long")
    if part.argument is None or not isinstance(part.argument.given, Expression):
        return ANY
    names, is_path = fields_in(part.argument.given)
    shapes = [_field(row, names)] if is_path else [_field(row, (name,)) for name in names]
    if part.name in _SUMS:  # JSON shows the type of any other number
        return TypeShape("decimal") if any(shape.kind == "decimal" for shape in shapes) else ANY
    return shapes[0] if is_path and part.name in _CHOICES else ANY


def _field(shape: TypeShape, path: tuple[str, ...]) -> TypeShape:
    for name in path:
        shape = next((field.shape for field in shape.fields if field.name == name), ANY)
    return shape
