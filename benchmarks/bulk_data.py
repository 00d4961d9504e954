"""A table of 300,000 rows is imported from CSV, queried and exported, compared with DuckDB and a plain script.

Each step is a whole process, so its time includes the start of Python and the imports. The script that fills
SQLite reads the CSV file, converts nothing and commits once.
"""

import csv
import os
import random
import shutil
import string
import subprocess
import sys
import time
from datetime import datetime, timedelta
from functools import partial
from importlib.util import find_spec
from pathlib import Path

from benchmarks import common, stores
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics, UnavailableError

ROWS = 300_000
STREAMLOG, DUCKDB, SCRIPT = "streamlog", "DuckDB", "csv and sqlite3"
QUERY = "SELECT carrier, COUNT(*), AVG(delay) FROM flights GROUP BY carrier"
TO_ARROW = """import streamlog
with streamlog.open("streamlog-data") as cluster:
    cluster.topic("flights").to_arrow()"""
TO_SQLITE = """import csv, sqlite3
with open("flights.csv", newline="") as file, sqlite3.connect("flights.db") as database:
    rows = csv.reader(file)
    names = next(rows)
    database.execute(f"CREATE TABLE flights ({', '.join(name + ' NUMERIC' for name in names)})")
    database.executemany(f"INSERT INTO flights VALUES ({', '.join('?' * len(names))})", rows)"""


def command(*words: str) -> list[str]:
    return ["-m", "streamlog", *words]


def duckdb(statement: str) -> list[str]:
    return ["-c", f"import duckdb; duckdb.connect('peer.duckdb').execute({statement!r}).fetchall()"]


IMPORTS = {
    STREAMLOG: command("connect", "./flights.csv", "flights", "--format", "csv"),
    DUCKDB: duckdb("CREATE TABLE flights AS FROM 'flights.csv'"),
}


def write_flights(count: int, directory: Path) -> None:
    """Write a CSV file with twelve columns and about 80 bytes per row."""
    rng = random.Random(1)
    airports = ["".join(rng.choices(string.ascii_uppercase, k=3)) for _ in range(100)]
    with (directory / "flights.csv").open("w", newline="") as file:
        writer = csv.writer(file)
        for number in range(count):
            row = {
                "id": number,
                "departed": datetime(2026, 1, 1) + timedelta(seconds=90 * number),
                "carrier": rng.choice(airports[:16])[:2],
                "flight": rng.randrange(5_000),
                "tail": f"N{rng.randrange(4_000)}X",
                "origin": rng.choice(airports),
                "destination": rng.choice(airports),
                "distance": rng.randrange(80, 5_000),
                "delay": round(rng.gauss(10, 40)),
                "fare": f"{rng.uniform(30, 900):.2f}",
                "cancelled": "true" if rng.random() < 0.02 else "false",
                "remark": rng.choice(["", "", "crew change", "late inbound aircraft"]),
            }
            writer.writerows([row.values()] if number else [row.keys(), row.values()])


def disk_mb(directory: Path) -> float:
    return sum(path.stat().st_blocks for path in directory.rglob("*")) * 512 / 1e6


def step(cell: Cell, arguments: list[str], setup: list[str] | None) -> Metrics:
    """Measure a Python process in a directory that has the CSV file and the result of `setup`."""
    for module in ("duckdb", "pyarrow", "sqlalchemy"):
        if find_spec(module) is None:
            raise UnavailableError(f"{module} is missing: pip install -e '.[test]'")
    common.compile_bytecode()
    count = cell.scaled(ROWS, 2_000)
    source = cell.shared("flights", partial(write_flights, count))
    shutil.copy(source / "flights.csv", cell.directory)
    if setup is not None:
        subprocess.run([sys.executable, *setup], cwd=cell.directory, check=True, stdout=subprocess.DEVNULL)
    before_mb, started = disk_mb(cell.directory), time.perf_counter()
    with subprocess.Popen(
        [sys.executable, *arguments], cwd=cell.directory, stdout=subprocess.DEVNULL
    ) as process:
        _, status, usage = os.wait4(process.pid, 0)
    seconds = time.perf_counter() - started
    if status:
        raise RuntimeError(f"{arguments} failed")
    return {
        "rows_per_s": count / seconds,
        "seconds": seconds,
        "peak_mb": usage.ru_maxrss / (2**20 if sys.platform == "darwin" else 2**10),
        "written_mb": disk_mb(cell.directory) - before_mb,
        "csv_mb": disk_mb(source),
    }


def _bench(name: str, programs: dict[str, list[str]], *goals: Goal, sync: str) -> Bench:
    kinds = {STREAMLOG: stores.STREAMLOG, DUCKDB: stores.DUCKDB, SCRIPT: stores.SQLITE_DEFAULTS}
    setups = {} if programs is IMPORTS else IMPORTS
    contestants = [
        Contestant(system, partial(step, arguments=arguments, setup=setups.get(system)), kinds[system])
        for system, arguments in programs.items()
    ]
    return Bench(f"bulk data, {name}", "bulk", contestants, goals, sync=sync)


_speed = partial(Goal, "rows_per_s", STREAMLOG)
BENCHES = [
    _bench(
        "from CSV",
        IMPORTS,
        _speed(at_least=0.3, of=DUCKDB),
        Goal("written_mb", STREAMLOG, at_most=1, of_metric="csv_mb"),
        sync="full",
    ),
    _bench("GROUP BY", {STREAMLOG: command("sql", QUERY), DUCKDB: duckdb(QUERY)}, sync="full"),
    _bench(
        "to Parquet",
        {STREAMLOG: command("connect", "flights", "lake/"), DUCKDB: duckdb("COPY flights TO 'peer.parquet'")},
        _speed(at_least=0.2, of=DUCKDB),
        Goal("peak_mb", STREAMLOG, at_most=250),
        sync="full",
    ),
    _bench(
        "to SQLite",
        {STREAMLOG: command("connect", "flights", "sqlite:///flights.db"), SCRIPT: ["-c", TO_SQLITE]},
        _speed(at_least=0.45, of=SCRIPT),
        sync="full",
    ),
    _bench("to Arrow", {STREAMLOG: ["-c", TO_ARROW]}, sync="full"),
]
