"""A filter on a key stays in effect with a condition or text, and in "Open in SQL"."""

from __future__ import annotations

import html
import re
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from urllib.parse import parse_qs, urlsplit
from uuid import UUID

import pytest


@dataclass(frozen=True)
class Seat:
    row: int
    letter: str


KEYS = {
    "str": (str, "o'neil", "other"),
    "int": (int, 7, 8),
    "int64": ("int64", 7, 8),
    "uuid": (UUID, UUID(int=1), UUID(int=2)),
    "bytes": (bytes, b"\xff\0", b"\xfe\0"),
    "date": (date, date(2026, 1, 5), date(2026, 1, 6)),
    "decimal": (Decimal, Decimal("1.5"), Decimal("2.5")),
    "class": (Seat, Seat(1, "a"), Seat(1, "b")),
}


@pytest.mark.parametrize("is_table", [False, True])
@pytest.mark.parametrize("name", KEYS)
def test_key_filter_is_combined_with_other_filters(cluster, client, name, is_table):
    key_format, key, other = KEYS[name]
    topic = cluster.declare_topic("orders", key=key_format, value="json", partitions=2, table=is_table)
    for total, word in enumerate(["tea", "jam", "tea"]):
        for one in (key, other):
            topic.write({"total": total, "word": word, "is_wanted": one == key}, key=one)
    stored = next(record.key for record in cluster.topic("orders").read() if b"true" in record.value)
    client.sample()
    path = f"/topics/orders/messages?key=0x{stored.hex()}"
    for typed, totals in {"": "012", "WHERE+total+>+0+OR+total+<+0": "12", "tea": "02"}.items():
        records = client.json(f"{path}&q={typed}")["records"]
        assert "".join(sorted(record["fields"]["total"]["text"] for record in records)) == totals

    page = client.page(f"{path}&q=WHERE+total+=+2+OR+total+=+1", "to-sql")
    assert 'name="key"' in re.search(r'<form class="field where".*?</form>', page, re.DOTALL)[0]
    link = html.unescape(re.search(r'id="to-sql" class="button" href="([^"]+)"', page)[1])
    [statement] = parse_qs(urlsplit(link).query)["q"]
    rows = sorted((row.total, row.is_wanted) for row in cluster.sql(statement))
    assert rows == [(1, True), (2, True)][is_table:]
