"""Statements that may not do what their author expects log a named warning."""

import pytest

from streamlog.cli import main

SETUP = """
CREATE STREAM sales (shop STRING, cents INT) WITH (partitions=2);
INSERT INTO sales VALUES ('Oulu', 3), ('Graz', 4);
CREATE TABLE totals AS SELECT shop, SUM(cents) AS cents FROM sales GROUP BY shop;
SELECT * FROM totals;
"""
STATEMENTS = {
    "untyped-join-key": """
        CREATE TABLE rates (id ANY PRIMARY KEY, n INT) WITH (partitions=2); CREATE STREAM s (x DOUBLE);
        CREATE STREAM j AS SELECT n FROM s JOIN rates ON x = id; SELECT * FROM j
    """,
}


@pytest.mark.parametrize("name", STATEMENTS)
def test_command_reports_each_warning_once(name, tmp_path, caplog, capsys):
    assert main(["sql", "--dir", str(tmp_path), SETUP + STATEMENTS[name]]) == 0
    assert [message.rsplit(" ", 1)[1] for message in caplog.messages] == [f"[{name}]"]
    assert "warning" not in capsys.readouterr().err
