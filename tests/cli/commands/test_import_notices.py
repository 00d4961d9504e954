"""The notices of commands that import files, and their remedies."""

from pathlib import Path

import pytest

import streamlog


@pytest.fixture(autouse=True)
def _files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("nightly.log").write_bytes(b"started\n")
    Path("books.csv").write_text('price,shelves\n9.50,3\n4.25,"3,10"\n')


@pytest.mark.parametrize(("option", "expected"), [("shelves=string", "3,10"), ("shelves=double", 3.1)])
def test_two_decimal_marks_are_reported_unless_an_option_decides(cli, store, option, expected):
    assert f"--types {option}" in cli("connect", "./books.csv", "first", "--format", "csv").err
    streamlog.pitfalls.take()
    assert cli("connect", "./books.csv", "t", "--format", "csv", "--types", option).err == ""
    with streamlog.open(store) as cluster:
        assert cluster.sql("SELECT shelves FROM t")[1][0] == expected


@pytest.mark.parametrize("command", ["connect ./{} t --format csv", "produce t {} --format csv --create"])
def test_separate_commands_share_the_types_of_their_topic(cli, command):
    for day, row in enumerate(["NULL,25/03/2026", "9.5,NA", "NULL,01/02/2026"]):
        Path(f"day{day}.csv").write_text(f"id,fine,due\n{day},{row}\n")
        assert cli(*command.format(f"day{day}.csv").split()).code == 0
    result = cli("sql", "SELECT COUNT(fine), MAX(fine), MIN(due) FROM t", "--format", "csv")
    assert result.text.splitlines()[1] == "1,9.5,2026-02-01"
