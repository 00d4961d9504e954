"""A bad row of a table is set aside once. Its correction is no dead letter, and gives the results of the good rows."""

import pytest

import streamlog
from streamlog import Streams, sum_


def number(row):
    return int(row["text"])


PROGRAMS = {
    "map": (lambda rows, names: rows.map(number), {b"a": b"2"}),
    "filter": (lambda rows, names: rows.filter(number).map(len), {b"a": b"1"}),
    "group": (lambda rows, names: rows.group_by(number).count().filter(bool), {b"2": b"1"}),
    "sum": (lambda rows, names: rows.group_by(len).aggregate("sum", sum_(number)), {b"1": b"2"}),
    "top": (lambda rows, names: rows.group_by(len).top(1, by=number).map(len), {b"1": b"1"}),
    "top_groups": (lambda rows, names: rows.group_by(number).top(1, by=len).map(len), {b"2": b"1"}),
    "join": (lambda rows, names: rows.join(names, lambda row, name: number(row)), {b"a": b"2"}),
    "foreign_key": (lambda rows, names: rows.join(names, lambda _, name: len(name), on=number), {b"a": b"3"}),
}

QUERIES = [
    "SELECT k, CAST(text AS INT) AS n FROM t",
    "SELECT k, text FROM t WHERE CAST(text AS INT) > 0",
    "SELECT LEN(k) AS g, SUM(CAST(text AS INT)) AS n FROM t GROUP BY 1",
    "SELECT CAST(text AS INT) AS g, COUNT(*) AS n FROM t GROUP BY 1",
    "SELECT MAX(n) AS n FROM (SELECT CAST(text AS INT) AS n FROM t)",
    "SELECT k, text FROM t ORDER BY CAST(text AS INT) LIMIT 1",
    "SELECT t.k, u.name FROM t JOIN u ON CAST(t.text AS INT) = u.id",
    "SELECT t.k, u.name FROM t JOIN u ON CAST(t.text AS INT) = u.id + 0",
    "SELECT k, SUM(CAST(text AS INT)) OVER (ORDER BY k) AS n FROM t",
]


@pytest.mark.parametrize("name", PROGRAMS)
def test_application_takes_the_correction(name, warned):
    build, expected = PROGRAMS[name]
    with streamlog.open(":memory:") as cluster:
        rows = cluster.declare_topic("rows", key=str, value="json", table=True, partitions=2)
        names = cluster.declare_topic("names", key=str, value=str, table=True, partitions=2)
        for key, text in {"a": "a", "1": "one", "2": "two"}.items():
            names.write(text, key=key)
        for text in "1", "x", "2":
            rows.write({"text": text}, key="a")
            app = Streams(cluster, "app", dead_letters="dead")
            build(app.table(rows), app.table(names)).to("out")
            app.run(stop_at_end=True)
        results = {record.key: record.value for record in cluster.topic("out").read()}
        assert {key: value for key, value in results.items() if value} == expected
        assert len(list(cluster.topic("dead").read())) == 1
    assert warned.take()


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("query", QUERIES)
def test_view_takes_the_correction(query, restarts, warned):
    with streamlog.open(":memory:") as cluster:
        cluster.sql(f"""
            CREATE TABLE t (k STRING PRIMARY KEY, text STRING) WITH (partitions=2);
            CREATE TABLE u (id INT PRIMARY KEY, name STRING) WITH (partitions=2);
            INSERT INTO u VALUES (1, 'one'), (2, 'two');
            CREATE TABLE v AS {query};
        """)
        for text in "1", "x", "2":
            cluster.sql("INSERT INTO t VALUES ('a', ?)", text)
            rows = list(cluster.sql("SELECT * FROM v"))
            if restarts:
                cluster.sql("PAUSE v; RESUME v")
        assert rows == list(cluster.sql(query))
        assert len(list(cluster.topic("v-dead-letters").read())) == 1
    assert warned.take()
