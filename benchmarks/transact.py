"""Compare an uncontended `transact` with an `update` and with SQLite: `python -m benchmarks.transact`.

`transact` and SQLite's transaction read and change two rows, and `update` changes one. SQLite stores the same JSON, in
WAL mode, and syncs each commit if streamlog does. The three ways take turns on random keys, and a figure is the median
time of one call. The goal is that `transact` takes at most 1.5 times as long as `update` with `sync="full"`.
"""

import argparse
import json
import random
import sqlite3
import statistics
import time
from collections.abc import Sequence
from contextlib import closing, nullcontext
from itertools import product
from tempfile import TemporaryDirectory
from typing import Any

import streamlog
from benchmarks.row_updates import Item, other_owner, sell


def measure(cluster: streamlog.Cluster, database: sqlite3.Connection, rows: int, calls: int) -> list[float]:
    """Return the microseconds of `transact`, `update` and SQLite's transaction."""
    items = [(f"k{number}", Item(f"item {number}", 0)) for number in range(rows)]
    table: Any = cluster.declare_topic("items", key=str, value=Item, table=True, partitions=4)
    with cluster.producer() as producer:
        producer.send_many(table, items)
    with database:
        database.execute("create table items (key text primary key, value text)")
        database.executemany("insert into items values (?, ?)", [(k, json.dumps(vars(v))) for k, v in items])

    def in_streamlog(keys: list[str]) -> None:
        def change(transaction: streamlog.TableTransaction) -> None:
            for key in keys:
                transaction.write(table, sell(transaction.get(table, key, Item("", 0))), key=key)

        cluster.transact(change)

    def in_sqlite(keys: list[str]) -> None:
        with database:
            database.execute("begin immediate")
            for key in keys:
                [text] = database.execute("select value from items where key = ?", [key]).fetchone()
                text = json.dumps(vars(sell(Item(**json.loads(text)))))
                database.execute("update items set value = ? where key = ?", [text, key])

    ways = [in_streamlog, lambda keys: table.update(keys[0], sell), in_sqlite]
    times: list[list[float]] = [[], [], []]
    rng = random.Random(1)
    for index in range(3 * calls):
        way, keys = index // 50 % 3, [key for key, _ in rng.sample(items, 2)]
        begun = time.perf_counter()
        ways[way](keys)
        times[way].append(time.perf_counter() - begun)
    assert sum(item.sold for _, item in table.items()) == 2 * len(times[0]) + len(times[1])
    return [1e6 * statistics.median(seconds) for seconds in times]


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rows", type=int, nargs="+", default=[10_000, 100_000])
    parser.add_argument("--calls", type=int, default=2_000, help="for each way, at least 50")
    parser.add_argument("--sync", nargs="+", default=["full"], choices=["full", "off"])
    parser.add_argument("--dir", default=".", help="a folder on the disk to measure")
    options = parser.parse_args(arguments)
    print("| Rows | Role | sync | `transact`, µs | Time relative to `update` | Speed relative to SQLite |")
    print("|--:|---|---|--:|--:|--:|")
    for rows, role, sync in product(options.rows, ("exclusive", "owner", "guest"), options.sync):
        with (
            TemporaryDirectory(dir=options.dir) as path,
            other_owner(f"{path}/log", sync) if role == "guest" else nullcontext(),
            streamlog.open(f"{path}/log", shared=role != "exclusive", sync=sync) as cluster,
            closing(sqlite3.connect(f"{path}/sqlite.db")) as database,
        ):
            database.executescript(f"pragma journal_mode=wal; pragma synchronous={sync}")
            own, update, peer = measure(cluster, database, rows, options.calls)
        print(
            f"| {rows:,} | {role} | {sync} | {own:.0f} | {own / update:.2f} | {peer / own:.2f} |", flush=True
        )


if __name__ == "__main__":
    main()
