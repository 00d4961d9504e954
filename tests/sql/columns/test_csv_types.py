"""Queries apply the column types in the headers of records that were read from CSV."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

from streamlog.files.column_types import HEADER
from tests.sql.typed_records import both_ways, memory_cluster, rows, write


@pytest.fixture
def cluster():
    with memory_cluster() as cluster:
        yield cluster


def write_csv(cluster, types, *records):
    write(cluster, "t", *map(json.dumps, records), headers=[(HEADER, json.dumps(types).encode())])


@pytest.fixture
def sales(cluster):
    write_csv(
        cluster,
        {"n": "integer", "price": "double:,", "day": "date:dmy", "paid": "boolean"},
        {"id": "007", "n": "9", "price": "9,50", "day": "02.01.2026", "paid": "yes"},
        {"id": "008", "n": "10", "price": "1.200", "day": "01.02.2026", "paid": "no"},
    )
    write_csv(
        cluster,
        {"n": "integer", "price": "double", "day": "date", "paid": "boolean"},
        {"id": "009", "n": "N/A", "price": "100.25", "day": "2026-02-03", "paid": "true"},
    )
    return cluster


def test_each_record_is_read_by_its_own_header(sales):
    assert both_ways(sales, "SELECT * FROM t") == [
        ("007", 9, 9.5, date(2026, 1, 2), True),
        ("008", 10, 1200.0, date(2026, 2, 1), False),
        ("009", None, 100.25, date(2026, 2, 3), True),
    ]
    query = "SELECT paid, MAX(price) AS p, SUM(n) AS s, MIN(day) AS d FROM t GROUP BY paid"
    assert both_ways(sales, query, "TABLE") == [
        (False, 1200.0, 10, date(2026, 2, 1)),
        (True, 100.25, 9, date(2026, 1, 2)),
    ]
    assert rows(sales, "SELECT id FROM t ORDER BY price DESC") == [("008",), ("009",), ("007",)]


@pytest.mark.parametrize(
    "condition",
    [
        "n = '9'", "n IN ('9', '11')", "price < '10'", "n <> '' AND n < 10", "day LIKE '%.01.2026'", "day < '2026-02-01'",
        "SUBSTRING(day, 4, 2) = '01'", "LEN(n) = 1",
        "REPLACE(price, ',', '.') = '9.50'", "price = '9,50'", "day IN ('02.01.2026', '')", "id || price = '0079,50'",
        "paid = 'yes' AND n > 0", "CAST(price AS DOUBLE) = 9.5",
        "COALESCE(PARSE_DATE(day, 'dd.MM.yyyy'), day) = DATE '2026-01-02'", "COALESCE(n, '0') = '9'",
        "NULLIF(n, '') = 9",
    ],
)  # fmt: skip
def test_queries_written_for_strings_still_work(sales, condition):
    assert both_ways(sales, f"SELECT id FROM t WHERE {condition}") == [("007",)]


def test_string_operations_keep_names_and_groups(sales):
    result = sales.sql("SELECT CAST(price AS STRING), price FROM t WHERE n = 'N/A' EMIT CHANGES LIMIT 1")
    assert (result.columns, list(result)) == (("price", "price_2"), [("100.25", 100.25)])
    query = "SELECT RIGHT(day, 4) AS y, COUNT(*) AS c FROM t GROUP BY RIGHT(day, 4)"
    assert both_ways(sales, query, "TABLE") == [("2-03", 1), ("2026", 2)]
    assert rows(sales, "SELECT n, n || '!' FROM t WHERE n = 9 GROUP BY n") == [(9, "9!")]
    assert rows(sales, "SELECT d FROM (SELECT day AS d FROM t) WHERE d LIKE '2026-01%'") == [
        (date(2026, 1, 2),)
    ]


def test_declared_columns_use_the_spelling_of_the_file(sales):
    sales.sql("CREATE STREAM t (N STRING, PRICE DECIMAL(6, 2), day DATE) WITH (timestamp='day')")
    assert both_ways(sales, "SELECT n, price, rowtime AS ms FROM t WHERE price > 1000") == [
        ("10", Decimal("1200.00"), 1769904000000)
    ]


def test_files_with_different_types_are_widened(cluster):
    write_csv(cluster, {"n": "integer", "at": "date"}, {"n": "1", "at": "2026-01-01"})
    write_csv(cluster, {"n": "double", "at": "timestamptz"}, {"n": "1.5", "at": "2026-01-01T01:30:00+01:00"})
    assert rows(cluster, "SELECT n / 2, at FROM t ORDER BY at") == [
        (0.5, datetime(2026, 1, 1)),
        (0.75, datetime(2026, 1, 1, 0, 30, tzinfo=UTC)),
    ]


def test_long_decimals_keep_their_digits(cluster):
    write_csv(cluster, {"x": "decimal"}, {"g": "a", "x": "41.000000000000000327"}, {"g": "a", "x": "0.5"})
    assert both_ways(cluster, "SELECT x + 0.1 AS y FROM t") == [
        (Decimal("0.6"),),
        (Decimal("41.100000000000000327"),),
    ]
    query = "SELECT g, SUM(x) AS s, MAX(x) AS m FROM t GROUP BY g"
    assert both_ways(cluster, query, "TABLE") == [
        ("a", Decimal("41.500000000000000327"), Decimal("41.000000000000000327"))
    ]


def test_booleans_aggregates_and_hashes_see_the_text_of_cells(sales):
    query = "SELECT UPPER(paid) AS p FROM t WHERE paid LIKE '%e%' AND paid"
    assert both_ways(sales, query) == [("TRUE",), ("YES",)]
    assert rows(sales, "SELECT STRING_AGG(price, ';') FROM t") == [("9,50;1.200;100.25",)]
    assert rows(sales, "SELECT id FROM t WHERE MD5(n) = MD5('9')") == [("007",)]
