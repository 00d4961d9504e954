"""The Arrow types for the shapes of registered schemas and declared classes."""

from __future__ import annotations

from typing import Any, Final

from streamlog.values.shapes import Convert, TypeShape, to_json

_ALIASES: Final = {
    "boolean": "bool", "int": "int32", "long": "int64", "ulong": "uint64", "double": "double", "bytes": "binary",
    "date": "date32", "time": "time64[us]", "local": "timestamp[us]",
}  # fmt: skip
_DIGITS_MAX: Final = 76
_ANY_SCALE: Final = 38
"""The scale of decimals whose schema does not limit them."""


def arrow_type(arrow: Any, shape: TypeShape) -> Any:
    """Return the pyarrow type for a shape. That of `any` is a string; see `with_json_text`."""
    if shape.kind == "record":
        return arrow.struct([(field.name, arrow_type(arrow, field.shape)) for field in shape.fields])
    if shape.element is not None:
        element = arrow_type(arrow, shape.element)
        return arrow.list_(element) if shape.kind == "array" else arrow.map_(arrow.string(), element)
    if shape.kind == "decimal":
        precision, scale = _decimal_digits(shape)
        return (arrow.decimal128 if precision <= 38 else arrow.decimal256)(precision, scale)
    if shape.kind == "timestamp":
        return arrow.timestamp("us", "UTC")
    return arrow.type_for_alias(_ALIASES.get(shape.kind, "string"))


def _decimal_digits(shape: TypeShape) -> tuple[int, int]:
    """Return a precision and scale within Arrow's limit. Excess digits come first from a scale above 38."""
    if not shape.precision:
        return _DIGITS_MAX, _ANY_SCALE
    scale, excess = shape.scale or 0, max(shape.precision - _DIGITS_MAX, 0)
    return shape.precision - excess, max(scale - excess, min(scale, _ANY_SCALE))


def applied(convert: Convert | None, values: list[Any]) -> list[Any]:
    """Convert the values that are not null. Raise ValueError if one has another shape."""
    try:
        return values if convert is None else [None if value is None else convert(value) for value in values]
    except (AttributeError, TypeError) as error:
        raise ValueError(f"the value does not have the shape of its topic's schema: {error}") from None


def with_json_text(shape: TypeShape) -> Convert | None:
    """Return the function that replaces the parts of a value whose kind is `any` with their JSON."""
    if shape.kind == "any" and shape.actual.kind in ("string", "duration"):  # such as a URL
        return lambda value: value if isinstance(value, str) else to_json(value).decode()
    if shape.kind == "any":
        return lambda value: to_json(value).decode()
    if shape.element is not None and (convert := with_json_text(shape.element)) is not None:
        if shape.kind == "array":
            return lambda value: applied(convert, value)
        return lambda value: dict(zip(value, applied(convert, list(value.values())), strict=True))
    fields = [(field.name, found) for field in shape.fields if (found := with_json_text(field.shape))]
    if not fields:
        return None
    return lambda value: (
        value | {name: convert(value[name]) for name, convert in fields if value.get(name) is not None}
    )
