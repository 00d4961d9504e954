"""The warnings of a result are logged unless the program reads them."""

import sys

import pytest

import streamlog
from streamlog import pitfalls

QUERY = "SELECT CAST('1,200.00' AS DOUBLE)"


def result(**options):
    with streamlog.open(":memory:", **options) as cluster:
        return cluster.sql(QUERY)


def test_discarded_result_logs_its_warnings():
    list(result())
    (message,) = pitfalls.take()
    assert "1 value became NULL" in message and message.endswith("[unread-sql-warnings]")


@pytest.mark.parametrize(
    "read", [repr, lambda rows: (list(rows), rows.warnings), lambda rows: rows[:1].warnings]
)
def test_read_warnings_are_not_logged(read):
    read(result())
    assert pitfalls.take() == []


def test_warning_stays_ignored_after_the_cluster_is_closed():
    list(result(ignore_warnings=["unread-sql-warnings"]))
    assert pitfalls.take() == []


def test_notebook_logs_when_the_rows_are_used(monkeypatch):
    monkeypatch.setattr(sys, "ps1", ">>> ", raising=False)
    rows = result()
    rows._repr_html_()
    assert pitfalls.take() == []
    rows = result()
    list(rows)
    assert len(pitfalls.take()) == 1
