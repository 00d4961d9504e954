"""Many kinds of class, with a value of each. Run this file to declare and fill a topic for each in a directory.

It prints the digest of each stored outline. `stored_classes.json` has that output of the release f7d9e60a.
"""

import enum
import json
import sys
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from hashlib import sha256
from typing import Generic, Literal, NamedTuple, TypedDict, TypeVar
from uuid import UUID, uuid4

import attrs
import msgspec
import pydantic
import sqlmodel

import streamlog
from streamlog.client.declarations.descriptions import declarations_of

T = TypeVar("T")
NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)
Color = enum.Enum("Color", {"BLUE": "blue", "RED": "red"})


@dataclass
class Order:
    total: Decimal
    note: str | None = None
    color: Color = Color.RED
    delay: timedelta = timedelta(1)
    id: UUID = field(default_factory=uuid4)
    tags: list[str] = field(default_factory=lambda: ["new"])


@dataclass
class Tree:
    children: list[Tree]
    order: Order | None = None


@dataclass
class Bid(Generic[T]):
    lot: T


@attrs.define
class Part:
    count: int = 1


class Point(NamedTuple):
    x: int


class Options(TypedDict, total=False):
    at: Point


class Opened(msgspec.Struct, tag=True, rename="camel"):
    owner_id: int


class Closed(msgspec.Struct, tag=True, forbid_unknown_fields=True):
    reason: Literal["moved", "other"] = "other"


class Reading(pydantic.BaseModel):
    kind: Literal["reading"] = "reading"
    taken: datetime = NOON
    sensor_id: int = pydantic.Field(1, alias="sensorId", gt=0)
    unit: str = pydantic.Field("C", serialization_alias="Unit")

    @pydantic.field_serializer("taken")
    def seconds(self, value) -> float:
        return value.timestamp()


class Request(pydantic.BaseModel):
    kind: Literal["request"] = "request"
    url: pydantic.HttpUrl
    token: pydantic.SecretStr | None = None
    cause: Request | None = None

    @pydantic.computed_field
    def host(self) -> str:
        return self.url.host


class Page(pydantic.BaseModel, Generic[T]):
    items: list[T]


class Hero(sqlmodel.SQLModel):
    name: str


@pydantic.dataclasses.dataclass
class Stay:
    start: pydantic.AwareDatetime


VALUES = {
    "dataclass": (Order, Order(Decimal(1))),
    "msgpack": (streamlog.serde.msgpack(Order), Order(Decimal(1))),
    "recursive": (Tree, Tree([Tree([])])),
    "dataclasses": (Order | Tree, Tree([])),
    "generic": (Bid[int], Bid(1)),
    "attrs": (Part, Part()),
    "named_tuple": (Point, Point(1)),
    "typed_dict": (Options, {}),
    "struct": (Opened, Opened(1)),
    "structs": (Opened | Closed, Closed()),
    "serializer": (Reading, Reading()),
    "computed": (Request, Request(url="https://example.org")),
    "models": (Reading | Request, Reading()),
    "generic_model": (Page[Reading], Page[Reading](items=[Reading()])),
    "root_model": (pydantic.RootModel[list[int]], pydantic.RootModel[list[int]]([1])),
    "sqlmodel": (Hero, Hero(name="a")),
    "pydantic_dataclass": (Stay, Stay(NOON)),
    "list": (list[Hero], []),
    "dict": (dict, {"a": 1}),
    "int": (int, 1),
}


def declare_all(cluster):
    """Declare and fill the topics, and return the digests of the outlines that each one then has."""
    for name, (cls, value) in VALUES.items():
        cluster.declare_topic(name, key=Color, value=cls, partitions=2).write(value, key=Color.RED)
    outlines = {
        name: {msgspec.json.encode(own.outline()) for own in declarations_of(cluster, name)}
        for name in VALUES
    }
    return {name: " ".join(sha256(data).hexdigest()[:16] for data in outlines[name]) for name in VALUES}


if __name__ == "__main__":
    with streamlog.open(sys.argv[1]) as opened:
        print(json.dumps(declare_all(opened), indent=2))
