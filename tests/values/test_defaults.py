"""A default factory is called only if its code cannot have another result later."""

import random
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal

import msgspec

from streamlog.values.defaults import stable_default

NAMES, STATE, USER = ["a"], {"last": 0}, ContextVar("user", default="ann")


class Settings:
    currency = "EUR"


@dataclass
class Dated:
    day: date = field(default_factory=date.today)


@dataclass
class Stamped:
    day: date | None = None

    def __post_init__(self):
        self.day = date.today()


def built():
    limits = {}
    limits["daily"] = Decimal(5)
    return limits


def next_id():
    STATE["last"] += 1
    return STATE["last"]


def test_stable_factories():
    for factory in (
        NAMES.copy,
        built,
        list[str],
        lambda: Settings.currency,
        lambda: [name.upper() for name in NAMES],
    ):
        assert stable_default(factory) == factory()


def test_other_factories_are_not_called():
    for factory in (
        Dated,
        Stamped,
        next_id,
        lambda: USER.get(),
        lambda: random.choice(NAMES),
        lambda: NAMES.pop(),
    ):
        assert stable_default(factory) is msgspec.NODEFAULT
    assert (NAMES, STATE) == (["a"], {"last": 0})
