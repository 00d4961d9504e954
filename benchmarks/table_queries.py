"""Compare repeated queries of a changing table with SQLite: `python -m benchmarks.table_queries`.

SQLite has real columns, and an index on the driver. One row is written before each query, and is not timed.
Every result is compared with SQLite's. A figure is the median of the queries after the third, whose texts all differ.
"""

import argparse
import random
import sqlite3
import statistics
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from dataclasses import astuple, dataclass
from tempfile import TemporaryDirectory
from typing import Any

import streamlog
from streamlog.client.topics.table_replica import replica_of

QUERIES = {
    "Ten rows by a field": "SELECT id, name FROM parcels WHERE driver = 'driver {n}' ORDER BY id",
    "A field and a second condition": (
        "SELECT id, grams + 1 FROM parcels WHERE driver = 'driver {n}' AND grams > {n} ORDER BY id"
    ),
    "One row by key": "SELECT name, grams FROM parcels WHERE {key} = {n}",
    "A filter and the top 20": (
        "SELECT id FROM parcels WHERE state = 'late' AND grams > {n} ORDER BY grams DESC, id LIMIT 20"
    ),
    "`GROUP BY`": "SELECT state, COUNT(*), SUM(grams + {n}) FROM parcels GROUP BY state ORDER BY 1",
    "`LIKE`": "SELECT COUNT(*) FROM parcels WHERE name LIKE '%el {n}3%'",
}
STATES = ["late", "sorted", "delivered", "delivered"]


@dataclass
class Parcel:
    id: int
    name: str
    driver: str
    state: str
    grams: int


def timed(execute: Callable[[str], Iterable[Any]], text: str) -> tuple[float, list[tuple[Any, ...]]]:
    begun = time.perf_counter()
    rows = list(map(tuple, execute(text)))
    return time.perf_counter() - begun, rows


def measure(cluster: streamlog.Cluster, database: sqlite3.Connection, rows: int, calls: int) -> None:
    rng = random.Random(1)
    table: Any = cluster.declare_topic("parcels", key=int, value=Parcel, table=True, partitions=4)
    database.execute("create table parcels (id integer primary key, name, driver, state, grams)")
    database.execute("create index by_driver on parcels (driver)")

    def write(ids: Iterable[int]) -> None:
        parcels = [
            Parcel(
                n,
                f"parcel {n}",
                f"driver {rng.randrange(rows // 10)}",
                rng.choice(STATES),
                rng.randrange(10**5),
            )
            for n in ids
        ]
        with cluster.producer() as producer, database:
            producer.send_many(table, [(parcel.id, parcel) for parcel in parcels])
            database.executemany("replace into parcels values (?, ?, ?, ?, ?)", map(astuple, parcels))

    write(range(rows))

    def find(text: str) -> list[tuple[int, str]]:
        return sorted((row.id, row.name) for _, row in table.find(driver=text.split("'")[1]))

    reads = [(name, template, cluster.sql) for name, template in QUERIES.items()]
    for name, template, read in [*reads, ("Ten rows with `find`", QUERIES["Ten rows by a field"], find)]:
        own, peer = [], []
        for number in range(calls):
            write([rng.randrange(rows)])
            seconds, found = timed(read, template.format(n=number, key="key"))
            peer_seconds, expected = timed(database.execute, template.format(n=number, key="id"))
            assert found == expected, name
            own.append(seconds)
            peer.append(peer_seconds)
        later, peer_later = statistics.median(own[3:]), statistics.median(peer[3:])
        print(f"| {rows:,} | {name} | {1e3 * later:.2f} | {peer_later / later:.2f} |", flush=True)
    sizes = replica_of(cluster, "parcels").with_rows(
        lambda copy, *_: (copy.size_bytes, copy.cache.size_bytes if copy.cache else 0)
    )
    if sizes:
        print(f"| {rows:,} | {sizes[0] >> 20} MB for the rows, {sizes[1] >> 20} MB for the columns | | |")


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rows", type=int, nargs="+", default=[100_000, 300_000])
    parser.add_argument("--calls", type=int, default=30, help="of each query, at least 4")
    options = parser.parse_args(arguments)
    print("| Rows | Query | Time, ms | Speed relative to SQLite |")
    print("|--:|---|--:|--:|")
    for rows in options.rows:
        with (
            TemporaryDirectory() as path,
            streamlog.open(f"{path}/log", shared=True) as cluster,
            closing(sqlite3.connect(f"{path}/sqlite.db")) as database,
        ):
            measure(cluster, database, rows, options.calls)


if __name__ == "__main__":
    main()
