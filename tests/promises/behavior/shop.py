"""The classes, topics and sample data of a small shop."""

from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from typing import Any, Generic, Literal, TypeVar
from uuid import UUID

import msgspec
import pydantic

from streamlog import Cluster, Topic
from tests.promises.archives import HOUR_MS, START_MS

T = TypeVar("T")
HELSINKI = timezone(timedelta(hours=2))
CUSTOMER_IDS = [UUID(f"{digit * 8}-0000-4000-8000-00000000abcd") for digit in "1a"]
TOTALS = [Decimal("9.50"), Decimal("100.00"), Decimal("20.25")]
"""Their order as text differs from their order as numbers."""


class Status(str, Enum):
    OPEN = "open"
    PAID = "paid"


@dataclass
class Line:
    product: str
    price: Decimal


@dataclass
class Order:
    id: int
    customer: UUID
    total: Decimal
    status: Status
    placed: datetime  # with a zone
    pickup: datetime  # without one
    due: date
    wait: timedelta
    note: str | None = None
    lines: list[Line] = field(default_factory=list)


class Payment(msgspec.Struct, rename="camel"):
    order_id: int
    amount: Decimal
    received: datetime
    fee: float = 0.0


class Address(pydantic.BaseModel):
    city: str
    postcode: str | None = None


class Customer(pydantic.BaseModel):
    name: str
    credit: Decimal
    joined: datetime
    address: Address
    tier: Literal["basic", "gold"] = "basic"


@dataclass
class Deposit:
    amount: Decimal


@dataclass
class Withdrawal:
    amount: Decimal
    reason: str


class Added(msgspec.Struct, tag=True):
    product: str


class Emptied(msgspec.Struct, tag=True):
    day: date


@dataclass
class Envelope(Generic[T]):
    body: T
    context: Any
    reference: int | str


@dataclass
class Note:
    id: int
    text: str


def order(number: int) -> Order:
    """Return an order. Its values repeat in each round, so that stored groups get further rows."""
    position = number % 3
    return Order(
        id=number,
        customer=CUSTOMER_IDS[number % 2],
        total=TOTALS[position],
        status=Status.PAID if position else Status.OPEN,
        placed=datetime(2026, 1, 5, 9 + position, tzinfo=HELSINKI),
        pickup=datetime(2026, 1, 5, 7 + position, 30),
        due=date(2026, 2, 1 + position),
        wait=timedelta(minutes=5 + 40 * position),
        note="für Zoë" if position == 1 else None,
        lines=[Line("tea", TOTALS[position])] if position else [],
    )


def orders_of(round_number: int) -> list[Order]:
    return [order(3 * round_number + position) for position in range(3)]


def payment(order_id: int) -> Payment:
    return Payment(order_id, TOTALS[order_id % 3], datetime(2026, 1, 5, 9, order_id, tzinfo=UTC), 0.25)


def customer(number: int) -> Customer:
    return Customer(
        name=("Ann", "Bob")[number],
        credit=TOTALS[number],
        joined=datetime(2025, 6, 1 + number, 12, tzinfo=HELSINKI),
        address=Address(city=("Oulu", "Graz")[number]),
    )


def declare(cluster: Cluster, name: str, value: Any, key: Any = str, **options: Any) -> Topic:
    return cluster.declare_topic(name, key=key, value=value, partitions=2, **options)


def fill(cluster: Cluster, round_number: int) -> tuple[Topic, Topic, Topic]:
    """Write the input of a round, and return the orders, payments and customers.

    The customers exist from round 0. Order 2 is paid in round 1, and order 4 in advance, so a join needs both of
    its stored buffers.
    """
    orders = declare(cluster, "orders", Order, int)
    payments = declare(cluster, "payments", Payment)
    customers = declare(cluster, "customers", Customer, UUID, table=True)
    now_ms = START_MS + round_number * HOUR_MS
    with cluster.producer() as producer:
        if round_number == 0:
            for number, key in enumerate(CUSTOMER_IDS):
                producer.send(customers, customer(number), key=key, timestamp=now_ms - 1000)
            producer.flush()
        for value in orders_of(round_number):
            producer.send(orders, value, key=value.id, timestamp=now_ms + value.id)
        for order_id in [(1, 4), (2, 3)][round_number]:
            producer.send(payments, payment(order_id), key=f"p{order_id}", timestamp=now_ms + 10 + order_id)
    return orders, payments, customers
