"""Exports of a persistent query's topic are complete or warn, and keep the column types."""

import sqlite3
import subprocess
import sys
from contextlib import closing
from datetime import date, time
from decimal import Decimal
from pathlib import Path
from queue import Queue

import pytest

import streamlog
from streamlog import connectors, pitfalls
from streamlog.sql.exports import Export
from streamlog.sql.functions.registry import FUNCTIONS
from tests.connectors.combinations import parquet

INSERT = "INSERT INTO sales VALUES ('a', 9.9, '2026-01-05'), ('b', 100, '2026-01-06')"


@pytest.fixture
def cluster(tmp_path: Path):
    """A reopened cluster with a chain of two queries that have unprocessed input."""
    with streamlog.open(tmp_path / "log", num_partitions=2) as cluster:
        cluster.sql.function(lambda name: name, name="exported_name", returns="STRING")
        cluster.sql("""
            CREATE STREAM sales (name STRING, price DECIMAL(8, 2), sold TIMESTAMP);
            CREATE STREAM named AS SELECT exported_name(name) AS name, price, sold FROM sales;
            CREATE TABLE sums WITH (kafka_topic='totals') AS
                SELECT name, SUM(price) AS total, MAX(sold) AS sold FROM named GROUP BY name
        """)
    with streamlog.open(tmp_path / "log") as cluster:
        cluster.sql(INSERT)
        yield cluster
    FUNCTIONS.pop("EXPORTED_NAME", None)


def export(cluster, folder: Path, topic: str = "totals", columns: str = "total") -> list[tuple]:
    with connectors.Worker(cluster) as worker:
        worker.sink("database", connectors.sql(f"sqlite:///{folder}/copy.db"), topic)
        worker.sink("lake", connectors.parquet(folder / "lake"), topic)
        worker.run(stop_at_end=True)
    with closing(sqlite3.connect(folder / "copy.db")) as database:
        return database.execute(f"SELECT {columns} FROM {topic} ORDER BY 1").fetchall()


def test_finite_sink_brings_queries_up_to_date(cluster, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(Export, "start_queries", lambda _: None)  # background queries could finish by chance
    assert export(cluster, tmp_path) == [(9.9,), (100,)]
    assert not pitfalls.take()


def test_endless_sink_runs_queries(cluster) -> None:
    keys = Queue()
    with connectors.Worker(cluster) as worker:
        worker.sink("keys", lambda records: [keys.put(record.key) for record in records], "totals")
        assert {keys.get(timeout=60), keys.get(timeout=60)} == {b"a", b"b"}
        cluster.sql("INSERT INTO sales (name) VALUES ('c')")
        assert keys.get(timeout=60) == b"c"


@pytest.mark.parametrize("is_paused", [False, True])
def test_query_that_cannot_run_warns_only_if_behind(cluster, tmp_path: Path, is_paused: bool) -> None:
    cluster.sql.run(stop_at_end=True)
    cluster.sql("PAUSE named") if is_paused else FUNCTIONS.pop("EXPORTED_NAME")
    export(cluster, tmp_path)
    assert not pitfalls.take()
    cluster.sql(INSERT)
    assert export(cluster, tmp_path) == [(9.9,), (100,)]
    (warning,) = pitfalls.take()
    assert "query-behind" in str(warning)
    assert ("RESUME named" if is_paused else "EXPORTED_NAME").lower() in str(warning).lower()


def test_sink_runs_no_query_on_the_target_of_a_mirror(cluster, tmp_path: Path) -> None:
    cluster.sql.run(stop_at_end=True)
    cluster.sql(INSERT)
    with streamlog.open(":memory:") as target:
        with connectors.Worker(target) as worker:
            worker.source("mirror", connectors.mirror(cluster))
            worker.run(stop_at_end=True)
        assert export(target, tmp_path) == [(9.9,), (100,)]
    assert "query-behind" in str(pitfalls.take())


@pytest.mark.parametrize("options", [[], ["--group", "g"], ["--follow", "--max", "1"]])
def test_consume_brings_a_stopped_query_up_to_date(tmp_path: Path, options: list[str]) -> None:
    with streamlog.open(tmp_path, num_partitions=2) as cluster:
        cluster.sql("CREATE STREAM sales (n INT); CREATE STREAM large AS SELECT n FROM sales WHERE n > 1")
    with streamlog.open(tmp_path) as cluster:
        cluster.sql("INSERT INTO sales VALUES (1), (2)")
    command = [sys.executable, "-m", "streamlog", "consume", "large", "--dir", str(tmp_path), *options]
    done = subprocess.run(command, capture_output=True, check=True, timeout=60)
    assert (done.stdout.strip(), done.stderr) == (b'{"n":2}', b"")


def test_consume_warns_if_a_program_has_locked_the_directory(cluster, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "streamlog", "consume", "totals", "--dir", str(tmp_path / "log")]
    assert b"query-behind" in subprocess.run(command, capture_output=True, check=True).stderr
    cluster.sql.run(stop_at_end=True)
    assert subprocess.run(command, capture_output=True, check=True).stderr == b""


def test_targets_with_text_columns_continue(cluster, tmp_path: Path, monkeypatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(Export, "with_types", lambda _, records: records)
        export(cluster, tmp_path)
    cluster.sql(INSERT)
    rows = export(cluster, tmp_path, columns="total, sold")
    assert rows == [("19.80", "2026-01-05T00:00:00"), ("200.00", "2026-01-06T00:00:00")]
    totals = parquet.read_table(tmp_path / "lake")["total"].to_pylist()
    assert sorted(totals) == ["19.80", "200.00"]


@pytest.mark.parametrize("option", ["", "WITH (key_in_value=true)"])
def test_file_of_a_table_has_its_groups_and_current_rows(tmp_path: Path, option: str) -> None:
    with streamlog.open(":memory:", num_partitions=2) as cluster:
        cluster.sql("CREATE STREAM s (g STRING)")
        cluster.sql(f"CREATE TABLE t {option} AS SELECT g, COUNT(*) AS n FROM s GROUP BY g")
        for group in "abca":
            cluster.sql("INSERT INTO s VALUES (?)", group)
            with connectors.Worker(cluster) as worker:
                worker.sink("file", connectors.file(tmp_path / "t.csv"), "t")
                worker.run(stop_at_end=True)
    header, *rows = (tmp_path / "t.csv").read_text().split()
    assert (header, sorted(rows)) == ("g,n", ["a,2", "b,1", "c,1"])


def test_other_types_and_long_decimals(tmp_path: Path) -> None:
    row = (Decimal("12345678901234567890.12"), date(2026, 1, 5), time(9, 30), b"\0\xff")
    with streamlog.open(":memory:", num_partitions=2) as cluster:
        cluster.sql("CREATE STREAM s (n DECIMAL(30, 2), d DATE, t TIME, b BYTES)")
        cluster.sql("INSERT INTO s VALUES (?, ?, ?, ?)", *row)
        assert export(cluster, tmp_path, "s", "n, b") == [(str(row[0]), row[3])]
    (found,) = parquet.read_table(tmp_path / "lake", columns=[*"ndtb"]).to_pylist()
    assert tuple(found.values()) == row
    pitfalls.take()  # SQLite stores the decimal as text


def test_columns_computed_from_csv(tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "a.csv").write_text("c;p\na;1,25\na;1,25\na;1,5\n")
    with streamlog.open(":memory:", num_partitions=2) as cluster:
        with connectors.Worker(cluster) as worker:
            worker.source("csv", connectors.files(tmp_path / "a.csv", format="csv"), to="raw")
            worker.run(stop_at_end=True)
        cluster.sql("""
            CREATE STREAM s AS SELECT c, CAST(p AS DECIMAL(8, 3)) AS p, CAST(p AS DECIMAL(8, 2)) AS q FROM raw;
            CREATE TABLE t AS SELECT c, AVG(q) AS mean FROM s GROUP BY c;
            CREATE STREAM raw (c STRING, p DECIMAL(8, 3));
            CREATE STREAM copied AS SELECT * FROM raw
        """)
        for name in ("s", "copied"):
            assert sorted(row.p for row in cluster.sql(f"SELECT p FROM {name}")) == [1.25, 1.25, 1.5]
            assert sorted(cluster.topic(name).to_arrow()["p"].to_pylist()) == [1.25, 1.25, 1.5]
        with monkeypatch.context() as patch:  # this creates a Parquet column of doubles
            patch.setattr(Export, "with_types", lambda _, records: records)
            (tmp_path / "old").mkdir()
            export(cluster, tmp_path / "old", "s", "p")
        assert export(cluster, tmp_path, "s", "p, q") == [(1.25, 1.25), (1.25, 1.25), (1.5, 1.5)]
        (tmp_path / "t").mkdir()
        assert export(cluster, tmp_path / "t", "t", "mean") == [(4 / 3,)]
        cluster.sql("INSERT INTO s VALUES ('b', 7, 7)")
        assert (7,) in export(cluster, tmp_path / "old", "s", "p")
    assert 7 in parquet.read_table(tmp_path / "old" / "lake")["p"].to_pylist()
