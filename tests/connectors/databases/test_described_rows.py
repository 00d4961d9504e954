"""The database sink uses the description of a topic."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import date, datetime, timezone
from decimal import Decimal
from enum import Enum
from uuid import UUID

import msgspec
import pytest

import streamlog
from streamlog import connectors
from streamlog.client.cluster.descriptions import describe
from streamlog.values.descriptions import TABLE, Description, Encoding
from tests import waiting
from tests.connectors.databases.helpers import dead_letters, export, rejected, run, send

LONG = Decimal("12345678901234567890.123456789")
NOON = datetime(2026, 3, 1, 12)


class Size(Enum):
    LARGE = "large"


@dataclass
class Order:
    id: int
    total: int


@dataclass
class NewOrder:
    id: int
    total: Decimal
    currency: str | None = "EUR"


@dataclass
class Paid:
    amount: Decimal
    at: datetime
    receipt: bytes = b"\0\xff"


@pytest.fixture(autouse=True)
def no_warnings(caplog):
    yield
    assert not [record.message for record in caplog.get_records("call") if record.levelname == "WARNING"]


def timestamp(stored) -> datetime:
    return datetime.fromisoformat(str(stored))


@pytest.mark.parametrize(
    ("format", "key", "text"),
    [
        ("int64", 42, "42"),
        (int, -7, "-7"),
        (UUID, UUID(int=1), str(UUID(int=1))),
        (date, date(2026, 3, 1), "2026-03-01"),
        (Size, Size.LARGE, "large"),
        ("json", "ann", "ann"),
    ],
)
def test_declared_keys_identify_rows(cluster, url: str, format, key, text: str) -> None:
    topic = cluster.declare_topic("t", key=format, value=Order, table=True, partitions=2)
    topic.write(Order(1, 5), key=key)
    topic.write(Order(1, 6), key=key)
    export(cluster, url, "t")
    [(stored, total)] = run(url, 'SELECT "key", total FROM t')
    assert (str(stored), isinstance(stored, int), total) == (text, isinstance(key, int), 6)
    topic.write(None, key=key)
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t") == []


def test_events_get_a_row_each_with_the_columns_of_all_classes(cluster, url: str) -> None:
    topic = cluster.declare_topic("t", key=int, value=Order | Paid, partitions=2)
    topic.write(Order(1, 5), key=7)
    export(cluster, url, "t")
    for _ in range(60):
        topic.write(Paid(LONG, NOON), key=7)
    export(cluster, url, "t")
    first, *others = run(url, 'SELECT "key", type, amount, at, receipt FROM t ORDER BY _offset')
    assert first == (7, "Order", None, None, None)
    rows = [(key, Decimal(amount), timestamp(at), receipt) for key, _, amount, at, receipt in others]
    assert rows == [(7, LONG, NOON, b"\0\xff")] * 60


@pytest.mark.parametrize("exists", [False, True])
def test_key_option_or_existing_table_identifies_events(cluster, url: str, exists: bool) -> None:
    topic = cluster.declare_topic("t", key="int64", value=Order, partitions=2)
    if exists:
        run(url, "CREATE TABLE t (id INT PRIMARY KEY, total INT)")
    topic.write(Order(1, 5), key=1)
    topic.write(Order(1, 6), key=1)
    export(cluster, url, "t", key=None if exists else "id")
    assert run(url, "SELECT * FROM t") == [(1, 6)]


def test_running_sink_follows_a_changed_class(cluster, url: str) -> None:
    old = cluster.declare_topic("t", value=Order, partitions=2)
    old.write(Order(1, 5))
    with connectors.Worker(cluster) as worker:
        worker.sink("export", connectors.sql(url, auto_evolve=True), "t")
        waiting.until(lambda: worker.copied == 1, "nothing was copied")
        cluster.declare_topic("t", value=NewOrder).write(NewOrder(2, Decimal("1.250"), None))
        waiting.until(lambda: worker.copied == 2 or worker.failures, "the new class was not copied")
        old.write(Order(3, 7))
        worker.run(stop_at_end=True)
    assert run(url, "SELECT total, currency FROM t ORDER BY id") == [(5, "EUR"), (1.25, None), (7, "EUR")]


def test_windowed_numbers_have_their_start_and_end(cluster, url: str) -> None:
    cluster.create_topic("t", partitions=2)
    describe(cluster, "t", Description(Encoding("computed", window_ms=60_000), Encoding("json"), TABLE))
    for number in (2, 2.5):
        send(cluster, "t", (b'"large"@120000', number))
        export(cluster, url, "t")
        [(key, value, *window)] = run(url, 'SELECT "key", value, window_start, window_end FROM t')
        assert (key, value) == ("large@120000", number)
    times = [time.replace(tzinfo=time.tzinfo or timezone.utc) for time in map(timestamp, window)]
    assert [time.timestamp() for time in times] == [120, 180]


def test_existing_table_keeps_its_columns_and_quoted_keys(cluster, url: str) -> None:
    run(
        url,
        "CREATE TABLE t (size VARCHAR(20) PRIMARY KEY, value INT)",
        """INSERT INTO t VALUES ('"large"@0', 1)""",
    )
    send(cluster, "t", (b'"large"@0', 2))
    describe(cluster, "t", Description(Encoding("computed", window_ms=60_000), Encoding("json"), TABLE))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t") == [('"large"@0', 2)]


def test_records_that_contradict_the_declaration_are_rejected(cluster, url: str) -> None:
    cluster.declare_topic("t", key=int, value=NewOrder).write(NewOrder(1, LONG), key=1)
    send(cluster, "t", (b"x", {"id": 2}), (b"3", {"total": "much"}), (b"4", b"text"), (b"5", {"id": 1.5}))
    assert rejected(cluster, url) == [b"x", b"3", b"4", b"5"]
    assert dead_letters(cluster)[1].value == b'{"total": "much"}'
    assert run(url, "SELECT id FROM t") == [(1,)]


def test_transform_gets_the_stored_bytes_and_takes_precedence(cluster, url: str) -> None:
    def transform(record):
        key = b"member %d" % int.from_bytes(record.key, "big")
        return msgspec.structs.replace(record, key=key, value=b'{"id":1}')

    cluster.declare_topic("t", key="int64", value=NewOrder, partitions=2).write(NewOrder(1, LONG), key=7)
    export(cluster, url, "t", transform=transform)
    assert run(url, "SELECT * FROM t") == [("member 7", 1)]


@pytest.mark.parametrize(("is_declared_first", "key"), [(True, "ann"), (False, '"ann"')])
def test_first_reading_is_kept_through_a_reset(cluster, url: str, is_declared_first: bool, key: str) -> None:
    cluster.create_topic("t", partitions=2, retention_ms=-1)
    if is_declared_first:
        cluster.declare_topic("t", key="json", value=Order, table=True)
    send(cluster, "t", (b'"ann"', Order(1, 5).__dict__))
    export(cluster, url, "t")
    describe(cluster, "t", Description(Encoding("computed")))
    run(url, "DELETE FROM t")
    cluster.connectors.reset("export")
    export(cluster, url, "t")
    assert run(url, 'SELECT "key" FROM t') == [(key,)]


def test_reading_moves_with_a_mirror(cluster, url: str) -> None:
    cluster.declare_topic("t", key="int64", value=Order, table=True, partitions=2).write(Order(1, 5), key=7)
    export(cluster, url, "t")
    with streamlog.open(":memory:") as target:
        with connectors.Worker(target) as worker:
            worker.source("move", connectors.mirror(cluster, topics=["t"], groups=["connect-export"]))
            worker.run(stop_at_end=True)
        target.declare_topic("t", key="int64", value=Order, table=True).write(Order(1, 6), key=7)
        export(target, url, "t")
    assert run(url, 'SELECT "key", total FROM t') == [(7, 6)]
