"""Every public function that takes a cluster takes an asyncio one too, or names the function to await instead."""

import asyncio
import inspect
import logging
import re
from contextlib import closing

import pytest

import streamlog
import streamlog.aio
from streamlog import connectors, dbapi, testing
from streamlog.errors import ConfigError, IllegalStateError
from streamlog.testing import aio as aio_testing
from tests.promises.interface import public_functions

ORDERS = [("a", 1), ("b", -2)]
CLUSTER_TYPE = re.compile(r"Cluster(Core|Clients)?\b")


def values(cluster, topic):
    return sorted(int(record.value) for record in testing.read_records(cluster, topic))


def reject_negative(record):
    if int(record.value) < 0:
        raise ValueError("negative")


def with_letter(cluster):
    group = cluster.consumer_group("billing", ["orders"])
    group.run(reject_negative, dead_letters="dead", stop_at_end=True)


def use_dead_letters(given, cluster):
    on_error = connectors.dead_letters(given, "dead")
    cluster.consumer_group("billing", ["orders"]).run(reject_negative, on_error=on_error, stop_at_end=True)
    assert values(cluster, "dead") == [-2]


def use_pending_letters(given, cluster):
    with_letter(cluster)
    assert [letter.value for letter in connectors.pending_letters(given, "dead")] == [b"-2"]


def use_resend(given, cluster):
    with_letter(cluster)
    assert connectors.resend(given, "dead").topics == {"orders": 1}


def use_resent_filter(given, cluster):
    with_letter(cluster)
    (letter,) = connectors.pending_letters(cluster, "dead")
    connectors.resend(cluster, "dead")
    assert connectors.resent_filter(given, "dead")(letter.partition, letter.offset)


def use_log_handler(given, cluster):
    with closing(connectors.LogHandler(given, "lines")) as handler:
        handler.handle(logging.makeLogRecord({"name": "shop", "msg": "paid"}))
    assert b"paid" in next(cluster.topic("lines").read()).value


def use_worker(given, cluster):
    seen = []
    with connectors.Worker(given) as worker:
        worker.sink("audit", seen.extend, topics=["orders"])
        worker.run(stop_at_end=True)
    assert len(seen) == 2


def use_mirror(given, cluster):
    with streamlog.open(":memory:") as other:
        streamlog.mirror(given, other, ["orders"])
        assert values(other, "orders") == [-2, 1]
    with streamlog.open(":memory:") as other:
        other.declare_topic("bills", key=str, value=int, partitions=2).write(3, key="a")
        streamlog.mirror(other, given, ["bills"])
    assert values(cluster, "bills") == [3]


def use_mirror_source(given, cluster):
    with streamlog.open(":memory:") as other, connectors.Worker(other) as worker:
        worker.source("copy", connectors.mirror(given, ["orders"]))
        worker.run(stop_at_end=True)
        assert values(other, "orders") == [-2, 1]


def use_streams(given, cluster):
    assert streamlog.Streams(given, "app").cluster is cluster


def use_dbapi(given, cluster):
    with dbapi.connect(given) as connection:
        assert connection.cursor().execute("SELECT COUNT(*) FROM orders").fetchall() == [(2,)]


def use_collector(given, cluster):
    pytest.importorskip("prometheus_client")
    from streamlog.prometheus import Collector

    assert list(Collector(given).collect())


def use_bind(given, cluster):
    pytest.importorskip("fastavro")
    bound = streamlog.serde.avro('"string"').bind(given, "names")
    assert bound.deserialize(bound.serialize("alice")) == "alice"
    assert cluster.schemas.get("names-value").version == 1


def use_faults(given, cluster):
    assert testing.Faults(given)._cluster is cluster


# Each takes an asyncio cluster, and the blocking cluster that it wraps.
BLOCKING = {
    "Streams.__init__": use_streams,
    "mirror": use_mirror,
    "connectors.LogHandler.__init__": use_log_handler,
    "connectors.Worker.__init__": use_worker,
    "connectors.dead_letters": use_dead_letters,
    "connectors.mirror": use_mirror_source,
    "connectors.pending_letters": use_pending_letters,
    "connectors.resend": use_resend,
    "connectors.resent_filter": use_resent_filter,
    "dbapi.connect": use_dbapi,
    "prometheus.Collector.__init__": use_collector,
    "serde.SchemaSerde.bind": use_bind,
    "testing.Faults.__init__": use_faults,
}
# The helpers that are both in `testing` and in `testing.aio`. The former would wait for the loop that they block.
HELPERS = {
    "assert_records": lambda helper, given: helper(given, "orders", ORDERS),
    "read_records": lambda helper, given: helper(given, "orders"),
    "settle": lambda helper, given: helper(given),
    "wait_for_records": lambda helper, given: helper(given, "orders", 2),
    "wait_until": lambda helper, given: helper(lambda: True, cluster=given),
}
EXEMPT = {
    "ShareGroup.__init__",  # `Cluster.share_group` calls it
    "testing.Simulation.attach",  # the runtime's interface, which the brokers call
    "testing.Simulation.detach",
    "testing.benchmark_pipeline",  # it passes a cluster to `setup`
}


def in_cluster(use):
    async def main():
        async with streamlog.aio.open(":memory:") as cluster:
            orders = await cluster.declare_topic("orders", key=str, value=int, partitions=2)
            for key, value in ORDERS:
                await orders.write(value, key=key)
            await use(cluster)

    asyncio.run(main())


def takes_cluster(function):
    parameters = inspect.signature(function).parameters.values()
    return any(one.name == "cluster" or CLUSTER_TYPE.search(str(one.annotation)) for one in parameters)


def test_every_function_that_takes_a_cluster_is_listed():
    found = {path for path, function in public_functions() if takes_cluster(function)}
    helpers = {f"{module}.{name}" for module in ("testing", "testing.aio") for name in HELPERS}
    assert found == {*BLOCKING, *helpers, *EXEMPT}


@pytest.mark.parametrize("name", BLOCKING)
def test_blocking_function_takes_an_asyncio_cluster(name):
    async def use(cluster):
        BLOCKING[name](cluster, cluster._blocking)

    in_cluster(use)


@pytest.mark.parametrize("name", HELPERS)
def test_blocking_helper_names_the_one_that_takes_an_asyncio_cluster(name):
    async def use(cluster):
        await aio_testing.drain(cluster.consumer_group("billing", ["orders"]), lambda record: None)
        with pytest.raises((ConfigError, IllegalStateError), match=f"await streamlog.testing.aio.{name}"):
            HELPERS[name](getattr(testing, name), cluster)
        await HELPERS[name](getattr(aio_testing, name), cluster)

    in_cluster(use)


def test_asyncio_group_writes_dead_letters_through_on_error():
    async def handle(record):
        reject_negative(record)

    async def use(cluster):
        on_error = connectors.dead_letters(cluster, "dead")
        await aio_testing.drain(cluster.consumer_group("billing", ["orders"]), handle, on_error=on_error)
        await aio_testing.assert_records(cluster, "dead", [("b", -2)])

    in_cluster(use)
