"""Tables that are read from state stores return the same rows as their topics."""

from itertools import count
from threading import Thread

import pytest

import streamlog
from streamlog.errors import SqlError

TABLES = """
    CREATE STREAM clicks (page STRING, user STRING, ms INT, at TIMESTAMP) WITH (partitions=3);
    CREATE TABLE per_page AS SELECT page, COUNT(*) AS n, AVG(ms) AS ms FROM clicks GROUP BY page;
    CREATE TABLE per_ms AS SELECT ms, COUNT(*) AS n, MAX(at) AS last FROM clicks GROUP BY ms HAVING COUNT(*) > 1;
    CREATE TABLE per_both AS SELECT UCASE(page) AS p, user, COLLECT_SET(ms) AS all FROM clicks GROUP BY UCASE(page), user;
    CREATE TABLE minutes AS SELECT page, COUNT(*) AS n FROM clicks WINDOW TUMBLING (SIZE 1 MINUTE) GROUP BY page;
    CREATE TABLE visits AS SELECT user, SUM(ms) AS ms FROM clicks WINDOW SESSION (1 MINUTE) GROUP BY user;
    CREATE TABLE final AS SELECT page, COUNT(*) AS n FROM clicks
        WINDOW TUMBLING (SIZE 1 MINUTE, GRACE PERIOD 1 MINUTE) GROUP BY page EMIT FINAL;
"""
QUERIES = [
    ("SELECT * FROM per_page",),
    ("SELECT * FROM per_page WHERE page = ?", "/3"),
    ("SELECT * FROM per_page WHERE page = ?", "nowhere"),
    ("SELECT * FROM per_page WHERE page = NULL",),
    ("SELECT * FROM per_page WHERE '/3' = page AND n > ?", 100),
    ("SELECT n, key FROM per_page WHERE page BETWEEN ? AND ?", "/2", "/5"),
    ("SELECT n FROM per_page WHERE page > '/2' AND page <= '/4' AND page <> '/3'",),
    ("SELECT page, n FROM per_page WHERE page = '/1' OR n > 13",),
    ("SELECT COUNT(*), SUM(n) FROM per_page WHERE ms > ?", 10.5),
    ("SELECT page, rowtime >= 0 FROM per_page WHERE page = '/3'",),
    ("SELECT * FROM per_ms WHERE ms = ?", 3),
    ("SELECT * FROM per_ms WHERE ms = ?", 3.5),
    ("SELECT * FROM per_ms WHERE ms >= 2 AND last < '2026-01-05 12:00:00'",),
    ("SELECT * FROM per_both WHERE p = ? AND user = ?", "/3", "ann"),
    ("SELECT * FROM per_both WHERE p = ?", "/3"),
    ("SELECT * FROM minutes",),
    ("SELECT * FROM minutes WHERE page = ? AND windowstart >= ?", "/3", 1_767_607_200_000 + 600_000),
    ("SELECT * FROM minutes WHERE windowstart BETWEEN ? AND ?", 1_767_607_200_000, 1_767_607_200_000 + 120_000),
    ("SELECT * FROM minutes WHERE page = ? AND windowstart > 0", "/3"),
    ("SELECT * FROM visits WHERE user = ? AND windowstart > ?", "bob", 1_767_607_200_000),
    ("SELECT * FROM final",),
    ("SELECT * FROM per_ms WHERE last = ?", "2026-01-05T10:01:34"),
    ("SELECT * FROM per_page WHERE page IN (?, ?) AND page = (SELECT MAX(page) FROM per_page)", "/6", "/3"),
    ("SELECT a.page, b.n FROM per_page a JOIN minutes b ON a.page = b.page WHERE a.n > 14",),
]  # fmt: skip
FIRST_MS = 1_767_607_200_000


def click(cluster, numbers):
    values = ", ".join(
        f"('/{n % 7}', '{['ann', 'bob', 'eve'][n % 3]}', {n % 11}, {FIRST_MS + n * 1000}, {FIRST_MS + n * 17_000})"
        for n in numbers
    )
    cluster.sql(f"INSERT INTO clicks (page, user, ms, at, rowtime) VALUES {values}")


@pytest.fixture(scope="module")
def cluster():
    with streamlog.open(":memory:kept", config={"log.retention.ms": -1}) as cluster:
        cluster.sql(TABLES)
        click(cluster, range(60))
        cluster.sql("SELECT * FROM per_page")
        click(cluster, range(60, 100))
        yield cluster


def from_topic(query, *parameters):
    """A reader has no stores."""
    with streamlog.open(":memory:kept", mode="r") as reader:
        return sorted(map(tuple, reader.sql(query, *parameters)), key=str)


@pytest.mark.parametrize("query", QUERIES, ids=[f"{query[0]} {query[1:]}" for query in QUERIES])
def test_store_and_topic_return_the_same_rows(cluster, query):
    first, again = (sorted(map(tuple, cluster.sql(*query)), key=str) for _ in range(2))
    assert first == again == from_topic(*query), "the topic is read last, after SELECT has updated it"


def test_cached_query_uses_new_parameters(cluster):
    for page in ("/1", "/2", "/1", None, "/9"):
        found = [
            row.page for row in cluster.sql("SELECT page FROM per_page WHERE page = ? AND n > ?", page, 0)
        ]
        assert found == ([page] if page in ("/1", "/2") else [])


def tables_of(cluster):
    cluster.sql(
        "CREATE STREAM s (k STRING, n INT); CREATE TABLE t AS SELECT k, SUM(n) AS n FROM s GROUP BY k"
    )
    cluster.sql("INSERT INTO s VALUES ('a', 1), ('b', 2)")


def test_lookup_does_not_read_the_topic(cluster):
    tables_of(cluster)
    assert len(cluster.sql("SELECT * FROM t")) == 2
    with cluster.producer() as producer:
        producer.send("t", None, key=b"a")
    assert from_topic("SELECT * FROM t") == [("b", 2)]
    assert sorted(map(tuple, cluster.sql("SELECT * FROM t"))) == [("a", 1), ("b", 2)]
    assert cluster.sql("SELECT n FROM t WHERE k = 'b'")[0].n == 2


def test_select_processes_new_records_without_a_running_query(tmp_path):
    with streamlog.open(tmp_path) as cluster:
        tables_of(cluster)
    with streamlog.open(tmp_path) as cluster:
        for expected in (1, 2, 3):
            assert cluster.sql("SELECT n FROM t WHERE k = ?", "a")[0].n == expected
            assert cluster.sql("SELECT n FROM t WHERE k = ?", "a")[0].n == expected
            with streamlog.open(tmp_path, mode="r") as reader:
                assert reader.sql("SELECT n FROM t WHERE k = ?", "a")[0].n == expected
            cluster.sql("INSERT INTO s VALUES ('a', 1)")


def test_recreated_table_invalidates_the_cache():
    with streamlog.open(":memory:") as cluster:
        tables_of(cluster)
        question = "SELECT * FROM t WHERE k = ?"
        assert tuple(cluster.sql(question, "a")[0]) == ("a", 1)
        cluster.sql(
            "DROP TABLE t DELETE TOPIC; CREATE TABLE t AS SELECT k, COUNT(*) * 10 AS m FROM s GROUP BY k"
        )
        assert cluster.sql(question, "a")[0]._asdict() == {"k": "a", "m": 10}
        cluster.sql("PAUSE t; INSERT INTO s VALUES ('a', 1)")
        assert cluster.sql(question, "a")[0].m == 10
        cluster.sql("RESUME t")
        assert cluster.sql(question, "a")[0].m == 20


def test_redefined_function_invalidates_the_cache():
    with streamlog.open(":memory:") as cluster:
        tables_of(cluster)
        for factor in (2, 3):
            cluster.sql.function(lambda n, factor=factor: n * factor, name="times", returns="INT")
            assert cluster.sql("SELECT TIMES(n) AS x FROM t WHERE k = 'b'")[0].x == 2 * factor


def test_insert_into_a_materialized_table_is_rejected():
    with streamlog.open(":memory:") as cluster:
        tables_of(cluster)
        with pytest.raises(SqlError, match="t is maintained by a query"):
            cluster.sql("INSERT INTO t VALUES ('c', 5)")


def test_table_is_read_from_its_topic_before_its_query_starts():
    with streamlog.open(":memory:") as cluster:
        cluster.sql("CREATE STREAM clicks (page STRING); INSERT INTO clicks VALUES ('/')")
        cluster.sql("CREATE TABLE per_page AS SELECT page, COUNT(*) AS n FROM clicks GROUP BY page")
        cluster.sql.run(stop_at_end=True)
        context = cluster.sql._context
        table = context.stores.table("per_page")
        table._app = lambda: context.planner.application(context.catalogue.find("per_page"))
        assert list(table.blocks(["page", "n"])) == [(1, {"page": ["/"], "n": [1]})]


def test_concurrent_lookups():
    """Each thread gets its own result, even while the table grows."""
    with streamlog.open(":memory:") as cluster:
        tables_of(cluster)
        wrong = []

        def ask(number):
            for turn in range(60):
                key = "ab"[(number + turn) % 2]
                found = [tuple(row) for row in cluster.sql("SELECT k, n > 0 FROM t WHERE k = ?", key)]
                if found != [(key, True)]:
                    wrong.append((key, found))

        threads = [Thread(target=ask, args=[number]) for number in range(4)]
        for thread in threads:
            thread.start()
        for _ in range(10):
            cluster.sql("INSERT INTO s VALUES ('a', 1), ('b', 1)")
        for thread in threads:
            thread.join()
        assert wrong == []
        assert sorted(map(tuple, cluster.sql("SELECT k, n FROM t"))) == [("a", 11), ("b", 12)]


@pytest.mark.parametrize("call", ["UUID()", "RANDOM()", "TICKET(k)"])
def test_volatile_results_are_not_computed_again(call):
    with streamlog.open(":memory:") as cluster:
        tickets = count()
        cluster.sql.function(lambda _: next(tickets), name="ticket", returns="INT")
        cluster.sql(f"""
            CREATE STREAM s (k STRING) WITH (partitions=2); INSERT INTO s VALUES ('a');
            CREATE TABLE t AS SELECT k, COUNT(*) AS n, {call} AS x FROM s GROUP BY k
        """)
        assert cluster.sql("SELECT x FROM t")[0].x == cluster.sql("SELECT x, rowtime FROM t")[0].x


def test_replacing_a_query_with_other_parameters_rebuilds_it():
    create = "CREATE OR REPLACE TABLE t AS SELECT k, SUM(n) * ? AS n FROM s GROUP BY k"
    with streamlog.open(":memory:") as cluster:
        cluster.sql("CREATE STREAM s (k STRING, n INT) WITH (partitions=2); INSERT INTO s VALUES ('a', 1)")
        for factor in (1, 1, 100, 100):
            cluster.sql(create, factor)
            assert cluster.sql("SELECT n FROM t")[0].n == factor
