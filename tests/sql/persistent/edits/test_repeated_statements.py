"""An edited table equals its SELECT, and a statement that would repeat or lose rows fails before it does."""

import re

import pytest

import streamlog
from streamlog import pitfalls
from streamlog.config.cluster_config import FROM_KAFKA_CLIENT
from streamlog.errors import SqlError, StreamlogError
from tests.streams.scenes import expire, latest, warned

COLUMNS = "(id STRING KEY, city STRING, n INT) WITH (partitions=2{})"
ROWS = "VALUES ('a', 'x', 1), ('b', 'y', 20), ('d', 'x', 300), ('e', 'y', 4000)"
COUNTS = "SELECT city, COUNT(*) AS c FROM orders GROUP BY city"
COPY = "SELECT id, city, n FROM orders"
EDITS = {
    "aggregate added": (COUNTS, COUNTS.replace(" FROM", ", SUM(n) AS s FROM")),
    "aggregate edited": (COUNTS, COUNTS.replace("COUNT(*)", "COUNT(DISTINCT n % 10) + 5")),
    "where": (COUNTS, COUNTS.replace("GROUP", "WHERE n > 10 GROUP")),
    "having": (COUNTS, f"{COUNTS} HAVING MAX(n) > 300"),
    "by key": (
        "SELECT id, SUM(n) AS s FROM orders GROUP BY id",
        "SELECT id, SUM(-n) AS s FROM orders GROUP BY id",
    ),
    "filter of a table": ("SELECT id, n FROM rows", "SELECT id, n FROM rows WHERE n > 10"),
    "column of a table": ("SELECT id, n FROM rows", "SELECT id, n, city FROM rows"),
}


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", sync="off") as cluster:
        yield cluster


def start(cluster, options=""):
    columns = COLUMNS.format(f", kafka_topic='orders'{options}")
    cluster.sql(f"CREATE STREAM orders {columns}; INSERT INTO orders {ROWS}")
    columns = COLUMNS.format(f", kafka_topic='rows'{options}")
    cluster.sql(f"CREATE TABLE rows {columns.replace('KEY', 'PRIMARY KEY')}; INSERT INTO rows {ROWS}")
    return cluster.sql


def rows(sql, query):
    return sorted(map(tuple, sql(query)))


def error(sql, statement):
    with pytest.raises(StreamlogError) as caught:
        sql(statement)
    return str(caught.value)


@pytest.mark.parametrize("edit", EDITS)
def test_a_replaced_table_equals_its_select(cluster, edit):
    sql, (old, new) = start(cluster), EDITS[edit]
    sql(f"CREATE TABLE result AS {old}; SELECT * FROM result")
    assert sql(f"CREATE OR REPLACE TABLE result AS {new}").message.startswith("rebuilt")
    assert sql(f"CREATE OR REPLACE TABLE result AS {new}").message.startswith("replaced")
    sql("INSERT INTO orders VALUES ('a', 'x', 50)")
    assert rows(sql, "SELECT * FROM result") == rows(sql, new)
    assert len(latest(cluster, "result")) == len(rows(sql, new)) and not warned()


@pytest.mark.parametrize("remedy", ["accept", "rebuild"])
@pytest.mark.parametrize("cause", ["deleted", "user-defined", "volatile"])
def test_a_table_that_cannot_be_rebuilt_by_default_needs_a_decision(cluster, cause, remedy):
    sql, calls = start(cluster), []
    sql.function(lambda n: calls.append(n) or n, name="NOTED", returns="INT")
    total = {
        "deleted": "SUM(n)",
        "user-defined": "SUM(NOTED(n))",
        "volatile": "SUM(n) + 0 * UNIX_TIMESTAMP()",
    }
    new = COUNTS.replace(" FROM", f", {total[cause]} AS s FROM")
    sql(f"CREATE TABLE result AS {COUNTS}; SELECT * FROM result")
    if cause == "deleted":
        expire(cluster, "orders")
    message = error(sql, f"CREATE OR REPLACE TABLE result AS {new}")
    assert not calls and rows(sql, "SELECT * FROM result") == [("x", 2), ("y", 2)]
    options = re.search(rf"WITH \(on_change='{remedy}'.*?\)", message)[0]
    sql(f"CREATE OR REPLACE TABLE result {options} AS {new}; INSERT INTO orders VALUES ('a', 'x', 50)")
    expected = (3, 50) if remedy == "accept" else (1, 50) if cause == "deleted" else (3, 351)
    assert rows(sql, "SELECT c, s FROM result WHERE city = 'x'") == [expected]


@pytest.mark.parametrize("edit", ["aggregate added", "where"])
def test_the_dialect_of_ksqldb_keeps_the_rows(cluster, edit):
    sql, (old, new) = start(cluster, ", value_format='JSON'"), EDITS[edit]
    sql(f"CREATE TABLE result AS {old}; CREATE OR REPLACE TABLE result AS {new}")
    sql("INSERT INTO orders VALUES ('a', 'x', 50)")
    assert rows(sql, "SELECT city, c FROM result") == [("x", 3), ("y", 2)]
    sql(re.search(r"REBUILD \w+", warned()["ksqldb-dialect"])[0])
    assert rows(sql, "SELECT * FROM result") == rows(sql, new)


@pytest.mark.parametrize("history", ["deleted", "script repeated"])
@pytest.mark.parametrize("edit", ["aggregate added", "having", "by key"])
def test_the_deleted_topic_of_a_table_is_filled_from_its_state(cluster, edit, history):
    sql, create = start(cluster), f"CREATE OR REPLACE TABLE result AS {EDITS[edit][1]}"
    sql(f"{create}; SELECT * FROM result; PAUSE result")
    before = latest(cluster, "result")
    expire(cluster, "orders"), cluster.delete_topic("result")
    sql(f"{'RESUME result' if history == 'deleted' else create}; SELECT * FROM result")
    assert latest(cluster, "result") == before != {}


@pytest.mark.parametrize(("remedy", "count"), [("REBUILD", 4), ("ACCEPT", 0)])
def test_a_query_without_state_asks_before_it_fills_a_deleted_topic(cluster, remedy, count):
    sql = start(cluster)
    sql("CREATE TABLE result AS SELECT id, n FROM rows; SELECT * FROM result; PAUSE result")
    cluster.delete_topic("result")
    sql(re.search(rf"{remedy} \w+", error(sql, "RESUME result; SELECT * FROM result"))[0])
    assert len(rows(sql, "SELECT * FROM result")) == count


TARGET = f"CREATE STREAM IF NOT EXISTS copy {COLUMNS.format('')}"
HALVES = [f"INSERT INTO copy {COPY} WHERE n {operator} 100" for operator in ("<", ">=")]


@pytest.mark.parametrize("second", HALVES)
def test_an_insert_from_an_earlier_script_is_not_repeated(cluster, second):
    sql = start(cluster)
    sql(f"{TARGET}; {HALVES[0]}")
    message = error(sql, f"{TARGET}; {second}")
    if second == HALVES[0]:
        sql(second.replace("INSERT INTO", re.search("INSERT INTO IF NOT EXISTS", message)[0]))
    else:
        error(sql, second.replace("INTO", "INTO IF NOT EXISTS"))
        sql(second.replace("copy", "copy " + re.search(r"WITH \(query_id.*?\)", message)[0]))
    assert rows(sql, "SELECT id FROM copy") == [(id,) for id in ("ab" if second == HALVES[0] else "abde")]


@pytest.mark.parametrize("variables", ["", "DEFINE least = '100'; "])
def test_one_script_may_have_several_inserts_from_the_same_source(cluster, variables):
    sql, script = start(cluster), f"{TARGET}; {'; '.join(HALVES)}"
    script = variables + script.replace("100", "${least}" if variables else "100")
    sql(script), error(sql, script), sql(script.replace("INTO", "INTO IF NOT EXISTS"))
    assert rows(sql, "SELECT * FROM copy") == rows(sql, COPY)


QUERIES = {
    "table": (
        "",
        "CREATE TABLE copy {} AS SELECT id, SUM(n) AS n FROM orders GROUP BY id",
        "DROP TABLE copy",
    ),
    "stream": ("", f"CREATE STREAM copy {{}} AS {COPY}", "DROP STREAM copy"),
    "insert": (f"{TARGET}; ", f"INSERT INTO copy {{}} {COPY}", "TERMINATE ALL"),
}


@pytest.mark.parametrize("remedy", ["delete", "accept", "dialect"])
@pytest.mark.parametrize("kind", QUERIES)
def test_a_new_query_does_not_add_to_the_rows_of_a_dropped_one(cluster, kind, remedy):
    sql, (setup, create, drop) = (
        start(cluster, ", value_format='JSON'" * (remedy == "dialect")),
        QUERIES[kind],
    )
    sql(f"{setup}{create.format('')}; SELECT * FROM copy; {drop}")
    if remedy == "dialect":
        sql(create.format(""))
        assert "ksqldb-dialect" in warned()
    elif remedy == "accept":
        sql(create.format(re.search(r"WITH \(on_change.*?\)", error(sql, create.format("")))[0]))
    else:
        sql(re.search("DROP .* DELETE TOPIC", error(sql, create.format("")))[0])
        sql(setup + create.format(""))
    assert len(rows(sql, "SELECT id FROM copy")) == (4 if kind == "table" or remedy == "delete" else 8)


@pytest.mark.parametrize(
    "statement", [f"CREATE STREAM mine AS {COPY}", f"INSERT INTO copy WITH (query_id='mine') {COPY}"]
)
def test_a_new_query_does_not_resume_a_consumer_group(cluster, statement):
    sql, group = start(cluster), cluster.consumer_group("mine", ["orders"])
    sql(TARGET), group.reset_offsets("latest")
    assert "choose another name, or delete that group" in error(sql, statement)
    group.delete(), sql(statement)
    assert rows(sql, f"SELECT * FROM {'copy' if 'INSERT' in statement else 'mine'}") == rows(sql, COPY)


@pytest.mark.parametrize(("option", "retention"), [("", "-1"), (", retention_ms=60000", "60000")])
def test_a_new_stream_keeps_its_records_unless_it_has_a_retention(cluster, option, retention):
    cluster.sql(f"CREATE STREAM orders {COLUMNS.format(option)}")
    cluster.sql(f"CREATE STREAM copy WITH (partitions=2{option}) AS {COPY}")
    assert {cluster.topic(name).config_overrides["retention.ms"] for name in ("orders", "copy")} == {
        retention
    }


@pytest.mark.parametrize("remedy", ["alter_config", "WITH"])
def test_a_table_over_a_topic_that_expires_by_default_is_rejected(cluster, remedy):
    cluster.create_topic("people", 2, config={FROM_KAFKA_CLIENT: "true"})
    create = "CREATE TABLE people (id STRING PRIMARY KEY, n INT) "
    with pytest.raises(SqlError, match="deletes rows after the default of 7d") as caught:
        cluster.sql(create)
    if remedy == "WITH":
        create += re.search(r"WITH \(.*?\)", str(caught.value))[0]
    else:
        eval(re.search(r"cluster\.topic.*?'compact'\)", str(caught.value))[0])
    assert cluster.sql(create).message.startswith("created") and not pitfalls.take()
