"""The table of sources, with the rows that each reader and sink must get from them."""

import csv
import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import streamlog
from streamlog import connectors, pitfalls
from tests.connectors.databases.helpers import run
from tests.connectors.http_server import serving

pyarrow = pytest.importorskip("pyarrow")
parquet = pytest.importorskip("pyarrow.parquet")
pytest.importorskip("urllib3")

COLUMNS = ("pid", "message", "time", "price")
TIMES = datetime(2026, 1, 5, 10), datetime(2026, 1, 6, 11, 30)
ISO = [time.isoformat() for time in TIMES]

EXACT = [(9, "007", TIMES[0], None), (10, "ä, b", TIMES[1], Decimal("19.90"))]
INFERRED = [(9, "007", TIMES[0], None), (10, "ä, b", TIMES[1], 19.9)]
JSON = [(9, "007", ISO[0], None), (10, "ä, b", ISO[1], 19.9)]
CELLS = [("9", "007", ISO[0], None), ("10", "ä, b", ISO[1], "19.90")]
SQL = [JSON[0], (*JSON[1][:3], "19.90")]
TABLE = (
    "CREATE TABLE t (pid INT PRIMARY KEY, message TEXT, time TIMESTAMP, price NUMERIC(10, 2))",
    f"INSERT INTO t VALUES (9, '007', '{ISO[0]}', NULL), (10, 'ä, b', '{ISO[1]}', 19.90)",
)


def objects(rows: list[tuple]) -> list[dict]:
    return [dict(zip(COLUMNS, row, strict=True)) for row in rows]


# -- sources: each takes a path and the URL of a server that returns `JSON` -----------------------------------


def from_csv(path: Path, _: str) -> Any:
    with path.open("w", encoding="utf-8", newline="") as file:
        csv.writer(file).writerows([COLUMNS, *CELLS])
    return connectors.files(path, format="csv", key="pid")


def from_json(path: Path, _: str) -> Any:
    path.write_text(json.dumps({"data": objects(JSON)}) + "\n")
    return connectors.files(path, items="data", key="pid")


def from_parquet(path: Path, _: str) -> Any:
    parquet.write_table(pyarrow.Table.from_pylist(objects(EXACT)), path)
    return connectors.files(path, format="parquet", key="pid")


LINES = [f"[{time:%a %b %d %H:%M:%S %Y}] [core:error] [pid {pid}] {text}" for pid, text, time, _ in EXACT]


def from_log(path: Path, _: str) -> Any:
    path.write_bytes("".join(f"{line}\n" for line in LINES).encode())
    return connectors.files(path)


def from_table(path: Path, _: str) -> Any:
    run(f"sqlite:///{path}", *TABLE)
    return connectors.tables(f"sqlite:///{path}", "t")


def from_http(_: Path, url: str) -> Any:
    return connectors.http(url, id="pid")


def from_query(*_: object) -> str:
    return f"""
        CREATE STREAM input (pid INT, message STRING, time TIMESTAMP, price DECIMAL(10, 2));
        {TABLE[1].replace("INTO t", "INTO input")};
        CREATE TABLE t WITH (key_in_value=true) AS
            SELECT pid, MAX(message) AS message, MAX(time) AS time, MAX(price) AS price FROM input GROUP BY pid;
        SELECT * FROM t
    """


class Source(NamedTuple):
    """A source, its rows for readers with types, as JSON and in a search index, and a copy's primary key."""

    create: Callable[[Path, str], Any]
    typed: list[tuple]
    plain: list[tuple]
    indexed: list[tuple]
    primary_key: list[str]


SOURCES = {
    "csv": Source(from_csv, INFERRED, CELLS, JSON, ["key"]),
    "json": Source(from_json, JSON, JSON, JSON, ["key"]),
    "parquet": Source(from_parquet, EXACT, JSON, JSON, ["key"]),
    "log": Source(from_log, *([row[:3] for row in rows] for rows in (EXACT, JSON, JSON)), []),
    "table": Source(from_table, EXACT, JSON, JSON, ["pid"]),
    "http": Source(from_http, JSON, JSON, JSON, ["key"]),
    "query": Source(from_query, EXACT, SQL, SQL, ["_key"]),
}


class Topic(NamedTuple):
    """The topic `t`, after a source has filled it."""

    cluster: Any
    source: Source

    @property
    def columns(self) -> tuple[str, ...]:
        return COLUMNS[: len(self.source.typed[0])]

    @property
    def has_lines(self) -> bool:
        return self.source.create is from_log

    def export(self, name: str, sink: Any) -> None:
        with connectors.Worker(self.cluster) as worker:
            worker.sink(name, sink, "t", parse_logs=self.has_lines, max_poll_records=1)
            worker.run(stop_at_end=True)

    def check(self, rows: Any, expected: list[tuple]) -> None:
        """Compare rows by their `repr`, which includes each type and the scale of a decimal."""
        found = [tuple(row[name] for name in self.columns) for row in rows]
        assert sorted(map(repr, found)) == sorted(map(repr, expected)), found
        warnings = pitfalls.take()
        assert not warnings, warnings

    def query(self, statement: str) -> list[dict]:
        rows = self.cluster.sql(f"SELECT {', '.join(self.columns)} FROM {statement}")
        return [dict(zip(self.columns, row, strict=True)) for row in rows]


@contextmanager
def filled(source: Source, folder: Path) -> Iterator[Topic]:
    with streamlog.open(":memory:", num_partitions=2) as cluster:
        content = json.dumps(objects(JSON)).encode()
        with serving(lambda _: (200, {}, content)) as server, connectors.Worker(cluster) as worker:
            created = source.create(folder / "input", server.url)
            if isinstance(created, str):
                cluster.sql(created)
            else:
                worker.source("source", created, to="t")
            worker.run(stop_at_end=True)
        yield Topic(cluster, source)
