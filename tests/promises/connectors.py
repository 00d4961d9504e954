"""Connectors that one release starts and later releases resume.

The archive holds the log directory together with the files and databases on both sides of it, because sinks store
their positions next to their output. All paths are relative to the current directory.
"""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

import streamlog
from streamlog import connectors


def line(number: int) -> str:
    """Return a long line.

    Extraction changes the inode, so the source must recognize the file by its last 256 bytes.
    """
    return f"line {number} ".ljust(100, ".")


def add_input(numbers: range) -> None:
    """Append one log line and one table row for each number."""
    with open("app.log", "a", encoding="utf-8", newline="") as log:
        log.writelines(line(number) + "\n" for number in numbers)
    with closing(sqlite3.connect("shop.db")) as database, database:
        database.execute("CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, amount INTEGER)")
        database.executemany("INSERT INTO orders VALUES (?, ?)", [(n, n * 10) for n in numbers])


def run_connectors(**options: object) -> dict[str, list[object]]:
    """Copy all new input, and return the contents of each topic and sink."""
    with streamlog.open("data", **options) as cluster:
        with connectors.Worker(cluster) as worker:
            worker.source("log", connectors.files("app.log"), to="lines")
            worker.source("table", connectors.query("sqlite:///shop.db", "orders", settle_ms=0), to="orders")
            worker.sink("text", connectors.file("copy.txt"), "lines")
            worker.sink("report", connectors.sql("sqlite:///report.db", key="id"), "orders")
            worker.run(stop_at_end=True)
        lines, orders = (cluster.topic(name)[0].read() for name in ("lines", "orders"))
    with closing(sqlite3.connect("report.db")) as report:
        reported = report.execute("SELECT id FROM orders ORDER BY id").fetchall()
    return {
        "lines": [record.value.decode() for record in lines],
        "orders": [json.loads(record.value)["id"] for record in orders],
        "copy.txt": Path("copy.txt").read_text(encoding="utf-8").splitlines(),
        "report.db": [number for (number,) in reported],
    }


def start_connectors() -> None:
    """Run the connectors over three lines and rows."""
    add_input(range(1, 4))
    run_connectors()
