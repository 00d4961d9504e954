"""The topics of a cell: the source `items`, the target `copies` and the table `shops`."""

import asyncio
import copy
import functools
import re
from dataclasses import dataclass

import streamlog.aio
from streamlog import Streams, connectors
from streamlog.aio.cluster import Opening
from tests.laws.samples import Samples
from tests.support.backend_kinds import skip_without_kafka_queues
from tests.support.sharing import open_guest

TEXT_KEYS = Samples(str, ["p", "q", "r"])


@dataclass
class Shop:
    city: str


class Scene:
    """A cluster with the handles `source` and `target`. `written` has the source's keys and values."""

    def __init__(self, cluster, backend):
        self.cluster, self.backend = cluster, backend
        self.partitions = (3, 2, 3)
        self.declarations = {}
        self.written = []
        self.delayed = None  # the queue, if a writer has scheduled jobs

    def _declare(self, name, **options):
        self.declarations[name] = options
        return self.cluster.declare_topic(name, **options)

    def declare_source(self, value, pairs, key=str, **options):
        self.source = self._declare("items", key=key, value=value, partitions=self.partitions[0], **options)
        self.written = list(pairs)
        for record_key, item in self.written:
            self.source.write(item, key=record_key)

    def fill(self, model, details, keys=TEXT_KEYS, **options):
        """Declare the source, and write an item with each detail."""
        items = [model.item(detail, n) for n, detail in enumerate(details)]
        self.declare_source(model.declared, zip(keys.values, items, strict=True), keys.type, **options)

    def declare_target(self, value, key=str, **options):
        self.target = self._declare("copies", key=key, value=value, partitions=self.partitions[1], **options)

    @functools.cached_property
    def shops(self):
        """The table with the shop of all items. Its row is older than they are, so that a lookup finds it."""
        shops = self._declare("shops", key=str, value=Shop, partitions=self.partitions[2], table=True)
        shops.write(Shop("Oslo"), key="s", timestamp=1)
        return shops

    def group(self):
        return self.cluster.consumer_group("group", [self.source])

    def queue(self, topic, **options):
        if self.backend == "kafka":
            skip_without_kafka_queues()
        return self.cluster.share_group("queue", [topic], **options)

    def run_app(self, build, **options):
        """Run the streams application that `build(app)` defines, and return it."""
        app = Streams(self.cluster, "app", **options)
        build(app)
        app.run(stop_at_end=True)
        return app

    def sql(self, statement, *parameters):
        """Return the rows of a statement, which must have no warnings."""
        if "shops" in statement:
            assert self.shops is not None
        result = self.cluster.sql(statement, *parameters)
        rows = list(map(tuple, result))
        assert not result.warnings, result.warnings
        return rows

    def run_sql(self, *statements):
        for statement in statements:
            self.sql(statement)
        self.cluster.sql.run(stop_at_end=True)

    def run_source(self, source, **options):
        with connectors.Worker(self.cluster) as worker:
            worker.source("import", source, to=self.target, **options)
            worker.run(stop_at_end=True)

    def run_sink(self, sink, **options):
        with connectors.Worker(self.cluster) as worker:
            worker.sink("export", sink, [self.source], **options)
            worker.run(stop_at_end=True)

    def open_async(self):
        if self.backend == "kafka":
            return streamlog.aio.connect(re.search(r"kafka://[\w.:]+", repr(self.cluster))[0])
        if self.backend == "guest":
            return Opening(self.cluster.path, {}, open_guest)
        return streamlog.aio.open(self.cluster.path, sync="off")


def in_asyncio(function):
    """Make a coroutine function blocking. It gets a scene with an asyncio cluster and handles."""

    async def run(scene, *arguments, **options):
        scene = copy.copy(scene)
        async with scene.open_async() as scene.cluster:
            for role, name in ("source", "items"), ("target", "copies"):
                if name in scene.declarations:
                    setattr(scene, role, await scene.cluster.declare_topic(name, **scene.declarations[name]))
            return await function(scene, *arguments, **options)

    return functools.wraps(function)(lambda *arguments, **options: asyncio.run(run(*arguments, **options)))


def by_name(*functions):
    """Return an axis of functions."""
    return {function.__name__: function for function in functions}


def exists(backend, **names):
    """Return whether a backend has the features of a cell. Apache Kafka has no event stores and no `transact`."""
    return backend != "kafka" or not any(
        re.search(r"event_store|transact(_|$)", name) for name in names.values()
    )


def field_of(item, name):
    return item[name] if isinstance(item, dict) else getattr(item, name)


def in_order(pairs):
    return sorted(pairs, key=lambda pair: field_of(pair[1], "n"))


def pairs_of(records):
    """Return the keys and values of records, in the order of their field `n`."""
    return in_order((record.key, record.value) for record in records)


def values_of(records):
    return [value for _, value in pairs_of(records)]
