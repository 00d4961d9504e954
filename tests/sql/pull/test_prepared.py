"""Plans are reused only while they give the results of new ones."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest

import streamlog
from streamlog import Cancellation
from streamlog.errors import ClosedError, QueryCancelledError, SqlError
from streamlog.sql.columns import table_copy
from streamlog.sql.pull.sources import Statement
from streamlog.sql.pull.templates import template_of
from streamlog.sql.session import Sql
from tests.support.backend_kinds import KINDS, cluster_of_kind

WARM_UP = 5
"""The number of executions after which a query has its final plan."""


@dataclass
class Ticket:
    number: int
    owner: str
    is_open: bool = True


def tickets(cluster):
    table = cluster.declare_topic("t", key=int, value=Ticket, table=True, partitions=2)
    with cluster.producer() as producer:
        producer.send_many(table, [(number, Ticket(number, f"o{number % 3}")) for number in range(6)])
    return table


@pytest.fixture
def cluster(streamlog_cluster, monkeypatch):
    monkeypatch.setattr(table_copy, "FEW_FRACTION", 1)
    tickets(streamlog_cluster)
    return streamlog_cluster


def outcome(sql, text, *parameters):
    try:
        rows = sql(text, *parameters)
    except SqlError as error:
        return str(error)
    return rows.types, list(map(tuple, rows)), rows.warnings


def warm_up(cluster, text, *parameters):
    for _ in range(WARM_UP):
        cluster.sql(text, *parameters)


def forbid(monkeypatch, name):
    monkeypatch.setattr(Statement, name, lambda *_: pytest.fail(f"{name} was called"))


@pytest.mark.parametrize(
    ("text", "template", "values"),
    [
        ("SELECT a FROM t WHERE b = 'it''s';", "SELECT a FROM t WHERE b = ?;", ("it's",)),
        ("select 1 from t where (b>=07 or c<>'') limit 2", "select 1 from t where (b>=? or c<>?) limit 2", (7, "")),
        ("SELECT a = 1 FROM t WHERE b = 2 ORDER BY c = 4", "SELECT a = 1 FROM t WHERE b = ? ORDER BY c = 4", (2,)),
        ("SELECT a FROM t WHERE b = 2 /* AND c = 3 */", "SELECT a FROM t WHERE b = ? /* AND c = 3 */", (2,)),
        ("SELECT a FROM t WHERE b = '2026-01-05' AND c = 1", "SELECT a FROM t WHERE b = '2026-01-05' AND c = ?", (1,)),
    ],
)  # fmt: skip
def test_template(text, template, values):
    assert template_of(text) == (template, values)


@pytest.mark.parametrize(
    "rest",
    [
        *("b = 1.5", "b = 1e3", "b = 1234567890", "b = -1", "b = 1 + c", "b = DATE '2026-01-05'", 'b = "c"'),
        *("b = 1 AND c = ?", "b = 1 AND c EMIT CHANGES", "b = 1; DROP TABLE t", "b = '${name}'", "b = 'x"),
    ],
)
def test_text_without_a_template(rest):
    assert template_of(f"SELECT a FROM t WHERE {rest}") is None


@pytest.mark.parametrize("kind", KINDS)
def test_queries_with_other_literals_share_a_plan(kind, tmp_path, monkeypatch):
    with cluster_of_kind(kind, tmp_path) as cluster:
        table = tickets(cluster)
        for number in range(WARM_UP + 2):
            if number == WARM_UP:
                forbid(monkeypatch, "validated")
            table.write(Ticket(number + 10, f"p{number}"), key=0)
            text = f"SELECT MAX(number) FROM t WHERE owner = 'p{number}' AND number > {number}"
            assert list(cluster.sql(text)) == [(number + 10,)]


@pytest.mark.parametrize("condition", ["key = 1", "owner = 'o1'"])
def test_direct_lookup_needs_no_executor(cluster, monkeypatch, condition):
    text = f"SELECT number FROM t WHERE {condition} ORDER BY number DESC LIMIT 1"
    warm_up(cluster, text)
    forbid(monkeypatch, "answer")
    cluster.declare_topic("t", key=int, value=Ticket, table=True).write(Ticket(9, "o1"), key=1)
    assert list(cluster.sql(text, cancellation=Cancellation())) == [(9,)]


def test_errors_quote_the_original_text(cluster):
    for number in range(WARM_UP):
        cluster.sql(f"SELECT 1 FROM t WHERE number = {number}")
    text = "SELECT 1 FROM t WHERE number = 'seven'"
    assert "number = 'seven'" in outcome(cluster.sql, text) == outcome(Sql(cluster), text)


@pytest.mark.parametrize(
    ("text", "first", "second"),
    [
        ("SELECT ? + number FROM t WHERE owner = 'o1'", 1, 2**40),
        ("SELECT ?[1] FROM t WHERE owner = 'o1'", [1], ["a"]),
        ("SELECT number FROM t WHERE is_open = ?", 1, 2),
        ("SELECT number FROM t WHERE owner > ?", "a", "01/25/2026"),
        ("SELECT number FROM t WHERE owner = 'o1' LIMIT ?", 1, 2),
        ("SELECT number FROM t WHERE rowoffset >= ? AND rowtime >= 0", 3, 1),
    ],
)
def test_plan_is_not_used_for_a_parameter_that_needs_another(cluster, text, first, second):
    warm_up(cluster, text, first)
    assert outcome(cluster.sql, text, second) == outcome(Sql(cluster), text, second)


def test_each_statement_of_a_script_has_its_own_plan(cluster):
    text = (
        "INSERT INTO seen VALUES (1); SELECT number FROM t WHERE key = 2; SELECT owner FROM t WHERE key = ?"
    )
    cluster.sql("CREATE STREAM seen (n INT) WITH (partitions=2)")
    assert [list(cluster.sql(text, 1)) for _ in range(WARM_UP)] == [[("o1",)]] * WARM_UP
    assert len(cluster.sql("SELECT * FROM seen")) == WARM_UP


def test_plan_follows_the_cleanup_policy(cluster):
    topic = cluster.create_topic("plain", partitions=2, config={"cleanup.policy": "compact"})
    for value in b"1", b"2":
        topic.write(value, b"a")
    text = "SELECT value FROM plain WHERE key = ?"
    warm_up(cluster, text, "a")
    assert list(cluster.sql(text, "a")) == [("2",)]
    topic.alter_config(cleanup_policy="delete")
    assert list(cluster.sql(text, "a")) == [("1",), ("2",)]


def test_view_with_a_warning_keeps_its_plan_and_the_warning(cluster, monkeypatch):
    cluster.sql("CREATE STREAM s (k STRING, n INT) WITH (partitions=2); INSERT INTO s VALUES ('a', 1)")
    cluster.sql("CREATE TABLE v AS SELECT k, SUM(n) AS n FROM s GROUP BY k; SELECT * FROM v; PAUSE v")
    cluster.sql("INSERT INTO s VALUES ('a', 2)")
    warm_up(cluster, text := "SELECT n FROM v WHERE k = ?", "a")
    forbid(monkeypatch, "validated")
    rows = cluster.sql(text, "a")
    assert list(rows) == [(1,)] and "query v is paused" in str(rows.warnings[0])


def test_handler_of_process_sees_its_earlier_outputs(cluster):
    table = cluster.declare_topic("t", key=int, value=Ticket, table=True)
    requests = cluster.declare_topic("requests", key=int, value=int, partitions=2)
    with cluster.producer() as producer:
        producer.send_many(requests, [(0, 1)] * 3)
    warm_up(cluster, text := "SELECT number FROM t WHERE key = ?", 0)

    def increment(record):
        return Ticket(cluster.sql(text, 0)[0].number + 1, "o0")

    cluster.process(cluster.consumer_group("g", [requests]), increment, to=table, stop_at_end=True)
    assert table.get(0).number == 3


@pytest.mark.parametrize("text", ["SELECT number FROM t WHERE key = ?", "SELECT key FROM t WHERE number = ?"])
def test_threads_get_their_own_rows(cluster, text):
    with ThreadPoolExecutor(4) as pool:
        keys = list(range(6)) * 50
        assert list(pool.map(lambda key: cluster.sql(text, key)[0][0], keys)) == keys


@pytest.mark.parametrize("brokers", [1, 3])
def test_events_of_a_key_in_several_partitions(brokers):
    with streamlog.open(":memory:", brokers=brokers) as cluster:
        topic = cluster.declare_topic("e", key=str, value=Ticket, partitions=3)
        for number in range(3):
            topic.write(Ticket(number, "o"), "a", partition=number)
        topic.alter_config(event_store=True)
        for _ in range(WARM_UP):
            assert [row.number for row in cluster.sql("SELECT * FROM e WHERE key = ?", "a")] == [0, 1, 2]


def test_direct_lookup_fails_like_any_statement():
    with streamlog.open(":memory:") as cluster:
        tickets(cluster)
        warm_up(cluster, text := "SELECT number FROM t WHERE key = ?", 1)
        sql, cancellation = cluster.sql, Cancellation()
        cancellation.cancel()
        with pytest.raises(QueryCancelledError):
            sql(text, 1, cancellation=cancellation)
    with pytest.raises(ClosedError):
        sql(text, 1)
