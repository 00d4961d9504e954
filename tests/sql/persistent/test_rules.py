"""The rules of a persistent query are chosen at CREATE, stored, shown by EXPLAIN and reported when they lose records."""

from contextlib import contextmanager
from math import inf

import pytest
from msgspec.structs import replace

import streamlog
from streamlog.errors import SqlError
from streamlog.sql.persistent import planner
from streamlog.sql.persistent.catalogue.rules import EARLIER_OPTIONS
from streamlog.sql.persistent.simple.query import SimpleQuery
from tests.sql.persistent.helpers import KSQLDB, STANDARD, bag, send

PER_TEAM = "SELECT team, SUM(hours) AS hours FROM tasks GROUP BY team"
SOURCES = """
    CREATE TABLE tasks (id STRING PRIMARY KEY, team STRING, hours INT, x DOUBLE)
        WITH (kafka_topic='tasks', partitions=2, value_format='JSON');
    CREATE STREAM events (id STRING KEY, team STRING, hours INT, x DOUBLE)
        WITH (kafka_topic='events', partitions=2, value_format='JSON');
"""


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        cluster.sql(SOURCES)
        yield cluster


def explained(cluster, what):
    lines = [row.plan for row in cluster.sql(f"EXPLAIN {what}")]
    return lines[next(at for at, line in enumerate(lines) if line.startswith("planner:")) :]


def ignored(cluster, name):
    warnings = cluster.sql(f"SELECT * FROM {name}").warnings
    return {str(warning).split(",")[0].split(" ", 5)[-1]: warning.count for warning in warnings}


@contextmanager
def earlier_release(cluster, monkeypatch):
    """Store the queries that the block creates as version 2 did: unchecked, and without their rules."""
    with monkeypatch.context() as patch:
        patch.setattr(SimpleQuery, "check_volatile_calls", lambda *_, **__: None)
        yield
    cluster.sql.run(stop_at_end=True)
    cluster.sql("PAUSE ALL")
    catalogue = cluster.sql._context.catalogue
    for entry in catalogue.entries().values():
        catalogue.put(entry.name, replace(entry, rules=None, options=EARLIER_OPTIONS, semantics_version=2))
    cluster.sql("RESUME ALL")


# -- the choice ----------------------------------------------------------------------------------------------


def test_standard_semantics_give_the_pull_answer_across_a_restart(tmp_path):
    with streamlog.open(tmp_path, sync="off") as cluster:
        cluster.sql(
            f"{SOURCES} CREATE TABLE plain AS {PER_TEAM}; CREATE TABLE exact {STANDARD} AS {PER_TEAM}"
        )
        cluster.sql(
            "INSERT INTO tasks (id, team, hours) VALUES ('a', 'ops', 3), ('b', 'web', 5), ('c', NULL, 2)"
        )
        cluster.sql.run(stop_at_end=True)
    with streamlog.open(tmp_path, sync="off") as cluster:
        cluster.sql("INSERT INTO tasks (id, team) VALUES ('a', 'web'), ('b', 'web')")
        assert (
            bag(cluster, "SELECT * FROM exact") == bag(cluster, PER_TEAM) == {("web", None): 1, (None, 2): 1}
        )
        assert bag(cluster, "SELECT * FROM plain") == {("web", 0): 1, ("ops", 0): 1}
        assert ignored(cluster, "plain") == {"with NULL in GROUP BY": 1} and not ignored(cluster, "exact")
        assert explained(cluster, "exact") == ["planner: nested", "semantics: standard"]
        assert explained(cluster, "plain") == [
            "planner: simple",
            "semantics: ksqldb",
            "  a NULL group is ignored",
            "  an emptied group remains, and its SUM is 0",
        ]


@pytest.mark.parametrize(
    ("statement", "rules"),
    [
        (PER_TEAM, "ksqldb"),
        (f"CREATE TABLE t {STANDARD} AS {PER_TEAM}", "standard"),
        (f"INSERT INTO events {STANDARD} SELECT * FROM events", "standard"),
        (f"SELECT * FROM ({PER_TEAM})", "standard"),
        ("SELECT e.id FROM events e JOIN tasks t ON e.team = t.id", "ksqldb"),
        ("SELECT e.id FROM events e JOIN tasks t ON e.team = t.id AND t.hours > 1", "standard"),
        ("SELECT a.id FROM tasks a LEFT JOIN tasks b ON a.team = b.id", "ksqldb"),
        ("SELECT a.id FROM tasks a FULL JOIN tasks b ON a.team = b.id", "standard"),
        ("SELECT a.id FROM tasks a JOIN tasks b ON a.team = b.team", "standard"),
        ("SELECT a.id FROM events a JOIN events b WITHIN 1 HOUR ON a.team = b.team", "ksqldb"),
        ("SELECT a.id FROM events a JOIN events b ON a.team = b.team", "standard"),
        ("SELECT 1 FROM events e JOIN teams t ON team = name JOIN tasks u ON e.id = u.id", "standard"),
    ],
)
def test_explain_shows_the_rules_that_a_statement_would_get(cluster, statement, rules):
    cluster.sql("CREATE TABLE teams (name STRING PRIMARY KEY)")
    assert explained(cluster, statement)[1] == f"semantics: {rules}"


@pytest.mark.parametrize(
    ("options", "query", "message"),
    [
        ("semantics='ansi'", PER_TEAM, "expected 'standard' or 'ksqldb'"),
        ("semantics='standard', semantics='ksqldb'", PER_TEAM, "appears twice"),
        ("semantics='ksqldb'", f"SELECT * FROM ({PER_TEAM})", "because it has a subquery"),
        ("semantics='ksqldb'", "SELECT a.id FROM tasks a JOIN tasks b ON a.x = b.x", "its primary key"),
    ],
)
def test_invalid_semantics_are_rejected(cluster, options, query, message):
    with pytest.raises(SqlError, match=message):
        cluster.sql(f"CREATE TABLE t WITH ({options}) AS {query}")


def test_replacement_keeps_the_rules_of_a_table(cluster):
    cluster.sql(
        f"CREATE TABLE exact {STANDARD} AS {PER_TEAM}; CREATE TABLE plain AS SELECT id, team FROM tasks"
    )
    cluster.sql(f"CREATE OR REPLACE TABLE exact AS {PER_TEAM} HAVING SUM(hours) > 1")
    cluster.sql("CREATE OR REPLACE TABLE plain AS SELECT id, team, hours FROM tasks")
    assert explained(cluster, "exact")[1] == "semantics: standard"
    assert explained(cluster, "plain")[1] == "semantics: ksqldb"


def test_insert_query_takes_standard_semantics(cluster):
    cluster.sql("CREATE STREAM teams (team STRING)")
    cluster.sql(f"INSERT INTO teams {STANDARD} SELECT COALESCE(team, 'none') FROM events")
    send(cluster, "events", ("a", {"team": "ops"}), ("b", None))
    assert bag(cluster, "SELECT * FROM teams") == {("ops",): 1, ("none",): 1}


def test_queries_of_an_earlier_release_keep_their_planner_and_state(cluster, monkeypatch):
    pairs = "SELECT a.id, b.id AS other FROM tasks a JOIN tasks b ON a.team = b.team"
    send(cluster, "tasks", ("a", {"team": "ops", "x": 1.5}), ("b", {}))
    with earlier_release(cluster, monkeypatch):
        cluster.sql("CREATE TABLE sums AS SELECT team, SUM(x) AS x FROM tasks GROUP BY team")
        cluster.sql(f"CREATE TABLE pairs AS {pairs}; CREATE TABLE teams AS SELECT DISTINCT team FROM tasks")
        cluster.sql("CREATE TABLE timed AS SELECT id FROM tasks WHERE x < UNIX_TIMESTAMP()")
    send(cluster, "tasks", ("b", {"team": "ops", "x": 2.0}))
    assert bag(cluster, "SELECT * FROM sums") == {("ops", 3.5): 1}
    assert bag(cluster, "SELECT * FROM teams") == {("ops",): 1}
    assert bag(cluster, "SELECT * FROM pairs") == bag(cluster, pairs)
    assert [explained(cluster, name)[0] for name in ("sums", "pairs")] == [
        "planner: simple",
        "planner: nested",
    ]
    timed = cluster.sql("SELECT * FROM timed")
    assert len(timed) == 2 and "UNIX_TIMESTAMP() is evaluated when a row arrives" in str(timed.warnings[0])


def test_queries_of_an_earlier_release_explain_the_rules_that_can_be_wrong(cluster, monkeypatch):
    days = "SELECT id, TIMESTAMPDIFF(DAY, 0, hours) + TIMESTAMPDIFF(DAY, 1, hours) AS hours FROM events"
    queries = {
        "TABLE sums AS SELECT team, SUM(x), AVG(x) FROM tasks GROUP BY team": "a sum or average did not recover",
        "TABLE teams AS SELECT DISTINCT team FROM events": "DISTINCT omitted NULL",
        f"STREAM days AS {days}": "TIMESTAMPDIFF counted the boundaries",
        "STREAM pairs AS SELECT a.id FROM w a JOIN w b WITHIN 1 HOUR ON a.id = b.id": "have windows in their keys",
        f"TABLE hours AS {PER_TEAM}": None,
    }
    cluster.sql(
        "CREATE STREAM w (id STRING KEY, n INT) WITH (window_type='TUMBLING', window_size='1 MINUTE')"
    )
    with earlier_release(cluster, monkeypatch), monkeypatch.context() as patch:
        patch.setattr(planner, "check_windowed_keys", lambda *_: None)
        cluster.sql(";".join(f"CREATE {query}" for query in queries))
    for query, effect in queries.items():
        name = query.split()[1]
        plan = "\n".join(row.plan for row in cluster.sql(f"EXPLAIN {name}"))
        assert effect in plan if effect else "REBUILD" not in plan
        assert not cluster.sql(f"SELECT * FROM {name}").warnings


# -- ignored records -----------------------------------------------------------------------------------------

TOMBSTONES = "without a value (tombstones)"


@pytest.mark.parametrize(
    ("kind", "query", "counts"),
    [
        ("TABLE", "SELECT id, COUNT(*) FROM events GROUP BY id", {TOMBSTONES: 2, "with NULL in GROUP BY": 1}),
        (
            "TABLE",
            "SELECT team, MAX(x) FROM events GROUP BY team",
            {TOMBSTONES: 2, "with NULL in GROUP BY": 1},
        ),
        ("TABLE", "SELECT COUNT(*) FROM events", {TOMBSTONES: 2}),
        ("STREAM", "SELECT id FROM events WHERE team IS NULL", {TOMBSTONES: 2}),
        ("STREAM", "SELECT a.id FROM events a JOIN events b WITHIN 1 HOUR ON a.id = b.id", {TOMBSTONES: 2}),
        ("STREAM", "SELECT id, team FROM events", {}),
    ],
)
def test_ignored_records_of_a_stream_are_counted(cluster, kind, query, counts):
    cluster.sql(f"CREATE {kind} result AS {query}")
    send(
        cluster,
        "events",
        ("a", {"team": "ops"}),
        ("a", None),
        ("b", {}),
        ("b", None),
        (None, {"team": "ops"}),
    )
    assert ignored(cluster, "result") == counts
    (row,) = cluster.sql("SHOW QUERIES EXTENDED")
    assert (row.skipped, row.nulls) == (0, 0)


def test_null_group_is_read_from_a_delimited_key(cluster):
    cluster.sql("CREATE TABLE result WITH (key_format='DELIMITED') AS SELECT DISTINCT team FROM events")
    send(cluster, "events", ("a", {"team": "ops"}), ("b", {}))
    rows = cluster.sql("SELECT team FROM result")
    assert set(map(tuple, rows)) == {("ops",), (None,)} and not rows.warnings


@pytest.mark.parametrize("source", ["events", "tasks"])
@pytest.mark.parametrize("options", ["", "WITH (key_format='JSON')", "WITH (key_in_value=true)"])
def test_distinct_keeps_null(cluster, source, options):
    send(cluster, source, ("a", {"team": "", "hours": 1, "x": 0.5}), ("b", {}), ("c", {}))
    send(cluster, "events", (None, {}))
    for column in ("id", "team", "hours", "x", "x > 0"):
        query = f"SELECT DISTINCT {column} AS v FROM {source}"
        cluster.sql(f"DROP TABLE IF EXISTS result DELETE TOPIC; CREATE TABLE result {options} AS {query}")
        assert bag(cluster, "SELECT v FROM result") == bag(cluster, query)
        assert bag(cluster, "SELECT v FROM result WHERE rowoffset >= 0") == bag(
            cluster, query
        )  # from the topic
        assert not cluster.sql("SELECT * FROM result").warnings
    assert bag(cluster, f"SELECT DISTINCT team FROM {source} EMIT CHANGES LIMIT 2") == {("",): 1, (None,): 1}


# -- aggregates and checks that both planners share ----------------------------------------------------------

BOTH = pytest.mark.parametrize("options", ["", KSQLDB, STANDARD], ids=["default", "ksqldb", "standard"])


@BOTH
@pytest.mark.parametrize("type", ["DOUBLE", "ANY"])
def test_sums_recover_from_extreme_values(cluster, options, type):
    cluster.sql(f"CREATE TABLE meters (id STRING PRIMARY KEY, g STRING, x {type}) WITH (partitions=2)")
    cluster.sql(
        f"CREATE TABLE t {options} AS SELECT g, SUM(x) AS s, AVG(x) AS a, VARIANCE(x) FROM meters GROUP BY g"
    )
    cluster.sql("INSERT INTO meters VALUES ('a', 'p', 0.25)")
    extremes = [(1e20, 1e20, 2e20), (1.5e308, 1.5e308, inf), (-1.5e308, 1.5e308, 0.25)]
    for first, second, total in extremes + [(inf, 1.0, inf), (inf, -inf, "nan")] * (type == "DOUBLE"):
        cluster.sql("INSERT INTO meters VALUES ('b', 'p', ?), ('c', 'p', ?)", first, second)
        if type == "DOUBLE":  # JSON has no infinity for a column of any type.
            assert str(cluster.sql("SELECT s FROM t")[0].s) == str(total)
        cluster.sql("SELECT * FROM t; INSERT INTO meters VALUES ('b', 'p', 2), ('c', 'p', 0.75)")
        rows = cluster.sql("SELECT s, a FROM t")
        assert list(rows) == [(3.0, 1.0)] and not rows.warnings
    cluster.sql("INSERT INTO meters (id, g) VALUES ('a', 'p'), ('b', 'p'), ('c', 'p')")
    assert list(cluster.sql("SELECT s, a FROM t")) == [(0 if options == KSQLDB else None, None)]


@BOTH
@pytest.mark.parametrize(
    "query",
    [
        "SELECT team, COUNT(*) FROM tasks WHERE FROM_UNIXTIME(hours) < NOW() GROUP BY team",
        "SELECT id FROM tasks WHERE hours > UNIX_TIMESTAMP() - 3000",
        "SELECT team, SUM(UNIX_DATE() - hours) FROM tasks GROUP BY team",
        "SELECT COUNT(*) FROM tasks GROUP BY RANDOM() < 0.5",
        "SELECT a.id FROM tasks a JOIN tasks b ON a.id = b.id WHERE a.x < RANDOM()",
        "SELECT team, COUNT(*) FROM events GROUP BY team HAVING MAX(rowtime) > UNIX_TIMESTAMP() - 3000",
    ],
)
def test_volatile_functions_are_rejected_on_rows_that_change(cluster, options, query):
    with pytest.raises(SqlError, match="cannot be applied to rows that change"):
        cluster.sql(f"CREATE TABLE t {options} AS {query}")


def test_condition_on_the_clock_in_a_stream_warns_in_a_table_and_is_not_standard(cluster):
    recent = "FROM events WHERE rowtime > UNIX_TIMESTAMP() - 3600000"
    cluster.sql(f"CREATE STREAM s AS SELECT id {recent}; CREATE TABLE t AS SELECT COUNT(*) {recent}")
    cluster.sql("CREATE TABLE stamped AS SELECT id, NOW() AS changed FROM tasks")
    assert [len(cluster.sql(f"SELECT * FROM {name}").warnings) for name in ("s", "t", "stamped")] == [0, 1, 0]
    cluster.sql("CREATE TABLE flagged AS SELECT id, hours < UNIX_DATE() AS is_due FROM tasks")
    cluster.sql("CREATE TABLE due AS SELECT COUNT(*) FILTER (WHERE hours < UNIX_DATE()) FROM events")
    assert cluster.sql("SELECT * FROM flagged").warnings and cluster.sql("SELECT * FROM due").warnings
    with pytest.raises(SqlError, match="as time passes"):
        cluster.sql(f"CREATE TABLE u {STANDARD} AS SELECT COUNT(*) {recent}")


@pytest.mark.parametrize(
    ("kind", "joined"),
    [
        ("STREAM", "events e JOIN ints i ON e.x = i.k"),
        ("STREAM", "events e LEFT JOIN doubles i ON i.k = e.hours"),
        ("STREAM", "events e JOIN decimals i ON e.x = i.k"),
        ("STREAM", "events e JOIN (SELECT hours AS k FROM events) i ON e.x = i.k"),
        ("TABLE", "tasks e FULL JOIN ints i ON e.x = i.k"),
        ("TABLE", "tasks e JOIN decimals i ON e.hours = i.k"),
    ],
)
def test_numbers_of_different_types_are_joined_by_value(cluster, kind, joined):
    for name, type in ("ints", "INT"), ("doubles", "DOUBLE"), ("decimals", "DECIMAL(4, 1)"):
        cluster.sql(f"CREATE TABLE {name} (k {type} PRIMARY KEY, v INT) WITH (partitions=3)")
        cluster.sql(f"INSERT INTO {name} (k, rowtime) VALUES (0, 1), (2, 1), (3, 1)")
    rows = [
        {"hours": 2, "x": 2.0},
        {"hours": 0, "x": -0.0},
        {"hours": 1, "x": 2.5},
        {"x": 2.04},
        {"hours": 3},
    ]
    for topic in ("events", "tasks"):
        send(cluster, topic, *zip("abcde", rows, strict=True))
    query = f"SELECT e.id, i.k FROM {joined}"
    cluster.sql(f"CREATE {kind} result AS {query}")
    assert bag(cluster, "SELECT * FROM result") == bag(cluster, query)
    assert ("a", 2) in bag(cluster, query)


def test_streams_with_windowed_keys_are_joined_only_with_a_condition_on_the_window(cluster):
    for name in "ab":
        windows = "window_type='TUMBLING', window_size='1 SECOND', partitions=2"
        cluster.sql(f"CREATE STREAM {name} (k STRING KEY, v INT) WITH ({windows})")
        send(cluster, name, ("x@0", {"v": 1}), ("x@1000", {"v": 2}))
    query = "SELECT a.v, b.v AS w FROM a JOIN b WITHIN 1 HOUR ON a.k = b.k"
    for statement in (f"CREATE STREAM s AS {query}", f"SELECT * FROM ({query}) EMIT CHANGES"):
        with pytest.raises(SqlError, match=r"add AND a\.windowstart = b\.windowstart"):
            cluster.sql(statement)
    cluster.sql(
        f"CREATE STREAM same AS {query} AND a.windowstart = b.windowstart AND a.windowend = b.windowend"
    )
    assert bag(cluster, "SELECT * FROM same") == {(1, 1): 1, (2, 2): 1}
    cluster.sql(f"CREATE STREAM every {STANDARD} AS {query}")
    assert bag(cluster, "SELECT * FROM every") == {(1, 1): 1, (1, 2): 1, (2, 1): 1, (2, 2): 1}
