"""`to_arrow` of a declared topic."""

import asyncio
from dataclasses import asdict, dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from uuid import UUID

import pytest

import streamlog
from streamlog import aio
from streamlog.errors import DeserializationError

arrow = pytest.importorskip("pyarrow")


@dataclass
class Old:
    id: int


@dataclass
class Order:
    id: int
    total: Decimal = Decimal("0.5")
    placed: datetime | None = None
    paid: datetime | None = None
    prices: list[Decimal] = field(default_factory=list)
    logo: bytes = b"\xff"


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        yield cluster


def test_columns_have_the_declared_types(cluster) -> None:
    cluster.declare_topic("t", key=int, value=Old, partitions=2).write(Old(1), key=1, partition=0)
    topic = cluster.declare_topic("t", key=int, value=Order)
    noon, total = datetime(2026, 3, 1, 12), Decimal("12345678901234567890.123456789")
    order = asdict(Order(2, total, noon, noon.replace(tzinfo=UTC), [Decimal("1.25")]))
    topic.write(Order(**order), key=2, partition=1)
    by_name = cluster.topic("t")
    for table in (
        one for handle in (topic, by_name) for one in (handle.to_arrow(), handle.arrow_batches().read_all())
    ):
        old, new = table.sort_by("key").select(list(order)).to_pylist()
        assert (old["total"], old["logo"], new) == (Decimal("0.5"), b"\xff", order)
        assert table["total"].type == arrow.decimal128(38, 9)
    assert topic.to_arrow(end=0)["id"].type == arrow.int64()
    for table in (by_name.to_arrow("json"), topic.to_arrow("json", key="bytes")):
        assert (table["key"].type, table["total"].type) == (arrow.binary(), arrow.string())


@pytest.mark.parametrize(
    ("format", "value"),
    [
        ("int64", 42),
        (date, date(2026, 3, 1)),
        (str, "a"),
        (UUID, UUID(int=1)),
        (bytes, b"\xff"),
        ("msgpack", "a"),
    ],
)
def test_plain_keys_and_values(cluster, format, value) -> None:
    topic = cluster.declare_topic("t", key=format, value=format, partitions=2)
    topic.write(value, key=value)
    [row] = topic.to_arrow(latest=True).to_pylist()
    assert row["key"] == row["value"] == (str(value) if format is UUID else value)


@pytest.mark.parametrize("value", [b'{"id":1.5}', b'{"total":"much"}', b"[]", b"text"])
def test_record_of_another_type_is_reported(cluster, value: bytes) -> None:
    topic = cluster.declare_topic("t", value=Order)
    topic.write(Order(1))
    with cluster.producer() as producer:
        producer.send("t", value)
    for handle in (topic, cluster.topic("t")):
        with pytest.raises(DeserializationError, match="record 1 of t-0"):
            handle.to_arrow()


def test_json_format_reads_a_record_that_does_not_fit(cluster) -> None:
    cluster.declare_topic("t", value=Order)
    with cluster.producer() as producer:
        producer.send("t", b'{"total":"much"}')
    assert cluster.topic("t").to_arrow(value="json")["total"].to_pylist() == ["much"]


def test_asyncio_handle_has_the_declared_types() -> None:
    async def export():
        async with aio.open(":memory:") as cluster:
            topic = await cluster.declare_topic("t", key=int, value=Order)
            await topic.write(Order(1), key=7)
            return await topic.to_arrow(), await cluster.topic("t").to_arrow()

    declared, by_name = asyncio.run(export())
    assert declared.select(["key", "total"]).to_pylist() == [{"key": 7, "total": Decimal("0.5")}]
    assert by_name["total"].to_pylist() == [Decimal("0.5")]
