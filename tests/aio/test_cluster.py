"""Tests for the asyncio cluster: opening, topics, partitions and closing."""

import asyncio
import inspect
import subprocess
import sys
import threading
from functools import partial
from pathlib import Path

import pytest

import streamlog
import streamlog.aio
from streamlog.client.cluster.registry import registry
from streamlog.errors import (
    ClosedError,
    ConfigError,
    DeliveryError,
    IllegalStateError,
    ReadOnlyError,
    TopicAlreadyExistsError,
    UnsupportedOperationError,
)
from tests.aio.loops import in_loop, until, watched

LATE_OR_MISSING = {
    # Attributes of the blocking classes that have no asyncio equivalent. The cluster's are rarely needed, and
    # state stores are meant for CPU-bound programs that run in threads.
    "Cluster": {
        "add_broker",
        "cluster_id",
        "connectors",
        "elect_leaders",
        "network",
        "reassign",
        "state_store",
    },
    "Topic": {"arrow_batches"},  # other libraries pull from it with blocking calls
    "Partition": set(),
    "Producer": set(),
    "Consumer": set(),
    "ConsumerGroup": set(),
    "EventStore": set(),
    "ShareConsumer": set(),
    "ShareGroup": set(),
}


@in_loop
async def test_open_create_topic_and_read_partition(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    with watched(monkeypatch):
        async with streamlog.aio.open(tmp_path / "c", sync="normal") as cluster:
            topic = await cluster.create_topic("orders", partitions=2, config={"retention.ms": 1_000_000})
            with pytest.raises(TopicAlreadyExistsError):
                await cluster.create_topic("orders")
            assert topic == await cluster.create_topic("orders", exist_ok=True)
            await topic.add_partitions(3)
            await topic.alter_config({"retention.ms": None})
            async with cluster.producer() as producer:
                await producer.send("orders", b"x", partition=2)
            assert [record.value for record in await topic[2].read()] == [b"x"]
            assert await topic[2].delete_records(-1) == 1
            await cluster.backup(tmp_path / "copy")
            await cluster.clean()
            assert len(await cluster.metrics()) > 0
    with streamlog.open(tmp_path / "c") as blocking:
        assert blocking.topics == ["orders"] and len(blocking.topic("orders")) == 3


@in_loop
async def test_topics_can_be_queried_with_sql() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await cluster.sql("CREATE STREAM clicks (page STRING); INSERT INTO clicks VALUES ('/'), ('/cart')")
        rows = await cluster.sql("SELECT page FROM clicks WHERE page <> ?", "/")
        assert [row.page for row in rows] == ["/cart"]
        assert [row.page async for row in cluster.sql("SELECT page FROM clicks")] == ["/", "/cart"]
        with pytest.raises(UnsupportedOperationError, match="`async for row in cluster"):
            await cluster.sql("SELECT page FROM clicks EMIT CHANGES")


@in_loop
@pytest.mark.parametrize("select", ["SELECT 1 AS n FROM clicks", "SELECT COUNT(*) AS n FROM clicks"])
async def test_push_query_yields_rows_until_cancelled(select) -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await cluster.sql("CREATE STREAM clicks (page STRING); INSERT INTO clicks VALUES ('/')")
        seen: list[int] = []

        async def watch() -> None:
            async for row in cluster.sql(f"{select} EMIT CHANGES"):
                seen.append(row.n)
                if len(seen) == 3:
                    enough.set()
                else:
                    await cluster.sql("INSERT INTO clicks VALUES ('/')")

        enough = asyncio.Event()
        watching = asyncio.create_task(watch())
        await enough.wait()
        watching.cancel()  # while it waits for a fourth row
        with pytest.raises(asyncio.CancelledError):
            await watching
        assert seen == ([1, 1, 1] if "1 AS" in select else [1, 2, 3])
        await until(lambda: not any("streamlog-aio-sql" in one.name for one in threading.enumerate()))


@in_loop
async def test_in_memory_metadata_is_exposed_as_plain_attributes() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        topic = await cluster.create_topic("orders", partitions=2)
        assert cluster.topics == ["orders"] and cluster.topic("orders") == topic and len(topic) == 2
        assert (topic.name, topic.replication_factor, topic.config_overrides) == ("orders", 1, {})
        assert topic.config["cleanup.policy"] == "delete" and len(topic.topic_id) == 32
        partition = topic[1]
        assert partition == topic.partitions[1] and {partition, topic[1]} == {partition} and bool(topic)
        assert (partition.topic, partition.number, partition.leader) == ("orders", 1, 0)
        assert (partition.replicas, partition.isr, partition.size_bytes) == ((0,), (0,), 0)
        assert partition.topic_partition == ("orders", 1)
        offsets = partition.log_start_offset, partition.high_watermark, partition.log_end_offset
        assert offsets == (0, 0, 0)
        await topic.delete()
        assert cluster.topics == [] and cluster.path.exists()


@in_loop
async def test_open_can_be_awaited_and_closed_explicitly() -> None:
    cluster = await streamlog.aio.open(":memory:")
    async with cluster:
        await cluster.create_topic("orders")
    await cluster.close()
    for call in (cluster.create_topic("x"), cluster.metrics()):
        with pytest.raises(ClosedError):
            await call
    with pytest.raises(ClosedError):
        cluster.producer()


@in_loop
async def test_opening_with_wrong_options_leaves_no_threads() -> None:
    before = set(threading.enumerate())
    with pytest.raises(ConfigError):
        await streamlog.aio.open(":memory:", sync="maybe")
    await until(lambda: not any("streamlog-aio" in one.name for one in set(threading.enumerate()) - before))


@in_loop
async def test_a_cancelled_open_closes_what_it_opened(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened, cancelled = threading.Event(), threading.Event()

    def open_and_wait(path: Path) -> streamlog.Cluster:
        cluster = streamlog.open(path)
        opened.set()
        assert cancelled.wait(60)
        return cluster

    def is_open() -> bool:
        return any(one.backend.directory.path == tmp_path / "c" for one in registry.clusters.copy().values())

    monkeypatch.setattr("streamlog.aio.cluster.open_cluster", open_and_wait)
    opening = asyncio.ensure_future(streamlog.aio.open(tmp_path / "c"))
    await until(opened.is_set)
    assert is_open()
    opening.cancel()
    with pytest.raises(asyncio.CancelledError):
        await opening
    cancelled.set()
    await until(lambda: not is_open())


def test_open_that_outlives_its_loop_closes_the_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After Ctrl-C during open, `asyncio.run` cancels the task and returns before the thread finishes."""
    ended, opened, closed = threading.Event(), threading.Event(), threading.Event()

    class Slow:
        def __init__(self, *_: object) -> None:
            opened.set()
            assert ended.wait(60)

        def close(self) -> None:
            closed.set()

    monkeypatch.setattr("streamlog.aio.cluster.open_cluster", Slow)

    async def interrupted() -> None:
        opening = asyncio.ensure_future(streamlog.aio.open(tmp_path))
        await until(opened.is_set)
        opening.cancel()
        with pytest.raises(asyncio.CancelledError):
            await opening

    asyncio.run(interrupted())
    ended.set()
    assert closed.wait(60)


@in_loop
async def test_a_cancelled_close_releases_the_directory(tmp_path: Path) -> None:
    cluster = await streamlog.aio.open(tmp_path / "c")
    await cluster.create_topic("orders")
    is_closing, proceed = asyncio.Event(), asyncio.Event()

    async def revoked(partitions: object) -> None:
        is_closing.set()
        await proceed.wait()

    member = cluster.consumer_group("g", ["orders"]).consumer(on_revoked=revoked)
    while not member.assignment:
        await member.poll(0.1)
    closing = asyncio.ensure_future(cluster.close())
    await is_closing.wait()
    closing.cancel()
    await asyncio.sleep(0)
    proceed.set()
    with pytest.raises(asyncio.CancelledError):
        await closing
    async with streamlog.aio.open(tmp_path / "c", sync="off"):
        pass  # reopening with different options succeeds


@in_loop
async def test_closing_flushes_producers_and_closes_consumers() -> None:
    async with streamlog.aio.open(":memory:c") as cluster:
        topic = await cluster.create_topic("orders", partitions=1, config={"max.message.bytes": 1_000})
        producer = cluster.producer(linger_ms=60_000)
        producer.send("orders", b"x")
        consumer = cluster.consumer_group("g", ["orders"]).consumer()
        await consumer.poll(0)
        other = await streamlog.aio.open(":memory:c")
        await cluster.close()
        assert other.topic("orders")[0].high_watermark == 1
        with pytest.raises(ClosedError):
            await consumer.poll(0)
        with pytest.raises(ClosedError):
            producer.send("orders", b"y")
        failing = other.producer(linger_ms=60_000)
        failing.send("orders", b"x" * 2_000)
        with pytest.raises(DeliveryError):
            await other.close()
        assert topic.name == "orders"


@in_loop
async def test_a_cluster_is_shared_with_the_blocking_api() -> None:
    async with streamlog.aio.open(":memory:shared") as cluster:
        await cluster.create_topic("orders", partitions=1)
        async with cluster.consumer_group("g", ["orders"]).consumer() as consumer:
            with streamlog.open(":memory:shared") as blocking:
                waiting = asyncio.ensure_future(consumer.poll(20))
                await until(lambda: bool(consumer.assignment))
                with blocking.producer() as producer:
                    producer.send("orders", b"x").result()
                assert [record.value for record in await waiting] == [b"x"]


def public(cls: type) -> set[str]:
    return {name for name in dir(cls) if not name.startswith("_")}


@pytest.mark.parametrize("name", sorted(LATE_OR_MISSING))
def test_asyncio_classes_mirror_the_blocking_api(name: str) -> None:
    blocking, here = getattr(streamlog, name), getattr(streamlog.aio, name)
    assert public(blocking) - public(here) == LATE_OR_MISSING[name]
    for method in public(blocking) & public(here):
        blocking_method, async_method = getattr(blocking, method), getattr(here, method)
        if inspect.isfunction(blocking_method) and inspect.isfunction(async_method):
            wanted = list(inspect.signature(blocking_method).parameters)
            assert list(inspect.signature(async_method).parameters) == wanted, method


@pytest.mark.parametrize("name", sorted(LATE_OR_MISSING))
def test_asyncio_classes_have_the_same_special_methods(name: str) -> None:
    def special(cls: type) -> set[str]:
        return {
            method for method, _ in inspect.getmembers(cls, inspect.isfunction) if method.startswith("__")
        } - {"__annotate_func__"}

    awaited = {"__enter__": "__aenter__", "__exit__": "__aexit__", "__next__": "__anext__"}
    if name.endswith("Consumer"):
        awaited["__iter__"] = "__aiter__"
    wanted = {awaited.get(method, method) for method in special(getattr(streamlog, name))}
    assert wanted - special(getattr(streamlog.aio, name)) == set()


@in_loop
async def test_topic_iterates_over_its_partitions() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        topic = await cluster.create_topic("orders", 2)
        assert [(partition.number, await partition.read()) for partition in topic] == [(0, []), (1, [])]


def test_import_streamlog_does_not_import_asyncio() -> None:
    probe = "import sys, streamlog; sys.exit('asyncio' in sys.modules or 'streamlog.aio' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", probe], check=False).returncode == 0


@in_loop
async def test_names_from_other_libraries_get_a_suggestion() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        for owner, alias, meant in (
            (cluster, "list_topics", "topics"),
            (cluster.producer(), "produce", "send"),
            (cluster.consumer(), "consume", "poll"),
        ):
            with pytest.raises(AttributeError, match=meant):
                getattr(owner, alias)
        consumer, producer = cluster.consumer(group_id="g"), cluster.producer()
        for call, given, meant in (
            (partial(cluster.create_topic, "fresh"), {"num_partitions": 3}, "`partitions`"),
            (consumer.poll, {"timeout_ms": 100}, "`timeout, in seconds`"),
            (consumer.commit, {"asynchronous": True}, "waits until"),
            (partial(consumer.subscribe, ["orders"]), {"on_assign": print}, "`on_assigned`"),
            (partial(producer.send, "orders"), {"on_delivery": print}, "add_done_callback"),
            (producer.flush, {"timeout_ms": 100}, "`timeout, in seconds`"),
            (producer.close, {"timeout_ms": 100}, "`timeout, in seconds`"),
        ):
            with pytest.raises(ConfigError, match=meant):
                await call(**given)


@in_loop
async def test_read_only_cluster_rejects_writes(tmp_path: Path) -> None:
    async with streamlog.aio.connect(str(tmp_path / "d")) as owner:
        await owner.create_topic("orders")
        async with owner.producer() as producer:
            await producer.send("orders", b"one")
        async with streamlog.aio.open(tmp_path / "d", mode="r") as reader:
            assert reader.brokers == owner.brokers
            with pytest.raises(ReadOnlyError):
                reader.producer()
            with pytest.raises(ReadOnlyError):
                await reader.create_topic("more")
            consumer = reader.consumer(stop_at_end=True)
            await consumer.assign([("orders", 0)])
            assert [record.value async for record in consumer] == [b"one"]


def test_import_streamlog_aio_does_not_import_confluent_kafka() -> None:
    probe = "import sys, streamlog.aio; sys.exit('confluent_kafka' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", probe], check=False).returncode == 0


@in_loop
async def test_connecting_to_kafka_without_the_extra_shows_the_install_command(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for module in [name for name in sys.modules if name.startswith("streamlog.backends.kafka.")]:
        monkeypatch.delitem(sys.modules, module)
    monkeypatch.setitem(sys.modules, "confluent_kafka", None)
    with pytest.raises(UnsupportedOperationError, match=r"pip install 'streamlog-embedded\[kafka\]'"):
        await streamlog.aio.connect("kafka://host:9092")


def test_a_cluster_belongs_to_the_loop_it_was_opened_in() -> None:
    async def opened() -> streamlog.aio.Cluster:
        return await streamlog.aio.open(":memory:")

    cluster = asyncio.run(opened())
    with pytest.raises(IllegalStateError, match="event loop that is now closed"):
        asyncio.run(cluster.create_topic("t"))
