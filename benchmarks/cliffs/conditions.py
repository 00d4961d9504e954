"""The choices that are compared. The plain one is a dataclass, written in batches to four partitions."""

from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from enum import Enum
from typing import Any, Final
from uuid import UUID

import pydantic


@dataclass
class Order:
    id: int
    item: str
    total: Decimal
    at: datetime


class OrderModel(pydantic.BaseModel):
    id: int
    item: str
    total: Decimal
    at: datetime


@dataclass
class Refund:
    id: int
    item: str
    total: Decimal
    reason: str


@dataclass
class Line:
    sku: str
    count: int


@dataclass
class NestedOrder(Order):
    lines: list[Line] = field(default_factory=lambda: [Line("a", 1)])


class Status(Enum):
    NEW = "new"


@dataclass
class WiderOrder(Order):
    status: Status = Status.NEW
    note: str | None = None


@dataclass(frozen=True)
class Condition:
    baseline: str = "plain"
    key: type = str
    value: Any = Order
    """The declared type. The records of a union have its first class."""
    read_as: type | None = None
    """A class that is declared after the records were written."""
    layout: str = "batches"
    """The write pattern: "batches", "singly", "transactions", "aborts" or "kafka"."""
    headers: dict[str, str] | None = None
    cluster_options: dict[str, Any] = field(default_factory=dict)
    topic_options: dict[str, Any] = field(default_factory=dict)
    producer_options: dict[str, Any] = field(default_factory=dict)
    run_options: dict[str, Any] = field(default_factory=dict)
    other_topics: int = 0
    uses_asyncio: bool = False


HEADERS: Final = {"request-id": "0123456789abcdef"}
CONDITIONS: Final = {
    "plain": Condition(),
    "singly": Condition(layout="singly"),
    "headers": Condition(headers=HEADERS),
    "singly+headers": Condition("singly", layout="singly", headers=HEADERS),
    "zstd": Condition(producer_options={"compression": "zstd"}),
    "singly+zstd": Condition("singly", layout="singly", topic_options={"compression_type": "zstd"}),
    "transactions": Condition("singly", layout="transactions"),
    "aborts": Condition("singly", layout="aborts"),
    "kafka-client": Condition(layout="kafka"),
    "pydantic": Condition(value=OrderModel),
    "nested": Condition(value=NestedOrder),
    "union": Condition(value=Order | Refund),
    "new-fields": Condition(read_as=WiderOrder),
    "uuid-keys": Condition(key=UUID),
    "int-keys": Condition(key=int),
    "32-partitions": Condition(topic_options={"partitions": 32}),
    "200-topics": Condition(other_topics=200),
    "3-brokers": Condition(cluster_options={"brokers": 3}, topic_options={"replication_factor": 3}),
    "retries": Condition(run_options={"retries": 3}),
    "workers": Condition(run_options={"workers": 4}),
    "asyncio": Condition(uses_asyncio=True),
}
