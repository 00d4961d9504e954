"""Prepare the values of registered schemas and declared classes for their Arrow types."""

from typing import Any

from streamlog.values.shapes import Convert, TypeShape, to_json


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
