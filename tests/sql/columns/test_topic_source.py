"""Queries read topics whose fields have different types in different records."""

import json

import pytest

import streamlog

ROWS = [
    [{"x": 1, "flag": True}, {"x": 7, "flag": [1, True]}],
    [{"x": "abc", "flag": None}, {"x": "7", "flag": 2}],  # in the other partition
]
NANOSECONDS = 1_767_607_200_000_000_000
QUERIES = {
    "SELECT x FROM t WHERE x <> 'abc' AND x > 5": [(7,), ("7",)],
    "SELECT x FROM t WHERE x LIKE 'a%'": [("abc",)],
    "SELECT x FROM t WHERE x NOT LIKE 'a%'": [("7",)],
    "SELECT x + 1 FROM t WHERE x <> 'abc'": [(2,), (8,), (8,)],
    "SELECT 'is ' || flag, CONCAT(flag, '!') FROM t WHERE x = 1": [("is true", "true!")],
    "SELECT 'is ' || flag, ARRAY_JOIN(flag) FROM t WHERE x = 7": [("is [1,true]", "1,true"), ("is 2", None)],
    "SELECT value FROM lines WHERE value LIKE '%error%'": [("an error",)],
    "SELECT n FROM times WHERE n < 1e15 AND n > TIMESTAMP '2026-01-05 00:00:00'": [(1_767_607_200_000,)],
    "SELECT n - TIMESTAMP '2026-01-05 10:00:00' IS NULL AS none FROM times": [(False,), (True,)],
}


@pytest.fixture(scope="module")
def cluster():
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("t", partitions=2)
        for topic in ("lines", "times"):
            cluster.create_topic(topic)
        with cluster.producer() as producer:
            for partition, rows in enumerate(ROWS):
                for row in rows:
                    producer.send("t", json.dumps(row).encode(), partition=partition)
            producer.send_many("lines", [(None, b"an error"), (None, b"\xff\xfe error"), (None, b"well")])
            for time in (1_767_607_200_000, NANOSECONDS):
                producer.send("times", b'{"n":%d}' % time)
        yield cluster


@pytest.mark.parametrize("query", QUERIES)
def test_each_value_is_evaluated_by_its_own_type(cluster, query):
    assert sorted(map(tuple, cluster.sql(query)), key=str) == sorted(QUERIES[query], key=str)


def test_mixed_types_do_not_stop_a_persistent_query(cluster):
    cluster.sql("CREATE STREAM large AS SELECT x FROM t WHERE x LIKE 'a%' OR x > 5")
    assert sorted(map(tuple, cluster.sql("SELECT x FROM large")), key=str) == [("7",), ("abc",), (7,)]


def test_result_of_unknown_type_is_declared_as_any(cluster):
    cluster.sql(
        "CREATE STREAM prices AS SELECT COALESCE(x, 0) AS x, CASE WHEN TRUE THEN x ELSE 1 END AS y FROM t"
    )
    expected = [(one, one) for one in (1, 7, "7", "abc")]
    assert sorted(map(tuple, cluster.sql("SELECT x, y FROM prices")), key=str) == sorted(expected, key=str)


def test_field_names_can_contain_any_character(cluster):
    names = ['a"b', "c'd", "e}{0}", "f\\g", "naïve", "class", ""]
    cluster.create_topic("odd")
    with cluster.producer(value_serializer="json") as producer:
        producer.send("odd", {name: number for number, name in enumerate(names)})
    assert cluster.sql("SELECT * FROM odd").columns == tuple(names)
    quoted = ", ".join('"' + name.replace('"', '""') + '"' for name in names)
    cluster.sql(f"""CREATE STREAM same AS SELECT {quoted} FROM odd WHERE "a""b" = 0""")
    for topic in ("odd", "same"):
        assert [tuple(row) for row in cluster.sql(f"SELECT {quoted} FROM {topic}")] == [(0, 1, 2, 3, 4, 5, 6)]
