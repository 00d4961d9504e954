"""Streams and queues of JSON values, compared with honker, which keeps them in a SQLite file.

    single_writes    one record in each commit
    batch_writes     1,000 records in each commit
    consumed         a consumer that stores its position handles those records
    single_jobs      a worker acknowledges each job before it takes the next
    batch_jobs       it takes and acknowledges 500 at a time
    four_writers     four processes write single records

streamlog's directory is shared. Both sides first write 2,000 single records, so that their journals stop growing.
"""

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import Any, Final, Protocol

from benchmarks import baselines, common, stores
from benchmarks.harness import Cell, Contestant, Goal, Metrics, in_modes
from benchmarks.processes import seconds_in_processes

VALUE: Final = {"item": "tea", "cents": 450, "note": "x" * 60}
WARM_UP_WRITES: Final = 2_000
BATCH_RECORDS: Final = 1_000
BATCH_JOBS: Final = 500
WRITERS: Final = 4
PATHS: Final = ("single_writes", "batch_writes", "consumed", "single_jobs", "batch_jobs", "four_writers")


class Store(Protocol):
    """One process's connection to a stream and a queue."""

    def write(self) -> None: ...

    def write_batch(self) -> None: ...

    def consume(self, count: int) -> int:
        """Handle the stream's `count` records, and return how many were handled."""

    def enqueue(self, count: int) -> None: ...

    def drain(self, batch: int) -> int:
        """Handle all jobs, and return their number."""

    def close(self) -> None: ...


class Streamlog:
    def __init__(self, cell: Cell) -> None:
        self.cluster = common.library().open(cell.directory / "streamlog", shared=True, sync=cell.sync)
        self.events = self.cluster.declare_topic("events", value="json")
        self.jobs = self.cluster.declare_topic("jobs", value="json")
        self.producer = self.cluster.producer()

    def write(self) -> None:
        self.events.write(VALUE)

    def write_batch(self) -> None:
        self._send(self.events, BATCH_RECORDS)

    def enqueue(self, count: int) -> None:
        self._send(self.jobs, count)

    def _send(self, topic: Any, count: int) -> None:
        for _ in range(count):
            self.producer.send(topic, VALUE)
        self.producer.flush()

    def consume(self, count: int) -> int:
        return self._handle_all(self.cluster.consumer_group("readers", [self.events]))

    def drain(self, batch: int) -> int:
        return self._handle_all(self.cluster.share_group("workers", [self.jobs], max_poll_records=batch))

    def _handle_all(self, group: Any) -> int:
        values: list[object] = []
        group.run(lambda record: values.append(record.value), stop_at_end=True)
        return len(values)

    def close(self) -> None:
        self.cluster.close()


class Honker:
    def __init__(self, cell: Cell) -> None:
        self.database = baselines._module("honker", "honker").open(str(cell.directory / "honker.db"))
        # Only a transaction reaches the writing connection, and SQLite does not change this setting inside one.
        with self.database.transaction() as transaction:
            transaction.execute("COMMIT")
            transaction.execute(f"PRAGMA synchronous={stores.SQLITE_SYNCHRONOUS[cell.sync]}")
            transaction.execute("BEGIN IMMEDIATE")
        self.events, self.jobs = self.database.stream("events"), self.database.queue("jobs")

    def write(self) -> None:
        self.events.publish(VALUE)

    def write_batch(self) -> None:
        with self.database.transaction() as transaction:
            for _ in range(BATCH_RECORDS):
                self.events.publish(VALUE, tx=transaction)

    def enqueue(self, count: int) -> None:
        with self.database.transaction() as transaction:
            for _ in range(count):
                self.jobs.enqueue(VALUE, tx=transaction)

    def consume(self, count: int) -> int:
        async def handle_all() -> int:
            values = []
            async for event in self.events.subscribe(consumer="readers"):
                values.append(event.payload)
                if len(values) == count:  # a subscription has no end
                    break
            return len(values)

        return asyncio.run(handle_all())

    def drain(self, batch: int) -> int:
        values = []
        while jobs := self.jobs.claim_batch("worker", batch):
            values += [job.payload for job in jobs]
            self.jobs.ack_batch([job.id for job in jobs], "worker")
        return len(values)

    def close(self) -> None:
        self.database.close()


def repeat(action: Callable[[], None], times: int, records: int = 1) -> int:
    for _ in range(times):
        action()
    return times * records


def rate(count: int, work: Callable[[], int]) -> float:
    started = time.perf_counter()
    handled = work()
    seconds = time.perf_counter() - started
    if handled != count:
        raise RuntimeError(f"{handled} records were handled instead of {count}")
    return count / seconds


@contextmanager
def writer(kind: Callable[[Cell], Store], cell: Cell, count: int, number: int) -> Iterator[Callable[[], int]]:
    with closing(kind(cell)) as store:
        store.write()
        yield partial(repeat, store.write, count)


def measure(kind: Callable[[Cell], Store], cell: Cell) -> Metrics:
    singles, batches = cell.scaled(cell.params["singles"]), cell.scaled(cell.params["batches"])
    records = batches * BATCH_RECORDS
    with closing(kind(cell)) as store:
        total = repeat(store.write, cell.scaled(WARM_UP_WRITES)) + singles + records
        rates = [
            rate(singles, partial(repeat, store.write, singles)),
            rate(records, partial(repeat, store.write_batch, batches, BATCH_RECORDS)),
            rate(total, partial(store.consume, total)),
        ]
        for count, batch in ((singles, 1), (records, BATCH_JOBS)):
            store.enqueue(count)
            rates.append(rate(count, partial(store.drain, batch)))
    rates.append(WRITERS * singles / seconds_in_processes(WRITERS, partial(writer, kind, cell, singles)))
    return {f"{path}_per_s": found for path, found in zip(PATHS, rates, strict=True)}


GOALS = [Goal(f"{path}_per_s", "streamlog", at_least=2, of="honker") for path in PATHS]
BENCHES = in_modes(
    "streams and queues of JSON",
    "honker",
    [
        Contestant("streamlog", partial(measure, Streamlog)),
        Contestant("honker", partial(measure, Honker), stores.SQLITE),
    ],
    {"full": GOALS, "normal": GOALS},
    ("full", "normal"),
    params={"singles": 2_000, "batches": 50},
)
