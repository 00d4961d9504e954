"""Statements that would exhaust memory or time raise an error that names the limit."""

import pytest

from streamlog.errors import SqlError
from streamlog.sql.functions import limits, regular_expressions

LONG = "REPEAT('a', 100000)"
SERIES = "GENERATE_SERIES(1, 2000)"


@pytest.mark.parametrize(
    "expression",
    [
        "GENERATE_SERIES(1, 1000001)",
        "GENERATE_SERIES(9000000000000000000, 0, -1)",
        "REPEAT('ab', 1000000000)",
        "LPAD('a', 1000000000, 'b')",
        "RPAD(TO_BYTES('a', 'utf8'), 1000000000, TO_BYTES('b', 'utf8'))",
        f"REPLACE({LONG}, 'a', {LONG})",
        f"REPLACE({LONG}, '', {LONG})",
        f"REGEXP_REPLACE({LONG}, '(?=(.*))', '$1')",
        f"REGEXP_EXTRACT_ALL('(?=(.*))', {LONG}, 1)",
        f"MASK({LONG}, NULL, {LONG})",
        f"ARRAY_JOIN({SERIES}, {LONG})",
        f"TRANSFORM({SERIES}, x => {LONG})",
        f"TRANSFORM({SERIES}, x => SPLIT({LONG}, ''))",
        f"REDUCE({SERIES}, 'a', (s, x) => s || s)",
        f"REDUCE({SERIES}, ARRAY[1], (s, x) => ARRAY_CONCAT(s, s))",
        "SPLIT(REPEAT('a,', 1000000), ',')",
        "EXPLODE(GENERATE_SERIES(1, 1000000000))",
        "CUBE_EXPLODE(GENERATE_SERIES(1, 17))",
    ],
)
def test_oversized_value_is_rejected(sql, expression):
    with pytest.raises(SqlError, match="the limit"):
        sql(f"SELECT {expression}")


def test_values_at_the_limit_are_allowed(sql):
    assert sql("SELECT ARRAY_LENGTH(GENERATE_SERIES(1, 1000000))") == [(1_000_000,)]


def test_with_queries_that_double_are_rejected(sql):
    doubled = "".join(f", q{n + 1} AS (SELECT * FROM q{n} UNION ALL SELECT * FROM q{n})" for n in range(40))
    with pytest.raises(SqlError, match="the limit of 1,000 sources"):
        sql(f"WITH q0 AS (SELECT 1){doubled} SELECT * FROM q40")


def test_repeated_squaring_is_rejected(sql):
    with pytest.raises(SqlError, match="bits"):
        sql(f"SELECT REDUCE({SERIES}, 2, (s, x) => s * s)")


def test_nested_lambdas_share_one_limit_per_row(sql, monkeypatch):
    monkeypatch.setattr(limits, "STEPS_MAX", 10_000)
    sql("CREATE STREAM t (n INT); INSERT INTO t VALUES (60), (60), (60)")
    nested = "SELECT REDUCE(GENERATE_SERIES(1, n), 0, (s, x) => s + REDUCE(GENERATE_SERIES(1, ?), 0, (t, y) => t + 1))"
    assert sql(f"{nested} FROM t", 60) == [(3600,)] * 3
    with pytest.raises(SqlError, match="a lambda would process more"):
        sql(f"{nested} FROM t", 600)


@pytest.mark.parametrize("prefix", ["", "CREATE TABLE counts AS"])
def test_windows_per_record_are_limited(sql, prefix):
    sql("CREATE STREAM t (n INT)")
    window = "WINDOW HOPPING (SIZE 1 DAY, ADVANCE BY 1 MILLISECOND)"
    with pytest.raises(SqlError, match="86,400,000 windows; the limit is 100,000"):
        sql(f"{prefix} SELECT n, COUNT(*) FROM t {window} GROUP BY n")


@pytest.mark.parametrize(
    "call",
    [
        "REGEXP_MATCHES(?, '(a|aa)+$')",
        "REGEXP_EXTRACT_ALL('(a|aa)+$', ?)",
        "REGEXP_REPLACE(?, '(a|aa)+$', '')",
        "REGEXP_SPLIT_TO_ARRAY(?, '(a|aa)+$')",
    ],
)
def test_backtracking_regular_expression_times_out(sql, monkeypatch, call):
    monkeypatch.setattr(regular_expressions, "TIMEOUT_S", 0.01)
    with pytest.raises(SqlError, match="a regular expression exceeded the limit"):
        sql(f"SELECT {call}", "a" * 200 + "!")


def test_regular_expression_with_huge_repetitions_is_rejected(sql):
    with pytest.raises(SqlError, match="expands to more than"):
        sql("SELECT REGEXP_MATCHES('a', '((a{1000}){1000}){1000}')")
