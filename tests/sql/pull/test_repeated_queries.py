"""A repeated query of a table keeps columns in memory. It must give what a process's first query gives."""

import random
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, replace

import pytest

import streamlog
from streamlog import connectors
from streamlog.client.topics.table_replica import replica_of
from streamlog.errors import StreamlogError
from streamlog.sql.columns import row_blocks, table_copy
from tests.support.backend_kinds import KINDS, cluster_of_kind
from tests.support.open_transactions import OtherTransaction

QUERIES = [
    "SELECT * FROM t",
    "SELECT key, cents FROM t WHERE owner = 'o{n}'",
    "SELECT number FROM t WHERE owner IN ('o1', 'o{n}') AND cents = {n}",
    "SELECT number FROM t WHERE cents > {n} ORDER BY cents DESC, number LIMIT 3",
    "SELECT owner, COUNT(*), SUM(cents) FROM t GROUP BY owner",
    "SELECT number FROM t WHERE owner NOT LIKE '%{n}%'",
    "SELECT number, ROWTIME FROM t WHERE cents = {n}",
    "SELECT a.number, b.number FROM t a JOIN t b ON a.cents = b.number",
]


@dataclass
class Ticket:
    number: int
    owner: str | None
    cents: int


@dataclass
class LaterTicket(Ticket):
    level: int = 3


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    monkeypatch.setattr(row_blocks, "BLOCK_ROWS", 8)
    monkeypatch.setattr(table_copy, "FEW_FRACTION", 0.25)


@pytest.fixture
def cluster(streamlog_cluster):
    return streamlog_cluster


def declare(cluster, value=Ticket, **options):
    return cluster.declare_topic("t", key=int, value=value, table=True, **{"partitions": 2, **options})


def fill(cluster, table, count):
    with cluster.producer() as producer:
        producer.send_many(table, [(number, Ticket(number, f"o{number % 5}", 1)) for number in range(count)])


def cache_of(cluster):
    rows = replica_of(cluster, "t")._rows
    return rows and rows.cache


def answer(cluster, text):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        try:
            rows = cluster.sql(text)
            return rows.columns, sorted(map(repr, rows)), [str(one.message) for one in caught]
        except StreamlogError as error:
            return str(error)


@contextmanager
def as_first_query(cluster):
    replica = replica_of(cluster, "t")
    before = replica.first_scan, replica.plain_sample
    replica.first_scan = replica.plain_sample = None
    yield
    replica.first_scan, replica.plain_sample = before


def check(cluster, text):
    found = answer(cluster, text)
    with as_first_query(cluster):
        assert found == answer(cluster, text), text
    return found


class History:
    """Random changes of the table `t`."""

    def __init__(self, cluster, seed, **options):
        self.cluster, self.rng, self.options, self.kind = cluster, random.Random(seed), options, Ticket
        self.table = declare(cluster, **options)

    def row(self):
        number = self.rng.randrange(60)
        owner = self.rng.choice([None, *(f"o{index}" for index in range(5))])
        return number, None if self.rng.random() < 0.15 else self.kind(number, owner, self.rng.randrange(5))

    def write(self):
        with self.cluster.producer() as producer:
            producer.send_many(self.table, [self.row() for _ in range(self.rng.choice([1, 1, 3, 40]))])

    def transaction(self):
        with OtherTransaction(self.cluster) as other:
            key, value = self.row()
            other.send(self.table, value, key)
            self.query()
            other.end(self.rng.random() < 0.5)

    def other_spelling(self):
        key = self.rng.randrange(60)
        self.cluster.topic("t").write(b'{"number":%d,"owner":"o1","cents":2}' % key, b" %d" % key)

    def bad_row(self):
        value = self.rng.choice([b'{"number":1,"owner":"o1","cents":"x"}', b'{"number":1,"extra":1}', b"{"])
        self.cluster.topic("t").write(value, b"1")
        self.query()
        self.table.write(self.kind(1, "o1", 1), key=1)

    def compact(self):
        self.cluster.clean()

    def delete_records(self):
        partition = self.rng.choice(self.table.partitions)
        partition.delete_records(min(partition.log_start_offset + 3, partition.high_watermark))

    def change_class(self):
        self.kind = LaterTicket
        self.table = declare(self.cluster, self.kind, **self.options)

    def add_partition(self):
        self.options["partitions"] = len(self.table.partitions) + 1
        self.table.add_partitions(self.options["partitions"])

    def recreate(self):
        self.table.delete()
        self.table = declare(self.cluster, self.kind, **self.options)

    def fail_over(self):
        broker = self.cluster.brokers[self.rng.randrange(3)]
        broker.stop()
        self.write()
        self.query()
        broker.start()

    def query(self):
        for text in self.rng.sample(QUERIES, 3):
            check(self.cluster, text.format(n=self.rng.randrange(5)))

    def run(self, steps, *events):
        cached = 0
        for _ in range(steps):
            (self.rng.choice(events) if self.rng.random() < 0.4 else self.write)()
            self.query()
            cached += bool(cache_of(self.cluster))
        assert cached > steps // 2


@pytest.mark.parametrize("index", [False, True])
@pytest.mark.parametrize("seed", range(13, 16))
def test_random_history(streamlog_cluster, streamlog_clock, seed, index):
    history = History(streamlog_cluster, seed, retention_ms="5d", segment_ms="1h", index=index)

    def wait():
        streamlog_clock.advance("2d")
        history.compact()

    history.run(
        40,
        *(history.transaction, history.other_spelling, history.bad_row, history.compact),
        *(history.delete_records, history.change_class, history.add_partition, history.recreate),
        *[wait] * 3,
    )


@pytest.mark.parametrize("kind", KINDS[1:])
def test_random_history_of_a_remote_table(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster:
        history = History(cluster, 5)
        history.run(8, history.transaction, history.change_class)


def test_failover():
    with streamlog.open(":memory:", brokers=3) as cluster:
        history = History(cluster, 1, replication_factor=3)
        history.run(12, history.fail_over)


@pytest.mark.exclusive("opens a directory for writing and for reading")
def test_reader(tmp_path):
    with streamlog.open(tmp_path, sync="off") as owner:
        table = declare(owner)
        with streamlog.open(tmp_path, mode="r") as reader:
            for cents in range(1, 5):
                table.write(Ticket(1, "a", cents), key=1)
                assert list(reader.sql("SELECT cents FROM t WHERE owner = 'a'")) == [(cents,)]
            assert cache_of(reader)


def test_imported_table(cluster, tmp_path):
    path = tmp_path / "prices.csv"
    for cents in range(4):
        path.write_text("id,owner,cents\n" + "".join(f"{n},o{n % 3},{n * cents}\n" for n in range(20)))
        with connectors.Worker(cluster) as worker:
            worker.source("rows", connectors.files(path, format="csv", key="id", replace=True), to="t")
            worker.run(stop_at_end=True)
        assert check(cluster, "SELECT SUM(cents) FROM t WHERE owner = 'o1'")[1] == [f"Row(sum={70 * cents})"]
    assert cache_of(cluster)


def test_only_changed_rows_are_decoded(cluster, monkeypatch):
    fill(cluster, table := declare(cluster), 200)
    text = "SELECT SUM(cents) FROM t WHERE owner LIKE '%1'"
    for _ in range(3):
        assert list(cluster.sql(text)) == [(40,)]
    counts, records = [], row_blocks.RowBlock.records
    monkeypatch.setattr(
        row_blocks.RowBlock, "records", lambda *given: counts.append(len(part := records(*given))) or part
    )
    table.write(Ticket(0, "o1", 5), key=0)
    assert list(cluster.sql(text)) == [(45,)]
    assert 0 < sum(counts) < 20


def test_concurrent_queries_see_whole_transactions(cluster):
    fill(cluster, table := declare(cluster), 40)

    def move(transaction, source, target):
        for key, change in (source, -1), (target, 1):
            row = transaction.get(table, key)
            transaction.write(table, replace(row, owner=f"o{target % 2}", cents=row.cents + change), key=key)

    def ask():
        text = "SELECT COUNT(*), SUM(cents) FROM t WHERE owner IN ('o0', 'o1', 'o2', 'o3', 'o4')"
        return {tuple(cluster.sql(text)[0]) for _ in range(40)}

    with ThreadPoolExecutor(3) as pool:
        answers, rng = [pool.submit(ask) for _ in range(3)], random.Random(1)
        while not all(future.done() for future in answers):
            keys = rng.sample(range(40), 2)
            cluster.transact(lambda transaction, keys=keys: move(transaction, *keys))
    assert [future.result() for future in answers] == [{(40, 40)}] * 3


def test_columns_never_make_a_table_too_large(cluster, monkeypatch):
    monkeypatch.setenv("STREAMLOG_TABLE_MEMORY_MB", "1")
    monkeypatch.setattr(row_blocks, "BLOCK_ROWS", 256)
    table = declare(cluster)
    for count in range(1_000, 4_001, 1_000):
        fill(cluster, table, count)
        for _ in range(3):
            assert check(cluster, f"SELECT owner FROM t WHERE number = {count - 1}")[1:] == (
                ["Row(owner='o4')"],
                [],
            )
        rows = replica_of(cluster, "t")._rows
        assert rows.size_bytes + (rows.cache.size_bytes if rows.cache else 0) <= 2**20


def test_unused_columns_are_dropped(streamlog_cluster, streamlog_clock):
    fill(streamlog_cluster, table := declare(streamlog_cluster), 20)
    for _ in range(2):
        streamlog_cluster.sql("SELECT SUM(cents) FROM t")
    assert cache_of(streamlog_cluster)
    streamlog_clock.advance("11m")
    assert table.get(1) and not cache_of(streamlog_cluster)


def test_single_query_and_indexed_lookups_load_no_copy(cluster):
    fill(cluster, declare(cluster, index=True), 20)
    assert list(cluster.sql("SELECT COUNT(*) FROM t")) == [(20,)]
    for number in range(3):
        assert list(cluster.sql(f"SELECT number FROM t WHERE key = {number}")) == [(number,)]
    assert replica_of(cluster, "t")._rows is None


def test_like_follows_its_parameter(cluster):
    fill(cluster, declare(cluster), 5)
    for pattern, expected in ("%1%", [(1,)]), ("%2%", []), ("o_", [(1,)]), (None, []), ("%o%", [(1,)]):
        assert list(cluster.sql("SELECT number FROM t WHERE key = 1 AND owner LIKE ?", pattern)) == expected
