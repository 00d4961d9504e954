"""SQL's rules for NULL, numbers, strings, casts and comparisons."""

from datetime import date, datetime
from decimal import Decimal

import pytest

from streamlog.errors import SqlError
from streamlog.sql.columns.compiler import Compiler
from streamlog.sql.columns.scope import Scope, ScopeColumn
from streamlog.sql.functions.types import BIGINT, BOOLEAN, DOUBLE, STRING
from streamlog.sql.parsing.parser import parse

ROW = {"n": 7, "d": 4, "s": "Ann", "b": True, "none": None, "u": {"City": "Turku", "tags": ["a", "b"]}}
TYPES = {"n": BIGINT, "d": DOUBLE, "s": STRING, "b": BOOLEAN}


def result(expression, *parameters, types=TYPES):
    """Evaluate an expression for the row above."""
    text = f"SELECT {expression} FROM t"
    (query,) = parse(text)
    known = [
        (
            None,
            ScopeColumn(name, f"c_{name}", types[name]) if name in types else ScopeColumn(name, f"c_{name}"),
        )
        for name in ROW
    ]
    compiler = Compiler(Scope(text, known, parameters))
    source = compiler.compile(query.select[0].expression).source
    (found,) = compiler.loop([f"c_{name}" for name in ROW], source)(*([value] for value in ROW.values()))
    return found


def test_time_of_day_and_an_undeclared_integer_are_incomparable():
    assert result("CAST('10:00' AS TIME) > n", types={}) is None
    assert result("n = CAST('10:00' AS TIME)", types={}) is False


CASES = [
    # NULL propagates
    ("none + 1", None), ("none = none", None), ("none <> 1", None), ("NOT none", None), ("-none", None),
    ("s || none", None), ("none BETWEEN 1 AND 2", None), ("none LIKE 'a'", None), ("UCASE(none)", None),
    # exceptions to NULL propagation
    ("none AND FALSE", False), ("none AND TRUE", None), ("none OR TRUE", True), ("none OR FALSE", None),
    ("none IS NULL", True), ("n IS NOT NULL", True), ("none IS DISTINCT FROM n", True),
    ("none IS NOT DISTINCT FROM none", True),
    ("COALESCE(none, 3)", 3), ("IFNULL(none, 'x')", "x"), ("CONCAT('a', none, 'b')", "ab"), ("NULLIF(n, 7)", None),
    ("n IN (1, none)", None), ("n IN (7, none)", True), ("n NOT IN (1, 2)", True), ("n NOT IN (1, none)", None),
    ("CASE WHEN none THEN 1 ELSE 2 END", 2), ("CASE n WHEN 7 THEN 'seven' END", "seven"),
    ("CASE n WHEN 8 THEN 1 END", None),
    # numbers
    ("n / 2", 3), ("-7 / 2", -3), ("n / 2.0", 3.5), ("d / 8", 0.5), ("n / 0", None), ("n % 0", None), ("-7 % 3", -1),
    ("n + 1 * 2", 9), ("n - 1 - 1", 5), ("CAST('1.10' AS DECIMAL(5, 2)) + 1", Decimal("2.10")), ("ROUND(2.5)", 3),
    ("ROUND(-1.5)", -1), ("ROUND(1.005, 2)", 1.01), ("FLOOR(2.7)", 2.0), ("TRUNC(-2.7)", -2), ("SQRT(-1)", None),
    # comparison
    ("n > 6.5", True), ("n = 7.0", True), ("s = 'Ann'", True), ("s < 'ann'", True), ("n BETWEEN 7 AND 8", True),
    ("n NOT BETWEEN 7 AND 8", False), ("s LIKE 'A%'", True), ("s LIKE '_n_'", True),
    ("'50%' LIKE '50!%' ESCAPE '!'", True),
    ("s NOT LIKE '%z%'", True), ("CAST('2024-01-02' AS DATE) = '2024-01-02'", True),
    ("CAST('2024-01-02' AS TIMESTAMP) > '2024-01-01T10:00:00'", True), ("PARSE_DATE('2024', 'yyyy') < 5", False),
    # casts
    ("CAST('12' AS INT)", 12), ("CAST('x' AS INT)", None), ("CAST(2.9 AS INT)", 2), ("CAST(3000000000 AS INT)", None),
    ("CAST(b AS STRING)", "true"), ("CAST('yes' AS BOOLEAN)", True), ("CAST(n AS DOUBLE) / 2", 3.5),
    ("CAST('2024-01-02' AS DATE)", date(2024, 1, 2)), ("CAST(0 AS TIMESTAMP)", datetime(1970, 1, 1)),
    ("CAST(u->tags AS STRING)", '["a","b"]'),
    # columns
    ("u->city", "Turku"), ("u->tags[1]", "a"), ("u->tags[-1]", "b"), ("u->tags[3]", None), ("u->none", None),
    ("ARRAY[1, 2][2]", 2), ("MAP('a' := 1)['a']", 1), ("STRUCT(x := n)->x", 7),
    ("TRANSFORM(ARRAY[1, 2], x => x * n)", [7, 14]), ("REDUCE(ARRAY[1, 2], 10, (s, x) => s + x)", 13),
    ("FILTER(ARRAY[1, 2, 3], x => x > 1)", [2, 3]),
    # strings and times
    ("SUBSTRING(s, 2)", "nn"), ("SUBSTR(s, -2, 1)", "n"), ("LEFT(s, 2)", "An"), ("RIGHT(s, 1)", "n"), ("UPPER(s)", "ANN"),
    ("LPAD(s, 5, '.')", "..Ann"), ("INSTR(s, 'n', 1, 2)", 3), ("SPLIT('a,b', ',')", ["a", "b"]), ("LEN(s) || ''", "3"),
    ("MASK('Ab1-')", "Xxn-"), ("MASK_LEFT('abc', 1)", "xbc"), ("MASK_KEEP_RIGHT('abc', 1)", "xxc"),
    ("EXTRACTJSONFIELD('{\"a\": [1, {\"b\": 2}]}', '$.a[1].b')", "2"), ("REGEXP_EXTRACT('n+', s)", "nn"),
    ("URL_EXTRACT_HOST('https://a.example/b?c=1')", "a.example"),
    ("FORMAT_TIMESTAMP(FROM_UNIXTIME(0), 'yyyy-MM-dd')", "1970-01-01"),
    ("TIMESTAMPADD(DAYS, 1, CAST('2024-02-28' AS TIMESTAMP))", datetime(2024, 2, 29)),
]  # fmt: skip


@pytest.mark.parametrize(("expression", "expected"), CASES)
def test_expression_result(expression, expected):
    found = result(expression)
    assert found == expected and type(found) is type(expected)


UNDECLARED = [
    ("s + 1", None), ("s * 2", None), ("s > 1", None), ("s = 1", False), ("n / 2", 3.5), ("d / 8", 0.5),
    ("s || n", "Ann7"),
    ("s % 2", None), ("-s", None), ("NOT s", None),
]  # fmt: skip


@pytest.mark.parametrize(("expression", "expected"), UNDECLARED)
def test_untyped_values_are_inspected_at_run_time(expression, expected):
    assert result(expression, types={}) == expected


def test_parameters_are_values():
    assert result("s = ?", "Ann") is True
    assert result("? || ?", "'; DROP", " x") == "'; DROP x"


def test_long_chains_do_not_exceed_the_nesting_limit():
    assert result(" OR ".join(["n = 1"] * 150 + ["n = 7"])) is True


@pytest.mark.parametrize(
    ("expression", "message"),
    [
        ("s + 1", "+ takes numbers, not STRING; use || to concatenate"),
        ("CAST('10:00' AS TIME) > 9", "TIME and INTEGER cannot be compared"),
        ("n BETWEEN CAST('10:00' AS TIME) AND 9", "BIGINT and TIME cannot be compared"),
        ("CAST('10:00' AS TIME) IN (9, 10)", "TIME and INTEGER cannot be compared"),
        ("s > 1", "STRING and INTEGER cannot be compared; CAST one of them"),
        ("n AND b", "expected BOOLEAN, not BIGINT"),
        ("m + 1", "there is no column 'm'; the columns are n, d, s, b, none, u"),
        ("nonee", "did you mean none?"),
        ('s = "Ann"', "there is no column 'Ann'; use single quotes for a string"),
        ("UCSE(s)", "there is no function UCSE; did you mean UCASE?"),
        ("LEFT(s)", "LEFT takes 2 arguments, not 1"),
        ("CAST(s AS INTGER)", "unknown type INTGER; did you mean INTEGER?"),
        ("n = ?", "there is no value for this ?; 0 were passed"),
        (" || ".join(["s"] * 1000), "too many chained operators"),
    ],
)
def test_invalid_expression_is_reported(expression, message):
    with pytest.raises(SqlError) as raised:
        result(expression)
    assert message in str(raised.value)


@pytest.mark.parametrize(
    ("spelling", "advice"),
    [
        ("log.level", '"log.level"'),
        ("LOG.Level", '"log.level"'),
        ("t.log.level", 't."log.level"'),
        ("log.file.path", '"log.file.path"'),
        ("t.log.file.path", 't."log.file.path"'),
    ],
)
def test_error_for_a_column_name_with_a_dot_shows_quoting_that_works(spelling, advice):
    def source_of(column):
        text = f"SELECT {column} FROM t"
        (query,) = parse(text)
        scope = Scope(text, [("t", ScopeColumn(name, "level")) for name in ("log.level", "log.file.path")])
        return Compiler(scope).compile(query.select[0].expression).source

    with pytest.raises(SqlError, match=f"needs quotes: write {advice}"):
        source_of(spelling)
    assert source_of(advice) == "level"
