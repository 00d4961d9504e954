"""An excluded value is in no topic, position, dead letter or message."""

import json
import os
from pathlib import Path

import pyarrow.parquet
import pytest

import streamlog
from streamlog import connectors
from streamlog.cli import main
from streamlog.errors import ConnectorError
from tests.promises.archives import execute
from tests.support.waiting import until

SECRET = "swordfish"
ROW = {"id": 1, "Password": SECRET, "n": 5}
DATABASE = "sqlite:///in.db"
COMMANDS = {
    "csv": "./in.csv t --format csv",
    "replace": "./in.csv t --format csv --key id --replace",
    "json": "./in.json t --format json",
    "parquet": "./in.parquet t",
    "pattern": r"./in.log t --pattern ^(?P<id>\d):(?P<password>\w+):(?P<n>\d)",
    "table": f"{DATABASE} t --table t",
    "poll": f"{DATABASE} t --poll id",
    "implicit": f"{DATABASE} t",
}


@pytest.fixture(autouse=True)
def sources(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("in.csv").write_text(f"id,Password,n\n1,{SECRET},5")
    os.utime(
        "in.csv", (0, 0)
    )  # The last row of a finished file is copied, and is normally kept in the position.
    Path("in.json").write_text(json.dumps(ROW))
    Path("in.log").write_text(f"1:{SECRET}:5")
    pyarrow.parquet.write_table(pyarrow.Table.from_pylist([ROW]), "in.parquet")
    execute("in.db", "CREATE TABLE t (id INTEGER PRIMARY KEY, Password TEXT, n INT)")
    execute("in.db", f"INSERT INTO t VALUES (1, '{SECRET}', 5)")


@pytest.fixture
def cluster(sources):
    with streamlog.open("streamlog-data", shared=True, sync="off") as cluster:
        yield cluster
        assert not any(
            SECRET.encode() in (record.value or b"")
            for name in cluster.topics
            for record in cluster.topic(name).read()
        )


def connect(source, *flags):
    return main(
        [
            "connect",
            *COMMANDS[source].split(),
            "--sync",
            "off",
            *["--complete"] * (source == "pattern"),
            *flags,
        ]
    )


def columns(cluster, topic="t"):
    return [list(json.loads(record.value)) for record in cluster.topic(topic).read()]


@pytest.mark.parametrize("source", COMMANDS)
def test_column_is_left_out_and_a_misspelled_name_copies_nothing(cluster, capfd, source):
    assert connect(source, "--exclude", "pasword") == 1
    assert "no column 'pasword'" in capfd.readouterr().err
    assert connect(source, "--exclude", "password") == 0
    assert columns(cluster) == [["id", "n"]]
    assert cluster.sql("SELECT SUM(n) FROM t")[0][0] == 5


@pytest.mark.parametrize(
    ("source", "line"),
    [
        ("csv", f"2,5,{SECRET},6"),
        ("csv", f"{SECRET},6"),
        ("csv", f'"2,{SECRET},6'),
        ("json", f'{{"id": 2, "password": {SECRET}}}'),
        ("pattern", f"two:{SECRET}:6"),
    ],
)
def test_line_whose_columns_are_unclear_is_rejected_without_its_text(cluster, capfd, source, line):
    with open(COMMANDS[source].split()[0], "a") as file:
        file.write(f"\n{line}\n")
    assert connect(source, "--exclude", "password", "--complete", "--quiet") == 1
    assert connect(source, "--exclude", "password", "--complete", "--dead-letters", "letters", "--quiet") == 0
    [letter] = cluster.topic("letters").read()
    assert SECRET not in repr((letter.value, letter.headers))
    messages = capfd.readouterr().err
    assert "[input-skipped]" in messages and SECRET not in messages
    assert columns(cluster) == [["id", "n"]]


@pytest.mark.parametrize("source", ["replace", "table", "poll"])
def test_key_cannot_be_excluded(cluster, source):
    assert connect(source, "--exclude", "id") != 0


def test_qualified_name_selects_one_table_and_its_changes_are_not_copied(cluster):
    execute("in.db", "CREATE TABLE hints AS SELECT 'fish' AS password")
    for _ in range(2):
        with connectors.Worker(cluster) as worker:
            worker.source("all", connectors.tables(DATABASE, exclude="t.password"), to="app")
            worker.run(stop_at_end=True)
        execute("in.db", "UPDATE t SET password = 'changed'")
    assert (columns(cluster, "app.t"), columns(cluster, "app.hints")) == ([["id", "n"]], [["password"]])


@pytest.mark.parametrize("is_running", [False, True])
def test_import_stops_if_one_of_its_tables_loses_an_excluded_column(cluster, is_running):
    execute("in.db", "CREATE TABLE u (id INTEGER PRIMARY KEY, password TEXT)")

    def rename():
        execute("in.db", "ALTER TABLE t RENAME Password TO hash")

    def run(exclude, meanwhile=None):
        with connectors.Worker(cluster) as worker:
            worker.source("all", connectors.tables(DATABASE, exclude=exclude), to="db")
            if meanwhile:
                until(lambda: worker.copied)
                meanwhile()
            worker.run(stop_at_end=not meanwhile)

    if not is_running:
        run("password")
        rename()
    with pytest.raises(ConnectorError, match=r"'t' has lost the excluded column 'Password'.*TABLE\.Password"):
        run("password", rename if is_running else None)
    run(["u.password", "hash"])
    assert columns(cluster, "db.t") == [["id", "n"]]
