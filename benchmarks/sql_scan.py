"""Pull queries over three million JSON clicks, compared with single-threaded DuckDB reading the same JSON from a file.

    filter, group, top 10, subquery, join    read every record; both systems infer the columns
    last ten seconds, one offset             seek in the log

Each query runs once for its CPU time and once for its memory. `peak_mb` is the peak anonymous memory of the whole
process, including the interpreter. It excludes the memory-mapped log, which is page cache, as DuckDB's file is.
"""

import importlib
import threading
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks import common, streams
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics, UnavailableError
from benchmarks.scale import rss_anon_mb

RECORDS = 3_000_000
SCANS = {
    "filter": 'SELECT "user", page, ms FROM clicks WHERE ms >= 4990 AND price < 50',
    "group": "SELECT page, COUNT(*) AS n, AVG(ms) AS ms FROM clicks GROUP BY page",
    "top 10": 'SELECT "user", page, ms FROM clicks ORDER BY ms DESC, ts LIMIT 10',
    "subquery": (
        "SELECT page, MAX(total) FROM (SELECT page, ms * price AS total FROM clicks WHERE ms > 100) GROUP BY page"
    ),
    # The large topic is on the right, so that the join has to find the smaller side.
    "join": 'SELECT country, COUNT(*), SUM(ms) FROM users u JOIN clicks c ON c."user" = u."user" GROUP BY country',
}
SEEKS = {
    "last ten seconds": "SELECT page, COUNT(*) FROM clicks WHERE rowtime >= {since_ms} GROUP BY page",
    "one offset": "SELECT * FROM clicks WHERE rowoffset = {offset}",
}
_SEEK_RUNS = 5


def _write(cell: Cell, directory: Path) -> None:
    with common.open_cluster(cell, directory) as cluster:
        keys, values, times = streams._clicks(cell.scaled(RECORDS))
        streams._fill(cluster, "clicks", values, keys, times)
        (directory / "clicks.json").write_bytes(b"\n".join(values))
        keys, values = streams._users()
        streams._fill(cluster, "users", values, keys)
        (directory / "users.json").write_bytes(b"\n".join(values))


def _data(cell: Cell) -> Path:
    """Return the directory with the topics and files. Another process writes them, to keep this one small."""

    def build(directory: Path) -> None:
        with ProcessPoolExecutor(1) as pool:
            pool.submit(_write, cell, directory).result()

    return cell.shared("sql-clicks", build)


def _cpu_ms(run: Callable[[], Any]) -> float:
    started = time.process_time()
    rows = run()
    seconds = time.process_time() - started
    assert len(rows)
    return seconds * 1e3


def _peak_mb(run: Callable[[], Any]) -> float:
    samples, is_done = [rss_anon_mb()], threading.Event()

    def sample() -> None:
        while not is_done.wait(0.002):
            samples.append(rss_anon_mb())

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        run()
    finally:
        is_done.set()
        thread.join()
    return max(samples)


def scan(cell: Cell, query: str) -> Metrics:
    """Run a query that reads the whole topic."""
    with common.open_cluster(cell, _data(cell)) as cluster:
        cluster.sql("SELECT country FROM users LIMIT 1")  # Warm up, so that lazy imports are not timed.
        run = partial(cluster.sql, query)
        return {"processor_ms": _cpu_ms(run), "peak_mb": _peak_mb(run)}


def scan_in_duckdb(cell: Cell, query: str) -> Metrics:
    """Run the same query in DuckDB, on views over the JSON files."""
    try:
        duckdb = importlib.import_module("duckdb")
    except ImportError as error:
        raise UnavailableError(str(error)) from error
    directory = _data(cell)
    with duckdb.connect(config={"threads": 1}) as database:
        for name in ("clicks", "users"):
            database.read_json(str(directory / f"{name}.json")).create_view(name)

        def run() -> Any:
            return database.execute(query).fetchall()

        return {"processor_ms": _cpu_ms(run), "peak_mb": _peak_mb(run)}


def seek(cell: Cell, query: str) -> Metrics:
    """Run a query for a small part of the topic, with different bounds each time, and report the median."""
    count = cell.scaled(RECORDS)
    end_ms = streams.FIRST_MS + count * 10
    with common.open_cluster(cell, _data(cell)) as cluster:
        cluster.sql("SELECT country FROM users LIMIT 1")
        texts = [
            query.format(since_ms=end_ms - 10_000 - number, offset=count * number // (_SEEK_RUNS + 1))
            for number in range(1, _SEEK_RUNS + 1)
        ]
        times_ms = sorted(_cpu_ms(partial(cluster.sql, text)) for text in texts)
    return {"processor_ms": times_ms[_SEEK_RUNS // 2]}


BENCHES = [
    *(
        Bench(
            f"SQL over three million records, {name}",
            "sql",
            [
                Contestant("streamlog", partial(scan, query=query)),
                Contestant("DuckDB, one thread", partial(scan_in_duckdb, query=query)),
            ],
            [
                Goal("processor_ms", "streamlog", at_most=2, of="DuckDB, one thread"),
                Goal("peak_mb", "streamlog", at_most=150),
            ],
        )
        for name, query in SCANS.items()
    ),
    *(
        Bench(
            f"SQL over three million records, {name}",
            "sql",
            [Contestant("streamlog", partial(seek, query=query))],
            [Goal("processor_ms", "streamlog", at_most=20)],
        )
        for name, query in SEEKS.items()
    ),
]
