"""A write that cannot be part of its caller's transaction fails before it stores anything."""

import asyncio
from contextlib import nullcontext
from contextvars import Context

import pytest

from streamlog import Record, aio
from streamlog.errors import IllegalStateError
from tests.laws.cells import cells
from tests.laws.rivals import KEY, in_a_directory

INSERT = "INSERT INTO t (key, value) VALUES (?, 1)"
# The kind of topic, and a call that stores the value 1 in it.
WRITES = {
    "write": ("topic", lambda cluster, topic: topic.write(1, key=KEY)),
    "row": ("table", lambda cluster, table: table.write(1, key=KEY)),
    "update": ("table", lambda cluster, table: table.update(KEY, lambda _: 1)),
    "append": ("store", lambda cluster, store: store.append(KEY, [1])),
    "append_many": ("store", lambda cluster, store: store.append_many({KEY: [1]})),
    "insert": ("topic", lambda cluster, _: cluster.sql(INSERT, KEY)),
    "insert_row": ("table", lambda cluster, _: cluster.sql(INSERT, KEY)),
    "schedule": (
        "topic",
        lambda cluster, topic: cluster.share_group("q", [topic]).schedule(topic, 1, delay="1d"),
    ),
}
ROW_WRITES = WRITES["row"], WRITES["insert_row"]


def declare(cluster, kind):
    if kind == "store":
        return cluster.event_store("t", key=int, value=int, partitions=1)
    return cluster.declare_topic("t", key=int, value=int, table=kind == "table", partitions=2)


def stored(cluster):
    records = [*cluster.topic("t").read(), *cluster.share_group("q", ["t"]).scheduled()]
    return [int(record.value) for record in records]


def process(cluster, handler, **options):
    inputs = cluster.declare_topic("inputs", key=int, value=int, partitions=2)
    if not list(inputs.read()):
        inputs.write(1, key=KEY)
    cluster.process(cluster.consumer_group("g", [inputs]), handler, stop_at_end=True, **options)


@cells(write=WRITES, where=in_a_directory)
def test_block(cluster, write):
    kind, call = write
    topic = declare(cluster, kind)
    with cluster.producer(transactional_id="own") as producer, producer.transaction():
        with pytest.raises(IllegalStateError, match=r"producer\.send.*plain producer"):
            call(cluster, topic)
        assert stored(cluster) == []
        Context().run(call, cluster, topic)  # as another thread would
        producer.send(topic, 2, key=KEY)
        with cluster.producer() as plain:
            plain.send(topic, 3, key=KEY)
    assert sorted(stored(cluster)) == [1, 2, 3]


@cells(write=WRITES, advice={"return": True, "at_least_once": False}, where=in_a_directory, sample=12)
def test_handler(cluster, write, advice):
    def handle(_):
        call(cluster, topic)

    kind, call = write
    topic = declare(cluster, kind)
    if write in ROW_WRITES:
        process(cluster, handle)
    else:
        with pytest.raises(IllegalStateError, match=r"return the record.*exactly_once=False"):
            process(cluster, handle, retries=1, dead_letters="dead")
        assert stored(cluster) == []
        process(
            cluster, (lambda _: Record(topic, key=KEY, value=1)) if advice else handle, exactly_once=advice
        )
    assert stored(cluster) == [1]


@cells(write=WRITES, where=in_a_directory)
def test_on_error_may_write(cluster, write, warned):
    kind, call = write
    topic = declare(cluster, kind)
    process(cluster, lambda _: 1 / 0, on_error=lambda *_: call(cluster, topic))
    assert (stored(cluster), len(warned.take())) == ([1], 1)


def test_block_in_a_handler_rejects_a_row(cluster):
    def handle(_):
        with cluster.producer(transactional_id="own") as producer, producer.transaction():
            table.write(1, key=KEY)

    table = declare(cluster, "table")
    with pytest.raises(IllegalStateError, match="'own'"):
        process(cluster, handle)


@cells(write=WRITES)
def test_asyncio(write):
    async def main():
        async def handle(_):
            await call(cluster, topic)

        async with aio.open(":memory:") as cluster, cluster.producer(transactional_id="own") as producer:
            topic = await declare(cluster, kind)
            async with producer.transaction():
                with pytest.raises(IllegalStateError, match=r"producer\.send"):
                    await call(cluster, topic)
            inputs = await cluster.declare_topic("inputs", value=int, partitions=2)
            await inputs.write(1)
            with nullcontext() if write in ROW_WRITES else pytest.raises(IllegalStateError, match="handler"):
                await cluster.process(cluster.consumer_group("g", [inputs]), handle, stop_at_end=True)
            await call(cluster, topic)

    kind, call = write
    asyncio.run(main())
