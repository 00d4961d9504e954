"""Lookups in a topic with `index=True`: they read nothing else, and give the results of a topic without it."""

import asyncio
import random
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import date
from unittest import mock
from uuid import UUID

import pytest

import streamlog
from streamlog import aio, pitfalls
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.partitions.key_indexes import KeyIndexes
from streamlog.broker.partitions.reading import LogReader
from streamlog.client.reading import indexed_keys
from streamlog.client.reading.log_follower import LogFollower
from streamlog.client.topics.table_replica import LIMIT_VARIABLE, TableReplica, replica_of
from streamlog.errors import ConfigError, StoreFullError, TopicAlreadyExistsError
from streamlog.format import resent_headers
from streamlog.sql.columns.scan import Scan
from streamlog.storage import key_finding, key_index
from streamlog.storage.key_entries import LOOKUP_INDEX
from streamlog.storage.key_slots import slot_of
from streamlog.storage.keys import INDEX_KEY, is_index_key
from tests.support.backend_kinds import cluster_of_kind
from tests.support.named_warnings import warnings_as_errors
from tests.support.open_transactions import OtherTransaction
from tests.support.waiting import until

ID = UUID("0a1b2c3d-0000-4000-8000-00000000000f")
KEYS = {
    "str": (str, [f"key {number}" for number in range(1500)]),
    "bytes": (bytes, [b"%d\0" % number for number in range(1500)]),
    "int64": ("int64", [(-3) ** (number % 39) + number * 1000 for number in range(1500)]),
    "int": (int, [number * 7_000_003 - 50 for number in range(1500)]),
    "UUID": (UUID, [UUID(int=ID.int + number) for number in range(1500)]),
}
INTEGER_SPELLINGS = [
    "%d",
    "00%d",
    "+%d",
    " %d ",
    '"%d"',
    '{"id":%d}',
    '{"key": "%d"}',
    "0_%d",
    "\t%d",
    "%d.0",
]
UUID_SPELLINGS = [
    str,
    lambda key: str(key).upper(),
    lambda key: key.hex,
    lambda key: key.urn,
    lambda key: f'"{key}"',
    lambda key: f"{{{key}}}",
    lambda key: f'{{"id":"{key}"}}',
    lambda key: "-".join(key.hex),
]
NO_COMPACTION = {"log_cleaner_enable": False}
"""The options of a test that expects replaced rows, which the cleaner would remove if the test were slow."""


@pytest.fixture
def cluster(tmp_path):
    """Yield a cluster that compacts only on request. Otherwise two topics that a test compares could differ."""
    with streamlog.open(tmp_path, sync="off", log_cleaner_backoff_ms=86_400_000) as opened:
        yield opened


@dataclass
class Account:
    cents: int


@contextmanager
def only_the_index(topic="t", allows_scan=False):
    """Fail if the block loads a copy of a topic, or scans it."""

    def guarded(cls, name, topic_of):
        method = getattr(cls, name)

        def guard(self, *arguments):
            assert topic_of(self) != topic, f"{cls.__name__}.{name} was called"
            return method(self, *arguments)

        return mock.patch.object(cls, name, guard)

    def polled(scan, *arguments, original=Scan._polled):
        assert scan.topic.name != topic, "SQL scanned the topic"
        yield from original(scan, *arguments)

    with ExitStack() as stack:
        stack.enter_context(guarded(TableReplica, "_loaded", lambda replica: replica._topic))
        if not allows_scan:
            stack.enter_context(guarded(LogFollower, "_fetch", lambda follower: follower._topic))
            stack.enter_context(mock.patch.object(LogFollower, "consumer", None))
            stack.enter_context(mock.patch.object(Scan, "_polled", polled))
        yield


def entries(cluster, topic="t"):
    """Return the slot of each entry that the first broker has for a topic."""
    brokers = brokers_of(cluster)
    log_ids = {partition.log_id for partition in brokers.topic(topic).partitions}
    with brokers.brokers[0].environment.snapshot() as snapshot:
        keys = [
            INDEX_KEY.unpack(key) for key in snapshot.cursor().iternext(values=False) if is_index_key(key)
        ]
    return [number - LOOKUP_INDEX.base for log_id, number, _ in keys if log_id in log_ids]


def problems(cluster):
    with streamlog.open(cluster.path, mode="r") as reader:
        return [str(problem) for problem in reader.verify().problems]


def fill(cluster, topic, keys, rounds=1):
    with cluster.producer() as producer:
        for cents in range(rounds):
            producer.send_many(topic, [(key, Account(cents)) for key in keys]).result()


def declare(cluster, name="t", key=str, table=True, **options):
    return cluster.declare_topic(name, key=key, value=Account, table=table, partitions=3, **options)


def cents_of(records):
    return [record.value and record.value.cents for record in records]


@pytest.mark.parametrize("mode", ["owner", "guest", "reader"])
@pytest.mark.parametrize("kind", KEYS)
def test_each_reader_uses_only_the_index(kind, mode, tmp_path):
    key_type, keys = KEYS[kind]
    with (
        cluster_of_kind("guest" if mode == "guest" else "owner", tmp_path, **NO_COMPACTION) as writer,
        ExitStack() as stack,
    ):
        for name in "te":
            fill(writer, declare(writer, name, key_type, name == "t", index=True), keys, rounds=3)
        declare(writer, key=key_type).write(None, key=keys[1])
        cluster = stack.enter_context(streamlog.open(tmp_path, mode="r")) if mode == "reader" else writer
        table, events = declare(cluster, key=key_type), declare(cluster, "e", key_type, False)
        key, deleted = keys[7], keys[1]
        in_sql = [key.decode() if kind == "bytes" else key for key in keys]
        with only_the_index("t"), only_the_index("e"), warnings_as_errors():
            assert (table.get(key), table.get(deleted)) == (Account(2), None)
            assert (key in table, deleted in table) == (True, False)
            assert cents_of(table.read(key=deleted)) == [0, 1, 2, None]
            assert cents_of(events.read(key=key, last=2)) == [1, 2]
            for _ in range(3):  # the third execution reuses the plan
                assert list(cluster.sql("SELECT cents FROM t WHERE key IN (?, ?)", in_sql[7], in_sql[1])) == [
                    (2,)
                ]
                assert list(cluster.sql("SELECT cents FROM e WHERE key = ?", in_sql[7])) == [(0,), (1,), (2,)]
            if mode != "reader":
                assert table.update(key, lambda row: Account(row.cents + 1)) == table.get(key) == Account(3)
        with only_the_index(allows_scan=True):  # `*` checks once that no row has other fields
            assert [row.cents for row in cluster.sql("SELECT * FROM t WHERE key = ?", in_sql[8])] == [2]
        with only_the_index():
            assert [row.cents for row in cluster.sql("SELECT * FROM t WHERE key = ?", in_sql[9])] == [2]


def test_asyncio_uses_the_index():
    async def main():
        async with aio.open(":memory:") as cluster:
            table = await declare(cluster, index=True)
            with only_the_index():
                for cents in range(3):
                    await table.update("a", lambda _, cents=cents: Account(cents))
                    assert await table.get("a") == Account(cents)
                assert cents_of([record async for record in table.read(key="a", last=2)]) == [1, 2]

    asyncio.run(main())


def test_last_reads_backward_and_stops(cluster):
    events = declare(cluster, table=False, index=True)
    for cents in range(200):
        events.write(Account(cents), key="a")
    finder = key_finding.KeyFinder
    with mock.patch.object(finder, "_records", autospec=True, side_effect=finder._records) as decode:
        assert cents_of(events.read(key="a", last=3)) == [197, 198, 199]
    assert decode.call_count == 3


def test_star_finds_the_undeclared_field_of_another_row(cluster):
    table = declare(cluster, index=True)
    fill(cluster, table, KEYS["str"][1] * 2)
    assert list(cluster.sql("SELECT * FROM t WHERE key = 'key 7'")) == [("key 7", 0)]
    cluster.topic("t").write(b'{"cents":1,"note":"x"}', key=b"key 8")
    assert list(cluster.sql("SELECT * FROM t WHERE key = 'key 7'")) == [("key 7", 0, None)]


class Twins:
    """Writes the same bytes to a topic with an index, and to one without."""

    def __init__(self, cluster, kind, is_table, seed):
        self.cluster, self.kind, self.is_table, self.choose = cluster, kind, is_table, random.Random(seed)
        self.keys = {
            "int": [0, 7, 123456, 2**40],
            "UUID": [ID, UUID(int=5)],
            "str": ["a", "7", "007", '"a"'],
        }[kind]
        key_type = KEYS[kind][0]
        self.topics = (
            declare(cluster, "t", key_type, is_table, index=True),
            declare(cluster, "p", key_type, is_table),
        )
        self.now_ms = 1_700_000_000_000

    def stored_key(self):
        key = self.choose.choice(self.keys)
        if self.choose.random() < 0.03:
            return b"junk"
        if self.kind == "str" or self.choose.random() < 0.5:
            return str(key).encode()
        if self.kind == "int":
            return (self.choose.choice(INTEGER_SPELLINGS) % key).encode()
        return self.choose.choice(UUID_SPELLINGS)(key).encode()

    def send(self, producer, count):
        for _ in range(count):
            self.now_ms += self.choose.randrange(2)
            is_deletion = self.is_table and self.choose.random() < 0.2
            value = None if is_deletion else b'{"cents":%d}' % self.choose.randrange(10**6)
            key, is_copy = self.stored_key(), self.choose.random() < 0.05
            for name in "tp":
                headers = [(resent_headers.GROUP, b"g"), (resent_headers.TOPIC, name.encode())] * is_copy
                producer.send(name, value, key, headers, timestamp=self.now_ms)
        producer.flush()

    def step(self, other):
        action = self.choose.choice(["write", "write", "batch", "open", "open", "end", "clean", "widen"])
        if action in ("write", "batch"):
            with self.cluster.producer(linger_ms=60_000) as producer:
                self.send(producer, 2 if action == "write" else 150)
        elif action == "open":
            key = self.stored_key()
            for name in "tp":
                other.send(name, b'{"cents":-1}', key)
        elif action == "end":
            other.end(commits=self.choose.random() < 0.5)
        elif action == "clean":
            self.cluster.clean()
            replica_of(self.cluster, "p").close()  # it would keep a row that a resent copy has replaced
        elif len(self.topics[0].partitions) < 5:
            for topic in self.topics:
                topic.add_partitions(len(topic.partitions) + 1)

    def results(self, topic):
        """Return all lookups, and the warnings that SQL attaches to its own."""
        found = []
        for key in self.keys:
            found.append(self.is_table and (topic.get(key), key in topic))
            for last in None, 3:
                records = topic.read(key=key, last=last, on_error="skip")
                found.append(sorted((record.partition, record.offset) for record in records))
        for keys in self.keys[:1], self.keys[1:]:
            marks = ", ".join("?" * len(keys))
            rows = self.cluster.sql(f"SELECT key, cents FROM {topic.name} WHERE key IN ({marks})", *keys)
            found += [sorted(rows, key=repr), bool(rows.warnings)]
        return found


@pytest.mark.parametrize("is_table", [True, False], ids=["table", "events"])
@pytest.mark.parametrize("kind", ["int", "UUID", "str"])
def test_index_changes_no_result(kind, is_table, cluster, monkeypatch):
    monkeypatch.setattr(indexed_keys, "PAGE_RECORDS", 7)
    twins = Twins(cluster, kind, is_table, seed=len(kind) + is_table)
    with OtherTransaction(cluster) as other:
        for _ in range(16):
            twins.step(other)
            expected = twins.results(twins.topics[1])
            with only_the_index(allows_scan=True):
                assert twins.results(twins.topics[0]) == expected
    assert problems(cluster) == []


@pytest.mark.parametrize(
    ("column", "key_format", "wanted", "stored"),
    [
        ("BIGINT", None, 7, [b"7", b"007", b'"7"', b"7.0", (7).to_bytes(8, "big"), b'{"id":7}']),
        ("INT", None, 7, [b"7", b"07", (7).to_bytes(4, "big")]),
        ("BIGINT", "KAFKA", 7, [(7).to_bytes(8, "big"), b"7"]),
        ("STRING", None, "a", [b"a", b'"a"', b'{"id":"a"}']),
        ("STRING", "JSON", "a", [b'"a"', b"a"]),
    ],
)
def test_sql_declarations_find_every_spelling(column, key_format, wanted, stored, cluster):
    options = f", key_format='{key_format}'" if key_format else ""
    for name in "tp":
        cluster.create_topic(name, 2, index=name == "t")
        cluster.sql(
            f"CREATE TABLE {name}_rows (id {column} PRIMARY KEY, n INT) WITH (kafka_topic='{name}'{options})"
        )
    for number, key in enumerate(stored):
        for name in "tp":
            cluster.topic(name).write(b'{"n":%d}' % number, key=key, partition=0)
        expected = list(cluster.sql("SELECT n FROM p_rows WHERE id = ?", wanted))
        with ExitStack() as stack:
            if key_format != "JSON" and not key.startswith(b"{"):  # a table with such keys may be a capture
                stack.enter_context(only_the_index())
            assert list(cluster.sql("SELECT n FROM t_rows WHERE id = ?", wanted)) == expected != []


def test_many_unreadable_keys_fall_back_to_a_copy(cluster, monkeypatch):
    monkeypatch.setattr(key_finding, "STRAYS_MAX", 2)
    table = declare(cluster, key=int, index=True)
    for key in (b"a", b"b", b"c", b"0_7"):
        cluster.topic("t").write(b'{"cents":1}', key=key, partition=0)
    assert (table.get(7), cents_of(table.read(key=7, last=1))) == (Account(1), [1])


def test_other_key_types_are_rejected_but_work_if_the_option_is_set_elsewhere(cluster):
    for key_type in (date, float, "json", tuple[int, int]):
        with pytest.raises(ConfigError, match="index=True"):
            declare(cluster, key=key_type, index=True)
    assert "t" not in cluster.topics
    table = declare(cluster, key=date, index=False)
    table.alter_config(index=True)
    cluster.topic("t").write(b'{"cents":1}', key=b'"2026-01-02"')
    assert table.get(date(2026, 1, 2)) == Account(1)
    assert cents_of(table.read(key=date(2026, 1, 2))) == [1]


@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_declaration_adds_keeps_and_removes_the_index(kind, tmp_path, monkeypatch):
    monkeypatch.setattr(key_index, "SLICE_OFFSETS", 50)
    keys = KEYS["str"][1][:100]
    with cluster_of_kind(kind, tmp_path, **NO_COMPACTION) as cluster:
        table = declare(cluster, index=False)
        fill(cluster, table, keys, rounds=4)
        cluster.create_topic("t", index=False, exist_ok=True)
        with pytest.raises(TopicAlreadyExistsError, match="index"):
            cluster.create_topic("t", index=True, exist_ok=True)
        assert table.config["index"] == "false"
        for cents in 4, 5:
            declare(cluster, index=True)
            assert declare(cluster).config["index"] == "true"
            assert declare(cluster, index=None).config["index"] == "true"
            with only_the_index():
                assert cents_of(table.read(key=keys[0])) == list(range(cents))
            declare(cluster, index=False)
            table.write(Account(cents), key=keys[0])
            assert table.get(keys[0]) == Account(cents)
        assert problems(cluster) == []
    with streamlog.open(tmp_path, sync="off") as cluster:
        until(lambda: not entries(cluster))


@pytest.mark.parametrize("brokers", [1, 3])
def test_unfinished_removal_is_finished_by_a_next_owner_that_writes_nothing(brokers, tmp_path, monkeypatch):
    monkeypatch.setattr(key_index, "SLICE_OFFSETS", 16)
    with monkeypatch.context() as patch, streamlog.open(tmp_path, brokers=brokers, sync="off") as cluster:
        table = declare(cluster, index=True)
        fill(cluster, table, KEYS["str"][1][:40], rounds=10)
        patch.setattr(KeyIndexes, "_schedule", lambda *_: None)
        table.alter_config(index=False)
        assert entries(cluster)
    with streamlog.open(tmp_path, sync="off") as cluster:
        until(lambda: not entries(cluster))


def test_unfinished_index_is_right_and_is_finished_by_the_next_owner(tmp_path, monkeypatch):
    monkeypatch.setattr(key_index, "SLICE_OFFSETS", 16)
    keys = KEYS["str"][1][:40]
    with monkeypatch.context() as patch, streamlog.open(tmp_path, sync="off", **NO_COMPACTION) as cluster:
        patch.setattr(KeyIndexes, "_schedule", lambda *_: None)
        table = declare(cluster)
        fill(cluster, table, keys, rounds=10)
        table.alter_config(index=True)
        with only_the_index(allows_scan=True), warnings_as_errors():
            assert table.update(keys[0], lambda row: Account(row.cents + 1)) == Account(10)
            assert cents_of(table.read(key=keys[0], last=2)) == [9, 10]
            assert list(cluster.sql("SELECT cents FROM t WHERE key = ?", keys[0])) == [(10,)]
        assert 0 < len(entries(cluster)) < 400
    with streamlog.open(tmp_path, sync="off", **NO_COMPACTION) as cluster:
        until(lambda: len(entries(cluster)) == 401)
        with only_the_index():
            assert declare(cluster).get(keys[0]) == Account(10)


def test_index_is_removed_during_a_read(cluster, monkeypatch):
    monkeypatch.setattr(indexed_keys, "PAGE_RECORDS", 2)
    events = declare(cluster, table=False, index=True)
    fill(cluster, events, ["a", "b"], rounds=9)
    records = events.read(key="a")
    first = next(records)
    events.alter_config(index=False)
    until(lambda: not entries(cluster))
    events.write(Account(9), key="a")
    assert cents_of([first, *records]) == list(range(9))


@pytest.mark.exclusive("a guest reads its view from the snapshot, so the two cannot differ")
def test_row_that_is_compacted_during_a_lookup_is_found(cluster, monkeypatch):
    def open_with_an_old_view(reader, partition):
        monkeypatch.undo()
        view = partition.view
        table.write(Account(2), key="a", partition=0)
        table.write(Account(3), key="b", partition=0)
        cluster.clean()
        return view, reader.environment.snapshot()

    table = declare(cluster, index=True, min_cleanable_dirty_ratio=0)
    table.write(Account(1), key="a", partition=0)
    monkeypatch.setattr(LogReader, "open", open_with_an_old_view)
    assert table.get("a") == Account(2)


def test_full_store_can_delete_records_and_rebuilds_the_index(tmp_path):
    with streamlog.open(tmp_path, sync="off", disk_bytes_max=24 << 20) as cluster:
        events = declare(cluster, table=False, index=True)
        with pytest.raises(StoreFullError):
            for start in range(0, 10**6, 4000):
                fill(cluster, events, [f"key {number}" for number in range(start, start + 4000)])
        for partition in events:
            partition.delete_records(partition.high_watermark - 10)
        until(lambda: len(entries(cluster)) <= 4000, seconds=60)
        events.write(Account(1), key="new")
        assert cents_of(events.read(key="new")) == [1]
        assert problems(cluster) == []


@pytest.mark.parametrize("partitions", [1, 2])
def test_full_store_can_compact_and_rebuilds_the_index(partitions, tmp_path):
    numbers = random.Random(1)
    with streamlog.open(tmp_path, sync="off", disk_bytes_max=16 << 20, **NO_COMPACTION) as cluster:
        table = cluster.declare_topic("t", key=str, value=str, table=True, index=True, partitions=partitions)

        def write():
            with cluster.producer() as producer:
                rows = [(str(numbers.randrange(5000)), "x" * 32) for _ in range(1000)]
                producer.send_many(table, rows).result()

        with pytest.raises(StoreFullError):
            for _ in range(1000):
                write()
        cluster.clean()
        assert len(list(table.read())) <= 7000
        until(lambda: len(entries(cluster)) >= 5000, seconds=60)
        for _ in range(3):
            write()
        assert table.get("7") == "x" * 32
        assert problems(cluster) == []


def test_failover_keeps_the_index_of_each_replica(tmp_path):
    with streamlog.open(tmp_path, sync="off", brokers=3) as cluster:
        table = declare(cluster, replication_factor=3, index=True)
        for cents in range(3):
            table.write(Account(cents), key="a", partition=0)
            leader = cluster.brokers[table[0].leader]
            leader.crash()
            with only_the_index():
                assert table.get("a") == Account(cents)
            leader.start()
            until(lambda: len(table[0].isr) == 3)
    with streamlog.open(tmp_path, mode="r") as reader, only_the_index():
        assert declare(reader).get("a") == Account(2)
        assert not reader.verify().problems


def test_new_index_frees_the_copy(cluster, monkeypatch):
    monkeypatch.setattr("streamlog.client.topics.table_replica.INDEX_CHECK_MS", 0)
    table = declare(cluster)
    table.write(Account(1), key="a")
    assert table.get("a") == declare(cluster, index=True).get("a") == Account(1)
    assert replica_of(cluster, "t")._rows is None


@pytest.mark.parametrize("rounds", [20, pytest.param(1000, marks=pytest.mark.long)])
@pytest.mark.parametrize("in_transactions", [False, True])
def test_compaction_shrinks_the_index(cluster, rounds, in_transactions):
    table, keys = declare(cluster, index=True), KEYS["str"][1][:1000]
    with cluster.producer(transactional_id="job" if in_transactions else None) as producer:
        for cents in range(rounds):
            with producer.transaction() if in_transactions else ExitStack():
                producer.send_many(table, [(key, Account(cents)) for key in keys]).result()
    cluster.clean()
    assert len(keys) <= len(entries(cluster)) <= 2 * len(keys)
    with only_the_index():
        assert {table.get(key).cents for key in keys} == {rounds - 1}
    assert problems(cluster) == []


@pytest.mark.parametrize("cause", ["delete_records", "retention_ms", "retention_bytes"])
def test_deletion_shrinks_the_index(cluster, cause):
    events = declare(cluster, table=False, index=True)
    fill(cluster, events, KEYS["str"][1][:200], rounds=10)
    if cause == "delete_records":
        for partition in events:
            partition.delete_records(partition.high_watermark)
    else:
        events.alter_config({cause: 0})
    until(lambda: cluster.clean() is None or len(entries(cluster)) <= 200)
    assert problems(cluster) == []


def test_vacuum_leaves_only_the_entry_of_a_tombstone(tmp_path):
    def count():
        with streamlog.open(tmp_path, sync="off", **NO_COMPACTION) as cluster:
            return entries(cluster).count(slot_of(b"key 7"))

    with streamlog.open(tmp_path, sync="off", **NO_COMPACTION) as cluster:
        table = declare(cluster, index=True)
        fill(cluster, table, KEYS["str"][1][:100], rounds=3)
        table.write(None, key="key 7")
    assert count() == 4
    streamlog.vacuum(tmp_path)
    assert count() == 1


def test_too_large_table_is_advised_to_use_an_index(cluster, monkeypatch, caplog):
    monkeypatch.setenv(LIMIT_VARIABLE, "1")
    fill(cluster, declare(cluster), [f"key {number}" for number in range(10_000)])
    with warnings_as_errors("table-too-large"):
        assert declare(cluster).get("key 7") == Account(0)
    assert "index=True" in caplog.text
    pitfalls.take()
    with warnings_as_errors(), only_the_index():
        assert declare(cluster, index=True).get("key 7") == Account(0)


def test_option_has_no_effect_on_kafka(tmp_path):
    with cluster_of_kind("kafka", tmp_path) as cluster:
        for _ in range(2):
            table = declare(cluster, index=True)
            cluster.create_topic("other", index=True, exist_ok=True).alter_config(index=True)
        table.write(Account(1), key="a")
        assert (table.get("a"), cents_of(table.read(key="a"))) == (Account(1), [1])
