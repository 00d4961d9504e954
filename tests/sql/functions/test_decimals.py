"""DECIMAL is exact from parsing to output, and DOUBLE keeps NaN and infinity."""

import json
import math
from decimal import Decimal

import pytest

from streamlog.errors import SqlError
from tests.sql.typed_records import both_ways, memory_cluster, rows, write


@pytest.fixture
def cluster():
    with memory_cluster() as cluster:
        yield cluster


LONG = "123456789012.123456789012345678"


@pytest.mark.parametrize(
    "condition",
    [
        "p = 7.95", "7.95 = p", "p = 7.90 + 0.05", "-p = -7.95", "p IN (0.1, 7.95)", "p BETWEEN 7.95 AND 7.95",
        "p IS NOT DISTINCT FROM 7.95", "NULLIF(p, 7.95) IS NULL", "CASE p WHEN 7.95 THEN TRUE END", "p = 795e-2",
        "ARRAY_CONTAINS(ARRAY[p], 7.95)", "ARRAY[p] = ARRAY[7.95]", "p * 0.1 = 0.795", "p % 0.1 = 0.05", "p = d",
        "p < 7.95000000000000000001", "p = (SELECT MAX(p) FROM t)", "p IN (SELECT d FROM t)",
    ],
)  # fmt: skip
def test_comparison_finds_the_exact_value(cluster, condition):
    cluster.sql("CREATE STREAM t (p DECIMAL(4, 2), d DOUBLE); INSERT INTO t VALUES (7.95, 7.95)")
    assert rows(cluster, f"SELECT COUNT(*) FROM t WHERE {condition}") == [(1,)]


def test_parameters_compare_with_decimals(cluster):
    cluster.sql("CREATE STREAM t (p DECIMAL(4, 2)); INSERT INTO t VALUES (?)", 7.95)
    assert rows(cluster, "SELECT COUNT(*) FROM t WHERE p = ? AND p = ?", 7.95, Decimal("7.950")) == [(1,)]


def test_arithmetic_keeps_all_digits(cluster):
    cluster.sql(f"CREATE STREAM t (x DECIMAL(30, 18)); INSERT INTO t VALUES ({LONG})")
    query = "SELECT x, -x AS a, x + 0.1 AS b, x * 2 AS c, x * x AS d, x / 7 AS e, CAST(x - x AS STRING) AS f FROM t"
    square = str(123456789012123456789012345678**2)
    assert both_ways(cluster, query) == [
        (
            Decimal(LONG),
            Decimal(f"-{LONG}"),
            Decimal("123456789012.223456789012345678"),
            Decimal("246913578024.246913578024691356"),
            Decimal(f"{square[:-36]}.{square[-36:]}"),
            Decimal("17636684144.58906525557319223971428571429"),
            "0.000000000000000000",
        )
    ]


def test_digits_are_read_from_every_position_of_a_record(cluster):
    type = "DECIMAL(30, 18)"
    cluster.sql(
        f"CREATE STREAM t (k {type} KEY, X {type}, a ARRAY<{type}>, s STRUCT<x {type}>, d DOUBLE, u ANY)"
    )
    write(cluster, "t", (LONG, f'{{"x":{LONG},"a":[{LONG}],"s":{{"x":{LONG}}},"d":0.1,"u":0.1}}'))
    exact = Decimal(LONG)
    assert both_ways(cluster, "SELECT * FROM t") == [(exact, exact, [exact], {"x": exact}, 0.1, 0.1)]


def test_literals_are_exact_in_casts_and_otherwise_doubles(cluster):
    assert rows(cluster, f"SELECT CAST({LONG} AS DECIMAL(30, 18)), 0.1 + 0.2") == [(Decimal(LONG), 0.1 + 0.2)]


def test_literal_is_exact_in_an_insert_query(cluster):
    cluster.sql(f"""
        CREATE STREAM s (n INT); CREATE STREAM t (x DECIMAL(30, 18));
        INSERT INTO t SELECT {LONG} FROM s; INSERT INTO s VALUES (1);
    """)
    assert rows(cluster, "SELECT x FROM t") == [(Decimal(LONG),)]


def test_equal_decimal_keys_are_one_row(cluster):
    cluster.sql("CREATE TABLE t (k DECIMAL(4, 2) PRIMARY KEY, n INT)")
    write(cluster, "t", ("7.50", '{"n":1}'), ("7.5", '{"n":2}'))
    assert both_ways(cluster, "SELECT k, n FROM t", "TABLE") == [(Decimal("7.50"), 2)]


def test_equal_decimals_form_one_group(cluster):
    cluster.sql("CREATE STREAM t (p DECIMAL(4, 2)); INSERT INTO t VALUES (0.5), (NULL)")
    query = "SELECT COALESCE(p, 0.5) AS p2, COUNT(*) AS n FROM t GROUP BY COALESCE(p, 0.5)"
    assert both_ways(cluster, query, "TABLE") == [(Decimal("0.50"), 2)]


@pytest.mark.parametrize("type", ["INT", "DECIMAL(9, 2)"])
@pytest.mark.parametrize("text", ["1e999999999", "NaN", "Infinity"])
def test_cast_of_a_number_out_of_range_is_null(cluster, text, type):
    assert rows(cluster, f"SELECT TRY_CAST('{text}' AS {type})") == [(None,)]


def test_invalid_precision_is_rejected(cluster):
    for statement in ("CREATE STREAM t (a ARRAY<DECIMAL(2, 3)>)", "SELECT CAST(1 AS DECIMAL(5000, 0))"):
        with pytest.raises(SqlError, match="the precision must be from 1 to 1000"):
            cluster.sql(statement)


@pytest.mark.parametrize("format", ["JSON", "DELIMITED"])
def test_nan_and_infinity_survive_a_topic(cluster, format):
    cluster.sql(f"CREATE STREAM t (d DOUBLE, a ARRAY<DOUBLE>) WITH (value_format='{format}')")
    cluster.sql(
        "INSERT INTO t VALUES (?, ?), (?, NULL), ('NaN', NULL)", math.nan, [math.inf, None], -math.inf
    )
    assert both_ways(cluster, "SELECT CAST(d AS STRING) AS s, a FROM t") == [
        ("-Infinity", None),
        ("NaN", None),
        ("NaN", [math.inf, None]),
    ]
    assert both_ways(cluster, "SELECT d, COUNT(*) AS n FROM t GROUP BY d", "TABLE") == [
        (-math.inf, 1),
        (math.nan, 2),
    ]


def test_bare_nan_does_not_hide_the_other_fields(cluster):
    write(cluster, "t", json.dumps({"n": 1, "d": math.nan}))
    assert both_ways(cluster, "SELECT n, d FROM t") == [(1, math.nan)]


def test_plus_concatenates_strings(cluster):
    write(cluster, "t", '{"s":"a","u":"b"}', '{"s":null,"u":1}')
    assert both_ways(cluster, "SELECT s + '-' + u AS a, u + u AS b FROM t") == [("a-b", "bb"), (None, 2)]


@pytest.mark.parametrize("form", ["{}", "ARRAY[{}]"])
def test_average_equals_the_same_double_in_set_operations(cluster, form):
    cluster.sql("CREATE STREAM t (p DECIMAL(4, 2), d DOUBLE) WITH (partitions=2)")
    cluster.sql("INSERT INTO t VALUES (0.10, 0.15), (0.20, 0.15)")
    mean, double = (f"SELECT {form.format(call)} AS a FROM t" for call in ("AVG(p)", "MAX(d)"))
    counts = [len(cluster.sql(f"{mean} {kind} {double}")) for kind in ("EXCEPT", "INTERSECT", "UNION")]
    assert counts == [0, 1, 1]
    assert rows(cluster, f"SELECT COUNT(*) FROM ({mean} UNION ALL {double}) GROUP BY a") == [(2,)]


def test_average_and_its_default_form_one_group(cluster):
    cluster.sql("CREATE STREAM t (k INT, p DECIMAL(4, 2)) WITH (partitions=2)")
    cluster.sql("INSERT INTO t VALUES (1, 0.10), (1, 0.20), (2, NULL)")
    means = "SELECT COALESCE(AVG(p), 15e-2 + 0 * SQRT(k)) AS a, COALESCE(AVG(p), 0.15) AS b FROM t GROUP BY k"
    assert rows(cluster, f"SELECT COUNT(*) FROM ({means}) GROUP BY a, b") == [(2,)]


def test_decimal_parameter_divides_like_its_literal(cluster):
    cluster.sql("""
        CREATE STREAM s (k INT, p DECIMAL(8, 2)) WITH (partitions=2); INSERT INTO s VALUES (1, 10.00);
        CREATE TABLE t AS SELECT k, MAX(p) AS p FROM s GROUP BY k
    """)
    for digits in ("3.00", "3.00", "3.000000001"):  # The compiled query is reused only for the same type.
        assert rows(cluster, "SELECT p / ? FROM t", Decimal(digits)) == rows(
            cluster, f"SELECT p / {digits} FROM t"
        )
