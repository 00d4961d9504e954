"""A part of a key is compared by value only if every class that can have written it agrees on its type."""

from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from typing import Annotated

import pydantic
import pytest

from streamlog.values.class_types import accepted_by
from streamlog.values.inexact_parts import inexact_parts


@dataclass
class Price:
    amount: Decimal


@dataclass
class DatedPrice:
    amount: Decimal | None
    at: datetime


@dataclass
class Label:
    amount: str


@dataclass
class Tree:
    weight: float
    left: Tree | None
    right: Tree | None


class Formatted(pydantic.BaseModel):
    amount: Annotated[Decimal, pydantic.PlainSerializer(lambda amount: f"${amount}")]


@pytest.mark.parametrize(
    ("writers", "expected"),
    [
        ([Decimal], {}),
        ([tuple[str, Price]], {(1, "amount"): "decimal"}),
        ([dict[str, list[float]]], {(None, None): "double"}),
        ([Price, DatedPrice], {("amount",): "decimal", ("at",): "timestamp"}),
        ([DatedPrice, Label], {("at",): "timestamp"}),
        ([Price | Label], {}),
        ([Price, dict], {}),
        ([Formatted], {}),
    ],
)
def test_parts_on_which_the_writers_agree(writers, expected):
    assert {part.path: part.kind for part in inexact_parts(map(accepted_by, writers))} == expected


def test_recursive_class_has_a_limited_number_of_parts():
    paths = [part.path for part in inexact_parts([accepted_by(Tree)])]
    assert paths[:2] == [("weight",), ("left", "weight")] and len(paths) < 100
