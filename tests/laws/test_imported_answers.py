"""Law 11 for imports: views of files that arrive over several days, and their exports, equal DuckDB's answer.

The rows have codes with leading zeros, times in several zones, durations, UUIDs and NULL groups. Each day reopens the
directory. DuckDB gets the values from which the files were written, so it need not infer their types.
"""

import csv
import json
import random
import sqlite3
from collections import Counter
from contextlib import closing
from datetime import UTC, datetime, timedelta, timezone
from uuid import UUID

import msgspec
import pytest

import streamlog
from streamlog import connectors
from tests.sql.imported import export, import_file, import_from

duckdb = pytest.importorskip("duckdb")
arrow = pytest.importorskip("pyarrow")
parquet = pytest.importorskip("pyarrow.parquet")

DAYS = 3
ROWS = 12
"""The number of rows of each day."""
START = datetime(2026, 1, 5, tzinfo=UTC)
ZONES = [timezone(timedelta(minutes=minutes)) for minutes in (0, 120, -300, 330)]
CODES = ["01067", "1067", "00501", "80331", None]
JOBS = [UUID(int=0xAB << shift) for shift in (8, 64, 120)]
GROUPS = ["code", "job", "code, job", "n % 3"]
AGGREGATES = [
    "COUNT(DISTINCT code)",
    "COUNT(DISTINCT {began})",
    "MIN({began})",
    "MAX({began})",
    "MAX({took})",
    "MIN({took})",
    "MAX(code)",
    "SUM(ROUND(cents / 4.0))",
    "SUM(EXTRACT(EPOCH FROM {took}))",
]
CONDITIONS = [
    "n >= 0",
    "{took} > INTERVAL 20 SECOND",
    "{began} >= TIMESTAMP '2026-01-05 02:00:00'",
    "code <> '1067'",
]
TYPED = {"began": "began", "took": "(ended - began)"}
CAST = {"began": "CAST(began AS TIMESTAMP)", "took": "(CAST(ended AS TIMESTAMP) - CAST(began AS TIMESTAMP))"}


def rows_of(rng, day):
    for n in range(day * ROWS, (day + 1) * ROWS):
        began = START + timedelta(days=day, hours=rng.randrange(5))
        took = timedelta(seconds=rng.choice([9, 20, 100, 4_000, 90_000]))
        yield {
            "n": n,
            "code": rng.choice(CODES) if n else CODES[0],
            "job": rng.choice([*JOBS, None]) if n else JOBS[0],
            "cents": rng.randint(-10, 10),
            "began": began.astimezone(rng.choice(ZONES)),
            "ended": (began + took).astimezone(rng.choice(ZONES)),
        }


def as_text(row):
    return {**row, "job": row["job"] and str(row["job"])} | {
        name: row[name].isoformat() for name in ("began", "ended")
    }


def deliver_csv(cluster, stem, rows):
    with open(path := stem.with_suffix(".csv"), "w", newline="") as file:
        csv.writer(file).writerows([rows[0], *(as_text(row).values() for row in rows)])
    import_file(cluster, path, "runs", format="csv")


def deliver_json(cluster, stem, rows):
    (path := stem.with_suffix(".jsonl")).write_text("".join(f"{json.dumps(as_text(row))}\n" for row in rows))
    import_file(cluster, path, "runs", format="json")


def deliver_parquet(cluster, stem, rows):
    columns = {name: [row[name] for row in rows] for name in rows[0]}
    columns["job"] = arrow.array([job and job.bytes for job in columns["job"]], arrow.uuid())
    columns["took"] = [row["ended"] - row["began"] for row in rows]
    parquet.write_table(arrow.table(columns), path := stem.with_suffix(".parquet"))
    import_file(cluster, path, "runs", format="parquet")


def deliver_sqlite(cluster, stem, rows):
    with closing(sqlite3.connect(path := stem.with_name("runs.db"))) as database, database:
        columns = "n INTEGER PRIMARY KEY, code TEXT, job UUID, cents INTEGER, began DATETIME, ended DATETIME"
        database.execute(f"CREATE TABLE IF NOT EXISTS runs ({columns})")
        database.executemany(
            "INSERT INTO runs VALUES (?, ?, ?, ?, ?, ?)", [[*as_text(row).values()] for row in rows]
        )
    import_from(cluster, connectors.tables(f"sqlite:///{path}", "runs"), "runs")


FORMATS = {
    "csv": (deliver_csv, TYPED),
    "json": (deliver_json, CAST),
    "parquet": (deliver_parquet, {**TYPED, "took": "took"}),
    "sqlite": (deliver_sqlite, TYPED),
}
"""The ways to import a day's rows, and the expressions for their time and their duration."""


def random_query(rng):
    groups = rng.choice(GROUPS).split(", ")
    selected = [*groups, *rng.sample(AGGREGATES, 4), "COUNT(*)"]
    columns = ", ".join(f"{expression} AS c{number}" for number, expression in enumerate(selected))
    return f"SELECT {columns} FROM runs WHERE {rng.choice(CONDITIONS)} GROUP BY {', '.join(groups)}"


def batch_answer(database, query, rows):
    columns = {"n": "BIGINT", "code": "VARCHAR", "job": "VARCHAR", "cents": "BIGINT"}
    columns |= {"began": "TIMESTAMP", "ended": "TIMESTAMP"}
    in_utc = [as_text(row | {name: row[name].astimezone(UTC) for name in ("began", "ended")}) for row in rows]
    database.execute(
        f"CREATE OR REPLACE TABLE runs AS SELECT unnest(from_json(?, '{json.dumps([columns])}'), recursive := true)",
        [json.dumps(in_utc)],
    )
    return list(map(as_aware, database.execute(query.format(**TYPED)).fetchall()))


def as_aware(row):
    return [value.replace(tzinfo=UTC) if isinstance(value, datetime) else value for value in row]


def counted(rows):
    """Count equal rows. A UUID is a string in some formats."""
    return Counter(tuple(str(value) if isinstance(value, UUID) else value for value in row) for row in rows)


def exported_rows(path, like):
    """Return the rows of the SQLite table with the types of other rows. It has durations and times in UTC as text."""
    types = [type(next(filter(None, column), None)) for column in zip(*like, strict=True)]
    names = ", ".join(f"c{number}" for number in range(len(types)))
    with closing(sqlite3.connect(path)) as database:
        rows = database.execute(f"SELECT {names} FROM result").fetchall()
    return [as_aware(map(parsed, row, types)) for row in rows]


def parsed(value, kind):
    return value and msgspec.convert(value, kind) if kind in (datetime, timedelta) else value


@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 40))]
)
@pytest.mark.parametrize("format", FORMATS)
def test_view_and_its_export_equal_the_batch_answer(tmp_path, format, seed):
    rng = random.Random(f"{seed} {format}")
    deliver, expressions = FORMATS[format]
    query, rows = random_query(rng), []
    select = query.format(**expressions)
    with duckdb.connect() as database:
        for day in range(DAYS):
            with streamlog.open(tmp_path / "data", sync="off") as cluster:
                rows += rows_of(rng, day)
                deliver(cluster, tmp_path / f"runs-{day}", rows[-ROWS:])
                cluster.sql(f"CREATE TABLE IF NOT EXISTS result WITH (key_in_value=true) AS {select}")
                expected = batch_answer(database, query, rows)
                assert counted(cluster.sql(select)) == counted(expected), select
                assert counted(cluster.sql("SELECT * FROM result")) == counted(expected), select
                export(cluster, "result", connectors.sql(f"sqlite:///{tmp_path}/export.db"))
                assert counted(exported_rows(tmp_path / "export.db", expected)) == counted(expected), select
