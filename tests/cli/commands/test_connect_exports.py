"""Files that are exported again, endpoints that are named like folders, and options for exported files."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

pytest.importorskip("sqlalchemy")
pa = pytest.importorskip("pyarrow")
pq = pytest.importorskip("pyarrow.parquet")


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def load(cli):
    def load(name, content, *flags):
        Path(name).write_bytes(content.encode())
        return cli("connect", f"./{name}", "t", *flags, "--format", name.rpartition(".")[2])

    return load


def query(cli, select="SELECT id, n FROM t"):
    return sorted(cli("sql", select, "--format", "csv").text.split()[1:])


def in_database(statement):
    with closing(sqlite3.connect("copy.db", isolation_level=None)) as database:
        return sorted(database.execute(statement))


@pytest.mark.parametrize("key", [(), ("--key", "id"), ("--key", "n,id")])
def test_replaced_rows_reach_sql_and_a_database(cli, load, key):
    cli("topics", "create", "t", "--partitions", "2", "--config", "retention.ms=-1")
    exports = [("a.csv", ["1,5", "2,6", "3,7"]), ("b.csv", ["1,5", "3,8"]), ("a.csv", [])]
    for name, rows in [*exports, exports[0]]:
        done = load(name, "\r\n".join(["id,n", *rows]), "sqlite:///copy.db", "--replace", *key)
        assert (done.code, done.err) == (0, "")
        assert [f"{id},{n}" for id, n in in_database("SELECT id, n FROM t")] == rows
        assert query(cli) == rows
    assert "copied 1 record " in load("c.csv", "id,n\n1,5\n2,6\n", "--replace", *key).text


def test_replace_reads_json_and_parquet(cli, load):
    load("a.json", '[{"id": 1, "n": 5}, {"id": 2, "n": 6}]', "--replace", "--key", "id")
    pq.write_table(pa.table({"id": [2], "n": [7]}), "a.parquet")
    cli("connect", "./a.parquet", "t", "--replace", "--key", "id")
    assert query(cli) == ["2,7"]
    load("a.json", "[]", "--replace", "--key", "id")
    assert query(cli) == []


@pytest.mark.parametrize(
    ("name", "content", "cause"),
    [
        ("b.csv", "", "is empty"),
        ("b.json", "\n", "is empty"),
        ("b.csv", "id,n\n2,1\n2,2\n", "repeats the key '2'"),
        ("b.csv", "id,n\n2,1\n,2\n", "has no key"),
        ("b.csv", "code,n\n2,1\n", "no key column"),
        ("b.json", '[\n{"id": 2},\n{"id', "invalid JSON"),
        ("b.json", '[\n{"id": 2},\n{"id": 3}\n', "invalid JSON"),
    ],
)
def test_failed_export_replaces_nothing(cli, load, name, content, cause):
    load("a.csv", "id,n\n1,5\n", "--replace", "--key", "id")
    done = load(name, content, "--replace", "--key", "id")
    assert done.code == 1 and cause in done.err
    assert query(cli) == ["1,5"]


def test_rows_without_keys_are_not_mixed_with_replaced_ones(cli, load):
    load("a.csv", "id,n\n1,5\n")
    assert "into a new topic with --replace" in load("a.csv", "id,n\n2,6\n").err
    assert "streamlog topics delete t" in load("a.csv", "id,n\n2,6\n", "--replace").err
    cli("topics", "delete", "t", "--yes")
    load("a.csv", "id,n\n2,6\n", "--replace")
    assert "was imported with --replace" in load("a.csv", "id,n\n3,6\n").err
    assert query(cli) == ["2,6"]


@pytest.mark.parametrize(
    ("name", "warning"), [("a.csv", "has replaced a file"), ("b.csv", "has the key '1'")]
)
def test_corrected_row_gets_advice_that_works(cli, load, name, warning):
    load("a.csv", "id,n\n1,5\n2,6\n", "--key", "id")
    advice = load(name, "id,n\n1,7\n", "--key", "id").err
    assert warning in advice and "--replace" in advice and "otat" not in advice
    load(name, "id,n\n1,7\n", "--key", "id", "--replace")
    assert query(cli) == ["1,7"]


@pytest.mark.parametrize(
    ("rows", "statement", "count"),
    [
        ("1,5\n1,6\n", "SELECT 1", 3),
        ("1,5\n", "CREATE TABLE t (id INT PRIMARY KEY, n INT)", 1),
        ("1,5\n", "CREATE STREAM t (id INT, n INT)", 2),
    ],
)
def test_keys_of_events_and_of_declared_topics_may_repeat(cli, load, rows, statement, count):
    assert not load("a.csv", f"id,n\n{rows}", "--key", "id").err
    cli("sql", statement)
    assert not load("b.csv", "id,n\n1,7\n", "--key", "id").err
    assert len(query(cli)) == count


def test_null_strings_apply_to_text_columns(cli, load):
    assert not load("a.csv", "id,n\n1,NA\n?,\\N\n3,x\n", "--null-value", "\\N", "--null-value", "?").err
    assert query(cli, "SELECT SUM(id), COUNT(n) FROM t") == ["4,2"]


@pytest.mark.parametrize(("flags", "lines"), [(("--no-strip-cr",), b"a\r\nb\r\n"), ((), b"a\nb\n")])
def test_windows_lines_need_no_warning(cli, flags, lines):
    Path("windows.log").write_bytes(b"a\r\nb\r\n")  # other tests' folders have rotated copies of app.log
    assert not cli("connect", "./windows.log", "t", *flags).err
    assert cli("consume", "t").out == lines


@pytest.mark.parametrize(
    "endpoints", ["logs/*.log logs ./lake", "logs logs lake", "logs lines ./lake", "run connectors.toml"]
)
def test_topic_may_be_named_like_a_folder(cli, endpoints):
    Path("logs").mkdir()
    Path("lake").mkdir()
    Path("logs/app.log").write_text("start\nstop\n")
    Path("connectors.toml").write_text(
        'a = {from = "logs/", to = "logs"}\nb = {from = ["logs"], to = "./lake"}'
    )
    assert cli("connect", *endpoints.split()).code == 0
    assert len(pq.read_table("lake")) == 2


def test_formulas_can_be_exported_unchanged(load):
    load("a.csv", "id,n\n1,=A1\n", "./out.csv", "--no-escape-formulas")
    assert Path("out.csv").read_text().split()[-1] == "1,=A1"


def test_quiet_shows_named_warnings(load):
    done = load("a.csv", "id,n\n1,5\n2\n", "--quiet")
    assert not done.text and "[input-skipped]" in done.err


def test_keys_are_not_added_to_a_file_that_has_no_column_for_them(load):
    load("a.csv", "id,n\n1,5\n", "./out.csv", "--key", "id")
    arguments = "b.csv", "id,n\n2,6\n", "./out.csv", "--key", "id", "--include-keys"
    assert "no column for keys; delete it" in load(*arguments).err
    Path("out.csv").unlink()
    load(*arguments)
    assert Path("out.csv").read_text().split() == ["key,id,n", "1,1,5", "2,2,6"]


@pytest.mark.parametrize("journal", ["delete", "wal"])
def test_sqlite_columns_may_be_named_true_and_false(cli, journal):
    in_database(f"PRAGMA journal_mode={journal}")
    in_database('CREATE TABLE t ("true" TEXT PRIMARY KEY, "false" NUMERIC(8, 2))')
    in_database("INSERT INTO t VALUES ('cat', 4.5)")
    assert not cli("connect", "sqlite:///copy.db", "t", "--table", "t").err
    assert query(cli, 'SELECT "true", "false" FROM t') == ["cat,4.50"]


def test_polars_reads_the_directory_by_a_pattern(load):
    polars = pytest.importorskip("polars")
    load("a.csv", "id,n\n1,5\n", "lake/")
    assert polars.read_parquet("lake/**/*.parquet", hive_partitioning=True)["n"].to_list() == [5]


@pytest.mark.parametrize(("flag", "expected"), [("--key-ignore", [(1,), (2,)]), ("--no-key-ignore", [(2,)])])
def test_repeated_key_fails_the_command_until_a_flag_states_the_intent(cli, flag, expected):
    Path("in.jsonl").write_text('{"n":1}\n{"n":2}\n')
    cli("produce", "t", "in.jsonl", "--create", "--key", "ann")
    done = cli("connect", "t", "sqlite:///copy.db")
    assert done.code == 1 and flag in done.err
    cli("connect", "t", "sqlite:///copy.db", flag)
    assert in_database("SELECT n FROM t") == expected
