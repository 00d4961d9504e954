"""The rules and error messages of CREATE OR REPLACE, INSERT and ASSERT."""

import json
from threading import Barrier, Thread

import pytest

import streamlog
from streamlog.errors import SqlError
from streamlog.sql.functions.registry import FUNCTIONS

COUNT = "TABLE per_page AS SELECT page, COUNT(*) AS n FROM clicks GROUP BY page"


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", config={"log.retention.ms": -1}) as cluster:
        cluster.sql("""
            CREATE STREAM clicks (id STRING KEY, page STRING, ms INT);
            CREATE TABLE users (id STRING PRIMARY KEY, name STRING);
            INSERT INTO clicks VALUES ('ann', '/', 5), ('bob', '/cart', 50)
        """)
        cluster.sql(f"CREATE {COUNT}")
        yield cluster


def rows(cluster, query):
    return [tuple(row) for row in cluster.sql(query)]


def assert_rejected(cluster, statement, *words):
    with pytest.raises(SqlError) as raised:
        cluster.sql(statement)
    for word in words:
        assert word in str(raised.value)


def test_replacement_resumes_at_the_old_position(cluster):
    cluster.sql("CREATE STREAM slow AS SELECT page, ms FROM clicks WHERE ms > 10")
    assert rows(cluster, "SELECT page, ms FROM slow") == [("/cart", 50)]
    cluster.sql(
        "CREATE OR REPLACE STREAM slow AS SELECT page, ms, ms / 1000.0 AS s FROM clicks WHERE ms > 100"
    )
    cluster.sql("INSERT INTO clicks VALUES ('eve', '/', 70), ('eve', '/', 200)")
    assert rows(cluster, "SELECT page, ms, s FROM slow") == [("/cart", 50, None), ("/", 200, 0.2)]


@pytest.mark.parametrize("is_old", [False, True])
def test_replacing_a_query_with_itself(cluster, is_old):
    """If `is_old`, the stored result declares inferred columns with numeric types, as earlier versions did."""
    cluster.create_topic("raw")
    with cluster.producer() as producer:
        producer.send("raw", b'{"ms": 5}')
    twice = "STREAM twice AS SELECT ms * 2 AS d, ARRAY[ms] AS all_ms FROM raw"
    cluster.sql(f"CREATE {twice}")
    if is_old:
        entry = json.loads(cluster.topic("_sql")[0].read()[-1].value)
        del entry["found"]
        entry["create"] = entry["create"].replace('"d" ANY', '"d" BIGINT').replace("<ANY>", "<BIGINT>")
        with cluster.producer() as producer:
            producer.send("_sql", json.dumps(entry).encode(), key=b"TWICE")
    types = rows(cluster, "DESCRIBE twice")
    assert ("d", "BIGINT" if is_old else "ANY") in types
    cluster.sql(f"CREATE OR REPLACE {twice}")
    assert rows(cluster, "DESCRIBE twice") == types


@pytest.mark.parametrize("clause", ["LIMIT 1", "LIMIT ?", "OFFSET 1", "OFFSET ?", "ORDER BY page"])
@pytest.mark.parametrize("begin", ["CREATE STREAM s AS", "INSERT INTO clicks", "EXPLAIN"])
def test_persistent_queries_reject_pull_only_clauses(cluster, begin, clause):
    message = f"{' '.join(clause.split()[:-1])} is not supported in a persistent"
    with pytest.raises(SqlError, match=message):
        cluster.sql(f"{begin} SELECT name, name, 1 FROM users {clause}", *[1] * clause.count("?"))


@pytest.mark.parametrize(
    ("query", "words"),
    [
        ("SELECT page FROM clicks OFFSET 1", "OFFSET 1"),
        ("SELECT page FROM clicks LIMIT ?", "LIMIT ?"),
        (
            "SELECT page, COUNT(*) AS n FROM clicks WINDOW TUMBLING (SIZE 1 DAY, ADVANCE BY 1 HOUR) GROUP BY page",
            ", ADVANCE BY 1 HOUR",
        ),
    ],
)
def test_stored_query_with_ineffective_clauses_still_runs(cluster, query, words):
    """Earlier versions accepted these queries."""
    kind = "TABLE" if "GROUP" in query else "STREAM"
    cluster.sql(f"CREATE {kind} old AS {query.replace(words, '')}")
    before = rows(cluster, "SELECT * FROM old")
    entry = json.loads(cluster.topic("_sql")[0].read()[-1].value)
    entry |= {"query": query, "parameters": [1] * query.count("?")}
    with cluster.producer() as producer:
        producer.send("_sql", json.dumps(entry).encode(), key=b"OLD")
    assert rows(cluster, "SELECT * FROM old") == before
    cluster.sql("PAUSE old; INSERT INTO clicks VALUES ('eve', '/help', 1); RESUME old")
    assert "/help" in [row[0] for row in rows(cluster, "SELECT * FROM old")]


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("STREAM s (n INT) WITH (partitions=2, partitions=3)", "partitions appears twice"),
        ("STREAM s (n INT) WITH (format='JSON', value_format='KAFKA')", "value_format appears twice"),
        ("STREAM s (n INT) WITH (value_delimiter='|')", "value_delimiter needs value_format='DELIMITED'"),
        ("STREAM s (n INT) WITH (format='DELIMITED', value_delimiter='||')", "allowed: a character, 'TAB'"),
        ("STREAM s (n INT) WITH (value_format='NONE')", "cannot store n"),
        ("STREAM s (n INT) WITH (key_format='KAFKA')", "write KEY after a column"),
        ("STREAM s (n INT) WITH (key='m')", "allowed here: n"),
        ("STREAM s (n INT) WITH (window_size='1 MINUTE')", "needs window_type='TUMBLING' or 'HOPPING'"),
        ("STREAM s WITH (kafka_topic='clicks', value_format='DELIMITED')", "needs a list of columns"),
        (
            "STREAM s (n INT) WITH (kafka_topic='clicks', partitions=3)",
            "the topic clicks already exists with partitions=1",
        ),
        ("STREAM s WITH (key='id') AS SELECT page FROM clicks", "none; use PARTITION BY"),
        ("STREAM s WITH (key_format='KAFKA') AS SELECT ms FROM clicks", "PARTITION BY a selected column"),
        (
            "TABLE t WITH (key_format='KAFKA') AS SELECT ms, COUNT(*) FROM clicks GROUP BY ms",
            "needs a STRING key",
        ),
        (
            "TABLE t WITH (window_type='TUMBLING', window_size='1 DAY') AS SELECT id, COUNT(*) FROM clicks GROUP BY id",
            "match the query's WINDOW clause",
        ),
    ],
)
def test_ineffective_options_are_rejected(cluster, statement, message):
    assert_rejected(cluster, f"CREATE {statement}", message)
    assert "s" not in cluster.topics and "t" not in cluster.topics


def test_query_writes_keys_in_kafka_format(cluster):
    cluster.sql("CREATE STREAM s WITH (key_format='KAFKA') AS SELECT ms, page FROM clicks PARTITION BY ms")
    cluster.sql("INSERT INTO clicks VALUES ('eve', '/help', 1234)")
    assert rows(cluster, "SELECT * FROM s WHERE ms > 50") == [(1234, "/help")]
    assert cluster.topic("s")[0].read()[-1].key == b"\x00\x00\x04\xd2"


def test_source_streams_are_read_only(cluster):
    cluster.sql("CREATE SOURCE STREAM external (n INT)")
    assert_rejected(cluster, "INSERT INTO external VALUES (1)", "whose topic is read-only")
    assert_rejected(cluster, "INSERT INTO external SELECT ms FROM clicks", "whose topic is read-only")
    assert_rejected(cluster, "DROP STREAM external DELETE TOPIC", "DROP it without DELETE TOPIC")
    cluster.sql("DROP STREAM external")
    assert "external" in cluster.topics


def test_a_table_that_fills_another_deletes_its_rows(cluster):
    cluster.sql("""
        CREATE TABLE known (id STRING PRIMARY KEY, name STRING);
        INSERT INTO known SELECT id, name FROM users WHERE name <> '?';
        INSERT INTO users VALUES ('ann', 'Ann'), ('bob', 'Bob'), ('eve', 'Eve'), ('bob', '?')
    """)
    with cluster.producer() as producer:
        producer.send("users", None, key=b"eve")
    assert rows(cluster, "SELECT * FROM known") == [("ann", "Ann")]
    assert_rejected(
        cluster, "INSERT INTO known SELECT name, id FROM users", "must be the key of the query's source"
    )


def test_distinct_push_query_emits_each_row_once(cluster):
    """A repeated row is not emitted again."""
    found = []
    for row in cluster.sql("SELECT DISTINCT page FROM clicks EMIT CHANGES LIMIT 4"):
        found.append(row.page)
        cluster.sql(f"INSERT INTO clicks VALUES ('eve', '{row.page}', 1), ('eve', '/{len(found)}', 1)")
    assert sorted(found) == sorted(set(found))


@pytest.mark.parametrize(
    "query", ["SELECT page FROM clicks", "SELECT page, COUNT(*) FROM clicks GROUP BY page"]
)
def test_push_query_applies_limit_and_offset(cluster, query):
    cluster.sql("INSERT INTO clicks VALUES ('eve', '/help', 1), ('eve', '/end', 1)")
    found = {
        limit: [row.page for row in cluster.sql(f"{query} EMIT CHANGES {limit}")]
        for limit in ("LIMIT 3", "LIMIT 2 OFFSET 1", "OFFSET 3 LIMIT 1", "LIMIT 0 OFFSET 9")
    }
    assert found == {
        "LIMIT 3": ["/", "/cart", "/help"],
        "LIMIT 2 OFFSET 1": ["/cart", "/help"],
        "OFFSET 3 LIMIT 1": ["/end"],
        "LIMIT 0 OFFSET 9": [],
    }


def test_replacement_keeps_aggregate_state(cluster):
    cluster.sql.run(stop_at_end=True)
    cluster.sql(
        "CREATE OR REPLACE TABLE per_page AS SELECT page, COUNT(*) AS n, COUNT(*) * 2 AS twice FROM clicks "
        "GROUP BY page HAVING COUNT(*) > 1"
    )
    cluster.sql("INSERT INTO clicks VALUES ('eve', '/', 1)")
    assert rows(cluster, "SELECT * FROM per_page") == [("/", 2, 4)]


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        (COUNT.replace("GROUP", "WINDOW TUMBLING (SIZE 1 MINUTE) GROUP"), "existing state is incompatible"),
        (
            "TABLE per_page AS SELECT name AS page, COUNT(*) AS n FROM users GROUP BY name",
            "must keep reading clicks",
        ),
        ("STREAM per_page AS SELECT page FROM clicks", "per_page is a table"),
        ("TABLE users AS SELECT id, name FROM users", "users is a table that no query fills"),
        ("TABLE per_page (page STRING PRIMARY KEY)", "write CREATE OR REPLACE TABLE per_page AS SELECT"),
    ],
)
def test_incompatible_replacement_is_rejected(cluster, statement, message):
    assert_rejected(cluster, f"CREATE OR REPLACE {statement}", message)
    assert rows(cluster, "SELECT * FROM per_page ORDER BY page") == [("/", 1), ("/cart", 1)], (
        "the query continues"
    )


def test_if_not_exists_keeps_the_definition(cluster):
    assert_rejected(cluster, f"CREATE {COUNT}", "write IF NOT EXISTS or CREATE OR REPLACE")
    done = cluster.sql(f"CREATE {COUNT.replace('per_page', 'IF NOT EXISTS per_page')}")
    assert done.message == "per_page already exists"


def test_scripts_assert_record_by_record(cluster):
    cluster.sql("""
        ASSERT VALUES per_page (page, n) VALUES ('/', 1);
        ASSERT VALUES per_page VALUES ('/cart', 1);
        INSERT INTO clicks (id, page) VALUES ('ann', '/');
        ASSERT VALUES per_page (n) VALUES (2);
        INSERT INTO users VALUES ('ann', 'Ann')
    """)
    assert_rejected(
        cluster, "ASSERT VALUES per_page VALUES ('/', 3)", "there is no further record in per_page"
    )
    assert_rejected(cluster, "ASSERT VALUES users (name) VALUES ('Bob')", "is name='Ann', not name='Bob'")
    assert_rejected(
        cluster, "ASSERT VALUES users (nam) VALUES ('Bob')", "users has no column 'nam'; it has id, name"
    )
    assert_rejected(cluster, "ASSERT VALUES nobody (a) VALUES (1)", "there is no stream or table 'nobody'")


def test_assertions_restart_for_a_recreated_topic(cluster):
    for number in (1, 2):
        cluster.sql(f"CREATE STREAM s (n INT); INSERT INTO s VALUES ({number})")
        cluster.sql(f"ASSERT VALUES s (n) VALUES ({number}); DROP STREAM s DELETE TOPIC")


def test_names_match_in_any_letter_case(cluster):
    cluster.sql(f"CREATE OR REPLACE {COUNT.replace('per_page', 'PER_PAGE')}")
    assert rows(cluster, "SELECT page, n FROM per_page") == [("/", 1), ("/cart", 1)]
    cluster.create_topic("Orders")
    with cluster.producer() as producer:
        producer.send("Orders", b'{"n":1}')
    for end in ("", " WITH (value_format='JSON')", " WITH ()"):
        cluster.sql(f"CREATE OR REPLACE STREAM orders (n INT){end}")
        assert rows(cluster, "SELECT * FROM orders") == [(1,)]


def test_query_can_be_dropped_without_its_source_and_functions(cluster):
    @cluster.sql.function
    def of_this_process(page):
        return page

    cluster.sql("CREATE STREAM called AS SELECT OF_THIS_PROCESS(page) AS page FROM clicks")
    cluster.sql.run(stop_at_end=True)
    del FUNCTIONS["OF_THIS_PROCESS"]
    cluster.sql("DROP STREAM called DELETE TOPIC")
    cluster.delete_topic("clicks")
    cluster.sql("TERMINATE per_page; DROP TABLE per_page; DROP STREAM clicks DELETE TOPIC")
    assert [*cluster.sql("SHOW QUERIES"), *cluster.sql("SHOW STREAMS")] == []
    assert [topic for topic in cluster.topics if topic.startswith(("called", "per_page-"))] == []


def test_concurrent_statements_are_all_stored(cluster):
    cluster.sql("CREATE STREAM pages (page STRING)")
    begin = Barrier(4)

    def insert(number) -> None:
        cluster.sql(f"CREATE STREAM source{number} (page STRING)")
        begin.wait()
        cluster.sql(f"INSERT INTO pages SELECT page FROM source{number}")

    threads = [Thread(target=insert, args=[number]) for number in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(cluster.sql("SHOW QUERIES")) == 5


def test_scripts_assert_that_rows_are_deleted(cluster):
    cluster.sql("INSERT INTO users VALUES ('ann', 'Ann')")
    with cluster.producer() as producer:
        producer.send("users", None, key=b"ann")
    assert_rejected(
        cluster, "ASSERT NULL VALUES users (id) KEY ('ann')", "the next record of users has a value"
    )
    cluster.sql("ASSERT NULL VALUES users (id) KEY ('ann')")


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("INSERT INTO clicks SELECT id, page, ms FROM clicks", "clicks is among its sources"),
        (
            "CREATE STREAM s WITH (kafka_topic='clicks') AS SELECT id FROM clicks",
            "clicks is among its sources",
        ),
        ("CREATE TABLE t WITH (kafka_topic='clicks') AS SELECT page FROM per_page", "clicks is among its"),
        (
            "INSERT INTO users SELECT id, page FROM clicks",
            "users is a table, and this query produces a stream",
        ),
        (
            "INSERT INTO clicks SELECT page, COUNT(*), 1 FROM clicks GROUP BY page",
            "from a query without GROUP BY",
        ),
        (
            "CREATE TABLE t AS SELECT name, LATEST_BY_OFFSET(id) FROM users GROUP BY name",
            "LATEST_BY_OFFSET is not supported on a table",
        ),
        (
            "CREATE TABLE t AS SELECT COUNT(*) FROM clicks GROUP BY id EMIT FINAL",
            "EMIT FINAL needs a WINDOW",
        ),
        (
            "CREATE TABLE t AS SELECT id FROM users PARTITION BY name",
            "PARTITION BY is not allowed for a table",
        ),
        ("CREATE STREAM s AS SELECT EXPLODE(page) FROM clicks", "EXPLODE takes an array, not STRING"),
        (
            "CREATE STREAM s AS SELECT ROW_NUMBER() OVER (ORDER BY ms) FROM clicks",
            "this query produces a table",
        ),
        (
            "CREATE TABLE t AS SELECT id FROM clicks WINDOW TUMBLING (SIZE 1 HOUR, RETENTION 1 MINUTE) GROUP BY id",
            "RETENTION must be at least SIZE",
        ),
        (
            "CREATE STREAM s AS SELECT name FROM clicks c JOIN users u ON c.id = u.name",
            "joined on exactly its primary key: u.id",
        ),
        ("CREATE STREAM s AS SELECT name FROM clicks c JOIN users u ON c.ms = u.id", "INTEGER and STRING"),
        (
            "CREATE STREAM s AS SELECT name FROM clicks c JOIN users u WITHIN 1 DAY ON c.id = u.id",
            "WITHIN is not allowed",
        ),
        (
            "CREATE STREAM s AS SELECT name FROM clicks c FULL JOIN users u ON c.id = u.id",
            "FROM stream LEFT JOIN table",
        ),
        (
            "CREATE STREAM s AS SELECT 1 FROM clicks JOIN clicks WITHIN 1 DAY ON clicks.id = clicks.id",
            "give one an alias",
        ),
        ("CREATE STREAM s (id STRING KEY, h INT HEADER('x'))", "a HEADER column must be BYTES or STRING"),
        (
            "CREATE TABLE w (id STRING PRIMARY KEY) WITH (window_type='TUMBLNG')",
            "allowed: 'TUMBLING' or 'HOPPING'",
        ),
    ],
)
def test_invalid_statements_suggest_a_fix(cluster, statement, message):
    assert_rejected(cluster, statement, message, "^")
    assert [row.name for row in cluster.sql("SHOW QUERIES")] == ["per_page"], "nothing was created"


def test_explode_produces_a_row_per_element(cluster):
    select = "SELECT id, EXPLODE(ARRAY[ms, 0]) AS n FROM clicks"
    assert rows(cluster, f"{select} ORDER BY n DESC, id LIMIT 3") == [("bob", 50), ("ann", 5), ("ann", 0)]
    assert rows(cluster, f"{select} EMIT CHANGES LIMIT 2") == [("ann", 5), ("ann", 0)]
    cube = rows(cluster, "SELECT CUBE_EXPLODE(ARRAY[id, page]) AS c FROM clicks WHERE id = 'ann'")
    assert cube == [([None, None],), ([None, "/"],), (["ann", None],), (["ann", "/"],)]


def test_headers_and_offsets_are_columns():
    with streamlog.open(":memory:") as cluster:
        all_of_them = "ARRAY<STRUCT<key STRING, value BYTES>> HEADERS"
        cluster.sql(
            f"CREATE STREAM s (id STRING KEY, n INT, source STRING HEADER('source'), h {all_of_them})"
        )
        with cluster.producer() as producer:
            producer.send("s", b'{"n":1}', key=b"a", headers=[("source", b"app"), ("trace", b"\xff")])
            producer.send("s", b'{"n":2}', key=b"b")
        cluster.sql("CREATE STREAM out AS SELECT id, source, h[2]->key AS second, rowoffset AS at FROM s")
        expected = [("a", "app", "trace", 0), ("b", None, None, 1)]
        assert rows(cluster, "SELECT id, source, h[2]->key, rowoffset FROM s") == expected
        assert rows(cluster, "SELECT * FROM out") == expected


def test_tables_with_different_partition_counts_are_joined():
    with streamlog.open(":memory:", config={"log.retention.ms": -1}) as cluster:
        cluster.sql("""
            CREATE TABLE users (id STRING PRIMARY KEY, name STRING) WITH (partitions=2);
            CREATE TABLE orders (id INT PRIMARY KEY, user_id STRING) WITH (partitions=3);
            CREATE TABLE paid (id INT PRIMARY KEY, cents INT) WITH (partitions=1);
            CREATE STREAM clicks (id STRING KEY, page STRING) WITH (partitions=4);
            CREATE TABLE whole AS SELECT o.id, u.name, p.cents FROM orders o JOIN users u ON o.user_id = u.id
                LEFT JOIN paid p ON o.id = p.id;
            INSERT INTO users VALUES ('ann', 'Ann'), ('bob', 'Bob'), ('eve', 'Eve');
            INSERT INTO orders VALUES (1, 'ann'), (2, 'bob'), (3, 'ann'), (4, 'nobody');
            INSERT INTO paid VALUES (1, 10), (3, 30);
            INSERT INTO clicks VALUES ('ann', '/'), ('bob', '/'), ('eve', '/'), ('kim', '/');
            CREATE STREAM seen AS SELECT u.name FROM clicks c JOIN users u ON c.id = u.id
        """)
        assert rows(cluster, "SELECT * FROM whole ORDER BY id") == [
            (1, "Ann", 10),
            (2, "Bob", None),
            (3, "Ann", 30),
        ]
        assert rows(cluster, "SELECT name FROM seen ORDER BY name") == [("Ann",), ("Bob",), ("Eve",)]
