"""The life cycle of persistent queries, including restarts and programs that exit, fork or fail."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

import streamlog
import streamlog.aio
from streamlog.client.cancellation import Cancellation, check_cancelled
from streamlog.errors import InvalidRecordError, StreamProcessingError
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.streams.steps.joins.stream_join import StreamJoin
from tests.support.waiting import until

COUNT = "CREATE TABLE per_page AS SELECT page, COUNT(*) AS n FROM clicks GROUP BY page"
KEEP = {"log.retention.ms": -1}


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", config=KEEP) as cluster:
        cluster.sql("CREATE STREAM clicks (page STRING)")
        yield cluster


def written(cluster, topic="per_page"):
    return [(record.key, record.value) for record in cluster.topic(topic)[0].read()]


def workers():
    return [thread for thread in threading.enumerate() if thread.name.startswith("streamlog-sql")]


def test_query_runs_in_the_background(cluster):
    cluster.sql(COUNT)
    cluster.sql("INSERT INTO clicks VALUES ('/')")
    until(lambda: written(cluster) == [(b"/", b'{"n":1}')])
    assert [row.state for row in cluster.sql("SHOW QUERIES")] == ["running"]


def test_closing_the_cluster_stops_all_threads():
    before = workers()
    with streamlog.open(":memory:", config=KEEP) as cluster:
        cluster.sql("CREATE STREAM clicks (page STRING)")
        for number in range(3):
            cluster.sql(COUNT.replace("per_page", f"t{number}"))
    assert set(workers()) <= set(before)


def test_idle_query_blocks_until_records_arrive(cluster):
    cluster.sql(COUNT)
    cluster.sql.run(stop_at_end=True)
    (worker,) = cluster.sql._context.workers._workers.values()
    steps, step = [], worker.app.program.run.engine.step
    worker.app.program.run.engine.step = lambda timeout: steps.append(timeout) or step(timeout)
    cluster.sql("INSERT INTO clicks VALUES ('/')")
    cluster.sql.run(stop_at_end=True)
    until(lambda: steps)
    assert min(steps) > 30, "it blocks instead of polling"


def test_queries_work_with_a_stopped_clock():
    with streamlog.open(":memory:", runtime=ThreadedRuntime(ManualClock(1_000_000)), config=KEEP) as cluster:
        cluster.sql("CREATE STREAM clicks (page STRING); INSERT INTO clicks VALUES ('/')")
        cluster.sql(COUNT)
        assert [tuple(row) for row in cluster.sql("SELECT * FROM per_page")] == [("/", 1)]


def test_failed_query_is_reported_and_restarted_by_select(cluster, caplog):
    broken = True

    @cluster.sql.function
    def careful(page):
        if broken:
            raise ValueError("not yet")
        return page

    cluster.sql("CREATE STREAM checked AS SELECT CAREFUL(page) AS page FROM clicks")
    cluster.sql("INSERT INTO clicks VALUES ('/')")
    until(lambda: [row.state for row in cluster.sql("SHOW QUERIES")] == ["failed"])
    assert "query checked has failed" in caplog.text
    with pytest.raises(StreamProcessingError, match="not yet"):
        cluster.sql("SELECT * FROM checked")
    broken = False
    assert [tuple(row) for row in cluster.sql("SELECT page FROM checked")] == [("/",)]
    assert [row.state for row in cluster.sql("SHOW QUERIES")] == ["running"], "it resumes"
    broken = True
    cluster.sql("INSERT INTO clicks VALUES ('/')")
    with pytest.raises(StreamProcessingError, match="not yet"):
        cluster.sql.run()


@pytest.mark.parametrize(
    "statement", ["DROP TABLE per_page DELETE TOPIC", "TERMINATE per_page", "PAUSE per_page"]
)
def test_waiting_select_does_not_restart_a_stopped_query(cluster, statement):
    cluster.sql(COUNT)
    cluster.sql.run(stop_at_end=True)
    context = cluster.sql._context
    waiting = context.queries_behind(["per_page"])
    cluster.sql(statement)
    before = cluster.topics
    cluster.sql("INSERT INTO clicks VALUES ('/')")
    context.catch_up_queries(waiting)
    assert cluster.topics == before
    assert "per_page" not in cluster.topics or written(cluster) == []


def test_rejection_by_the_output_topic_is_raised(cluster):
    cluster.create_topic("compacted", config={"cleanup.policy": "compact"})
    cluster.sql("INSERT INTO clicks VALUES ('/')")
    cluster.sql("CREATE STREAM copy WITH (kafka_topic='compacted') AS SELECT page FROM clicks")
    with pytest.raises(InvalidRecordError, match="needs a key"):
        cluster.sql("SELECT * FROM copy")


def test_ctrl_c_interrupts_the_select_that_runs_a_query(tmp_path):
    with streamlog.open(tmp_path, config=KEEP) as cluster:
        cluster.sql("CREATE STREAM clicks (page STRING)")
        cluster.sql("CREATE STREAM checked AS SELECT UCASE(page) AS page FROM clicks")
        cluster.sql.run(stop_at_end=True)
    with streamlog.open(tmp_path) as cluster:
        cluster.sql("INSERT INTO clicks VALUES ('/')")
        build_worker, asked = cluster.sql._context.workers._build_worker, []

        def interrupted(entry, revision):
            worker = build_worker(entry, revision)
            if not asked:
                asked.append(worker.app.stream("clicks").peek(lambda _: signal.raise_signal(signal.SIGINT)))
            return worker

        cluster.sql._context.workers._build_worker = interrupted
        with pytest.raises(KeyboardInterrupt):
            cluster.sql("SELECT * FROM checked")
        assert [row.page for row in cluster.sql("SELECT page FROM checked")] == ["/"], "the next SELECT works"


ENDS_AT_ONCE = """
import streamlog
cluster = streamlog.open({path!r}, config={{"log.retention.ms": -1}})
cluster.sql("CREATE STREAM clicks (page STRING); INSERT INTO clicks VALUES ('/')")
cluster.sql({count!r})
"""
FORKS = """
import os, streamlog
with streamlog.open({path!r}, config={{"log.retention.ms": -1}}) as cluster:
    cluster.sql("CREATE STREAM clicks (page STRING); INSERT INTO clicks VALUES ('/')")
    cluster.sql({count!r})
    child = os.fork()
    if child:
        assert os.waitpid(child, 0)[1] == 0
        print(cluster.sql("SELECT * FROM per_page")[0])
"""


@pytest.mark.parametrize("program", [ENDS_AT_ONCE, FORKS])
def test_results_are_written_once_if_a_program_exits_or_forks(tmp_path, program):
    path = str(tmp_path / "data")
    fork_warning = "ignore:This process:DeprecationWarning"  # Python warns about fork() with threads.
    command = [sys.executable, "-W", fork_warning, "-c", program.format(path=path, count=COUNT)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
    assert done.stdout == ("" if program is ENDS_AT_ONCE else "Row(page='/', n=1)\n")
    with streamlog.open(path) as cluster:
        assert [row.state for row in cluster.sql("SHOW QUERIES")] == ["waiting"]
        cluster.sql.run(stop_at_end=True)
        assert written(cluster) == [(b"/", b'{"n":1}')], "once"


@pytest.mark.parametrize("sign", [signal.SIGINT, signal.SIGTERM])
def test_run_flag_keeps_queries_running_until_a_signal(tmp_path: Path, sign) -> None:
    path = tmp_path / "data"
    with streamlog.open(path, config=KEEP) as cluster:
        cluster.sql("CREATE STREAM clicks (page STRING); INSERT INTO clicks VALUES ('/')")
        cluster.sql(COUNT)
        cluster.sql("PAUSE per_page")
    command = [sys.executable, "-m", "streamlog", "sql", "--dir", str(path), "RESUME per_page", "--run"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env=dict(os.environ)) as owner:
        try:
            # RESUME can write the result before the command starts to run the queries, so wait for its note.
            assert any("running per_page; press Ctrl-C to stop" in line for line in owner.stderr)
            with streamlog.open(path, mode="r") as reader:
                until(lambda: "per_page" in reader.topics and written(reader), seconds=60)
                assert written(reader) == [(b"/", b'{"n":1}')]
            owner.send_signal(sign)
            stderr = owner.communicate(timeout=60)[1]
        finally:
            owner.kill()
    assert "Traceback" not in stderr
    assert owner.returncode == (0 if sign == signal.SIGINT else 143)
    with streamlog.open(path) as cluster:
        assert [row.n for row in cluster.sql("SELECT n FROM per_page")] == [1]


SIGNALED_AT_START = """
import signal, sys
from streamlog.cli import main
from streamlog.sql.persistent.workers.worker import QueryWorker

start = QueryWorker.start
QueryWorker.start = lambda *arguments: (signal.raise_signal(signal.SIGTERM), start(*arguments))
sys.exit(main(["sql", "--dir", sys.argv[1], "SHOW QUERIES", "--run"]))
"""


def test_run_flag_stops_if_the_signal_arrives_while_a_query_starts(tmp_path: Path) -> None:
    with streamlog.open(tmp_path) as cluster:
        cluster.sql("CREATE STREAM clicks (page STRING) WITH (partitions=2)")
        cluster.sql(COUNT)
    command = [sys.executable, "-c", SIGNALED_AT_START, str(tmp_path)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr.splitlines()[-1]) == (143, "streamlog: terminated")


SIGNATURES = """
import streamlog
from streamlog.streams.tasks.store_signatures import meanings_of

with streamlog.open(":memory:") as cluster:
    cluster.sql('''
        CREATE STREAM visits (id STRING KEY, page STRING, ms INT, city STRING, kind STRING);
        CREATE TABLE users (id STRING PRIMARY KEY, name STRING, city STRING, age INT);
        CREATE TABLE a AS SELECT page, COUNT(*) AS n, MAX(ms) AS ms, MIN(city) AS c FROM visits WHERE kind <> 'x'
            GROUP BY page;
        CREATE TABLE b AS SELECT name, AVG(ms) AS ms, MAX(age) AS a FROM visits v JOIN users u ON v.id = u.id
            GROUP BY name;
    ''')
    for name in "ab":
        print(meanings_of(cluster.sql._context.planner.application(cluster.sql._context.catalogue.find(name)).program))
"""


def test_store_signatures_do_not_depend_on_the_hash_seed():
    """The order of a set differs between processes, which would look like a changed topology."""
    signatures = {
        subprocess.run(
            [sys.executable, "-c", SIGNATURES],
            env={**os.environ, "PYTHONHASHSEED": seed, "PYTHONPATH": os.pathsep.join(sys.path)},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for seed in "123"
    }
    assert len(signatures) == 1


def test_caller_that_arrives_after_the_end_offsets_were_read_is_not_released(cluster):
    cluster.sql(COUNT)
    (worker,) = cluster.sql._context.workers._workers.values()
    worker.stop()
    worker.join()
    early, late = ThreadedRuntime().waiter(), ThreadedRuntime().waiter()
    worker._is_stopping, worker._asking[early] = False, None

    class Engine:
        can_hold_results, owns_all_partitions, assignment = False, True, ()

        def check_inputs(self):
            return True

        def check_held_results(self):
            pass

        def ends(self):
            worker._asking[late] = None
            return {}

    worker._rest(Engine())
    assert (early.wait(0), late.wait(0)) == (True, False)


def test_select_waits_until_the_store_reflects_a_committed_batch(cluster, monkeypatch):
    cluster.sql("CREATE STREAM visits (id STRING KEY); INSERT INTO visits VALUES ('ann')")
    cluster.sql("CREATE TABLE counts AS SELECT id, COUNT(*) AS n FROM visits GROUP BY id")
    assert list(cluster.sql("SELECT n FROM counts")) == [(1,)]
    worker, is_awaited = cluster.sql._context.workers.get("counts"), threading.Event()
    monkeypatch.setattr(worker.faults, "finish_batch", is_awaited.wait)
    monkeypatch.setattr(
        "streamlog.sql.persistent.workers.worker.polling", lambda _: iter(is_awaited.set, True)
    )
    try:
        cluster.sql("INSERT INTO visits VALUES ('ann')")
        assert list(cluster.sql("SELECT n FROM counts")) == [(2,)]
    finally:
        is_awaited.set()


def test_stream_join_can_be_cancelled_within_a_batch(cluster, monkeypatch):
    cluster.sql("INSERT INTO clicks VALUES ('/'), ('/'), ('/')")
    rows = cluster.sql(
        "SELECT a.page FROM clicks a JOIN clicks b WITHIN 1 DAY ON a.page = b.page EMIT CHANGES"
    )
    cancellation = Cancellation()
    calls, matching = [], StreamJoin._matching

    def cancel(*arguments):
        calls.append(arguments)
        cancellation.is_set = True
        return matching(*arguments)

    monkeypatch.setattr("streamlog.streams.steps.joins.stream_join.PAIRS_MAX", 1)
    monkeypatch.setattr(StreamJoin, "_matching", cancel)
    assert cancellation.run(lambda: next(iter(rows))) is None
    assert len(calls) == 1


def test_stopping_abandons_a_batch_that_a_function_holds_up(cluster, monkeypatch):
    monkeypatch.setattr("streamlog.sql.persistent.workers.worker.STOP_GRACE_MS", 0)
    calls = []

    @cluster.sql.function
    def held_up(page):
        calls.append(page)
        until(lambda: cluster.sql._context.workers.get("held")._cancellation.is_set, seconds=60)
        return page

    cluster.sql("INSERT INTO clicks VALUES ('/'), ('/cart')")
    cluster.sql("CREATE STREAM held AS SELECT HELD_UP(page) AS page FROM clicks")
    until(lambda: calls, seconds=60)
    cluster.sql("PAUSE held")
    assert (calls, written(cluster, "held")) == (["/"], [])
    assert cluster.sql("SHOW QUERIES EXTENDED")[0].error is None


def test_cancelling_a_task_stops_its_statement():
    started, stopped = threading.Event(), threading.Event()

    def endless(page):
        started.set()
        try:
            until(check_cancelled, seconds=60)
        finally:
            stopped.set()

    async def main(cluster):
        async with streamlog.aio.open(":memory:cancelled") as client:
            task = asyncio.ensure_future(client.sql("SELECT ENDLESS(page) FROM clicks"))
            await asyncio.to_thread(started.wait)
            task.cancel()
            assert await asyncio.to_thread(stopped.wait, 50)

    with streamlog.open(":memory:cancelled") as cluster:
        cluster.sql.function(endless)
        cluster.sql("CREATE STREAM clicks (page STRING); INSERT INTO clicks VALUES ('/')")
        asyncio.run(main(cluster))
