"""Convert between SQL types and the shapes of schemas and classes."""

from typing import Final

from streamlog.sql.functions.types import DURATION, UNKNOWN, UUID, SqlType
from streamlog.values.shapes import Field, TypeShape

_TYPES: Final = {
    "boolean": "BOOLEAN", "int": "INTEGER", "long": "BIGINT", "double": "DOUBLE", "string": "STRING",
    "bytes": "BYTES", "date": "DATE", "time": "TIME", "timestamp": "TIMESTAMP", "array": "ARRAY", "map": "MAP",
    "decimal": "DECIMAL", "record": "STRUCT",
}  # fmt: skip
_KINDS: Final = {name: kind for kind, name in _TYPES.items()}
_SAME_TYPE: Final = {"uuid": "string", "local": "timestamp"}


def type_of_shape(shape: TypeShape) -> SqlType:
    """Return the SQL type that holds the values of a shape exactly."""
    if shape.kind == "ulong":
        return SqlType("DECIMAL", precision=20, scale=0)
    if shape.kind == "any" or (shape.kind == "record" and not shape.fields):
        return UNKNOWN
    element = None if shape.element is None else type_of_shape(shape.element)
    fields = tuple((field.name, type_of_shape(field.shape)) for field in shape.fields)
    return SqlType(
        _TYPES[_SAME_TYPE.get(shape.kind, shape.kind)], element, fields, shape.precision, shape.scale
    )


def shape_of_type(type: SqlType) -> TypeShape:
    """Return the shape for a SQL type."""
    element = shape_of_type(type.element or UNKNOWN) if type.name in ("ARRAY", "MAP") else None
    fields = tuple(Field(name, shape_of_type(field_type)) for name, field_type in type.fields)
    kind = "any" if type.name == "STRUCT" and not fields else _KINDS.get(type.name, "any")
    return TypeShape(kind, element, fields, type.precision, type.scale)


def columns_of(shape: TypeShape) -> dict[str, SqlType]:
    """Return a column for each field of a record."""
    return {field.name: type_of_shape(field.shape) for field in shape.fields}


def text_type_of_shape(shape: TypeShape, is_untyped: bool = False) -> SqlType:
    """Return the types of the parts of a class that `type_of_shape` leaves as strings. All other parts are ANY.

    Those are its UUIDs and durations, and the decimals and times within an untyped part, such as an attrs class.
    """
    is_untyped = is_untyped or shape.kind == "any"
    shape = shape.actual
    if shape.kind in ("uuid", "duration"):
        return UUID if shape.kind == "uuid" else DURATION
    if is_untyped and shape.kind in ("decimal", "date", "time", "timestamp"):
        return SqlType(_TYPES[shape.kind], is_from_text=True)
    if shape.element is not None:
        element = text_type_of_shape(shape.element, is_untyped)
        return UNKNOWN if element == UNKNOWN else SqlType(_TYPES[shape.kind], element)
    fields = tuple((field.name, text_type_of_shape(field.shape, is_untyped)) for field in shape.fields)
    return SqlType("STRUCT", fields=fields) if any(type != UNKNOWN for _, type in fields) else UNKNOWN
