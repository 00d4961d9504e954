"""The console shows, finds and writes records in the formats of their topic's description."""

from dataclasses import dataclass
from decimal import Decimal

from streamlog import serde


@dataclass
class Order:
    total: Decimal


def test_binary_formats_are_shown_searched_and_written_as_text(cluster, client):
    orders = cluster.declare_topic("orders", key="int64", value=serde.msgpack(Order), partitions=2)
    orders.write(Order(Decimal("9.50")), 7)
    client.sample()
    client.post(
        "/topics/orders/produce",
        key="4242",
        key_format="text",
        value='{"total": 100.25}',
        value_format="json",
    )
    assert {record.key: record.value.total for record in orders.read()} == {7: 9.5, 4242: 100.25}
    client.sample()
    for query in ("4242", "WHERE+key+=+4242", "WHERE+total+>+10"):
        page = client.page(f"/topics/orders/messages?q={query}", "100.25")
        assert ">9.50<" not in page
    assert "decimal" in client.page("/topics/orders/schema", "int64")


def test_record_that_the_class_cannot_read_is_sent_only_as_hexadecimal(cluster, client):
    orders = cluster.declare_topic("orders", value=Order, partitions=2)
    client.sample()
    form = {"key": "", "key_format": "null"}
    for text, format, status in ('{"total": "many"}', "json", 400), ("{}", "text", 400), ("7b7d", "hex", 303):
        client.post("/topics/orders/produce", status, value=text, value_format=format, **form)
    assert [record.value for record in cluster.topic(orders.name).read()] == [b"{}"]
