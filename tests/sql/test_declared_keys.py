"""SQL compares keys as `get` does: by their value if their type is declared, and otherwise by their bytes."""

from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from functools import partial
from uuid import UUID

import pytest

import streamlog
from tests.sql.typed_records import rows

ID = UUID("6f9619ff-8b86-4011-b42d-00c04fc964ff")


@dataclass(frozen=True)
class Seat:
    row: int
    letter: str


SPELLINGS = [
    (42, b"042"),
    (42, b'"42"'),
    (ID, str(ID).upper().encode()),
    (ID, f'"{ID}"'.encode()),
    (ID, ID.hex.encode()),
    (date(2026, 1, 5), b'"2026-01-05"'),
    (Seat(1, "a"), b'{"row": 1, "letter": "a"}'),
    (Decimal("1.5"), b'"1.50"'),
    (datetime(2026, 1, 5, 12, tzinfo=UTC), b'"2026-01-05T14:00:00+02:00"'),
]


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", sync="off") as cluster:
        yield cluster


@pytest.mark.parametrize(("key", "stored"), SPELLINGS, ids=repr)
@pytest.mark.parametrize("is_last", [False, True])
def test_spellings_of_a_key_are_one_row(cluster, key, stored, is_last):
    table = cluster.declare_topic("t", key=type(key), value=int, table=True, partitions=2)
    raw, now_ms = cluster.topic("t"), 1_600_000_000_000
    partition = table.write(0, key=key, timestamp=now_ms).partition
    writes = [
        partial(raw.write, key=stored, partition=partition),
        partial(raw.write, key=next(iter(raw.read())).key),
    ]
    for value, write in enumerate(writes[::-1] if is_last else writes, 1):
        write(b"%d" % value, timestamp=now_ms + value)
    assert table.get(key) == 2
    assert rows(cluster, "SELECT value FROM t") == [(2,)]
    for _ in range(0 if isinstance(key, Seat) else 3):
        assert rows(cluster, "SELECT value FROM t WHERE key = ?", key) == [(2,)]
    cluster.sql("CREATE TABLE total AS SELECT SUM(value) AS n, COUNT(*) AS size FROM t")
    assert rows(cluster, "SELECT n, size FROM total") == [(2, 1)]
    table.write(None, key=key, timestamp=now_ms + 3)
    assert rows(cluster, "SELECT value FROM t") == []
    assert rows(cluster, "SELECT size FROM total") == [(0,)]


@pytest.mark.parametrize(
    "declared", [None, {"key": bytes}, {"key": bytes, "table": True}, {"key": bytes, "index": True}]
)
@pytest.mark.parametrize("key", [b"ann", b"\xff\x00", "é".encode()])
def test_bytes_match_the_key_that_has_them(cluster, declared, key):
    if declared is None:
        cluster.create_topic("t", partitions=2)
    else:
        cluster.declare_topic("t", value=dict, partitions=2, **declared)
    cluster.topic("t").write(b'{"n": 1}', key=key)
    cluster.topic("t").write(b'{"n": 2}', key=b"bob")
    for wanted, n in [("bob", 2)] * 3 + [(key, 1), (b"bob", 2)] * 3:  # A plan is reused from its third run.
        assert rows(cluster, "SELECT n FROM t WHERE key = ?", wanted) == [(n,)]
    assert rows(cluster, "SELECT n FROM t WHERE key <> ?", key) == [(2,)]
    assert rows(cluster, "SELECT n FROM t WHERE key IN (?, ?) OR n < 0 ORDER BY n", key, b"bob") == [
        (1,),
        (2,),
    ]
    cluster.sql("CREATE STREAM found AS SELECT n FROM t WHERE key = ?", key)
    assert rows(cluster, "SELECT n FROM found") == [(1,)]
