"""Compare an uncontended `update` with `get` followed by `write`: `python -m benchmarks.row_updates`.

The table has four partitions. The two ways take turns on random keys, and a figure is the median time of one change.
In the role of a guest, another process owns the directory. The goal is a ratio of at most 1.3.
"""

import argparse
import multiprocessing
import random
import statistics
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from itertools import product
from tempfile import TemporaryDirectory
from typing import Any

import streamlog


@dataclass
class Item:
    name: str
    sold: int


def sell(item: Item) -> Item:
    return Item(item.name, item.sold + 1)


def own(path: str, sync: Any, ready: Any, done: Any) -> None:
    with streamlog.open(path, shared=True, sync=sync):
        ready.set()
        done.wait()


@contextmanager
def other_owner(path: str, sync: str) -> Iterator[None]:
    spawn = multiprocessing.get_context("spawn")
    ready = spawn.Event()
    done = spawn.Event()
    owner = spawn.Process(target=own, args=(path, sync, ready, done))
    owner.start()
    try:
        while not ready.wait(1):
            assert owner.is_alive(), "the owner failed"
        yield
    finally:
        done.set()
        owner.join()


def measure(cluster: streamlog.Cluster, rows: int, changes: int) -> list[float]:
    """Return the microseconds of `get` with `write`, and of `update`."""
    table: Any = cluster.declare_topic("items", key=str, value=Item, table=True, partitions=4)
    with cluster.producer() as producer:
        producer.send_many(table, [(f"k{number}", Item(f"item {number}", 0)) for number in range(rows)])
    ways = [lambda key: table.write(sell(table.get(key)), key=key), lambda key: table.update(key, sell)]
    times: list[list[float]] = [[], []]
    keys = [f"k{number}" for number in random.Random(1).choices(range(rows), k=2 * changes)]
    for index, key in enumerate(keys):
        way = index // 50 % 2
        begun = time.perf_counter()
        ways[way](key)
        times[way].append(time.perf_counter() - begun)
    assert sum(table.get(key).sold for key in set(keys)) == len(keys)
    return [1e6 * statistics.median(seconds) for seconds in times]


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rows", type=int, nargs="+", default=[1_000, 1_000_000])
    parser.add_argument("--changes", type=int, default=2_000, help="for each way, at least 50")
    parser.add_argument("--sync", nargs="+", default=["full", "off"])
    parser.add_argument("--dir", default=".", help="a folder on the disk to measure")
    options = parser.parse_args(arguments)
    print("| Rows | Role | sync | `get` and `write`, µs | `update`, µs | Ratio |")
    print("|--:|---|---|--:|--:|--:|")
    for rows, role, sync in product(options.rows, ("owner", "guest"), options.sync):
        with (
            TemporaryDirectory(dir=options.dir) as path,
            other_owner(path, sync) if role == "guest" else nullcontext(),
            streamlog.open(path, shared=True, sync=sync) as cluster,
        ):
            separate, atomic = measure(cluster, rows, options.changes)
        print(
            f"| {rows:,} | {role} | {sync} | {separate:.0f} | {atomic:.0f} | {atomic / separate:.2f} |",
            flush=True,
        )


if __name__ == "__main__":
    main()
