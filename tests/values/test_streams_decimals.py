"""Decimals in Streams keep their digits, or cause a warning."""

from dataclasses import dataclass
from decimal import Decimal

import pytest

from streamlog import Streams, col, serde
from tests.values.topics import cluster as cluster
from tests.values.topics import send


@dataclass
class Order:
    price: Decimal


def values_in(cluster, topic):
    return [found.value for partition in cluster.topic(topic) for found in partition.read()]


@pytest.mark.parametrize("condition", [col.n > 0, lambda value: value.pop("n") > 0])
def test_table_filter_keeps_the_bytes_of_its_rows(cluster, condition):
    kept = b'{"n": 1, "p": 0.12345678901234567890123}'
    for value in (kept, b'{"n": 0}'):
        send(cluster, None, value)
        app = Streams(cluster, "app")
        app.table("t", value="json").filter(condition).filter(col.n < 2).to("out")
        app.run(stop_at_end=True)
    assert values_in(cluster, "out") == [kept, None]


@pytest.mark.parametrize("format", ["schema", serde.json_schema(Order)])
def test_streams_computes_with_decimals_that_are_stored_as_strings(cluster, format):
    send(cluster, serde.json_schema(Order), Order(Decimal("9.50")))
    app = Streams(cluster, "app")
    app.stream("t", value=format).map(col.price * 3).to("out")
    app.run(stop_at_end=True)
    assert [record.value for record in cluster.topic("out").read()] == [b'"28.50"']
