"""The axes of readers, which return the source's records, and of routes, which copy them to the target."""

import logging
from unittest import mock

import streamlog
from streamlog import Record, Streams, col, connectors, testing
from tests.laws.scenes import by_name, in_asyncio

# -- Readers -----------------------------------------------------------------------------------------------


def records_of(pairs):
    return [Record(key=key, value=value) for key, value in pairs]


def keys_of(scene):
    return [key for key, _ in scene.written]


def partitions_of(topic):
    return [(topic, number) for number in range(len(topic.partitions))]


def handled(run):
    """Return the arguments with which `run` calls its handler."""
    arguments = []
    run(arguments.append, stop_at_end=True)
    return arguments


async def aio_handled(run):
    arguments = []

    async def handle(argument):
        arguments.append(argument)

    await run(handle, stop_at_end=True)
    return arguments


def assign(scene):
    with scene.cluster.consumer(stop_at_end=True) as consumer:
        consumer.assign(partitions_of(scene.source))
        return list(consumer)


def subscribe(scene):
    with scene.cluster.consumer(group_id="group", stop_at_end=True) as consumer:
        consumer.subscribe([scene.source])
        return list(consumer)


def store_of(scene):
    return scene.cluster.event_store("items", **scene.declarations["items"])


def stream(scene):
    records = []
    scene.run_app(lambda app: app.stream(scene.source).process(records.append))
    return records


def table_store(scene):
    return records_of(scene.run_app(lambda app: app.table(scene.source, store="rows")).store("rows").items())


def sink_function(scene):
    records = []
    scene.run_sink(records.extend)
    return records


def mirror(scene):
    with streamlog.open(":memory:") as other:
        streamlog.mirror(scene.cluster, other, topics=[scene.source])
        return list(other.declare_topic("items", **scene.declarations["items"]).read())


def resent(scene):
    """Turn every record into a dead letter, and return the copies that are resent."""
    letters = scene.cluster.declare_topic("letters", **scene.declarations["items"])
    to_letters = connectors.dead_letters(scene.cluster, letters)
    with mock.patch.object(logging.getLogger("streamlog"), "handlers", []):  # Each failure is logged.
        scene.group().run(lambda record: 1 / 0, on_error=to_letters, stop_at_end=True)
    connectors.resend(scene.cluster, letters)
    return handled(scene.group().run)


def assert_records(scene):
    """Return the records that predicates get."""
    records = {}

    def collect(record):
        records[record.partition, record.offset] = record
        return True

    testing.assert_records(scene.cluster, scene.source, [collect] * len(scene.written))
    return records.values()


def driver(scene):
    app = Streams(scene.cluster, "app")
    target = scene.cluster.declare_topic("copies", **scene.declarations["items"])
    app.stream(scene.source).map(lambda item: item).to(target)
    with testing.TopologyDriver(app, {scene.source: 2}) as running:
        for key, item in scene.written:
            running.send(scene.source, item, key=key)
        return records_of(running.read(target))


@in_asyncio
async def aio_read(scene):
    return [record async for record in scene.source.read()]


@in_asyncio
async def aio_read_key(scene):
    return [record for key in keys_of(scene) async for record in scene.source.read(key=key, last=1)]


@in_asyncio
async def aio_assign(scene):
    async with scene.cluster.consumer(stop_at_end=True) as consumer:
        await consumer.assign(partitions_of(scene.source))
        return [record async for record in consumer]


@in_asyncio
async def aio_subscribe(scene):
    async with scene.cluster.consumer(group_id="group", stop_at_end=True) as consumer:
        await consumer.subscribe([scene.source])
        return [record async for record in consumer]


@in_asyncio
async def aio_batches(scene):
    return [record for batch in await aio_handled(scene.group().run_batches) for record in batch]


@in_asyncio
async def aio_group(scene):
    return await aio_handled(scene.group().run)


@in_asyncio
async def aio_queue(scene):
    return await aio_handled(scene.queue(scene.source).run)


@in_asyncio
async def aio_event_store_group(scene):
    return await aio_handled(scene.cluster.consumer_group("group", [await store_of(scene)]).run)


@in_asyncio
async def aio_get(scene):
    return records_of([(key, await scene.source.get(key)) for key in keys_of(scene)])


@in_asyncio
async def aio_items(scene):
    return records_of(await scene.source.items())


TABLE_READERS = by_name(table_store, aio_get, aio_items) | {
    "get": lambda scene: records_of(
        (key, scene.source.get(key)) for key in keys_of(scene) if key in scene.source
    ),
    "items": lambda scene: records_of(scene.source.items()),
}
READERS = {
    "read": lambda scene: scene.source.read(),
    "read_key": lambda scene: [record for key in keys_of(scene) for record in scene.source.read(key=key)],
    "read_since": lambda scene: scene.source.read(since="1h"),
    "read_last": lambda scene: scene.source.read(last=3),
    "read_on_error": lambda scene: scene.source.read(on_error="skip"),
    "group": lambda scene: handled(scene.group().run),
    "batches": lambda scene: [record for batch in handled(scene.group().run_batches) for record in batch],
    "queue": lambda scene: handled(scene.queue(scene.source).run),
    "event_store": lambda scene: [event for key in keys_of(scene) for event in store_of(scene).read(key)],
    "event_store_group": lambda scene: handled(scene.cluster.consumer_group("group", [store_of(scene)]).run),
    "read_records": lambda scene: testing.read_records(scene.cluster, scene.source),
    "wait_for_records": lambda scene: testing.wait_for_records(scene.cluster, scene.source, 3),
    **by_name(assign, subscribe, stream, sink_function, mirror, resent, assert_records, driver),
    **by_name(aio_read, aio_read_key, aio_assign, aio_group, aio_queue, aio_event_store_group),
    **by_name(aio_subscribe, aio_batches),
    **TABLE_READERS,
}


# -- Routes ------------------------------------------------------------------------------------------------


def process(scene):
    scene.cluster.process(scene.group(), lambda record: record.value, to=scene.target, stop_at_end=True)


@in_asyncio
async def aio_process(scene):
    async def handle(record):
        return record.value

    await scene.cluster.process(scene.group(), handle, to=scene.target, stop_at_end=True)


def stream_unchanged(scene):
    scene.run_app(lambda app: app.stream(scene.source).to(scene.target))


def through(steps):
    """Return a route through a streams application. The functions around its steps must get equal objects."""

    def route(scene):
        def checked(item):
            assert item in [written for _, written in scene.written], item
            return item

        def build(app):
            steps(app.stream(scene.source).map(checked), app, scene).map(checked).to(scene.target)

        scene.run_app(build)

    return route


def left(item, other):
    return item


def by_shop(items, app, scene):
    return items.rekey(col.shop).repartition(len(scene.shops.partitions)).join(app.table(scene.shops), left)


def stream_restart(scene):
    """Keep the items in a store, and write them when a second run gets their keys again."""

    def swap(record, state):
        earlier, state[str(record.key)] = state.get(str(record.key)), record.value
        assert earlier in (None, record.value), earlier
        return earlier

    def build(app):
        app.stream(scene.source).process(swap, store="earlier").to(scene.target)

    scene.run_app(build)
    for key, item in scene.written:
        scene.source.write(item, key=key)
    scene.run_app(build)


def sql(*statements):
    return lambda scene: scene.run_sql(*statements)


def sql_restart(scene):
    """Keep the items in the buffer of a join, whose other side arrives after the query has been stopped."""
    signals = scene.cluster.declare_topic(
        "signals", key=str, value=str, partitions=len(scene.source.partitions)
    )
    scene.run_sql(
        f"CREATE STREAM copies AS SELECT {COLUMNS} FROM items i JOIN signals s WITHIN 1 HOUR ON i.shop = s.key"
    )
    scene.sql("PAUSE ALL")
    signals.write("ready", key="s")
    scene.run_sql("RESUME ALL")


def csv(scene):
    scene.run_sink(connectors.file("items.csv", escape_formulas=False))
    scene.run_source(connectors.files("items.csv", format="csv", key="key"))


def jsonl(scene):
    scene.run_sink(connectors.file("items.jsonl", include_keys=True))
    scene.run_source(connectors.files("items.jsonl", format="json", key="key"))


def parquet(scene):
    scene.run_sink(connectors.parquet("lake/"))
    scene.run_source(connectors.files("lake/", format="parquet", key="key"))


COLUMNS = "i.n, i.shop, i.detail"
JOIN = "items i JOIN shops s ON i.shop = s.key"
# These keep the key.
KEYED_ROUTES = by_name(process, aio_process, stream_unchanged, stream_restart, csv, jsonl, parquet) | {
    "stream_map": through(lambda items, *_: items),
    "stream_repartition": through(lambda items, *_: items.repartition(2)),
    "stream_reduce": through(lambda items, *_: items.group_by_key().reduce(left, "first")),
    "stream_self_join": through(lambda items, *_: items.join(items, left, within="1h")),
    "stream_global_join": through(
        lambda items, app, scene: items.join(app.global_table(scene.shops), left, key=col.shop)
    ),
    "stream_foreign_key": through(
        lambda items, app, scene: items.to_table().join(app.table(scene.shops), left, on=col.shop)
    ),
    "sql_filter": sql("CREATE STREAM copies AS SELECT * FROM items WHERE n >= 0"),
    "sql_insert": sql("INSERT INTO copies SELECT * FROM items"),
    "sql_columns": sql("CREATE STREAM copies AS SELECT detail, shop, n + 0 AS n FROM items"),
    "sql_chain": sql(
        "CREATE STREAM middle AS SELECT * FROM items", "CREATE STREAM copies AS SELECT * FROM middle"
    ),
}
ROUTES = KEYED_ROUTES | {
    "stream_join": through(by_shop),
    "sql_partition": sql("CREATE STREAM copies AS SELECT n, shop, detail FROM items PARTITION BY shop"),
    "sql_join": sql(f"CREATE STREAM copies AS SELECT {COLUMNS} FROM {JOIN}"),
    "sql_join_star": sql(f"CREATE STREAM copies AS SELECT i.* FROM {JOIN}"),
    "sql_restart": sql_restart,
    "sql_insert_join": sql(f"INSERT INTO copies SELECT {COLUMNS} FROM {JOIN}"),
    "sql_join_chain": sql(
        f"CREATE STREAM middle AS SELECT {COLUMNS} FROM {JOIN}",
        f"CREATE STREAM copies AS SELECT {COLUMNS} FROM middle i",
    ),
    "sql_self_join": sql(
        f"CREATE STREAM copies AS SELECT {COLUMNS} FROM items o JOIN items i WITHIN 1 HOUR ON o.n = i.n"
    ),
    "sql_nested": sql(f"CREATE STREAM copies AS SELECT {COLUMNS} FROM (SELECT * FROM items) i"),
    "sql_union": sql(
        f"CREATE STREAM copies AS SELECT {COLUMNS} FROM items i WHERE n = 0 "
        f"UNION ALL SELECT {COLUMNS} FROM items i WHERE n > 0"
    ),
    "sql_group": sql(
        "CREATE TABLE copies AS SELECT n, shop, LATEST_BY_OFFSET(detail) AS detail FROM items GROUP BY n, shop"
    ),
    "sql_top": sql(
        f"CREATE TABLE copies AS SELECT {COLUMNS} FROM "
        "(SELECT *, ROW_NUMBER() OVER (PARTITION BY n ORDER BY shop) AS place FROM items) i WHERE place = 1"
    ),
}
# These copy a table to a table.
TABLE_ROUTES = {
    "stream": lambda scene: scene.run_app(
        lambda app: app.table(scene.source).map(lambda item: item).to(scene.target)
    ),
    "sql_filter": sql("CREATE TABLE copies AS SELECT * FROM items WHERE n >= 0"),
    "sql_insert": sql("INSERT INTO copies SELECT * FROM items"),
    "sql_nested": sql("CREATE TABLE copies AS SELECT * FROM (SELECT * FROM items)"),
    "sql_foreign_key": sql(f"CREATE TABLE copies AS SELECT i.key, {COLUMNS} FROM {JOIN}"),
}
