"""Law 5 for a table without rows: its copies have the columns that they would have with rows."""

import sqlite3
from contextlib import closing

from streamlog import connectors
from tests.laws.cells import cells

SELECTED_ON_KAFKA = []
URL = "sqlite:///app.db"
KEYS = {"integer": "PRIMARY KEY (id)", "composite": "PRIMARY KEY (id, note)", "none": "CHECK (true)"}
SOURCES = {
    "tables": lambda name: connectors.tables(URL, name),
    "polled": lambda name: connectors.query(URL, name, key="id", settle_ms=0),
}


def execute(path, statement):
    with closing(sqlite3.connect(path)) as database, database:
        return database.execute(statement).fetchall()


def run(cluster, source, name):
    with connectors.Worker(cluster) as worker:
        worker.source(f"from-{name}", source(name), to=name)
        worker.sink(f"to-{name}", connectors.sql("sqlite:///copy.db"), name)
        worker.run(stop_at_end=True)


def observed(cluster, name):
    rows = cluster.sql(f"SELECT * FROM {name}")
    columns = execute("copy.db", f"SELECT name, pk FROM pragma_table_info('{name}')")
    return (
        list(rows.columns),
        list(map(tuple, rows)),
        columns,
        execute("copy.db", f"SELECT id, note, day, price FROM {name}"),
    )


@cells(key=KEYS, source=SOURCES, sample=6)
def test_empty_table_has_its_columns(cluster, key, source):
    for name in ("filled", "empty"):
        execute("app.db", f"CREATE TABLE {name} (id INTEGER, note TEXT, day DATE, price REAL, {key})")
    row = "VALUES (1, 'a', '2026-01-05', 2.5)"
    execute("app.db", f"INSERT INTO filled {row}")
    run(cluster, source, "filled")
    run(cluster, source, "empty")
    in_sql, _, in_sink, _ = expected = observed(cluster, "filled")
    assert observed(cluster, "empty") == (in_sql, [], in_sink, [])
    assert (
        list(cluster.sql("SELECT SUM(price), MAX(YEAR(day)), MAX(UCASE(note)) FROM empty")[0]) == [None] * 3
    )

    execute("app.db", f"INSERT INTO empty {row}")
    run(cluster, source, "empty")
    assert observed(cluster, "empty") == expected


@cells(key=KEYS, source=SOURCES, sample=6)
def test_first_row_can_have_a_newer_column(cluster, key, source):
    execute("app.db", f"CREATE TABLE t (id INTEGER, note TEXT, {key})")
    run(cluster, source, "t")
    execute("app.db", "ALTER TABLE t ADD COLUMN price REAL")
    execute("app.db", "INSERT INTO t VALUES (1, 'a', 2.5)")
    run(cluster, source, "t")
    assert execute("copy.db", "SELECT id, note, price FROM t") == [(1, "a", 2.5)]


@cells(source=SOURCES, sample=2)
def test_table_that_was_emptied_gets_new_rows_and_columns(cluster, source, warned):
    execute("app.db", "CREATE TABLE t (id INTEGER PRIMARY KEY, note TEXT)")
    execute("app.db", "INSERT INTO t VALUES (1, 'a')")
    run(cluster, source, "t")
    execute("copy.db", "DELETE FROM t")
    execute("app.db", "ALTER TABLE t ADD COLUMN day DATE")
    execute("app.db", "INSERT INTO t VALUES (2, 'b', '2026-01-05')")
    run(cluster, source, "t")
    assert (2, "2026-01-05") in execute("copy.db", "SELECT id, day FROM t")
    assert all(message.endswith("[sink-table-incomplete]") for message in warned.take())
