"""The CPU time to read JSON records, by the way in which they were written, compared with SQLite.

An application usually writes one record or one transaction for each request, and each becomes a batch of its own.
Every rate is per second of CPU time, from the best of three passes.
"""

import itertools
import json
import random
import sqlite3
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks import common, stores
from benchmarks.common import TOPIC
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics

RECORDS = 100_000
LAYOUTS = ("batches", "single records", "transactions", "transactions, 1% aborted")


class _AbortError(Exception):
    pass


def _orders(cell: Cell) -> list[tuple[str, dict[str, Any]]]:
    rng = random.Random(1)
    customers = [f"c{rng.randrange(5_000)}" for _ in range(cell.scaled(RECORDS))]
    return [
        (name, {"customer": name, "product": "x" * rng.randrange(3, 20), "cents": rng.randrange(10_000)})
        for name in customers
    ]


def _write(cell: Cell, layout: str, directory: Path) -> None:
    with common.open_cluster(cell, directory) as cluster:
        cluster.create_topic(TOPIC, partitions=2)
        name = "web" if layout.startswith("transactions") else None
        producer = cluster.producer(key_serializer="str", value_serializer="json", transactional_id=name)
        if layout == "batches":
            producer.send_many(TOPIC, _orders(cell)).result()
            return
        for number, (key, order) in enumerate(_orders(cell)):
            if name is None:
                producer.send(TOPIC, order, key=key).result()
                continue
            with producer.transaction():
                producer.send(TOPIC, order, key=key)
            if layout.endswith("aborted") and number % 100 == 0:
                with suppress(_AbortError), producer.transaction():
                    producer.send(TOPIC, order, key=key).result()
                    raise _AbortError


def _rates(cell: Cell, **passes: Callable[[], int]) -> Metrics:
    """Time each function. `sql` must return the sum of the orders, and the others their number."""
    cents = [order["cents"] for _, order in _orders(cell)]

    def seconds(name: str) -> float:
        started = time.process_time()
        result = passes[name]()
        took = time.process_time() - started
        assert result == (sum(cents) if name == "sql" else len(cents))
        return took

    return {f"{name}_records_per_s": len(cents) / min(seconds(name) for _ in range(3)) for name in passes}


def in_streamlog(cell: Cell, layout: str) -> Metrics:
    """Iterate over the records, sum a field in SQL, and count by key in a streams application."""
    directory = cell.shared(f"layout-{LAYOUTS.index(layout)}", partial(_write, cell, layout))
    numbers = itertools.count()
    with common.open_cluster(cell, directory) as cluster:

        def read() -> int:
            with common.reader(cluster, 2, isolation_level="read_committed") as consumer:
                return sum(1 for _ in consumer)

        def count_by_key() -> int:
            app = common.library().Streams(cluster, f"{cell.directory.name}-{next(numbers)}")
            app.stream(TOPIC, value="json").group_by_key().count("n")
            return int(app.run(stop_at_end=True).records)

        query = f"SELECT SUM(cents) FROM {TOPIC}"
        return _rates(cell, read=read, sql=lambda: cluster.sql(query)[0][0], streams=count_by_key)


def in_sqlite(cell: Cell) -> Metrics:
    """Fetch the rows, and sum a field of their JSON. A table's layout does not depend on its commits."""
    with closing(sqlite3.connect(cell.directory / "orders.db")) as database:
        database.execute(f"PRAGMA synchronous={stores.SQLITE_SYNCHRONOUS[cell.sync]}")
        database.executescript("PRAGMA journal_mode=WAL; CREATE TABLE t (k, v)")
        with database:
            rows = [(key, json.dumps(order)) for key, order in _orders(cell)]
            database.executemany("INSERT INTO t VALUES (?, ?)", rows)
        return _rates(
            cell,
            read=lambda: len(database.execute("SELECT * FROM t").fetchall()),
            sql=lambda: database.execute("SELECT SUM(json_extract(v, '$.cents')) FROM t").fetchone()[0],
        )


BENCHES = [
    Bench(
        "reading by write pattern",
        "web",
        [
            *(Contestant(layout, partial(in_streamlog, layout=layout)) for layout in LAYOUTS),
            Contestant("SQLite", in_sqlite, stores.SQLITE),
        ],
        [
            Goal("read_records_per_s", "transactions", at_least=0.7, of="SQLite"),
            Goal("sql_records_per_s", "transactions", at_least=0.4, of="SQLite"),
            Goal("sql_records_per_s", "single records", at_least=0.7, of="SQLite"),
        ],
    )
]
