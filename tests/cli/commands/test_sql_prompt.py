"""The prompt of `streamlog sql`."""

from typing import Any

import pytest

import streamlog
from streamlog.cli.commands.sql import names_for
from streamlog.cli.commands.sql_prompt import completions, run_prompt
from streamlog.cli.terminal import Terminal
from streamlog.client.rows import Rows
from streamlog.errors import SqlError


def test_statements_span_lines_and_errors_do_not_end_the_session(capsys: pytest.CaptureFixture[str]) -> None:
    typed: list[Any] = [
        "",
        "SELECT 1",
        "FROM t;",
        "SELECT",
        KeyboardInterrupt(),
        "wrong;",
        "SHOW TOPICS;",
        EOFError(),
    ]
    executed: list[str] = []
    written: list[Rows] = []

    def read_line(prompt: str) -> str:
        one = typed.pop(0)
        if isinstance(one, BaseException):
            raise one
        return str(one)

    def sql(text: str) -> Rows:
        executed.append(text)
        if "wrong" in text:
            raise SqlError("not like this", line=1, column=1)
        return Rows(["n"], [(1,)])

    run_prompt(sql, written.append, Terminal(), read_line)
    assert executed == ["SELECT 1\nFROM t;\n", "wrong;\n", "SHOW TOPICS;\n"]
    assert len(written) == 2 and "not like this" in capsys.readouterr().err


def test_completion_names_depend_on_the_tables_in_the_line() -> None:
    with streamlog.open(":memory:") as cluster:
        cluster.sql("CREATE STREAM clicks (page STRING, ms INT); CREATE STREAM orders (cents INT)")
        assert {"clicks", "orders", "page", "cents"} < set(names_for("SELECT ", cluster))
        assert {"page", "ms", "rowtime"} < set(names_for("SELECT * FROM Clicks WHERE ", cluster))
        assert "cents" not in names_for("SELECT * FROM Clicks WHERE ", cluster)


def test_words_are_completed() -> None:
    assert completions("ord", ["orders"]) == ["orders", None]
    assert completions("COUNT_", []) == ["COUNT_DISTINCT", "COUNT_IF", None]
