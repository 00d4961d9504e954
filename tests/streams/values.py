"""Values of every type that state supports, and a description of values that distinguishes all of them."""

import dataclasses
import enum
from collections import Counter, OrderedDict, defaultdict, deque
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any, NamedTuple
from uuid import UUID

import msgspec
import numpy
import pydantic


class Color(enum.IntEnum):
    RED = 0
    GREEN = 1


class Point(NamedTuple):
    x: int
    y: Any
    z: int = 0


@dataclasses.dataclass(frozen=True)
class Price:
    """Its constructor converts euros to cents, so calling it again would change the value."""

    cents: int

    def __post_init__(self):
        object.__setattr__(self, "cents", 100 * self.cents)


class Payment(msgspec.Struct, rename="camel"):
    paid_amount: Decimal
    tags: Any = None


class Order(pydantic.BaseModel):
    order_id: int = pydantic.Field(alias="orderId")
    total: Decimal = Decimal(0)

    @pydantic.field_validator("order_id")
    @classmethod
    def _offset(cls, value):
        return value + 1000


class Ratio(float):
    pass


MAKERS = {
    "json": lambda n: {"n": n, "list": [n / 2, None, True, "null"]},
    "string": lambda n: f"!{n}",
    "big int": lambda n: [2**64 + n, -(2**70) - n],
    "not finite": lambda n: [n, float("nan"), float("inf"), -0.0],
    "decimal": lambda n: Decimal(n) / 100,
    "bytes": lambda n: [b"\xff%d" % n, bytearray(n % 3)],
    "tuple": lambda n: (n, (n, [n]), ()),
    "set": lambda n: {"ids": {n, n + 1}, "frozen": frozenset({(n, "a")})},
    "keys": lambda n: {n: "int", str(n): "str", (n, n): "tuple", None: n},
    "datetime": lambda n: [
        datetime(2026, 1, 1, microsecond=n),
        datetime(2026, 1, 1, n % 24, tzinfo=timezone(timedelta(hours=2))),
    ],
    "date and time": lambda n: [date(2000 + n, 2, 3), time(n % 24, 5), timedelta(days=-n, microseconds=1)],
    "uuid": lambda n: UUID(int=n),
    "collections": lambda n: [Counter(a=n), OrderedDict(b=n), defaultdict(list, {n: []}), deque([n], 3)],
    "enum": lambda n: [Color(n % 2), n],
    "named tuple": lambda n: Point(n, {n}),
    "dataclass": Price,
    "struct": lambda n: Payment(Decimal(n), (n,)),
    "pydantic": lambda n: Order(orderId=n),
    "float subclass": Ratio,
    "numpy": lambda n: [numpy.int64(n), numpy.float64(n), numpy.float32(0.1), numpy.bool_(n % 2)],
    "array": lambda n: {"weights": numpy.arange(4, dtype="float32").reshape(2, 2) + n},
}
"""For each kind of value, a function that returns a different one for each small integer."""


def described(value):
    """Return a string that differs if two values differ anywhere in their contents or their types."""
    if isinstance(value, dict):
        contents = [getattr(value, "default_factory", None), *map(described, map(list, value.items()))]
    elif isinstance(value, (set, frozenset)):
        contents = sorted(map(described, value))
    elif isinstance(value, (list, tuple, deque)):
        contents = [getattr(value, "maxlen", None), *map(described, value)]
    else:
        return f"{type(value).__name__}:{value!r}"
    return f"{type(value).__name__}({', '.join(map(str, contents))})"
