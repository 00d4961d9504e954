"""Files, servers and functions receive the records of declared topics with their types."""

import json
from datetime import UTC, date
from decimal import Decimal

import pytest

from streamlog import connectors, serde
from streamlog.client.declarations.descriptions import describe
from streamlog.values.descriptions import TABLE, Description, Encoding
from tests.connectors.databases.helpers import dead_letters, send
from tests.connectors.declared import LONG, NOON, NewOrder, Order, Paid, copy
from tests.connectors.http_server import serving

parquet = pytest.importorskip("pyarrow.parquet")


@pytest.mark.parametrize(
    ("format", "key", "at"), [("int64", 42, NOON), (date, NOON.date(), NOON.replace(tzinfo=UTC))]
)
def test_parquet_has_the_declared_types(cluster, tmp_path, format, key, at) -> None:
    topic = cluster.declare_topic("t", key=format, value=Paid, partitions=2)
    amounts = [Decimal("1E+3"), LONG]
    for amount in amounts:
        topic.write(Paid(amount, at), key=key)
        copy(cluster, connectors.parquet(tmp_path))
    rows = parquet.read_table(tmp_path, columns=["key", "amount", "at", "receipt"]).to_pylist()
    assert rows == [{"key": key, "amount": amount, "at": at, "receipt": b"\0\xff"} for amount in amounts]


def test_parquet_has_counts_and_windows(cluster, tmp_path) -> None:
    send(cluster, "t", (b"a@1000-5000", 2))
    describe(cluster, "t", Description(Encoding("computed", window_ms=0), Encoding("json"), TABLE))
    copy(cluster, connectors.parquet(tmp_path))
    [row] = parquet.read_table(tmp_path).to_pylist()
    assert (row["value"], row["window_start"].timestamp(), row["window_end"].timestamp()) == (2, 1, 5)


def test_csv_has_the_columns_of_all_classes(cluster, tmp_path) -> None:
    topic = cluster.declare_topic("t", value=Order | Paid, partitions=2)
    for event in (Order(1, 5), Paid(Decimal("-9.50"), NOON)):
        topic.write(event)
        copy(cluster, connectors.file(tmp_path / "t.csv"))
    assert (tmp_path / "t.csv").read_text().splitlines() == [
        "type,id,total,amount,at,receipt",
        "Order,1,5,,,",
        "Paid,,,-9.50,2026-03-01T12:00:00,AP8=",
    ]


def test_webhook_gets_json_with_new_defaults(cluster) -> None:
    cluster.declare_topic("t", value=serde.msgpack(Order), partitions=2).write(Order(1, 5))
    cluster.declare_topic("t", value=serde.msgpack(NewOrder))
    with serving() as server:
        copy(cluster, connectors.webhook(server.url))
    assert server.bodies == [b'{"id":1,"total":"5","currency":"EUR"}']


@pytest.mark.parametrize(("key_ignore", "count"), [(None, 2), (False, 1)])
def test_search_keeps_each_event_by_default(cluster, key_ignore, count: int) -> None:
    topic = cluster.declare_topic("t", key="int64", value=NewOrder, partitions=2)
    for number in (1, 2):
        topic.write(NewOrder(number, LONG), key=42)
    with serving(lambda request: (200, {}, b'{"errors":false}')) as server:
        copy(cluster, connectors.search(server.url, key_ignore=key_ignore))
    lines = [json.loads(line, parse_float=Decimal) for line in b"".join(server.bodies).splitlines()]
    ids = {action["_id"] for line in lines[::2] for action in line.values()}
    assert (len(ids), lines[1]["total"], lines[1].get("key", min(ids))) == (count, LONG, "42")


def test_function_gets_objects_only_from_a_handle(cluster) -> None:
    topic = cluster.declare_topic("t", key=int, value=Order, partitions=2)
    topic.write(Order(1, 5), key=7)
    send(cluster, "t", (b"7", b"text"))
    typed, raw = [], []
    copy(cluster, typed.extend, topic, errors_deadletterqueue_topic_name="letters")
    copy(cluster, raw.extend, name="raw")
    assert [(record.key, record.value) for record in typed] == [(7, Order(1, 5))]
    assert [letter.value for letter in dead_letters(cluster)] == [b"text"]
    assert [(record.value, record.headers) for record in raw] == [(b'{"id":1,"total":5}', ()), (b"text", ())]


def test_csv_of_a_table_has_its_current_rows_with_keys(cluster, tmp_path) -> None:
    topic = cluster.declare_topic("t", key="int64", value=Order, table=True, partitions=2)
    for row, line in ((Order(1, 5), "7,1,5\n"), (Order(1, 6), "7,1,6\n"), (None, "")):
        topic.write(row, key=7)
        copy(cluster, connectors.file(tmp_path / "t.csv"), topic)
        assert (tmp_path / "t.csv").read_text() == "key,id,total\n" + line
