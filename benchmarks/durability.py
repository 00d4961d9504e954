"""The cost of `sync="full"`, where every acknowledgement waits for a sync.

Disk speed changes from minute to minute, so only ratios within a repeat are meaningful.
"""

import threading
import time
from collections.abc import Callable
from functools import partial

from benchmarks import common, stores
from benchmarks.baselines import SQLITE_INSERT, RawLmdb, open_sqlite, warm_up_sqlite
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics
from benchmarks.payload import chunks, latency_metrics, pack_blob, pairs, records_in_blob

VALUE_BYTES = 100


def send_many_synced(cell: Cell) -> Metrics:
    """Send lists of 1,000 records and flush once at the end, leaving batching to the producer."""
    items = pairs(cell.scaled(500_000), VALUE_BYTES)
    with common.open_cluster(cell) as cluster:
        cluster.create_topic(common.TOPIC, partitions=1)
        with cluster.producer() as producer:
            started = time.perf_counter()
            for chunk in chunks(items, common.CALL_RECORDS):
                producer.send_many(common.TOPIC, chunk)
            producer.flush()
            return {"records_per_s": len(items) / (time.perf_counter() - started)}


def send_many_each_acknowledged(cell: Cell) -> Metrics:
    """Flush after as many records as one raw LMDB blob holds, so that both sides do the same work per sync."""
    items = pairs(cell.scaled(500_000), VALUE_BYTES)
    with common.open_cluster(cell) as cluster:
        cluster.create_topic(common.TOPIC, partitions=1)
        with cluster.producer() as producer:
            started = time.perf_counter()
            for chunk in chunks(items, records_in_blob(VALUE_BYTES)):
                producer.send_many(common.TOPIC, chunk)
                producer.flush()
            return {"records_per_s": len(items) / (time.perf_counter() - started)}


def raw_lmdb_synced(cell: Cell) -> Metrics:
    """Write 64 KiB blobs, with one synced transaction each."""
    items = pairs(cell.scaled(500_000), VALUE_BYTES)
    store = RawLmdb(cell.directory, cell.sync)
    started = time.perf_counter()
    for chunk in chunks(items, records_in_blob(VALUE_BYTES)):
        store.put(pack_blob(chunk))
    return {"records_per_s": len(items) / (time.perf_counter() - started)}


def _acked_by_threads(threads: int, seconds: float, operation: Callable[[bytes, bytes], object]) -> Metrics:
    """Call the blocking function `operation` in a loop from each thread, and measure rate and latency."""
    key, value = pairs(1, VALUE_BYTES)[0]
    latencies_by_thread: list[list[float]] = [[] for _ in range(threads)]
    failures: list[BaseException] = []
    barrier = threading.Barrier(threads + 1)

    def work(latencies: list[float]) -> None:
        barrier.wait()
        before = time.perf_counter()
        stop_at = before + seconds
        try:
            while before < stop_at:
                operation(key, value)
                now = time.perf_counter()
                latencies.append(now - before)
                before = now
        except BaseException as error:
            failures.append(error)

    workers = [threading.Thread(target=work, args=(latencies,)) for latencies in latencies_by_thread]
    for worker in workers:
        worker.start()
    barrier.wait()
    started = time.perf_counter()
    for worker in workers:
        worker.join()
    elapsed = time.perf_counter() - started
    if failures:
        raise failures[0]
    all_latencies = [latency for latencies in latencies_by_thread for latency in latencies]
    return {"records_per_s": len(all_latencies) / elapsed, **latency_metrics(all_latencies)}


def _seconds(cell: Cell) -> float:
    return 0.5 if cell.quick else 2.0


def send_result_synced(cell: Cell, threads: int) -> Metrics:
    """Call `send().result()` from all threads on one shared producer."""
    with common.open_cluster(cell) as cluster:
        cluster.create_topic(common.TOPIC, partitions=1)
        with cluster.producer() as producer:

            def operation(key: bytes, value: bytes) -> None:
                producer.send(common.TOPIC, value, key=key).result()

            return _acked_by_threads(threads, _seconds(cell), operation)


def raw_lmdb_put_synced(cell: Cell, threads: int) -> Metrics:
    """Put and commit one record at a time under a lock, without group commit."""
    store = RawLmdb(cell.directory, cell.sync)
    lock = threading.Lock()

    def operation(key: bytes, value: bytes) -> None:
        with lock:
            store.put(pack_blob([(key, value)]))

    return _acked_by_threads(threads, _seconds(cell), operation)


def sqlite_full(cell: Cell, threads: int) -> Metrics:
    """Insert single rows into SQLite in WAL mode with full syncing, using one connection per thread."""
    local = threading.local()
    # This connection stays open, because SQLite deletes the WAL when the last one closes.
    first = open_sqlite(cell.directory, cell.sync)
    (row,) = pairs(1, VALUE_BYTES)
    warm_up_sqlite(cell.directory, lambda: first.execute(SQLITE_INSERT, row))

    def operation(key: bytes, value: bytes) -> None:
        if not hasattr(local, "connection"):
            local.connection = open_sqlite(cell.directory, cell.sync)
            local.connection.execute("PRAGMA busy_timeout=10000")
        local.connection.execute(SQLITE_INSERT, (key, value))

    return _acked_by_threads(threads, _seconds(cell), operation)


BENCHES = [
    Bench(
        "synced batches",
        "durability",
        [
            Contestant("streamlog", send_many_synced),
            Contestant("streamlog, each batch acknowledged", send_many_each_acknowledged),
            Contestant("raw LMDB", raw_lmdb_synced, stores.LMDB),
        ],
        [
            Goal("records_per_s", "streamlog", at_least=0.8, of="raw LMDB"),
            Goal("records_per_s", "streamlog, each batch acknowledged", at_least=0.8, of="raw LMDB"),
        ],
        sync="full",
    ),
    Bench(
        "synced single records",
        "durability",
        [
            Contestant("streamlog, 1 thread", partial(send_result_synced, threads=1)),
            Contestant("streamlog, 8 threads", partial(send_result_synced, threads=8)),
            Contestant("streamlog, 32 threads", partial(send_result_synced, threads=32)),
            Contestant("raw LMDB, 1 thread", partial(raw_lmdb_put_synced, threads=1), stores.LMDB),
            Contestant("SQLite FULL, 1 thread", partial(sqlite_full, threads=1), stores.SQLITE),
            Contestant("SQLite FULL, 8 threads", partial(sqlite_full, threads=8), stores.SQLITE),
        ],
        [
            Goal("records_per_s", "streamlog, 1 thread", at_least=0.8, of="SQLite FULL, 1 thread"),
            Goal("records_per_s", "streamlog, 8 threads", at_least=2.0, of="SQLite FULL, 8 threads"),
        ],
        repeats_min=9,
        sync="full",
    ),
]
