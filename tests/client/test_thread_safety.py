"""Each public object that the manual calls thread-safe, used by several threads and checked independently.

Transactions have their own tests, in `transactions/test_transaction_threads.py`.
"""

import random
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec
import pytest

import streamlog
import streamlog.dbapi
from streamlog import serde
from streamlog.client.cluster_core import before_closing
from streamlog.client.producing.producer import backend_of
from streamlog.errors import ClosedError, QueryCancelledError, TopicAlreadyExistsError
from streamlog.metrics import Histogram
from streamlog.streams import Streams
from tests.support.backend_kinds import KINDS, cluster_of_kind, committed
from tests.support.waiting import SECONDS_MAX, until

THREADS = 4
everywhere = pytest.mark.parametrize("cluster", KINDS, indirect=True)
embedded = pytest.mark.parametrize("cluster", ["owner", "guest"], indirect=True)


class Order(msgspec.Struct):
    thread: int
    number: int


@pytest.fixture
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Any]:
    with cluster_of_kind(getattr(request, "param", "owner"), tmp_path / "c") as opened:
        opened.create_topic("t", partitions=2)
        yield opened


def together(work: Callable[[int], Any]) -> list[Any]:
    """Call `work` with each thread's number, at the same time and with frequent switches. Return the results."""
    barrier, interval = threading.Barrier(THREADS), sys.getswitchinterval()

    def run(thread: int) -> Any:
        barrier.wait(SECONDS_MAX)
        return work(thread)

    sys.setswitchinterval(1e-5)
    try:
        with ThreadPoolExecutor(THREADS) as pool:
            return list(pool.map(run, range(THREADS)))
    finally:
        sys.setswitchinterval(interval)


# -- producers -----------------------------------------------------------------------------------------------


@everywhere
def test_producer_stores_each_record_once_where_its_future_says(cluster: Any) -> None:
    called: list[Any] = []

    def work(thread: int) -> list[tuple[bytes, Any]]:
        rng, sent = random.Random(thread), []
        for step in range(60):
            values = [b"%d %03d %d" % (thread, step, index) for index in range(rng.randint(1, 4))]
            keys = [rng.choice([b"a", b"d", None]) for _ in values]
            futures = rng.choice(
                [
                    lambda keys, values: list(map(producer.send, "t" * len(keys), values, keys)),
                    lambda keys, values: producer.send_many("t", list(zip(keys, values, strict=True))),
                    lambda keys, values: producer.send_columns("t", values, keys),
                ]
            )(keys, values)
            futures[0].add_done_callback(called.append)
            rng.choice([futures[0].result, producer.flush, *[list] * 8])()
            sent += zip(values, futures, strict=True)
        return sent

    with cluster.producer(batch_size=300) as producer:
        sent = [pair for pairs in together(work) for pair in pairs]
    records = committed(cluster, "t")
    stored = [(record.value, record.partition, record.offset) for record in records]
    assert sorted(stored) == sorted((value, f.result().partition, f.result().offset) for value, f in sent)
    assert len(called) == 60 * THREADS
    for prefix in (b"%d" % thread for thread in range(THREADS)):
        own = [(partition, value) for value, partition, _ in stored if value.startswith(prefix)]
        assert own == sorted(own), "a thread's records keep their order in each partition"


@everywhere
@pytest.mark.parametrize("closes", ["producer", "cluster"])
def test_record_sent_during_close_is_stored_or_rejected(tmp_path: Path, cluster: Any, closes: str) -> None:
    producer, accepted = cluster.producer(linger_ms=60_000), []

    def work(thread: int) -> None:
        if thread < 2:
            until(lambda: len(accepted) > 50)
            (producer if closes == "producer" else cluster).close()
            return
        with suppress(ClosedError):
            for number in range(5_000):
                value = b"%d %d" % (thread, number)
                accepted.append((value, producer.send("t", value)))

    together(work)
    with streamlog.open(tmp_path / "c", mode="r") as reader:
        assert sorted(record.value for record in committed(reader, "t")) == sorted(dict(accepted))
    assert all(future.done() for _, future in accepted)


@everywhere
def test_cluster_waits_for_a_producer_that_another_thread_is_closing(cluster: Any, monkeypatch: Any) -> None:
    producer, closing = cluster.producer(linger_ms=60_000), []
    future, backend = producer.send("t", b"1"), backend_of(producer)
    flush, run, is_waiting = backend.flush, backend.closing.run, threading.Event()

    def flush_while_the_cluster_closes(timeout_ms: int) -> None:
        monkeypatch.setattr(backend.closing, "run", lambda *arguments: is_waiting.set() or run(*arguments))
        closing.append(pool.submit(cluster.close))
        until(lambda: is_waiting.is_set() or closing[0].done())
        flush(timeout_ms)

    with ThreadPoolExecutor(1) as pool:
        monkeypatch.setattr(backend, "flush", flush_while_the_cluster_closes)
        producer.close()
        closing[0].result(SECONDS_MAX)
    assert future.result().offset == 0 and cluster.closed


@pytest.mark.parametrize("cluster", ["guest"], indirect=True)
def test_only_one_closing_thread_leaves_a_shared_directory(cluster: Any, monkeypatch: Any) -> None:
    barrier, leave, leaving = threading.Barrier(THREADS), cluster._backend._leave, []
    before_closing(cluster, lambda: barrier.wait(SECONDS_MAX))
    monkeypatch.setattr(cluster._backend, "_leave", lambda: leaving.append(1) or leave())
    together(lambda _: cluster.close())
    assert leaving == [1] and cluster.closed


@embedded
def test_threads_register_a_serializers_schema_once(cluster: Any) -> None:
    with cluster.producer(value_serializer=serde.avro(Order)) as producer:
        together(lambda thread: [producer.send("t", Order(thread, number)) for number in range(20)])
    decoded = together(lambda _: [cluster.schemas.decode(record).value for record in committed(cluster, "t")])
    expected = [(thread, number) for thread in range(THREADS) for number in range(20)]
    assert all(sorted((row["thread"], row["number"]) for row in rows) == expected for rows in decoded)
    assert cluster.schemas.versions("t-value") == [1]


# -- clusters ------------------------------------------------------------------------------------------------


@everywhere
def test_one_thread_creates_a_topic_and_all_can_declare_it(cluster: Any) -> None:
    def work(thread: int) -> bool:
        assert len(cluster.create_topic("declared", partitions=2, exist_ok=True)) == 2
        cluster.create_topic(f"own-{thread}", partitions=2).alter_config(retention_ms=10**9 + thread)
        cluster.create_topic(f"deleted-{thread}")
        cluster.delete_topic(f"deleted-{thread}")
        with cluster.producer() as producer:
            producer.send("declared", b"%d" % thread)
        with suppress(TopicAlreadyExistsError):
            cluster.create_topic("contested")
            return True
        return False

    assert sum(together(work)) == 1
    own = [f"own-{thread}" for thread in range(THREADS)]
    assert cluster.topics == ["contested", "declared", *own, "t"]
    assert [int(cluster.topic(name).config["retention.ms"]) - 10**9 for name in own] == list(range(THREADS))
    assert sorted(int(record.value) for record in committed(cluster, "declared")) == list(range(THREADS))


@pytest.mark.parametrize("name", ["sql", "schemas"])
def test_threads_get_the_same_object_at_its_first_use(name: str) -> None:
    for _ in range(10):
        with streamlog.open(":memory:") as cluster:
            objects = together(lambda _, cluster=cluster: getattr(cluster, name))
            assert all(each is getattr(cluster, name) for each in objects)


FIRST_USES = """
import sys, threading, streamlog
from concurrent.futures import ThreadPoolExecutor
uses = [
    lambda: cluster.sql("SELECT COUNT(*) FROM t"),
    lambda: cluster.schemas.register("s", '"string"'),
    lambda: cluster.producer().send("t", b"1").result(),
    lambda: cluster.producer(transactional_id="t").transaction().__enter__().commit(),
    lambda: cluster.consumer_group("g", ["t"]).run(id, stop_at_end=True),
    lambda: cluster.share_group("q", ["t"]).schedule("t", b"2", delay=0),
    lambda: cluster.connectors.status(),
    lambda: cluster.state_store("s").close(),
]
barrier = threading.Barrier(len(uses))
with streamlog.open(":memory:") as cluster, ThreadPoolExecutor(len(uses)) as pool:
    cluster.create_topic("t", partitions=2)
    sys.setswitchinterval(1e-5)
    list(pool.map(lambda use: (barrier.wait(), use()), uses))
"""


def test_threads_can_load_the_lazily_imported_features_concurrently() -> None:
    done = subprocess.run([sys.executable, "-c", FIRST_USES], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr


@embedded
def test_schema_registry_gives_each_schema_one_id(cluster: Any) -> None:
    def schema(number: int) -> dict[str, Any]:
        return {"type": "record", "name": f"R{number}", "fields": []}

    def work(thread: int) -> dict[int, int]:
        numbers = random.Random(thread).sample(range(5), 5)
        return {number: cluster.schemas.register(f"s{number}", schema(number)).id for number in numbers}

    first, *others = together(work)
    assert all(ids == first for ids in others) and len(set(first.values())) == 5
    assert [cluster.schemas.versions(subject) for subject in cluster.schemas.subjects()] == [[1]] * 5


def test_state_store_writes_are_atomic_and_none_is_lost(cluster: Any) -> None:
    def work(thread: int) -> dict[bytes, bytes]:
        rng, model = random.Random(thread), {}
        for step in range(100):
            value, deleted = b"%d %d" % (thread, step), b"%d-%d" % (thread, rng.randrange(10))
            puts = {b"%d-%d" % (thread, rng.randrange(10)): value}
            store.write([*puts.items(), (b"pair-a", value), (b"pair-b", value)], [deleted])
            model.pop(deleted, None)
            model.update(puts)
            assert len({value for _, value in store.items(b"pair")}) == 1
            assert store.get(deleted) == model.get(deleted)
        return model

    with cluster.state_store("s") as store:
        expected = {key: value for model in together(work) for key, value in model.items()}
        assert dict(store.items(end=b"pair")) == expected


@embedded
def test_jobs_scheduled_by_several_threads_are_each_handled_once(cluster: Any) -> None:
    jobs, handled = cluster.share_group("jobs", ["t"]), []
    together(lambda thread: [jobs.schedule("t", b"%d" % (10 * thread + n), delay=0) for n in range(10)])

    def work(thread: int) -> None:
        if thread:
            jobs.run(lambda job: handled.append(int(job.value)), stop_at_end=True)

    until(lambda: together(work) and len(handled) >= 10 * THREADS)
    assert sorted(handled) == list(range(10 * THREADS))


def test_histogram_counts_every_update() -> None:
    histogram = Histogram()
    together(lambda _: [(histogram.update(2.0), n % 100 or histogram.read(0)) for n in range(2_000)])
    assert (histogram.read(0)["Count"], histogram.read(0)["Mean"]) == (2_000 * THREADS, 2.0)


# -- consumers, groups and applications ----------------------------------------------------------------------


def fill(cluster: Any, numbers: range) -> None:
    with cluster.producer() as producer:
        producer.send_many("t", [(b"k%d" % (number % 7), b"%d" % number) for number in numbers])


@everywhere
@pytest.mark.parametrize("is_queue", [False, True])
def test_wakeups_from_other_threads_lose_no_record(cluster: Any, is_queue: bool) -> None:
    if is_queue and "kafka://" in repr(cluster):
        pytest.skip("share groups on Kafka need a real broker")
    group = cluster.share_group("g", ["t"]) if is_queue else cluster.consumer_group("g", ["t"])
    fill(cluster, range(200))
    received: list[int] = []

    def work(thread: int) -> None:
        if thread:
            until(lambda: consumer.wakeup() or len(received) >= 200, seconds=SECONDS_MAX)
        while not thread and len(received) < 200:
            received.extend(int(record.value) for record in consumer.poll(SECONDS_MAX, max_records=7))

    with group.consumer() as consumer:
        together(work)
    assert sorted(received) == list(range(200))


@embedded
@pytest.mark.parametrize("is_queue", [False, True])
def test_run_stopped_by_other_threads_commits_what_it_has_handled(cluster: Any, is_queue: bool) -> None:
    group = cluster.share_group("g", ["t"]) if is_queue else cluster.consumer_group("g", ["t"])
    fill(cluster, range(500))
    handled: list[int] = []

    def handle(record: Any) -> None:
        handled.append(int(record.value))

    def work(thread: int) -> None:
        if not thread:
            return group.run(handle)
        until(lambda: handled and group.report() is not None)
        return group.stop()

    together(work)
    group.run(handle, stop_at_end=True)
    assert sorted(handled) == list(range(500))


@embedded
def test_store_can_be_read_while_the_application_runs(cluster: Any) -> None:
    app = Streams(cluster, "counting")
    app.stream("t", value="json").group_by_key().count(store="counts")
    expected = Counter(b"k%d" % (number % 7) for number in range(350))

    def work(thread: int) -> None:
        if not thread:
            for start in range(0, 350, 35):
                fill(cluster, range(start, start + 35))
            return
        seen: Counter[bytes] = Counter()

        def is_complete() -> bool:
            counts = Counter(dict(app.store("counts").items()))
            assert seen <= counts <= expected and app.store("counts").get(b"k0", 0) >= counts[b"k0"]
            seen.update(counts - seen)
            app.report()
            return counts == expected

        until(is_complete)

    with app:
        together(work)
        together(lambda _: app.stop())
    assert dict(app.store("counts").items()) == expected


# -- SQL -----------------------------------------------------------------------------------------------------


@embedded
def test_threads_share_a_dbapi_connection(cluster: Any) -> None:
    def work(thread: int) -> None:
        cursor = connection.cursor()
        cursor.execute("CREATE STREAM IF NOT EXISTS s (k STRING KEY, n BIGINT) WITH (partitions=2)")
        cursor.execute("CREATE TABLE IF NOT EXISTS sums AS SELECT k, SUM(n) AS total FROM s GROUP BY k")
        for number in range(1, 6):
            cursor.execute("INSERT INTO s VALUES (?, ?)", [f"k{thread}", number + thread])
            total = [(sum(range(1, number + 1)) + number * thread,)]
            assert cursor.execute("SELECT SUM(n) FROM s WHERE k = ?", [f"k{thread}"]).fetchall() == total
            assert cursor.execute("SELECT total FROM sums WHERE k = ?", [f"k{thread}"]).fetchall() == total

    with streamlog.dbapi.connect(cluster) as connection:
        together(work)
    assert len(committed(cluster, "s")) == 5 * THREADS


def test_other_threads_stop_push_queries_and_runs(cluster: Any) -> None:
    cluster.sql("CREATE STREAM s (n BIGINT) WITH (partitions=2); CREATE STREAM copy AS SELECT n FROM s")
    cancellation, has_ended = streamlog.Cancellation(), threading.Event()
    cancelled = cluster.sql("SELECT n FROM s EMIT CHANGES", cancellation=cancellation)
    closed = cluster.sql("SELECT n FROM s EMIT CHANGES")

    def stop() -> None:
        cancellation.cancel()
        closed.close()
        until(lambda: cluster.sql.stop() or has_ended.is_set())

    calls = [
        lambda: list(cancelled),
        lambda: list(closed),
        lambda: cluster.sql.run() or has_ended.set(),
        stop,
    ]
    assert together(lambda thread: calls[thread]()) == [[], [], None, None]
    with pytest.raises(QueryCancelledError):
        cluster.sql("SELECT n FROM s", cancellation=cancellation)
