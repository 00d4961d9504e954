"""After any history, a kept plan, a template or a direct lookup gives what a process's first query gives."""

import random
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID

import pytest

import streamlog
from streamlog.errors import StreamlogError
from streamlog.sql.columns import table_copy, topic_source
from streamlog.sql.pull.prepared_query import PreparedQuery
from streamlog.sql.session import context_of
from streamlog.testing.moving_clock import MovingClock
from tests.support.open_transactions import OtherTransaction
from tests.support.sharing import open_guest

pytestmark = pytest.mark.exclusive("it opens a directory for writing and for reading")


@dataclass
class Order:
    n: int
    item: str | None
    total: Decimal
    at: datetime


@dataclass
class LaterOrder(Order):
    buyer: UUID | None = None
    level: int = 3


KEYS = {
    str: ["a", "b", "c", "42", "é", "", '{"key":"z"}', "2026-01-05"],
    int: [0, 1, 42, 2**40],
    UUID: [UUID(int=1), UUID(int=0xAB)],
}
OTHER_KEYS = [None, "42", 42, 42.0, True, "2026-01-05 00:00", str(UUID(int=0xAB)).upper()]
"""Parameters that are not of the key's class, or are another spelling of a key."""
STORED_KEYS = [b"a", b"42", b"042", b'"a"', b"\xff", str(UUID(int=0xAB)).upper().encode()]
BAD_VALUES = [
    b"{",
    b'{"n":1}',
    b'{"n":"x","item":1,"total":"y","at":"z"}',
    b'{"n":1,"item":"tea","total":-0,"at":"2026-01-05T10:00:00+02:00"}',
]
VALUE_WITH_NEW_FIELD = b'{"n":1,"item":"tea","total":"1.5","at":"2026-01-05T10:00:00","extra":1}'
VIEWS = ["SUM(n) AS n, MAX(at) AS at", "COUNT(*) AS n, MIN(at) AS at, SUM(total) AS total"]
QUERIES = [
    "SELECT * FROM {source} WHERE key = ?",
    "SELECT at, key AS k, n FROM {source} WHERE ? = key LIMIT 2",
    "SELECT n, rowoffset FROM {source} WHERE key = {key}",
    "SELECT COUNT(*), SUM(n) FROM {source} WHERE key = ? AND n > 1",
    "SELECT key, at FROM {source} WHERE n = {n} OR n >= 4",
    "SELECT * FROM {source} WHERE item = '{item}' AND total < {n}",
    "SELECT * FROM {source} WHERE n = {n}",
    "SELECT at, n FROM {source} WHERE item = '{item}' ORDER BY n DESC, at LIMIT 3",
    "SELECT n FROM {source} WHERE key = ? ORDER BY at, n",
]


def outcome(cluster, text, parameters):
    try:
        rows = cluster.sql(text, *parameters)
    except StreamlogError as error:
        return type(error), str(error)
    # The representation shows the classes of the values, their zones and their digits.
    shown = list(map(repr, rows))
    return rows.columns, rows.types, shown if "ORDER BY" in text else sorted(shown), rows.warnings


class History:
    """Random changes of the topic `t`, and queries of it or of the view or SQL table `v`."""

    def __init__(self, owner, cluster, open_reader, clock, seed, kind, key_class):
        self.owner, self.cluster, self.open_reader, self.clock = owner, cluster, open_reader, clock
        self.rng, self.kind, self.key_class = random.Random(seed), kind, key_class
        self.value_class, self.partitions, self.bad_values = Order, 2, BAD_VALUES
        self.has_bad_records = False
        self.declare()
        if kind == "view":
            self.replace_view()
        if kind == "SQL table":
            self.redefine()

    def declare(self):
        self.topic = self.handle(self.cluster)

    def handle(self, cluster):
        options = {
            "table": {"table": True, "retention_ms": "5d", "segment_ms": "1h"},
            "indexed table": {"table": True, "retention_ms": "5d", "index": True},
            "SQL table": {"table": True},
            "event store": {"event_store": True},
            "indexed events": {"index": True},
        }.get(self.kind, {})
        return cluster.declare_topic(
            "t", key=self.key_class, value=self.value_class, partitions=self.partitions, **options
        )

    def record(self):
        rng = self.rng
        at = datetime(2026, 1, 1 + rng.randrange(9), tzinfo=UTC)
        value = self.value_class(rng.randrange(5), rng.choice(["tea", "jam", None]), Decimal("1.50"), at)
        is_deleted = "table" in self.kind and rng.random() < 0.2
        return rng.choice(KEYS[self.key_class]), None if is_deleted else value

    # -- events ------------------------------------------------------------------------------------------

    def write(self):
        with self.cluster.producer() as producer:
            producer.send_many(self.topic, [self.record() for _ in range(self.rng.choice([1, 1, 8]))])

    def write_elsewhere(self):
        self.cluster.declare_topic("other", value=int, partitions=2).write(1)

    def transaction(self):
        with OtherTransaction(self.cluster) as other:
            key, value = self.record()
            other.send(self.topic, value, key)
            if self.kind != "view":  # whose query would wait for the transaction
                self.compare()
            other.end(self.rng.random() < 0.5)

    def bad_record(self):
        self.has_bad_records = True
        value, key = self.rng.choice(self.bad_values), self.rng.choice(STORED_KEYS)
        partition = None if self.kind in ("event store", "view") else self.rng.randrange(2)
        self.cluster.topic("t").write(value, key, partition=partition)

    def expire_and_compact(self):
        self.clock.advance("3d")
        self.compare()
        self.cluster.clean()

    def delete_records(self):
        partition = self.rng.choice(self.topic.partitions)
        partition.delete_records(min(partition.log_start_offset + 3, partition.high_watermark))

    def change_class(self):
        self.value_class = LaterOrder
        self.declare()

    def add_partition(self):
        self.partitions += 1
        self.topic.add_partitions(self.partitions)

    def recreate(self):
        self.topic.delete()
        self.compare()
        self.key_class = self.rng.choice(list(KEYS))
        self.declare()

    def replace_view(self):
        self.owner.sql("DROP TABLE IF EXISTS v DELETE TOPIC")
        self.owner.sql(f"CREATE TABLE v AS SELECT key, {self.rng.choice(VIEWS)} FROM t GROUP BY key")

    def redefine(self):
        key, at = "BIGINT" if self.key_class is int else "STRING", self.rng.choice(["TIMESTAMP", "STRING"])
        self.owner.sql(
            f"DROP TABLE IF EXISTS v; CREATE TABLE v (key {key} PRIMARY KEY, n INT, item STRING, "
            f"total DECIMAL(4, 2), at {at}) WITH (kafka_topic='t')"
        )

    def pause_view(self):
        self.owner.sql("PAUSE v")
        self.compare()
        self.write()
        self.compare()
        self.owner.sql("RESUME v")

    def events(self):
        common = [self.write_elsewhere, self.transaction, self.change_class]
        if self.kind == "view":
            return [*common, self.replace_view, self.pause_view]
        if self.kind == "SQL table":
            return [*common, self.bad_record, self.redefine, self.add_partition]
        others = [] if self.kind == "event store" else [self.add_partition, self.delete_records]
        return [*common, *others, self.bad_record, self.expire_and_compact, self.recreate]

    # -- queries -----------------------------------------------------------------------------------------

    def query(self, template):
        rng = self.rng
        key = rng.choice(KEYS[self.key_class] if rng.random() < 0.85 else OTHER_KEYS)
        text = template.format(
            source="v" if self.kind in ("view", "SQL table") else "t",
            key=key if type(key) is int else f"'{key}'",
            n=rng.randrange(5),
            item=rng.choice(["tea", "jam"]),
        )
        return text, [key] * template.count("?")

    def publish_problems(self):
        """Let other processes see the counts of the records that the view's query skips, which it would do later."""
        if self.has_bad_records and self.kind == "view":
            self.owner.sql("SELECT COUNT(*) FROM v")
            context_of(self.owner).workers.get("v").publish()

    def compare(self):
        """Execute some queries often enough for them to be prepared. Compare the first and the last result."""
        for template in QUERIES[0], self.rng.choice(QUERIES[1:]):
            for number in range(6):
                query = self.query(template)
                self.publish_problems()
                found = outcome(self.cluster, *query)
                if number in (0, 5):
                    with self.open_reader() as reader:
                        assert found == outcome(reader, *query), query

    def run(self, steps):
        for _ in range(steps):
            (self.rng.choice(self.events()) if self.rng.random() < 0.5 else self.write)()
            self.compare()
        self.bad_record()  # A view can keep warning of it, which would leave nothing for a direct lookup.
        self.compare()


@pytest.fixture
def uses(monkeypatch):
    """Count the results of direct lookups and of kept plans, so that a test is known to have compared some."""
    counts = Counter()

    def count(name):
        method = getattr(PreparedQuery, name)

        def counting(*arguments):
            result = method(*arguments)
            counts[name] += result is not None
            return result

        monkeypatch.setattr(PreparedQuery, name, counting)

    count("look_up")
    count("_reused")
    return counts


CASES = [
    ("table", str, "guest", 1000),
    ("table", int, "alone", 2),
    ("table", UUID, "guest", 2),
    ("indexed table", str, "alone", 1000),
    ("SQL table", str, "guest", 1000),
    ("event store", str, "guest", 2),
    ("event store", int, "alone", 1000),
    ("indexed events", UUID, "alone", 1000),
    ("view", str, "guest", 1000),
    ("view", int, "alone", 1000),
]


@pytest.mark.parametrize("seed", [1])
@pytest.mark.parametrize(("kind", "key_class", "role", "sample"), CASES)
def test_random_history(tmp_path, monkeypatch, uses, seed, kind, key_class, role, sample):
    monkeypatch.setattr(topic_source, "SAMPLE_RECORDS", sample)
    monkeypatch.setattr(table_copy, "FEW_FRACTION", 1)
    clock = MovingClock()
    runtime = clock.runtime()
    with ExitStack() as stack:
        cluster = owner = stack.enter_context(
            streamlog.open(tmp_path, shared=role == "guest", sync="off", runtime=runtime)
        )
        if role == "guest":
            cluster = stack.enter_context(open_guest(tmp_path, runtime=runtime))
        history = History(
            owner,
            cluster,
            lambda: streamlog.open(tmp_path, mode="r", runtime=runtime),
            clock,
            seed,
            kind,
            key_class,
        )
        if sample == 1000:  # Otherwise the columns of a `*` depend on which records are in the sample.
            history.bad_values = [*BAD_VALUES, VALUE_WITH_NEW_FIELD]
        history.run(15)
    assert uses["look_up"] > 0 and uses["_reused"] > 0, uses


@pytest.mark.parametrize(("kind", "key_class", "seed"), [("table", str, 1), ("indexed table", UUID, 2)])
def test_find_equals_the_rows_of_a_new_reader(tmp_path, kind, key_class, seed):
    clock = MovingClock()
    runtime = clock.runtime()
    with streamlog.open(tmp_path, sync="off", runtime=runtime) as cluster:
        history = History(
            cluster,
            cluster,
            lambda: streamlog.open(tmp_path, mode="r", runtime=runtime),
            clock,
            seed,
            kind,
            key_class,
        )
        # `find` raises for a bad record, so a history with one would compare no rows.
        events = [event for event in history.events() if event != history.bad_record]
        events = [*events, history.expire_and_compact] * 2
        history.rng.shuffle(events)
        matches = 0
        for event in events:
            for step in history.write, event:
                step()
                with history.open_reader() as reader:
                    rows = history.handle(reader).items()
                for item in "tea", "jam", None:
                    expected = {key: row for key, row in rows if row.item == item}
                    assert dict(history.topic.find(item=item)) == expected, (step, item)
                    matches += len(expected)
    assert matches > 0
