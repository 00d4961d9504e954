"""A web service's requests, compared with SQLite: four processes with eight threads each.

A request writes an order, updates one of 1,000 customers' totals and enqueues a job. It does so in three commits, or
in one. Each SQLite thread has its own connection and waits for the lock with `busy_timeout`. The totals are checked.
"""

import json
import random
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from typing import Any, Final, Protocol

from benchmarks import baselines, common, stores
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics
from benchmarks.processes import TIMEOUT_SECONDS, seconds_in_processes

PROCESSES: Final = 4
THREADS: Final = 8
CUSTOMERS: Final = 1_000
ORDER: Final = {"item": "tea", "cents": 450, "note": "x" * 60}
JOB: Final = {"template": "receipt"}

type Request = Callable[[str], object]
"""Handles one request of a customer."""


class Service(Protocol):
    """One process of the service."""

    def handler(self) -> Request:
        """Return the request handler of one thread."""

    def total_cents(self) -> int: ...

    def close(self) -> None: ...


class Streamlog:
    def __init__(self, cell: Cell) -> None:
        self.cluster = common.library().open(cell.directory / "streamlog", shared=True, sync=cell.sync)
        declare = partial(self.cluster.declare_topic, key=str, partitions=4)
        self.orders, self.jobs = declare("orders", value="json"), declare("jobs", value="json")
        self.totals = declare("totals", value=int, table=True)
        self.is_atomic = cell.params["is_atomic"]

    def handler(self) -> Request:
        return self._in_one_commit if self.is_atomic else self._in_three_commits

    def _in_three_commits(self, customer: str) -> None:
        self.orders.write(ORDER, key=customer)
        self.totals.update(customer, lambda cents: cents + ORDER["cents"], default=0)
        self.jobs.write(JOB, key=customer)

    def _in_one_commit(self, customer: str) -> None:
        def store(transaction: Any) -> None:
            cents = transaction.get(self.totals, customer, default=0)
            transaction.write(self.orders, ORDER, key=customer)
            transaction.write(self.totals, cents + ORDER["cents"], key=customer)
            transaction.write(self.jobs, JOB, key=customer)

        self.cluster.transact(store)

    def total_cents(self) -> int:
        return sum(cents for _, cents in self.totals.items())

    def close(self) -> None:
        self.cluster.close()


class Sqlite:
    def __init__(self, cell: Cell) -> None:
        self.cell, self.connections = cell, ExitStack()
        self._connect().executescript(
            "CREATE TABLE IF NOT EXISTS totals (customer TEXT PRIMARY KEY, cents INTEGER);"
            "CREATE TABLE IF NOT EXISTS jobs (id INTEGER PRIMARY KEY, customer TEXT, value TEXT)"
        )

    def _connect(self) -> Any:
        connection = baselines.open_sqlite(self.cell.directory, self.cell.sync)
        connection.execute(f"PRAGMA busy_timeout={TIMEOUT_SECONDS * 1000}")
        return self.connections.enter_context(closing(connection))

    def handler(self) -> Request:
        execute, is_atomic = self._connect().execute, self.cell.params["is_atomic"]

        def handle(customer: str) -> None:
            if is_atomic:
                execute("BEGIN IMMEDIATE")
            execute(baselines.SQLITE_INSERT, (customer, json.dumps(ORDER)))
            execute(
                "INSERT INTO totals VALUES (?, ?) ON CONFLICT DO UPDATE SET cents = cents + excluded.cents",
                (customer, ORDER["cents"]),
            )
            execute("INSERT INTO jobs (customer, value) VALUES (?, ?)", (customer, json.dumps(JOB)))
            if is_atomic:
                execute("COMMIT")

        return handle

    def total_cents(self) -> int:
        return self._connect().execute("SELECT SUM(cents) FROM totals").fetchone()[0]

    def close(self) -> None:
        self.connections.close()


def serve(handle: Request, count: int, seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(count):
        handle(f"customer {rng.randrange(CUSTOMERS)}")


@contextmanager
def process(
    kind: Callable[[Cell], Service], cell: Cell, count: int, number: int
) -> Iterator[Callable[[], object]]:
    with closing(kind(cell)) as service, ThreadPoolExecutor(THREADS) as threads:
        handlers = [service.handler() for _ in range(THREADS)]
        serve(handlers[0], 1, number)
        seeds = range(number * THREADS, (number + 1) * THREADS)
        yield lambda: list(threads.map(serve, handlers, [count] * THREADS, seeds))


def measure(kind: Callable[[Cell], Service], cell: Cell) -> Metrics:
    count, warm_up = cell.scaled(cell.params["requests"]), cell.scaled(CUSTOMERS)
    with closing(kind(cell)) as service:
        serve(service.handler(), warm_up, -1)
    seconds = seconds_in_processes(PROCESSES, partial(process, kind, cell, count))
    requests = PROCESSES * THREADS * count
    with closing(kind(cell)) as service:
        if service.total_cents() != (warm_up + PROCESSES + requests) * ORDER["cents"]:
            raise RuntimeError("an update was lost or repeated")
    return {"requests_per_s": requests / seconds}


BENCHES = [
    Bench(
        f"web service, {name}",
        "web",
        [
            Contestant("streamlog", partial(measure, Streamlog)),
            Contestant("SQLite", partial(measure, Sqlite), stores.SQLITE),
        ],
        [Goal("requests_per_s", "streamlog", at_least=2, of="SQLite")],
        {"is_atomic": is_atomic, "requests": 300},
        sync="full",
    )
    for name, is_atomic in (("three commits", False), ("one commit", True))
]
