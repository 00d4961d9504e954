"""The axis of kinds of class. Each function builds a class with the fields `n`, `shop` and `detail`.

The argument is the type of `detail`. This module must evaluate its annotations, because they refer to it.
"""

import dataclasses
import itertools
from collections.abc import Callable
from datetime import datetime
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypedDict, TypeVar

import attrs
import msgspec
import pydantic
from pydantic.alias_generators import to_pascal

from tests.laws.samples import AWARE, DECIMALS, Samples

T = TypeVar("T")
_numbers = itertools.count()


class Model(NamedTuple):
    """The `value` of a declaration, and the function that creates its instances from keywords."""

    declared: Any
    create: Callable[..., Any]

    def item(self, detail, n=0):
        return self.create(n=n, shop="s", detail=detail)

    def unvalidated(self, detail, n=0):
        """Return an instance whose field was assigned later, which no library checks by default."""
        return getattr(self.create, "model_construct", self.create)(n=n, shop="s", detail=detail)


def published(cls):
    """Give a class a name of its own in this module. Stream state finds classes by their names."""
    cls.__name__ = cls.__qualname__ = f"{cls.__name__}{next(_numbers)}"
    cls.__module__ = __name__
    globals()[cls.__name__] = cls
    return cls


def model_of(cls):
    return Model(published(cls), cls)


def fields(detail):
    return [("n", int), ("shop", str), ("detail", detail)]


def dataclass_of(**types):
    return published(dataclasses.make_dataclass("Row", types.items()))


def dataclass(detail):
    return model_of(dataclasses.make_dataclass("Item", fields(detail)))


def struct(detail, **options):
    return model_of(msgspec.defstruct("Item", fields(detail), **options))


def typed_dict(detail):
    return model_of(TypedDict("Item", dict(fields(detail))))


def attrs_class(detail):
    return model_of(attrs.define(type("Item", (), {"__annotations__": dict(fields(detail))})))


def pydantic_model(detail, base=pydantic.BaseModel):
    required = {name: (annotation, ...) for name, annotation in fields(detail)}
    return model_of(pydantic.create_model("Item", __base__=base, **required))


def sql_model(detail):
    import sqlmodel  # It is slow to import.

    return pydantic_model(detail, sqlmodel.SQLModel)


def sql_model_table(detail):
    """Build a table model. Unlike the other kinds, it validates nothing."""
    import sqlmodel

    namespace = {"__annotations__": dict(fields(detail)), "n": sqlmodel.Field(primary_key=True)}
    return model_of(
        type(sqlmodel.SQLModel)(f"Table{next(_numbers)}_", (sqlmodel.SQLModel,), namespace, table=True)
    )


class Aliased(pydantic.BaseModel, alias_generator=to_pascal, populate_by_name=True):
    pass


class Strict(pydantic.BaseModel, strict=True, extra="forbid"):
    pass


class Computed(pydantic.BaseModel, extra="forbid"):
    @pydantic.computed_field
    @property
    def is_first(self) -> bool:
        return self.n == 0


class Tagged(pydantic.BaseModel):
    type: Literal["item"] = "item"


class ClosedModel(pydantic.BaseModel):
    type: Literal["closed"] = "closed"
    reason: str


class ClosedStruct(msgspec.Struct, tag=True):
    reason: str


@dataclasses.dataclass
class Closed:
    reason: str


@dataclasses.dataclass
class Box(Generic[T]):
    n: int
    shop: str
    detail: T


class BoxModel(pydantic.BaseModel, Generic[T]):
    n: int
    shop: str
    detail: T


@dataclasses.dataclass
class Team:
    lead: Person | None = None


@dataclasses.dataclass
class Person:
    team: Team | None = None


def in_union(other, model):
    return Model(other | model.declared, model.create)


def discriminated(detail):
    union, create = UNIONS["pydantic_union"](detail)
    return Model(Annotated[union, pydantic.Field(discriminator="type")], create)


def recursive(detail):
    owner = dataclasses.field(default_factory=lambda: Person(Team(Person())))
    return model_of(dataclasses.make_dataclass("Item", [*fields(detail), ("owner", Person, owner)]))


def redefined(detail):
    """Define a class twice under one name, as a notebook does. The first one stays alive."""
    first = dataclass(detail).declared
    second = dataclasses.make_dataclass(first.__name__, fields(detail), namespace={"earlier": first})
    second.__module__ = __name__
    globals()[first.__name__] = second
    return Model(second, second)


UNIONS = {
    "union": lambda detail: in_union(Closed, dataclass(detail)),
    "struct_union": lambda detail: in_union(ClosedStruct, struct(detail, tag=True)),
    "pydantic_union": lambda detail: in_union(ClosedModel, pydantic_model(detail, Tagged)),
}
CLASSES = UNIONS | {
    "dataclass": dataclass,
    "generic": lambda detail: Model(Box[detail], Box),
    "recursive": recursive,
    "redefined": redefined,
    "struct": struct,
    "struct_renamed": lambda detail: struct(detail, rename="pascal", forbid_unknown_fields=True),
    "typed_dict": typed_dict,
    "attrs": attrs_class,
    "pydantic": pydantic_model,
    "pydantic_aliased": lambda detail: pydantic_model(detail, Aliased),
    "pydantic_strict": lambda detail: pydantic_model(detail, Strict),
    "pydantic_computed": lambda detail: pydantic_model(detail, Computed),
    "pydantic_generic": lambda detail: Model(BoxModel[detail], BoxModel[detail]),
    "discriminated_union": discriminated,
    "sqlmodel": sql_model,
}
PYDANTIC_FIELDS = {
    "url": Samples(pydantic.HttpUrl, [f"https://example.org/{page}" for page in "abc"]),
    "aware_only": Samples(pydantic.AwareDatetime, AWARE),
    "constrained": Samples(Annotated[Decimal, pydantic.Field(gt=0, decimal_places=2)], DECIMALS),
    "unix_seconds": Samples(
        Annotated[datetime, pydantic.PlainSerializer(lambda at: at.timestamp(), return_type=float)], AWARE
    ),
}
