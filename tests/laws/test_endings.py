"""Law 4: however a worker ends, the next one gets every record that it did not finish."""

import asyncio
import inspect
import os
import signal
import sqlite3
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from unittest import mock

import pytest

import streamlog
import streamlog.aio
from streamlog.client import active_runs
from streamlog.client.services.internals import runs_of
from streamlog.connectors import Worker, sql
from streamlog.errors import ClosedError
from streamlog.streams import Streams
from streamlog.streams.running.run_state import claimant
from tests.laws.cells import cells
from tests.laws.workers import Reader, TaskReader, Visit, declare
from tests.support.backend_kinds import skip_without_kafka_queues
from tests.support.waiting import SECONDS_MAX, until


def axis(names):
    return {name: name for name in names.split()}


LOOPS = axis("loop poll queue_loop")
RUNS = axis("run run_batches process queue stream sink")
READERS = LOOPS | RUNS
MOMENTS = axis("idle polling handling stuck")
NUMBERS = list(range(10))
BUSY_AFTER = 3


def fill(cluster):
    visits = declare(cluster)
    for number in NUMBERS:
        visits.write(Visit(number), key=str(number), partition=number % 2)
    return visits


def rest(cluster, reader):
    """Return the numbers that the next worker gets."""
    numbers = []
    getattr(Reader(cluster, declare(cluster), lambda visit: numbers.append(visit.number), True), reader)()
    return numbers


@pytest.fixture
def location(cluster, backend, request):
    """Fill the topic, and return the arguments with which a worker opens the same cluster."""
    if backend == "kafka" and "queue" in request.node.name:
        skip_without_kafka_queues()
    fill(cluster)
    options = {} if backend == "kafka" else {"shared": backend == "guest", "sync": "off"}
    return {"url": cluster._backend.directory.location, **options}


@pytest.fixture
def patience(moment, monkeypatch):
    monkeypatch.setattr(active_runs, "STOP_MS_MAX", 50 if moment == "stuck" else 25_000)


def check(finished, later, *, is_exact):
    assert sorted(finished + later if is_exact else set(finished + later)) == NUMBERS


def exists(reader, ending, moment, **_):
    if moment == "stuck":  # a loop is never awaited, and an awaited thread would never end
        return reader in RUNS and ending in ("close", "cancel")
    return ending != "exception" or moment == "handling"


def commits_each(reader, ending, moment):
    """Return whether no finished record may be delivered again."""
    is_interrupted = moment == "stuck" or ending not in ("stop", "close")
    return reader in ("run", "queue") or (reader in RUNS and not is_interrupted)


def are_stopping(cluster):
    return all(run.is_stopping for run in runs_of(cluster)._threads.copy())


@cells(reader=READERS, ending=axis("stop close exception"), moment=MOMENTS, where=exists, sample=30)
def test_a_thread_skips_nothing(cluster, location, patience, warned, reader, ending, moment):
    finished = []
    due = threading.Event()
    closed = threading.Event()

    def handle(visit):
        if due.is_set() and ending == "exception":
            raise ValueError("still no answer")
        if len(finished) == BUSY_AFTER and moment in ("handling", "stuck"):
            due.set()
            if ending == "exception":
                raise ValueError("no answer")
            if moment == "stuck" or reader in LOOPS:
                closed.wait()
                raise SystemExit  # as when the process ends
            until(lambda: are_stopping(own))
        finished.append(visit.number)
        if len(finished) == {"idle": 10, "polling": 5}.get(moment):
            due.set()

    with ThreadPoolExecutor() as threads:
        try:
            with streamlog.connect(**location) as own:
                worker = Reader(own, declare(own), handle)
                work = threads.submit(getattr(worker, reader))
                assert due.wait(SECONDS_MAX)
                if ending == "stop":
                    worker.stop()
                elif ending == "exception":
                    assert work.exception(SECONDS_MAX)
        finally:
            closed.set()
    if reader in RUNS and moment != "stuck" and ending != "exception":
        assert "closed" in str(work.exception()) if ending == "close" else work.exception() is None
    check(finished, rest(cluster, reader), is_exact=commits_each(reader, ending, moment))
    assert any("closes after waiting" in message for message in warned.take()) == (moment == "stuck")


@cells(
    reader={name: name for name in READERS if name != "sink"},
    ending=axis("awaited_cancel cancel anyio stop close exception"),
    moment=MOMENTS,
    where=exists,
    sample=50,
)
def test_a_task_skips_nothing(cluster, location, patience, warned, reader, ending, moment):
    anyio = pytest.importorskip("anyio")
    started = []
    finished = []
    due = asyncio.Event()
    ended = asyncio.Event()

    async def handle(visit):
        started.append(visit)
        if len(started) > BUSY_AFTER and moment in ("handling", "stuck"):
            due.set()
            if ending == "exception":
                raise ValueError("no answer")
            await (asyncio.Event() if moment == "stuck" or reader in LOOPS else ended).wait()
        finished.append(visit.number)
        if len(finished) == {"idle": 10, "polling": 5}.get(moment):
            due.set()

    async def main():
        async with streamlog.aio.connect(**location) as own:
            worker = TaskReader(own, await declare(own), handle)
            scope = anyio.CancelScope()

            async def work():
                with scope, suppress(ClosedError):
                    await getattr(worker, reader)()

            task = asyncio.create_task(work())
            await asyncio.wait_for(due.wait(), SECONDS_MAX)
            if ending == "stop":
                await worker.ask_to_stop()
            elif ending in ("awaited_cancel", "cancel", "anyio"):
                (scope if ending == "anyio" else task).cancel()
            ended.set()
            if ending in ("awaited_cancel", "anyio", "exception"):
                await asyncio.gather(task, return_exceptions=True)

    asyncio.run(main())
    if (reader, ending, moment) == ("stream", "cancel", "stuck"):
        # `asyncio.run` cancels the task a second time, after which nothing waits for the application's thread.
        until(lambda: claimant("desk", cluster) is None, "the abandoned application is still running")
    check(finished, rest(cluster, reader), is_exact=commits_each(reader, ending, moment))
    warned.take()


@pytest.mark.posix("signals")
@cells(reader=READERS, ending=axis("sigterm sigterm_handler exit"), busy_after={"handling": 3, "idle": 10})
def test_a_process_skips_nothing(tmp_path, warned, reader, ending, busy_after):
    with streamlog.open(tmp_path / "data") as cluster:
        fill(cluster)
    command = [sys.executable, "-m", "tests.laws.workers", tmp_path / "data", reader, ending, str(busy_after)]
    ended = subprocess.run(
        command, capture_output=True, text=True, cwd=Path(__file__).parents[2], timeout=100
    )
    finished = [int(line) for line in ended.stdout.split()]
    assert len(finished) >= busy_after, ended.stderr
    with streamlog.open(tmp_path / "data") as cluster:
        check(finished, rest(cluster, reader), is_exact=reader in ("run", "queue") and busy_after == 3)
    warned.take()


# -- who may commit by closing -----------------------------------------------------------------------------------


def in_thread(function):
    thread = threading.Thread(target=function)
    thread.start()
    thread.join()


async def same_task(poll, close):
    poll()
    close()


async def helper_of_the_task(poll, close):
    poll()
    await asyncio.to_thread(close)


async def returned_thread(poll, close):
    in_thread(poll)
    close()


async def failed_thread(poll, close):
    in_thread(lambda: sys.exit(poll()))
    close()


async def busy_thread(poll, close):
    in_thread(lambda: (poll(), in_thread(close)))


async def returned_task(poll, close):
    await asyncio.create_task(same_task(poll, list))
    close()


async def failed_task(poll, close):
    await asyncio.gather(same_task(poll, {}.popitem), return_exceptions=True)
    close()


async def executor(poll, close):
    await asyncio.to_thread(poll)
    await asyncio.to_thread(close)


async def anyio_executor(poll, close):
    await pytest.importorskip("anyio.to_thread").run_sync(poll)
    close()


async def returned_job(poll, close):
    await asyncio.to_thread(lambda: len(poll()))
    close()


async def busy_job(poll, close):
    await asyncio.to_thread(lambda: (poll(), in_thread(close)))


async def same_job(poll, close):
    await asyncio.to_thread(lambda: (poll(), close()))


async def next_job_of_the_thread(poll, close):
    with ThreadPoolExecutor(1) as thread:
        thread.submit(poll).result()
        thread.submit(close).result()


POLLERS = [same_task, helper_of_the_task, same_job]
OTHERS = [
    *(returned_thread, failed_thread, busy_thread, returned_task, failed_task),
    *(executor, anyio_executor, returned_job, busy_job, next_job_of_the_thread),
]


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning", "ignore::ResourceWarning")
@cells(
    caller={caller.__name__: caller for caller in POLLERS + OTHERS},
    closed=axis("consumer cluster"),
    commit=axis("automatic listener deferred"),
    where=lambda closed, commit, **_: (closed, commit) != ("consumer", "deferred"),
    sample=55,
)
def test_only_the_poller_commits_by_closing(cluster, location, caller, closed, commit):
    def close():
        if commit == "deferred":
            consumers.clear()
            until(lambda: not own._consumers)
        (own if closed == "cluster" else consumers[0]).close()

    with streamlog.connect(**location) as own:
        manual = {"enable_auto_commit": False, "on_revoked": lambda _: consumers[0].commit()}
        options = manual if commit == "listener" else {}
        consumers = [own.consumer_group("desk", [declare(own)]).consumer(**options)]
        asyncio.run(caller(lambda: consumers[0].poll(SECONDS_MAX, max_records=1), close))
    assert len(rest(cluster, "loop")) == (9 if caller in POLLERS else 10)


@cells(closed=axis("consumer cluster"), is_gathered={"awaited": False, "gathered": True}, sample=4)
def test_a_task_commits_by_closing(cluster, location, closed, is_gathered):
    async def main():
        async with streamlog.aio.connect(**location) as own:
            consumer = own.consumer_group("desk", [await declare(own)]).consumer()
            await anext(consumer), await anext(consumer)
            closing = (own if closed == "cluster" else consumer).close()
            await (asyncio.gather(closing) if is_gathered else closing)

    asyncio.run(main())
    assert len(rest(cluster, "loop")) == 8


POLLS = {
    "poll": lambda consumer: consumer.poll(SECONDS_MAX, 1),
    "poll_columns": lambda consumer: consumer.poll_columns(SECONDS_MAX, 1),
    "anext": anext,
}
WRAPPERS = {
    "none": lambda poll: poll,
    "wait_for": lambda poll: asyncio.wait_for(poll, SECONDS_MAX),
    "shield": asyncio.shield,
    "task": asyncio.create_task,
    "gather": asyncio.gather,
}


@cells(poll=POLLS, wrap=WRAPPERS, ending=axis("cancelled failed busy returned closes"), sample=75)
def test_the_last_poll_is_committed_only_by_the_task_that_received_it(cluster, location, poll, wrap, ending):
    polled = asyncio.Event()

    async def work(consumer):
        await wrap(poll(consumer))
        found = await wrap(poll(consumer))  # its record is already decoded
        if poll is POLLS["poll"]:
            list(found[0] if wrap is asyncio.gather else found)
        polled.set()
        if ending == "failed":
            raise ValueError("no answer")
        if ending == "closes":
            await consumer.close()
        elif ending != "returned":
            await asyncio.Event().wait()

    async def main():
        async with streamlog.aio.connect(**location) as own:
            group = own.consumer_group("desk", [await declare(own)])
            consumer = group.consumer(auto_commit_interval_ms=600_000)
            task = asyncio.create_task(work(consumer))
            await asyncio.wait_for(polled.wait(), SECONDS_MAX)
            if ending == "cancelled":
                task.cancel()
            if ending != "busy":
                await asyncio.gather(task, return_exceptions=True)
            await consumer.close()

    asyncio.run(main())
    is_direct = wrap is WRAPPERS["none"] or wrap is WRAPPERS["wait_for"]
    is_received = is_direct or poll is POLLS["poll"]  # a loop over the list shows it
    assert len(rest(cluster, "loop")) == (8 if ending == "closes" and is_received else 9)


@pytest.mark.parametrize("name", ["poll", "poll_columns"])
def test_a_poll_is_a_coroutine_function(name):
    async def main():
        async with streamlog.aio.open(":memory:") as own:
            method = getattr(own.consumer(), name)
            assert inspect.iscoroutinefunction(method)
            assert next(iter(inspect.signature(method).parameters)) == "timeout"
        for make_mock in (mock.create_autospec, mock.Mock):
            mocked = getattr(make_mock(streamlog.aio.Consumer), name)
            await mocked()
            mocked.assert_awaited_once_with()

    assert inspect.iscoroutinefunction(getattr(streamlog.aio.Consumer, name))
    asyncio.run(main())


def test_a_cancelled_close_leaves_the_group(cluster, location):
    anyio = pytest.importorskip("anyio")

    async def main():
        async with streamlog.aio.connect(**location) as own:
            with anyio.CancelScope() as scope:
                async with own.consumer_group("desk", [await declare(own)]).consumer() as consumer:
                    await consumer.poll(SECONDS_MAX)
                    scope.cancel()
                    await consumer.poll()
            await asyncio.to_thread(until, lambda: not cluster.consumer_group("desk").members())

    asyncio.run(main())


def test_a_handler_that_fails_because_it_is_cancelled_is_not_skipped(cluster, location):
    async def main():
        async def handle(record):
            task.cancel()
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                raise ConnectionError from None

        async with streamlog.aio.connect(**location) as own:
            group = own.consumer_group("desk", [await declare(own)])
            task = asyncio.create_task(group.run(handle, on_error="skip"))
            await asyncio.wait([task])

    asyncio.run(main())
    assert sorted(rest(cluster, "run")) == NUMBERS


# -- unclean elections -------------------------------------------------------------------------------------------


def read_and_commit(cluster, reader, directory):
    visits = declare(cluster)
    if reader == "database":
        with Worker(cluster) as worker:
            worker.sink("desk", sql(f"sqlite:///{directory}/visits.db", table="visits"), [visits])
            worker.run(stop_at_end=True)
        with closing(sqlite3.connect(directory / "visits.db")) as database:
            return [number for (number,) in database.execute("SELECT number FROM visits")]
    if reader in READERS:
        return rest(cluster, reader)
    group = cluster.consumer_group("desk", [visits], enable_auto_commit=False)
    with group.consumer(stop_at_end=True) as consumer:
        records = list(consumer)
        if reader == "offsets":
            consumer.commit({("visits", 0): records[-1].offset + 1})
    if reader == "reset":
        group.reset_offsets("latest")
    return [record.value.number for record in records]


@cells(reader=READERS | axis("offsets reset database"))
def test_a_restart_after_an_unclean_election_skips_nothing(tmp_path, warned, reader):
    with streamlog.open(":memory:", brokers=3) as cluster:
        visits = declare(cluster, replication_factor=2)
        leader, follower = (cluster.brokers[number] for number in visits[0].replicas)

        def write(*numbers):
            for number in numbers:
                visits.write(Visit(number), key=str(number), partition=0)

        write(0)
        read_and_commit(cluster, reader, tmp_path)
        follower.stop()
        write(1, 2)
        assert {1, 2} <= set(read_and_commit(cluster, reader, tmp_path))
        leader.crash()
        follower.start()
        cluster.elect_leaders(visits, [0], election="unclean")
        leader.start()
        write(3, 4, 5)
        assert {3, 4, 5} <= set(read_and_commit(cluster, reader, tmp_path))
    warned.take()


# -- interrupted batch runs --------------------------------------------------------------------------------------


@pytest.mark.posix("signals")
@cells(ending=axis("SIGTERM SIGINT stop"))
def test_an_interrupted_batch_run_commits_and_raises(cluster, ending):
    app = Streams(cluster, "desk", commit_records=2)
    seen = []

    def handle(visit):
        seen.append(visit.number)
        if len(seen) == 1:
            app.stop() if ending == "stop" else os.kill(os.getpid(), getattr(signal, ending))
        return visit

    app.stream(fill(cluster)).map(handle).to(declare(cluster, "seen"))
    if ending == "stop":
        app.run(stop_at_end=True)
    else:
        with pytest.raises(SystemExit if ending == "SIGTERM" else KeyboardInterrupt) as raised:
            app.run(stop_at_end=True)
        assert ending == "SIGINT" or raised.value.code == 143
    assert app.report().reached_end is False and len(seen) < len(NUMBERS)
    assert app.run(stop_at_end=True).reached_end is True
    assert sorted(seen) == NUMBERS
