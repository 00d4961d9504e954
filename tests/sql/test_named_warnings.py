"""Statements that may not do what their author expects log a named warning."""

import pytest

import streamlog
from streamlog.cli import main

SETUP = """
CREATE STREAM sales (shop STRING, cents INT) WITH (partitions=2);
INSERT INTO sales VALUES ('Oulu', 3), ('Graz', 4);
CREATE TABLE totals AS SELECT shop, SUM(cents) AS cents FROM sales GROUP BY shop;
SELECT * FROM totals;
"""
COUNTS = "TABLE totals AS SELECT shop, SUM(cents) + 1 AS cents FROM sales GROUP BY shop"
STATEMENTS = {
    "replaced-table-keeps-rows": f"CREATE OR REPLACE {COUNTS}",
    "table-topic-has-rows": f"DROP TABLE totals; CREATE {COUNTS}",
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


def test_remedy_for_a_query_that_resumes_a_group_processes_all_records(caplog):
    create = "CREATE STREAM billing AS SELECT * FROM sales"
    with streamlog.open(":memory:") as cluster:
        cluster.sql(SETUP)
        cluster.consumer_group("billing", ["sales"]).run(id, stop_at_end=True)
        assert not cluster.sql(f"{create}; SELECT * FROM billing")
        assert "[query-resumes-group]" in caplog.text
        assert len(cluster.sql(f"DROP STREAM billing DELETE TOPIC; {create}; SELECT * FROM billing")) == 2
