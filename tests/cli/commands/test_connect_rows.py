"""Key columns, Parquet input, arrays inside JSON documents, and log lines as rows."""

import gzip
import json
import sqlite3
from contextlib import closing
from datetime import UTC, date, datetime, time
from decimal import Decimal
from pathlib import Path

import pytest

import streamlog
from streamlog import connectors
from streamlog.connectors.files import file_source

pytest.importorskip("sqlalchemy")
pa = pytest.importorskip("pyarrow")
pq = pytest.importorskip("pyarrow.parquet")


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture(params=["connect", "produce"])
def load(request, cli):
    if request.param == "connect":
        return lambda path, *flags: cli("connect", f"./{path}", "t", *flags)
    return lambda path, *flags: cli("produce", "t", path, "--create", *flags)


def rows(cli, topic="t"):
    return [json.loads(line) for line in cli("consume", topic).text.splitlines()]


@pytest.mark.parametrize(
    ("key", "columns", "where"),
    [
        ("ID", "id INT PRIMARY KEY", "id = 1000"),
        ("code", "code STRING PRIMARY KEY", "code = '007'"),
        ("day", "day DATE PRIMARY KEY", "day = DATE '2024-03-31'"),
        ("id,code", "id INT PRIMARY KEY, code STRING PRIMARY KEY", "id = 1000 AND code = '007'"),
    ],
)
def test_table_finds_rows_by_their_key_column(cli, key, columns, where):
    Path("a.csv").write_text("id;code;day;name\n1.000,0;007;31.03.2024;old\n2;008;01.04.2024;other\n")
    Path("b.csv").write_text("id,code,day,name\n1000,007,2024-03-31,new\n")
    cli("topics", "create", "t", "--partitions", "3")
    for path in ("./a.csv", "./b.csv"):
        assert cli("connect", path, "t", "--format", "csv", "--key", key, "--append").code == 0
    assert cli("sql", f"CREATE TABLE p ({columns}, name STRING) WITH (kafka_topic='t')").code == 0
    assert cli("sql", f"SELECT name FROM p WHERE {where}", "--json").json == [{"name": "new"}]
    assert len(cli("sql", "SELECT name FROM p", "--json").json) == 2


def test_wrong_key_column_can_be_corrected(cli, store):
    Path("a.csv").write_text("id,name\n1,a\n,b\n")
    cli("connect", "./a.csv", "t", "--key", "id").failed(2, "--format csv")
    wrong = cli("connect", "./a.csv", "t", "--format", "csv", "--key", "no")
    assert wrong.code == 1 and "no key column 'no'; it has id, name" in wrong.err
    assert "got no key" in cli("connect", "./a.csv", "t", "--format", "csv", "--key", "id").err
    cli("connect", "./a.csv", "lines")
    assert "are now format=csv" in cli("connect", "./a.csv", "lines", "--format", "csv").err
    with streamlog.open(store) as cluster:
        assert [record.key for record in cluster.topic("t")[0].read()] == [b"1", None]
        assert (
            cluster.topic("t").config["retention.ms"] == "-1" == cluster.topic("lines").config["retention.ms"]
        )


def test_parquet_keeps_its_types(cli, load):
    values = {
        "id": 1,
        "price": Decimal("12345678901234567.10"),
        "day": date(2024, 3, 1),
        "opens": time(9, 30),
        "local": datetime(2024, 3, 1, 12),
        "at": datetime(2024, 3, 1, 12, tzinfo=UTC),
        "logo": b"\0\xff",
        "ok": True,
        "zip": "007",
    }
    table = pa.table({name: [value, None] for name, value in values.items()})
    pq.write_table(table, "a.parquet")
    assert load("a.parquet").code == cli("connect", "t", "lake/").code == 0
    assert pq.read_table("lake", columns=list(values)).to_pylist() == table.to_pylist()


def test_parquet_values_that_json_lacks(cli, load):
    columns = {
        "small": pa.array([19.99], pa.float32()),
        "limits": [[float("inf")]],
        "times": pa.array([[1001]], pa.list_(pa.timestamp("ns", "Europe/Berlin"))),
        "tags": pa.array([{"a": [(1, "x")]}], pa.struct({"a": pa.map_(pa.int8(), pa.string())})),
        "kind": pa.array(["a"]).dictionary_encode(),
    }
    pq.write_table(pa.table(columns), "a")
    Path("a.gz").write_bytes(gzip.compress(Path("a").read_bytes()))
    assert load("a.gz", "--format", "parquet").code == 0
    expected = [19.99, ["Infinity"], ["1970-01-01T00:00:00.000001Z"], {"a": {"1": "x"}}, "a"]
    assert rows(cli) == [dict(zip(columns, expected, strict=True))]
    Path("b.parquet").write_bytes(Path("a").read_bytes()[:-9])
    result = load("b.parquet")
    assert result.code == 1 and "not a complete, valid Parquet file" in result.err


def test_partitioned_directory_is_read_once(cli):
    expected = [{"n": 1, "city": "São Paulo", "year": 2024}, {"n": 2, "city": None, "year": 2025}]
    pq.write_to_dataset(pa.Table.from_pylist(expected), "lake", ["city", "year"])
    Path("lake/_SUCCESS").write_text("done\n")
    for path in ("lake/", "lake/", "lake/**/*.parquet"):
        assert cli("connect", path, "t").code == 0
    assert sorted(rows(cli), key=lambda row: row["n"]) == expected


def test_parquet_resumes_inside_a_row_group(monkeypatch):
    monkeypatch.setattr("streamlog.files.parquet_rows.BATCH_ROWS", 2)
    monkeypatch.setattr(file_source, "BATCH_FILES_MAX", 1)
    pq.write_table(pa.table({"n": range(12)}), "a.parquet", row_group_size=5)
    keys = []
    position = None
    for _ in range(8):
        with closing(connectors.files("a.parquet", key="n")(position)) as batches:
            records, position = next(batches)
        keys += [int(record.key) for record in records]
    assert keys == list(range(12))


@pytest.mark.parametrize("indent", [None, 2])
def test_array_inside_a_document(cli, load, indent):
    items = [{"timestamp": "2024-03-01T00:00:00Z", "value": 21.5}, {"key": "a"}]
    Path("a.json").write_text(json.dumps({"count": 2, "result": {"rows": items}}, indent=indent))
    for path, message in (("data", "no 'data' in an object with 'count', 'result'"), ("result", "no array")):
        result = load("a.json", "--items", path)
        assert result.code == 1 and message in result.err
    assert load("a.json", "--items", "result.rows").code == 0
    assert rows(cli) == items


def test_log_lines_reach_sinks_with_the_columns_of_sql(cli):
    Path("a.log").write_bytes(b"2026-01-05 10:00:01,500 - shop - ERROR - no reply\n  at line 3\n")
    cli("topics", "create", "t", "--partitions", "2")
    cli("connect", "./a.log", "t", "--parse-logs").failed(2, "needs a sink")
    assert cli("connect", "./a.log", "t", "sqlite:///a.db", "--parse-logs").err == ""
    select = "SELECT component, level, message, value FROM t ORDER BY value"
    with closing(sqlite3.connect("a.db")) as database:
        found = database.execute(select).fetchall()
    assert found == [tuple(row.values()) for row in cli("sql", select, "--json").json]
    cli("connect", "t", "lake/", "--parse-logs")
    assert set(pq.read_table("lake")["time"].to_pylist()) == {datetime(2026, 1, 5, 10, 0, 1, 500_000), None}
    cli("produce", "words", "--create", stdin=b"hello\n")
    cli("connect", "words", "./out.jsonl", "--parse-logs")
    assert Path("out.jsonl").read_text() == '{"value":"hello"}\n'
