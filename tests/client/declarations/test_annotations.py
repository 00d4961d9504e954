"""A field has the type that its class's decoder resolves, however its annotation is written."""

from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from typing import TYPE_CHECKING, ClassVar, Final, NotRequired, ReadOnly, TypedDict

import msgspec
import pydantic
import pytest

import streamlog
from streamlog.errors import ConfigError, SerializationError

if TYPE_CHECKING:  # as in users' programs
    from collections.abc import Mapping

type Maybe[T] = T | None
type Json = dict[str, Json] | list[Json] | str | int | None
DIME = Decimal("0.10")


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        yield cluster


@dataclass
class Box[T]:
    amount: T


@dataclass
class DefaultBox[T = Decimal]:
    amount: T


@dataclass
class DecimalBox(Box[Decimal]):
    pass


class StructBox[T = Decimal](msgspec.Struct):
    RATES: ClassVar[Mapping[str, int]] = {}
    amount: T


class ModelBox[T = Decimal](pydantic.BaseModel):
    amount: T
    body: Json = None


class Entry(TypedDict):
    amount: ReadOnly[NotRequired[Decimal]]


@dataclass
class Qualified:
    RATES: ClassVar[Mapping[str, int]] = {}
    amount: Final[Maybe[Decimal]]


@dataclass
class Quoted:
    """Its annotations are strings, as in a module that postpones their evaluation."""

    amount: "Maybe[Decimal]"


TYPES = {
    "quoted": (Quoted, Quoted(DIME)),
    "arguments": (Box[Decimal], Box(DIME)),
    "default": (DefaultBox, DefaultBox(DIME)),
    "subclass": (DecimalBox, DecimalBox(DIME)),
    "struct": (StructBox, StructBox(DIME)),
    "model": (ModelBox, ModelBox(amount=DIME, body={"a": [1]})),
    "read_only": (Entry, {"amount": DIME}),
    "qualified": (Qualified, Qualified(DIME)),
}


def check_sum(cluster, declared, value, column):
    topic = cluster.declare_topic("t", value=declared, partitions=2)
    for _ in range(3):
        topic.write(value)
    assert [record.value for record in topic.read()] == [value] * 3
    assert repr(cluster.sql(f"SELECT SUM({column}) FROM t")[0][0]) == "Decimal('0.30')"


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("name", TYPES)
def test_decimal_stays_exact(cluster, name, is_nested):
    declared, value = TYPES[name]
    if is_nested:
        declared = make_dataclass("Order", [("payment", declared)])
        value = declared(value)
    check_sum(cluster, declared, value, "payment->amount" if is_nested else "amount")


class Customer(pydantic.BaseModel):
    account: Account


class Account(pydantic.BaseModel):
    amount: Decimal = pydantic.Field(default=Decimal(0), serialization_alias="creditLimit")


def test_model_that_names_a_later_class(cluster):
    check_sum(cluster, Customer, Customer.model_construct(account=Account(amount=DIME)), "account->amount")


def test_value_of_an_open_type_variable_must_keep_its_type(cluster):
    with pytest.raises(SerializationError, match=r"'amount'.*does not keep its value"):
        cluster.declare_topic("t", value=Box).write(Box(DIME))


@dataclass
class Unknown:
    rates: Mapping[str, int]


@pytest.mark.parametrize(
    ("declared", "message"),
    [(Unknown, "'Mapping' is not defined.*TYPE_CHECKING"), (Box[Json], "recursive alias Json")],
)
def test_type_that_cannot_be_decoded_is_named(cluster, declared, message):
    with pytest.raises(ConfigError, match=message):
        cluster.declare_topic("t", value=declared)


def test_sql_function_may_name_what_only_type_checkers_import(cluster):
    @cluster.sql.function(returns="BIGINT")
    def entry_count(entries: Mapping[str, int]) -> int:
        return len(entries)

    assert cluster.sql("SELECT entry_count(MAP('a' := 1))")[0][0] == 1
