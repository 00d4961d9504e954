"""Check decoded JSON against the type that a class has declared for it."""

from decimal import Decimal
from typing import Final

from streamlog.values.descriptions import type_name
from streamlog.values.shapes import TypeShape, unexpected

_JSON_CLASSES: Final[dict[str, tuple[type, ...]]] = {
    "boolean": (bool,), "long": (int,), "double": (int, float, Decimal), "decimal": (str, int, Decimal),
    "array": (list,), "map": (dict,), "record": (dict,),
}  # fmt: skip
"""The classes of decoded JSON for each kind that is not written as a string."""


def check_json(value: object, shape: TypeShape) -> None:
    """Raise `Misfit` unless a value that is not null has a JSON type of its shape. Its parts are not checked."""
    if shape.kind != "any" and type(value) not in _JSON_CLASSES.get(shape.kind, (str,)):
        raise unexpected(type_name(shape), value)
