"""The hints and warnings of `streamlog connect` for a missing option, and composite keys."""

from pathlib import Path

import pytest

from tests.connectors.databases.helpers import run


@pytest.fixture
def store(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("a.csv").write_text("a,b\n1,1\n1,2\n1,1\n")
    return "data"


def test_composite_key_for_a_database(cli):
    assert cli("connect", "./a.csv", "t", "--format", "csv").err == ""
    assert cli("connect", "t", "sqlite:///o.db", "--key", "a,b").code == 0
    assert run("sqlite:///o.db", "SELECT * FROM t ORDER BY b") == [(1, 1), (1, 2)]


def test_csv_without_format_gets_a_hint(cli):
    assert "--format csv" in cli("connect", "./a.csv", "t").err


def test_topic_pattern_gets_a_hint(cli):
    cli("connect", "ch.*", "sqlite:///o.db").failed(2, "DATABASE ch sqlite:///o.db --all-tables")


def test_table_that_cannot_be_imported_is_named_and_the_others_are_copied(cli):
    url = "sqlite:///a.db"
    run(url, "CREATE TABLE a (k TEXT PRIMARY KEY)", "INSERT INTO a VALUES (NULL), (NULL)")
    run(url, "CREATE TABLE b (n INT)", "INSERT INTO b VALUES (1)")
    result = cli("connect", url, "t", "--all-tables")
    assert result.code == 1 and "incomplete: table a: " in result.err and "copied 1 record " in result.text
    run(url, "UPDATE a SET k = rowid")
    result = cli("connect", url, "t", "--all-tables")
    assert (result.code, result.err) == (0, "") and "copied 2 records" in result.text
