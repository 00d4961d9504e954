"""Compare a hundred typical analytical queries with DuckDB over the same rows."""

from datetime import date
from decimal import Decimal
from pathlib import Path

import pytest

import streamlog
from streamlog.sql.functions.timestamps import to_ms, to_timestamp
from tests.sql.material import fill, fill_duckdb

LINES = (Path(__file__).parent / "questions.sql").read_text().splitlines()
QUESTIONS = [
    (line, following.removeprefix("=> ") if following.startswith("=> ") else line)
    for line, following in zip(LINES, [*LINES[1:], ""], strict=True)
    if line.startswith("SELECT")
]


@pytest.fixture(scope="module")
def cluster():
    with streamlog.open(":memory:") as cluster:
        fill(cluster, to_ms("2026-03-20"))
        yield cluster


@pytest.fixture(scope="module")
def duck(tmp_path_factory):
    duckdb = pytest.importorskip("duckdb")
    database = duckdb.connect()
    fill_duckdb(database, tmp_path_factory.mktemp("duck"))
    return database


def plain(value):
    """Normalize dates, which are strings in JSON, and convert decimals to floats."""
    if isinstance(value, str) and value[:4].isdecimal() and value[4:5] in ("-", "/"):
        try:
            return str(to_timestamp(value))
        except ValueError:
            return value
    if isinstance(value, date):
        return str(to_timestamp(value))
    return float(value) if isinstance(value, Decimal) else value


def test_all_queries_are_loaded():
    assert len(QUESTIONS) >= 100


@pytest.mark.parametrize(("question", "in_duckdb"), QUESTIONS, ids=[question for question, _ in QUESTIONS])
def test_result_matches_duckdb(cluster, duck, question, in_duckdb):
    expected = duck.execute(in_duckdb).fetchall()
    found = cluster.sql(question)
    assert expected, "an empty result would prove nothing"
    assert len(found) == len(expected)
    for row, other in zip(found, expected, strict=True):
        assert list(map(plain, row)) == pytest.approx(list(map(plain, other)))
