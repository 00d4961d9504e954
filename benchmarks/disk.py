"""Disk usage: the overhead per record, and the zstd compression ratio for a real log file."""

import os
from pathlib import Path

lazy import zstandard

from benchmarks import common, stores
from benchmarks.baselines import SQLITE_INSERT, RawLmdb, open_sqlite
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics, UnavailableError
from benchmarks.payload import KEY_BYTES, chunks, pack_blob, pairs, records_in_blob
from benchmarks.scale import disk_bytes

VALUE_BYTES = 100
LOG_FILE_COPIES = 20


def _size_metrics(used_bytes: int, count: int) -> Metrics:
    return {
        "bytes_per_record": used_bytes / count,
        "overhead_bytes_per_record": used_bytes / count - KEY_BYTES - VALUE_BYTES,
    }


def overhead(cell: Cell) -> Metrics:
    """Measure disk usage with batches of exactly 1,000 records, excluding the size of an empty topic."""
    count = cell.scaled(1_000_000)
    items = pairs(1_000, VALUE_BYTES)
    with common.open_cluster(cell) as cluster:
        cluster.create_topic(common.TOPIC, partitions=1)
    empty_bytes = disk_bytes(cell.directory)
    with common.open_cluster(cell) as cluster, cluster.producer(batch_size=1 << 18) as producer:
        for _ in range(count // len(items)):
            producer.send_many(common.TOPIC, items)
            producer.flush()
    return _size_metrics(disk_bytes(cell.directory) - empty_bytes, count)


def overhead_lmdb(cell: Cell) -> Metrics:
    count = cell.scaled(1_000_000)
    store = RawLmdb(cell.directory, cell.sync)
    for chunk in chunks(pairs(count, VALUE_BYTES), records_in_blob(VALUE_BYTES)):
        store.put(pack_blob(chunk))
    store.close()
    return _size_metrics(disk_bytes(cell.directory), count)


def overhead_sqlite(cell: Cell) -> Metrics:
    count = cell.scaled(1_000_000)
    connection = open_sqlite(cell.directory, cell.sync)
    connection.execute("BEGIN")
    connection.executemany(SQLITE_INSERT, pairs(count, VALUE_BYTES))
    connection.execute("COMMIT")
    connection.close()
    return _size_metrics(disk_bytes(cell.directory), count)


def log_file() -> Path:
    """Return the path of Apache_2k.log in the folder that STREAMLOG_SAMPLE_DATA names."""
    folder = os.environ.get("STREAMLOG_SAMPLE_DATA")
    if not folder or not (path := Path(folder, "Apache_2k.log")).is_file():
        raise UnavailableError("set STREAMLOG_SAMPLE_DATA to a folder that has Apache_2k.log")
    return path


def log_file_zstd(cell: Cell) -> Metrics:
    """Measure the growth on disk per copy of the file, which includes page overhead but not fixed costs.

    The file's lines are written twenty times, with a flush after each copy.
    """
    data = log_file().read_bytes()
    items = [(None, line) for line in data.splitlines(keepends=True)]
    with common.open_cluster(cell) as cluster:
        cluster.create_topic(common.TOPIC, partitions=1)
        with cluster.producer(compression="zstd") as producer:
            producer.send_many(common.TOPIC, items)
    first_copy_bytes = disk_bytes(cell.directory)
    with common.open_cluster(cell) as cluster, cluster.producer(compression="zstd") as producer:
        for _ in range(LOG_FILE_COPIES):
            producer.send_many(common.TOPIC, items)
            producer.flush()
    stored_bytes = (disk_bytes(cell.directory) - first_copy_bytes) / LOG_FILE_COPIES
    return {"stored_bytes": stored_bytes, "part_of_size": stored_bytes / len(data)}


def log_file_zstd_alone(cell: Cell) -> Metrics:
    """Compress the whole file with zstd at its default level, without splitting it into records."""
    data = log_file().read_bytes()
    stored_bytes = len(zstandard.ZstdCompressor().compress(data))
    return {"stored_bytes": stored_bytes, "part_of_size": stored_bytes / len(data)}


BENCHES = [
    Bench(
        "bytes on disk, 1,000-record batches",
        "disk",
        [
            Contestant("streamlog", overhead),
            Contestant("raw LMDB", overhead_lmdb, stores.LMDB),
            Contestant("SQLite", overhead_sqlite, stores.SQLITE),
        ],
        [Goal("overhead_bytes_per_record", "streamlog", at_most=8)],
        repeats_max=2,
    ),
    Bench(
        "Apache_2k.log with zstd",
        "disk",
        [
            Contestant("streamlog", log_file_zstd),
            Contestant("zstd alone", log_file_zstd_alone, stores.MEMORY),
        ],
        [Goal("part_of_size", "streamlog", at_most=1 / 6)],
        repeats_max=2,
    ),
]
