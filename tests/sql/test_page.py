"""Check that docs/sql-functions.md lists every function, and that its rules hold in streamlog and DuckDB."""

import re
from pathlib import Path

import pytest

import streamlog
from streamlog.errors import SqlError
from streamlog.sql.functions.aggregates import AGGREGATES
from streamlog.sql.functions.registry import FUNCTIONS, SYNONYMS
from streamlog.sql.functions.types import STRING, cast
from streamlog.sql.persistent.catalogue.options import OPTIONS

DOCS = Path(__file__).resolve().parents[2] / "docs"
PAGE = (DOCS / "sql-functions.md").read_text()
BUILT_IN = {*FUNCTIONS, *AGGREGATES, *SYNONYMS}
"""Collected at import time, because tests and examples register functions for the whole process."""
RULES = [
    [cell.strip().strip("`").replace(r"\|", "|") for cell in re.split(r"(?<!\\)\|", row)[2:5]]
    for row in PAGE.partition("## Rules")[2].partition("\n\n##")[0].splitlines()
    if "`" in row and row.startswith("|")
]


def test_every_function_is_on_the_page():
    tables = PAGE.partition("## Aggregate functions")[2].partition("## Function arguments")[0]
    assert set(re.findall(r"`([A-Z_0-9]+)(?:\([^`]*)?`", tables)) == BUILT_IN


def test_the_table_of_rules_is_found():
    assert len(RULES) > 30


def test_every_with_property_is_documented():
    page = (DOCS / "sql-streams.md").read_text()
    assert [name for name in OPTIONS if f"`{name}`" not in page] == []


@pytest.fixture(scope="module")
def cluster():
    with streamlog.open(":memory:") as cluster:
        yield cluster


@pytest.mark.parametrize(("expression", "expected", "_"), RULES)
def test_the_rules_hold(cluster, expression, expected, _):
    try:
        found = cluster.sql(f"SELECT {expression}")[0][0]
    except SqlError:
        found = "error"
    assert ("NULL" if found is None else cast(found, STRING)) == expected


@pytest.mark.parametrize(("expression", "expected", "in_duckdb"), RULES)
def test_duckdb_results_match_the_page(expression, expected, in_duckdb):
    duckdb = pytest.importorskip("duckdb")
    try:
        (found,) = duckdb.connect().execute(f"SELECT CAST({expression} AS VARCHAR)").fetchone()
    except duckdb.Error:
        found = "error"
    assert ("NULL" if found is None else found.removesuffix(".0")) == (in_duckdb or expected)
