"""Database connectors on a real PostgreSQL server, compared with plain SQLAlchemy inserts.

Estimate: decoding and copying a row takes 3 us in Python, and PostgreSQL can COPY almost a million rows per
second. SQLAlchemy binds and sends each value separately, and the server runs one statement per row. Rows with
keys are copied into a staging table and upserted from there, so the server's index dominates their cost.

`processor_us` covers only this process. The server's time is included in `rows_per_s`.
"""

import json
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

lazy from sqlalchemy.dialects.postgresql import insert

from benchmarks import common, stores
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics, UnavailableError
lazy from streamlog import connectors

ROWS = 200_000
BATCH_ROWS = 5_000
WARM_UP_TABLE, ORDERS = "warm", "orders"


@contextmanager
def database(has_keys: bool) -> Iterator[tuple[Any, Any, str]]:
    """Start a PostgreSQL server, and yield the SQLAlchemy module, a connection and the server's URL."""
    try:
        import psycopg
        import sqlalchemy

        from tests.connectors.postgres import programs, served
    except ImportError as error:
        raise UnavailableError(f"{error.name} is missing: pip install -e '.[test]'") from error
    if programs() is None:
        raise UnavailableError("PostgreSQL is missing: apt-get install postgresql")
    for url in served(wal_level="logical"):
        with psycopg.connect(url, autocommit=True) as connection:
            for name in (WARM_UP_TABLE, ORDERS):
                key = "PRIMARY KEY" * has_keys
                connection.execute(f"CREATE TABLE {name} (id INT {key}, who TEXT, amount FLOAT)")
            yield sqlalchemy, connection, url


def row(number: int) -> dict[str, Any]:
    return {"id": number, "who": f"customer {number % 1_000}", "amount": number / 8}


def measure(count: int, work: Callable[[], None]) -> Metrics:
    started, cpu_started = time.perf_counter(), time.process_time()
    work()
    seconds = time.perf_counter() - started
    return {
        "rows_per_s": count / seconds,
        "processor_us": (time.process_time() - cpu_started) / count * 1e6,
    }


def into_table(cell: Cell, has_keys: bool) -> Metrics:
    """Copy a topic into a table exactly once, including reading, writing and storing the offsets."""
    count = cell.scaled(ROWS)
    with database(has_keys) as (_, _, url), common.open_cluster(cell) as cluster:
        for topic, size in ((WARM_UP_TABLE, BATCH_ROWS), (ORDERS, count)):
            cluster.create_topic(topic)
            records = [
                (b"%d" % number if has_keys else None, json.dumps(row(number)).encode())
                for number in range(size)
            ]
            common.fill(cluster, records, topic)

        def copy(topic: str) -> None:
            with connectors.Worker(cluster) as worker:
                worker.sink(topic, connectors.sql(url), topic, max_poll_records=BATCH_ROWS)
                worker.run(stop_at_end=True)

        copy(WARM_UP_TABLE)
        return measure(count, partial(copy, ORDERS))


def by_sqlalchemy(cell: Cell, has_keys: bool) -> Metrics:
    """Insert prebuilt dicts with SQLAlchemy's `insert`, using one transaction per batch."""
    count = cell.scaled(ROWS)
    with database(has_keys) as (sa, _, url):
        engine = sa.create_engine(url.replace("postgresql:", "postgresql+psycopg:"))
        rows = [row(number) for number in range(count)]

        def write(name: str, selected_rows: list[dict[str, Any]]) -> None:
            statement = insert(sa.Table(name, sa.MetaData(), autoload_with=engine))
            if has_keys:
                new = {column: statement.excluded[column] for column in ("who", "amount")}
                statement = statement.on_conflict_do_update(index_elements=["id"], set_=new)
            for start in range(0, len(selected_rows), BATCH_ROWS):
                with engine.begin() as connection:
                    connection.execute(statement, selected_rows[start : start + BATCH_ROWS])

        write(WARM_UP_TABLE, rows[:BATCH_ROWS])
        return measure(count, partial(write, ORDERS, rows))


def capture_changes(cell: Cell) -> Metrics:
    """Capture one transaction that inserts all rows from the change log into a topic."""
    count = cell.scaled(ROWS)
    with database(has_keys=True) as (_, connection, url), common.open_cluster(cell) as cluster:

        def copy() -> None:
            with connectors.Worker(cluster) as worker:
                worker.source(ORDERS, connectors.postgres(url, ORDERS), to=ORDERS)
                worker.run(stop_at_end=True)

        copy()
        connection.execute(
            f"INSERT INTO orders SELECT i, 'customer', i / 8.0 FROM generate_series(1, {count}) i"
        )
        return measure(count, copy)


STREAMLOG, SQLALCHEMY = "topic to table", "SQLAlchemy"
BENCHES = [
    Bench(
        name,
        "connectors",
        [
            Contestant(STREAMLOG, partial(into_table, has_keys=has_keys), stores.POSTGRESQL),
            Contestant(SQLALCHEMY, partial(by_sqlalchemy, has_keys=has_keys), stores.POSTGRESQL),
        ],
        [Goal("rows_per_s", STREAMLOG, at_least=goal, of=SQLALCHEMY)],
    )
    for name, has_keys, goal in (
        ("new rows into PostgreSQL", False, 5),
        ("rows by key into PostgreSQL", True, 2),
    )
] + [Bench("PostgreSQL's change log", "connectors", [Contestant("into a topic", capture_changes)])]
