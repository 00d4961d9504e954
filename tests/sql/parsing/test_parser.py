"""Parsing statements, and the positions and messages of syntax errors."""

import pytest

from streamlog.errors import SqlError
from streamlog.sql.parsing.parser import parse, parse_parts
from streamlog.sql.parsing.tree_transforms import fingerprint
from streamlog.sql.syntax import (
    Binary,
    Call,
    Create,
    CreateAs,
    InsertValues,
    Lambda,
    Literal,
    Name,
    Parameter,
    Query,
)


def one(text):
    (statement,) = parse(text)
    return statement


def test_a_query_has_its_clauses():
    query = one(
        "SELECT page, COUNT(*) AS n FROM clicks c WINDOW TUMBLING (SIZE 1 MINUTE, GRACE PERIOD 10 SECONDS) "
        "WHERE ms > ? GROUP BY page HAVING COUNT(*) > 1 EMIT CHANGES LIMIT 5;"
    )
    assert isinstance(query, Query)
    assert (query.source.name, query.source.alias) == ("clicks", "c")
    assert (query.window.kind, query.window.size_ms, query.window.grace_ms) == ("TUMBLING", 60_000, 10_000)
    assert isinstance(query.where, Binary) and isinstance(query.where.right, Parameter)
    assert [part.alias for part in query.select] == [None, "n"]
    assert (query.emit, query.limit) == ("CHANGES", 5)


def test_join_time_range():
    query = one("SELECT * FROM a LEFT JOIN b WITHIN (5 SECONDS, 1 MINUTE) GRACE PERIOD 1 HOUR ON a.id = b.id")
    (join,) = query.joins
    assert (join.kind, join.before_ms, join.after_ms, join.grace_ms) == ("LEFT", 5_000, 60_000, 3_600_000)


def test_create_and_insert_statements():
    made = one(
        "CREATE OR REPLACE TABLE IF NOT EXISTS u (id BIGINT PRIMARY KEY, tags ARRAY<STRING>) WITH (kafka_topic='u')"
    )
    assert isinstance(made, Create) and made.or_replace and made.if_not_exists
    assert [(column.name, column.type.name, column.role) for column in made.columns] == [
        ("id", "BIGINT", "PRIMARY KEY"),
        ("tags", "ARRAY", None),
    ]
    query = one("CREATE STREAM x WITH (partitions=3) AS SELECT * FROM y")
    assert (
        isinstance(query, CreateAs)
        and query.options == (("partitions", 3),)
        and query.text == "SELECT * FROM y"
    )
    filled = one("INSERT INTO t (a, b) VALUES (1, 'it''s'), (-2.5, NULL)")
    assert isinstance(filled, InsertValues)
    assert [[value.value for value in row] for row in filled.rows] == [[1, "it's"], [-2.5, None]]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            "SELECT 1 FROM t WINDOW TUMBLING (SIZE 1 MINUTE, ADVANCE BY 1 SECOND) GROUP BY a",
            "applies only to HOPPING",
        ),
        (
            "SELECT 1 FROM t WINDOW SESSION (1 MINUTE, ADVANCE BY 1 SECOND) GROUP BY a",
            "applies only to HOPPING",
        ),
        ("SELECT 1 FROM (SELECT a FROM t EMIT CHANGES)", "at the end of a statement"),
        ("SELECT 1 FROM t LIMIT 1 OFFSET 1 LIMIT 2", "unexpected 'LIMIT'"),
        ("SELECT 1 FROM t FETCH FIRST 1 ROW ONLY LIMIT 2", "unexpected 'LIMIT'"),
        ("SELECT 1 FROM t ORDER BY a EMIT CHANGES", "ORDER BY is not supported"),
    ],
)
def test_clause_without_effect_is_rejected(text, message):
    with pytest.raises(SqlError, match=message):
        parse_parts(text)


@pytest.mark.parametrize(
    "clauses",
    ["OFFSET 5 ROWS FETCH FIRST 2 ROWS ONLY", "FETCH NEXT 2 ROWS ONLY OFFSET 5", "OFFSET 5 LIMIT 2"],
)
def test_standard_offset_and_fetch(clauses):
    assert fingerprint(one(f"SELECT a FROM t {clauses}")) == fingerprint(
        one("SELECT a FROM t LIMIT 2 OFFSET 5")
    )
    assert one("SELECT a FROM t FETCH FIRST ROW ONLY").limit == 1


def test_operator_precedence():
    (part,) = one("SELECT a + b * 2 > 3 AND NOT c IS NULL OR d FROM t").select
    assert part.expression.operator == "OR"
    assert part.expression.left.left.left.right.operator == "*"


def test_functions_take_lambdas():
    (part,) = one("SELECT REDUCE(tags, 0, (s, t) => s + LEN(t)) FROM t").select
    assert isinstance(part.expression, Call) and isinstance(part.expression.arguments[2], Lambda)


def test_names_keep_their_spelling_and_may_be_quoted():
    (part,) = one('SELECT "order by" FROM t').select
    assert part.expression == Name("order by", at=7, width=10)
    assert one("SELECT -1 FROM t").select[0].expression == Literal(-1, at=7, width=1)


@pytest.mark.parametrize(
    ("text", "line", "column", "message"),
    [
        ("SELECT a FROM t WINDOW TUMBLNG (SIZE 1 MINUTE)", 1, 24, "did you mean TUMBLING?"),
        ("CREATE STREAM p (a INT,\n  b INT,\n)", 3, 1, "another item after the comma"),
        ("SELECT a FROM t JOIN u WITHIN 5 SECNDS ON a = b", 1, 33, "did you mean SECONDS?"),
        ("SELCT a FROM t", 1, 1, "did you mean SELECT?"),
        ("SELECT 'a FROM t", 1, 8, "never closed"),
        ("SELECT a FROM t WHERE", 1, 22, "expected an expression"),
        ("SELECT a ~ b FROM t", 1, 10, "unexpected character '~'"),
        ("UPDATE t SET a = 1", 1, 1, "INSERT a row"),
        ("SELECT " + "(" * 1000 + "1" + ")" * 1000, 1, None, "nested too deeply; the limit is 100"),
        ("SELECT 1" + " " * 1_000_000, 1, 1, "the limit is 500,000"),
    ],
)
def test_error_points_at_the_token(text, line, column, message):
    with pytest.raises(SqlError) as raised:
        parse(text)
    assert message in str(raised.value)
    assert raised.value.line == line
    assert column is None or raised.value.column == column


@pytest.mark.parametrize(
    "nested",
    [
        ("(", "1", ")"), ("NOT ", "a", ""), ("- ", "a", ""), ("CASE WHEN a THEN ", "1", " END"), ("ARRAY[", "1", "]"),
        ("ABS(", "1", ")"), ("x => ", "1", ""), ("a[", "1", "]"), ("CAST(", "1", " AS INT)"), ("(SELECT ", "1", ")"),
        ("STRUCT(a := ", "1", ")"), ("a", "", "[1]"), ("a", "", "::INT"), ("ARRAY<", "INT", ">"),
        ("1 FROM (SELECT ", "1", ")"), ("1 IN (SELECT ", "1", ")"),
    ],
    ids=lambda nested: nested[0][:20] + nested[2],
)  # fmt: skip
def test_deep_nesting_is_rejected(nested):
    begin, inner, end = nested
    first = "CAST(a AS " if begin == "ARRAY<" else ""
    with pytest.raises(SqlError, match=r"nested too deep|too many chained operators"):
        parse("SELECT " + first + begin * (1_000 if inner else 1) + inner + end * 1_000)


def test_special_syntax_becomes_function_calls():
    for phrase, plain in (
        ("EXTRACT(YEAR FROM t)", "EXTRACT('YEAR', t)"),
        ("SUBSTRING(s FROM 2 FOR 3)", "SUBSTRING(s, 2, 3)"),
        ("SUM(ms) FILTER (WHERE ok)", "SUM(CASE WHEN ok THEN ms END)"),
        ("COUNT(*) FILTER (WHERE ok)", "COUNT(CASE WHEN ok THEN 1 END)"),
        ("PERCENTILE(x, 0.5) FILTER (WHERE ok)", "PERCENTILE(CASE WHEN ok THEN x END, 0.5)"),
        ("PERCENTILE_CONT(0.9) WITHIN GROUP (ORDER BY x)", "PERCENTILE_CONT(x, 0.9)"),
        ("DATE '2026-01-05'", "CAST('2026-01-05' AS DATE)"),
        ("a::INT", "CAST(a AS INT)"),
        ("DATE_TRUNC(hour, t)", "DATE_TRUNC('hour', t)"),
        ("INTERVAL '2' HOURS", "INTERVAL '120 minutes'"),
    ):
        assert fingerprint(one(f"SELECT {phrase} FROM s")) == fingerprint(one(f"SELECT {plain} FROM s")), (
            phrase
        )


def test_topics_may_have_hyphens_and_dots():
    query = one("SELECT a-1 FROM shop.orders-2026 o WHERE a - 1 > 2")
    assert (query.source.name, query.source.alias) == ("shop.orders-2026", "o")
    assert query.select[0].expression.operator == query.where.left.operator == "-"


def test_double_equals_sign():
    assert fingerprint(one("SELECT a FROM t WHERE a == 1")) == fingerprint(one("SELECT a FROM t WHERE a = 1"))
