"""Throughput of batched sends, individual sends and reads, and of sending alongside a CPU-bound thread.

Estimate per record with a 100-byte value: packing a raw LMDB blob takes 230 ns and putting it takes 100 ns.
Columnar encoding takes 33 ns, and its CRC and put cost as much as for the blob, so `send_many` can match raw
LMDB. In Python, a `send` with a future takes about 1 us, and decoding to a `Record` takes 157 ns.
"""

import sqlite3
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import count, cycle, islice
from typing import Any

from benchmarks import common, stores
from benchmarks.baselines import (
    SQLITE_INSERT,
    MockKafka,
    RawLmdb,
    mock_topics_for,
    open_sqlite,
    warm_up_sqlite,
)
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics, in_modes
from benchmarks.payload import Pair, chunks, latency_metrics, pack_blob, pairs, records_in_blob, unpack_blob

PARTITIONS = 4
COLUMNS_RECORDS = 10_000
JOINED_RECORDS = 500
SINGLE_RECORDS = 20_000
WARM_SINGLE_RECORDS = 200


def _workload(cell: Cell) -> tuple[int, int]:
    """Return the record count and value size, chosen so that raw LMDB takes about half a second."""
    value_bytes = cell.params["value_bytes"]
    return cell.scaled(1_000_000 if value_bytes <= 100 else 200_000), value_bytes


def _start_clocks() -> tuple[float, float]:
    return time.perf_counter(), time.process_time()


def _rate(count: int, started: tuple[float, float]) -> Metrics:
    """Return records per second of wall time and of process CPU time, which is steadier on a busy machine."""
    wall, cpu = started
    return {
        "records_per_s": count / (time.perf_counter() - wall),
        "records_per_cpu_s": count / (time.process_time() - cpu),
    }


# ---------------------------------------------------------------- batched sends


def send_many(cell: Cell, waits: bool = False) -> Metrics:
    """Send lists of 1,000 to one partition and flush. With `waits`, each list is acknowledged before the next."""
    count, value_bytes = _workload(cell)
    items = pairs(count, value_bytes)
    with common.open_cluster(cell) as cluster:
        cluster.create_topic(common.TOPIC, partitions=1)
        with cluster.producer() as producer:
            started = _start_clocks()
            for chunk in chunks(items, common.CALL_RECORDS):
                futures = producer.send_many(common.TOPIC, chunk)
                if waits:
                    futures.result()
            producer.flush()
            return _rate(count, started)


def send_columns(cell: Cell) -> Metrics:
    """Send separate lists of keys and values, 10,000 records per call. Splitting the pairs is not timed."""
    count, value_bytes = _workload(cell)
    keys, values = map(list, zip(*pairs(count, value_bytes), strict=True))
    with common.open_cluster(cell) as cluster:
        cluster.create_topic(common.TOPIC, partitions=1)
        with cluster.producer() as producer:
            started = _start_clocks()
            for start in range(0, count, COLUMNS_RECORDS):
                end = start + COLUMNS_RECORDS
                producer.send_columns(common.TOPIC, values[start:end], keys[start:end])
            producer.flush()
            return _rate(count, started)


def raw_lmdb_blobs(cell: Cell) -> Metrics:
    """Pack the records into 64 KiB blobs, and put one blob per transaction."""
    count, value_bytes = _workload(cell)
    items = pairs(count, value_bytes)
    store = RawLmdb(cell.directory, cell.sync)
    started = _start_clocks()
    for chunk in chunks(items, records_in_blob(value_bytes)):
        store.put(pack_blob(chunk))
    return _rate(count, started)


def raw_lmdb_joined(cell: Cell) -> Metrics:
    """Put the pre-joined bytes of 500 records per transaction, which measures only the cost of storage."""
    count, value_bytes = _workload(cell)
    joined = [
        b"".join([key + value for key, value in chunk])
        for chunk in chunks(pairs(count, value_bytes), JOINED_RECORDS)
    ]
    store = RawLmdb(cell.directory, cell.sync)
    started = _start_clocks()
    for data in joined:
        store.put(data)
    return _rate(count, started)


def _insert_many(connection: sqlite3.Connection, rows: Sequence[Pair]) -> None:
    connection.execute("BEGIN")
    connection.executemany(SQLITE_INSERT, rows)
    connection.execute("COMMIT")


def _insert_each(connection: sqlite3.Connection, rows: Sequence[Pair]) -> None:
    execute = connection.execute
    execute("BEGIN")
    for row in rows:
        execute(SQLITE_INSERT, row)
    execute("COMMIT")


def _sqlite_transactions(cell: Cell, insert: Callable[[sqlite3.Connection, Sequence[Pair]], None]) -> Metrics:
    count, value_bytes = _workload(cell)
    items = pairs(min(count, 300_000), value_bytes)
    connection = open_sqlite(cell.directory, cell.sync)
    warm_up_sqlite(cell.directory, lambda: insert(connection, items[: common.CALL_RECORDS]))
    started = _start_clocks()
    for chunk in chunks(items, common.CALL_RECORDS):
        insert(connection, chunk)
    return _rate(len(items), started)


def sqlite_many(cell: Cell) -> Metrics:
    """Insert 1,000 rows per transaction with one `executemany` call."""
    return _sqlite_transactions(cell, _insert_many)


def produce_batch_confluent(cell: Cell) -> Metrics:
    """Send 1,000 records per call with confluent-kafka's `produce_batch`. Building its dicts is timed."""
    count, value_bytes = _workload(cell)
    count = min(count, 300_000)
    items = pairs(count, value_bytes)
    kafka = MockKafka()
    (topic,) = kafka.create_topics(1)
    started = _start_clocks()
    for chunk in chunks(items, common.CALL_RECORDS):
        kafka.producer.produce_batch(topic, [{"key": key, "value": value} for key, value in chunk])
        kafka.producer.poll(0)
    kafka.flush()
    return _rate(count, started)


# ---------------------------------------------------------------- one call per record


def send_each(cell: Cell) -> Metrics:
    """Call `send` for each record, partitioned by key over four partitions, and flush."""
    count, value_bytes = _workload(cell)
    count = min(count, 300_000)
    items = pairs(count, value_bytes)
    with common.open_cluster(cell) as cluster:
        cluster.create_topic(common.TOPIC, partitions=PARTITIONS)
        with cluster.producer() as producer:
            send, topic = producer.send, common.TOPIC
            started = _start_clocks()
            for key, value in items:
                send(topic, value, key=key)
            producer.flush()
            return _rate(count, started)


def sqlite_each(cell: Cell) -> Metrics:
    """Insert 1,000 rows per transaction with one `execute` call per row."""
    return _sqlite_transactions(cell, _insert_each)


def produce_each_confluent(cell: Cell, with_callback: bool = False) -> Metrics:
    """Call `produce` for each record, partitioned by key over four partitions, and flush.

    Without a callback, delivery failures are not reported.
    """
    count, value_bytes = _workload(cell)
    count = min(count, 300_000)
    items = pairs(count, value_bytes)
    kafka = MockKafka()
    (topic,) = kafka.create_topics(1)
    produce, poll = kafka.producer.produce, kafka.producer.poll
    acknowledged: list[object] = []
    options: dict[str, Any] = {}
    if with_callback:
        options["on_delivery"] = lambda error, message: acknowledged.append(error)
    started = _start_clocks()
    for number, (key, value) in enumerate(items):
        produce(topic, value, key, **options)
        if not number & 1023:
            poll(0)
    kafka.flush()
    metrics = _rate(count, started)
    if with_callback and (len(acknowledged) != count or any(acknowledged)):
        raise RuntimeError(f"{len(acknowledged)} of {count} records were acknowledged, or a delivery failed")
    return metrics


# ---------------------------------------------------------------- one acknowledgement per record


def send_result(cell: Cell) -> Metrics:
    """Call `send(...).result()` in a loop, so that each record is acknowledged before the next is sent."""
    with common.open_cluster(cell) as cluster:
        cluster.create_topic(common.TOPIC, partitions=1)
        with cluster.producer() as producer:
            return _timed_each(cell, lambda key, value: producer.send(common.TOPIC, value, key=key).result())


def sqlite_autocommit(cell: Cell) -> Metrics:
    """Insert and commit one row at a time."""
    connection = open_sqlite(cell.directory, cell.sync)
    (row,) = pairs(1, cell.params["value_bytes"])
    warm_up_sqlite(cell.directory, lambda: connection.execute(SQLITE_INSERT, row))
    return _timed_each(cell, lambda key, value: connection.execute(SQLITE_INSERT, (key, value)))


def lmdb_put_each(cell: Cell) -> Metrics:
    """Pack and put one record per transaction."""
    store = RawLmdb(cell.directory, cell.sync)
    return _timed_each(cell, lambda key, value: store.put(pack_blob([(key, value)])))


def produce_flush_confluent(cell: Cell) -> Metrics:
    """Call `produce` and `flush` with no linger, which is the usual way to wait for each acknowledgement."""
    kafka = MockKafka(linger_ms=0)
    (topic,) = kafka.create_topics(1)

    def operation(key: bytes, value: bytes) -> None:
        kafka.producer.produce(topic, value, key)
        kafka.producer.flush()

    return _timed_each(cell, operation)


def _timed_each(cell: Cell, operation: Callable[[bytes, bytes], object]) -> Metrics:
    """Call `operation` repeatedly for a fixed time, because rates vary widely by sync mode and disk."""
    items = cycle(pairs(SINGLE_RECORDS, cell.params["value_bytes"]))
    for key, value in islice(items, WARM_SINGLE_RECORDS):
        operation(key, value)
    clock = time.perf_counter
    seconds = []
    started, before = _start_clocks(), clock()
    stop_at = before + (0.1 if cell.quick else 1.0)
    while before < stop_at:
        key, value = next(items)
        operation(key, value)
        now = clock()
        seconds.append(now - before)
        before = now
    return {**_rate(len(seconds), started), **latency_metrics(seconds)}


# ---------------------------------------------------------------- reading


def consume(cell: Cell, check_crcs: bool = True) -> Metrics:
    """Read all records as `Record` objects with `poll(max_records=1000)`. Filling the topic is not timed.

    `check_crcs` defaults to True as in Kafka, whereas librdkafka's default is False.
    """
    count, value_bytes = _workload(cell)
    with common.open_cluster(cell) as cluster:
        cluster.create_topic(common.TOPIC, partitions=1)
        common.fill(cluster, pairs(count, value_bytes))
        with common.reader(cluster, check_crcs=check_crcs) as consumer:
            started = _start_clocks()
            common.read_all(consumer, count)
            return _rate(count, started)


def _poll_results(consumer: Any) -> Iterator[Any]:
    """Yield the result of each poll until one is empty."""
    while records := consumer.poll(10.0, 1_000):
        yield records


def iterate(cell: Cell, polls: bool = False) -> Metrics:
    """Read all records with `for record in consumer` or, with `polls`, by looping over each poll result."""
    count, value_bytes = _workload(cell)
    received = 0
    with common.open_cluster(cell) as cluster:
        cluster.create_topic(common.TOPIC, partitions=1)
        common.fill(cluster, pairs(count, value_bytes))
        with common.reader(cluster) as consumer:
            started = _start_clocks()
            for records in _poll_results(consumer) if polls else [consumer]:
                for _ in records:
                    received += 1
            metrics = _rate(received, started)
    if received != count:
        raise RuntimeError(f"received {received} of {count} records")
    return metrics


def consume_columns(cell: Cell, fields: tuple[str, ...] = ("key", "value", "timestamp")) -> Metrics:
    """Read the columns in `fields` with `poll_columns()`, which creates no object per record."""
    count, value_bytes = _workload(cell)
    with common.open_cluster(cell) as cluster:
        cluster.create_topic(common.TOPIC, partitions=1)
        common.fill(cluster, pairs(count, value_bytes))
        with common.reader(cluster) as consumer:
            received, started = 0, _start_clocks()
            while found := consumer.poll_columns(timeout=10.0, fields=fields):
                received += sum(map(len, found))
            metrics = _rate(received, started)
    if received != count:
        raise RuntimeError(f"received {received} of {count} records")
    return metrics


def consume_single_record_batches(cell: Cell) -> Metrics:
    """Read records that were acknowledged individually, so that each is a separate batch."""
    count = cell.scaled(50_000 if cell.sync == "off" else 10_000)
    with common.open_cluster(cell) as cluster:
        cluster.create_topic(common.TOPIC, partitions=1)
        with cluster.producer() as producer:
            for key, value in pairs(count, cell.params["value_bytes"]):
                producer.send(common.TOPIC, value, key=key).result()
        with common.reader(cluster) as consumer:
            started = _start_clocks()
            common.read_all(consumer, count)
            return _rate(count, started)


def raw_lmdb_read(cell: Cell) -> Metrics:
    """Read blobs like those of `raw_lmdb_blobs`, and unpack them into (key, value) pairs."""
    count, value_bytes = _workload(cell)
    store = RawLmdb(cell.directory, cell.sync)
    for chunk in chunks(pairs(count, value_bytes), records_in_blob(value_bytes)):
        store.put(pack_blob(chunk))
    started = _start_clocks()
    received = sum(len(unpack_blob(blob)) for blob in store.blobs())
    return _rate(received, started)


def sqlite_read(cell: Cell) -> Metrics:
    """Read all rows in order as tuples, 1,000 per call. Filling the table is not timed."""
    count, value_bytes = _workload(cell)
    connection = open_sqlite(cell.directory, cell.sync)
    for chunk in chunks(pairs(count, value_bytes), 50_000):
        _insert_many(connection, chunk)
    received, started = 0, _start_clocks()
    cursor = connection.execute("SELECT id, key, value FROM log ORDER BY id")
    while rows := cursor.fetchmany(1_000):
        received += len(rows)
    return _rate(received, started)


def consume_confluent(cell: Cell, touch: bool = False) -> Metrics:
    """Read all messages with `consume(1000)`. With `touch`, also get the key and value of each."""
    count, value_bytes = _workload(cell)
    count = min(count, 300_000 if value_bytes <= 100 else 100_000)
    kafka = MockKafka()
    topics = kafka.create_topics(mock_topics_for(count, value_bytes))
    kafka.fill(pairs(count, value_bytes), topics)
    consumer = kafka.consumer(topics)
    received, empty = 0, 0
    started = _start_clocks()
    while received < count:
        messages = consumer.consume(1_000, 5.0)
        empty = 0 if messages else empty + 1
        if empty > 2:
            raise RuntimeError(f"received {received} of {count} messages")
        if touch:
            contents = [(message.key(), message.value()) for message in messages]
            received += len(contents)
        else:
            received += len(messages)
    metrics = _rate(count, started)
    consumer.close()
    return metrics


# ---------------------------------------------------------------- with one CPU-bound thread


def _with_busy_thread(run: Any) -> Metrics:
    """Measure `run(stop_at)`, which returns a record count, first alone and then with a CPU-bound thread."""
    seconds = 1.5
    alone = run(time.perf_counter() + seconds) / seconds
    is_stopped = threading.Event()
    loops = [0]

    def compute() -> None:
        for number in count():
            loops[0] = number
            if not number & 4095 and is_stopped.is_set():
                return

    thread = threading.Thread(target=compute, daemon=True)
    thread.start()
    try:
        started = time.perf_counter()
        records = run(started + seconds)
        contended = records / (time.perf_counter() - started)
    finally:
        is_stopped.set()
        thread.join()
    return {"records_per_s": contended, "alone_records_per_s": alone, "busy_loops_per_s": loops[0] / seconds}


def send_many_with_busy_thread(cell: Cell) -> Metrics:
    """Call `send_many` for 1.5 seconds and flush, while a CPU-bound thread runs."""
    items = pairs(common.CALL_RECORDS, cell.params["value_bytes"])
    with common.open_cluster(cell) as cluster:
        cluster.create_topic(common.TOPIC, partitions=1)
        with cluster.producer() as producer:

            def run(stop_at: float) -> int:
                records = 0
                while time.perf_counter() < stop_at:
                    producer.send_many(common.TOPIC, items)
                    records += len(items)
                producer.flush()
                return records

            return _with_busy_thread(run)


def raw_lmdb_with_busy_thread(cell: Cell) -> Metrics:
    """Put raw LMDB blobs for 1.5 seconds while a CPU-bound thread runs."""
    value_bytes = cell.params["value_bytes"]
    items = pairs(records_in_blob(value_bytes), value_bytes)
    store = RawLmdb(cell.directory, cell.sync)

    def run(stop_at: float) -> int:
        records = 0
        while time.perf_counter() < stop_at:
            store.put(pack_blob(items))
            records += len(items)
        return records

    return _with_busy_thread(run)


def _benches(value_bytes: int, label: str) -> list[Bench]:
    params = {"value_bytes": value_bytes}
    rate, send_ratio = "records_per_s", 2.7 if value_bytes == 100 else 0.6
    plain, touching = "confluent-kafka consume(1000)", "confluent-kafka consume(1000), key and value taken"
    return [
        *in_modes(
            f"send_many {label}",
            "produce",
            [
                Contestant("streamlog", send_many),
                Contestant("streamlog, each call acknowledged", partial(send_many, waits=True)),
                Contestant("streamlog, columns", send_columns),
                Contestant("SQLite", sqlite_many, stores.SQLITE),
                Contestant("raw LMDB", raw_lmdb_blobs, stores.LMDB),
                Contestant("raw LMDB, joined before", raw_lmdb_joined, stores.LMDB),
                Contestant("confluent-kafka produce_batch", produce_batch_confluent, stores.MEMORY),
            ],
            {
                "off": [
                    Goal(rate, "streamlog", at_least=0.6, of="raw LMDB"),
                    Goal(rate, "streamlog", at_least=0.6, of="raw LMDB, joined before"),
                ]
            },
            params=params,
        ),
        *in_modes(
            f"send {label}",
            "produce",
            [
                Contestant("streamlog", send_each),
                Contestant("SQLite", sqlite_each, stores.SQLITE),
                Contestant("confluent-kafka produce", produce_each_confluent, stores.MEMORY),
                Contestant(
                    "confluent-kafka produce, callback",
                    partial(produce_each_confluent, with_callback=True),
                    stores.MEMORY,
                ),
            ],
            {"off": [Goal(rate, "streamlog", at_least=send_ratio, of="confluent-kafka produce")]},
            params=params,
        ),
        *in_modes(
            f"send().result() {label}",
            "produce",
            [
                Contestant("streamlog", send_result),
                Contestant("SQLite", sqlite_autocommit, stores.SQLITE),
                Contestant("raw LMDB put", lmdb_put_each, stores.LMDB),
                Contestant("confluent-kafka produce+flush", produce_flush_confluent, stores.MEMORY),
            ],
            {},
            params=params,
        ),
        *in_modes(
            f"read {label}",
            "consume",
            [
                Contestant("streamlog", consume),
                Contestant("streamlog, CRCs unchecked", partial(consume, check_crcs=False)),
                Contestant("streamlog, iterating", iterate),
                Contestant("streamlog, a loop over each poll", partial(iterate, polls=True)),
                Contestant("streamlog, columns", consume_columns),
                Contestant("streamlog, one column", partial(consume_columns, fields=("key",))),
                Contestant("streamlog, single-record batches", consume_single_record_batches),
                Contestant("SQLite", sqlite_read, stores.SQLITE),
                Contestant("raw LMDB", raw_lmdb_read, stores.LMDB),
                Contestant(plain, consume_confluent, stores.MEMORY),
                Contestant(touching, partial(consume_confluent, touch=True), stores.MEMORY),
            ],
            {
                "off": [
                    Goal(rate, "streamlog", at_least=2.5, of=plain),
                    Goal(rate, "streamlog, iterating", at_least=0.8, of="streamlog, a loop over each poll"),
                    Goal(rate, "streamlog, single-record batches", at_least=0.3, of="streamlog"),
                ]
            },
            modes=("full", "off"),
            params=params,
        ),
    ]


BENCHES = [
    *_benches(100, "100 B"),
    *_benches(1024, "1 KiB"),
    Bench(
        "send_many beside a busy thread",
        "produce",
        [
            Contestant("streamlog", send_many_with_busy_thread),
            Contestant("raw LMDB", raw_lmdb_with_busy_thread, stores.LMDB),
        ],
        [Goal("records_per_s", "streamlog", at_least=0.7, of="raw LMDB")],
        {"value_bytes": 100},
        note="Results are bimodal, because each release of the GIL can cost a 5 ms switch interval.",
    ),
]
