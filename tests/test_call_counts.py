"""Small operations stay small. Python calls are counted, because a busy machine does not change their number."""

import sys
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

import pytest

import streamlog
from streamlog._native import speedups
from tests.support.sharing import guest_of

pytestmark = [
    pytest.mark.skipif(speedups is None, reason="the counts are those with the C extension"),
    pytest.mark.skipif(sys.platform != "linux", reason="other systems have other layers"),
]

PACKAGE = str(Path(streamlog.__file__).parent)
TOOL = 4
ROUNDS = 60
VALUE = b"x" * 100


class Calls:
    """Counts the calls of the package's functions in all threads. `mark` ends an operation."""

    def __init__(self):
        self._count = 0
        self._marks = []

    def on_call(self, code, offset):
        self._count += code.co_filename.startswith(PACKAGE)

    def mark(self):
        self._marks.append(self._count)

    def repeat(self, operation):
        for number in range(ROUNDS):
            operation(number)
            self.mark()

    def per_operation(self):
        """Return one of the lowest counts, because a busy machine adds periodic work to most operations."""
        assert len(self._marks) >= ROUNDS
        return sorted(later - earlier for earlier, later in pairwise(self._marks))[ROUNDS // 10]


@contextmanager
def counting():
    calls, monitoring = Calls(), sys.monitoring
    monitoring.use_tool_id(TOOL, "call counts")
    try:
        monitoring.register_callback(TOOL, monitoring.events.PY_START, calls.on_call)
        monitoring.register_callback(TOOL, monitoring.events.PY_RESUME, calls.on_call)
        monitoring.set_events(TOOL, monitoring.events.PY_START | monitoring.events.PY_RESUME)
        yield calls
    finally:
        monitoring.free_tool_id(TOOL)


def filled(cluster, count):
    topic = cluster.declare_topic("input", key=str, value=str, partitions=2)
    with cluster.producer() as producer:
        producer.send_many(topic, [(str(key), "text") for key in range(count)])
    return topic


def write(cluster, calls):
    topic = cluster.declare_topic("orders", key=int, value=int, partitions=2)
    calls.repeat(lambda number: topic.write(number, key=number))


def read_and_append(cluster, calls):
    store = cluster.event_store("events", key=int, partitions=2)
    calls.repeat(lambda number: store.append(number % 5, [VALUE], expected=store.read(number % 5).version))


def job(cluster, calls):
    jobs = cluster.declare_topic("jobs", partitions=2)
    with cluster.share_group("workers", [jobs]).consumer() as consumer:

        def enqueue_and_finish(number):
            jobs.write(VALUE)
            assert len(consumer.poll(30)) == 1
            consumer.commit()

        calls.repeat(enqueue_and_finish)


def process(cluster, calls):
    group = cluster.consumer_group("copy", [filled(cluster, ROUNDS)], max_poll_records=1)
    output = cluster.declare_topic("output", key=str, value=str, partitions=2)
    cluster.process(group, lambda record: calls.mark() or record.value, to=output, stop_at_end=True)


def transact(cluster, calls):
    rows = cluster.declare_topic("rows", key=int, value=int, table=True, partitions=2)

    def increment_two(transaction):
        for key in (1, 4):
            transaction.write(rows, transaction.get(rows, key, 0) + 1, key=key)

    calls.repeat(lambda number: cluster.transact(increment_two))


def poll_of_run(cluster, calls):
    group = cluster.consumer_group("billing", [filled(cluster, 500 * ROUNDS)])
    handled = iter(range(500 * ROUNDS))
    group.run(lambda record: None if next(handled) % 500 else calls.mark(), stop_at_end=True)


def newest(cluster, calls):
    topic = filled(cluster, 100)
    calls.repeat(lambda number: list(topic.read(last=20)))


def write_and_newest(cluster, calls):
    topic = filled(cluster, 100)
    calls.repeat(lambda number: (topic.write("text", key=str(number)), list(topic.read(last=20))))


@dataclass
class Order:
    number: int
    customer: str


def orders(cluster, **options):
    """Declare a topic with 1,200 orders, which is more than SQL samples. In a topic of events, each key has ten."""
    topic = cluster.declare_topic("orders", key=str, value=Order, partitions=2, **options)
    keys = 1_200 if options.get("table") else 120
    with cluster.producer() as producer:
        producer.send_many(topic, [(f"k{n % keys}", Order(n, f"c{n % 120}")) for n in range(1_200)])
    return topic


def look_up(cluster, calls, source):
    calls.repeat(lambda number: cluster.sql(f"SELECT * FROM {source} WHERE key = ?", f"k{number}")[0])


def sql_row(cluster, calls):
    look_up(cluster, calls, orders(cluster, table=True).name)


def sql_view_row(cluster, calls):
    orders(cluster)
    cluster.sql("CREATE TABLE sums AS SELECT key, SUM(number) FROM orders GROUP BY key")
    look_up(cluster, calls, "sums")


def sql_events(cluster, calls):
    look_up(cluster, calls, orders(cluster, event_store=True).name)


def write_and_sql_by_field(cluster, calls):
    table = orders(cluster, table=True)

    def write_and_query(number):
        table.write(Order(number, "other"), key="k0")
        assert cluster.sql(f"SELECT number FROM orders WHERE customer = 'c{number}' ORDER BY number")

    calls.repeat(write_and_query)


# The limits are about a tenth above the counts. Those of a guest include its owner's calls.
@pytest.mark.parametrize(
    ("operation", "role", "limit"),
    [
        (write, "owner", 31),
        (write, "guest", 72),
        (read_and_append, "guest", 285),
        (job, "guest", 550),
        (process, "guest", 320),
        (transact, "alone", 365),
        (transact, "owner", 385),
        (transact, "guest", 440),
        (poll_of_run, "owner", 215),
        (newest, "guest", 80),
        (write_and_newest, "guest", 320),
        (sql_row, "guest", 90),
        (sql_row, "alone", 98),
        (sql_view_row, "owner", 145),
        (sql_events, "guest", 150),
        (write_and_sql_by_field, "owner", 390),
    ],
)
def test_calls_of_an_operation(tmp_path, operation, role, limit):
    opened = guest_of(tmp_path) if role == "guest" else streamlog.open(tmp_path, shared=role == "owner")
    with opened as cluster, counting() as calls:
        operation(cluster, calls)
    assert limit / 2 < calls.per_operation() <= limit
