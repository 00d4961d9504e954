"""A pydantic `Decimal` that is written with a JSON Schema is a decimal for all readers."""

from decimal import Decimal

import pydantic
import pytest

import streamlog
from streamlog import serde
from streamlog.schemas.classes import json_schema_of
from tests.schemas.samples import rows

LOW, HIGH = Decimal("9.50"), Decimal("10.100000000000000000000000000001")


class Order(pydantic.BaseModel):
    price: Decimal
    parts: list[Decimal | None] = []
    label: float | str = "none"


UNMARKED = json_schema_of(Order, marks_types=False)


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", sync="off") as opened:
        opened.create_topic("t", partitions=2)
        yield opened


def send(cluster, serializer, value):
    """Send a value, also as the key, and return its record."""
    with cluster.producer(key_serializer=serializer, value_serializer=serializer) as producer:
        producer.send("t", value, value, partition=1)
    return cluster.topic("t")[1].read()[-1]


@pytest.mark.parametrize("has_old_version", [False, True])
def test_sql_and_arrow_have_decimals(cluster, has_old_version):
    low = Order(price=LOW, parts=[LOW, None])
    if has_old_version:
        send(cluster, serde.json_schema(UNMARKED), low.model_dump(mode="json"))
    else:
        send(cluster, serde.json_schema(Order), low)
    send(cluster, serde.json_schema(Order), Order(price=HIGH))
    assert rows(cluster, "SELECT MAX(price), MIN(price), MAX(label) FROM t") == [(HIGH, LOW, "none")]
    table = cluster.topic("t").to_arrow()
    assert (table["price"].to_pylist(), table["parts"].to_pylist()) == ([LOW, HIGH], [[LOW, None], []])


@pytest.mark.parametrize("auto_register", [False, True])
def test_unmarked_schema_remains_for_keys_and_without_auto_register(cluster, auto_register):
    order = Order(price=LOW)
    old = send(cluster, serde.json_schema(UNMARKED), order.model_dump(mode="json"))
    new = send(cluster, serde.json_schema(Order, auto_register=auto_register), order)
    assert (new.key, new.value == old.value) == (old.key, not auto_register)
