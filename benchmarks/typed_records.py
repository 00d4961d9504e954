"""Compare a declared topic of objects with SQLite and DuckDB: `python -m benchmarks.typed_records`.

    send       objects through a producer; SQLite stores their JSON, and commits every 1,000 rows
    read       `Topic.read()`; SQLite's rows are decoded into the same class
    group      `group.run` with a handler that keeps one field; SQLite's loop commits its position every 1,000 rows
    sum        SUM of a decimal and MAX of a time for each item; DuckDB reads the same JSON from a file
    arrow      `to_arrow()`; DuckDB reads that file into Arrow
    write      `Topic.write`, one record at a time; SQLite commits each row
    guest      the same in a process that does not own the directory

The directory is shared, the topic has four partitions, and both sides sync every commit. DuckDB has one thread.
SQLite's JSON is converted by msgspec for the dataclass, and by pydantic for the model. The two sides alternate, and
their results are compared. A figure is the median of the repeats.

`--baseline` runs this file with another version of streamlog, so it imports none of the other benchmarks.
"""

import argparse
import gc
import json
import multiprocessing
import sqlite3
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any, Final

import duckdb
import msgspec
import pydantic

import streamlog

SYNC: Final = "full"
"""The durability of both sides. SQLite has the same name for it."""

GOALS: Final = {"send": 1.1, "read": 1.1, "group": 1.0, "sum": 0.3, "arrow": 0.35}
"""The speed of each step relative to its peer, with the dataclass."""
STEPS: Final = [*GOALS, "write", "guest"]
START: Final = datetime(2026, 1, 1, tzinfo=UTC)
COMMIT_ROWS: Final = 1_000
WRITES_MAX: Final = 1_000
WARM_UP_ROWS: Final = 20
QUERY: Final = "SELECT item, SUM(total), MAX({}) FROM {} GROUP BY item ORDER BY 1"
COLUMNS: Final = {"id": "BIGINT", "item": "VARCHAR", "total": "DECIMAL(18, 2)", "at": "TIMESTAMP"}
Clock = Callable[[], float]
Rates = tuple[float, float]
"""The records per second of streamlog and of its peer."""


@dataclass
class Order:
    id: int
    item: str
    total: Decimal
    at: datetime


class OrderModel(pydantic.BaseModel):
    id: int
    item: str
    total: Decimal
    at: datetime


CLASSES: Final = {"dataclass": Order, "pydantic": OrderModel}


def orders_of(cls: type, rows: int) -> list[Any]:
    return [
        cls(id=id, item=f"item {id % 50}", total=Decimal(id % 9999) / 100, at=START + timedelta(seconds=id))
        for id in range(rows)
    ]


class Log:
    """The steps in streamlog."""

    def __init__(self, folder: Path, values: list[Any]) -> None:
        self.values, self.cluster = values, streamlog.open(folder / "streamlog", shared=True, sync=SYNC)
        self.orders = self.cluster.declare_topic("orders", key=str, value=type(values[0]), partitions=4)

    def send(self) -> None:
        with self.cluster.producer() as producer:
            for value in self.values:
                producer.send(self.orders, value, key=value.item)

    def read(self) -> int:
        return sum(record.value.id for record in self.orders.read())

    def group(self) -> int:
        ids: list[int] = []
        group = self.cluster.consumer_group("billing", [self.orders])
        group.run(lambda record: ids.append(record.value.id), stop_at_end=True)
        return sum(ids)

    def sum(self) -> list[Any]:
        return list(map(tuple, self.cluster.sql(QUERY.format("at", "orders"))))

    def arrow(self) -> int:
        return self.orders.to_arrow().num_rows

    def write(self) -> None:
        for value in self.values[:WRITES_MAX]:
            self.orders.write(value, key=value.item)

    def close(self) -> None:
        self.cluster.close()


class Peer:
    """The same steps in SQLite and DuckDB."""

    def __init__(self, folder: Path, values: list[Any]) -> None:
        self.values, self.file = values, folder / f"{len(values)}.jsonl"
        self.encode, self.decode = msgspec.json.encode, msgspec.json.Decoder(Order).decode
        if isinstance(values[0], OrderModel):
            self.encode, self.decode = OrderModel.model_dump_json, OrderModel.model_validate_json
        self.source = f"read_json($${self.file}$$, columns={COLUMNS})"
        self.file.write_bytes(msgspec.json.Encoder(enc_hook=dict).encode_lines(values))
        self.duck, self.database = (
            duckdb.connect(config={"threads": 1}),
            sqlite3.connect(folder / "orders.db"),
        )
        self.database.executescript(
            f"PRAGMA journal_mode=WAL; PRAGMA synchronous={SYNC};"
            "CREATE TABLE IF NOT EXISTS orders(key, value); CREATE TABLE IF NOT EXISTS positions(position)"
        )

    def send(self) -> None:
        encode = self.encode
        for start in range(0, len(self.values), COMMIT_ROWS):
            rows = [(value.item, encode(value)) for value in self.values[start : start + COMMIT_ROWS]]
            with self.database:
                self.database.executemany("INSERT INTO orders VALUES (?, ?)", rows)

    def read(self) -> int:
        decode = self.decode
        return sum(decode(value).id for _, value in self.database.execute("SELECT * FROM orders"))

    def group(self) -> int:
        ids, position, decode = [], 0, self.decode
        query = f"SELECT rowid, key, value FROM orders WHERE rowid > ? LIMIT {COMMIT_ROWS}"

        def handle(key: str, value: Any) -> None:
            ids.append(value.id)

        while rows := self.database.execute(query, [position]).fetchall():
            for _, key, value in rows:
                handle(key, decode(value))
            position = rows[-1][0]
            with self.database:
                self.database.execute("INSERT INTO positions VALUES (?)", [position])
        return sum(ids)

    def sum(self) -> list[Any]:
        rows = self.duck.sql(QUERY.format('"at"', self.source)).fetchall()
        return [(*others, at.replace(tzinfo=UTC)) for *others, at in rows]

    def arrow(self) -> int:
        return self.duck.sql(f"FROM {self.source}").to_arrow_table().num_rows

    def write(self) -> None:
        for value in self.values[:WRITES_MAX]:
            with self.database:
                self.database.execute("INSERT INTO orders VALUES (?, ?)", (value.item, self.encode(value)))

    def close(self) -> None:
        self.database.close()
        self.duck.close()


def timed(call: Callable[[], Any], clock: Clock) -> tuple[float, Any]:
    gc.collect()  # otherwise a step may pay for the objects of an earlier one
    began, result = clock(), call()
    return clock() - began, result


def compare(step: str, log: Log, peer: Peer, clock: Clock) -> Rates:
    rows = min(len(log.values), WRITES_MAX) if step == "write" else len(log.values)
    (seconds, result), (peer_seconds, expected) = (timed(getattr(side, step), clock) for side in (log, peer))
    assert result == expected, f"{step} gives a different result"
    return rows / seconds, rows / peer_seconds


def write_as_guest(folder: Path, values: list[Any], clock: Clock) -> Rates:
    with closing(Log(folder, values)) as log, closing(Peer(folder, values)) as peer:
        log.orders.write(values[0])  # loads the modules
        return compare("write", log, peer, clock)


def measure(parent: str, clock: Clock, cls: type, rows: int, steps: set[str]) -> dict[str, Rates]:
    """Run some steps once in a new directory. `send` always runs, because the others read its records."""
    values = orders_of(cls, rows)
    with (
        TemporaryDirectory(dir=parent) as folder,
        closing(Log(Path(folder), values)) as log,
        closing(Peer(Path(folder), values)) as peer,
    ):
        rates = {step: compare(step, log, peer, clock) for step in STEPS[:-1] if step in {"send", *steps}}
        if "guest" in steps:
            with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as guest:
                rates["guest"] = guest.submit(
                    write_as_guest, Path(folder), values[:WRITES_MAX], clock
                ).result()
    return rates


def repeat(options: argparse.Namespace) -> list[tuple[str, str, Rates]]:
    """Return the rates of each class and step. A short run comes first, so that no import is measured."""
    run = partial(measure, options.dir, time.process_time if options.cpu else time.perf_counter)
    results = []
    for name in options.classes:
        run(CLASSES[name], WARM_UP_ROWS, set(options.steps) - {"guest"})
        rates = run(CLASSES[name], options.rows, set(options.steps))
        results += [(name, step, rates[step]) for step in options.steps]
    return results


def relative_speed(repeats: list[Rates]) -> str:
    ratios = [log / peer for log, peer in repeats]
    return f"{median(ratios):.2f} ({min(ratios):.2f} - {max(ratios):.2f})" if ratios else ""


def main(arguments: Sequence[str]) -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rows", type=int, default=200_000)
    parser.add_argument("--repeats", type=int, default=5)
    parser.add_argument("--steps", nargs="+", choices=STEPS, default=STEPS)
    parser.add_argument("--classes", nargs="+", choices=list(CLASSES), default=list(CLASSES))
    parser.add_argument("--dir", default=".", help="a folder on the disk to measure")
    parser.add_argument(
        "--cpu", action="store_true", help="measure the calling process's CPU time, on a busy machine"
    )
    parser.add_argument(
        "--baseline", metavar="PYTHON", help="an interpreter with another version of streamlog"
    )
    parser.add_argument("--once", action="store_true", help="print the rates of one repeat as JSON")
    options = parser.parse_args(arguments)
    if options.once:
        print(json.dumps(repeat(options)))
        return
    current, baseline = defaultdict(list), defaultdict(list)
    versions = [(current, [sys.executable, "-m", __spec__.name] if __spec__ else [sys.executable, __file__])]
    if options.baseline:  # -I keeps this checkout off its import path
        versions.append((baseline, [options.baseline, "-I", __file__]))
    for results, command in versions * options.repeats:
        for name, step, rates in json.loads(subprocess.check_output([*command, *arguments, "--once"])):
            results[name, step].append(rates)
    print("| Class | Step | Records/s | Peer | Relative speed | Relative speed, baseline | Goal |")
    print("|---|---|--:|--:|--:|--:|--:|")
    for (name, step), repeats in current.items():
        log, peer = map(median, zip(*repeats, strict=True))
        ratios = f"{relative_speed(repeats)} | {relative_speed(baseline[name, step])}"
        goal = GOALS.get(step, "") if name == "dataclass" else ""
        print(f"| {name} | {step} | {log:,.0f} | {peer:,.0f} | {ratios} | {goal} |")


if __name__ == "__main__":
    main(sys.argv[1:])
