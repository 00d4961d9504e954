"""Compare event stores with the `eventsourcing` package on SQLite: `python -m benchmarks.event_store`.

    load           the median time to load an account with ten events and sum them
    load_bulk      the same for an account that was written in bulk, whose events share their batches with others
    read_append    the rate at which one thread loads an account and appends an event if it is unchanged

Both sync every commit: streamlog has sync="full", and SQLite has its write-ahead log with synchronous=FULL.
`eventsourcing` is measured through its aggregates, as applications use it, and through its recorder alone with
the same JSON as streamlog. The goals refer to the first: loading is as fast and does not slow down with the size,
and read_append reaches 0.8 of its rate.

Each store grows from one size to the next. Its events are written without syncs and mostly in bulk, ten for each
account and spread over the new part of the log. The contestants take turns, so use an idle machine.
"""

import argparse
import random
import statistics
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final
from uuid import UUID

import msgspec
from eventsourcing.application import Application
from eventsourcing.domain import Aggregate, event
from eventsourcing.persistence import StoredEvent

import streamlog

SYNC: Final = "full"
FILLING_SYNC: Final = "off"
"""The sync modes, which have the same names in SQLite."""
EVENTS: Final = 10
SINGLE_ACCOUNTS: Final = 500
"""The accounts per size whose events are appended one at a time."""
ROUNDS: Final = 5
OPERATIONS: Final = {"load": 500, "load_bulk": 500, "read_append": 400}
"""The operations per round."""


class Streamlog:
    name = "streamlog"

    def __init__(self, folder: Path) -> None:
        self.path = folder / "streamlog"

    def open(self, sync: str) -> None:
        self.cluster = streamlog.open(self.path, sync=sync)
        self.store = self.cluster.event_store("accounts", key="str", value="json", partitions=4)

    def close(self) -> None:
        self.cluster.close()

    def fill(self, singles: range, bulk: range, number: int) -> None:
        for account in singles:
            self.store.append(f"account-{account}", [{"cents": cents(account, number)}])
        with self.cluster.producer(key_serializer="str", value_serializer="json") as producer:
            events = [(f"account-{account}", {"cents": cents(account, number)}) for account in bulk]
            producer.send_many("accounts", events)

    def load(self, account: int) -> int:
        return sum(record.value["cents"] for record in self.store.read(f"account-{account}"))

    def read_append(self, account: int) -> None:
        key = f"account-{account}"
        history = self.store.read(key)
        if sum(record.value["cents"] for record in history) >= 1:
            self.store.append(key, [{"cents": -1}], expected=history.version)


class Account(Aggregate):
    def __init__(self, id: UUID, cents: int) -> None:
        self._id, self.balance = id, cents

    @event("Changed")
    def change(self, cents: int) -> None:
        self.balance += cents


class Aggregates:
    name = "eventsourcing"

    def __init__(self, folder: Path) -> None:
        self.path = folder / f"{type(self).__name__}.sqlite"

    def open(self, sync: str) -> None:
        settings = {"PERSISTENCE_MODULE": "eventsourcing.sqlite", "SQLITE_DBNAME": str(self.path)}
        self.application: Any = Application(env=settings)
        self.recorder = self.application.recorder
        with self.recorder.datastore.get_connection(commit=True) as connection, connection.cursor() as cursor:
            cursor.execute(f"PRAGMA synchronous={sync}")

    def close(self) -> None:
        self.application.close()

    def fill(self, singles: range, bulk: range, number: int) -> None:
        sample = Account(UUID(int=0), cents=123456789)
        sample.change(123456789)
        stored = self.application.mapper.to_stored_event(sample.collect_events()[min(number, 1)])
        self.insert((*singles, *bulk), number, stored.topic, stored.state)

    def insert(self, accounts: Sequence[int], number: int, topic: str, sample: bytes) -> None:
        """Store copies of a sample event, which is much faster than going through aggregates."""
        self.recorder.insert_events(
            [
                StoredEvent(
                    UUID(int=account),
                    number + 1,
                    topic,
                    sample.replace(b"123456789", b"%d" % cents(account, number)),
                )
                for account in accounts
            ]
        )

    def load(self, account: int) -> int:
        balance: int = self.application.repository.get(UUID(int=account)).balance
        return balance

    def read_append(self, account: int) -> None:
        aggregate = self.application.repository.get(UUID(int=account))
        if aggregate.balance >= 1:
            aggregate.change(-1)
            self.application.save(aggregate)


class Recorder(Aggregates):
    name = "its recorder alone"

    def fill(self, singles: range, bulk: range, number: int) -> None:
        self.insert((*singles, *bulk), number, "event", b'{"cents":123456789}')

    def load(self, account: int) -> int:
        events = self.recorder.select_events(UUID(int=account))
        return sum(msgspec.json.decode(stored.state)["cents"] for stored in events)

    def read_append(self, account: int) -> None:
        identifier = UUID(int=account)
        events = self.recorder.select_events(identifier)
        if sum(msgspec.json.decode(stored.state)["cents"] for stored in events) >= 1:
            state = msgspec.json.encode({"cents": -1})
            self.recorder.insert_events([StoredEvent(identifier, len(events) + 1, "event", state)])


def cents(account: int, number: int) -> int:
    return 1000 + account % 997 + number


def timed(call: Callable[[int], object], accounts: Sequence[int], clock: Callable[[], float]) -> list[float]:
    seconds = []
    for account in accounts:
        begun = clock()
        call(account)
        seconds.append(clock() - begun)
    return seconds


def measure(
    contestants: Sequence[Any], accounts: range, clock: Callable[[], float]
) -> dict[str, list[float]]:
    """Add the accounts to each store, reopen it, and return each metric's value for each contestant."""
    singles, bulk = accounts[:SINGLE_ACCOUNTS], accounts[SINGLE_ACCOUNTS:]
    for contestant in contestants:
        contestant.open(FILLING_SYNC)
        for number in range(EVENTS):
            contestant.fill(singles, bulk, number)
        contestant.close()
        contestant.open(SYNC)
    rng, results = random.Random(1), {}
    for metric, count in OPERATIONS.items():
        seconds: list[list[float]] = [[] for _ in contestants]
        for _ in range(ROUNDS):
            chosen = rng.choices({"load": singles, "load_bulk": bulk}.get(metric, accounts), k=count)
            for contestant, own in zip(contestants, seconds, strict=True):
                own += timed(getattr(contestant, metric.removesuffix("_bulk")), chosen, clock)
        results[metric] = [
            len(own) / sum(own) if metric == "read_append" else statistics.median(own) * 1e6
            for own in seconds
        ]
    balances = [[contestant.load(account) for account in chosen] for contestant in contestants]
    assert all(own == balances[0] for own in balances), "the stores disagree"
    for contestant in contestants:
        contestant.close()
    return results


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--events", type=int, nargs="+", default=[100_000, 1_000_000], help="at least 10,000")
    parser.add_argument("--dir", default=".", help="a folder on the disk to measure")
    parser.add_argument(
        "--cpu", action="store_true", help="measure this thread's CPU time, on a busy machine"
    )
    options = parser.parse_args(arguments)
    with TemporaryDirectory(dir=options.dir) as folder:
        contestants = [kind(Path(folder).absolute()) for kind in (Streamlog, Aggregates, Recorder)]
        print("| Events | Measure |", " | ".join(contestant.name for contestant in contestants), "|")
        print("|--:|---|--:|--:|--:|")
        first = 1
        for events in sorted(options.events):
            accounts = range(first, events // EVENTS + 1)
            results = measure(contestants, accounts, time.thread_time if options.cpu else time.perf_counter)
            for metric, values in results.items():
                unit = "per second" if metric == "read_append" else "µs"
                row = " | ".join(f"{value:,.0f}" for value in values)
                print(f"| {events:,} | {metric}, {unit} | {row} |", flush=True)
            first = accounts.stop


if __name__ == "__main__":
    main()
