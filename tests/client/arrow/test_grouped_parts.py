"""Small parts are parsed together, with the same result as when each is parsed by itself."""

from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal

import pytest

import streamlog
from streamlog.client.arrow import export
from streamlog.errors import DeserializationError

pytest.importorskip("pyarrow")


@dataclass
class Order:
    total: Decimal
    at: datetime | None
    tags: list[str]


def outcome(read):
    try:
        table = read()
    except DeserializationError as error:
        return str(error)
    table.validate(full=True)
    return table.schema, table.to_pylist()


@pytest.mark.parametrize(
    "irregular",
    [
        None,
        b'{"total":"0.00001","at":null,"tags":[]}',
        b'{"total":"1E+3","at":"2026-05-01T00:00:00","tags":[]}',
        b'{"total":"%s","at":null,"tags":[]}' % (b"9" * 37),
        b"not JSON",
    ],
    ids=["tombstone", "larger scale", "no zone", "too many digits", "malformed"],
)
def test_grouping_does_not_change_the_result(monkeypatch, irregular):
    with streamlog.open(":memory:") as cluster:
        orders = cluster.declare_topic("orders", key=int, value=Order, partitions=6)
        with cluster.producer() as producer:
            for number in range(40):
                at = datetime(2026, 5, 1, minute=number, tzinfo=UTC)
                order = Order(Decimal(number) / 4, at, ["a"] * (number % 3))
                producer.send(orders, order, key=number, partition=number % 5)
            for _ in range(2):
                producer.send("orders", irregular, key=b"99", partition=5)
        outcomes = []
        for size in (0, 3_000, export.GROUP_BYTES):
            monkeypatch.setattr(export, "GROUP_BYTES", size)
            outcomes.append((outcome(orders.to_arrow), outcome(lambda: orders.arrow_batches().read_all())))
    assert outcomes[0] == outcomes[1] == outcomes[2]
    assert isinstance(outcomes[0][0], str) == (irregular == b"not JSON")
