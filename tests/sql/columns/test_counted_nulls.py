"""In ksqlDB's dialect, a result reports how many values a cast or a decoder turned into NULL, and where."""

import json
from struct import pack

import pytest

from tests.sql.typed_records import memory_cluster, write


@pytest.fixture
def cluster():
    with memory_cluster() as cluster:
        yield cluster


def declare(cluster, name, declaration="", option=""):
    columns, _, options = declaration.removesuffix(")" if "WITH" in declaration else "").partition(" WITH (")
    format = "" if "format" in options else "value_format='JSON'"
    topic = "" if "kafka_topic" in option else f"kafka_topic='{name}'"
    given = filter(None, (topic, format, options, option))
    cluster.sql(f"CREATE STREAM {name} {columns} WITH ({', '.join(given)})")


def reports(cluster, query):
    return [(one.count, one.offset) for one in cluster.sql(query).warnings]


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("SELECT SUM(CAST(s AS DOUBLE)) FROM t", [(3, 1)]),
        ("SELECT MIN(CAST(s AS INT)), MAX(CAST(s AS INT)) FROM t", [(3, 1)]),
        ("SELECT CAST(s AS INT) AS x FROM t WHERE CAST(s AS INT) IS NULL ORDER BY x", [(3, 1)]),
        ("SELECT CAST(TRIM(s) AS INT) FROM t WHERE n > 1", [(2, 3)]),
        ("SELECT CAST(ARRAY[s] AS ARRAY<INT>) FROM t", [(3, 1)]),
        ("SELECT TRANSFORM(ARRAY[s], x => CAST(x AS INT)) FROM t", [(3, 1)]),
        ("SELECT CAST(s AS INT) FROM (SELECT s FROM t)", [(3, 1)]),
        ("SELECT PARSE_DATE(s, 'yyyy') FROM t", [(3, 1)]),
        ("SELECT TRY_CAST(s AS INT) FROM t", []),
        ("SELECT CAST(n AS STRING) FROM t", []),
    ],
)
def test_casts(cluster, query, expected):
    write(
        cluster, "t", *[json.dumps({"n": n, "s": s}) for n, s in enumerate(["2026", "-", None, "-", "1,200"])]
    )
    declare(cluster, "t")
    assert reports(cluster, query) == expected


def test_message_names_the_cast_and_the_value(cluster):
    write(cluster, "t", '{"s":"1"}', '{"s":"one"}')
    declare(cluster, "t")
    (warning,) = cluster.sql("SELECT CAST(s AS INT) FROM t").warnings
    assert all(part in str(warning) for part in ("1 value", "CAST(s AS INTEGER)", "offset 1 of t", "'one'"))


@pytest.mark.parametrize(
    ("declaration", "good", "bad"),
    [
        ("(v INT)", '{"v":1}', '{"v":"x"}'),
        ("(v INT)", '{"v":null}', "{broken"),
        ("(v ARRAY<INT>)", '{"v":[1,null]}', '{"v":[1,"x"]}'),
        ("(v ARRAY<INT>)", "{}", "[1]"),
        ("(v STRUCT<a DATE>)", '{"v":{"b":1}}', '{"v":{"A":"x"}}'),
        ("(v DECIMAL(3, 2))", '{"v":9.99}', '{"v":10}'),
        ("(v INT) WITH (wrap_single_value=false)", "null", "x"),
        ("(v INT) WITH (value_format='DELIMITED')", "", "x"),
        ("(v BIGINT) WITH (value_format='KAFKA')", pack(">q", 1), b"\x01"),
        ("(v INT KEY, n INT)", ("1", "{}"), ("x", "{}")),
        ("(v INT KEY, w INT KEY, n INT)", ("[1,2]", "{}"), ('{"v":1,"x":2}', "{}")),
        ("", '{"v":1}', "not JSON"),
    ],
)
def test_decoding(cluster, declaration, good, bad):
    write(cluster, "t", good, good, bad, good, bad, None)
    declare(cluster, "t", declaration)
    assert reports(cluster, "SELECT v FROM t") == [(2, 2)]
    assert reports(cluster, "SELECT v FROM t UNION ALL SELECT v FROM t") == [(2, 2)]


def test_counts_add_up_over_blocks_and_partitions(cluster):
    cluster.create_topic("t", partitions=2)
    with cluster.producer() as producer:
        for number in range(30_000):
            producer.send("t", b'{"s":"x"}' if number % 100 > 97 else b'{"s":"1"}', partition=number % 2)
    declare(cluster, "t")
    declare(cluster, "typed", "(s INT)", "kafka_topic='t'")
    assert reports(cluster, "SELECT SUM(CAST(s AS INT)) FROM t") == [(600, 49)]
    assert reports(cluster, "SELECT SUM(s) FROM typed") == [(600, 49)]


def test_persistent_queries_report_through_their_results(cluster):
    declare(cluster, "t", "(n INT, s STRING)")
    cluster.sql("CREATE STREAM u AS SELECT CAST(s AS INT) AS x FROM t WHERE n > 0")
    write(cluster, "t", '{"n":0,"s":"-"}', '{"n":"x","s":"1"}', '{"n":1,"s":"-"}')
    assert sorted(reports(cluster, "SELECT * FROM u")) == [(1, 1), (1, 2)]


def test_warnings_are_logged_without_being_read(cluster, caplog):
    write(cluster, "t", '{"n":1}', '{"n":2}', "{broken")
    cluster.sql("CREATE STREAM s (n INT) WITH (kafka_topic='t', value_format='JSON')")
    cluster.sql("SELECT SUM(n) FROM s")
    assert "'SELECT SUM(n) FROM s': 1 value became NULL" in caplog.text
