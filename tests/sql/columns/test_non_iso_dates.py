"""Strings of dates that are not ISO 8601 give the right result or a warning."""

import json
from datetime import date, datetime

import pytest

from streamlog import pitfalls
from tests.sql.typed_records import memory_cluster, rows, spread, warnings

US_DATES = ["12/30/2025", "12/31/2025", "01/13/2026", "01/25/2026"]
ORDERINGS = [
    "SELECT day FROM sales ORDER BY day",
    "SELECT day FROM sales ORDER BY day DESC LIMIT 1",
    "SELECT MAX(day) FROM sales",
]


@pytest.fixture
def cluster():
    pitfalls.take()
    with memory_cluster() as cluster:
        yield cluster


def write_days(cluster, days):
    spread(cluster, "sales", *(json.dumps({"day": day}).encode() for day in days))


def is_warned():
    return any(text.endswith("[dates-compared-as-text]") for text in pitfalls.take())


@pytest.mark.parametrize("query", ORDERINGS)
@pytest.mark.parametrize(
    ("days", "is_wrong"),
    [
        (US_DATES, True),
        (["12/31/2025"] * 500 + ["01/01/2026"] * 4, True),
        (["31.01.2026 10:00"] * 2 + ["01.02.2026 09:00"] * 2 + [None], True),
        (["Jan 25, 2026"] * 2 + ["Feb 3, 2026"] * 2, True),
        (["2026/9/30"] * 2 + ["2026/10/1"] * 2, True),
        (["01/02/2026"] * 2 + ["02/01/2026"] * 2, False),  # right if the month is first
        (["2025/12/31"] * 2 + ["2026/01/01"] * 2, False),
        (["2025-12-31"] * 2 + ["2026-01-01"] * 2, False),
        (["10.11.12"] * 2 + ["11.10.11"] * 2, False),
        (["12 Main Street"] * 2 + ["Room 12"] * 2, False),
    ],
)
def test_wrong_order_is_reported(cluster, query, days, is_wrong):
    write_days(cluster, days)
    rows(cluster, query)
    assert is_warned() == is_wrong


@pytest.mark.parametrize(
    ("condition", "is_wrong"),
    [
        ("day > '2026-01-01'", True),
        ("day = '2026-01-25'", True),
        ("day >= '01/01/2026'", True),
        ("day BETWEEN '12/01/2025' AND '01/31/2026'", True),
        ("day = '01/25/2026'", False),
        ("day > ''", False),
        ("PARSE_DATE(day, 'MM/dd/yyyy') > '2026-01-01'", False),
    ],
)
def test_comparison_as_text_is_reported(cluster, condition, is_wrong):
    write_days(cluster, US_DATES)
    rows(cluster, f"SELECT day FROM sales WHERE {condition}")
    assert is_warned() == is_wrong


@pytest.mark.parametrize(
    "expression", ["day > NOW() - INTERVAL 7 DAYS", "day + INTERVAL 1 DAY", "DATE '2026-02-01' - day"]
)
def test_nulls_from_operators_are_counted(cluster, expression):
    write_days(cluster, ["01/25/2026", "01/25/2026", "2026-01-25", None])
    found = warnings(cluster, f"SELECT {expression} FROM sales")
    assert found.startswith("2 values became NULL in ") and "'01/25/2026'" in found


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
