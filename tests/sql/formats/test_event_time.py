"""WITH (timestamp='column') gives the same results in pull, push and persistent queries."""

import json

import pytest

import streamlog
from streamlog.errors import SqlError
from tests.sql.typed_records import both_ways, memory_cluster, rows, write


@pytest.fixture
def cluster():
    with memory_cluster() as cluster:
        yield cluster


HOUR = 3_600_000


def hourly(cluster, group="g"):
    """Return the start and the count of each window."""
    query = f"SELECT windowstart, COUNT(*) AS n FROM t WINDOW TUMBLING (SIZE 1 HOUR) GROUP BY {group}"
    cluster.sql(f"CREATE TABLE hourly AS {query}")
    counts = sorted(row[:2] for row in rows(cluster, query))
    assert sorted(rows(cluster, "SELECT windowstart, n FROM hourly")) == counts
    return counts


@pytest.mark.parametrize(
    ("columns", "options", "early", "late"),
    [
        ("(g INT, at BIGINT)", "", 5, 2 * HOUR),
        ("(g INT, AT TIMESTAMP)", "", 5, "1970-01-01T03:00:00+01:00"),
        ("(g INT, at STRING)", "", "1970-01-01 00:10:00", "1970-01-01T02:00:00Z"),
        (
            "(g INT, at STRING)",
            ", timestamp_format='dd.MM.yyyy HH:mmXXX'",
            "01.01.1970 00:10Z",
            "01.01.1970 04:00+02:00",
        ),
        ("", "", 5, 2 * HOUR),
    ],
)
def test_windows_use_the_column_and_ksqldb_skips_invalid_times(cluster, columns, options, early, late):
    times = [early, None, early, "soon", -5, late]
    write(cluster, "t", *[json.dumps({"g": 1, "at": one}) for one in times], None)
    cluster.sql(
        f"CREATE STREAM t {columns} WITH (kafka_topic='t', value_format='JSON', timestamp='at'{options})"
    )
    assert hourly(cluster) == [(0, 2), (2 * HOUR, 1)]
    assert both_ways(cluster, f"SELECT rowtime AS ms FROM t WHERE rowtime >= {HOUR}") == [(2 * HOUR,)]
    assert rows(cluster, f"SELECT rowtime FROM t WHERE rowtime > {HOUR} EMIT CHANGES LIMIT 1") == [
        (2 * HOUR,)
    ]
    result = cluster.sql("SELECT COUNT(*) FROM t")
    assert result[0] == (3,)
    assert [(one.count, one.offset) for one in result.warnings] == [(4, 1)]


def test_time_can_be_in_the_key(cluster):
    cluster.sql("CREATE STREAM t (at BIGINT KEY, g INT) WITH (timestamp='at')")
    cluster.sql(f"INSERT INTO t VALUES (1, 1), ({HOUR}, 1)")
    assert hourly(cluster) == [(0, 1), (HOUR, 1)]


def test_time_of_log_lines(cluster):
    write(cluster, "t", "1970-01-01 02:00:01 INFO up")
    cluster.sql("CREATE STREAM t WITH (timestamp='time')")
    assert hourly(cluster, "level") == [(2 * HOUR, 1)]


def test_derived_streams_keep_or_replace_the_time(cluster):
    cluster.sql("""
        CREATE STREAM s (a BIGINT, b BIGINT) WITH (timestamp='a');
        CREATE STREAM same AS SELECT b FROM s;
        CREATE STREAM other WITH (timestamp='b') AS SELECT b FROM s;
        INSERT INTO s VALUES (1000, 2000);
    """)
    assert [rows(cluster, f"SELECT rowtime FROM {name}") for name in ("same", "other")] == [
        [(1000,)],
        [(2000,)],
    ]


@pytest.mark.parametrize(
    "query",
    [
        "STREAM t WITH (timestamp='at') AS SELECT k, at FROM s",
        "TABLE t WITH (timestamp='at') AS SELECT k, MAX(at) AS at FROM s GROUP BY k",
    ],
)
def test_query_sets_the_timestamps_of_its_results(cluster, query):
    cluster.sql(f"CREATE STREAM s (k STRING KEY, at BIGINT); CREATE {query}")
    cluster.sql("INSERT INTO s VALUES ('a', 7), ('b', NULL), ('c', 5)")
    assert [one.count for one in cluster.sql("SELECT * FROM t").warnings] == [1]
    cluster.sql("CREATE STREAM raw WITH (kafka_topic='t')")
    assert rows(cluster, "SELECT key, rowtime FROM raw ORDER BY key") == [("a", 7), ("c", 5)]


def test_results_for_old_events_do_not_expire():
    with streamlog.open(":memory:") as cluster:
        cluster.sql("""
            CREATE STREAM s (at BIGINT) WITH (timestamp='at');
            CREATE STREAM a AS SELECT at FROM s;
            CREATE STREAM b AS SELECT at FROM a;
            CREATE STREAM c WITH (retention_ms=5000) AS SELECT at FROM a;
        """)
        assert [cluster.topic(name).config["retention.ms"] for name in "abc"] == ["-1", "-1", "5000"]


def test_joins_use_event_time(cluster):
    cluster.sql("""
        CREATE STREAM l (k INT KEY, at BIGINT) WITH (timestamp='at');
        CREATE STREAM r (k INT KEY, at BIGINT) WITH (timestamp='at');
        INSERT INTO l VALUES (1, 1000), (2, 1000);
        INSERT INTO r VALUES (1, 1500), (2, 9000);
    """)
    assert both_ways(cluster, "SELECT r.at AS at FROM l JOIN r WITHIN 1 SECOND ON l.k = r.k") == [(1500,)]


def test_tombstones_still_delete_rows(cluster):
    cluster.sql(
        "CREATE TABLE t (k STRING PRIMARY KEY, at BIGINT) WITH (kafka_topic='t', timestamp='at', value_format='JSON')"
    )
    write(cluster, "t", ("a", '{"at":1}'), ("b", '{"at":2}'), ("a", None), ("b", '{"at":null}'))
    assert both_ways(cluster, "SELECT k, at FROM t", "TABLE") == [("b", 2)]


@pytest.mark.parametrize("item", ["at AS rowtime", "at AS ROWTIME", "FROM_UNIXTIME(at) AS rowtime"])
def test_windows_use_a_column_called_rowtime(cluster, item):
    cluster.sql(f"CREATE STREAM s (g INT, at BIGINT); CREATE STREAM t AS SELECT g, {item} FROM s")
    cluster.sql(f"INSERT INTO s VALUES (1, 5), (1, NULL), (1, {HOUR})")
    assert hourly(cluster) == [(0, 1), (HOUR, 1)]


@pytest.mark.parametrize(
    ("declaration", "message"),
    [
        ("(at BIGINT) WITH (timestamp='att')", "no such column"),
        ("WITH (timestamp='att')", "no such column"),
        ("(at BOOLEAN) WITH (timestamp='at')", "not BOOLEAN"),
        ("(at DATE) WITH (timestamp='at', timestamp_format='yyyy')", "is for strings"),
        ("(at STRING) WITH (timestamp='at', timestamp_format='yyyy-bb')", "invalid timestamp_format"),
        ("(at STRING) WITH (timestamp_format='yyyy')", "needs timestamp="),
    ],
)
def test_invalid_options(cluster, declaration, message):
    write(cluster, "t", '{"at":1}')
    with pytest.raises(SqlError, match=message):
        cluster.sql(f"CREATE STREAM t {declaration}")
