"""Describe the decimals and durations that an application writes to an undeclared topic, which JSON has as strings.

Only the results show which fields of a dict have those types. SQL, sinks and later applications read the description,
and order such fields by their values.
"""

from collections.abc import Callable
from datetime import timedelta
from decimal import Decimal
from itertools import chain
from types import NoneType
from typing import Any, Final

import msgspec

from streamlog.client.declarations.descriptions import declarations_of, describe, description_of
from streamlog.client.services.sql_exports import CATALOGUE
from streamlog.streams.rows.batch import types_in
from streamlog.streams.rows.expressions import ColumnFunction
from streamlog.streams.rows.topology import SourceNode, upstream_of
from streamlog.streams.rows.typedefs import TextType
from streamlog.values.class_fields import has_fields
from streamlog.values.descriptions import Description, Encoding
from streamlog.values.foreign_types import encode_hook
from streamlog.values.shapes import ANY, Field, TypeShape
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.sql.persistent.catalogue.text_types import text_types
lazy from streamlog.streams.rows.topology import Node

_PLAIN: Final = frozenset({NoneType, bool, int, float, str, bytes})
_DECIMAL: Final = TypeShape("decimal")
_FIELDS_MAX: Final = 200
"""Dicts with more names than this are maps, whose names are data and must not fill the description."""
_TYPES: Final = {"decimal": Decimal, "duration": timedelta}


class OutputFields:
    """The description of one output, which grows as the results show more fields."""

    def __init__(self, cluster: Callable[[], Cluster], topic: str) -> None:
        self._cluster, self._topic = cluster, topic
        self._described: set[Field | TypeShape] = set()

    def note(self, values: list[Any]) -> None:
        """Store the types of some results before they are written, if they have new ones."""
        if (shape := _shape_of(values, levels=8)) is None:
            return
        if shape.kind == "record":
            shape = TypeShape(
                "record", fields=tuple(Field(field.name, _column(field.shape)) for field in shape.fields)
            )
        else:
            shape = _column(shape)
        if len(self._described) < _FIELDS_MAX and not self._described.issuperset(
            parts := shape.fields or [shape]
        ):
            cluster = self._cluster()
            if self._topic not in cluster.topics:  # `to(function)` creates it when the batch is written.
                return
            if not declarations_of(cluster, self._topic):
                describe(cluster, self._topic, Description(value=Encoding("json", shape)))
            self._described.update(parts)


def _column(shape: TypeShape) -> TypeShape:
    """Return the shape of a column. A nested value stays untyped, because only some of its fields are known."""
    return TypeShape("decimal" if shape == _DECIMAL else "any", written=shape)


def _shape_of(values: list[Any], levels: int) -> TypeShape | None:
    """Return the decimals and durations among some values as a shape without their other parts, if they have any."""
    kinds = types_in(values)
    if kinds <= _PLAIN or not levels:
        return None
    present = [value for value in values if value is not None] if NoneType in kinds else values
    kinds = kinds - {NoneType}
    if kinds <= {Decimal, int, float} or kinds == {timedelta}:
        return _DECIMAL if Decimal in kinds else TypeShape("duration")
    if kinds <= {list, tuple}:
        element = _shape_of(list(chain.from_iterable(present)), levels - 1)
        return element and TypeShape("array", element)
    if kinds != {dict}:
        if not all(kind is dict or has_fields(kind) for kind in kinds):
            return None
        present = msgspec.to_builtins(present, builtin_types=(Decimal, timedelta), enc_hook=encode_hook)
        return _shape_of(present, levels - 1)
    cells = list(chain.from_iterable(map(dict.values, present)))
    if types_in(cells) <= _PLAIN:
        return None
    names = list(present[0])
    columns: dict[Any, list[Any]]
    # All dicts have the same fields in one order.
    if list(chain.from_iterable(present)) == names * len(present):
        columns = {name: cells[at :: len(names)] for at, name in enumerate(names)}
    else:
        names = list(dict.fromkeys(chain.from_iterable(present)))
        columns = {name: [row.get(name) for row in present] for name in names if len(names) <= _FIELDS_MAX}
    shapes = {name: _shape_of(column, levels - 1) for name, column in columns.items() if type(name) is str}
    fields = tuple(Field(name, shape) for name, shape in shapes.items() if shape)
    return TypeShape("record", fields=fields) if fields else None


def _text_type(shape: TypeShape) -> TextType | None:
    """Return the types of the decimals and durations within a described value, if it has any."""
    shape = shape.actual
    parts: dict[str | None, TypeShape] = {field.name: field.shape for field in shape.fields}
    parts |= {} if shape.element is None else {None: shape.element}
    nested = {name: found for name, part in parts.items() if (found := _text_type(part))}
    return nested or _TYPES.get(shape.kind)


def read_described_fields(cluster: Cluster, nodes: list[Node], *, uses_catalogue: bool) -> None:
    """Let the expressions that compute with or order the fields of untyped JSON get their described types.

    With `uses_catalogue`, the fields that a topic's description lacks get the types of their SQL columns.
    """
    for source in nodes:
        format = source.format if isinstance(source, SourceNode) else None
        if format is None or source.topic is None or format.name != "json":
            continue
        description = description_of(cluster, source.topic, waits=False) or Description()
        encoding = description.value
        fields = (ANY if encoding is None else encoding.shape).actual.fields
        types: dict[Any, TextType] = {
            field.name: found for field in fields if (found := _text_type(field.shape))
        }
        computed = set() if description.is_declared else set(types)
        if uses_catalogue and CATALOGUE in cluster.topics:
            described = {field.name for field in fields}
            columns, is_result = text_types(cluster, source.topic)
            computed |= columns.keys() if is_result else set()
            types |= {name: type for name, type in columns.items() if name not in described}
        for node in nodes if types else ():
            for column in node.functions if source in upstream_of([node]) else ():
                if isinstance(column, ColumnFunction):
                    ordered = column.sorted_by or column
                    # An expression such as `col.price == "0.00"` takes its only field for text.
                    if not (ordered.has_string_constants and ordered.path):
                        ordered.text_types = ordered.text_types | types
                        ordered.computed_fields |= computed
