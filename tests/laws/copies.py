"""The sources, sinks and pipeline of law 5."""

import csv
import json
import re
import shutil
from dataclasses import make_dataclass
from pathlib import Path

import pytest

from streamlog import connectors, pitfalls
from streamlog.connectors.databases.query_source import polled_table
from streamlog.errors import ConnectorError
from tests.promises.archives import execute
from tests.support.extras import HAS_ARROW

if HAS_ARROW:
    import pyarrow.parquet

URL = "sqlite:///source.db"
SELECT = "SELECT id, n, at FROM t"
COLUMNS = ("id", "n", "at")
MONDAY, TUESDAY, THURSDAY, FRIDAY = (f"2026-01-0{day} 10:00:00" for day in (5, 6, 8, 9))
FIRST_ROWS = [(1, 10, MONDAY), (2, 20, TUESDAY)]

SOURCES = {
    "csv": (connectors.files, {"paths": "in.csv", "format": "csv"}),
    "keyed_csv": (connectors.files, {"paths": "in.csv", "format": "csv", "key": "id"}),
    "keyed_parquet": (connectors.files, {"paths": "in.parquet", "key": "id"}),
    "replaced_csv": (connectors.files, {"paths": "in.csv", "format": "csv", "replace": True}),
    "replaced_json": (connectors.files, {"paths": "in.json", "format": "json", "key": "id", "replace": True}),
    "table": (connectors.tables, {"url": URL, "table": "t"}),
    "poll": (polled_table, {"url": URL, "select": "t", "poll": "at", "settle_ms": 0}),
    "poll_select": (
        connectors.query,
        {"url": URL, "select": SELECT, "column": "at", "key": "id", "settle_ms": 0},
    ),
}
SINKS = {name: name for name in ("sqlite", "csv", "jsonl", "parquet")}
SECOND_RUNS = {
    "unchanged": (FIRST_ROWS, False),
    "update": ([(1, 11, FRIDAY), FIRST_ROWS[1]], False),
    "delete_first": (FIRST_ROWS[1:], False),
    "delete_last": (FIRST_ROWS[:1], False),
    "delete_and_insert": ([FIRST_ROWS[1], (3, 30, FRIDAY)], False),
    "equal_times": ([*FIRST_ROWS, (3, 30, TUESDAY), (4, 40, TUESDAY)], False),
    "new_type": ([(1, "10", MONDAY), (2, "20", TUESDAY), (3, "12b", FRIDAY)], False),
    "recreated": (FIRST_ROWS, True),
    "recreated_shorter": (FIRST_ROWS[1:], True),
}
"""The rows of the source, and whether the topic is deleted before they are copied."""
ABOUT_TYPES = {"column-became-text"}
"""The warnings that report a new column type. The rows are still equal."""

Row = make_dataclass("Row", [("id", int), ("n", int)])
FILE_FORMATS = {name: name for name in ("csv", "json", "parquet")}


def save(rows):
    """Write a table as each kind of source."""
    objects = [dict(zip(COLUMNS, row, strict=True)) for row in rows]
    Path("in.csv").write_text("".join(",".join(map(str, row)) + "\n" for row in [COLUMNS, *rows]))
    Path("in.json").write_text(json.dumps(objects))
    if HAS_ARROW:
        pyarrow.parquet.write_table(pyarrow.Table.from_pylist(objects), "in.parquet")
    column_type = "TEXT" if isinstance(rows[0][1], str) else "INTEGER"
    execute("source.db", "DROP TABLE IF EXISTS t")
    execute("source.db", f"CREATE TABLE t (id INTEGER PRIMARY KEY, n {column_type}, at TIMESTAMP)")
    execute("source.db", f"INSERT INTO t VALUES {', '.join(map(str, rows))}")


def sink_for(kind, name, **options):
    if kind == "sqlite":
        return connectors.sql(f"sqlite:///{name}.sqlite", name, auto_evolve=True)
    return (connectors.parquet if kind == "parquet" else connectors.file)(f"{name}.{kind}", **options)


def exported(kind, name, columns=COLUMNS[:2]):
    """Return some columns of a sink's rows as text."""
    path = Path(f"{name}.{kind}")
    if kind == "sqlite":
        return as_text(execute(str(path), f"SELECT {', '.join(columns)} FROM {name}"))
    if kind == "parquet":
        rows = pyarrow.parquet.read_table(path).to_pylist()
    else:
        lines = path.read_text().splitlines()
        rows = csv.DictReader(lines) if kind == "csv" else map(json.loads, lines)
    return as_text([(row or {}).get(column) for column in columns] for row in rows)


def as_text(rows):
    return sorted(tuple(map(str, row))[:2] for row in rows)


def named(warned):
    """Return the new warnings by name, including those of query results. Any other message is its own name."""
    return {re.sub(r"(?s).*\[([a-z-]+)\]$", r"\1", text): text for text in [*warned.take(), *pitfalls.take()]}


class Pipeline:
    """A source, a topic and a sink, which the remedies of errors can change."""

    def __init__(self, cluster, source, sink=None):
        self.cluster = cluster
        self.factory = source[0]
        self.options = dict(source[1])
        self.sink = sink
        self.topic = "first"

    def run(self):
        self.cluster.create_topic(self.topic, partitions=2, retention_ms=-1, exist_ok=True)
        with connectors.Worker(self.cluster) as worker:
            worker.source(f"to-{self.topic}", self.factory(**self.options), to=self.topic)
            if self.sink:
                worker.sink(f"from-{self.topic}", sink_for(self.sink, self.topic), self.topic)
            worker.run(stop_at_end=True)

    def failure(self, warned):
        """Run the connectors, which must skip a file, and return the error's message."""
        with pytest.raises(ConnectorError, match="the copy is incomplete") as raised:
            self.run()
        assert "input-skipped" in named(warned)
        return str(raised.value)

    def queried(self):
        rows = self.cluster.sql(f'SELECT id, n FROM "{self.topic}"')
        assert all("STRING" in warning.message for warning in rows.warnings), rows.warnings
        return as_text(rows)

    def follow(self, message):
        """Apply the remedy of the error for a file that has replaced another."""
        assert "replace=True" in message
        self.topic = "second" if "new topic" in message else self.topic
        self.options["replace"] = True

    def drop_target(self):
        if self.sink == "sqlite":
            execute(f"{self.topic}.sqlite", f"DROP TABLE {self.topic}")
        else:
            (shutil.rmtree if self.sink == "parquet" else Path.unlink)(Path(f"{self.topic}.{self.sink}"))
