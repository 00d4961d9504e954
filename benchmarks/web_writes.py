"""A web application's writes: several processes store one durable record at a time, compared with SQLite.

    idle owner, busy owner    one process writes every few milliseconds, while the first opener sleeps or computes
    one, four processes       each writes in a loop, on this machine's disk or with 1 ms added to every sync

The processes are those of `benchmarks.sharing`. The slow disk needs Linux and a C compiler.
"""

import shutil
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks import stores
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics, UnavailableError
lazy from benchmarks import sharing

PAUSE_SECONDS = 0.003
ROUND_SECONDS = 0.2


def compile_slow_disk(directory: Path) -> None:
    if sys.platform != "linux" or not shutil.which("cc"):
        raise UnavailableError("the slow disk needs Linux and a C compiler")
    source = Path(__file__).with_name("slow_disk.c")
    subprocess.run(["cc", "-shared", "-fPIC", source, "-o", directory / "slow_disk.so"], check=True)


@contextmanager
def _writers(cell: Cell, route: str) -> Iterator[Any]:
    environment = {}
    if cell.params.get("is_slow"):
        environment["LD_PRELOAD"] = str(cell.shared("slow-disk", compile_slow_disk) / "slow_disk.so")
    with sharing.Run(cell.directory, environment) as run:
        writers = sharing.Writers(run, route, cell.sync, "single", cell.params.get("processes", 1))
        # Warm up until the journal and SQLite's WAL have stopped growing.
        writers.write_for(ROUND_SECONDS * cell.scaled(10))
        yield writers


def throughput(cell: Cell, route: str) -> Metrics:
    """Write in a loop in every process."""
    with _writers(cell, route) as writers:
        found = writers.write_for(ROUND_SECONDS * cell.scaled(15, 3))
    metrics = {"records_per_s": found["rate"], "cpu_us": found["cpu_us"]}
    return metrics | ({"records_per_sync": 1 / found["commits"]} if found["commits"] else {})


def latency(cell: Cell, route: str) -> Metrics:
    """Time spaced writes. A busy owner's speed is compared in alternating rounds with and without them."""
    threads = cell.params["threads"]
    waits, speeds = [], []
    with _writers(cell, route) as writers:
        for _ in range(cell.scaled(15, 3)):
            undisturbed = writers.compute_for(ROUND_SECONDS, threads)
            found = writers.write_for(ROUND_SECONDS, PAUSE_SECONDS, threads)
            waits += found["waits"]
            if threads:
                speeds.append(found["loops"] / undisturbed)
    waits.sort()
    metrics = {"p50_ms": statistics.median(waits) * 1e3, "p99_ms": waits[len(waits) * 99 // 100] * 1e3}
    return metrics | ({"owner_speed_percent": statistics.median(speeds) * 100} if threads else {})


def _bench(name: str, run: Callable[..., Metrics], *goals: Goal, sync: stores.Sync, **params: Any) -> Bench:
    contestants = [
        Contestant("streamlog", partial(run, route="guest")),
        Contestant("SQLite", partial(run, route="sqlite"), stores.SQLITE),
    ]
    return Bench(f"web writes, {name}", "web", contestants, goals, params, sync=sync)


_times_sqlite = partial(Goal, "records_per_s", "streamlog", of="SQLite")
BENCHES = [
    _bench("idle owner", latency, sync="full", threads=0),
    _bench(
        "busy owner",
        latency,
        Goal("p50_ms", "streamlog", at_most=2),
        Goal("owner_speed_percent", "streamlog", at_least=95),
        sync="full",
        threads=1,
    ),
    _bench("one process", throughput, sync="full"),
    _bench("four processes", throughput, _times_sqlite(at_least=1.2), sync="full", processes=4),
    _bench("slow disk, one process", throughput, sync="full", is_slow=True),
    _bench(
        "slow disk, four processes",
        throughput,
        _times_sqlite(at_least=3),
        sync="full",
        processes=4,
        is_slow=True,
    ),
]
