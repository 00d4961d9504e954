"""The axis of classes with default factories. A kind takes its required fields, and a type and a factory for others."""

import dataclasses
from functools import partial
from typing import Generic, TypeVar

import attrs
import msgspec
import pydantic
import sqlmodel

T = TypeVar("T")


def dataclass(fields, name="Item", bases=(), **optional):
    others = [(key, kind, dataclasses.field(default_factory=new)) for key, (kind, new) in optional.items()]
    return dataclasses.make_dataclass(name, [*fields.items(), *others], bases=bases)


def struct(fields, **optional):
    others = [(key, kind, msgspec.field(default_factory=new)) for key, (kind, new) in optional.items()]
    return msgspec.defstruct("Item", [*fields.items(), *others])


def model(fields, base=None, **optional):
    others = {key: (kind, pydantic.Field(default_factory=new)) for key, (kind, new) in optional.items()}
    return pydantic.create_model(
        "Item", __base__=base, **{key: (kind, ...) for key, kind in fields.items()}, **others
    )


def attrs_class(fields, **optional):
    annotations = fields | {key: kind for key, (kind, _) in optional.items()}
    defaults = {key: attrs.Factory(new) for key, (_, new) in optional.items()}
    return attrs.define(type("Item", (), {"__annotations__": annotations, **defaults}))


KINDS = {
    "dataclass": dataclass,
    "struct": struct,
    "pydantic": model,
    "sqlmodel": partial(model, base=sqlmodel.SQLModel),
    "attrs": attrs_class,
    "generic": lambda fields, **optional: dataclass(fields, bases=(Generic[T],), **optional)[int],
}
