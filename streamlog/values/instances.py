"""Read the values of an object's fields."""

from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Any

from streamlog.values.class_fields import fields_of_class, has_fields
from streamlog.values.foreign_types import is_pydantic
from streamlog.values.shapes import unexpected


@lru_cache(1024)
def _reader(cls: Any) -> Callable[[Any], dict[str, Any]] | None:
    if issubclass(cls, Mapping):
        return dict
    if not has_fields(cls):
        return None
    fields = fields_of_class(cls)
    pairs = [(field.name, field.attribute) for field in fields if field.attribute]
    if is_pydantic(cls) and getattr(cls, "model_config", {}).get("extra") == "allow":
        return lambda value: (
            {name: getattr(value, attribute) for name, attribute in pairs} | (value.model_extra or {})
        )
    if len(pairs) == len(fields):
        return lambda value: {name: getattr(value, attribute) for name, attribute in pairs}
    tag = {fields[0].name: fields[0].default}
    return lambda value: tag | {name: getattr(value, attribute) for name, attribute in pairs}


def fields_of_instance(value: Any) -> dict[str, Any]:
    """Return an object's fields by their serialized names, without converting them. Raise Misfit if it has none."""
    cls: Any = type(value)
    read = _reader(cls)
    if read is None:
        raise unexpected("a dict or an object with fields", value)
    return read(value)
