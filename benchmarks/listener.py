"""Benchmarks of confluent-kafka against streamlog's listener, librdkafka's mock cluster and Apache Kafka.

Estimate: 100-byte records are sent in batches of about ten thousand, so a broker spends 6 ns per record on
copying. The client's own cost of about 1 us per record is the limit for all three. For single records the
limit is the round trip, which takes two wake-ups and about 70 us of Python in the listener.
"""

import json
import selectors
import socket
import statistics
import subprocess
import sys
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Any

import streamlog
from benchmarks import stores
from benchmarks.baselines import MOCK_PARTITIONS, MockKafka, _module
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics, in_modes
from benchmarks.kafka_brokers import kafka_brokers
from benchmarks.payload import latency_metrics
from streamlog.format.batch import seal_v2_columns
from streamlog.wire.protocol.codec import encode_request

TOPIC = "bench"
VALUE = b"v" * 100
WARM_RECORDS = 100_000
"""The number of records that Kafka's JIT compiler needs to warm up. The other servers get the same warm-up."""
RECORDS_PER_BATCH = 100
JOIN_SECONDS_MAX = 60
RESPONSE_BYTES_MIN = 40
PRODUCE = 0
KAFKA = "Apache Kafka"
SERVE = "streamlog serve"
INSIDE = "listener in the client's process"
MOCK = "librdkafka's mock cluster"

Server = Callable[[Cell], AbstractContextManager[str]]


@contextmanager
def serve_in_subprocess(cell: Cell) -> Iterator[str]:
    """Run `streamlog serve` in a subprocess, and yield its bootstrap address."""
    command = [sys.executable, "-m", "streamlog", "--dir", str(cell.directory / "data"), "--json", "serve"]
    with subprocess.Popen(
        [*command, "--port", "0", "--sync", cell.sync], stdout=subprocess.PIPE, text=True
    ) as server:
        assert server.stdout is not None
        try:
            yield json.loads(server.stdout.readline())["bootstrap_servers"]
        finally:
            server.terminate()


@contextmanager
def listen_in_process(cell: Cell) -> Iterator[str]:
    with (
        streamlog.open(cell.directory / "data", sync=cell.sync) as cluster,
        cluster.listen(insecure=True) as listener,
    ):
        yield listener.bootstrap_servers


@contextmanager
def mock(_: Cell) -> Iterator[str]:
    cluster = MockKafka()
    brokers = cluster.producer.list_topics(timeout=10).brokers.values()
    yield ",".join(f"{broker.host}:{broker.port}" for broker in brokers)


def apache(cell: Cell) -> AbstractContextManager[str]:
    return kafka_brokers(cell.directory, 1, stores.KAFKA_OPTIONS[cell.sync])


def _producer(bootstrap: str, **options: object) -> Any:
    kafka = _module("confluent_kafka", "confluent-kafka")
    defaults = {
        "bootstrap.servers": bootstrap,
        "acks": 1,
        "linger.ms": 5,
        "queue.buffering.max.messages": 10_000_000,
        "queue.buffering.max.kbytes": 2_000_000,
        "log_level": 0,
    }
    return kafka.Producer({**defaults, **{name.replace("_", "."): value for name, value in options.items()}})


def _produce(producer: Any, count: int) -> float:
    """Produce `count` records, wait for all acknowledgements, and return the records per second."""
    started = time.perf_counter()
    for number in range(count):
        producer.produce(TOPIC, VALUE, partition=number % MOCK_PARTITIONS)
        if not number & 4095:
            producer.poll(0)
    if producer.flush(120):
        raise RuntimeError("records were not delivered in 120 s")
    return count / (time.perf_counter() - started)


def _create_topic(bootstrap: str) -> None:
    admin = _module("confluent_kafka.admin", "confluent-kafka")
    client = admin.AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
    if client.list_topics(timeout=10).cluster_id.startswith("mock"):
        client.list_topics(TOPIC, timeout=10)  # The mock creates a topic on its first metadata request.
    else:
        client.create_topics([admin.NewTopic(TOPIC, MOCK_PARTITIONS, 1)])[TOPIC].result(30)


def produce(cell: Cell, server: Server) -> Metrics:
    """Measure one producer with acks=1 and four partitions."""
    with server(cell) as bootstrap:
        _create_topic(bootstrap)
        producer = _producer(bootstrap)
        _produce(producer, cell.scaled(WARM_RECORDS, 1_000))
        return {"records_per_s": _produce(producer, cell.scaled(1_000_000))}


def consume(cell: Cell, server: Server) -> Metrics:
    """Measure one consumer that reads existing records, 10,000 per call.

    The records are written in full batches. Otherwise a slower server would have an advantage: the client
    builds larger batches while it waits for responses, and those are cheaper to read.
    """
    kafka = _module("confluent_kafka", "confluent-kafka")
    count = cell.scaled(1_000_000)
    with server(cell) as bootstrap:
        _create_topic(bootstrap)
        _produce(_producer(bootstrap, linger_ms=1_000), count)
        rates = []
        for _ in range(2):  # The first pass is a warm-up.
            consumer = kafka.Consumer(
                {
                    "bootstrap.servers": bootstrap,
                    "group.id": "bench",
                    "enable.auto.commit": False,
                    "auto.offset.reset": "earliest",
                    "fetch.queue.backoff.ms": 5,
                    "log_level": 0,
                }
            )
            consumer.assign([kafka.TopicPartition(TOPIC, number, 0) for number in range(MOCK_PARTITIONS)])
            first = len(consumer.consume(1, 30))
            started, remaining = time.perf_counter(), count - first
            while remaining:
                messages = consumer.consume(
                    min(remaining, 10_000), 10
                )  # Blocks until that many have arrived.
                if not messages:
                    raise RuntimeError(f"{remaining} records did not arrive")
                remaining -= len(messages)
            rates.append((count - first) / (time.perf_counter() - started))
            consumer.close()
        return {"records_per_s": rates[-1]}


def round_trip(cell: Cell, server: Server) -> Metrics:
    """Measure the latency of producing and flushing one record."""
    with server(cell) as bootstrap:
        _create_topic(bootstrap)
        producer = _producer(bootstrap, linger_ms=0)
        times_s = []
        warm = cell.scaled(3_000, 100)
        for _ in range(warm + cell.scaled(5_000, 500)):
            started = time.perf_counter()
            producer.produce(TOPIC, VALUE, partition=0)
            producer.flush(10)
            times_s.append(time.perf_counter() - started)
        return latency_metrics(times_s[warm:])


def first_response(cell: Cell) -> Metrics:
    """Measure the time from `cluster.listen()` to the first `list_topics` response for a new client."""
    times_ms = []
    for number in range(cell.scaled(20, 5)):
        with streamlog.open(cell.directory / f"data-{number}", sync=cell.sync) as cluster:
            started = time.perf_counter()
            with cluster.listen(insecure=True) as listener:
                client = _list_topics(listener.bootstrap_servers)
                times_ms.append((time.perf_counter() - started) * 1e3)
                del client  # Closing the client is not timed.
    return {"p50_ms": statistics.median(times_ms)}


def first_response_of_mock(cell: Cell) -> Metrics:
    """Measure the same request against a running mock, which shows the client's own share of the time."""
    times_ms = []
    with mock(cell) as bootstrap:
        for _ in range(cell.scaled(20, 5)):
            started = time.perf_counter()
            client = _list_topics(bootstrap)
            times_ms.append((time.perf_counter() - started) * 1e3)
            del client
    return {"p50_ms": statistics.median(times_ms)}


def _list_topics(bootstrap: str) -> Any:
    """Create a client, list the topics, and return the client."""
    admin = _module("confluent_kafka.admin", "confluent-kafka")
    client = admin.AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
    client.list_topics(timeout=10)
    return client


def groups(cell: Cell, server: Server) -> Metrics:
    """Measure the time to a new group's first record, to a second member's assignment, and to close."""
    kafka = _module("confluent_kafka", "confluent-kafka")
    first_ms, second_ms, close_ms = [], [], []
    with server(cell) as bootstrap:
        _create_topic(bootstrap)
        _produce(_producer(bootstrap), 1_000)
        for number in range(cell.scaled(10, 3)):
            options = {
                "bootstrap.servers": bootstrap,
                "group.id": f"group-{number}",
                "auto.offset.reset": "earliest",
                "heartbeat.interval.ms": 500,
                "log_level": 0,
            }
            started = time.perf_counter()
            members = [kafka.Consumer(options)]
            members[0].subscribe([TOPIC])
            while members[0].poll(0.01) is None:
                assert time.perf_counter() - started < JOIN_SECONDS_MAX, "timed out waiting for a record"
            first_ms.append((time.perf_counter() - started) * 1e3)
            members.append(kafka.Consumer(options))
            started = time.perf_counter()
            members[1].subscribe([TOPIC])
            while not members[1].assignment():
                for member in members:
                    member.poll(0.005)
            second_ms.append((time.perf_counter() - started) * 1e3)
            for member in members:
                started = time.perf_counter()
                member.close()
                close_ms.append((time.perf_counter() - started) * 1e3)
    medians = map(statistics.median, (first_ms, second_ms, close_ms))
    return dict(zip(("first_record_ms", "second_member_ms", "close_ms"), medians, strict=True))


def many_connections(cell: Cell, connections: int) -> Metrics:
    """Split a fixed workload across connections, each with one batch of 100 records in flight.

    This uses raw sockets, because 200 librdkafka clients would start 1,000 threads and dominate the result.
    """
    batch = seal_v2_columns(None, [VALUE] * RECORDS_PER_BATCH, timestamps=int(time.time() * 1_000)).encode()
    requests = [
        encode_request(
            PRODUCE, 9, 1, "bench", {"acks": 1, "topic_data": [{"name": TOPIC, "partition_data": [part]}]}
        )
        for part in [{"index": number, "records": batch} for number in range(MOCK_PARTITIONS)]
    ]
    with (
        serve_in_subprocess(cell) as bootstrap,
        selectors.DefaultSelector() as selector,
        ExitStack() as stack,
    ):
        _create_topic(bootstrap)
        host, _, port = bootstrap.rpartition(":")
        for number in range(connections):
            sock = stack.enter_context(socket.create_connection((host, int(port))))
            selector.register(sock, selectors.EVENT_READ, requests[number % MOCK_PARTITIONS])
        _send_requests(selector, cell.scaled(2_000, 500))
        count = cell.scaled(20_000)
        started = time.perf_counter()
        _send_requests(selector, count)
        return {"records_per_s": count * RECORDS_PER_BATCH / (time.perf_counter() - started)}


def _send_requests(selector: selectors.BaseSelector, count: int) -> None:
    """Send `count` requests, with at most one in flight per connection, and wait for all responses."""
    idle = deque(selector.get_map().values())
    sent = completed = 0
    while completed < count:
        while idle and sent < count:
            key = idle.popleft()
            key.fileobj.sendall(key.data)  # type: ignore[union-attr]
            sent += 1
        for key, _ in selector.select(10):
            if len(key.fileobj.recv(4_096)) < RESPONSE_BYTES_MIN:  # type: ignore[union-attr]
                raise RuntimeError("a request got no complete response")
            idle.append(key)
            completed += 1


def _contestants(measure: Callable[[Cell, Server], Metrics], *names: str) -> list[Contestant]:
    servers: dict[str, Server] = {
        SERVE: serve_in_subprocess,
        INSIDE: listen_in_process,
        MOCK: mock,
        KAFKA: apache,
    }
    store = {SERVE: stores.STREAMLOG, INSIDE: stores.STREAMLOG, MOCK: stores.MEMORY, KAFKA: stores.KAFKA}

    def measure_with(server: Server) -> Callable[[Cell], Metrics]:
        return lambda cell: measure(cell, server)

    return [Contestant(name, measure_with(servers[name]), store[name]) for name in names]


GROUP = "listener"
FEW, MANY = "4 connections", "200 connections"
BENCHES = [
    *in_modes(
        "confluent-kafka produces",
        GROUP,
        _contestants(produce, SERVE, INSIDE, MOCK, KAFKA),
        {
            "off": (
                Goal("records_per_s", SERVE, at_least=0.9, of=MOCK),
                Goal("records_per_s", INSIDE, at_least=0.4, of=MOCK),
            )
        },
    ),
    Bench(
        "confluent-kafka consumes",
        GROUP,
        _contestants(consume, SERVE, KAFKA),
        (Goal("records_per_s", SERVE, at_least=1.0, of=KAFKA),),
        sync="normal",
    ),
    *in_modes(
        "confluent-kafka sends one and flushes",
        GROUP,
        _contestants(round_trip, SERVE, INSIDE, MOCK, KAFKA),
        {},
    ),
    Bench(
        "listen and answer",
        GROUP,
        [Contestant(INSIDE, first_response), Contestant(MOCK, first_response_of_mock, stores.MEMORY)],
        (Goal("p50_ms", INSIDE, at_most=50),),
        note="librdkafka requests metadata twice, and starts over after 50 ms if the second response is late.",
    ),
    Bench(
        "confluent-kafka in groups",
        GROUP,
        _contestants(groups, SERVE, KAFKA),
        (
            Goal("first_record_ms", SERVE, at_most=300),
            Goal("second_member_ms", SERVE, at_most=500),
            Goal("close_ms", SERVE, at_most=100),
        ),
        note="Members learn about a rebalance from their heartbeats, which they send every 500 ms.",
        sync="normal",
    ),
    Bench(
        "many connections produce",
        GROUP,
        [
            Contestant(FEW, lambda cell: many_connections(cell, 4)),
            Contestant(MANY, lambda cell: many_connections(cell, 200)),
        ],
        (Goal("records_per_s", MANY, at_least=0.8, of=FEW),),
    ),
]
