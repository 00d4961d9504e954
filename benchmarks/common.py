"""Helpers for benchmarking streamlog through its public API.

streamlog is imported lazily. This keeps its import and startup costs out of other contestants' processes, and
lets those contestants run where streamlog cannot be imported.
"""

import compileall
import importlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from benchmarks.harness import Cell, UnavailableError
from benchmarks.payload import Pair, chunks

TOPIC = "bench"
CALL_RECORDS = 1_000
"""The number of records in each `send_many` call."""


def library() -> Any:
    try:
        module = importlib.import_module("streamlog")
    except ImportError as error:
        raise UnavailableError(f"streamlog cannot be imported: {error}") from error
    if not hasattr(module, "open"):
        raise UnavailableError("the imported streamlog module has no open() function")
    return module


def compile_bytecode() -> None:
    """Compile streamlog as `pip install` does. Otherwise PYTHONDONTWRITEBYTECODE slows every import."""
    compileall.compile_dir(Path(library().__file__).parent, quiet=2)


@contextmanager
def open_cluster(cell: Cell, directory: Path | None = None, **options: Any) -> Iterator[Any]:
    """Open a cluster in the cell's sync mode, under `directory` or else under the cell's own directory."""
    with library().open((directory or cell.directory) / "streamlog", sync=cell.sync, **options) as cluster:
        yield cluster


def topic_partition(partition: int = 0, topic: str = TOPIC) -> Any:
    return library().TopicPartition(topic, partition)


def fill(cluster: Any, items: list[Pair], topic: str = TOPIC, times: int = 1, **options: Any) -> None:
    """Produce `items` as fast as possible, repeating them `times` times."""
    with cluster.producer(**options) as producer:
        for _ in range(times):
            for chunk in chunks(items, CALL_RECORDS):
                producer.send_many(topic, chunk)


def reader(cluster: Any, partitions: int = 1, topic: str = TOPIC, **options: Any) -> Any:
    """Return a consumer without a group that reads all partitions from the beginning and stops at the end."""
    options = {"stop_at_end": True, "auto_offset_reset": "earliest", **options}
    consumer = cluster.consumer(**options)
    consumer.assign([topic_partition(number, topic) for number in range(partitions)])
    return consumer


def read_all(consumer: Any, count: int, max_records: int = 1_000) -> int:
    """Poll until `count` records have arrived. Raise RuntimeError if none arrives for ten seconds."""
    received = 0
    while received < count:
        records = consumer.poll(timeout=10.0, max_records=max_records)
        if not records:
            raise RuntimeError(f"poll timed out after {received} of {count} records")
        received += len(records)
    return received
