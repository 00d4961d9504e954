"""One way to call every runner: each passes the numbers of the topic "in" to a function, until the end."""

import asyncio
import json

import streamlog
import streamlog.aio
from streamlog import connectors
from streamlog.streams import Streams

NUMBERS = range(6)
BAD = 3
"""The number that tests fail on. It is record 1 of in-1."""


def fill(cluster):
    cluster.create_topic("in", partitions=2)
    cluster.create_topic("out", partitions=2)
    with cluster.producer() as producer:
        for number in NUMBERS:
            producer.send("in", b'{"n":%d}' % number, partition=number % 2, headers=[("trace", b"t")])


def read(cluster, topic):
    if topic not in cluster.topics:
        return []
    with cluster.consumer(
        stop_at_end=True, isolation_level="read_committed", auto_offset_reset="earliest"
    ) as consumer:
        consumer.assign([partition.topic_partition for partition in cluster.topic(topic)])
        return list(consumer)


def number_of(record):
    return json.loads(record.value)["n"]


def _handler(work):
    return lambda record: work(number_of(record))


def _fast(options):
    return {"stop_at_end": True, "backoff": 0, **options}


def group(cluster, work, **options):
    cluster.consumer_group("g", ["in"]).run(_handler(work), **_fast(options))


def process(cluster, work, **options):
    cluster.process(cluster.consumer_group("g", ["in"]), _handler(work), to="out", **_fast(options))


def queue(cluster, work, **options):
    cluster.share_group("g", ["in"]).run(_handler(work), **_fast(options))


def _in_loop(cluster, start):
    async def main():
        async with streamlog.aio.open(cluster.path, sync="off") as other:
            await start(other)

    asyncio.run(main())


def aio_group(cluster, work, **options):
    _in_loop(cluster, lambda aio: aio.consumer_group("g", ["in"]).run(_handler(work), **_fast(options)))


def aio_process(cluster, work, **options):
    _in_loop(
        cluster,
        lambda aio: aio.process(aio.consumer_group("g", ["in"]), _handler(work), to="out", **_fast(options)),
    )


def aio_queue(cluster, work, **options):
    _in_loop(cluster, lambda aio: aio.share_group("g", ["in"]).run(_handler(work), **_fast(options)))


def streams(cluster, work, **options):
    app = Streams(cluster, "g", **options)
    app.stream("in", value="json").map(lambda value: work(value["n"]) or value).to("out")
    app.run(stop_at_end=True)


def sql(cluster, work, **options):
    cluster.sql.function(lambda number: work(number) or number, name="work", returns="INT")
    if "numbers" not in [row.name for row in cluster.sql("SHOW STREAMS")]:
        given = ", ".join(f"{name}='{value}'" for name, value in options.items())
        cluster.sql("CREATE STREAM numbers (n INT) WITH (kafka_topic='in')")
        cluster.sql(f"CREATE STREAM g {given and f'WITH ({given})'} AS SELECT work(n) AS n FROM numbers")
    cluster.sql.run(stop_at_end=True)


def _connector(cluster, sink, on_error=None, dead_letters=None, **options):
    with connectors.Worker(cluster) as worker:
        worker.sink(
            "g",
            sink,
            "in",
            errors_tolerance={None: None, "raise": "none", "skip": "all"}[on_error],
            errors_deadletterqueue_topic_name=dead_letters,
            errors_retry_delay_max_ms=1,
            **options,
        )
        worker.run(stop_at_end=True)


def transform(cluster, work, **options):
    _connector(cluster, len, transform=lambda record: work(number_of(record)) or record, **options)


def sink(cluster, work, **options):
    """Run a sink that rejects a record for a ValueError. Any other error fails its call."""

    def write(records):
        try:
            work(number_of(*records))
        except ValueError as error:
            raise connectors.Refused([(*records, error)]) from error

    _connector(cluster, write, max_poll_records=1, **options)


GROUPS = (group, aio_group, process, aio_process)
QUEUES = (queue, aio_queue)
CONNECTORS = (transform, sink)
ALL = (*GROUPS, *QUEUES, streams, sql, *CONNECTORS)
