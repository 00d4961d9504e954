"""Compare the reads of a web worker with SQLite and an index: `python -m benchmarks.reading_back`.

    row        one row of a declared table, with `get`
    row_sql    one row of that table, in SQL
    view       one row of a table that another process's persistent query maintains, in SQL
    events     the ten events of one key of an event store, in SQL
    newest     the newest 20 records of a topic
    history    the ten records of one key of that topic, which is a scan unless `--index` is given

A read of an unchanged topic profits from caches. So a read whose name ends with `_busy` follows a write to the topic
that it reads, or to the input of the view, and `row_sql_other` follows a write to another topic. Writes are not timed.

Another process owns the directory, and each topic has four partitions. A figure is the median time of one read, with a
different key each time. Each kind of read opens the directory again, so its first read includes whatever it loads.
SQLite holds the same JSON, which is decoded into the same dataclass. Every result is compared with SQLite's.
"""

import argparse
import multiprocessing
import random
import sqlite3
import statistics
import time
import tracemalloc
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import msgspec

import streamlog

GOALS: Final = {
    "row": 0.5, "row_busy": None, "row_sql": 0.3, "row_sql_busy": None, "row_sql_other": None,
    "view": 0.2, "view_busy": None, "events": 0.3, "events_busy": None, "newest": 0.5, "newest_busy": None,
    "history": 0.002,
}  # fmt: skip
"""The speed of each read relative to SQLite, with 100,000 rows."""
START: Final = datetime(2026, 1, 1, tzinfo=UTC)
EVENTS: Final = 10
READS_MAX: Final = 500
SECONDS_MAX: Final = 2
Read = Callable[[str], list[int]]


@dataclass
class Order:
    id: int
    item: str
    total: Decimal
    at: datetime


def order(number: int) -> Order:
    return Order(
        number, f"item {number % 50}", Decimal(number % 9999) / 100, START + timedelta(seconds=number)
    )


def declare(cluster: streamlog.Cluster, name: str, **options: Any) -> Any:
    return cluster.declare_topic(
        name, key=str, value=Order, partitions=4, table=name == "open_orders", **options
    )


def own(path: Path, rows: int, index: bool, ready: Any, done: Any) -> None:
    """Fill the directory, and keep its query running until the reads are done."""
    with streamlog.open(path, shared=True) as cluster:
        table, orders = declare(cluster, "open_orders", index=index), declare(cluster, "orders", index=index)
        cluster.event_store("ledger", key="str", value=streamlog.serde.json(Order), partitions=4)
        with cluster.producer() as producer:
            for value in map(order, range(rows)):
                customer = f"k{value.id % (rows // EVENTS)}"
                producer.send(table, value, key=f"k{value.id}")
                producer.send(orders, value, key=customer, timestamp=value.at)
                producer.send("ledger", msgspec.json.encode(value), key=customer.encode())
        cluster.sql("CREATE TABLE sums AS SELECT key, SUM(id) AS id FROM orders GROUP BY key")
        assert cluster.sql("SELECT SUM(id) FROM sums")[0][0] == sum(range(rows))
        ready.set()
        done.wait()


def sqlite_reads(database: sqlite3.Connection, rows: int) -> dict[str, Read]:
    database.executescript("""
        PRAGMA journal_mode=WAL;
        CREATE TABLE open_orders (key TEXT PRIMARY KEY, value);
        CREATE TABLE orders (id INTEGER PRIMARY KEY, key TEXT, value);
        CREATE INDEX by_key ON orders (key);
        CREATE TABLE sums (key TEXT PRIMARY KEY, id);
    """)
    with database:
        orders = ((id, f"k{id % (rows // EVENTS)}", msgspec.json.encode(order(id))) for id in range(rows))
        database.executemany("INSERT INTO orders VALUES (?, ?, ?)", orders)
        database.execute("INSERT INTO open_orders SELECT 'k' || id, value FROM orders")
        database.execute("INSERT INTO sums SELECT key, SUM(id) FROM orders GROUP BY key")
    decode = msgspec.json.Decoder(Order).decode

    def ids(query: str, *keys: str) -> list[int]:
        return [decode(value).id for (value,) in database.execute(query, keys)]

    return {
        **dict.fromkeys(("row", "row_sql"), partial(ids, "SELECT value FROM open_orders WHERE key = ?")),
        **dict.fromkeys(("events", "history"), partial(ids, "SELECT value FROM orders WHERE key = ?")),
        "view": lambda key: list(database.execute("SELECT id FROM sums WHERE key = ?", [key]).fetchone()),
        "newest": lambda _: ids("SELECT value FROM orders ORDER BY id DESC LIMIT 20"),
    }


def streamlog_reads(cluster: streamlog.Cluster) -> dict[str, Read]:
    table, orders = declare(cluster, "open_orders"), declare(cluster, "orders")

    def ids(source: str, key: str) -> list[int]:
        return [row.id for row in cluster.sql(f"SELECT * FROM {source} WHERE key = ?", key)]

    return {
        "row": lambda key: [table.get(key).id],
        "row_sql": partial(ids, "open_orders"),
        "view": partial(ids, "sums"),
        "events": partial(ids, "ledger"),
        "newest": lambda _: [record.value.id for record in orders.read(last=20)],
        "history": lambda key: [record.value.id for record in orders.read(key=key)],
    }


def streamlog_write(cluster: streamlog.Cluster, read: str, is_other: bool) -> Callable[[], object]:
    """Return the write that precedes a read. It changes no result, because of its key and its old timestamp."""
    if read == "events":
        return partial(cluster.topic("ledger").write, msgspec.json.encode(order(0)), b"other")
    if is_other:
        return partial(cluster.declare_topic("other", value=int).write, 0)
    topic = declare(cluster, "orders" if read in ("view", "newest") else "open_orders")
    return partial(topic.write, order(0), "other", timestamp=START)


def timed(
    read: Read, keys: Sequence[str], clock: Callable[[], float], write: Callable[[], object] | None
) -> tuple[list[float], list[list[int]]]:
    """Return the milliseconds and the result of each read. Slow reads use only the first keys."""
    times_ms, results = [], []
    for key in keys:
        if write is not None:
            write()
        begun = clock()
        result = read(key)
        times_ms.append(1000 * (clock() - begun))
        results.append(sorted(result))
        if len(times_ms) > 3 and sum(times_ms[1:]) > 1000 * SECONDS_MAX:
            break
    return times_ms, results


def compare(path: Path, database: sqlite3.Connection, rows: int, clock: Callable[[], float]) -> None:
    def write_to_sqlite() -> None:
        with database:
            database.execute("REPLACE INTO open_orders VALUES ('other', ?)", [msgspec.json.encode(order(0))])

    peer = sqlite_reads(database, rows)
    keys = [f"k{number}" for number in random.Random(1).sample(range(rows // EVENTS), READS_MAX)]
    for name, goal in GOALS.items():
        read = name.removesuffix("_busy").removesuffix("_other")
        with streamlog.open(path, shared="guest") as cluster:
            write = None if read == name else streamlog_write(cluster, read, name.endswith("_other"))
            times_ms, results = timed(streamlog_reads(cluster)[read], keys, clock, write)
        peer_times_ms, expected = timed(peer[read], keys, clock, write and write_to_sqlite)
        assert results == expected[: len(results)], f"{name} differs from SQLite"
        median, peer_median = statistics.median(times_ms[1:]), statistics.median(peer_times_ms[1:])
        figures = f"{times_ms[0]:,.0f} | {median:.3f} | {peer_median:.3f} | {peer_median / median:.2g}"
        print(f"| {rows:,} | {name} | {figures} | {goal or ''} |", flush=True)


def overhead_bytes(path: Path, rows: int) -> float:
    """Return the memory that the first lookup keeps for each row, apart from its key and value."""
    with streamlog.open(path, shared="guest") as cluster:
        table = declare(cluster, "open_orders")
        tracemalloc.start()
        table.get("k0")
        kept = tracemalloc.get_traced_memory()[0]
        tracemalloc.stop()
    return (kept - sum(len(f"k{id}") + len(msgspec.json.encode(order(id))) for id in range(rows))) / rows


def measure(folder: Path, rows: int, index: bool, clock: Callable[[], float]) -> float:
    """Print the times for one size, and return the result of `overhead_bytes`."""
    spawn, path = multiprocessing.get_context("spawn"), folder / "streamlog"
    ready, done = spawn.Event(), spawn.Event()
    owner = spawn.Process(target=own, args=(path, rows, index, ready, done))
    owner.start()
    try:
        while not ready.wait(1):
            assert owner.is_alive(), "the owner failed"
        with closing(sqlite3.connect(folder / "orders.sqlite")) as database:
            compare(path, database, rows, clock)
        return overhead_bytes(path, rows)
    finally:
        done.set()
        owner.join()


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rows", type=int, nargs="+", default=[100_000, 1_000_000], help="at least 5,000")
    parser.add_argument("--index", action="store_true", help="declare the topics with index=True")
    parser.add_argument("--dir", default=".", help="a folder on the disk to measure")
    parser.add_argument(
        "--cpu", action="store_true", help="measure this thread's CPU time, on a busy machine"
    )
    options = parser.parse_args(arguments)
    print("| Rows | Read | First, ms | Later, ms | SQLite, ms | Relative speed | Goal |")
    print("|--:|---|--:|--:|--:|--:|--:|")
    overheads = {}
    for rows in options.rows:
        with TemporaryDirectory(dir=options.dir) as folder:
            overheads[rows] = measure(
                Path(folder).absolute(),
                rows,
                options.index,
                time.thread_time if options.cpu else time.perf_counter,
            )
    for rows, overhead in () if options.index else overheads.items():
        print(
            f"\nWith {rows:,} rows, the replica needs their keys and values plus {overhead:.0f} bytes for each."
        )


if __name__ == "__main__":
    main()
