"""The rate and latency of typed records with three replicas, for each `acks`: `python -m benchmarks.acks`.

A dataclass is written with a key to four partitions of a shared directory.

    batched    `send` for every record. The time ends when all replicas have all records, whatever `acks` is
    single     `send(...).result()` or `Topic.write`, one record at a time. The time ends at the acknowledgement
    CPU        the CPU time of all threads for a single record, until all replicas have it

The rows alternate, each in a new directory, and a figure is the median of the repeats. This file imports no other
benchmark, so `PYTHON -I benchmarks/acks.py` measures the streamlog of another interpreter.
"""

import argparse
import gc
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from statistics import median, quantiles
from tempfile import TemporaryDirectory
from typing import Any, Final

import streamlog

ROWS: Final = [(1, "all"), (3, 0), (3, 1), (3, "all"), (1, None), (3, None)]
"""The number of brokers and replicas, and the producer's `acks` or None for `Topic.write`."""
COLUMNS: Final = ["Batched, records/s", "Single, records/s", "Median, us", "99th percentile, us", "CPU, us"]
WARM_UP_RECORDS: Final = 100
REPLICATION_SECONDS_MAX: Final = 60


@dataclass
class Order:
    id: int
    item: str
    total: Decimal
    at: datetime


def orders(count: int) -> list[Order]:
    at = datetime(2026, 1, 1, tzinfo=UTC)
    return [Order(number, f"item-{number % 50}", Decimal(number) / 100, at) for number in range(count)]


def wait_for_replicas(topic: Any, count: int) -> None:
    """Wait until every replica has its share of `count` records."""
    deadline = time.monotonic() + REPLICATION_SECONDS_MAX
    while sum(partition.high_watermark for partition in topic) != count:
        if time.monotonic() > deadline:
            raise RuntimeError(f"the records were not replicated in {REPLICATION_SECONDS_MAX} s")
        time.sleep(0.001)
    assert all(len(partition.isr) == topic.replication_factor for partition in topic)


def time_single(topic: Any, write: Callable[[Order], object], count: int) -> list[float]:
    """Return the figures of all columns but the first."""
    for order in orders(WARM_UP_RECORDS):
        write(order)
    wait_for_replicas(topic, WARM_UP_RECORDS)
    values = orders(count)
    latencies_us = []
    cpu_started = time.process_time()
    for order in values:
        started = time.perf_counter()
        write(order)
        latencies_us.append((time.perf_counter() - started) * 1e6)
    wait_for_replicas(topic, WARM_UP_RECORDS + count)
    cpu_us = (time.process_time() - cpu_started) / count * 1e6
    return [count / sum(latencies_us) * 1e6, median(latencies_us), quantiles(latencies_us, n=100)[-1], cpu_us]


def time_batched(topic: Any, producer: Any, count: int) -> float:
    """Return the records per second."""
    earlier = sum(partition.high_watermark for partition in topic)
    values = orders(count)
    gc.collect()
    started = time.perf_counter()
    for order in values:
        producer.send(topic, order, key=order.id)
    producer.flush()
    wait_for_replicas(topic, earlier + count)
    return count / (time.perf_counter() - started)


def measure(replicas: int, acks: Any, options: argparse.Namespace) -> list[float]:
    """Return a figure for each column, or 0 where it does not apply."""
    with (
        TemporaryDirectory(dir=options.dir) as directory,
        streamlog.open(directory, shared=True, brokers=replicas, sync=options.sync) as cluster,
    ):
        topic = cluster.declare_topic(
            "orders", key=int, value=Order, partitions=4, replication_factor=replicas
        )
        if acks is None:
            return [0, *time_single(topic, lambda order: topic.write(order, key=order.id), options.singles)]
        with cluster.producer(acks=acks) as producer:
            single = time_single(
                topic, lambda order: producer.send(topic, order, key=order.id).result(), options.singles
            )
            return [time_batched(topic, producer, options.rows), *single]


def main(arguments: Sequence[str]) -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rows", type=int, default=100_000, help="the number of batched records")
    parser.add_argument("--singles", type=int, default=1_000, help="the number of single records")
    parser.add_argument("--repeats", type=int, default=5)
    parser.add_argument("--sync", choices=["full", "normal", "off"], default="full")
    parser.add_argument("--dir", default=".", help="a folder on the disk to measure")
    options = parser.parse_args(arguments)
    repeats = [{row: measure(*row, options) for row in ROWS} for _ in range(options.repeats)]
    print(f"| Replicas | Call | {' | '.join(COLUMNS)} |\n|--:|---|{'--:|' * len(COLUMNS)}")
    for replicas, acks in ROWS:
        figures = map(median, zip(*(repeat[replicas, acks] for repeat in repeats), strict=True))
        cells = [f"{figure:,.0f}" if figure else "" for figure in figures]
        call = "`write`" if acks is None else f"`send`, `acks={acks}`"
        print(f"| {replicas} | {call} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main(sys.argv[1:])
