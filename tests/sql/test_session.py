"""Streams, tables and persistent queries: their contents, restarts and invalid statements."""

from contextlib import closing
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from threading import Thread

import pytest

import streamlog
from streamlog.errors import IllegalStateError, SqlError
from tests.support.waiting import until

CLICKS = "CREATE STREAM clicks (id STRING KEY, PAGE STRING, ms INT) WITH (partitions=2)"
SELF = "FROM clicks a JOIN clicks b"
FIRST = """
    INSERT INTO clicks (id, page, ms, rowtime) VALUES
        ('ann', '/cart', 12, 1000), ('bob', '/', 5, 2000), ('ann', '/cart', 8, 61000), ('ann', '/', NULL, 62000)
"""


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", config={"log.retention.ms": -1}) as cluster:
        cluster.sql(CLICKS)
        cluster.sql(FIRST)
        yield cluster


def rows(cluster, query, *parameters):
    return sorted((tuple(row) for row in cluster.sql(query, *parameters)), key=str)


@pytest.mark.parametrize("ids", [[5, 7, "5", "x", 5.0], ["5", "x", 7, 5, "5"], [7, 5, "5", "5", "x"]])
def test_string_and_number_with_the_same_digits_form_one_group(ids):
    """The table is created when only the first record exists."""
    with streamlog.open(":memory:", config={"log.retention.ms": -1}) as cluster:
        cluster.create_topic("orders")
        with cluster.producer(value_serializer="json") as producer:
            producer.send("orders", {"id": ids[0]}).result()
            cluster.sql("CREATE TABLE kept AS SELECT id, COUNT(*) AS n FROM orders GROUP BY id")
            producer.send_many("orders", [(None, {"id": one}) for one in ids[1:]])
        for query, found in {
            "SELECT n FROM kept": [1, 1, 3],
            "SELECT COUNT(*) FROM orders GROUP BY id": [1, 1, 3],
            "SELECT COUNT(*) FROM orders GROUP BY id, rowpartition": [1, 1, 3],
            "SELECT COUNT(*) FROM (SELECT DISTINCT id FROM orders)": [3],
            "SELECT COUNT(DISTINCT id) FROM orders": [3],
            "SELECT COUNT(*) FROM (SELECT id FROM orders UNION SELECT id FROM orders)": [3],
            "SELECT COUNT(*) FROM orders a JOIN orders b ON a.id = b.id": [11],
            "SELECT COUNT(*) OVER (PARTITION BY id) FROM orders": [1, 1, 3, 3, 3],
            "SELECT COUNT(*) FROM orders, (SELECT 5 AS n) WHERE id = n": [3],
            "SELECT COUNT(*) FROM orders a, orders b WHERE a.id = b.id": [11],
        }.items():
            assert sorted(number for (number,) in cluster.sql(query)) == found, query


def test_stream_has_its_declared_columns(cluster):
    found = cluster.sql("SELECT * FROM Clicks WHERE id = 'bob'")
    assert found.columns == ("id", "PAGE", "ms"), "names keep their spelling"
    assert [tuple(row) for row in found] == [("bob", "/", 5)]
    with cluster.producer(value_serializer="json") as producer:
        producer.send("clicks", {"page": "/help", "ms": "7", "more": 1}, key=b"eve")
    assert rows(cluster, "SELECT page, ms + 1 FROM clicks WHERE id = ?", "eve") == [("/help", 8)], (
        "in any letter case"
    )


@pytest.mark.parametrize("format", ["'JSON'", "'DELIMITED', value_delimiter='|'"])
def test_values_round_trip_in_each_format(format):
    with streamlog.open(":memory:") as cluster:
        columns = "id BIGINT KEY, a STRING, b DOUBLE, c BOOLEAN, d DATE, e ARRAY<INT>"
        cluster.sql(f"CREATE STREAM s ({columns}) WITH (value_format={format})")
        cluster.sql(
            "INSERT INTO s (id, a, b, c, d) VALUES (1, 'x|\"y', 2, true, '2026-01-05'), (2, NULL, NULL, NULL, NULL)"
        )
        found = rows(cluster, "SELECT id, a, b / 4, NOT c, CAST(d AS STRING) FROM s")
        assert found == [(1, 'x|"y', 0.5, False, "2026-01-05"), (2, None, None, None, None)]


def test_kafka_format_uses_binary_numbers():
    with streamlog.open(":memory:") as cluster:
        cluster.sql("CREATE STREAM s (id BIGINT KEY, n INT) WITH (format='KAFKA', key_format='KAFKA')")
        cluster.sql("INSERT INTO s VALUES (7, -2)")
        (record,) = cluster.topic("s")[0].read()
        assert (record.key, record.value) == (b"\0\0\0\0\0\0\0\x07", b"\xff\xff\xff\xfe")
        assert rows(cluster, "SELECT * FROM s") == [(7, -2)]


@pytest.mark.parametrize("number", [808464432, 825373492, -1])
def test_binary_numbers_are_not_parsed_as_text(number):
    with streamlog.open(":memory:") as cluster:
        cluster.sql("CREATE STREAM s (id INT KEY, n INT) WITH (format='KAFKA', key_format='KAFKA')")
        cluster.sql("INSERT INTO s VALUES (?, ?)", number, number)
        assert rows(cluster, "SELECT * FROM s") == [(number, number)]


@pytest.mark.parametrize("format", ["JSON", "DELIMITED", "KAFKA"])
def test_bytes_round_trip_in_each_format(format):
    with streamlog.open(":memory:") as cluster:
        cluster.sql(f"CREATE STREAM s (id INT KEY, data BYTES) WITH (value_format='{format}')")
        cluster.sql("INSERT INTO s VALUES (1, ?)", b"\xff\x00abc")
        cluster.sql("CREATE STREAM same AS SELECT * FROM s")
        for stream in ("s", "same"):
            assert rows(cluster, f"SELECT data FROM {stream}") == [(b"\xff\x00abc",)]


def test_malformed_line_fails_a_pull_query():
    with streamlog.open(":memory:") as cluster:
        cluster.sql("CREATE STREAM s (a INT, b STRING) WITH (value_format='DELIMITED')")
        with cluster.producer() as producer:
            producer.send_many("s", [(None, b"1,x"), (None, b"2,y\n3,z"), (None, b'4,"y\nz"')])
        with pytest.raises(SqlError, match="not one line of delimited text"):
            cluster.sql("SELECT * FROM s")
        cluster.sql("CREATE STREAM readable AS SELECT * FROM s")
        assert rows(cluster, "SELECT * FROM readable") == [(1, "x"), (4, "y\nz")]


def test_stream_can_consist_of_keys_only():
    with streamlog.open(":memory:") as cluster:
        cluster.sql("CREATE STREAM s (a STRING KEY) WITH (value_format='DELIMITED')")
        cluster.sql("INSERT INTO s (a, rowtime) VALUES ('x', TIMESTAMP '2026-01-05 10:00:00')")
        assert rows(cluster, "SELECT a, rowtime FROM s") == [("x", 1_767_607_200_000)]


def test_table_has_the_latest_row_of_each_key():
    with streamlog.open(":memory:") as cluster:
        cluster.sql("CREATE TABLE users (id STRING PRIMARY KEY, city STRING)")
        cluster.sql("INSERT INTO users VALUES ('ann', 'Oulu'), ('bob', 'Turku'), ('ann', 'Espoo')")
        with cluster.producer() as producer:
            producer.send("users", None, key=b"bob")
        assert rows(cluster, "SELECT * FROM users") == [("ann", "Espoo")]
        assert cluster.topic("users").config["cleanup.policy"] == "compact"


def test_count_stays_up_to_date(cluster):
    cluster.sql(
        "CREATE TABLE per_page AS SELECT page, COUNT(*) AS n, COUNT(ms) AS m, AVG(ms) FROM clicks GROUP BY page"
    )
    assert rows(cluster, "SELECT * FROM per_page") == [("/", 2, 1, 5.0), ("/cart", 2, 2, 10.0)]
    cluster.sql("INSERT INTO clicks VALUES ('eve', '/cart', 100)")
    assert rows(cluster, "SELECT n, avg FROM per_page WHERE page = ?", "/cart") == [(3, 40.0)]


def test_windows_match_the_streams_api(cluster):
    window = "WINDOW TUMBLING (SIZE 1 MINUTE) GROUP BY page"
    cluster.sql(f"CREATE TABLE minutes AS SELECT page, SUM(ms) AS ms FROM clicks {window}")
    expected = [
        ("/", 5, 0, 60_000),
        ("/", None, 60_000, 120_000),
        ("/cart", 12, 0, 60_000),
        ("/cart", 8, 60_000, 120_000),
    ]
    assert rows(cluster, "SELECT page, ms, windowstart, windowend FROM minutes") == expected
    cluster.sql(f"CREATE TABLE ended AS SELECT page, SUM(ms) AS ms FROM clicks {window} EMIT FINAL")
    assert rows(cluster, "SELECT * FROM ended") == [], "a day of grace"
    cluster.sql(
        "INSERT INTO clicks (id, page, rowtime) VALUES ('ann', '/', 86500000), ('bob', '/cart', 86500000)"
    )
    assert rows(cluster, "SELECT page, ms FROM ended") == [("/", 5), ("/cart", 12)]


def test_stream_table_join_is_temporal_across_partitions():
    with streamlog.open(":memory:") as cluster:
        cluster.sql("""
            CREATE TABLE customers (id STRING PRIMARY KEY, city STRING) WITH (partitions=4);
            CREATE STREAM orders (id STRING KEY, customer STRING) WITH (partitions=4);
            INSERT INTO customers (id, city, rowtime) VALUES ('ann', 'Oulu', 1000), ('ann', 'Turku', 3000);
            INSERT INTO orders (id, customer, rowtime) VALUES ('1', 'ann', 2000), ('2', 'ann', 4000);
            CREATE STREAM sent AS SELECT o.id AS id, city FROM orders o JOIN customers c ON o.customer = c.id;
        """)
        assert sorted(rows(cluster, "SELECT id, city FROM sent")) == [("1", "Oulu"), ("2", "Turku")]


def test_session_ends_at_its_last_record(cluster):
    cluster.sql(
        "CREATE TABLE visits AS SELECT id, COUNT(*) AS n FROM clicks WINDOW SESSION (30 SECONDS) GROUP BY id"
    )
    assert rows(cluster, "SELECT * FROM visits") == [
        ("ann", 1, 1000, 1000),
        ("ann", 2, 61000, 62000),
        ("bob", 1, 2000, 2000),
    ]


def test_having_deletes_rows_that_no_longer_match(cluster):
    cluster.sql(
        "CREATE TABLE calm AS SELECT page, MAX(ms) AS most FROM clicks GROUP BY page HAVING MAX(ms) < 50"
    )
    assert rows(cluster, "SELECT page FROM calm") == [("/",), ("/cart",)]
    cluster.sql("INSERT INTO clicks VALUES ('eve', '/cart', 100)")
    assert rows(cluster, "SELECT page FROM calm") == [("/",)]


def test_queries_can_be_chained(cluster):
    cluster.sql("CREATE TABLE per_page AS SELECT page, COUNT(*) AS n FROM clicks GROUP BY page")
    cluster.sql("CREATE TABLE busy AS SELECT * FROM per_page WHERE n > 2")
    assert rows(cluster, "SELECT * FROM busy") == []
    cluster.sql("INSERT INTO clicks VALUES ('eve', '/cart', 100)")
    assert rows(cluster, "SELECT * FROM busy") == [("/cart", 3)]


def test_streams_are_filtered_keyed_and_joined_into_others(cluster):
    cluster.sql(
        "CREATE STREAM slow AS SELECT page, ms * 2 AS twice FROM clicks WHERE ms > ? PARTITION BY page", 6
    )
    assert rows(cluster, "SELECT key, twice FROM slow") == [("/cart", 16), ("/cart", 24)]
    cluster.sql("CREATE STREAM all_pages (id STRING KEY, page STRING)")
    cluster.sql("INSERT INTO all_pages SELECT id, UCASE(page) FROM clicks WHERE ms < 10")
    assert rows(cluster, "SELECT * FROM all_pages") == [("ann", "/CART"), ("bob", "/")]


def test_stream_table_join(cluster):
    cluster.sql("CREATE TABLE users (id STRING PRIMARY KEY, city STRING)")
    cluster.sql("INSERT INTO users (id, city, rowtime) VALUES ('ann', 'Oulu', 1)")
    select = "SELECT c.page, u.id AS who, city FROM clicks c {} users u ON c.id = u.id"
    cluster.sql(f"CREATE STREAM known AS {select.format('JOIN')}")
    assert rows(cluster, "SELECT page, who, city FROM known") == [
        ("/", "ann", "Oulu"),
        *[("/cart", "ann", "Oulu")] * 2,
    ]
    cluster.sql(f"CREATE STREAM every_one AS {select.format('LEFT JOIN')} WHERE page = '/'")
    assert rows(cluster, "SELECT * FROM every_one") == [("/", "ann", "Oulu"), ("/", None, None)]
    cluster.sql(
        "CREATE TABLE by_city AS SELECT city, SUM(ms) AS ms FROM clicks JOIN users ON clicks.id = users.id GROUP BY city"
    )
    assert rows(cluster, "SELECT * FROM by_city") == [("Oulu", 20)]


def test_stream_stream_join(cluster):
    cluster.sql("CREATE STREAM paid (click STRING, cents INT)")
    cluster.sql(
        "INSERT INTO paid (click, cents, rowtime) VALUES ('ann', 100, 5000), ('ann', 200, 63000), ('bob', 1, 99000)"
    )
    on = "WITHIN 10 SECONDS ON p.click = c.id"
    cluster.sql(f"CREATE STREAM sold AS SELECT c.*, p.cents FROM clicks c JOIN paid p {on}")
    found = cluster.sql("SELECT * FROM sold ORDER BY cents, ms")
    assert found.columns == ("id", "PAGE", "ms", "cents")
    assert [tuple(row) for row in found] == [
        ("ann", "/cart", 12, 100),
        ("ann", "/cart", 8, 200),
        ("ann", "/", None, 200),
    ]


def test_functions_may_return_arrays(cluster):
    cluster.sql.function(str.split, name="words", returns="ARRAY<STRING>")
    assert rows(cluster, "SELECT EXPLODE(words('a b'))") == [("a",), ("b",)]
    with pytest.raises(SqlError, match="unknown type TXT"):
        cluster.sql.function(str.split, name="words", returns="TXT")


def test_user_defined_functions(cluster):

    @cluster.sql.function(returns="DOUBLE")
    def in_seconds(ms):
        return ms / 1000

    assert rows(cluster, "SELECT IN_SECONDS(ms) / 2 FROM clicks WHERE id = 'bob'") == [(0.0025,)]
    cluster.sql("CREATE TABLE slowest AS SELECT id, MAX(in_seconds(ms)) AS s FROM clicks GROUP BY id")
    assert rows(cluster, "SELECT * FROM slowest") == [("ann", 0.012), ("bob", 0.005)]


@pytest.mark.parametrize(("format", "value"), [("JSON", b'{"a":"AGhp\\r\\n"}'), ("DELIMITED", b"AGhp")])
def test_bytes_are_base64(cluster, format, value):
    cluster.sql(f"CREATE STREAM s (a BYTES) WITH (value_format='{format}')")
    cluster.sql("INSERT INTO s VALUES (?)", b"\0hi")
    with cluster.producer() as producer:
        producer.send("s", value).result()
    assert cluster.topic("s")[0].read()[0].value == value.replace(b"\\r\\n", b"")
    assert rows(cluster, "SELECT * FROM s") == [(b"\0hi",)] * 2


@pytest.mark.parametrize("source", ["clicks", "newest", "(SELECT * FROM clicks ORDER BY ms LIMIT ?)"])
def test_limit_and_offset_accept_parameters(cluster, source):
    cluster.sql("CREATE TABLE newest AS SELECT ms, COUNT(*) AS n FROM clicks GROUP BY ms")
    inner = [3] * source.count("?")
    everything = [row.ms for row in cluster.sql("SELECT ms FROM clicks ORDER BY ms")]
    for limit, offset in ((2, 0), (1, 1), (0, 0), (2, 0)):
        found = cluster.sql(f"SELECT ms FROM {source} ORDER BY ms LIMIT ? OFFSET ?", *inner, limit, offset)
        assert [row.ms for row in found] == everything[offset : offset + limit]


def test_push_query_limits_accept_parameters(cluster):
    assert len(list(cluster.sql("SELECT ms FROM clicks WHERE ms > ? EMIT CHANGES LIMIT ?", 0, 2))) == 2
    assert len(cluster.sql("PRINT clicks LIMIT ?", 1)) == 1


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ((), "there is no value for this ?"),
        ((-1,), "non-negative integer, not -1"),
        (("x",), "LIMIT takes a non-negative integer"),
    ],
)
def test_limit_must_be_a_non_negative_integer(cluster, values, message):
    with pytest.raises(SqlError) as raised:
        cluster.sql("SELECT ms FROM clicks LIMIT ?", *values)
    assert message in str(raised.value) and raised.value.column == 29


def test_push_query_yields_changes_as_they_occur(cluster):
    cluster.sql("CREATE TABLE per_page AS SELECT page, COUNT(*) AS n FROM clicks GROUP BY page")
    assert rows(cluster, "SELECT ms FROM clicks WHERE ms > 5 EMIT CHANGES LIMIT 2") == [(12,), (8,)]
    changes = iter(cluster.sql("SELECT page, n FROM per_page WHERE page = '/cart' EMIT CHANGES"))
    assert ("/cart", 2) in map(tuple, changes)  # An update with n = 1 can come first.
    cluster.sql("INSERT INTO clicks VALUES ('eve', '/cart', 100)")
    assert tuple(next(changes)) == ("/cart", 3)
    assert len(cluster.sql("SELECT * FROM per_page")) == 2, "while a push query follows it"
    changes.close()


def test_push_query_can_group_by_headers(cluster):
    query = "SELECT headers['host'] AS host, COUNT(*) AS n FROM clicks WHERE headers['host'] > '' GROUP BY 1 EMIT CHANGES"
    with cluster.producer() as producer, closing(iter(cluster.sql(query))) as changes:
        for host, count in ("a", 1), ("b", 1), ("a", 2):  # one at a time, because a batch combines updates
            producer.send("clicks", b"{}", headers=[("host", host.encode())]).result()
            assert tuple(next(changes)) == (host, count)


def test_queries_resume_after_reopening(tmp_path):
    with streamlog.open(tmp_path, config={"log.retention.ms": -1}) as cluster:
        cluster.sql(CLICKS + ";" + FIRST)
        cluster.sql(
            "CREATE TABLE per_page AS SELECT page, COUNT(*) AS n FROM clicks WHERE ms > ? GROUP BY page", 6
        )
        cluster.sql.run(stop_at_end=True)
    with streamlog.open(tmp_path) as cluster:
        cluster.sql("INSERT INTO clicks VALUES ('eve', '/cart', 100)")
        with streamlog.open(tmp_path, mode="r") as reader:
            assert rows(reader, "SELECT * FROM per_page") == [("/cart", 2)], "as of the last run"
        cluster.sql.run(stop_at_end=True)
        with streamlog.open(tmp_path, mode="r") as reader:
            assert rows(reader, "SELECT * FROM per_page") == [("/cart", 3)]


@pytest.mark.parametrize(
    ("condition", "value"),
    [
        ("at > ?", datetime(2026, 1, 5, 9, 59, 59, 999_999)),
        ("at > ?", datetime(2026, 1, 5, 11, tzinfo=timezone(timedelta(hours=2)))),
        ("at > ?", date(2026, 1, 5)),
        ("at - ? < '2026-01-05'", timedelta(days=1)),
        ("price > ?", Decimal("1.5")),
        ("TO_BYTES('a', 'utf8') = ?", b"a"),
        ("n IN (?, 2)", 1),
        ("at->x IS NULL OR ? IS NOT NULL", {"is": "date"}),
    ],
)
def test_parameters_of_queries_are_the_same_after_reopening(tmp_path, condition, value):
    for count in (1, 2):
        with streamlog.open(tmp_path, config={"log.retention.ms": -1}) as cluster:
            cluster.sql("CREATE STREAM IF NOT EXISTS t (n INT, at TIMESTAMP, price DECIMAL(5, 2))")
            if count == 1:
                query = f"SELECT n, COUNT(*) AS c FROM t WHERE {condition} GROUP BY n"
                cluster.sql(f"CREATE TABLE counts AS {query}", value)
            cluster.sql("INSERT INTO t VALUES (1, '2026-01-05 10:00:00', 2)")
            assert rows(cluster, "SELECT * FROM counts") == [(1, count)]


def test_run_works_in_another_thread(cluster):
    cluster.sql("CREATE TABLE per_page AS SELECT page, COUNT(*) AS n FROM clicks GROUP BY page")
    cluster.sql("CREATE TABLE busy AS SELECT page, n FROM per_page WHERE n > 2")
    thread = Thread(target=cluster.sql.run)
    thread.start()
    until(lambda: cluster.sql._context.workers._run)  # `stop()` has no effect before `run()` has started
    try:
        until(lambda: len(cluster.sql("SELECT * FROM per_page")) == 2)
        cluster.sql("INSERT INTO clicks VALUES ('eve', '/cart', 100)")
        until(lambda: rows(cluster, "SELECT * FROM busy") == [("/cart", 3)])
    finally:
        cluster.sql.stop()
        thread.join()
    cluster.sql("INSERT INTO clicks VALUES ('eve', '/cart', 100)")
    assert rows(cluster, "SELECT * FROM busy") == [("/cart", 4)], "the next SELECT processes the new record"


def test_pause_terminate_and_drop(cluster):
    cluster.sql("CREATE TABLE per_page AS SELECT page, COUNT(*) AS n FROM clicks GROUP BY page")
    plan = [row.plan for row in cluster.sql("EXPLAIN per_page")]
    assert "application 'per_page'" in plan[0] and any("aggregate('groups'" in line for line in plan)
    cluster.sql("PAUSE per_page")
    assert rows(cluster, "SHOW QUERIES") == [
        ("per_page", "paused", "SELECT page, COUNT(*) AS n FROM clicks GROUP BY page")
    ]
    cluster.sql("INSERT INTO clicks (id, page) VALUES ('ann', '/while-paused')")
    assert ("/while-paused", 1) not in rows(cluster, "SELECT * FROM per_page")
    cluster.sql("RESUME ALL")
    assert rows(cluster, "SELECT * FROM per_page") == [("/", 2), ("/cart", 2), ("/while-paused", 1)]
    with pytest.raises(SqlError, match="the query per_page uses clicks: TERMINATE it first"):
        cluster.sql("DROP STREAM clicks")
    cluster.sql("DROP TABLE per_page DELETE TOPIC; DROP STREAM clicks")
    assert (
        rows(cluster, "SHOW STREAMS") == rows(cluster, "SHOW TABLES") == rows(cluster, "SHOW QUERIES") == []
    )
    assert "per_page" not in cluster.topics and "clicks" in cluster.topics
    with pytest.raises(IllegalStateError, match="there is no query to run"):
        cluster.sql.run()


def test_show_describe_explain_and_print(cluster):
    assert rows(cluster, "SHOW STREAMS") == [("clicks", "clicks", "JSON")]
    cluster.sql("CREATE TABLE n AS SELECT COUNT(*) AS n FROM clicks; SELECT * FROM n")
    assert rows(cluster, "LIST TOPICS") == [("clicks", 2), ("n", 2)]
    assert ("n-groups-changelog", 2) in rows(cluster, "SHOW ALL TOPICS")
    columns = [tuple(row) for row in cluster.sql("DESCRIBE clicks")]
    assert columns[:4] == [("id", "STRING"), ("PAGE", "STRING"), ("ms", "INTEGER"), ("key", "ANY")]
    assert ("UCASE", "scalar") in rows(cluster, "SHOW FUNCTIONS")
    assert [row.value["ms"] for row in cluster.sql("PRINT clicks LIMIT 1")] == [5]
    cluster.sql("ASSERT STREAM clicks; ASSERT NOT EXISTS TABLE clicks; ASSERT TOPIC clicks")
    with pytest.raises(SqlError, match="there is no table 'clicks'"):
        cluster.sql("ASSERT TABLE clicks")


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        (CLICKS, "clicks already exists; DROP it first"),
        ("CREATE STREAM s (a INT, A INT)", "A appears twice"),
        ("CREATE TABLE t (a INT)", "write PRIMARY KEY after its column"),
        ("CREATE STREAM s (a INT PRIMARY KEY)", "the key of a stream is declared with KEY"),
        ("CREATE STREAM s (a INTT)", "unknown type INTT; did you mean INT?"),
        ("CREATE STREAM s (a INT) WITH (partitons=3)", "did you mean partitions?"),
        ("CREATE STREAM s (a INT) WITH (value_format='XML')", "allowed: JSON, DELIMITED, KAFKA, NONE"),
        ("CREATE STREAM s AS SELECT page, COUNT(*) FROM clicks GROUP BY page", "this query produces a table"),
        ("CREATE STREAM s AS SELECT page FROM clicks LIMIT 3", "LIMIT is not supported"),
        ("INSERT INTO clicks VALUES ('ann', '/')", "2 values for 3 columns"),
        ("INSERT INTO clicks VALUES ('ann', '/', 'x')", "ms is INTEGER, and this value cannot be cast to it"),
        ("INSERT INTO clicks SELECT page FROM clicks", "clicks takes 3 columns"),
        ("INSERT INTO click VALUES (1)", "there is no stream or table 'click'"),
        ("DROP TABLE clicks", "clicks is a stream"),
        (
            "CREATE STREAM s AS SELECT id FROM clicks a JOIN clicks b WITHIN 1 DAY ON a.id = b.id",
            "write a.id or b.id",
        ),
        ("TERMINATE nothing", "there is no query 'nothing'"),
    ],
)
def test_invalid_statements_are_rejected(cluster, statement, message):
    with pytest.raises(SqlError) as raised:
        cluster.sql(statement)
    assert message in str(raised.value)
    assert len(cluster.sql("SHOW STREAMS")) == 1 and not cluster.sql("SHOW TABLES"), "nothing was created"
