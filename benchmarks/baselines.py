"""The systems that streamlog is compared with, each used as its own documentation shows.

raw LMDB          One put per transaction, of either a packed 64 KiB blob or a single record, with the same
                  settings as streamlog. This is an upper bound and not a usable log: it has no offset index,
                  checksums, consumers or locks.
SQLite            WAL mode, warmed up until the WAL file has stopped growing.
confluent-kafka   librdkafka with its built-in mock cluster, a memory-only broker in a C thread of this
                  process. This measures the client's cost per message, an upper bound for Kafka from Python.
Redis Streams     redis-server in another process, with an append-only file, and redis-py with hiredis.
hand-off          The same record passed through a bare LMDB put and a threading.Condition.

The settings that match each sync mode are listed in `stores`.
"""

import importlib
import shutil
import socket
import sqlite3
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from benchmarks.harness import UnavailableError
from benchmarks.payload import Pair
from benchmarks.stores import LMDB_FLAGS, REDIS_APPENDFSYNC, SQLITE_SYNCHRONOUS, Sync

_offset_key = struct.Struct(">Q").pack

MOCK_PARTITIONS = 4
"""librdkafka's mock creates every topic with four partitions."""
MOCK_PARTITION_BYTES_MAX = 3_000_000
"""A safe margin below the mock's limit of 5 MB per partition, above which it silently drops records."""


def _module(name: str, distribution: str) -> Any:
    try:
        return importlib.import_module(name)
    except ImportError as error:
        raise UnavailableError(f"{name} is missing: pip install {distribution}") from error


# ---------------------------------------------------------------- LMDB


class RawLmdb:
    """An LMDB environment that maps offsets to bytes. Each `put` is one transaction."""

    def __init__(self, directory: Path, sync: Sync) -> None:
        lmdb = _module("lmdb", "lmdb")
        path = directory / "lmdb"
        path.mkdir(exist_ok=True)
        self.environment = lmdb.open(
            str(path), map_size=1 << 38, max_spare_txns=0, lib_version=0, **LMDB_FLAGS[sync]
        )
        self.next_offset = int(self.environment.stat()["entries"])

    def put(self, data: bytes) -> int:
        offset = self.next_offset
        transaction = self.environment.begin(write=True)
        transaction.put(_offset_key(offset), data)
        transaction.commit()
        self.next_offset = offset + 1
        return offset

    def get(self, offset: int) -> bytes | None:
        transaction = self.environment.begin()
        data: bytes | None = transaction.get(_offset_key(offset))
        transaction.abort()
        return data

    def blobs(self) -> Iterator[bytes]:
        """Yield all values, reading each in a separate transaction."""
        for offset in range(self.next_offset):
            data = self.get(offset)
            if data is None:
                raise RuntimeError(f"blob {offset} is missing")
            yield data

    def close(self) -> None:
        self.environment.close()


class HandOff:
    """A channel between two threads. The sender puts a record in LMDB and notifies the receiver."""

    def __init__(self, directory: Path, sync: Sync) -> None:
        self.store = RawLmdb(directory, sync)
        self.condition = threading.Condition()
        self.end_offset = 0

    def send(self, data: bytes) -> None:
        self.store.put(data)
        with self.condition:
            self.end_offset += 1
            self.condition.notify()

    def receive(self, offset: int, timeout: float = 10.0) -> bytes:
        with self.condition:
            while self.end_offset <= offset:
                if not self.condition.wait(timeout):
                    raise RuntimeError(f"lost wake-up: record {offset} did not arrive within {timeout} s")
        data = self.store.get(offset)
        if data is None:
            raise RuntimeError(f"record {offset} is missing")
        return data


# ---------------------------------------------------------------- SQLite


def open_sqlite(directory: Path, sync: Sync) -> sqlite3.Connection:
    connection = sqlite3.connect(directory / "queue.db", isolation_level=None, check_same_thread=False)
    connection.execute("PRAGMA journal_mode=WAL")
    connection.execute(f"PRAGMA synchronous={SQLITE_SYNCHRONOUS[sync]}")
    connection.execute("CREATE TABLE IF NOT EXISTS log (id INTEGER PRIMARY KEY, key BLOB, value BLOB)")
    return connection


def warm_up_sqlite(directory: Path, commit: Callable[[], object]) -> None:
    """Call `commit` until the WAL file stops growing.

    After its first checkpoint, SQLite overwrites the WAL in place. Until then every sync also has to record
    the file's new size, which makes a new database slower than one that has been in use for a while.
    """
    wal = directory / "queue.db-wal"
    previous_bytes = -1
    while (wal_bytes := wal.stat().st_size) > previous_bytes:
        previous_bytes = wal_bytes
        commit()


SQLITE_INSERT = "INSERT INTO log (key, value) VALUES (?, ?)"


# ---------------------------------------------------------------- confluent-kafka


class MockKafka:
    """A confluent-kafka producer with its mock cluster, and a factory for consumers of that cluster."""

    def __init__(self, **options: object) -> None:
        self.confluent_kafka = _module("confluent_kafka", "confluent-kafka")
        self.producer = self.confluent_kafka.Producer(
            {
                "bootstrap.servers": "mock",
                "test.mock.num.brokers": 1,
                "partitioner": "consistent_random",
                "linger.ms": 5,
                "queue.buffering.max.messages": 10_000_000,
                "queue.buffering.max.kbytes": 2_000_000,
                "log_level": 0,
                **{name.replace("_", "."): value for name, value in options.items()},
            }
        )

    def create_topics(self, count: int) -> list[str]:
        """Create `count` topics by requesting their metadata, and return their names."""
        names = [f"bench-{number}" for number in range(count)]
        for name in names:
            deadline = time.monotonic() + 10
            while True:
                topic = self.producer.list_topics(name, timeout=10).topics[name]
                if topic.error is None and topic.partitions:
                    break
                if time.monotonic() > deadline:
                    raise RuntimeError(f"the mock cluster did not create {name}: {topic.error}")
                time.sleep(0.01)
        return names

    def flush(self) -> None:
        undelivered = self.producer.flush(60)
        if undelivered:
            raise RuntimeError(f"{undelivered} messages were not delivered in 60 s")

    def fill(self, items: Sequence[Pair], topics: Sequence[str]) -> None:
        """Produce the records evenly across all partitions of all topics, so that the mock drops none."""
        produce = self.producer.produce
        partitions = [(topic, partition) for topic in topics for partition in range(MOCK_PARTITIONS)]
        for number, (key, value) in enumerate(items):
            topic, partition = partitions[number % len(partitions)]
            produce(topic, value, key, partition)
        self.flush()

    def consumer(self, topics: Sequence[str]) -> Any:
        """Return a consumer at offset 0 of all partitions.

        It lowers `fetch.queue.backoff.ms`, because the default would make it five times slower.
        """
        brokers = self.producer.list_topics(timeout=10).brokers.values()
        consumer = self.confluent_kafka.Consumer(
            {
                "bootstrap.servers": ",".join(f"{broker.host}:{broker.port}" for broker in brokers),
                "group.id": "bench",
                "enable.auto.commit": False,
                "auto.offset.reset": "earliest",
                "fetch.queue.backoff.ms": 5,
                "fetch.wait.max.ms": 5,
                "log_level": 0,
            }
        )
        topic_partition = self.confluent_kafka.TopicPartition
        consumer.assign(
            [topic_partition(topic, number, 0) for topic in topics for number in range(MOCK_PARTITIONS)]
        )
        return consumer


def mock_topics_for(count: int, value_bytes: int) -> int:
    """Return the number of topics needed to store `count` records within the mock's limit."""
    stored_bytes = count * (value_bytes + 16 + 16)
    return max(1, -(-stored_bytes // (MOCK_PARTITION_BYTES_MAX * MOCK_PARTITIONS)))


# ---------------------------------------------------------------- Redis Streams


@contextmanager
def redis_server(directory: Path, sync: Sync) -> Iterator[Any]:
    """Start a Redis server on a free port, and yield a function that connects to it."""
    redis = _module("redis", "'redis[hiredis]'")
    binary = shutil.which("redis-server")
    if binary is None:
        raise UnavailableError("redis-server is missing: apt-get install redis-server")
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    arguments = ["--port", str(port), "--bind", "127.0.0.1", "--dir", str(directory), "--save", ""]
    server = subprocess.Popen(
        [binary, *arguments, "--appendonly", "yes", "--appendfsync", REDIS_APPENDFSYNC[sync]],
        stdout=subprocess.DEVNULL,
    )
    try:
        deadline = time.monotonic() + 10
        while True:
            try:
                redis.Redis(port=port).ping()
                break
            except redis.exceptions.ConnectionError:
                if time.monotonic() > deadline or server.poll() is not None:
                    raise
                time.sleep(0.02)
        yield lambda: redis.Redis(port=port)
    finally:
        server.kill()
        server.wait()
