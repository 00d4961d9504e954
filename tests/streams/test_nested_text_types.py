"""An application's expressions get the decimals and durations within untyped JSON with their described types."""

from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal

import pytest

import streamlog
from streamlog import Streams, col, max_


@dataclass
class Price:
    amount: Decimal
    code: str
    wait: timedelta


@dataclass
class Order:
    shop: str
    price: Price


@pytest.mark.parametrize("is_class", [True, False])
def test_nested_field_is_ordered_by_value(is_class):
    with streamlog.open(":memory:", sync="off") as cluster:
        if is_class:
            cluster.declare_topic("orders", value=Order, partitions=2)
        else:
            columns = "shop STRING, price STRUCT<amount DECIMAL(9, 2), code STRING, wait INTERVAL>"
            cluster.sql(f"CREATE STREAM orders ({columns}) WITH (partitions=2)")
        with cluster.producer() as producer:
            for number in 9, 100:
                price = f'{{"amount":"{number}.50","code":"{number}","wait":"PT{number}S"}}'
                producer.send("orders", f'{{"shop":"a","price":{price}}}'.encode())
        app = Streams(cluster, "prices")
        highest = {name: max_(col.price[name]) for name in ("amount", "code", "wait")}
        app.stream("orders", value="json").group_by(col.shop).aggregate("highest", **highest)
        app.run(stop_at_end=True)
        expected = {"amount": Decimal("100.50"), "code": "9", "wait": timedelta(seconds=100)}
        assert app.store("highest")["a"] == expected
