"""Strings of dates that are not ISO 8601 give the right result or an error."""

import json
from datetime import date, datetime

import pytest

from streamlog.errors import SqlError
from tests.sql.typed_records import memory_cluster, rows, spread


@pytest.fixture
def cluster():
    with memory_cluster() as cluster:
        yield cluster


def write_days(cluster, days):
    spread(cluster, "sales", *(json.dumps({"day": day}).encode() for day in days))


@pytest.mark.parametrize(
    "expression", ["day > NOW() - INTERVAL 7 DAYS", "day + INTERVAL 1 DAY", "DATE '2026-02-01' - day"]
)
def test_operators_reject_other_formats(cluster, expression):
    write_days(cluster, ["01/25/2026", "01/25/2026", "2026-01-25", None])
    with pytest.raises(SqlError, match=r"'01/25/2026'.*PARSE_DATE"):
        cluster.sql(f"SELECT {expression} FROM sales")


@pytest.mark.parametrize(
    ("days", "year"),
    [
        (["3 Jan 2026", "25 Jan 2026"], datetime(2026, 1, 1)),
        (["03-Jan-2026", "25-Jan-2026"], datetime(2026, 1, 1)),  # the key that stored queries have
        (["2026/1/5", "2026/12/25"], date(2026, 1, 1)),
        (["2026-01-05", "2026-W10-1"], date(2026, 1, 1)),
    ],
)
def test_dates_of_different_lengths_share_a_group(cluster, days, year):
    write_days(cluster, days)
    query = "SELECT DATE_TRUNC('year', day) AS y, COUNT(*) AS n FROM sales GROUP BY y"
    assert rows(cluster, query) == [(year, 2)]
    cluster.sql(f"CREATE TABLE years AS {query}")
    assert rows(cluster, "SELECT n FROM years") == [(2,)]
