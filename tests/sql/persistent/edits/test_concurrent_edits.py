"""An edit of a view takes effect as a whole, for other editors, for SELECT and push queries, and if it is interrupted."""

import re
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack

import pytest

import streamlog
from streamlog.errors import SqlError
from streamlog.sql.persistent.workers import catch_up
from streamlog.sql.pull.pull_query import PullQuery
from tests.sql.persistent.edits.interruptions import during, interrupt
from tests.sql.persistent.workers.clients import open_clients, rows, states
from tests.streams.scenes import expire
from tests.support.waiting import until

OLD = "SELECT page, COUNT(*) AS n FROM clicks GROUP BY page"
NEW = OLD.replace("GROUP", "WHERE ms > 1 GROUP")
RENAMED = OLD.replace("AS n", "AS total")
REPLACE = "CREATE OR REPLACE TABLE v AS "
CLICKS = "INSERT INTO clicks VALUES ('a', 'x', 1), ('b', 'x', 2), ('d', 'y', 1), ('e', 'y', 2), ('f', 'z', 1)"


def start(cluster):
    cluster.sql(f"{CLICKS}; {REPLACE}{OLD}; SELECT * FROM v")


@pytest.fixture
def clients(request, tmp_path):
    with ExitStack() as stack:
        clients = open_clients(stack, tmp_path, getattr(request, "param", "guests"))
        start(clients.service)
        yield clients


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.sql("CREATE STREAM clicks (id STRING KEY, page STRING, ms INT) WITH (partitions=2)")
        start(cluster)
        yield cluster


@pytest.mark.parametrize(
    ("clients", "step", "second", "query"),
    [
        ("guests", "replay", REPLACE + NEW, NEW),
        ("guests", "rows", REPLACE + OLD, OLD),
        ("directory", "swap", "REBUILD v", NEW),
        ("directory", "replay", "RESUME ALL", NEW),
        ("directory", "replay", f"DROP TABLE v DELETE TOPIC; {REPLACE}{OLD}", OLD),
        pytest.param("kafka", "replay", REPLACE + NEW, NEW, marks=pytest.mark.long),
    ],
    indirect=["clients"],
)
def test_statement_waits_for_the_edit_of_another_client(clients, step, second, query):
    lock, results = clients.owner.consumer_group("v-__edit-lock"), []

    def compete():
        results.append(pool.submit(clients.other.sql, second))
        until(lambda: results[0].done() or len(lock.members()) == 2, seconds=60)

    with ThreadPoolExecutor() as pool, during(step, compete):
        assert clients.service.sql(REPLACE + NEW).message.startswith("rebuilt")
        assert results[0].result().message.startswith("replaced") == (second == REPLACE + NEW)
    clients.owner.sql(CLICKS)
    assert rows(clients.other, "SELECT * FROM v") == rows(clients.other, query)
    assert states(clients.reader) == ["running"] and clients.owner.groups == ["v"]


@pytest.mark.parametrize("client", ["service", "other", "reader"])
def test_select_waits_while_the_rows_are_replaced(clients, client, monkeypatch):
    polling, waits, results = catch_up.polling, [], []
    monkeypatch.setattr(catch_up, "polling", lambda cluster: waits.append(1) or polling(cluster))

    def select():
        waits.clear(), results.append(pool.submit(rows, getattr(clients, client), "SELECT * FROM v"))
        until(lambda: results[0].done() or waits, seconds=60)

    with ThreadPoolExecutor() as pool, during("rows", select):
        clients.service.sql(REPLACE + NEW)
        assert results[0].result() == rows(clients.owner, NEW)


def test_select_has_the_old_rows_until_they_are_replaced(clients):
    results = []
    with during("replay", lambda: results.append(clients.other.sql("SELECT * FROM v"))):
        clients.service.sql(REPLACE + NEW)
    assert sorted(map(tuple, results[0])) == rows(clients.other, OLD) and not results[0].warnings


@pytest.mark.parametrize("client", ["other", "reader"])
def test_select_warns_of_the_input_that_waits_for_an_edit(clients, client):
    results = []

    def select():
        clients.owner.sql(CLICKS)
        results.append(getattr(clients, client).sql("SELECT * FROM v"))

    with during("replay", select):
        clients.service.sql(REPLACE + NEW)
    assert str(*results[0].warnings) == "the result may be out of date: query v is being edited"


def test_select_that_an_edit_overtakes_starts_over(clients, monkeypatch):
    answer = PullQuery.answer

    def overtaken(question):
        monkeypatch.undo()
        with ThreadPoolExecutor() as pool:
            pool.submit(clients.service.sql, REPLACE + RENAMED).result()
        return answer(question)

    monkeypatch.setattr(PullQuery, "answer", overtaken)
    assert rows(clients.reader, "SELECT * FROM v") == rows(clients.owner, RENAMED)


@pytest.mark.parametrize("remedy", ["repeat", "roll back", "REBUILD"])
@pytest.mark.parametrize("step", ["rows", "swap", "end", "rename"])
def test_interrupted_edit_fails_until_it_is_finished(cluster, step, remedy):
    new = RENAMED if step == "rename" else NEW
    cluster.sql("CREATE TABLE pages AS SELECT page FROM v; SELECT * FROM pages")
    interrupt(cluster, step, REPLACE + new)
    for statement in ("SELECT * FROM v", "SELECT * FROM pages", "RESUME v", "ACCEPT v"):
        with pytest.raises(SqlError, match="was interrupted") as caught:
            cluster.sql(statement)
    query = new if remedy == "repeat" else OLD
    cluster.sql(re.search(r"REBUILD \w+", str(caught.value))[0] if remedy == "REBUILD" else REPLACE + query)
    cluster.sql("INSERT INTO clicks VALUES ('a', 'x', 5)")
    assert rows(cluster, "SELECT * FROM v") == rows(cluster, query)
    assert rows(cluster, "SELECT * FROM pages") == [row[:1] for row in rows(cluster, query)]


def test_edit_that_is_interrupted_before_it_writes_changes_nothing(cluster):
    interrupt(cluster, "replay", REPLACE + NEW)
    cluster.sql(CLICKS)
    assert rows(cluster, "SELECT * FROM v") == rows(cluster, OLD)


def test_interrupted_rename_is_finished_without_the_input(cluster):
    before = rows(cluster, OLD)
    expire(cluster, "clicks"), interrupt(cluster, "rename", REPLACE + RENAMED)
    assert rows(cluster, f"{REPLACE}{RENAMED}; SELECT page, total FROM v") == before


def test_rebuild_waits_for_the_session_of_a_killed_one(cluster):
    member = cluster.consumer_group("v-__rebuild", ["clicks"]).consumer()
    until(lambda: member.poll(0.0) or member.assignment)
    with ThreadPoolExecutor() as pool:
        edit = pool.submit(cluster.sql, REPLACE + NEW)
        assert not wait([edit], 0.5).done
        member.close()
        assert edit.result().message.startswith("rebuilt")


@pytest.mark.parametrize(
    "new", [RENAMED, RENAMED.replace("GROUP", "WHERE ms > 1 GROUP")], ids=["renamed", "rebuilt"]
)
@pytest.mark.parametrize(
    ("push", "is_affected"),
    [("* FROM v", True), ("SUM(n) FROM v", True), ("page FROM v WHERE n > 0", True), ("page FROM v", False)],
)
def test_push_query_fails_if_its_view_loses_a_column(cluster, new, push, is_affected):
    changes = iter(cluster.sql(f"SELECT {push} EMIT CHANGES"))
    next(changes)
    cluster.sql(f"{REPLACE}{new}; INSERT INTO clicks VALUES ('a', 'last', 5)")
    last = (row for row in changes if row[0] in ("last", None, 0))
    if is_affected:
        with pytest.raises(SqlError, match="no longer has the column n"):
            next(last)
    else:
        assert next(last).page == "last"
    changes.close()
