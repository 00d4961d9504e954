"""A value that cannot be converted fails a pull query, and sets the record of a persistent query aside."""

import json
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal

import pytest

from streamlog import dbapi
from streamlog.errors import SqlError
from tests.sql.typed_records import memory_cluster, store_old_entry

KSQLDB = "WITH (kafka_topic='items', value_format='JSON')"


@pytest.fixture
def cluster():
    with memory_cluster() as cluster:
        yield cluster


def send(cluster, *values, key=None, topic="items"):
    """Write a record for each value of `x`, past any checks of a declaration."""
    if topic not in cluster.topics:
        cluster.create_topic(topic, partitions=2)
    with cluster.producer() as producer:
        for value in values:
            data = value if isinstance(value, bytes) else json.dumps({"g": "a", "x": value}).encode()
            producer.send(topic, data, key=key, partition=1)


def letters(cluster, name="result"):
    topic = f"{name}-dead-letters"
    return [record.value for record in cluster.topic(topic).read()] if topic in cluster.topics else []


def undeclared(cluster):
    send(cluster, 10, 2, "12 kg")


def unsampled(cluster):
    send(cluster, 10, 2, *[None] * 1_000, "12 kg")


def created(cluster):
    undeclared(cluster)
    cluster.sql("CREATE STREAM items (g STRING, x INT)")


SOURCES = [undeclared, unsampled, created]
CALCULATIONS = {
    "SUM(x)": 12,
    "MAX(x)": 10,
    "AVG(x)": 6,
    "SUM(x + 1)": 14,
    "SUM(-x)": -12,
    "SUM(x % 3)": 3,
    "SUM(x / 2)": 6,
    "SUM(ABS(x))": 12,
    "SUM(COALESCE(x, 0) * 2)": 24,
    "SUM(CAST(x AS DOUBLE))": 12,
    "COUNT_IF(x > 5)": 1,
    "COUNT_IF(x BETWEEN 1 AND 5)": 1,
}


@pytest.mark.parametrize("calculation", CALCULATIONS)
@pytest.mark.parametrize("source", SOURCES)
def test_calculation_fails_and_names_the_record(cluster, source, calculation):
    source(cluster)
    with pytest.raises(SqlError, match=r"'12 kg' at offset \d+ of items, partition 1 .* TRY_CAST"):
        cluster.sql(f"SELECT {calculation} FROM items")
    tried = calculation.replace("x", "TRY_CAST(x AS INT)")
    assert cluster.sql(f"SELECT {tried} FROM items")[0][0] == CALCULATIONS[calculation]


@pytest.mark.parametrize("calculation", CALCULATIONS)
@pytest.mark.parametrize("form", ["items", "(SELECT g, x FROM items)"])
@pytest.mark.parametrize("source", [unsampled, created])
def test_persistent_query_sets_the_record_aside(cluster, source, form, calculation):
    source(cluster)
    cluster.sql(f"CREATE TABLE result AS SELECT g, {calculation} AS v FROM {form} GROUP BY g")
    assert [row.v for row in cluster.sql("SELECT v FROM result")] == [CALCULATIONS[calculation]]
    assert letters(cluster) == [b'{"g": "a", "x": "12 kg"}']


@pytest.mark.parametrize("source", SOURCES)
def test_try_cast_keeps_the_record_of_a_persistent_query(cluster, source):
    source(cluster)
    cluster.sql("CREATE STREAM result AS SELECT g, TRY_CAST(x AS INT) AS v FROM items")
    count = cluster.sql("SELECT COUNT(*) FROM items")[0][0]
    assert cluster.sql("SELECT COUNT(*), SUM(v) FROM result")[0] == (count, 12)
    assert not letters(cluster)


@pytest.mark.parametrize("source", SOURCES)
def test_selected_value_is_returned_as_written(cluster, source):
    source(cluster)
    rows = cluster.sql("SELECT x FROM items WHERE x IS NOT NULL AND x <> 2")
    assert (list(rows), rows.warnings) == ([(10,), ("12 kg",)], ())


@pytest.mark.parametrize(
    "query",
    [
        "SELECT SUM(x) FROM items WHERE x <> '12 kg'",
        "SELECT SUM(IF(x = '12 kg', 0, CAST(x AS INT))) FROM items",
        "SELECT SUM(CASE WHEN x <> '12 kg' THEN x + 0 END) FROM items",
        "SELECT SUM(COALESCE(IF(x = '12 kg', 0), x * 1)) FROM items",
        "SELECT SUM(x) FROM items WHERE x <> '12 kg' AND x > 0",
    ],
)
def test_value_that_a_condition_excludes_does_not_fail(cluster, query):
    undeclared(cluster)
    assert cluster.sql(query)[0][0] == 12


@pytest.mark.parametrize("calculation", CALCULATIONS)
@pytest.mark.parametrize("padding", [0, 1_000])
def test_string_that_holds_a_number_counts_as_it(cluster, padding, calculation):
    send(cluster, 2, *[None] * padding, "10")
    query = f"SELECT g, {calculation} AS v FROM items GROUP BY g"
    cluster.sql(f"CREATE TABLE result AS {query}")
    for rows in cluster.sql(query), cluster.sql("SELECT * FROM result"):
        assert list(rows) == [("a", CALCULATIONS[calculation])]


@pytest.mark.parametrize("form", ["items", "(SELECT * FROM items)"])
@pytest.mark.parametrize("calculation", ["SUM(CAST(x AS INT))", "MAX(CAST(x AS INT))"])
def test_bad_row_of_a_table_can_be_corrected(cluster, form, calculation):
    send(cluster, "5", key=b"p")
    send(cluster, "1", key=b"q")
    cluster.sql("CREATE TABLE items (k STRING PRIMARY KEY, g STRING, x STRING)")
    cluster.sql(f"CREATE TABLE result AS SELECT g, COUNT(*) AS n, {calculation} AS v FROM {form} GROUP BY g")
    for value in "many", "0":
        cluster.sql("SELECT * FROM result")
        send(cluster, value, key=b"p")
    assert list(cluster.sql("SELECT * FROM result")) == [("a", 2, 1)]
    assert letters(cluster)[0] == b'{"g": "a", "x": "many"}'


@pytest.mark.parametrize(
    ("type", "value", "written"), [("INT", 2.5, 2.5), ("DECIMAL(4, 1)", "2.25", Decimal("2.25"))]
)
def test_value_is_not_rounded_unless_it_is_cast(cluster, type, value, written):
    send(cluster, 1, value)
    cluster.sql(f"CREATE STREAM items (g STRING, x {type}); CREATE STREAM result AS SELECT x FROM items")
    assert list(cluster.sql("SELECT x FROM items")) == [(1,), (written,)]
    assert list(cluster.sql("SELECT CAST(x AS INT) FROM items")) == [(1,), (2,)]
    assert list(cluster.sql("SELECT x FROM result")) == [(1,)] and len(letters(cluster)) == 1


@pytest.mark.parametrize("statement", ["CREATE STREAM items (g STRING, x INT);", ""])
def test_record_that_cannot_be_decoded_is_set_aside(cluster, statement):
    send(cluster, 1, 2, b"{broken")
    cluster.sql(f"{statement} CREATE STREAM result AS SELECT x FROM items")
    assert list(cluster.sql("SELECT x FROM result")) == [(1,), (2,)]
    assert letters(cluster) == [b"{broken"]


def test_stored_sum_can_exceed_its_digits(cluster):
    send(cluster, "9" * 38, "9" * 38)
    cluster.sql("CREATE STREAM items (g STRING, x DECIMAL(38, 0))")
    cluster.sql("CREATE TABLE result AS SELECT g, SUM(x) AS v FROM items GROUP BY g")
    assert cluster.sql("SELECT v FROM result")[0][0] == 2 * int("9" * 38)


def test_ksqldb_dialect_keeps_null(cluster):
    send(cluster, 10, 2.5, "12 kg")
    cluster.sql(f"CREATE STREAM s (g STRING, x INT) {KSQLDB}")
    query = "SELECT x, CAST(g AS INT) AS y FROM s"
    cluster.sql(f"CREATE STREAM result AS {query}")
    for text in query, "SELECT * FROM result":
        rows = cluster.sql(text)
        assert list(rows) == [(10, None), (2, None), (None, None)] and rows.warnings
    assert not letters(cluster)


@pytest.mark.parametrize("column", ["CAST(x AS INT)", "SUM(CAST(x AS INT))", "DISTINCT CAST(x AS INT)"])
def test_push_query_fails_at_the_value(cluster, column):
    undeclared(cluster)
    with pytest.raises(SqlError, match="12 kg"):
        list(cluster.sql(f"SELECT {column} FROM items EMIT CHANGES LIMIT {1 if 'SUM' in column else 3}"))


@pytest.mark.parametrize(
    ("stored", "condition"),
    [
        ("01/25/2026", "x > '2026-01-01'"),
        ("01/25/2026", "x BETWEEN '2026-01-01' AND '2026-02-01'"),
        ("2026-01-25", "x > '01/01/2026'"),
        ("01/25/2026", "x > CONCAT('2026-01-0', CAST(LEN(g) AS STRING))"),
    ],
)
def test_dates_in_different_formats_have_no_order(cluster, stored, condition):
    send(cluster, stored)
    with pytest.raises(SqlError, match=r"'01/../2026'.*PARSE_DATE"):
        cluster.sql(f"SELECT x FROM items WHERE {condition}")
    assert not cluster.sql("SELECT x FROM items WHERE x = '2026-01-01' ORDER BY x")
    assert cluster.sql("SELECT PARSE_DATE('01/25/2026', 'MM/dd/yyyy') > '2026-01-01'")[0][0]


@pytest.mark.parametrize(
    ("quotient", "expected"),
    [
        ("x / 4", 2.5),
        ("25 / x", 2.5),
        ("(x + 0) / 4", 2.5),
        ("rowvalue['x'] / 4", 2.5),
        ("TRANSFORM(ARRAY[rowvalue['x']], n => n / 4)[1]", 2.5),
        ("x / (x - 10)", None),
        ("CAST(x AS BIGINT) / 4", 2),
        ("LEN(g) / 2", 0),
        ("TRANSFORM(ARRAY[10], n => n / 4)[1]", 2),
    ],
)
@pytest.mark.parametrize("other", [None, 0.5, "7"])
def test_undeclared_number_keeps_its_fraction(cluster, other, quotient, expected):
    send(cluster, 10)
    query = f"SELECT {quotient} AS v FROM items WHERE rowoffset = 0"
    cluster.sql(f"CREATE STREAM before AS {query}")
    send(cluster, other)
    cluster.sql(f"CREATE STREAM after AS {query}")
    for text in query, "SELECT v FROM before", "SELECT v FROM after":
        assert list(cluster.sql(text)) == [(expected,)], text


def test_query_of_an_earlier_release_keeps_null_and_integer_division(cluster):
    send(cluster, 10, "12 kg")
    query = "SELECT CAST(x AS INT) AS n, x / 4 AS quarter FROM items"
    store_old_entry(cluster, "result", "CREATE STREAM result (n INT, quarter ANY)", query, semantics=11)
    assert list(cluster.sql("SELECT * FROM result")) == [(10, 2), (None, None)]
    assert not letters(cluster)


def test_view_omits_a_group_whose_result_fails(cluster):
    send(cluster, b'{"g":"1"}', b'{"g":"a"}')
    cluster.sql("CREATE TABLE result AS SELECT g, CAST(MAX(g) AS INT) AS n FROM items GROUP BY g")
    assert list(cluster.sql("SELECT * FROM result")) == [("1", 1)]


def test_invalid_time_of_a_window_is_not_omitted(cluster):
    source = "TABLE(TUMBLE(TABLE items, DESCRIPTOR(x), INTERVAL 1 DAY)) GROUP BY window_start, window_end"
    send(cluster, "2026-01-05", None, "soon")
    query = f"SELECT window_start, COUNT(*) AS n FROM {source}"
    with pytest.raises(SqlError, match="'soon' at offset 2"):
        cluster.sql(query)
    cluster.sql(f"CREATE TABLE result AS {query}")
    assert list(cluster.sql("SELECT n FROM result")) == [(1,)] and len(letters(cluster)) == 1


CONVERSIONS = {
    # The expression, a value that it can read, and its result for that value.
    "PARSE_DATE(x, 'MM/dd/yyyy')": ("01/25/2026", "2026-01-25"),
    "PARSE_TIME(x, 'HH.mm')": ("10.30", "10:30:00"),
    "YEAR(PARSE_TIMESTAMP(x, 'MM/dd/yyyy'))": ("01/25/2026", "2026"),
    "MONTH(STRPTIME(x, '%d.%m.%Y'))": ("25.01.2026", "1"),
    "STRINGTODATE(x, 'dd.MM.yyyy')": ("02.01.1970", "1"),
    "DATE(x)": ("2026-01-25", "2026-01-25"),
    "YEAR(x)": ("2026-01-25", "2026"),
    "EXTRACT(DAY FROM x)": ("2026-01-25", "25"),
    "DATE_TRUNC('month', x)": ("2026-01-25", "2026-01-01"),
    "DATE_DIFF('day', DATE '2026-01-01', x)": ("2026-01-25", "24"),
    "DATE_FORMAT(x, 'yyyy')": ("2026-01-25", "2026"),
    "UNIX_TIMESTAMP(x)": ("1970-01-01T00:00:01", "1000"),
    "FROM_BYTES(TO_BYTES(x, 'hex'), 'utf8')": ("41", "A"),
}


def readable_and_not(cluster, conversion):
    """Write a value that a conversion can read, a NULL and one that it cannot. Return its first result."""
    value, result = CONVERSIONS[conversion]
    send(cluster, value, None, "soon")
    return result


@pytest.mark.parametrize("conversion", CONVERSIONS)
@pytest.mark.parametrize("ending", ["", "EMIT CHANGES LIMIT 3"])
def test_function_that_cannot_read_its_input_fails(cluster, ending, conversion):
    readable_and_not(cluster, conversion)
    with pytest.raises(SqlError, match=r"(?s)'soon'.* TRY_CAST") as failure:
        list(cluster.sql(f"SELECT {conversion} FROM items {ending}"))
    assert "offset 2" in str(failure.value)


@pytest.mark.parametrize("conversion", CONVERSIONS)
@pytest.mark.parametrize("form", ["items", "(SELECT g, x FROM items)"])
def test_function_that_cannot_read_its_input_sets_the_record_aside(cluster, form, conversion):
    result = readable_and_not(cluster, conversion)
    cluster.sql(f"CREATE STREAM result AS SELECT CAST({conversion} AS STRING) AS v FROM {form}")
    assert [row.v for row in cluster.sql("SELECT v FROM result")] == [result, None]
    assert letters(cluster) == [b'{"g": "a", "x": "soon"}']


@pytest.mark.parametrize("conversion", CONVERSIONS)
@pytest.mark.parametrize(
    "query",
    [
        "SELECT TRY_CAST({0} AS STRING) AS v FROM items",
        "SELECT COALESCE(CAST({0} AS STRING), NULL) AS v FROM items",
        "SELECT NVL(CAST({0} AS STRING), NULL) AS v FROM items",
        "SELECT CASE WHEN {0} IS NOT NULL THEN CAST({0} AS STRING) END AS v FROM items",
    ],
)
def test_query_that_handles_null_gets_it_from_a_function(cluster, query, conversion):
    result = readable_and_not(cluster, conversion)
    query = query.format(conversion)
    cluster.sql(f"CREATE STREAM result AS {query}")
    for rows in cluster.sql(query), cluster.sql("SELECT v FROM result"):
        assert ([row.v for row in rows], rows.warnings) == ([result, None, None], ())


def test_last_of_several_date_patterns_must_match(cluster):
    send(cluster, "01/25/2026", "26.01.2026")
    day = "COALESCE(PARSE_DATE(x, 'MM/dd/yyyy'), PARSE_DATE(x, 'dd.MM.yyyy'))"
    query = f"SELECT DAY({day}) AS d, COUNT(*) AS n FROM items GROUP BY DAY({day})"
    cluster.sql(f"CREATE TABLE result AS {query}")
    for rows in cluster.sql(query), cluster.sql("SELECT * FROM result"):
        assert sorted(map(tuple, rows)) == [(25, 1), (26, 1)]
    send(cluster, "soon")
    with pytest.raises(SqlError, match=r"dd\.MM\.yyyy.*'soon'"):
        cluster.sql(query)


@pytest.mark.parametrize(
    "query",
    [
        "SELECT YEAR(x) AS y, COUNT(*) AS n FROM items GROUP BY YEAR(x)",
        "SELECT g, COALESCE(MAX(DATE(x)), DATE '2026-01-01') AS v FROM items GROUP BY g",
        "SELECT g, COUNT(*) FILTER (WHERE YEAR(x) = 2026) AS n FROM items GROUP BY g",
        "SELECT i.g, COUNT(*) AS n FROM items i JOIN years y ON YEAR(i.x) = y.id GROUP BY i.g",
        "SELECT DISTINCT YEAR(x) AS y FROM items",
    ],
)
def test_function_fails_in_every_clause(cluster, query):
    send(cluster, "2026-01-25", "soon")
    cluster.sql("CREATE TABLE years (id BIGINT PRIMARY KEY, n INT) WITH (partitions=2)")
    with pytest.raises(SqlError, match="'soon'"):
        cluster.sql(query)
    cluster.sql(f"CREATE TABLE result AS {query}; SELECT * FROM result")
    assert len(letters(cluster)) == 1


@pytest.mark.parametrize("condition", ["x <> 'soon'", "YEAR(x) IS NOT NULL"])
def test_function_does_not_read_a_row_that_a_condition_excludes(cluster, condition):
    send(cluster, "2026-01-25", "soon")
    query = f"SELECT g, MAX(YEAR(x)) AS v FROM items WHERE {condition} AND MONTH(x) = 1 GROUP BY g"
    cluster.sql(f"CREATE TABLE result AS {query}")
    for rows in cluster.sql(query), cluster.sql("SELECT * FROM result"):
        assert (list(rows), rows.warnings) == ([("a", 2026)], ())


@pytest.mark.parametrize("conversion", CONVERSIONS)
def test_function_gives_null_in_ksqldb_dialect_and_in_an_earlier_query(cluster, conversion):
    result = readable_and_not(cluster, conversion)
    query = f"SELECT CAST({conversion} AS STRING) AS v FROM {{}}"
    store_old_entry(cluster, "old", "CREATE STREAM old (v STRING)", query.format("items"), semantics=11)
    cluster.sql(f"CREATE STREAM s (g STRING, x STRING) {KSQLDB}")
    for text in query.format("s"), "SELECT v FROM old":
        assert [row.v for row in cluster.sql(text)] == [result, None, None]


@pytest.mark.parametrize("expression", ["SQRT(-LEN(x))", "LN(LEN(x) - 4)", "EXTRACTJSONFIELD('{}', '$.a')"])
def test_result_that_does_not_exist_is_null(cluster, expression):
    send(cluster, "soon")
    assert list(cluster.sql(f"SELECT {expression} FROM items")) == [(None,)]


@pytest.mark.parametrize("condition", ["x = DATE '2026-01-25'", "DATE '2026-01-01' <> x"])
def test_date_is_not_compared_with_a_date_in_another_format(cluster, condition):
    send(cluster, "01/25/2026")
    with pytest.raises(SqlError, match=r"'01/25/2026'.*PARSE_DATE"):
        cluster.sql(f"SELECT x FROM items WHERE {condition}")
    parsed = condition.replace("x", "PARSE_DATE(x, 'MM/dd/yyyy')")
    assert len(cluster.sql(f"SELECT x FROM items WHERE {parsed}")) == 1


@pytest.mark.parametrize(
    ("type", "value", "rounded"),
    [
        ("INT", 2.5, 2),
        ("DECIMAL(4, 2)", Decimal("1.005"), Decimal("1.01")),
        ("DECIMAL(4, 2)", 1.236, Decimal("1.24")),
        ("DATE", datetime(2026, 1, 25, 10), date(2026, 1, 25)),
        ("ARRAY<INT>", [2.5], [2]),
    ],
)
def test_insert_does_not_round_a_value_unless_it_is_cast(cluster, type, value, rounded):
    cluster.sql(f"CREATE STREAM items (x {type}) WITH (partitions=2)")
    with pytest.raises(SqlError, match=r"rounded or truncated.* CAST"):
        cluster.sql("INSERT INTO items VALUES (?), (?)", rounded, value)
    with pytest.raises(dbapi.Error, match=r"rounded or truncated.* CAST"):
        dbapi.connect(cluster).cursor().executemany("INSERT INTO items VALUES (?)", [[rounded], [value]])
    cluster.sql(f"INSERT INTO items VALUES (CAST(? AS {type}))", value)
    assert list(cluster.sql("SELECT x FROM items")) == [(rounded,)]


@pytest.mark.parametrize(
    ("type", "value", "stored"), [("DECIMAL(4, 2)", 0.1 + 0.2, Decimal("0.30")), ("INT", 0.29 * 100, 29)]
)
def test_insert_ignores_the_binary_error_of_a_float(cluster, type, value, stored):
    cluster.sql(f"CREATE STREAM items (x {type}) WITH (partitions=2)")
    assert not cluster.sql("INSERT INTO items VALUES (?)", value).warnings
    assert list(cluster.sql("SELECT x FROM items")) == [(stored,)]


@dataclass
class Call:
    x: timedelta


@pytest.mark.parametrize(
    "query",
    [
        "SELECT MIN(x) FROM items WHERE {}",
        "SELECT x FROM items WHERE {} AND x < INTERVAL 1 MINUTE",
    ],
)
def test_declared_duration_that_is_invalid_has_no_order(cluster, query):
    cluster.declare_topic("items", value=Call, partitions=2).write(Call(timedelta(seconds=5)))
    send(cluster, "soon")
    with pytest.raises(SqlError, match=r"'soon' .* is not an INTERVAL.*TRY_CAST"):
        cluster.sql(query.format("TRUE"))
    assert list(cluster.sql(query.format("CAST(x AS STRING) <> 'soon'"))) == [(timedelta(seconds=5),)]


@pytest.mark.parametrize(
    ("function", "pattern", "meant", "result"),
    [
        ("FORMAT_DATE", "YYYY-MM", "yyyy-MM", "2025-12"),
        ("DATE_FORMAT", "yyyy-MM-DD", "yyyy-MM-dd", "2025-12-30"),
        ("FORMAT_TIMESTAMP", "yyyy-mm-dd HH:mm", "yyyy-MM-dd HH:mm", "2025-12-30 00:00"),
        ("FORMAT_TIMESTAMP", "HH:MM", "HH:mm", "00:00"),
        ("PARSE_DATE", "yyyy-mm-dd", "yyyy-MM-dd", date(2025, 12, 30)),
        ("PARSE_DATE", "YYYY-MM-DD", "YYYY-MM-dd", date(2025, 12, 30)),
    ],
)
@pytest.mark.parametrize("statement", ["{}", "{} EMIT CHANGES LIMIT 1", "CREATE STREAM result AS {}"])
def test_date_pattern_of_another_database_is_rejected(cluster, statement, function, pattern, meant, result):
    send(cluster, "2025-12-30")
    query = f"SELECT {function}(x, '{{}}') AS v FROM items"
    with pytest.raises(SqlError, match="in a date pattern"):
        cluster.sql(statement.format(query.format(pattern)))
    assert cluster.sql(query.format(meant))[0][0] == result


@pytest.mark.parametrize(
    ("pattern", "result"),
    [("YYYY-ww", "2026-01"), ("yyyy-DDD", "2025-364"), ("mm:ss", "00:00"), ("yyyy''Y''", "2025Y")],
)
def test_date_pattern_may_use_those_letters_on_purpose(cluster, pattern, result):
    assert cluster.sql(f"SELECT FORMAT_DATE(DATE '2025-12-30', '{pattern}')")[0][0] == result


def test_date_pattern_keeps_its_meaning_in_ksqldb_dialect_and_in_an_earlier_query(cluster):
    send(cluster, "2025-12-30")
    query = "SELECT FORMAT_DATE(x, 'YYYY-MM') AS v FROM {}"
    store_old_entry(cluster, "old", "CREATE STREAM old (v STRING)", query.format("items"), semantics=11)
    cluster.sql(f"CREATE STREAM s (g STRING, x STRING) {KSQLDB}")
    cluster.sql(f"CREATE STREAM chosen WITH (semantics='ksqldb') AS {query.format('items')}")
    for text in query.format("s"), "SELECT v FROM old", "SELECT v FROM chosen":
        assert cluster.sql(text)[0][0] == "2026-12"


def test_series_of_dates_is_an_error_instead_of_no_rows(cluster):
    with pytest.raises(SqlError, match="GENERATE_SERIES"):
        cluster.sql("SELECT EXPLODE(GENERATE_SERIES(DATE '2026-01-01', DATE '2026-01-03'))")


def both_ways(cluster, query):
    """Return the values of a query with one column `v`, which must be the same in a persistent query."""
    cluster.sql(f"CREATE STREAM result AS {query}")
    values = [row.v for row in cluster.sql(query)]
    assert [row.v for row in cluster.sql("SELECT v FROM result")] == values and not letters(cluster)
    return values


def test_refund_is_rounded_like_its_sale(cluster):
    send(cluster, "2.50", "-2.50")
    cluster.sql(f"CREATE STREAM items (x DECIMAL(4, 2)); CREATE STREAM s (x DECIMAL(4, 2)) {KSQLDB}")
    query = "SELECT ROUND(x * 0.19, 2) AS v FROM {}"
    assert both_ways(cluster, query.format("items")) == [Decimal("0.48"), Decimal("-0.48")]
    assert [row.v for row in cluster.sql(query.format("s"))] == [Decimal("0.48"), Decimal("-0.47")]


@pytest.mark.parametrize(
    "condition",
    ["x < '2026-03-01'", "'2026-03-01 10:00' >= x", "NOT x > '2026-03-01'", "x <= DATE '2026-03-01'"],
)
def test_empty_string_is_neither_before_nor_after_a_date(cluster, condition):
    send(cluster, "2026-02-01", "", "2026-04-01")
    assert both_ways(cluster, f"SELECT x AS v FROM items WHERE {condition}") == ["2026-02-01"]


@pytest.mark.parametrize("value", [1.1 * 3, "3.3000000000000003"])
def test_decimal_column_ignores_the_binary_error_of_a_float(cluster, value):
    send(cluster, value)
    cluster.sql("CREATE STREAM items (x DECIMAL(4, 2))")
    assert list(map(str, both_ways(cluster, "SELECT x AS v FROM items"))) == ["3.30"]


@pytest.mark.parametrize("function", ["COALESCE", "IFNULL", "NVL"])
def test_default_of_a_date_can_be_written_as_a_string(cluster, function):
    send(cluster, "2026-01-05", None)
    cluster.sql("CREATE STREAM items (x DATE)")
    days = both_ways(cluster, f"SELECT {function}(x, '9999-12-31') AS v FROM items")
    assert days == [date(2026, 1, 5), date(9999, 12, 31)]
    assert cluster.sql(f"SELECT {function}(x, 'never') FROM items WHERE x IS NULL")[0][0] == "never"


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT FROM_UNIXTIME(x) FROM items",
        "SELECT FROM_UNIXTIME(1767607200)",
        "CREATE STREAM items (x TIMESTAMP); SELECT x FROM items",
        "CREATE STREAM items (x TIMESTAMP); CREATE STREAM result AS SELECT x FROM items; SELECT * FROM result",
        "CREATE STREAM other (x TIMESTAMP); INSERT INTO other VALUES (1767607200)",
    ],
)
def test_time_in_seconds_is_not_read_as_january_1970(cluster, statement):
    send(cluster, 1767607200)
    with pytest.raises(SqlError, match=r"1767607200 .*seconds.* \* 1000"):
        cluster.sql(statement)
    cluster.sql("CREATE STREAM seconds (x BIGINT) WITH (kafka_topic='items')")
    assert cluster.sql("SELECT FROM_UNIXTIME(x * 1000) FROM seconds")[0][0] == datetime(2026, 1, 5, 10)


def test_time_in_early_1970_can_be_meant(cluster):
    send(cluster, 1767607200)
    cluster.sql(f"CREATE STREAM s (x TIMESTAMP) {KSQLDB}; CREATE STREAM other (n INT)")
    cluster.sql("INSERT INTO other (rowtime, n) VALUES (TIMESTAMP '1970-01-21 11:00:07.2', 1)")
    for query in "CAST(x AS TIMESTAMP) FROM items", "x FROM s", "FROM_UNIXTIME(rowtime) FROM other":
        assert cluster.sql(f"SELECT {query}")[0][0] == datetime(1970, 1, 21, 11, 0, 7, 200_000)
