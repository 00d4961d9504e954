"""Queries that merge and count clicks, and a driver that runs them batch by batch."""

from contextlib import ExitStack

import pytest

import streamlog
from streamlog.streams.running.main_loop import opened, step
from tests.support.waiting import until

START_MS = 1_700_000_040_000
COLUMNS = "(id INT, page STRING, ts BIGINT)"
MERGE = "INSERT INTO clicks SELECT * FROM web; INSERT INTO clicks SELECT * FROM mobile;"
WEB, MOBILE = "insert-clicks-1", "insert-clicks-2"
MINUTES = "WINDOW TUMBLING (SIZE 1 MINUTE, GRACE PERIOD 10 SECONDS)"


def declare(*names, options="partitions=2"):
    return "".join(f"CREATE STREAM {name} {COLUMNS} WITH ({options});" for name in names)


def counting(source="clicks", emit=""):
    select = f"SELECT page, COUNT(*) AS n FROM {source} {MINUTES} GROUP BY page {emit}"
    return f"CREATE TABLE counts AS {select};"


STREAMS = declare("web", "mobile", "clicks")
FINAL = STREAMS + MERGE + counting(emit="EMIT FINAL")


def send(cluster, topic, start, end, *, written_ms=None, partition=None):
    """Write a record for each second, in time order. Each partition is written in one piece."""
    count = len(cluster.topic(topic))
    with cluster.producer(value_serializer="json") as producer:
        for second in sorted(range(start, end), key=lambda second: second % count):
            time_ms = START_MS + second * 1000
            producer.send(
                topic,
                {"id": second, "page": f"/{second % 7}", "ts": time_ms},
                key=b"%d" % second,
                timestamp=written_ms or time_ms,
                partition=second % count if partition is None else partition,
            )


def rows(cluster, query):
    found = cluster.sql(query)
    assert not found.warnings
    return sorted(map(tuple, found), key=repr)


def total(cluster):
    return rows(cluster, "SELECT SUM(n) FROM counts")[0][0] or 0


def written(cluster):
    """Return the same total without running any query."""
    return cluster.sql("SELECT SUM(CAST(n AS INT)) FROM TOPIC 'counts'")[0][0] if emitted(cluster) else 0


def emitted(cluster):
    with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as consumer:
        consumer.assign([partition.topic_partition for partition in cluster.topic("counts")])
        consumer.seek_to_beginning()
        return len(list(consumer))


@pytest.fixture
def stopped(tmp_path):
    """Return a function that runs a script, and reopens the cluster so that no query is running."""
    with ExitStack() as stack:

        def create(script):
            with streamlog.open(tmp_path, sync="off") as cluster:
                cluster.sql(script)
            return stack.enter_context(streamlog.open(tmp_path, sync="off"))

        yield create


class Driven:
    """Runs queries in this thread, batch by batch, with a wall clock that only the test advances."""

    def __init__(self, cluster, stack):
        self._context, self._stack = cluster.sql._context, stack
        self.engines = {}
        self.wall_ms = 4_000_000_000_000

    def engine(self, name):
        if name not in self.engines:
            program = self._context._new_worker(*self._context.catalogue.versioned(name.upper())).app.program
            engine = self.engines[name] = self._stack.enter_context(opened(program))
            engine.wall_ms = lambda: self.wall_ms
            until(lambda: engine._reader.gather(0.01, 1) or engine.tasks)
        return self.engines[name]

    def run(self, *names, after_ms=0):
        self.wall_ms += after_ms
        for name in names:
            while step(self.engine(name), 0.0):
                pass

    def settle(self, *names):
        """Run until every idle timeout has expired."""
        for _ in range(2 * len(names) + 2):
            self.run(*names, after_ms=5_000)


@pytest.fixture
def driven(stopped):
    with ExitStack() as stack:

        def create(script):
            cluster = stopped(script)
            return cluster, Driven(cluster, stack)

        yield create
