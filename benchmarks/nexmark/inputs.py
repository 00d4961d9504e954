"""Store the generated events for each system, and cache them between runs.

CACHE/nexmark/WORKLOAD/lines/            JSON lines, which Flink reads and the other two are built from
                       duckdb/           the tables that results are checked against
                       streamlog-N/      a cluster whose topics have N partitions, copied for each query
"""

import fcntl
import json
import os
import shutil
import zlib
from array import array
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from itertools import islice
from pathlib import Path
from typing import Any

import duckdb

import streamlog
from benchmarks import jars
from benchmarks.nexmark import generator
from benchmarks.nexmark.generator import KINDS, Block, Workload
from benchmarks.nexmark.queries import COLUMNS, TABLES, time_columns

PARTITIONS_MAX = generator.CLOSING_EVENTS
"""Every partition needs a closing event."""
_BLOCK_EVENTS = 48_000


class Inputs:
    """The files of one workload. Each is created on first use."""

    def __init__(self, workload: Workload, cache: Path | None = None) -> None:
        self.workload = workload
        version = zlib.crc32(Path(generator.__file__).read_bytes() + Path(__file__).read_bytes())
        name = "-".join(map(str, (*workload, f"{version:08x}")))
        self._root = (cache or jars.cache() / "nexmark") / name

    def lines(self) -> Path:
        """Return the directory with a file `KIND.jsonl` for each kind of event."""
        return cached(self._root / "lines", self._write_lines)

    def database(self) -> Path:
        """Return the DuckDB file."""
        return cached(self._root / "duckdb", self._write_database) / "events.duckdb"

    def copy_cluster(self, partitions: int, to: Path) -> None:
        """Create a streamlog directory that has all events, and write it to disk."""

        def write(path: Path) -> None:
            with streamlog.open(path / "cluster", sync="off") as cluster:
                create_topics(cluster, partitions)
                send(cluster, self._stored_blocks())

        shutil.copytree(cached(self._root / f"streamlog-{partitions}", write) / "cluster", to)
        for path in to.rglob("*"):  # Otherwise the query's first commit would sync the copy.
            descriptor = os.open(path, os.O_RDONLY)
            os.fsync(descriptor)
            os.close(descriptor)

    def _write_lines(self, path: Path) -> None:
        with ExitStack() as stack:
            lines = {kind: stack.enter_context(open(path / f"{kind}.jsonl", "w")) for kind in KINDS}
            times = {kind: stack.enter_context(open(path / f"{kind}.times", "wb")) for kind in KINDS}
            for kind, times_ms, some in generator.blocks(self.workload):
                lines[kind].write("\n".join([*some, ""]))
                array("q", times_ms).tofile(times[kind])

    def _stored_blocks(self) -> Iterator[Block]:
        folder = self.lines()
        for kind in KINDS:
            with open(folder / f"{kind}.jsonl") as lines, open(folder / f"{kind}.times", "rb") as times:
                while some := [line[:-1] for line in islice(lines, _BLOCK_EVENTS)]:
                    yield Block(kind, array("q", times.read(8 * len(some))).tolist(), some)

    def _write_database(self, path: Path) -> None:
        with duckdb.connect(path / "events.duckdb") as database:
            database.execute("SET force_compression = 'uncompressed'")
            for kind, columns in COLUMNS.items():
                types = dict(column.split() for column in columns.replace("(3)", "").split(", "))
                numbers = time_columns(kind) if self.workload.timestamps == "epoch" else []
                types |= dict.fromkeys(numbers, "BIGINT")
                selected = ", ".join(
                    f"epoch_ms({name}) AS {name}" if name in numbers else name for name in types
                )
                select = f"SELECT {selected} FROM read_ndjson(?, columns={types})"
                database.execute(f"CREATE TABLE {kind} AS {select}", [str(self.lines() / f"{kind}.jsonl")])
            rows = json.dumps([{"id": id, "label": label} for id, label in generator.side_input()])
            unnested = """UNNEST(from_json(?, '[{"id": "BIGINT", "label": "VARCHAR"}]'), recursive := true)"""
            database.execute(f"CREATE TABLE side_input AS SELECT {unnested}", [rows])


def cached(path: Path, write: Callable[[Path], None]) -> Path:
    """Return a directory, calling `write` to fill it unless this or another process has done so."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with open(f"{path}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (path / "COMPLETE").exists():
            shutil.rmtree(path, ignore_errors=True)
            path.mkdir()
            write(path)
            (path / "COMPLETE").touch()
    return path


def create_topics(cluster: Any, partitions: int) -> None:
    """Create the input topics, and fill the side input."""
    for name in (*KINDS, *TABLES, "side_input"):
        cluster.create_topic(name, partitions=partitions, retention_ms=-1)
    rows = generator.side_input()
    with cluster.producer() as producer:
        values = [json.dumps({"label": label}).encode() for _, label in rows]
        producer.send_columns("side_input", values, [b"%d" % id for id, _ in rows], timestamps=0).result()


def send(cluster: Any, blocks: Iterable[Block]) -> None:
    """Write events without keys to the partitions of their topics in turn, and with keys to their tables."""
    sent: Counter[str] = Counter()
    tables = {kind: table for table, kind in TABLES.items()}
    with cluster.producer() as producer:
        for kind, times_ms, lines in blocks:
            values, count = list(map(str.encode, lines)), len(cluster.topic(kind))
            for first in range(min(count, len(values))):
                partition = (sent[kind] + first) % count
                producer.send_columns(
                    kind, values[first::count], timestamps=times_ms[first::count], partition=partition
                ).result()
            sent[kind] += len(values)
            if kind in tables and values:
                keys = [b"%d" % json.loads(value)["id"] for value in values]
                producer.send_columns(tables[kind], values, keys, timestamps=times_ms).result()
