"""A filter on a key stays in effect with a condition or text, and in "Open in SQL"."""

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


@pytest.mark.parametrize("is_table", [False, True])
def test_open_in_sql_keeps_partitions_and_period_and_reports_a_dropped_text(cluster, client, is_table):
    topic = cluster.declare_topic("orders", key=str, value="json", partitions=2, table=is_table)
    for number in range(8):
        topic.write({"total": number}, key=str(number))
    client.sample()
    page = client.page("/topics/orders/messages?partition=1&since=1000000000000&q=total", "to-sql")
    link = html.unescape(re.search(r'id="to-sql" class="button" href="([^"]+)"', page)[1])
    [statement] = parse_qs(urlsplit(link).query)["q"]
    assert "rowtime >= 1000000000000" in statement and "The text filter is not included" in statement
    wanted = [record.value["total"] for record in topic.read() if record.partition == 1]
    assert 0 < len(wanted) < 8 and sorted(row.total for row in cluster.sql(statement)) == sorted(wanted)
