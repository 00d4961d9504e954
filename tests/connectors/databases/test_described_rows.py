"""The database sink uses the description of a topic."""

from datetime import UTC, date, datetime
from decimal import Decimal
from uuid import UUID

import msgspec
import pytest

import streamlog
from streamlog import Record, connectors
from streamlog.client.declarations.descriptions import describe
from streamlog.connectors.settings import endpoints
from streamlog.files.column_types import native_headers
from streamlog.values.descriptions import TABLE, Description, Encoding
from tests.connectors.databases.helpers import (
    dead_letters,
    dialect_of,
    export,
    rejected,
    run,
    send,
    send_records,
)
from tests.connectors.declared import LONG, NOON, NewOrder, Order, Paid, Size
from tests.support import waiting

PRICE = Decimal("9.50")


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
        topic.write(Paid(PRICE, NOON), key=7)
    export(cluster, url, "t")
    first, *others = run(url, 'SELECT "key", type, amount, at, receipt FROM t ORDER BY _offset')
    assert first == (7, "Order", None, None, None)
    rows = [(key, Decimal(amount), timestamp(at), receipt) for key, _, amount, at, receipt in others]
    assert rows == [(7, PRICE, NOON, b"\0\xff")] * 60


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
    times = [time.replace(tzinfo=time.tzinfo or UTC) for time in map(timestamp, window)]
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
    cluster.declare_topic("t", key=int, value=NewOrder).write(NewOrder(1, PRICE), key=1)
    send(cluster, "t", (b"x", {"id": 2}), (b"3", {"total": "much"}), (b"4", b"text"), (b"5", {"id": 1.5}))
    assert rejected(cluster, url) == [b"x", b"3", b"4", b"5"]
    assert dead_letters(cluster)[1].value == b'{"total": "much"}'
    assert run(url, "SELECT id FROM t") == [(1,)]


def test_transform_gets_the_stored_bytes_and_takes_precedence(cluster, url: str) -> None:
    def transform(record):
        key = b"member %d" % int.from_bytes(record.key, "big")
        return msgspec.structs.replace(record, key=key, value=b'{"id":1}')

    cluster.declare_topic("t", key="int64", value=NewOrder, partitions=2).write(NewOrder(1, PRICE), key=7)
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


@pytest.mark.parametrize("total", [LONG, Decimal("0.10000000000000001")])
def test_decimals_are_numbers_and_are_never_rounded(cluster, url: str, caplog, total: Decimal) -> None:
    topic, totals = (
        cluster.declare_topic("t", value=NewOrder, partitions=2),
        [PRICE, Decimal(2**60 + 1), total],
    )
    for number in (0, 1):
        topic.write(NewOrder(number, totals[number]))
    export(cluster, url, topic)
    assert run(url, "SELECT MAX(total) FROM t") == [(2**60 + 1,)]
    topic.write(NewOrder(2, total))
    export(cluster, url, topic)
    assert [Decimal(str(cell)) for (cell,) in run(url, "SELECT total FROM t ORDER BY id")] == totals
    assert ("column-became-text" in caplog.text) == (dialect_of(url) == "sqlite")
    caplog.clear()


@pytest.mark.parametrize("is_one_run", [False, True])
def test_imported_boolean_widens_to_an_integer(cluster, url: str, is_one_run: bool) -> None:
    for number, kind in ((1, "boolean"), (5, "integer")):
        send_records(cluster, "t", Record(value=b'{"n":%d}' % number, headers=native_headers({"n": kind})))
        if number == 5 or not is_one_run:
            export(cluster, url, "t")
    assert run(url, "SELECT n FROM t ORDER BY n") == [(1,), (5,)]


@pytest.mark.parametrize(("exists", "options"), [(False, {}), (True, {}), (False, {"auto_evolve": False})])
def test_configured_sink_adds_columns_only_to_its_own_table(cluster, url: str, exists: bool, options) -> None:
    if exists:
        run(url, "CREATE TABLE t (id INT)")
    for row in ({"id": 1}, {"id": 2, "note": "late"}):
        send(cluster, "t", (None, row))
        with connectors.Worker(cluster) as worker:
            endpoints.add(worker, "export", "topic:t", url, options)
            worker.end()
            worker.wait(None)
    if exists or options:
        assert "has no column 'note'" in str(worker.failures["export"])
    else:
        assert run(url, "SELECT note FROM t ORDER BY id") == [(None,), ("late",)]
