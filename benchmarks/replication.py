"""Benchmarks with three brokers: replication, failover, startup, idle CPU use and resource leaks.

Estimate: a record with acks=all takes one LMDB transaction on each of three brokers (9 us each), one read,
and the request handling around them. If brokers ran in threads, passing the record to two of them and back
would add two wake-ups and two GIL switches. The `bare hand-off` contestant measures that cost, which a caller
avoids by copying to the followers itself.

As in the other benchmarks (see `baselines`), a hand-off is a bare LMDB put and a `threading.Condition`. It is
also measured with `SimpleQueue`, which is Python's fastest channel between threads.
"""

import gc
import os
import statistics
import threading
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any

lazy from confluent_kafka import Producer

from benchmarks import common, stores
from benchmarks.baselines import RawLmdb
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics, in_modes
from benchmarks.kafka_brokers import create_kafka_topic, kafka_brokers
from benchmarks.payload import chunks, latency_metrics, pairs
from benchmarks.startup import TRIES, _medians

PARTITIONS = 4
VALUE = b"v" * 100
CLUSTERS = 100
WARM_CLUSTERS = 30
WARM_RECORDS = 20_000
"""The number of batched records and, below, of single records that Kafka's JIT compiler needs to warm up."""
WARM_SINGLE_RECORDS = 5_000
WARM_SECONDS_MAX = 60
"""Limits the warm-up on a slow disk. The metric `warm_up_records` shows whether the limit was reached."""


# ---------------------------------------------------------------- throughput


def send_many(cell: Cell, factor: int) -> Metrics:
    """Send lists of 1,000 records to four partitions with acks=all, and wait for all acknowledgements."""
    items = pairs(cell.scaled(1_000_000), 100)
    with common.open_cluster(cell, brokers=3) as cluster:
        cluster.create_topic(common.TOPIC, partitions=PARTITIONS, replication_factor=factor)
        with cluster.producer(acks="all") as producer:
            started = time.perf_counter()
            for chunk in chunks(items, common.CALL_RECORDS):
                producer.send_many(common.TOPIC, chunk)
            producer.flush()
            return {"records_per_s": len(items) / (time.perf_counter() - started)}


def kafka_many(cell: Cell) -> Metrics:
    """Send to three Kafka brokers with confluent-kafka's `produce_batch` and acks=all."""
    items = pairs(cell.scaled(60_000), 100)
    with kafka_brokers(cell.directory, options=stores.KAFKA_OPTIONS[cell.sync]) as bootstrap:
        create_kafka_topic(bootstrap, common.TOPIC, PARTITIONS)
        producer = _kafka_producer(bootstrap, linger_ms=5)
        for number in range(cell.scaled(WARM_RECORDS, 1_000)):
            producer.produce(common.TOPIC, VALUE, partition=number % PARTITIONS)
        producer.flush(60)
        started = time.perf_counter()
        for chunk in chunks(items, common.CALL_RECORDS):
            producer.produce_batch(common.TOPIC, [{"key": key, "value": value} for key, value in chunk])
            producer.poll(0)
        if producer.flush(60):
            raise RuntimeError("records were not delivered in 60 s")
        return {"records_per_s": len(items) / (time.perf_counter() - started)}


def _kafka_producer(bootstrap: str, linger_ms: int) -> Any:
    return Producer(
        {
            "bootstrap.servers": bootstrap,
            "acks": "all",
            "linger.ms": linger_ms,
            "socket.nagle.disable": True,
            "queue.buffering.max.messages": 1_000_000,
            "log_level": 0,
        }
    )


# ---------------------------------------------------------------- one record, acknowledged by all


def _samples(cell: Cell) -> int:
    return cell.scaled(cell.params.get("samples", 3_000), 300)


def _measure_latency(count: int, send: Callable[[], object]) -> Metrics:
    for _ in range(count // 10):
        send()
    seconds = []
    for _ in range(count):
        before = time.perf_counter()
        send()
        seconds.append(time.perf_counter() - before)
    return latency_metrics(seconds)


def acked(cell: Cell, factor: int, helps: bool = True) -> Metrics:
    """Measure the latency of `send(...).result()` with acks=all.

    If `helps` is true, the caller copies each record to the followers. Otherwise it waits for their threads.
    """
    with common.open_cluster(cell, brokers=3) as cluster:
        if not helps:
            cluster._backend.runtime.may_help = lambda: False
        cluster.create_topic(common.TOPIC, partitions=1, replication_factor=factor)
        with cluster.producer(acks="all", linger_ms=0) as producer:
            return _measure_latency(
                _samples(cell), lambda: producer.send(common.TOPIC, VALUE).result(timeout=10)
            )


class ConditionQueue:
    """A single-reader queue built on `threading.Condition`, like the hand-offs in the other benchmarks."""

    def __init__(self) -> None:
        self._condition = threading.Condition()
        self._items: deque[int] = deque()

    def put(self, item: int) -> None:
        with self._condition:
            self._items.append(item)
            self._condition.notify()

    def get(self) -> int:
        with self._condition:
            while not self._items:
                self._condition.wait()
            return self._items.popleft()


def bare_hand_off(cell: Cell, channel: Callable[[], Any]) -> Metrics:
    """Replicate without a log: put a record, then wait for two threads to copy it into their own stores."""
    replicas = []
    for number in range(3):
        directory = cell.directory / f"broker-{number}"
        directory.mkdir()
        replicas.append(RawLmdb(directory, cell.sync))
    leader, *followers = replicas
    request_queues = [channel() for _ in followers]
    responses = channel()

    def follow(store: RawLmdb, requests: Any) -> None:
        while (offset := requests.get()) >= 0:
            data = leader.get(offset)
            assert data is not None
            responses.put(store.put(data))

    threads = [
        threading.Thread(target=follow, args=each, daemon=True)
        for each in zip(followers, request_queues, strict=True)
    ]
    for thread in threads:
        thread.start()

    def send() -> None:
        offset = leader.put(VALUE)
        for requests in request_queues:
            requests.put(offset)
        for _ in request_queues:
            responses.get()

    found = _measure_latency(_samples(cell), send)
    for requests in request_queues:
        requests.put(-1)
    for thread in threads:
        thread.join()
    return found


def kafka_acked(cell: Cell) -> Metrics:
    """Measure the latency of producing and flushing one record to three Kafka brokers with acks=all."""
    with kafka_brokers(cell.directory, options=stores.KAFKA_OPTIONS[cell.sync]) as bootstrap:
        create_kafka_topic(bootstrap, common.TOPIC)
        producer = _kafka_producer(bootstrap, linger_ms=0)

        def send() -> None:
            producer.produce(common.TOPIC, VALUE, partition=0)
            if producer.flush(30):
                raise RuntimeError("a record was not delivered in 30 s")

        sent, stop_at = 0, time.monotonic() + WARM_SECONDS_MAX
        while sent < cell.scaled(WARM_SINGLE_RECORDS, 500) and time.monotonic() < stop_at:
            send()
            sent += 1
        return {**_measure_latency(_samples(cell), send), "warm_up_records": sent}


# ---------------------------------------------------------------- failover


def failover(cell: Cell, fault: str) -> Metrics:
    """Repeatedly measure the time from crashing or stopping the leader to the next acknowledged record."""
    gaps = []
    with common.open_cluster(cell, brokers=3) as cluster:
        topic = cluster.create_topic(
            common.TOPIC, partitions=1, replication_factor=3, config={"min.insync.replicas": 2}
        )
        with cluster.producer(acks="all", linger_ms=0) as producer:
            for _ in range(cell.scaled(30, 8)):
                for _ in range(20):
                    producer.send(common.TOPIC, VALUE).result(timeout=30)
                leader = topic[0].leader
                before = time.perf_counter()
                getattr(cluster.brokers[leader], fault)()
                producer.send(common.TOPIC, VALUE).result(timeout=30)
                gaps.append((time.perf_counter() - before) * 1e3)
                cluster.brokers[leader].start()
                deadline = time.monotonic() + 30
                while len(topic[0].isr) < 3:
                    if time.monotonic() > deadline:
                        raise RuntimeError("the broker did not rejoin the ISR within 30 s")
                    time.sleep(0.005)
    return {"p50_ms": statistics.median(gaps), "max_ms": max(gaps)}


# ---------------------------------------------------------------- startup, idle CPU use and leaks

_OPEN_THREE = """
import json, time
import streamlog
begin = time.perf_counter()
cluster = streamlog.open(":memory:", brokers=3)
opened = time.perf_counter()
cluster.create_topic("t", partitions=3, replication_factor=3)
with cluster.producer(acks="all") as producer:
    producer.send("t", b"x").result(timeout=10)
acked = time.perf_counter()
cluster.close()
closed = time.perf_counter()
print(json.dumps({"open_ms": (opened - begin) * 1e3, "first_acked_ms": (acked - begin) * 1e3,
                  "close_ms": (closed - acked) * 1e3}))
"""

_IDLE_THREE = """
import json, sys, time
import streamlog
with streamlog.open(":memory:", brokers=3) as cluster:
    cluster.create_topic("idle", partitions=4, replication_factor=3)
    producer, consumer = cluster.producer(acks="all"), cluster.consumer()
    consumer.assign([streamlog.TopicPartition("idle", number) for number in range(4)])
    for _ in range(20):
        producer.send("idle", b"x").result()
    consumer.poll(timeout=0.5)
    time.sleep(1)
    seconds = float(sys.argv[1])
    begin, cpu = time.perf_counter(), time.process_time()
    time.sleep(seconds)
    share = (time.process_time() - cpu) / (time.perf_counter() - begin)
    print(json.dumps({"cpu_percent": share * 100}))
"""


def open_three(cell: Cell) -> Metrics:
    """Time opening an in-memory cluster, its first acks=all record and closing, in a new interpreter."""
    common.compile_bytecode()
    return _medians(2 if cell.quick else TRIES, _OPEN_THREE)


def idle_three(cell: Cell) -> Metrics:
    """Measure the CPU use of an idle cluster with a producer and a consumer, as a percentage of one core."""
    return _medians(1, _IDLE_THREE, 2 if cell.quick else 20)


def hundred_clusters(cell: Cell) -> Metrics:
    """Measure the resources leaked by opening, using and closing clusters, after warming up the allocator."""
    count = cell.scaled(CLUSTERS, 20)
    streamlog = common.library()
    paths: list[Path] = []

    def use() -> None:
        with streamlog.open(":memory:", brokers=3) as cluster:
            paths.append(cluster.path)
            cluster.create_topic("t", partitions=3, replication_factor=3)
            with cluster.producer(acks="all") as producer:
                for number in range(6):
                    producer.send("t", VALUE, partition=number % 3).result(timeout=30)
            cluster.brokers[1].crash()
            cluster.brokers[1].start()
            with cluster.consumer_group("g", ["t"]).consumer() as consumer:
                consumer.poll(timeout=0.2)

    for _ in range(WARM_CLUSTERS):
        use()
    before = _resource_usage(paths)
    started = time.perf_counter()
    for _ in range(count):
        use()
    seconds = time.perf_counter() - started
    after = _resource_usage(paths)
    return {**{name: after[name] - before[name] for name in before}, "each_ms": seconds / count * 1e3}


def _resource_usage(paths: list[Path]) -> dict[str, float]:
    gc.collect()
    return {
        "threads": threading.active_count(),
        "files": len(os.listdir("/proc/self/fd")),
        "directories": sum(1 for path in paths if path.exists()),
        "memory_mb": _resident_bytes() / 1e6,
    }


def _resident_bytes() -> int:
    for line in Path("/proc/self/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) * 1024
    return 0


BENCHES = [
    *in_modes(
        "replicated send_many",
        "replication",
        [
            Contestant("streamlog, 3 replicas", partial(send_many, factor=3)),
            Contestant("streamlog, 1 replica", partial(send_many, factor=1)),
            Contestant("Apache Kafka, 3 brokers", kafka_many, stores.KAFKA),
        ],
        {"off": [Goal("records_per_s", "streamlog, 3 replicas", of="streamlog, 1 replica", at_least=0.3)]},
        note="Three brokers, four partitions, acks=all, 100-byte values.",
    ),
    *in_modes(
        "acknowledged by all",
        "replication",
        [
            Contestant("streamlog, 3 replicas", partial(acked, factor=3)),
            Contestant("streamlog, 3 replicas, threads copy", partial(acked, factor=3, helps=False)),
            Contestant("streamlog, 1 replica", partial(acked, factor=1)),
            Contestant("bare hand-off", partial(bare_hand_off, channel=ConditionQueue), stores.LMDB),
            Contestant(
                "bare hand-off, SimpleQueue", partial(bare_hand_off, channel=SimpleQueue), stores.LMDB
            ),
            Contestant("Apache Kafka, 3 brokers", kafka_acked, stores.KAFKA),
        ],
        {},
        note="One record at a time, acks=all. Bare hand-off: three LMDB environments, two follower threads, "
        "and a threading.Condition or queue.SimpleQueue in each direction.",
    ),
    Bench(
        "failover",
        "replication",
        [Contestant(f"streamlog, {fault}", partial(failover, fault=fault)) for fault in ("crash", "stop")],
        [Goal("p50_ms", f"streamlog, {fault}", at_most=50) for fault in ("crash", "stop")],
        note="Timed from the start of crash() or stop() on the leader to the next record acknowledged with acks=all.",
    ),
    Bench(
        "open three brokers",
        "replication",
        [Contestant("streamlog", open_three, stores.MEMORY)],
        [Goal("open_ms", "streamlog", at_most=60)],
    ),
    Bench(
        "idle three brokers",
        "replication",
        [Contestant("streamlog", idle_three, stores.MEMORY)],
        [Goal("cpu_percent", "streamlog", at_most=2.0)],
    ),
    Bench(
        "a hundred clusters",
        "replication",
        [Contestant("streamlog", hundred_clusters, stores.MEMORY)],
        [
            Goal("threads", "streamlog", at_most=0),
            Goal("files", "streamlog", at_most=0),
            Goal("directories", "streamlog", at_most=0),
            Goal("memory_mb", "streamlog", at_most=2),
        ],
        repeats_max=3,
        note="Each cluster is opened, written to, has a broker crash and restart, is read by a group and is closed. "
        "Results are the growth over 100 clusters, after a warm-up of 30.",
    ),
]
