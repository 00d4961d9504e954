"""QUALIFY, DISTINCT ON, chains of USING, dotted fields and the aggregates of other dialects."""

import json
import random

import pytest

from streamlog.errors import SqlError
from streamlog.sql.functions import registry
from streamlog.sql.functions.aggregates import AGGREGATES
from streamlog.sql.functions.other_dialects import EQUIVALENTS
from streamlog.sql.pull import pull_query
from tests.sql.pull.oracle import databases, random_rows
from tests.sql.typed_records import both_ways, memory_cluster, rows, spread

NUMBER = "ROW_NUMBER() OVER (PARTITION BY k ORDER BY n DESC, id)"
STATISTICS = "BOOL_AND(n > 0) a, BOOL_OR(n > 20) o, VAR_POP(n) v, STDDEV_POP(n) d"
JOINED = """STRING_AGG(s, '-' ORDER BY n DESC, id), STRING_AGG(s ORDER BY t NULLS FIRST, -id),
    STRING_AGG(DISTINCT s, '' ORDER BY s DESC), LISTAGG(n, '' ORDER BY d, id) FILTER (WHERE x > 2)"""


@pytest.fixture(scope="module")
def compare():
    rng = random.Random(1)
    with databases(a=random_rows(rng, 60), b=random_rows(rng, 12), nothing=[]) as compare:
        yield compare


@pytest.fixture
def cluster():
    with memory_cluster() as cluster:
        cluster.sql("""
            CREATE TABLE t (id INT PRIMARY KEY, k INT, n INT) WITH (partitions=2);
            INSERT INTO t VALUES (1, 1, 0), (2, 1, 30), (3, 2, NULL), (4, 3, 5);
            CREATE STREAM s (id INT KEY, k INT, n INT) WITH (kafka_topic='t');
        """)
        yield cluster


@pytest.mark.parametrize(
    "query",
    [
        f"SELECT * FROM a QUALIFY {NUMBER} = 1",
        f"SELECT id, {NUMBER} r FROM a QUALIFY (r <= 2) AND x > 0 ORDER BY r, id LIMIT 4",
        f"SELECT id, {NUMBER} n FROM a QUALIFY n < 3",
        f"SELECT DISTINCT k FROM a QUALIFY 3 > {NUMBER}",
        f"SELECT COUNT(*) FROM (SELECT * FROM a QUALIFY {NUMBER} < 3) WHERE id > 20",
        "SELECT id FROM a WINDOW w AS (ORDER BY id) QUALIFY LAG(n) OVER w > (SELECT AVG(n) FROM b)",
        "SELECT k, s, SUM(n) total FROM a GROUP BY k, s QUALIFY RANK() OVER (PARTITION BY k ORDER BY total) = 1",
        "SELECT s FROM a GROUP BY s HAVING MIN(n) < 5 QUALIFY RANK() OVER (ORDER BY COUNT(*)) < 3",
        "SELECT k, b.id FROM a JOIN b USING (k) QUALIFY RANK() OVER (PARTITION BY k ORDER BY a.id, b.id) = 1",
        "SELECT (SELECT id FROM a WHERE a.k = b.k QUALIFY RANK() OVER (ORDER BY id) = 2) FROM b",
        "SELECT DISTINCT ON (k) * FROM a ORDER BY k, t DESC, id",
        "SELECT DISTINCT ON (k, n % 2) id FROM a ORDER BY x NULLS FIRST, id LIMIT 5 OFFSET 1",
        "SELECT DISTINCT ON (1, u) k, UPPER(s) u FROM a",
        "SELECT DISTINCT ON (k) k, s, COUNT(*) FROM a GROUP BY k, s ORDER BY 3 DESC, s",
        f"SELECT DISTINCT ON (s) id FROM a QUALIFY {NUMBER} > 3 ORDER BY id",
        "SELECT COUNT(*) FROM (SELECT DISTINCT ON (s) * FROM a ORDER BY id) WHERE id > 3",
        "SELECT id FROM b WHERE n IN (SELECT DISTINCT ON (s) n FROM a WHERE a.k = b.k ORDER BY id)",
        *(f"SELECT {STATISTICS}, {JOINED} FROM a {groups}" for groups in ("", "GROUP BY k", "GROUP BY id")),
        "SELECT VAR_POP(d), STDDEV_POP(x), BOOL_OR(n > 3) FILTER (WHERE k = 1) FROM a GROUP BY s",
        "SELECT id, BOOL_AND(n > 0) OVER w, VAR_POP(x) OVER w FROM a WINDOW w AS (ORDER BY id ROWS 1 PRECEDING)",
        "SELECT id, BOOL_OR(n > 23) OVER (ORDER BY id) FROM a",
        "SELECT id, z FROM a JOIN b USING (id) JOIN (SELECT n z FROM b) c ON id = z",
        *(
            f"""SELECT *, k + 1 FROM (SELECT id, s FROM a) {kind} JOIN (SELECT id, k FROM b) USING (id)
                {kind} JOIN (SELECT k, x FROM b) c USING (k) {kind} JOIN (SELECT s, k, t FROM b) USING (s, k)"""
            for kind in ("INNER", "LEFT", "RIGHT", "FULL")
        ),
    ],
)
def test_result_equals_that_of_duckdb(compare, monkeypatch, query):
    monkeypatch.setattr(pull_query, "_BUFFERED_ROWS", 3)
    compare(query)
    compare(query.replace("FROM a", "FROM nothing a"))


@pytest.mark.parametrize("rules", ["ksqldb", "standard"])
@pytest.mark.parametrize("source", ["s", "t"])
def test_aggregates_follow_changes(cluster, source, rules):
    query = f"SELECT k, {STATISTICS} FROM {source} GROUP BY k"
    cluster.sql(f"CREATE TABLE kept WITH (semantics='{rules}') AS {query}")
    for values in ("(5, 4, 1)", "(1, 1, 15), (4, 3, NULL)"):
        cluster.sql(f"INSERT INTO t VALUES {values}")
        assert repr(rows(cluster, "SELECT * FROM kept ORDER BY k")) == repr(
            rows(cluster, f"{query} ORDER BY k")
        )


def test_second_using_in_a_persistent_query(cluster):
    cluster.sql("""
        CREATE STREAM items (id INT, cents INT) WITH (partitions=2); INSERT INTO items VALUES (1, 7), (4, 8);
        CREATE STREAM cities (k INT, city STRING) WITH (partitions=2); INSERT INTO cities VALUES (1, 'Oslo');
    """)
    joins = "FROM items JOIN s USING (id) JOIN cities USING (k)"
    assert both_ways(cluster, f"SELECT * {joins}") == [(1, 7, 1, 0, "Oslo")]
    assert both_ways(cluster, f"SELECT k, SUM(cents) c {joins} GROUP BY k", "TABLE") == [(1, 7)]


@pytest.mark.parametrize(
    ("query", "message"),
    [
        (
            f"CREATE TABLE q AS SELECT * FROM (SELECT * FROM s QUALIFY {NUMBER} = 1)",
            "QUALIFY is not supported in a",
        ),
        ("INSERT INTO s SELECT DISTINCT ON (k) * FROM t", "DISTINCT ON is not supported in a"),
        ("SELECT STRING_AGG(n ORDER BY id) FROM s EMIT CHANGES", "STRING_AGG is not supported in a"),
        ("SELECT STRING_AGG(n ORDER BY id) OVER () FROM s", "move it into OVER"),
        ("SELECT STRING_AGG(n ORDER BY id, ';') FROM s", "separator ORDER BY"),
        ("SELECT STRING_AGG(n ORDER BY MAX(id)) FROM s", "MAX is an aggregate"),
        ("SELECT * FROM s QUALIFY n > 1", "requires a window function"),
        (f"SELECT * FROM s QUALIFY {NUMBER}", "requires a boolean"),
        (f"SELECT {NUMBER} r FROM s QUALIFY SUM(r) OVER () > 1", "cannot be nested"),
        ("SELECT BOOL_OR(n) FROM s", "takes a condition"),
        ("SELECT 1 FROM s JOIN t USING (id) JOIN t u USING (k)", "k is ambiguous"),
        ("SELECT 1 FROM s JOIN t USING (id) JOIN (SELECT 1 z) USING (z)", "no source on the left"),
        ("SELECT to_char(rowtime, 'YYYY') FROM s", "write FORMAT_TIMESTAMP"),
    ],
)
def test_rejected(cluster, query, message):
    with pytest.raises(SqlError, match=message):
        cluster.sql(query)


@pytest.mark.parametrize(
    "query",
    [
        "SELECT id qualify FROM s qualify",
        "SELECT qualify.id FROM s qualify LEFT JOIN t ON qualify.id = t.id",
        "SELECT qualify FROM (SELECT id FROM s) qualify (qualify) WHERE qualify > 0",
        "SELECT id bool_or FROM s qualify RETENTION 1 DAY",
    ],
)
def test_new_keywords_remain_names(cluster, query):
    assert both_ways(cluster, query) == [(1,), (2,), (3,), (4,)]


@pytest.mark.parametrize("name", ["BOOL_OR", "MAX"])
def test_user_defined_function_does_not_replace_an_aggregate(cluster, monkeypatch, name):
    monkeypatch.setitem(registry.FUNCTIONS, name, None)
    cluster.sql.function(lambda value: None, name=name)
    assert rows(cluster, f"SELECT {name}(id = 4) b FROM s") == [(True,)]


def test_suggested_calls_are_valid(cluster):
    assert not [name for name in EQUIVALENTS if registry.built_in_name(name) or name in AGGREGATES]
    row = "SELECT NOW() AS time, CURRENT_DATE AS day, CAST(NULL AS STRING) AS text, 1 AS x, 1 AS ms, ARRAY[1] AS items"
    for calls in set(EQUIVALENTS.values()):
        assert len(cluster.sql(f"SELECT {calls.replace(' or ', ', ')} FROM ({row})")) == 1


def test_dotted_fields(cluster):
    event = {"id": 1, "user": {"id": 4, "home": {"city": "Oslo"}}, "items": [{"n": 2}]}
    spread(cluster, "events", json.dumps(event).encode(), b'{"id": 2}')
    for query, expected in {
        "SELECT user.home.city, e.user.id, items[1].n FROM events e ORDER BY user.id": [
            ("Oslo", 4, 2),
            (None,) * 3,
        ],
        "SELECT user.id, COUNT(*) FROM events WHERE user.id > 0 GROUP BY user->id": [(4, 1)],
        "SELECT user.id, user.home.city FROM events user WHERE id = 1": [(1, "Oslo")],
        "SELECT n, TRANSFORM(items, i => i.n) FROM events JOIN t ON user.id = t.id": [(5, [2])],
        "SELECT id FROM events WHERE EXISTS (SELECT 1 FROM t WHERE t.id = user.id)": [(1,)],
        "SELECT p.* FROM (SELECT STRUCT(a := 1, b := 2) p)": [(1, 2)],
        "CREATE TABLE m AS SELECT k, STRUCT(k := MAX(n)) p FROM s GROUP BY k; SELECT k FROM m WHERE p.k = 5": [
            (3,)
        ],
        "SELECT k FROM m WHERE p.k = 30": [(1,)],
    }.items():
        assert rows(cluster, query) == expected, query
    with pytest.raises(SqlError, match="write user->id"):
        cluster.sql("CREATE STREAM ids AS SELECT user.id FROM events")


def test_dotted_field_that_the_sample_lacks(cluster):
    spread(cluster, "events", *[b'{"id": 1}'] * 2500, b'{"error": {"id": 7}}')
    assert rows(cluster, "SELECT MAX(error.id) FROM events") == [(7,)]
