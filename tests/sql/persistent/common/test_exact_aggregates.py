"""Persistent queries over types that JSON lacks agree with pull queries, also after a restart."""

from collections.abc import Iterator
from datetime import date, datetime, timedelta
from decimal import Decimal
from pathlib import Path

import pytest

import streamlog
from streamlog import Cluster
from streamlog.errors import SqlError

EXPRESSIONS = {
    "IFNULL(n, x)": 2.5, "COALESCE(n, x)": 2.5, "GREATEST(3, x)": 3, "IF(n IS NULL, x, 1)": 2.5, "ELT(2, n, x)": 2.5,
    "COALESCE(n, 'none')": "none", "ARRAY_CONCAT(ARRAY[1], ARRAY[x])": [1, 2.5],
    "price * 2": Decimal("19999.98"), "price + price": Decimal("19999.98"), "price * price": Decimal("99999800.0001"),
    "price / 3": Decimal("3333.33"), "COALESCE(price, 1000000)": Decimal("9999.99"),
}  # fmt: skip
AGGREGATES = {
    "MAX(price)": Decimal("100.00"), "MIN(price)": Decimal("9.50"), "SUM(price)": Decimal("121.85"),
    "SUM(DISTINCT price)": Decimal("121.85"), "TOPK(price, 2)": [Decimal("100.00"), Decimal("12.35")],
    "PERCENTILE_DISC(price, 0.9)": Decimal("100.00"), "MAX(price) - MIN(price)": Decimal("90.50"),
    "SUM(CASE WHEN n > 1 THEN price ELSE 0.5 END)": Decimal("112.85"),
    "ARG_MAX(n, at)": 3, "ARG_MIN(n, at)": 1, "ARG_MAX(n, price)": 2, "ARG_MAX(at, price)": datetime(2026, 1, 6),
    "MAX(day) + 1": date(2026, 1, 8), "MAX(day) - MIN(day)": 2, "EXTRACT(EPOCH FROM MAX(at) - MIN(at))": 172_800,
    "MAX(code)": b"\xff", "STRING_AGG(at)": "2026-01-05 00:00:00,2026-01-07 00:00:00,2026-01-06 00:00:00",
    "STRING_AGG(DISTINCT n > 1)": "false,true", "HISTOGRAM(n > 1)": {"false": 1, "true": 2},
    "HISTOGRAM(at)": {"2026-01-05 00:00:00": 1, "2026-01-07 00:00:00": 1, "2026-01-06 00:00:00": 1},
    "MODE(ARRAY[n > 1])": [True],
}  # fmt: skip
"""The results for three rows, each inserted after a restart."""


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with streamlog.open(":memory:") as cluster:
        yield cluster


def test_column_type_holds_every_result_of_its_expression(cluster: Cluster) -> None:
    cluster.sql("CREATE STREAM rows (n INT, x DOUBLE, price DECIMAL(6, 2))")
    cluster.sql("INSERT INTO rows VALUES (NULL, 2.5, 9999.99)")
    columns = ", ".join(f"{one} AS c{number}" for number, one in enumerate(EXPRESSIONS))
    (found,) = cluster.sql(f"SELECT {columns} FROM rows")
    cluster.sql(f"CREATE STREAM formed AS SELECT {columns} FROM rows")
    (kept,) = cluster.sql("SELECT * FROM formed")
    assert dict(zip(EXPRESSIONS, found, strict=True)) == EXPRESSIONS
    assert dict(zip(EXPRESSIONS, kept, strict=True)) == EXPRESSIONS


def test_decimals_and_times_keep_their_order_after_a_restart(tmp_path: Path) -> None:
    columns = ", ".join(f"{one} AS c{number}" for number, one in enumerate(AGGREGATES))
    with streamlog.open(tmp_path) as cluster:
        cluster.sql(
            "CREATE STREAM rows (id STRING KEY, n INT, at TIMESTAMP, day DATE, price DECIMAL(6, 2), code BYTES)"
        )
        cluster.sql(f"CREATE TABLE folded AS SELECT id, {columns} FROM rows GROUP BY id")
    for n, day, price, code in ((1, 5, 9.5, b"0"), (3, 7, 12.35, b"\xff"), (2, 6, 100, b"A")):
        with streamlog.open(tmp_path) as cluster:
            at = f"2026-01-0{day}"
            cluster.sql("INSERT INTO rows VALUES ('a', ?, ?, ?, ?, ?)", n, at, at, price, code)
            assert len(list(cluster.sql("SELECT * FROM folded"))) == 1
    with streamlog.open(tmp_path) as cluster:
        (found,) = cluster.sql(f"SELECT {columns} FROM rows GROUP BY id")
        (kept,) = cluster.sql("SELECT * FROM folded")
        assert dict(zip(AGGREGATES, found, strict=True)) == AGGREGATES
        assert dict(zip(AGGREGATES, list(kept)[1:], strict=True)) == AGGREGATES
        over = "SELECT id, COUNT(*) AS n FROM rows GROUP BY id HAVING SUM(price) > 100 AND MAX(price) > 11"
        cluster.sql(f"CREATE TABLE over_100 AS {over}")
        assert [tuple(row) for row in cluster.sql("SELECT * FROM over_100")] == [("a", 3)]


def test_decimals_are_retracted_from_table_aggregates(cluster: Cluster) -> None:
    cluster.sql("CREATE TABLE carts (id STRING PRIMARY KEY, city STRING, price DECIMAL(6, 2))")
    cluster.sql(
        "CREATE TABLE cities AS SELECT city, SUM(price) AS price, AVG(price) AS mean FROM carts GROUP BY city"
    )
    for row in (("a", "Oulu", 9999.99), ("b", "Oulu", 9999.99), ("a", "Pori", 0.1), ("c", "Oulu", 0.2)):
        cluster.sql("INSERT INTO carts VALUES (?, ?, ?)", *row)
    rows = sorted(tuple(row) for row in cluster.sql("SELECT * FROM cities"))
    assert rows == [("Oulu", Decimal("10000.19"), 5000.095), ("Pori", Decimal("0.10"), 0.1)]


def test_interval_can_be_stored(cluster: Cluster) -> None:
    cluster.sql("CREATE STREAM calls (id STRING, begin TIMESTAMP, finish TIMESTAMP)")
    cluster.sql("CREATE STREAM spans AS SELECT finish - begin AS took FROM calls")
    cluster.sql("INSERT INTO calls VALUES ('a', '2026-01-05 10:00:00', '2026-01-05 10:01:40')")
    assert [row.took for row in cluster.sql("SELECT took FROM spans")] == [timedelta(seconds=100)]


def test_bytes_in_keys_of_several_columns(cluster: Cluster) -> None:
    cluster.sql("CREATE STREAM parts (id STRING, code BYTES)")
    cluster.sql("INSERT INTO parts VALUES ('a', ?), ('a', ?)", b"\xff", b"\xff")
    cluster.sql("CREATE TABLE codes AS SELECT id, code, COUNT(*) AS n FROM parts GROUP BY id, code")
    assert [tuple(row) for row in cluster.sql("SELECT * FROM codes")] == [("a", b"\xff", 2)]


def test_join_on_bytes(cluster: Cluster) -> None:
    cluster.sql("CREATE TABLE codes (code BYTES PRIMARY KEY, name STRING)")
    cluster.sql("CREATE TABLE parts (id STRING PRIMARY KEY, code BYTES)")
    cluster.sql("CREATE TABLE named AS SELECT id, p.code, name FROM parts p JOIN codes c ON p.code = c.code")
    cluster.sql("INSERT INTO codes VALUES (?, 'bolt')", b"\xff")
    cluster.sql("INSERT INTO parts VALUES ('a', ?)", b"\xff")
    assert [tuple(row) for row in cluster.sql("SELECT * FROM named")] == [("a", b"\xff", "bolt")]


@pytest.mark.parametrize(
    ("call", "message"),
    [
        ("MAX(part)", "MAX .*STRUCT"),
        ("ARG_MIN(n, part)", "ARG_MIN .*STRUCT"),
        ("COUNT_IF(n)", "COUNT_IF takes a condition"),
    ],
)
def test_invalid_aggregate_argument_is_rejected_when_the_query_is_created(
    cluster: Cluster, call: str, message: str
) -> None:
    cluster.sql("CREATE STREAM parts (n INT, part STRUCT<id INT>)")
    with pytest.raises(SqlError, match=message):
        cluster.sql(f"CREATE TABLE largest AS SELECT n, {call} AS x FROM parts GROUP BY n")
