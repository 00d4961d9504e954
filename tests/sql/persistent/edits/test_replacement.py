"""Edits of persistent queries with CREATE OR REPLACE, their remedies, and setup scripts that run at every start."""

import re

import pytest

import streamlog
from streamlog.errors import SqlError
from streamlog.testing import read_records

SETUP = """
    CREATE STREAM IF NOT EXISTS orders (id INT, city STRING, x INT, t BIGINT)
        WITH (partitions=2, timestamp='t', retention_ms=-1);
    CREATE TABLE IF NOT EXISTS users (id INT PRIMARY KEY, name STRING, tier STRING) WITH (partitions=2);
"""
BY_CITY = "SELECT city, {} FROM orders {} GROUP BY city"
JOINED = (
    "SELECT u.name, {} "
    "FROM orders o JOIN users FOR SYSTEM_TIME AS OF o.rowtime AS u ON o.id = u.id GROUP BY u.name"
)


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.sql(
            SETUP
            + "INSERT INTO users (id, name, tier, rowtime) VALUES (1, 'ann', 'gold', 1), (2, 'bob', 'tin', 1)"
        )
        yield cluster


def order(cluster):
    cluster.sql("INSERT INTO orders VALUES (1, 'a', 1, 5000), (2, 'a', 5, 5000), (1, 'b', 2, 5000)")


def rows(cluster, query):
    return sorted(map(tuple, cluster.sql(query)), key=repr)


def replace(cluster, query, options=""):
    return cluster.sql(f"CREATE OR REPLACE TABLE r {f'WITH ({options})' if options else ''} AS {query}")


def started(cluster, query, options=""):
    replace(cluster, query, options)
    order(cluster)
    cluster.sql.run(stop_at_end=True)


@pytest.mark.parametrize("options", ["", "semantics='standard'"])
def test_aggregates_can_be_added_reordered_and_removed(cluster, options):
    started(cluster, BY_CITY.format("COUNT(*) n", ""), options)
    done = replace(
        cluster, BY_CITY.format("SUM(x) s, COUNT(DISTINCT id) d, COUNT(*) n", ""), "on_change='accept'"
    )
    assert re.search(r"sum_\(.*x\) is new, and starts empty", done.message)
    order(cluster)
    assert rows(cluster, "SELECT city, n, s, d FROM r") == [("a", 4, 6, 2), ("b", 2, 2, 1)]
    started(cluster, BY_CITY.format("COUNT(DISTINCT id) d, COUNT(*) n", ""), "on_change='accept'")
    assert rows(cluster, "SELECT * FROM r") == [("a", 2, 6), ("b", 1, 3)]


def test_another_column_of_a_looked_up_table_keeps_the_aggregates_after_it(cluster):
    started(cluster, JOINED.format("COUNT(*) n"))
    cluster.sql("PAUSE r")
    for partition in cluster.topic("orders"):
        partition.delete_records(partition.high_watermark)
    started(cluster, JOINED.format("COUNT(*) n, MAX(u.tier) tier, SUM(o.x) s"), "on_change='accept'")
    assert rows(cluster, "SELECT * FROM r") == [("ann", 4, "gold", 3), ("bob", 2, "tin", 5)]


@pytest.mark.parametrize("options", ["", "semantics='standard'"])
def test_another_column_of_a_looked_up_table_writes_no_record_again(cluster, options):
    query = "STREAM e {} AS SELECT o.x, u.name {} FROM orders o JOIN users u ON o.id = u.id"
    for column in ("", ", u.tier"):
        cluster.sql("CREATE OR REPLACE " + query.format(options and f"WITH ({options})", column))
        order(cluster)
    assert rows(cluster, "SELECT COUNT(*), COUNT(tier) FROM e") == [(6, 3)]


@pytest.mark.parametrize(
    "query",
    [
        BY_CITY.format("COUNT(*) n", "WINDOW TUMBLING (SIZE 1 HOUR, RETENTION {} DAYS)"),
        BY_CITY.format("COUNT(*) n", "WINDOW TUMBLING (SIZE 1 HOUR, GRACE PERIOD {} MINUTES)"),
        "SELECT city, COUNT(*) * 2 n FROM (SELECT DISTINCT city, id FROM orders) GROUP BY city RETENTION {} DAYS",
    ],
)
def test_a_longer_retention_or_grace_period_keeps_the_state(cluster, query):
    started(cluster, query.format(2))
    started(cluster, query.format(3))
    assert rows(cluster, "SELECT city, n FROM r") == [("a", 4), ("b", 2)]


EDITS = [
    (BY_CITY.format("SUM(x) s", ""), BY_CITY.format("SUM(x) s", "WHERE x > 2"), [("a", 11), ("b", 2)]),
    (BY_CITY.format("SUM(x) s", ""), BY_CITY.format("SUM(x * 10) s", ""), [("a", 66), ("b", 22)]),
    (
        BY_CITY.format("SUM(x) s", "WINDOW TUMBLING (SIZE 1 HOUR)"),
        BY_CITY.format("SUM(x) s", "WINDOW TUMBLING (SIZE 2 SECONDS)"),
        None,
    ),
    (BY_CITY.format("SUM(x) s", ""), BY_CITY.format("AVG(x) s", ""), None),
    (
        "SELECT tier, COUNT(*) n FROM users GROUP BY tier",
        "SELECT tier, COUNT(*) n, SUM(id) s FROM users GROUP BY tier",
        None,
    ),
]


@pytest.mark.parametrize(
    ("before", "after", "accepted"),
    [*EDITS, *(pytest.param(old, new, None, marks=pytest.mark.long) for old, new, kept in EDITS if kept)],
)
def test_incompatible_state_is_rebuilt_unless_it_is_accepted(cluster, before, after, accepted):
    started(cluster, before)
    for _ in range(2):  # as in a script that runs at every start
        replace(cluster, after, "on_change='accept'" if accepted else "")
    order(cluster)
    columns = ", ".join(cluster.sql(after).columns)
    expected = accepted or rows(cluster, after)
    assert rows(cluster, f"SELECT {columns} FROM r") == expected
    assert len([v for v in {r.key: r.value for r in read_records(cluster, "r")}.values() if v]) == len(
        expected
    )


def test_a_rebuild_says_what_it_would_lose(cluster, caplog):
    started(cluster, BY_CITY.format("COUNT(*) n", ""))
    for partition in cluster.topic("orders"):
        partition.delete_records(partition.high_watermark)
    order(cluster)
    loss = r"up to 3 of the records of 'orders' have been deleted.*allow_loss=true"
    with pytest.raises(SqlError, match=loss):
        replace(cluster, BY_CITY.format("COUNT(*) n", "WHERE x > 0"), "on_change='rebuild'")
    with pytest.raises(SqlError, match=loss):
        cluster.sql("REBUILD r")
    assert rows(cluster, "SELECT * FROM r") == [("a", 4), ("b", 2)]
    cluster.sql("REBUILD r WITH (allow_loss=true)")
    assert rows(cluster, "SELECT * FROM r") == [("a", 2), ("b", 1)] and not caplog.messages
    cluster.sql("CREATE STREAM late AS SELECT * FROM orders")
    assert len(rows(cluster, "SELECT * FROM late")) == 3 and not caplog.messages


def test_rebuild_corrects_a_table_without_state(cluster):
    started(cluster, "SELECT * FROM users WHERE id = 1")
    started(cluster, "SELECT * FROM users WHERE id = 2")
    cluster.sql("REBUILD r")
    assert rows(cluster, "SELECT name FROM r") == [("bob",)]


def test_rebuild_of_a_query_between_two_others(cluster):
    cluster.sql("CREATE STREAM big AS SELECT * FROM orders WHERE x > 1 PARTITION BY city")
    started(cluster, "SELECT city, SUM(x) s FROM big WINDOW TUMBLING (SIZE 1 HOUR) GROUP BY city")
    cluster.sql("CREATE TABLE total AS SELECT 'all' AS k, SUM(s) s FROM r GROUP BY 'all'")
    replace(
        cluster,
        "SELECT city, SUM(x * 2) s FROM big WINDOW TUMBLING (SIZE 1 HOUR) GROUP BY city",
        "on_change='rebuild'",
    )
    assert rows(cluster, "SELECT s FROM total") == [(14,)]
    with pytest.raises(SqlError, match="the query total uses it"):
        replace(cluster, "SELECT city, COUNT(*) n FROM big WINDOW TUMBLING (SIZE 1 HOUR) GROUP BY city")


@pytest.mark.parametrize(("statement", "expected"), [("ACCEPT", 2), ("REBUILD", 4)])
def test_statements_that_a_refused_query_offers(cluster, statement, expected):
    started(cluster, BY_CITY.format("COUNT(*) n", ""))
    cluster.sql("PAUSE r")
    cluster.delete_topic("r-groups-changelog")
    cluster.sql("RESUME r")
    order(cluster)
    with pytest.raises(streamlog.StreamlogError, match=f"run {statement} r"):
        rows(cluster, "SELECT * FROM r")
    cluster.sql(f"{statement} r")
    assert rows(cluster, "SELECT n FROM r WHERE city = 'a'") == [(expected,)]


def test_a_setup_script_runs_at_every_start(tmp_path, caplog):
    script = f"""{SETUP}
        CREATE STREAM IF NOT EXISTS big AS SELECT * FROM orders WHERE x > 2;
        CREATE STREAM IF NOT EXISTS paused AS SELECT * FROM orders;
        INSERT INTO IF NOT EXISTS big SELECT * FROM orders WHERE x = 1;
        INSERT INTO IF NOT EXISTS big WITH (query_id='two') SELECT * FROM orders WHERE x = 2;
    """
    for start in (1, 2):
        with streamlog.open(tmp_path, sync="off") as cluster:
            cluster.sql(script if start == 1 else script.replace("WHERE x", "where\n x"))
            cluster.sql("PAUSE paused") if start == 1 else None
            states = [
                sorted(set(row) & {"running", "paused"})[0] for row in map(tuple, cluster.sql("SHOW QUERIES"))
            ]
            assert sorted(states) == ["paused", "running", "running", "running"]
            order(cluster)
            assert rows(cluster, "SELECT COUNT(*) FROM big") == [(3 * start,)] and not caplog.messages


WINDOWED = "SELECT city, {} FROM orders WINDOW TUMBLING (SIZE 1 HOUR, GRACE PERIOD {} MINUTES) GROUP BY city"


def test_renamed_and_reordered_columns_keep_their_values_without_a_warning(cluster, caplog):
    started(cluster, WINDOWED.format("SUM(x) s, COUNT(*) n", 1))
    for name in ("total", "s"):
        replace(cluster, WINDOWED.format(f"COUNT(*) n, SUM(x) {name}", 2))
        assert rows(cluster, f"SELECT city, {name}, n FROM r") == [("a", 6, 2), ("b", 2, 1)]
    assert not caplog.messages


@pytest.mark.parametrize("options", ["on_change='rebuild'", "on_change='rebuild', allow_loss=true"])
def test_an_edit_that_changes_no_row_is_not_rebuilt_from_incomplete_input(cluster, options):
    started(cluster, WINDOWED.format("SUM(x) s", 1), options)
    for partition in cluster.topic("orders"):
        partition.delete_records(partition.high_watermark)
    started(cluster, WINDOWED.format("SUM(x) s", 2), options)
    assert rows(cluster, "SELECT city, s FROM r") == [("a", 12), ("b", 4)]


@pytest.mark.parametrize("options", ["", "semantics='standard'"])
def test_an_edited_function_applies_to_the_past_after_a_rebuild(cluster, options):
    for function in (lambda x: x * 10, lambda cents: cents * 10, lambda x: x * 20):
        cluster.sql.function(function, name="edited_fee", returns="INT")
        started(cluster, BY_CITY.format("SUM(edited_fee(x)) s", ""), options)
    cluster.sql("REBUILD r")
    assert rows(cluster, "SELECT * FROM r") == [("a", 360), ("b", 120)]


def test_if_not_exists_warns_of_a_different_query(cluster, caplog):
    for condition, warnings in (("x > 1", 0), ("X>1", 0), ("x > 2", 1)):
        cluster.sql(f"CREATE STREAM IF NOT EXISTS big AS SELECT * FROM orders WHERE {condition}")
        assert caplog.text.count("[query-differs]") == warnings
