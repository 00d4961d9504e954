"""The test helpers and benchmarks accept a declared topic in place of a name, and use its formats."""

import asyncio
from dataclasses import dataclass
from functools import partial
from unittest.mock import ANY

import pytest

import streamlog.aio
from streamlog import Streams, serde
from streamlog.errors import PolicyViolationError
from streamlog.testing import (
    Faults,
    TopologyDriver,
    aio,
    assert_records,
    benchmark_pipeline,
    read_records,
    wait_for_records,
)

measure = partial(benchmark_pipeline, backlog=10, warmup=2, repeats=1)


@dataclass
class Sale:
    total: int


@dataclass
class Refund:
    total: int


FORMATS = {"class": Sale, "union": Sale | Refund, "msgpack": serde.msgpack(Sale), "avro": serde.avro(Sale)}


@pytest.fixture
def sales(cluster, request):
    value = FORMATS[getattr(request, "param", "class")]
    return cluster.declare_topic("sales", key=int, value=value, partitions=2)


@pytest.mark.parametrize("sales", FORMATS, indirect=True)
def test_records_are_decoded(cluster, sales):
    sales.write(Sale(5), key=7)
    [record] = wait_for_records(cluster, sales, lambda record: record.value.total == 5)
    assert read_records(cluster, sales) == [record] and (record.key, record.value) == (7, Sale(5))
    assert (
        read_records(cluster, "sales")[0].key == read_records(cluster, cluster.topic("sales"))[0].key == b"7"
    )
    for right in (7, Sale(5)), (b"7", Sale(ANY)), ANY, record, lambda record: record.key == 7:
        assert_records(cluster, sales, [right])
    for wrong in ("7", Sale(5)), Sale(6), Refund(5), {"total": 6}, None:
        with pytest.raises(AssertionError, match="'sales' differs"):
            assert_records(cluster, sales, [wrong])


@pytest.mark.parametrize(("value", "expected"), [(b'{"sum": 5}', ANY), (b'{"total": 5, "sum": 5}', Sale(5))])
def test_record_that_does_not_fit_fails(cluster, sales, value, expected):
    cluster.topic("sales").write(value)
    with pytest.raises(AssertionError, match="sum"):
        assert_records(cluster, sales, [expected])


def test_asyncio_handle():
    async def main():
        async with streamlog.aio.open(":memory:") as cluster:
            sales, seen = await cluster.declare_topic("sales", value=Sale, partitions=2), []
            await sales.write(Sale(5))
            await aio.assert_records(cluster, sales, [{"total": 5}], quiet=0.01)
            await asyncio.to_thread(measure, seen.append, sales)
            seen += await aio.wait_for_records(cluster, sales) + await aio.read_records(cluster, sales)
            assert [record.value for record in seen] == [Sale(5)] * 14

    asyncio.run(main())


def test_fault_applies_to_the_topic(cluster, sales):
    Faults(cluster).fail_next("Produce", PolicyViolationError, topic=sales)
    cluster.topic("orders").write(b"order")
    with pytest.raises(PolicyViolationError):
        sales.write(Sale(5))


@pytest.mark.parametrize("format", FORMATS)
def test_driver(cluster, format):
    sales, copies = (
        cluster.declare_topic(name, key="int64", value=FORMATS[format]) for name in ("in", "out")
    )
    app = Streams(cluster, "app")
    app.stream("in").to("out")
    with TopologyDriver(app, {sales: 2}) as driver:
        driver.send(sales, Sale(5), key=7, partition=1)
        assert driver.read(copies) == [(7, Sale(5))]
        driver.send(sales, b"malformed")
        assert [record.value for record in driver.records(copies)] == [b"malformed"]


@pytest.mark.parametrize("sales", ["msgpack"], indirect=True)
@pytest.mark.parametrize("kind", ["group", "queue", "output", "explicit"])
def test_benchmark_of_a_handler(cluster, sales, kind):
    options = {
        "queue": {"queue": True},
        "output": {"output": cluster.declare_topic("refunds", key=int, value=Refund)},
        "explicit": {"value_deserializer": "json"},
    }.get(kind, {})
    seen = []
    measure(
        lambda record: seen.append((record.key, record.value)) or Refund(5),
        [(7, Sale(5))],
        topic=sales,
        **options,
    )
    assert seen == [(7, {"total": 5} if kind == "explicit" else Sale(5))] * 12


@pytest.mark.parametrize("key", [int, "int64"])
def test_application_that_is_defined_with_handles(cluster, sales, key):
    counts = cluster.declare_topic("counts", key=key, value=int, table=True)
    app = Streams(cluster, "app")
    app.stream(sales).group_by(lambda sale: sale.total).count("n").to(counts)
    with TopologyDriver(app, {sales: 2}) as driver:
        driver.send(sales, Sale(5), key=7)
        assert driver.read(counts) == [(5, 1)]
        driver.send("sales", Sale(5), key=7)
        assert driver.read("counts") == [(5, 2)]
    assert measure(app, [(7, Sale(5))], topic=sales).records_per_second > 0
    assert read_records(cluster, counts) == []
