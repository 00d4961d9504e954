"""A sink writes the NULL group of a view as NULL, except in a primary key."""

import csv
import sqlite3
from contextlib import closing
from dataclasses import dataclass

import pytest

import streamlog
from streamlog import pitfalls
from streamlog.cli import main


@dataclass
class Ticket:
    status: str | None
    level: int | None


def export(directory, suffix, name):
    """Copy the view, and return the rows of the target."""
    path = directory / f"{name}.{suffix}"
    target = [f"sqlite:///{path}"] if suffix == "db" else [str(path)]
    options = ["--include-keys"] if suffix == "csv" else []
    assert not main(["connect", "counts", *target, *options, "--quiet"])
    if suffix == "csv":
        return list(csv.DictReader(path.read_text().splitlines()))
    if suffix == "parquet":
        return pytest.importorskip("pyarrow.parquet").read_table(path).to_pylist()
    with closing(sqlite3.connect(path)) as database:
        database.row_factory = sqlite3.Row
        return list(map(dict, database.execute("SELECT * FROM counts")))


@pytest.mark.parametrize("column", ["status", "level"])
@pytest.mark.parametrize("suffix", ["db", "csv", "parquet"])
def test_null_group(tmp_path, monkeypatch, suffix, column):
    pytest.importorskip("pyarrow" if suffix == "parquet" else "sqlalchemy")
    monkeypatch.chdir(tmp_path)
    select = f"SELECT {column}, COUNT(*) AS n FROM tickets GROUP BY {column}"
    pitfalls.take()
    with streamlog.open("streamlog-data", shared=True) as cluster:
        tickets = cluster.declare_topic("tickets", key=int, value=Ticket, table=True, partitions=2)
        for number in range(60):
            tickets.write(Ticket(f"s{number}", number), key=number)
        cluster.sql(f"CREATE TABLE counts AS {select}; SELECT * FROM counts")
        tickets.write(Ticket(None, None), key=60)
        cluster.sql("SELECT * FROM counts")
        keys = [row["key"] for row in export(tmp_path, suffix, "first")]
        assert len(keys) == 61 and {"db": "\\xff", "csv": "", "parquet": None}[suffix] in keys
        cluster.sql("DROP TABLE counts DELETE TOPIC")
        cluster.sql(f"CREATE TABLE counts WITH (key_in_value=true) AS {select}; SELECT * FROM counts")
        assert [int(row["n"]) for row in export(tmp_path, suffix, "second") if row[column] in (None, "")] == [
            1
        ]
        assert not pitfalls.take()
