"""A read of a whole table has every row, with a value that it had during the read, whenever the cleaner runs."""

import asyncio
import io
import json
import threading
from contextlib import ExitStack, redirect_stdout
from dataclasses import dataclass

import pytest

import streamlog
from streamlog import Streams, aio, connectors
from streamlog.cli import main
from streamlog.client import read_ends
from streamlog.client.consuming.engine import ConsumerEngine
from streamlog.client.reading.indexed_keys import IndexedKeys
from streamlog.client.reading.log_follower import LogFollower
from streamlog.client.services.cluster_clients import admin_of
from streamlog.connectors.running import sink_connector
from streamlog.streams.running import main_loop
from tests.laws.cells import cells
from tests.support.open_transactions import OtherTransaction
from tests.support.sharing import open_guest

KEYS = [f"row {number}" for number in range(40)]
SELECTED_ON_KAFKA = ["test_read_has_every_row"]


@dataclass
class Row:
    version: int


def declare(cluster, **options):
    return cluster.declare_topic("rows", key=str, value=Row, table=True, partitions=2, **options)


class Rewriter:
    """The directory's owner, which replaces rows and compacts the table while another client reads it."""

    def __init__(self, owner):
        self.owner = owner
        self.table = declare(owner)
        self.version = 0
        self._producer = owner.producer()
        self._lock = threading.Lock()

    def write(self, keys=KEYS):
        self.version += 1
        self._producer.send_many(self.table, [(key, Row(self.version)) for key in keys])
        self._producer.flush()

    def compact(self):
        admin_of(self.owner).compact("rows")

    def rewrite(self, keys=KEYS):
        if self._lock.acquire(blocking=False):
            try:
                self.write(keys)
                self.compact()
            finally:
                self._lock.release()

    def before_fetches(self, monkeypatch, keys_at):
        """Rewrite the rows `keys_at(n)` before the nth fetch from the table."""
        fetches = iter(range(10**9))

        def hook(owner, name, reads_table):
            original = getattr(owner, name)

            def hooked(reader, *arguments):
                if reads_table(reader) and (keys := keys_at(next(fetches))):
                    self.rewrite(keys)
                return original(reader, *arguments)

            monkeypatch.setattr(owner, name, hooked)

        for name in "_collect", "_collect_columns", "_next_partition":
            hook(ConsumerEngine, name, lambda engine: any(tp.topic == "rows" for tp in engine.assigned))
        hook(LogFollower, "_fetch", lambda follower: follower._topic == "rows")
        hook(IndexedKeys, "_search", lambda index: index._topic == "rows")


HISTORIES = {
    "all_once": lambda fetch: KEYS if fetch == 0 else [],
    "all_later": lambda fetch: KEYS if fetch == 2 else [],
    "some_once": lambda fetch: KEYS[::3] if fetch == 0 else [],
    "all_always": lambda fetch: KEYS,
    "some_always": lambda fetch: KEYS[fetch % 3 :: 3],
}


def versions(records):
    return {record.key: record.value.version for record in records}


def stored(records):
    return {record.key.decode(): json.loads(record.value)["version"] for record in records}


def distinct(pairs):
    pairs = list(map(tuple, pairs))
    assert len(pairs) == len(dict(pairs))
    return dict(pairs)


def items(cluster):
    return distinct((key, row.version) for key, row in declare(cluster).items())


def without_memory(read):
    def scanned(cluster):
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("STREAMLOG_TABLE_MEMORY_MB", "0")
            return read(cluster)

    return scanned


def of_some_keys(look_up):
    """Return a reader that looks up two rows, and reports the first one's version for the others."""

    def read(cluster):
        found = {key: look_up(declare(cluster), key) for key in KEYS[:2]}
        return dict.fromkeys(KEYS, found[KEYS[0]]) | found

    return read


def exported(export, collect=distinct):
    def read(cluster):
        pytest.importorskip("pyarrow")
        return collect((row["key"], row["version"]) for row in export(declare(cluster)).to_pylist())

    return read


def query(text):
    return lambda cluster: distinct(cluster.sql(text))


def read_after(cluster):
    table = declare(cluster)
    return versions(table.read(after=table.read(follow=True).cursor))


def assigned(cluster):
    with cluster.consumer(stop_at_end=True) as consumer:
        consumer.assign([("rows", 0), ("rows", 1)])
        return stored(consumer)


def polled(cluster):
    records = []
    with cluster.consumer(stop_at_end=True) as consumer:
        consumer.assign([("rows", 0), ("rows", 1)])
        while not consumer.at_end:
            records += consumer.poll(0.1, max_records=15)
    return stored(records)


def group(cluster):
    records = []
    cluster.consumer_group("copy", [declare(cluster)]).run(records.append, stop_at_end=True)
    return versions(records)


def aio_read(cluster):
    async def read():
        async with aio.open("data", mode="r") as reader:
            return versions([record async for record in (await declare(reader)).read()])

    return asyncio.run(read())


def sink(cluster):
    records = []
    with pytest.MonkeyPatch.context() as patch, connectors.Worker(cluster) as worker:
        patch.setattr(sink_connector, "FINISH_MS_MAX", 0)
        worker.sink("copy", records.extend, [declare(cluster)])
        worker.run(stop_at_end=True)
    return versions(records)


def application(cluster):
    copy = cluster.declare_topic("copy", key=str, value=Row, partitions=2)
    app = Streams(cluster, "copy")
    app.stream(declare(cluster)).to(copy)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(main_loop, "FINISH_MS_MAX", 0)
        app.run(stop_at_end=True)
    return versions(copy.read())


def mirror(cluster):
    with streamlog.open("mirrored", sync="off") as target:
        streamlog.mirror(cluster, target, ["rows"])
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Rewriter, "rewrite", lambda *_: None)
            return items(target)


def backup(cluster):
    cluster.backup("backup")
    with streamlog.open("backup", mode="r") as copy:
        return items(copy)


def consume(cluster):
    with redirect_stdout(io.TextIOWrapper(io.BytesIO())) as output:
        assert main(["consume", "rows", "--dir", "data", "--format", "json"]) == 0
    output.seek(0)
    lines = output.readlines()
    return {record["key"]: json.loads(record["value"])["version"] for record in map(json.loads, lines)}


def console(cluster):
    pytest.importorskip("flask")
    from tests.ui.consoles import client_of

    with client_of(cluster) as client:
        lines = client.http.get("/topics/rows/export?format=jsonl").text.splitlines()
    return {record["key"]: record["value"]["version"] for record in map(json.loads, lines)}


READERS = {
    "read": lambda cluster: versions(declare(cluster).read()),
    "read_since": lambda cluster: versions(declare(cluster).read(since="1h")),
    "read_until": lambda cluster: versions(declare(cluster).read(until=2**62)),
    "read_after": read_after,
    "read_last": lambda cluster: versions(declare(cluster).read(last=1_000)),
    "read_last_until": lambda cluster: versions(declare(cluster).read(last=1_000, until=2**62)),
    "read_key": of_some_keys(lambda table, key: versions(table.read(key=key))[key]),
    "read_key_last": of_some_keys(lambda table, key: versions(table.read(key=key, last=1))[key]),
    "aio_read": aio_read,
    "items": items,
    "items_by_scan": without_memory(items),
    "get": of_some_keys(lambda table, key: table.get(key).version),
    "get_by_scan": without_memory(of_some_keys(lambda table, key: table.get(key).version)),
    "arrow": exported(lambda table: table.to_arrow(), dict),
    "arrow_latest": exported(lambda table: table.to_arrow(latest=True)),
    "arrow_batches": exported(lambda table: table.arrow_batches().read_all(), dict),
    "arrow_batches_latest": exported(lambda table: table.arrow_batches(latest=True).read_all()),
    "sql_scan": query('SELECT key, version FROM "rows"'),
    "sql_group": query('SELECT key, SUM(version) FROM "rows" GROUP BY key'),
    "sql_history": query("SELECT key, MAX(version) FROM TOPIC 'rows' GROUP BY key"),
    "sql_key_history": query(
        f"SELECT key, MAX(version) FROM TOPIC 'rows' WHERE key IN {tuple(KEYS)} GROUP BY key"
    ),
    "assigned": assigned,
    "polled": polled,
    "group": group,
    "sink": sink,
    "application": application,
    "mirror": mirror,
    "backup": backup,
    "consume": consume,
    "console": console,
}
MODES = {"writable": False, "read_only": True}
INDEXES = {"plain": False, "indexed": True}


def exists(reader, mode, backend, **names):
    if mode == "read_only":
        return backend == "owner" and reader not in ("group", "sink", "application")
    return reader not in ("aio_read", "consume") and (backend, reader) != ("kafka", "backup")


@pytest.fixture
def rewriter(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with streamlog.open("data", sync="off", shared=True) as owner:
        yield Rewriter(owner)


@pytest.fixture
def connect(rewriter, backend):
    """Return a function that opens the reader's cluster."""
    with ExitStack() as resources:

        def connected(is_read_only):
            if is_read_only:
                return resources.enter_context(streamlog.open("data", mode="r"))
            if backend == "guest":
                return resources.enter_context(open_guest("data"))
            if backend == "kafka":
                pytest.importorskip("confluent_kafka")
                servers = resources.enter_context(rewriter.owner.listen(port=0)).bootstrap_servers
                return resources.enter_context(streamlog.connect(f"kafka://{servers}"))
            return rewriter.owner

        yield connected


def check(found, first, rewriter):
    assert sorted(found) == sorted(KEYS)
    assert all(first <= version <= rewriter.version for version in found.values())


@cells(reader=READERS, history=HISTORIES, mode=MODES, index=INDEXES, sample=40, where=exists)
def test_read_has_every_row(rewriter, connect, monkeypatch, reader, history, mode, index):
    rewriter.table.alter_config(index=index)
    rewriter.write()
    rewriter.write()
    cluster = connect(mode)
    rewriter.before_fetches(monkeypatch, history)
    check(reader(cluster), 2, rewriter)


@cells(reader=READERS, mode=MODES, sample=1, where=exists)
def test_read_ends_while_a_writer_and_the_cleaner_never_stop(rewriter, connect, reader, mode):
    rewriter.write()
    cluster = connect(mode)
    is_done = threading.Event()

    def rewrite():
        while not is_done.is_set():
            rewriter.rewrite()

    thread = threading.Thread(target=rewrite)
    thread.start()
    try:
        first = max(1, rewriter.version - 1)
        found = reader(cluster)
    finally:
        is_done.set()
        thread.join()
    check(found, first, rewriter)


@cells(
    reader={
        name: READERS[name] for name in READERS if name.startswith(("items", "sql_s")) or "latest" in name
    },
    where=lambda backend, **names: backend != "kafka",
)
def test_read_has_the_rows_that_a_transaction_replaces_during_it(rewriter, connect, monkeypatch, reader):
    rewriter.write()
    with OtherTransaction(rewriter.owner, "slow") as transaction:
        for key in KEYS[::2]:
            transaction.send(rewriter.table, Row(2), key=key)
        rewriter.write(KEYS[1::2])

        def commit(fetch):
            if fetch == 0:
                transaction.end(commits=True)
                rewriter.compact()

        rewriter.before_fetches(monkeypatch, commit)
        found = reader(connect(False))
    check(found, 1, rewriter)
    assert {found[key] for key in KEYS[1::2]} == {2}


def test_read_keeps_its_end_if_compaction_has_not_passed_it(rewriter):
    rewriter.write()
    rewriter.rewrite()
    records = rewriter.table.read()
    first = next(records)
    rewriter.write()
    assert versions([first, *records]) == dict.fromkeys(KEYS, 2)


def test_guest_reads_the_replacements_in_a_topic_that_has_become_compacted(rewriter, monkeypatch):
    rewriter.table.alter_config(cleanup_policy="delete")
    rewriter.write()
    with open_guest("data") as guest:
        assert len(list(guest.topic("rows").read())) == len(KEYS)
        rewriter.table.alter_config(cleanup_policy="compact")
        rewriter.before_fetches(monkeypatch, HISTORIES["all_once"])
        check(stored(guest.topic("rows").read()), 1, rewriter)


def test_read_continues_at_a_new_leader_that_has_not_been_compacted(tmp_path, monkeypatch):
    with streamlog.open(tmp_path, sync="off", brokers=2) as owner:
        rewriter = Rewriter(owner)
        rewriter.write()
        with owner.consumer(stop_at_end=True) as consumer:
            consumer.assign([("rows", 0), ("rows", 1)])
            rewriter.rewrite()
            monkeypatch.setattr(read_ends, "load_compacted_end", lambda *_: 0)
            for partition in rewriter.table.partitions:
                leader = owner.brokers[partition.leader]
                leader.stop()
                leader.start()
            check(stored(consumer), 1, rewriter)
