"""Compaction removes the older spellings of a declared table's key, and only those that `get` takes for that key."""

from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from uuid import UUID

import pytest

from streamlog.client.services.internals import admin_of

ID = b"0000000a-0000-0000-0000-000000000005"


@dataclass(frozen=True)
class Seat:
    row: int
    price: Decimal


KEYS = [
    (int, b"042", b"42", True),
    (int, b'"42"', b'{"id":42}', True),
    (int, b"-0", b"0", True),
    (int, b"42", b"42.0", False),
    (int, b"x", b"\xff", False),
    (UUID, b'"%b"' % ID, ID.upper(), True),
    (date, b"2026-01-05", b'"2026-01-05"', True),
    (Decimal, b'"1.50"', b'"1.5"', True),
    (Decimal, b'"1.5"', b'"1.5000000000000000000000000000000001"', False),
    (float, b"1", b"1.0", True),
    (datetime, b'"2026-01-05T14:00:00+02:00"', b'"2026-01-05T12:00:00Z"', True),
    (datetime, b'"2026-01-05T12:00:00"', b'"2026-01-05T12:00:00Z"', False),
    (Seat, b'{"row": 1, "price": "1.5"}', b'{"price":"1.5","row":1}', True),
    (Seat, b'{"price":"1.50","row":1}', b'{"price":"1.5","row":1}', True),
    (Seat, b'{"price":1.50,"row":1}', b'{"price":"1.5","row":1}', True),
    (Seat, b'{"price":"x","row":1}', b'{"price":"y","row":1}', False),
    (Seat, b'["1.50"]', b'["1.5"]', False),
    (Seat, b'{"price":"1.5","row":1}', b'{"price":"1.5","row":true}', False),
    (tuple[str, Decimal], b'["1.50","1"]', b'["1.5","1"]', False),
    (str, b"042", b"42", False),
    (str, b'"a"', b"a", False),
]


@pytest.mark.parametrize(("key", "older", "newer", "are_equal"), KEYS)
def test_older_spelling_is_removed(prices, key, older, newer, are_equal):
    table = prices.cluster.declare_topic("t", key=key, value=int, table=True, partitions=2)
    raw = prices.cluster.topic("t")
    for stored, value in (older, b"1"), (newer, b"2"):
        raw.write(value, key=stored, partition=0)
        admin_of(prices.cluster).compact("t")
    assert [record.key for record in raw.read()] == ([newer] if are_equal else [older, newer])
    if are_equal:
        assert [value for _, value in table.items()] == [2]


@pytest.mark.parametrize("partition", [0, 1])
def test_row_that_another_spelling_has_deleted_stays_deleted(prices, partition):
    table = prices.cluster.declare_topic("t", key=int, value=int, table=True, partitions=2)
    prices.cluster.topic("t").write(b"1", key=b"042", partition=partition)
    prices.clock.advance(1)
    for key, value in (42, None), (1, 1):
        table.write(value, key=key, partition=0)
    prices.wait()
    prices.wait()
    prices.reopen()
    assert prices.cluster.declare_topic("t", key=int, value=int, table=True).items() == [(1, 1)]
