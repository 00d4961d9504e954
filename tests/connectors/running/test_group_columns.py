"""The exports of a view have its grouping columns."""

import csv
import json
import sqlite3
from contextlib import closing
from datetime import date
from decimal import Decimal
from pathlib import Path

import pytest
from msgspec.structs import replace

import streamlog
from streamlog import connectors
from streamlog.connectors.running import sink_readings
from streamlog.errors import ConnectorError

DAY = "2026-01-05"
VIEW = "SELECT day, SUM(n) AS n, shop FROM sales GROUP BY day, shop"
DATABASE = "sqlite:///report.db"


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    pytest.importorskip("sqlalchemy")
    monkeypatch.chdir(tmp_path)
    with streamlog.open(":memory:", num_partitions=2) as cluster:
        cluster.sql(f"""
            CREATE TABLE sales (id INT PRIMARY KEY, day DATE, shop STRING, price DECIMAL(4, 2), n INT);
            INSERT INTO sales VALUES (1, '{DAY}', '007', 1.5, 1), (2, '{DAY}', '7', 1.5, 2)
        """)
        yield cluster


def export(cluster, sink, **options):
    with connectors.Worker(cluster) as worker:
        worker.sink("report", sink, "v", **options)
        worker.run(stop_at_end=True)


def execute(statement):
    with closing(sqlite3.connect("report.db")) as database, database:
        database.row_factory = sqlite3.Row
        return list(map(dict, database.execute(statement)))


def lines(path):
    return Path(path).read_text().splitlines()


def parquet_rows():
    table = pytest.importorskip("pyarrow.parquet").read_table("v.parquet")
    return table.drop_columns(["key", "_partition", "_offset", "_timestamp"]).to_pylist()


def change(cluster):
    """Delete the group of shop 7, and add one whose shop is NULL."""
    cluster.sql(f"INSERT INTO sales VALUES (2, '{DAY}', NULL, 1.5, 2)")


TARGETS = {
    "csv": (lambda: connectors.file("v.csv"), lambda: list(csv.DictReader(lines("v.csv")))),
    "jsonl": (lambda: connectors.file("v.jsonl"), lambda: list(map(json.loads, lines("v.jsonl")))),
    "parquet": (lambda: connectors.parquet("v.parquet"), parquet_rows),
    "sqlite": (lambda: connectors.sql(DATABASE), lambda: execute("SELECT day, n, shop FROM v")),
}


@pytest.mark.parametrize("options", ["", "WITH (key_format='JSON')", "WITH (format='AVRO')"])
@pytest.mark.parametrize("target", TARGETS)
def test_export_equals_the_view(cluster, target, options):
    sink, read = TARGETS[target]
    cluster.sql(f"CREATE TABLE v {options} AS {VIEW}")
    export(cluster, sink())
    change(cluster)
    export(cluster, sink())
    day = date.fromisoformat(DAY) if target == "parquet" else DAY
    rows = [(day, "1", "007"), (day, "2", "")] if target == "csv" else [(day, 1, "007"), (day, 2, None)]
    assert sorted(read(), key=lambda row: row["n"]) == [
        dict(zip(("day", "n", "shop"), row, strict=True)) for row in rows
    ]


def test_decimal_group_keeps_its_type(cluster):
    cluster.sql("CREATE TABLE v AS SELECT DISTINCT price FROM sales")
    export(cluster, connectors.parquet("v.parquet"))
    assert parquet_rows() == [{"price": Decimal("1.50")}]


def test_file_has_the_bounds_of_windows(cluster):
    cluster.sql("""
        CREATE STREAM clicks (page STRING);
        INSERT INTO clicks (page, rowtime) VALUES (NULL, 1);
        CREATE TABLE v AS SELECT page, COUNT(*) AS n FROM clicks WINDOW TUMBLING (SIZE 1 DAY) GROUP BY page
    """)
    export(cluster, connectors.file("v.csv"))
    assert lines("v.csv") == [
        "page,n,window_start,window_end",
        ",1,1970-01-01T00:00:00Z,1970-01-02T00:00:00Z",
    ]


TOTALS = """
    CREATE STREAM clicks (page STRING);
    INSERT INTO clicks (page, rowtime) VALUES ('a', 0);
    CREATE TABLE v {} AS SELECT COUNT(*) AS n FROM clicks WINDOW {}
"""


@pytest.mark.parametrize("options", ["", "WITH (format='AVRO')"])
@pytest.mark.parametrize(("window", "end"), [("TUMBLING (SIZE 1 DAY)", 2), ("SESSION (1 DAY)", 1)])
@pytest.mark.parametrize("target", ["csv", "jsonl"])
def test_file_has_the_bounds_of_windows_without_group_by(cluster, target, window, end, options):
    sink, read = TARGETS[target]
    cluster.sql(TOTALS.format(options, window))
    export(cluster, sink())
    cluster.sql("INSERT INTO clicks (page, rowtime) VALUES ('b', 0)")
    export(cluster, sink())
    assert [(int(row["n"]), row["window_start"], row["window_end"]) for row in read()] == [
        (2, "1970-01-01T00:00:00Z", f"1970-01-0{end}T00:00:00Z")
    ]


@pytest.mark.parametrize("began", ["user", "earlier release"])
def test_file_that_was_begun_without_bounds_keeps_its_layout(cluster, monkeypatch, began):
    cluster.sql(TOTALS.format("", "TUMBLING (SIZE 1 DAY)"))
    if began == "user":
        Path("v.csv").write_text("key,n\n")
    else:
        reading = sink_readings.Reading
        with monkeypatch.context() as patch:
            patch.setattr(sink_readings, "Reading", lambda has_group_columns, **fields: reading(**fields))
            export(cluster, connectors.file("v.csv"))
    cluster.sql("INSERT INTO clicks (page, rowtime) VALUES ('b', 86400000)")
    export(cluster, connectors.file("v.csv"))
    assert lines("v.csv") == ["key,n", "all@0,1", "all@86400000,1"]


def test_history_names_the_deleted_group(cluster):
    cluster.sql(f"CREATE TABLE v AS {VIEW}; SELECT * FROM v")
    change(cluster)
    export(cluster, connectors.file("v.csv", append=True))
    header, *rows = lines("v.csv")
    assert header == "day,n,shop,_op" and f"{DAY},,7,delete" in rows


@pytest.mark.parametrize(
    ("columns", "key", "rows"),
    [
        ("key TEXT PRIMARY KEY, n INT", None, [(f'["{DAY}","007"]', 1)]),
        ("id TEXT PRIMARY KEY, SHOP TEXT, n INT", None, [(f'["{DAY}","007"]', "007", 1)]),
        ("day DATE, shop TEXT, n INT, PRIMARY KEY (day, shop)", None, [(DAY, "007", 1)]),
        (None, "day,shop", [("007", DAY, 1)]),
    ],
)
def test_chosen_table_gets_its_columns_and_deletions(cluster, columns, key, rows):
    if columns:
        execute(f"CREATE TABLE v ({columns})")
    cluster.sql(f"CREATE TABLE v AS {VIEW} HAVING shop IS NOT NULL")
    export(cluster, connectors.sql(DATABASE, key=key))
    change(cluster)
    export(cluster, connectors.sql(DATABASE, key=key))
    assert [set(row.values()) for row in execute("SELECT * FROM v")] == list(map(set, rows))


def test_primary_key_that_merges_groups_is_rejected(cluster):
    execute("CREATE TABLE v (day DATE PRIMARY KEY, n INT)")
    cluster.sql(f"CREATE TABLE v AS {VIEW}")
    with pytest.raises(ConnectorError, match="different keys would share a row"):
        export(cluster, connectors.sql(DATABASE))


def test_record_with_a_transformed_key_gets_no_columns(cluster):
    cluster.sql(f"CREATE TABLE v AS {VIEW}")
    export(
        cluster,
        connectors.file("v.csv"),
        transform=lambda record: replace(record, key=b"k%d" % len(record.key)),
    )
    assert lines("v.csv")[0] == "key,n"


@pytest.mark.parametrize("target", ["jsonl", "sqlite"])
def test_target_of_an_earlier_release_keeps_its_layout(cluster, monkeypatch, target):
    sink, read = TARGETS[target]
    cluster.sql(f"CREATE TABLE v AS {VIEW}")
    reading = sink_readings.Reading
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(
            sink_readings, "Reading", lambda has_group_columns, **fields: reading(**fields)
        )
        export(cluster, sink())
    change(cluster)
    export(cluster, sink())
    assert [set(row) for row in (execute("SELECT * FROM v") if target == "sqlite" else read())] == [
        {"key", "n"}
    ] * 2
