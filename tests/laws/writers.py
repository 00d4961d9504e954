"""The axis of writers. Each one writes `(key, value)` pairs to the scene's target.

A writer raises the error of a rejected record, unless it is given another error policy.
"""

import csv
import re
import sqlite3
from contextlib import closing
from pathlib import Path

import msgspec

from streamlog import Record, StreamlogError, Streams, connectors
from tests.laws.samples import PARTITIONS
from tests.laws.scenes import by_name, exists, in_asyncio

POLICIES = {"skip": {"on_error": "skip"}, "dead_letters": {"dead_letters": "dead"}}


def numbered(scene, pairs):
    """Fill the source with the index of each pair, for a writer that needs an input."""
    scene.declare_source(int, [(str(index), index) for index in range(len(pairs))])


def connector_policy(on_error=None, dead_letters=None):
    if dead_letters:
        return {"errors_deadletterqueue_topic_name": dead_letters}
    return {"errors_tolerance": "all" if on_error == "skip" else "none"}


# -- Writers that have the class ---------------------------------------------------------------------------


def write(scene, pairs):
    for key, value in pairs:
        scene.target.write(value, key=key)


def send(scene, pairs):
    with scene.cluster.producer() as producer:
        for key, value in pairs:
            producer.send(scene.target, value, key=key)


def send_many(scene, pairs):
    with scene.cluster.producer() as producer:
        producer.send_many(scene.target, pairs)


def transaction(scene, pairs):
    with scene.cluster.producer(transactional_id="writer") as producer, producer.transaction():
        producer.send_many(scene.target, [Record(key=key, value=value) for key, value in pairs])


def schedule(scene, pairs):
    scene.delayed = scene.queue(scene.target)
    for key, value in pairs:
        scene.delayed.schedule(scene.target, value, key=key, delay="1h")


def transact(scene, pairs):
    scene.cluster.transact(lambda step: [step.write(scene.target, value, key) for key, value in pairs])


def transact_schedule(scene, pairs):
    queue = scene.delayed = scene.queue(scene.target)
    scene.cluster.transact(
        lambda step: [step.schedule(queue, scene.target, value, key, delay="1h") for key, value in pairs]
    )


def event_store(scene, pairs):
    store = scene.cluster.event_store("copies", **scene.declarations["copies"])
    for key, value in pairs:
        store.append(key, [value])


def batch_event_store(scene, pairs):
    scene.target.delete()
    scene.partitions = PARTITIONS["1"]  # `append_many` needs one partition.
    scene.declare_target(scene.declarations["copies"]["value"], scene.declarations["copies"]["key"])
    store = scene.cluster.event_store("copies", **scene.declarations["copies"])
    store.append_many({key: [value] for key, value in pairs})


def process(scene, pairs, **policy):
    numbered(scene, pairs)
    scene.cluster.process(
        scene.group(), lambda record: pairs[record.value], to=scene.target, stop_at_end=True, **policy
    )


def process_records(scene, pairs, **policy):
    records = [Record(scene.target, key=key, value=value) for key, value in pairs]
    numbered(scene, pairs)
    scene.cluster.process(scene.group(), lambda record: records[record.value], stop_at_end=True, **policy)


def process_at_least_once(scene, pairs, **policy):
    process(scene, pairs, exactly_once=False, **policy)


def keyed_stream(app, scene, pairs):
    return app.stream(scene.source).rekey(lambda index: pairs[index][0])


def stream(scene, pairs, **policy):
    def build(app):
        keyed_stream(app, scene, pairs).map(lambda index: pairs[index][1]).to(scene.target)

    numbered(scene, pairs)
    scene.run_app(build, **policy)


def stream_split(scene, pairs, **policy):
    def build(app):
        keyed_stream(app, scene, pairs).map(lambda index: pairs[index][1]).split(
            {scene.target: lambda _: True}
        )

    numbered(scene, pairs)
    scene.run_app(build, **policy)


def stream_process(scene, pairs, **policy):
    def build(app):
        app.stream(scene.source).process(lambda record: pairs[record.value]).to(scene.target)

    numbered(scene, pairs)
    scene.run_app(build, **policy)


def stream_table(scene, pairs, **policy):
    def build(app):
        keyed_stream(app, scene, pairs).to_table().map(lambda index: pairs[index][1]).to(scene.target)

    numbered(scene, pairs)
    scene.run_app(build, **policy)


def source_function(scene, pairs, **policy):
    def read(position):
        if position is None:
            yield [Record(key=key, value=value) for key, value in pairs], {"done": True}

    scene.run_source(read, **connector_policy(**policy))


@in_asyncio
async def aio_transact(scene, pairs):
    def change(step):
        for key, value in pairs:
            step.write(scene.target, value, key)

    await scene.cluster.transact(change)


def aio_transact_schedule(scene, pairs):
    @in_asyncio
    async def run(scene):
        def change(step):
            for key, value in pairs:
                step.schedule(scene.queue(scene.target), scene.target, value, key, delay="1h")

        await scene.cluster.transact(change)

    scene.delayed = scene.queue(scene.target)
    run(scene)


@in_asyncio
async def aio_write(scene, pairs):
    for key, value in pairs:
        await scene.target.write(value, key=key)


@in_asyncio
async def aio_send(scene, pairs):
    async with scene.cluster.producer() as producer:
        for key, value in pairs:
            await producer.send(scene.target, value, key=key)


@in_asyncio
async def aio_send_many(scene, pairs):
    async with scene.cluster.producer() as producer:
        await producer.send_many(scene.target, pairs)


def aio_schedule(scene, pairs):
    @in_asyncio
    async def run(scene):
        for key, value in pairs:
            await scene.queue(scene.target).schedule(scene.target, value, key=key, delay="1h")

    scene.delayed = scene.queue(scene.target)
    run(scene)


@in_asyncio
async def aio_event_store(scene, pairs):
    store = await scene.cluster.event_store("copies", **scene.declarations["copies"])
    for key, value in pairs:
        await store.append(key, [value])


def aio_process(scene, pairs, **policy):
    async def handle(record):
        return pairs[record.value]

    @in_asyncio
    async def run(scene):
        await scene.cluster.process(scene.group(), handle, to=scene.target, stop_at_end=True, **policy)

    numbered(scene, pairs)
    run(scene)


def aio_stream(scene, pairs, **policy):
    async def value_at(index):
        return pairs[index][1]

    @in_asyncio
    async def run(scene):
        app = Streams(scene.cluster, "app", **policy)
        keyed_stream(app, scene, pairs).map(value_at).to(scene.target)
        await scene.cluster.run(app, stop_at_end=True)

    numbered(scene, pairs)
    run(scene)


def stored(scene):
    """Return the records that a writer has stored, including jobs that are not due yet."""
    return [*scene.target.read(), *(scene.delayed.scheduled() if scene.delayed is not None else ())]


# -- Writers that get rows as JSON, or as the cells of a file ----------------------------------------------


def stream_unchanged(scene, pairs, **policy):
    scene.declare_source("json", pairs)
    scene.run_app(lambda app: app.stream(scene.source).to(scene.target), **policy)


def query(statement):
    def writer(scene, pairs, **policy):
        [(option, value)] = (policy or {"on_error": "raise"}).items()
        scene.declare_source("json", pairs)
        scene.run_sql(statement.format(f"WITH ({option}='{value}')"))

    return writer


def sql_values(scene, pairs):
    for key, row in msgspec.to_builtins(pairs, enc_hook=str):
        scene.sql("INSERT INTO copies (key, n, shop, detail) VALUES (?, ?, ?, ?)", key, *row.values())


def rows_of(pairs):
    return [msgspec.to_builtins(value, str_keys=True, enc_hook=str) for _, value in pairs]


def cells_of(row):
    """Return a row's values, with JSON for those that are nested."""
    return [
        msgspec.json.encode(cell).decode() if isinstance(cell, (list, tuple, dict)) else cell
        for cell in row.values()
    ]


def import_json(scene, pairs, **policy):
    Path("rows.jsonl").write_bytes(msgspec.json.Encoder().encode_lines(rows_of(pairs)))
    scene.run_source(connectors.files("rows.jsonl", format="json"), **connector_policy(**policy))


def import_csv(scene, pairs, **policy):
    rows = rows_of(pairs)
    with open("rows.csv", "w", newline="", encoding="utf-8") as file:
        csv.writer(file).writerows([list(rows[0]), *map(cells_of, rows)])
    scene.run_source(connectors.files("rows.csv", format="csv"), **connector_policy(**policy))


def import_parquet(scene, pairs, **policy):
    import pyarrow
    from pyarrow import parquet

    rows = [dict(zip(row, cells_of(row), strict=True)) for row in rows_of(pairs)]
    parquet.write_table(pyarrow.Table.from_pylist(rows), "rows.parquet")
    scene.run_source(connectors.files("rows.parquet"), **connector_policy(**policy))


def database_with(pairs):
    """Create a SQLite database with the table `saved`, and return its URL."""
    rows = rows_of(pairs)
    with closing(sqlite3.connect("rows.db")) as database, database:
        database.execute("PRAGMA synchronous = OFF")
        database.execute("CREATE TABLE saved ({} INTEGER PRIMARY KEY, {} TEXT, {})".format(*rows[0]))
        database.executemany("INSERT INTO saved VALUES (?, ?, ?)", map(cells_of, rows))
    return "sqlite:///rows.db"


def import_table(scene, pairs, **policy):
    scene.run_source(connectors.tables(database_with(pairs), "saved"), **connector_policy(**policy))


def import_poll(scene, pairs, **policy):
    source = connectors.query(database_with(pairs), "saved", column=next(iter(rows_of(pairs)[0])))
    scene.run_source(source, **connector_policy(**policy))


PIPELINES = by_name(
    *(process, process_records, process_at_least_once, aio_process, source_function),
    *(stream, stream_split, stream_process, stream_table, aio_stream),
)
WITH_CLASS = PIPELINES | by_name(
    *(write, send, send_many, transaction, schedule, event_store, batch_event_store),
    *(aio_write, aio_send, aio_send_many, aio_schedule, aio_event_store),
    *(transact, transact_schedule, aio_transact, aio_transact_schedule),
)
QUERIES = {
    "sql_create": query("CREATE STREAM copies {} AS SELECT * FROM items"),
    "sql_insert": query("INSERT INTO copies {} SELECT n, shop, detail FROM items"),
    "sql_nested": query("CREATE STREAM copies {} AS SELECT * FROM (SELECT * FROM items)"),
}
IMPORTS = by_name(import_json, import_csv, import_parquet, import_table, import_poll)
WITHOUT_CLASS = QUERIES | IMPORTS | by_name(sql_values)
WITH_POLICY = PIPELINES | QUERIES | IMPORTS | by_name(stream_unchanged)
WRITERS = WITH_CLASS | WITHOUT_CLASS | by_name(stream_unchanged)


def row(detail, n=0):
    return {"n": n, "shop": "s", "detail": detail}


def rejection(writer, scene, model, detail, key="k"):
    """Write one record in the form that a writer takes. Return the error's message, or None."""
    value = model.unvalidated(detail) if writer in WITH_CLASS.values() else row(detail)
    try:
        writer(scene, [(key, value)])
    except StreamlogError as error:
        return str(error)
    return None


def assert_names(message, *patterns):
    assert message, "the value was not rejected"
    missing = [pattern for pattern in patterns if not re.search(pattern, message)]
    assert not missing, f"{missing} not named in: {message}"


def takes_key(writer, key, backend):
    """The keys of `Stream.process` have the format of its input, which is text here. `int64` rejects text."""
    return exists(backend, writer=writer) and (writer, key) != ("stream_process", "int64")
