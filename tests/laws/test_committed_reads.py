"""Law 11: every reader of streamlog's own API gets only committed records, unless it asks for the others."""

import asyncio
from contextlib import ExitStack, suppress

import pytest

import streamlog
from streamlog import aio
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.groups.resent_copies import copy_headers
from streamlog.streams import Streams
from tests.support.backend_kinds import KINDS, cluster_of_kind

PARTITIONS = [("orders", 0), ("orders", 1)]


def write_orders(cluster):
    orders = cluster.declare_topic("orders", value=bytes, partitions=2)
    with cluster.producer(transactional_id="web") as producer:
        with suppress(KeyError), producer.transaction():
            producer.send(orders, b"aborted", partition=1).result()
            raise KeyError
        with producer.transaction():
            producer.send(orders, b"paid", partition=1)


def assigned(cluster, **options):
    with cluster.consumer(stop_at_end=True, **options) as consumer:
        consumer.assign(PARTITIONS)
        return [record.value for record in consumer]


def columns(cluster, **options):
    values = []
    with cluster.consumer(stop_at_end=True, **options) as consumer:
        consumer.assign(PARTITIONS)
        while not consumer.at_end:
            values += [value for part in consumer.poll_columns(fields=["value"]) for value in part.values]
    return values


def partition_read(cluster, **options):
    return [record.value for record in cluster.topic("orders")[1].read(**options)]


def run(cluster, **options):
    seen = []
    cluster.consumer_group("run", ["orders"], **options).run(seen.append, stop_at_end=True)
    return [record.value for record in seen]


def process(cluster, **options):
    seen = []
    group = cluster.consumer_group("process", ["orders"], **options)
    cluster.process(group, seen.append, "out", exactly_once=False, stop_at_end=True)
    return [record.value for record in seen]


GROUPLESS = [assigned, columns, partition_read]


@pytest.mark.parametrize("kind", [*KINDS, "reader"])
def test_aborted_records_are_read_only_on_request(kind, tmp_path):
    with cluster_of_kind("owner" if kind == "reader" else kind, tmp_path / "c") as cluster:
        write_orders(cluster)
        cluster.create_topic("out")
        if kind == "reader":
            cluster.close()
            cluster = streamlog.open(tmp_path / "c", mode="r")
        with cluster:
            for read in GROUPLESS if kind == "reader" else [*GROUPLESS, run, process]:
                assert read(cluster) == [b"paid"], read
            for read in GROUPLESS:
                assert read(cluster, isolation_level="read_uncommitted") == [b"aborted", b"paid"], read


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("level", ["read_committed", "read_uncommitted"])
def test_resent_copy_reaches_only_its_group(kind, level, tmp_path):
    with cluster_of_kind(kind, tmp_path / "c") as cluster:
        cluster.declare_topic("orders", value=bytes, partitions=2)
        with cluster.producer(transactional_id="resend") as producer, producer.transaction():
            producer.send("orders", b"paid", partition=1)
            producer.send("orders", b"copy", partition=1, headers=copy_headers("orders", "run", 0))
        for read in (assigned, columns):
            assert read(cluster, isolation_level=level) == [b"paid"], read
            assert read(cluster, isolation_level=level, group_id=f"other {read.__name__}") == [b"paid"], read
        assert partition_read(cluster) == [b"paid"]
        assert columns(cluster, group_id="run", enable_auto_commit=False) == [b"paid", b"copy"]
        assert run(cluster, isolation_level=level) == [b"paid", b"copy"]


@pytest.mark.parametrize("max_records", [1, 500])
def test_first_transaction_that_begins_during_a_fetch_stays_hidden(max_records):
    with (
        streamlog.open(":memory:", brokers=3) as cluster,
        cluster.consumer() as consumer,
        ExitStack() as stack,
    ):
        cluster.declare_topic("orders", value=bytes, partitions=2, replication_factor=3)
        with cluster.producer() as producer:
            producer.send("orders", b"paid", partition=1)
        consumer.assign([("orders", 1)])
        consumer.seek(("orders", 1), 0)
        backend = engine_of(consumer).backend
        fetch = backend._unchecked_fetch
        if fetch is None:
            pytest.skip("needs the C extension")

        def begin_and_fetch(count):
            producer = stack.enter_context(cluster.producer(transactional_id="t"))
            stack.enter_context(producer.transaction())
            producer.send("orders", b"open", partition=1).result()
            return fetch(count)

        backend._unchecked_fetch = begin_and_fetch
        records = consumer.poll(10, max_records) + consumer.poll(0)
        assert [record.value for record in records] == [b"paid"]


def test_asyncio_group_skips_aborted_records(tmp_path):
    async def values():
        async with (
            aio.open(tmp_path) as cluster,
            cluster.consumer_group("g", ["orders"]).consumer(stop_at_end=True) as consumer,
        ):
            return [record.value async for record in consumer]

    with streamlog.open(tmp_path) as cluster:
        write_orders(cluster)
    assert asyncio.run(values()) == [b"paid"]


def test_at_least_once_application_skips_aborted_records():
    with streamlog.open(":memory:") as cluster:
        write_orders(cluster)
        app = Streams(cluster, "copy", exactly_once=False)
        app.stream("orders", value="bytes").to("copies", value="bytes")
        app.run(stop_at_end=True)
        assert [record.value for record in cluster.topic("copies").read()] == [b"paid"]


def test_open_transaction_holds_back_readers_and_counts_as_lag():
    with streamlog.open(":memory:") as cluster:
        write_orders(cluster)
        run(cluster)
        with cluster.producer(transactional_id="slow") as producer, producer.transaction():
            producer.send("orders", b"open", partition=1).result()
            assert [read(cluster) for read in GROUPLESS] == [[b"paid"]] * len(GROUPLESS)
            assert sum(cluster.consumer_group("run").lag().values()) == 1
