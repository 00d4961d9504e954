"""A sink writes the NULL group of a view, and the None group of an application, as NULL where it can."""

import csv
import json
import sqlite3
from contextlib import closing
from dataclasses import dataclass

import pytest

import streamlog
from streamlog import col, connectors, pitfalls, tumbling
from streamlog.cli import main
from streamlog.errors import ConnectorError, DeserializationError


@dataclass
class Ticket:
    status: str | None
    level: int | None


def export(directory, suffix, name):
    """Copy the view, and return the rows of the target."""
    path = directory / f"{name}.{suffix}"
    target = [f"sqlite:///{path}"] if suffix == "db" else [str(path)]
    options = ["--include-keys"] if suffix in ("csv", "jsonl") else []
    assert not main(["connect", "counts", *target, *options, "--quiet"])
    if suffix == "csv":
        return list(csv.DictReader(path.read_text().splitlines()))
    if suffix == "parquet":
        return pytest.importorskip("pyarrow.parquet").read_table(path).to_pylist()
    if suffix == "jsonl":
        return list(map(json.loads, path.read_text().splitlines()))
    return table_rows(path)


def table_rows(path):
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
        groups = [row[column] for row in export(tmp_path, suffix, "first")]
        assert len(groups) == 61 and ("" if suffix == "csv" else None) in groups
        cluster.sql("DROP TABLE counts DELETE TOPIC")
        cluster.sql(f"CREATE TABLE counts WITH (key_in_value=true) AS {select}; SELECT * FROM counts")
        assert [int(row["n"]) for row in export(tmp_path, suffix, "second") if row[column] in (None, "")] == [
            1
        ]
        assert not pitfalls.take()


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with streamlog.open("streamlog-data", shared=True, sync="off") as cluster:
        yield cluster


def count_levels(cluster, levels, kind="plain", drops_none=False):
    """Write tickets, and count them by level with an application or a view."""
    tickets = cluster.declare_topic("tickets", key=str, value=Ticket, partitions=2)
    for level in levels:
        tickets.write(Ticket("open", level), key="k")
    if kind == "view":
        cluster.sql(
            "CREATE TABLE counts AS SELECT level, COUNT(*) AS value FROM tickets WINDOW TUMBLING (SIZE 1 DAY) "
            "GROUP BY level; SELECT * FROM counts"
        )
        return
    app = streamlog.Streams(cluster, "app")
    groups = app.stream(tickets).group_by(col.level)
    counts = (groups.window(tumbling("1d")) if kind == "windowed" else groups).count("s")
    (counts.filter(lambda key, _: key is not None, with_key=True) if drops_none else counts).to("counts")
    app.run(stop_at_end=True)


def copy_to_table(cluster, tolerance="none", **options):
    pytest.importorskip("sqlalchemy")
    with connectors.Worker(cluster) as worker:
        worker.sink(
            "copy", connectors.sql("sqlite:///copy.db", **options), "counts", errors_tolerance=tolerance
        )
        worker.run(stop_at_end=True)
    return table_rows("copy.db")


@pytest.mark.parametrize("is_first", [False, True])
@pytest.mark.parametrize("kind", ["plain", "windowed"])
def test_primary_key_rejects_the_group_of_none(cluster, kind, is_first):
    count_levels(cluster, [None if is_first else 1], kind)
    if not is_first:
        copy_to_table(cluster)
        count_levels(cluster, [None], kind)
    with pytest.raises(ConnectorError, match=r"group of None.*key is not None, with_key=True.*skip"):
        copy_to_table(cluster)
    count_levels(cluster, [2], kind, drops_none=True)
    copy_to_table(cluster, "all")
    count_levels(cluster, [None, 2], kind, drops_none=True)
    keys = {row["key"] if kind == "plain" else int(row["key"][0]) for row in copy_to_table(cluster)}
    assert keys == ({2} if is_first else {1, 2})


def test_tombstone_of_the_group_of_none_deletes_nothing(cluster):
    count_levels(cluster, [1])
    cluster.topic("counts").write(None, key=b"\xff")
    assert copy_to_table(cluster) == [{"key": 1, "value": 1}]


@pytest.mark.parametrize("kind", ["plain", "windowed"])
def test_appended_group_of_none_has_a_null_key(cluster, kind):
    count_levels(cluster, [1, None], kind)
    other, none = sorted(copy_to_table(cluster, key_ignore=True), key=lambda row: row["key"] is None)
    assert none["key"] is None and (kind == "windowed" or other["key"] == 1)
    assert kind == "plain" or none["window_end"] > none["window_start"]


def test_null_group_of_a_view_has_its_window_in_a_table(cluster):
    count_levels(cluster, [None], "view")
    [row] = copy_to_table(cluster)
    assert row["window_end"] > row["window_start"]


@pytest.mark.parametrize("kind", ["windowed", "view"])
def test_parquet_has_a_null_key_with_its_window(cluster, tmp_path, kind):
    pytest.importorskip("pyarrow")
    count_levels(cluster, [1, None], kind)
    [row] = [row for row in export(tmp_path, "parquet", "out") if row["key"] is None]
    assert row["window_end"] > row["window_start"]


@pytest.mark.parametrize(
    ("suffix", "keys"), [("csv", {"1", ""}), ("jsonl", {1, None}), ("parquet", {1, None})]
)
def test_file_has_a_null_key_for_the_group_of_none(cluster, tmp_path, suffix, keys):
    if suffix == "parquet":
        pytest.importorskip("pyarrow")
    count_levels(cluster, [1, None])
    assert {row["key"] for row in export(tmp_path, suffix, "out")} == keys


@pytest.mark.parametrize("kind", ["plain", "windowed"])
def test_consumer_of_string_keys_names_the_group_of_none(cluster, kind):
    count_levels(cluster, [None], kind)
    with cluster.consumer(key_deserializer="str", auto_offset_reset="earliest", stop_at_end=True) as consumer:
        consumer.assign([partition.topic_partition for partition in cluster.topic("counts")])
        with pytest.raises(DeserializationError, match="group of None"):
            list(consumer)
