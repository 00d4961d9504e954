"""A command that runs again with new input makes a correct copy, or exits with 1."""

import os
import sqlite3
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest

pytest.importorskip("sqlalchemy")
_TIMES = count(10**9)


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch, cli):
    monkeypatch.chdir(tmp_path)
    Path("in").mkdir()
    cli("topics", "create", "t", "--partitions", "2")


def save(name, content):
    Path("in", name).write_text(content)
    os.utime(f"in/{name}", (next(_TIMES),) * 2)


def lines(path):
    header, *rows = Path(path).read_text().splitlines()
    return [header, *sorted(rows)]


def column(cli, name):
    return [row[name] for row in cli("sql", f"SELECT {name} FROM t ORDER BY {name}", "--json").json]


def test_append_in_a_chain_applies_to_the_import_only(cli):
    for name, rows in ("1.csv", "a,1\nb,2\n"), ("2.csv", "a,5\n"):
        save(name, "sku,price\n" + rows)
        assert cli("connect", "./in", "t", "./o.csv", "--format", "csv", "--key", "sku", "--append").code == 0
    assert lines("o.csv") == ["sku,price", "a,5", "b,2"]


def test_sink_of_a_chain_gets_append_in_a_command_of_its_own(cli):
    chain = "connect", "./in", "t", "./o.csv", "--format", "csv", "--key", "sku", "--append"
    save("1.csv", "sku,price\na,1\n")
    assert cli(*chain).code == 0
    with open("o.csv", "a", newline="") as file:
        file.write("mine,0\r\n")
    save("2.csv", "sku,price\na,5\n")
    result = cli(*chain)
    assert result.code == 1 and "command of its own" in result.err
    assert cli("connect", "t", "./o.csv", "--append").code == 0
    assert lines("o.csv") == ["sku,price", "a,1", "a,5", "mine,0"]


def test_export_of_events_gains_the_column_of_a_later_file(cli):
    for name, content in ("1.csv", "id,n\n1,a\n"), ("2.csv", "id,n,x\n2,b,c\n"):
        save(name, content)
        assert cli("connect", "./in", "t", "./o.csv", "--format", "csv").code == 0
    assert lines("o.csv") == ["id,n,x", "1,a,", "2,b,c"]


def test_snapshot_that_lacks_its_usual_newline_replaces_nothing(cli):
    words = "connect", "./in/s.csv", "t", "--format", "csv", "--key", "sku", "--replace"
    save("s.csv", "sku,price\na,15\nb,22\nc,31\n")
    assert cli(*words).code == 0
    save("s.csv", "sku,price\na,15\nb,2")
    for _ in range(2):
        result = cli(*words)
        assert result.code == 1 and "--complete" in result.err and column(cli, "price") == [15, 22, 31]
    assert cli(*words, "--complete").code == 0 and column(cli, "price") == [2, 15]
    save("s.csv", "sku,price\na,16")
    assert cli(*words).code == 0 and column(cli, "price") == [16]


@pytest.mark.parametrize(
    "row", ['{"timestamp":"2027-01-01T10:00:00Z","value":21.5}', '{"topic":"a","value":21.5}']
)
def test_rows_that_resemble_records_need_a_decision(cli, row):
    save("r.json", f"[{row}]")
    words = "connect", "./in", "t", "./o.jsonl", "--format", "json"
    result = cli(*words)
    assert result.code == 1 and "--no-envelopes" in result.err
    assert cli(*words, "--no-envelopes").code == 0 and lines("o.jsonl") == [row]


def test_paused_connector_fails_a_run_that_should_end(cli):
    save("a.csv", "id\n1\n")
    Path("c.toml").write_text('[imp]\nfrom = "./in"\nto = "t"\nformat = "csv"\n')
    assert [cli("connect", *words).code for words in (("run", "c.toml"), ("pause", "imp"))] == [0, 0]
    save("b.csv", "id\n2\n")
    result = cli("connect", "run", "c.toml", "--quiet")
    assert result.code == 1 and "`streamlog connect resume imp`" in result.err
    assert [cli("connect", *words).code for words in (("resume", "imp"), ("run", "c.toml"))] == [0, 0]
    assert column(cli, "id") == [1, 2]


@pytest.mark.parametrize(
    ("first", "second", "amounts"),
    [
        ('id,x\n1,"3,400.50"\n', 'id,x\n2,"1,500"\n', [1500, 3400.5]),
        ("id,x\n1,2.5\n", 'id,x\n2,"1,500"\n', [2.5, 1500]),
        ("id;x\n1;2,5\n", "id;x\n2;1.500\n", [2.5, 1500]),
        ("id,x\n1,2.5\n", "id;x\n2;1,500\n", None),
        ("id,x\n1,2\n", 'id,x\n2,"1,500"\n', None),
    ],
)
def test_earlier_file_with_the_same_separator_settles_the_decimal_mark(cli, first, second, amounts):
    for name, content in ("1.csv", first), ("2.csv", second):
        save(name, content)
        result = cli("connect", "./in", "t", "--format", "csv")
    assert column(cli, "x") == amounts if amounts else "--decimal" in result.err


def test_missing_directory_of_an_export_is_not_retried(cli):
    cli("produce", "t", stdin=b"{}\n")
    result = cli("connect", "t", "./missing/o.csv")
    assert result.code == 1 and "directory of ./missing/o.csv" in result.err and "retry" not in result.err


def test_export_of_an_empty_table_has_its_header(cli):
    with closing(sqlite3.connect("a.db", isolation_level=None)) as database:
        for statement, rows in (
            ("CREATE TABLE t (id INT PRIMARY KEY, n INT)", []),
            ("INSERT INTO t VALUES (1, 2)", ["1,2"]),
            ("UPDATE t SET n = 3", ["1,3"]),
        ):
            database.execute(statement)
            assert cli("connect", "sqlite:///a.db", "t", "./o.csv").code == 0
            assert lines("o.csv") == ["id,n", *rows]
