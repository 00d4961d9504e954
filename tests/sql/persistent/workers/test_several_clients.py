"""Persistent queries on a cluster with several clients: other handles, Kafka clients and readers."""

import signal
import subprocess
import sys
import threading
from contextlib import ExitStack, suppress

import pytest

from streamlog.errors import GroupAuthorizationError, SqlError, StreamProcessingError
from streamlog.sql.functions.registry import FUNCTIONS
from streamlog.sql.persistent.workers import catch_up, worker
from streamlog.sql.persistent.workers.query_group import QueryGroup
from tests.sql.persistent.workers.clients import open_clients, rows, states
from tests.support.waiting import until

COUNT = "TABLE per_page AS SELECT page, COUNT(*) AS n FROM clicks GROUP BY page"
SLOW = "STREAM slow AS SELECT id, ms FROM clicks WHERE ms > "
SECONDS = 60


@pytest.fixture(params=["directory", "guests", "kafka"])
def clients(request, tmp_path):
    with ExitStack() as stack:
        yield open_clients(stack, tmp_path, request.param)


@pytest.fixture
def local(tmp_path):
    with ExitStack() as stack:
        yield open_clients(stack, tmp_path, "directory")


def click(cluster, *pages, ms=5):
    """Write in a transaction, whose marker stays after the query's committed offset."""
    with cluster.producer(transactional_id="clicks") as producer, producer.transaction():
        for number, page in enumerate(pages):
            value = b'{"page": "%s", "ms": %d}' % (page.encode(), ms)
            producer.send("clicks", value, key=b"u%d" % number, partition=number % 2)


def test_select_waits_for_the_client_that_runs_the_query(clients):
    clients.service.sql(f"CREATE {COUNT}")
    members = clients.owner.consumer_group("per_page").members
    for count, client in enumerate((clients.other, clients.reader, clients.owner), 1):
        click(clients.owner, "/", "/cart", "/")
        assert rows(client, "SELECT * FROM per_page") == [("/", 2 * count), ("/cart", count)]
        assert states(client) == ["running"]
        assert len(members()) == 1


def test_aborted_records_are_not_waited_for(local):
    local.service.sql(f"CREATE {COUNT}")
    click(local.owner, "/")
    with (
        local.owner.producer(transactional_id="aborted") as producer,
        suppress(LookupError),
        producer.transaction(),
    ):
        producer.send("clicks", b'{"page": "/"}', key=b"x").result()
        raise LookupError
    assert rows(local.other, "SELECT * FROM per_page") == [("/", 1)]


def test_pause_replace_and_drop_stop_the_query_in_other_clients(clients):
    owner, other = clients.owner, clients.other
    members = owner.consumer_group("slow").members
    clients.service.sql(f"CREATE {SLOW} 1")
    other.sql.close()  # It still executes statements, but runs no queries itself.
    other.sql("PAUSE slow")
    assert members() == []
    assert states(clients.service) == states(clients.reader) == ["paused"]

    for limit in (2, 10):  # The first statement replaces a paused query, and the second a running one.
        other.sql(f"CREATE OR REPLACE {SLOW} {limit}")
        until(lambda: states(clients.reader) == ["running"], seconds=SECONDS)
    click(owner, "/", ms=5)
    click(owner, "/", ms=50)
    assert rows(clients.reader, "SELECT ms FROM slow") == [(50,)]

    other.sql("DROP STREAM slow DELETE TOPIC")
    assert members() == [] and "slow" not in owner.topics
    assert states(clients.service) == []


def test_resumed_query_continues_in_its_client(local):
    local.service.sql(f"CREATE {COUNT}")
    local.other.sql.close()
    local.other.sql("PAUSE ALL")
    click(local.owner, "/")
    local.other.sql("RESUME ALL")
    until(lambda: states(local.reader) == ["running"], seconds=SECONDS)
    assert rows(local.reader, "SELECT * FROM per_page") == [("/", 1)]


def test_run_starts_queries_that_other_clients_create(local):
    local.other.sql(f"CREATE {SLOW} 1")
    local.other.sql.close()
    thread = threading.Thread(target=local.service.sql.run)
    thread.start()
    try:
        until(lambda: states(local.reader) == ["running"], seconds=SECONDS)
        local.other.sql(f"CREATE {COUNT}")  # This handle no longer runs anything.
        until(lambda: states(local.reader) == ["running", "running"], seconds=SECONDS)
    finally:
        local.service.sql.stop()
        thread.join()
    assert states(local.reader) == ["waiting", "waiting"]


def test_worker_of_an_old_revision_processes_nothing(local):
    local.service.sql(f"CREATE {SLOW} 1; PAUSE slow")
    context = local.service.sql._context
    entry = context.catalogue.find("slow")
    entry.is_paused = False
    local.service.sql._context.workers.stop()
    context.catalogue.put("slow", entry)
    worker = context.workers._new_worker("SLOW")
    local.other.sql("PAUSE slow")  # The worker has not joined yet, so there is nothing to wait for.
    click(local.owner, "/")
    worker.run_to_end(lambda: False)
    assert rows(local.other, "SELECT * FROM slow") == []


def test_two_handles_can_start_a_query_at_the_same_time(local, monkeypatch):
    local.owner.sql(f"CREATE {COUNT}")
    local.owner.sql.close()
    workers = local.service.sql._context.workers
    build_worker = workers._build_worker

    def overtaken(entry, revision):
        local.other.sql._context.workers.start([entry])
        return build_worker(entry, revision)

    monkeypatch.setattr(workers, "_build_worker", overtaken)
    click(local.owner, "/")
    assert rows(local.service, "SELECT * FROM per_page") == [("/", 1)]


def test_final_results_are_released_for_other_clients(local):
    local.service.sql("""
        CREATE TABLE closed AS SELECT id, COUNT(*) AS n FROM clicks
        WINDOW TUMBLING (SIZE 1 SECOND, GRACE PERIOD 0 SECONDS) GROUP BY id EMIT FINAL
    """)
    local.other.sql("INSERT INTO clicks (id, rowtime) VALUES ('ann', 100), ('ann', 200), ('ann', 5000)")
    assert rows(local.other, "SELECT id, n FROM closed") == [("ann", 2)]


def test_every_select_warns_while_the_release_is_unconfirmed(local, monkeypatch):
    monkeypatch.setattr(catch_up, "RELEASE_MS_MAX", 0)
    monkeypatch.setattr(worker.QueryWorker, "check_requests", lambda self: None)
    local.service.sql("""
        CREATE TABLE closed AS SELECT id, COUNT(*) FROM clicks WINDOW TUMBLING (SIZE 1 SECOND) GROUP BY id EMIT FINAL;
        INSERT INTO clicks (id, rowtime) VALUES ('ann', 100);
        SELECT * FROM closed
    """)
    for _ in range(2):
        (warning,) = local.other.sql("SELECT * FROM closed").warnings
        assert "query closed has not confirmed" in warning.message


def test_functions_are_needed_only_where_the_query_runs(local, monkeypatch):
    local.service.sql.function(str.upper, name="only_here", returns="STRING")
    local.service.sql(
        "CREATE TABLE loud AS SELECT ONLY_HERE(page) AS p, COUNT(*) AS n FROM clicks GROUP BY p"
    )
    click(local.owner, "/a")
    local.service.sql.run(stop_at_end=True)
    monkeypatch.delitem(FUNCTIONS, "ONLY_HERE")
    assert rows(local.other, "SELECT * FROM loud") == [("/A", 1)]


def test_failure_is_visible_to_every_client(local):
    local.service.sql.function(lambda ms: 1 // 0, name="always_fails")
    local.service.sql("CREATE STREAM checked AS SELECT ALWAYS_FAILS(ms) AS x FROM clicks")
    click(local.owner, "/")
    until(lambda: states(local.reader) == ["failed"], seconds=SECONDS)
    assert "ZeroDivisionError" in local.other.sql("SHOW QUERIES EXTENDED")[0].error
    (warning,) = local.reader.sql("SELECT * FROM checked").warnings
    assert "query checked has failed" in warning.message
    with pytest.raises(StreamProcessingError, match="ZeroDivisionError"):
        local.other.sql("SELECT * FROM checked")


def test_reader_warns_only_if_a_stopped_query_has_a_backlog(local):
    local.service.sql(f"CREATE {COUNT}")
    click(local.owner, "/")
    local.service.sql.run(stop_at_end=True)
    local.service.close()
    assert states(local.reader) == ["waiting"]
    assert local.reader.sql("SELECT * FROM per_page").warnings == ()
    click(local.owner, "/")
    result = local.reader.sql("SELECT n FROM per_page")
    assert list(result) == [(1,)]
    assert "query per_page is not running" in str(result.warnings[0])


def test_consumer_with_the_name_of_the_query_is_not_waited_for(local):
    local.service.sql(f"CREATE {SLOW} 1")
    local.service.close()
    with local.owner.consumer_group("slow", ["slow"]).consumer() as consumer:
        until(lambda: consumer.poll(0.0) or consumer.assignment)
        assert states(local.reader) == ["waiting"]
        local.other.sql("PAUSE slow")


def test_statement_starts_over_if_another_client_changes_its_entry(local, monkeypatch):
    log = local.service.sql._context.catalogue.log
    write = log.write

    def overtaken(*arguments):
        monkeypatch.undo()
        local.other.sql("CREATE STREAM orders (cents INT)")
        return write(*arguments)

    monkeypatch.setattr(log, "write", overtaken)
    with pytest.raises(SqlError, match="already"):
        local.service.sql("CREATE STREAM orders (city STRING)")
    for client in (local.service, local.other, local.reader):
        assert client.sql("DESCRIBE orders")[0].column == "cents"
    assert b"cents" in local.owner.topic("_sql")[0].read()[-1].value, "compaction keeps the effective entry"


def test_show_queries_warns_if_the_group_may_not_be_described(local, monkeypatch):
    def denied(group):
        raise GroupAuthorizationError("not allowed")

    local.service.sql(f"CREATE {SLOW} 1")
    monkeypatch.setattr(QueryGroup, "runners", denied)
    assert "may be running elsewhere" in local.other.sql("SHOW QUERIES").warnings[0].message


SERVICE = """
import sys, streamlog
with streamlog.connect(sys.argv[1]) as cluster:
    cluster.sql.run()
"""


@pytest.mark.long
def test_select_takes_over_from_a_killed_process(tmp_path):
    with ExitStack() as stack:
        clients = open_clients(stack, tmp_path, True)
        clients.service.sql(f"CREATE {COUNT}")
        clients.service.close()
        url = f"kafka://{stack.enter_context(clients.owner.listen()).bootstrap_servers}"
        service = stack.enter_context(subprocess.Popen([sys.executable, "-c", SERVICE, url]))
        stack.callback(service.kill)
        until(lambda: states(clients.reader) == ["running"], seconds=SECONDS)
        click(clients.owner, *["/"] * 10)
        assert rows(clients.other, "SELECT * FROM per_page") == [("/", 10)]
        click(clients.owner, *["/"] * 20_000)
        service.send_signal(signal.SIGKILL)
        assert rows(clients.other, "SELECT * FROM per_page") == [("/", 20_010)]
