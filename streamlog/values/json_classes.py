"""Check decoded JSON against the type that a class has declared for it."""

from __future__ import annotations

from decimal import Decimal
from typing import Any, Final

from streamlog.values.descriptions import type_name
from streamlog.values.shapes import Misfit, TypeShape, unexpected

_JSON_CLASSES: Final[dict[str, tuple[type, ...]]] = {
    "boolean": (bool,), "long": (int,), "double": (int, float, Decimal), "decimal": (str, int, Decimal),
    "array": (list,), "map": (dict,), "record": (dict,),
}  # fmt: skip
"""The classes of decoded JSON for each kind that is not written as a string."""


def check_json(value: object, shape: TypeShape) -> None:
    """Raise `Misfit` unless a value that is not null has a JSON type of its shape. Its parts are not checked."""
    if shape.kind != "any" and type(value) not in _JSON_CLASSES.get(shape.kind, (str,)):
        raise unexpected(type_name(shape), value)


def check_parts(value: Any, shape: TypeShape) -> None:
    """Apply `check_json` at any depth, except to nulls. Also raise `Misfit` if a required field is missing."""
    if value is None:
        return
    check_json(value, shape)
    if shape.element is not None:
        for item in value.values() if shape.kind == "map" else value:
            check_parts(item, shape.element)
    for field in shape.fields:
        if field.is_required and field.name not in value:
            raise Misfit("it is missing", field.name)
        check_parts(value.get(field.name), field.shape)
