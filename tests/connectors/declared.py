"""Classes for the declared topics that sinks read, and a function that runs a sink."""

from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from enum import Enum

from streamlog import connectors

LONG = Decimal("12345678901234567890.123456789")
NOON = datetime(2026, 3, 1, 12)


class Size(Enum):
    LARGE = "large"


@dataclass
class Order:
    id: int
    total: int


@dataclass
class NewOrder:
    id: int
    total: Decimal
    currency: str | None = "EUR"


@dataclass
class Paid:
    amount: Decimal
    at: datetime
    receipt: bytes = b"\0\xff"


def copy(cluster, sink, topics="t", name="export", **options) -> None:
    with connectors.Worker(cluster) as worker:
        worker.sink(name, sink, topics, **options)
        worker.run(stop_at_end=True)
