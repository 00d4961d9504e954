"""Compare the requests of an asyncio service with aiosqlite: `python -m benchmarks.async_requests`.

    write      `await table.write(...)`; SQLite replaces a row, and commits it
    send       an awaited `send` of a producer with `linger_ms=0`; the same in SQLite
    get        `await table.get(...)`; SQLite selects a row by its primary key, and msgspec decodes it

The process owns a shared directory, the table has four partitions, and both sides sync every commit. The two sides
alternate, and each lookup is checked. A figure is the median of the repeats.

`--baseline` runs this file with another version of streamlog, so it imports none of the other benchmarks.
"""

import argparse
import asyncio
import json
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any, Final

import aiosqlite
import msgspec

import streamlog.aio

GOALS: Final = {("write", 1): 0.7, ("write", 64): 2, ("get", 1): 2, ("get", 64): 2}
"""The speed relative to aiosqlite, by call and number of tasks."""
TASKS: Final = (1, 64)
WARM_UP_CALLS: Final = 128
START: Final = datetime(2026, 1, 1, tzinfo=UTC)
SYNC: Final = "full"
SCHEMA: Final = f"""
    pragma journal_mode=wal;
    pragma synchronous={SYNC};
    create table orders(key integer primary key, value, changed);
    -- Syncing is slower while the WAL grows.
    create table filler as select zeroblob(8000000)"""
Request = Callable[[int], Awaitable[Any]]
Rates = list[float]
"""The calls per second of streamlog and of aiosqlite."""


@dataclass
class Order:
    id: int
    item: str
    total: Decimal
    at: datetime


async def rate(request: Request, calls: int, tasks: int) -> float:
    """Return the calls per second after a warm-up."""

    async def serve(numbers: range) -> None:
        for number in numbers:
            await request(number)

    async def run(count: int) -> None:
        await asyncio.gather(*(serve(range(first, count, tasks)) for first in range(tasks)))

    await run(min(calls, WARM_UP_CALLS))
    began = time.perf_counter()
    await run(calls)
    return calls / (time.perf_counter() - began)


async def repeat(folder: str, calls: int) -> list[tuple[str, int, Rates]]:
    orders = [
        Order(number, f"item {number % 50}", Decimal(number) / 100, START + timedelta(seconds=number))
        for number in range(calls)
    ]
    decode = msgspec.json.Decoder(Order).decode

    async def get(number: int) -> None:
        assert await table.get(number) == orders[number]

    async def select(number: int) -> None:
        [row] = await database.execute_fetchall("select value from orders where key = ?", [number])
        assert decode(row[0]) == orders[number]

    def replace(number: int) -> Awaitable[Any]:
        row = number, msgspec.json.encode(orders[number]), time.time()
        return database.execute("replace into orders values (?, ?, ?)", row)

    async with (
        streamlog.aio.open(f"{folder}/streamlog", shared=True, sync=SYNC) as cluster,
        cluster.producer(linger_ms=0) as producer,
        aiosqlite.connect(f"{folder}/sqlite.db", isolation_level=None) as database,
    ):
        table = await cluster.declare_topic("orders", key=int, value=Order, table=True, partitions=4)
        await database.executescript(SCHEMA)
        requests: dict[str, tuple[Request, Request]] = {
            "write": (lambda number: table.write(orders[number], key=number), replace),
            "send": (lambda number: producer.send(table, orders[number], key=number), replace),
            "get": (get, select),
        }
        results = []
        for name, sides in requests.items():
            for tasks in TASKS:
                results.append((name, tasks, [await rate(side, calls, tasks) for side in sides]))
        return results


def relative_speed(repeats: list[Rates]) -> str:
    ratios = [log / peer for log, peer in repeats]
    return f"{median(ratios):.2f} ({min(ratios):.2f} - {max(ratios):.2f})" if ratios else ""


def main(arguments: Sequence[str]) -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--calls", type=int, default=1_600)
    parser.add_argument("--repeats", type=int, default=5)
    parser.add_argument("--dir", default=".", help="a folder on the disk to measure")
    parser.add_argument(
        "--baseline", metavar="PYTHON", help="an interpreter with another version of streamlog"
    )
    parser.add_argument("--once", action="store_true", help="print the rates of one repeat as JSON")
    options = parser.parse_args(arguments)
    if options.once:
        with TemporaryDirectory(dir=options.dir) as folder:
            print(json.dumps(asyncio.run(repeat(folder, options.calls))))
        return
    current = defaultdict(list)
    baseline = defaultdict(list)
    versions = [(current, [sys.executable, "-m", __spec__.name] if __spec__ else [sys.executable, __file__])]
    if options.baseline:  # -I keeps this checkout off its import path
        versions.append((baseline, [options.baseline, "-I", __file__]))
    for results, command in versions * options.repeats:
        for name, tasks, rates in json.loads(subprocess.check_output([*command, *arguments, "--once"])):
            results[name, tasks].append(rates)
    print("| Call | Tasks | Calls/s | aiosqlite | Relative speed | Relative speed, baseline | Goal |")
    print("|---|--:|--:|--:|--:|--:|--:|")
    for (name, tasks), repeats in current.items():
        log, peer = map(median, zip(*repeats, strict=True))
        ratios = f"{relative_speed(repeats)} | {relative_speed(baseline[name, tasks])}"
        print(
            f"| `{name}` | {tasks} | {log:,.0f} | {peer:,.0f} | {ratios} | {GOALS.get((name, tasks), '')} |"
        )


if __name__ == "__main__":
    main(sys.argv[1:])
