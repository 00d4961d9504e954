"""Write and read a union of standard dataclasses, which msgspec cannot distinguish by itself.

Each object starts with the name of its class, as in `{"type":"Deposit","cents":500}`. A tagged `msgspec.Struct` is
written in the same way.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final, Literal, get_args, get_origin
from weakref import WeakKeyDictionary

import msgspec

from streamlog.values.class_fields import (
    DATACLASS,
    DATACLASS_WITH_PSEUDO_FIELDS,
    declared_fields,
    fields_of_class,
    kind_of,
)
from streamlog.values.foreign_types import declared_class, is_pydantic

TAG: Final = "type"
_member_tags: Final[WeakKeyDictionary[type, str]] = WeakKeyDictionary()
"""The tag of each dataclass that the serde of a union writes."""


class _Tagged(msgspec.Struct):
    type: str = ""


def tags_of(classes: tuple[Any, ...]) -> dict[type, str]:
    """Return the tag of each class, or an empty dict unless they are several standard dataclasses.

    Raises:
        TypeError: The tags would not identify the classes.
    """
    if len(classes) < 2 or any(is_pydantic(cls) or not kind_of(cls, DATACLASS) for cls in classes):
        return {}
    tags = {cls: _tag_of(cls) for cls in classes}
    if len(set(tags.values())) < len(tags):
        raise TypeError("two classes of the union have the same name")
    return tags


def _tag_of(cls: Any) -> str:
    if TAG not in declared_fields(cls, DATACLASS_WITH_PSEUDO_FIELDS):
        return str(cls.__name__)
    annotation = next((field.annotation for field in fields_of_class(cls) if field.name == TAG), None)
    if get_origin(annotation) is not Literal or list(map(type, get_args(annotation))) != [str]:
        raise TypeError(
            f"a union writes the class name in {TAG!r}, so the field {cls.__name__}.{TAG} must be renamed or be a "
            "Literal with one string"
        )
    return str(get_args(annotation)[0])


def implied_tag(value: object, field: object) -> Any:
    """Return the tag that an object has in this field only when it is encoded, or else None."""
    if isinstance(value, msgspec.Struct):
        config = value.__struct_config__
        return config.tag if config.tag_field == field else None
    return _member_tags.get(type(value)) if field == TAG else None


def tagging(encode: Callable[[Any], bytes], tags: Mapping[type, str]) -> Callable[[Any], bytes]:
    """Wrap an encoder so that it adds the tag."""
    _member_tags.update(tags)
    names = {cls: list(declared_fields(cls, DATACLASS)) for cls in tags}

    def serialize(value: Any) -> bytes:
        cls = type(value)
        if cls not in tags:
            cls = declared_class(cls, tags)
        return encode({TAG: tags[cls], **{name: getattr(value, name) for name in names[cls]}})

    return serialize


def by_tag(
    decoder: Any, decoders: Mapping[str, Callable[[bytes], Any]], untagged: str
) -> Callable[[bytes], Any]:
    """Return a function that applies the decoder of the class that the data names, or else that of `untagged`.

    `decoder` is msgspec's decoder class for the format.
    """
    read_tag = decoder(_Tagged).decode

    def deserialize(data: bytes) -> Any:
        tag = read_tag(data).type or untagged
        if tag not in decoders:
            raise msgspec.ValidationError(
                f"its {TAG} is {repr(tag) if tag else 'missing':.80}, not {' or '.join(decoders)}"
            )
        return decoders[tag](data)

    return deserialize
