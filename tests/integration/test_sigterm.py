"""SIGTERM stops every run after its current records, and still ends the process. Each test has a child process."""

import os
import signal
import subprocess
import sys
import textwrap
from collections import Counter
from contextlib import contextmanager

import pytest

import streamlog
from tests.integration import runners
from tests.integration.runners import NUMBERS
from tests.support import waiting

pytestmark = pytest.mark.posix("SIGTERM")

SECONDS = 60
PRELUDE = """
import asyncio, multiprocessing, os, signal, sys, threading, time
import streamlog, streamlog.aio
from streamlog.runtime.hooks import signals
from tests.integration import runners

def say(*words):
    os.write(1, " ".join(map(str, words)).encode() + b"\\n")

def is_stopping():
    loops = list(signals._process.loops)
    return os.path.exists("release") and (
        signals._process.is_terminating or any(loop.returning and loop.returning.stopping for loop in loops)
    )

def work(number):
    while not (signals._process.handling(signal.SIGTERM) or is_stopping()):
        time.sleep(0.01)  # connectors and queries start before their `run` is called
    say("started", number)
    while not is_stopping():
        time.sleep(0.01)
    say("finished", number)

def handle(record):
    work(runners.number_of(record))

async def handle_async(record):
    say("started")
    while not is_stopping():
        await asyncio.sleep(0.01)
    say("finished")

def hang(record):
    say("started")
    threading.Event().wait()

def opened():
    return streamlog.open("data", sync="off")

def run(cluster, handler=handle, name="g", **options):
    cluster.consumer_group(name, ["in"]).run(handler, **options)
"""


@pytest.fixture
def folder(tmp_path):
    with streamlog.open(tmp_path / "data", sync="off") as cluster:
        runners.fill(cluster)
    return tmp_path


@contextmanager
def started(folder, program, handlers=1):
    """Start a program, and wait until its handlers have started."""
    command = [sys.executable, "-c", PRELUDE + textwrap.dedent(program)]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path))}
    with open(folder / "out", "ab") as out, open(folder / "errors", "ab") as errors:
        child = subprocess.Popen(command, cwd=folder, env=environment, stdout=out, stderr=errors)
    try:
        waiting.until(
            lambda: (folder / "out").read_text().count("started") >= handlers or child.poll() is not None,
            seconds=SECONDS,
        )
        yield child
    finally:
        child.kill()
        child.wait()


def ended(folder, child):
    """Return the exit code, the lines of the output and the text of the log."""
    return child.wait(SECONDS), (folder / "out").read_text().splitlines(), (folder / "errors").read_text()


def terminated(folder, program, handlers=1):
    with started(folder, program, handlers) as child:
        child.terminate()
        (folder / "release").touch()
        return ended(folder, child)


def committed(folder, group):
    with streamlog.open(folder / "data", sync="off") as cluster:
        return sum(cluster.consumer_group(group).offsets().values())


@pytest.mark.parametrize("runner", runners.ALL)
def test_current_records_are_finished_and_committed(folder, runner):
    code, lines, errors = terminated(
        folder,
        f"""
        with opened() as cluster:
            try:
                runners.{runner.__name__}(cluster, work)
                say("returned")
            finally:
                say("cleaned up")
        """,
    )
    assert (code, errors) == (143, "")
    assert lines[-1] == "cleaned up" and "returned" not in lines
    handled = Counter(int(line.split()[1]) for line in lines if line.startswith("finished"))
    assert handled.total() == sum(line.startswith("started") for line in lines)
    with streamlog.open(folder / "data", sync="off") as cluster:
        runner(cluster, lambda number: handled.update([number]))
    assert handled == Counter(NUMBERS)


def test_query_that_runs_in_the_main_thread_commits_its_batch(folder):
    with streamlog.open(folder / "data", sync="off") as cluster:
        runners.sql(cluster, lambda number: None)
        cluster.sql.close()
        cluster.sql("INSERT INTO numbers VALUES (6), (7), (8)")
    program = """
        def work_in_main_thread(number):
            assert threading.current_thread() is threading.main_thread()
            work(number)

        with opened() as cluster:
            runners.sql(cluster, work_in_main_thread)
        """
    code, lines, errors = terminated(folder, program)
    assert (code, errors) == (143, "")
    handled = [int(line.split()[1]) for line in lines if line.startswith("finished")]
    with streamlog.open(folder / "data", sync="off") as cluster:
        runners.sql(cluster, handled.append)
    assert sorted(handled) == [6, 7, 8]


def test_sql_run_returns(folder):
    program = """
        with opened() as cluster:
            cluster.sql("CREATE STREAM numbers (n INT) WITH (kafka_topic='in'); CREATE STREAM g AS SELECT n FROM numbers")
            def report():
                while not signals._process.handling(signal.SIGTERM):
                    time.sleep(0.01)
                say("started")
            threading.Thread(target=report).start()
            cluster.sql.run()
            say("returned")
        """
    assert terminated(folder, program) == (0, ["started", "returned"], "")


@pytest.mark.parametrize("ending", ["", "; raise OSError('no mail server')"])
def test_program_that_restarts_its_run_ends(folder, ending):
    program = f"""
        def handler(record):
            handle(record){ending}

        with opened() as cluster:
            while True:
                try:
                    run(cluster, handler)
                except Exception:
                    say("restarting")
        """
    code, lines, errors = terminated(folder, program)
    assert code == 143 and "restarting" not in lines
    assert ("OSError: no mail server" in errors) == bool(ending)


def test_loops_of_one_event_loop_all_finish_before_its_cleanup(folder):
    program = """
        async def slower(record):
            await handle_async(record)
            while len(signals._process.loops) > 1:
                await asyncio.sleep(0.01)

        async def main():
            async with streamlog.aio.open("data", sync="off") as cluster:
                app = streamlog.Streams(cluster, "c")
                app.stream("in").peek(handle_async).to("out")
                try:
                    await asyncio.gather(
                        cluster.consumer_group("a", ["in"]).run(handle_async),
                        cluster.process(cluster.consumer_group("b", ["in"]), slower, to="out"),
                        cluster.run(app),
                        cluster.share_group("d", ["in"]).run(handle_async),
                        asyncio.Event().wait(),
                    )
                finally:
                    await asyncio.sleep(0.05)
                    say("cleaned up")

        asyncio.run(main())
        say("returned")
        """
    code, lines, errors = terminated(folder, program, handlers=4)
    assert (code, lines[-1], errors) == (143, "cleaned up", "")
    assert lines.count("started") == lines.count("finished")
    assert all(committed(folder, group) for group in "abc")


def test_loop_in_another_thread_finishes_with_that_of_the_main_thread(folder):
    program = """
        def slower(record):
            handle(record)
            while len(signals._process.loops) > 1:
                time.sleep(0.01)

        with opened() as cluster:
            threading.Thread(target=run, args=(cluster, slower, "other")).start()
            run(cluster)
        """
    code, _, errors = terminated(folder, program, handlers=2)
    assert (code, errors) == (143, "")
    assert committed(folder, "g") and committed(folder, "other")


def test_run_inside_a_handler_is_part_of_its_record(folder):
    program = """
        def handler(record):
            handle(record)
            run(cluster, id, "inner", stop_at_end=True)

        with opened() as cluster:
            run(cluster, handler)
        """
    assert terminated(folder, program)[0] == 143
    assert committed(folder, "g") and committed(folder, "inner") == len(NUMBERS)


@pytest.mark.parametrize(
    "program",
    [
        "cluster = opened(); threading.Thread(target=run, args=(cluster, hang)).start(); time.sleep(99)",
        "run(opened(), id, stop_at_end=True); hang(None)",
    ],
    ids=["only in another thread", "after the run"],
)
def test_process_is_killed_if_its_main_thread_is_in_no_loop(folder, program):
    assert terminated(folder, program)[0] == -signal.SIGTERM


def test_second_signal_kills(folder):
    program = """
        def handler(record):
            handle(record)
            hang(record)

        run(opened(), handler)
        """
    with started(folder, program) as child:
        child.terminate()
        (folder / "release").touch()
        waiting.until(lambda: "finished" in (folder / "out").read_text(), seconds=SECONDS)
        child.terminate()
        code, _, errors = ended(folder, child)
    assert (code, errors) == (-signal.SIGTERM, "")


@pytest.mark.parametrize(
    ("program", "reason"),
    [
        ("signals.STOP_MS_MAX = 200; run(opened(), hang)", "did not finish"),
        ("signals.STOP_MS_MAX = 200; runners.aio_queue(opened(), hang)", "did not finish"),
        ("threading.Thread(target=time.sleep, args=[99]).start(); run(opened())", "has not exited"),
        ("while True:\n try: run(opened())\n except BaseException: time.sleep(0.1)", "its runs stopped"),
    ],
    ids=["hanging handler", "blocked event loop", "other thread", "caught SystemExit"],
)
def test_process_that_does_not_exit_is_killed(folder, program, reason):
    code, _, errors = terminated(folder, "signals.EXIT_MS_MAX = 200\n" + program)
    assert code == -signal.SIGTERM and reason in errors


@pytest.mark.parametrize("when", ["before", "during"])
def test_handler_of_the_program_is_kept(folder, when):
    program = f"""
        def install():
            def own(number, frame):
                say("own")
                if callable(previous):
                    previous(number, frame)
                group.stop()

            previous = signal.signal(signal.SIGTERM, own)
            return own

        async def main():
            global group
            async with streamlog.aio.open("data", sync="off") as cluster:
                group, own = cluster.consumer_group("g", ["in"]), {when == "before"} and install()
                running = asyncio.ensure_future(group.run(id))
                await asyncio.sleep(0)
                own = own or install()
                say("started")
                await running
                say("returned", signal.getsignal(signal.SIGTERM) is own)

        asyncio.run(main())
        """
    assert terminated(folder, program) == (0, ["started", "own", "returned True"], "")


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_handler_in_c_is_kept(folder):
    program = """
        import faulthandler
        faulthandler.register(signal.SIGTERM)
        run(opened(), lambda record: say(signal.getsignal(signal.SIGTERM) is signal.SIG_DFL), stop_at_end=True)
        signal.raise_signal(signal.SIGTERM)
        """
    with started(folder, program) as child:
        assert ended(folder, child)[:2] == (0, ["True"] * len(NUMBERS))


@pytest.mark.parametrize("runner", [runners.group, runners.aio_group, runners.streams])
def test_child_that_a_handler_forks_is_killed_by_terminate(folder, runner):
    program = f"""
        def fork(number):
            child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[20])
            child.start()
            child.terminate()
            child.join()
            say(child.exitcode)

        runners.{runner.__name__}(opened(), fork)
        """
    with started(folder, program) as child:
        assert ended(folder, child)[:2] == (0, [str(-signal.SIGTERM)] * len(NUMBERS))


def test_worker_of_a_pool_finishes_its_record_when_the_pool_terminates(folder):
    program = """
        def task():
            with opened() as cluster:
                run(cluster)

        with multiprocessing.get_context("fork").Pool(1) as pool:
            pool.apply_async(task)
            while "started" not in open("out").read():
                time.sleep(0.01)
            open("release", "w").close()
        say("returned")
        """
    with started(folder, program) as child:
        code, lines, errors = ended(folder, child)
    assert (code, lines[-1], errors) == (0, "returned", "") and committed(folder, "g")


TWO_RUNS = """
signalled = threading.Event()

def is_signalled():
    # A loop that has ended is no longer listed, but the other may have more records in its batch.
    if signals._process.is_terminating or any(loop.interrupted_by for loop in list(signals._process.loops)):
        signalled.set()
    return signalled.is_set()

def until_stopped(number):
    loop = signals._enclosing.get()
    say("started")
    while not is_signalled():
        time.sleep(0.01)
    while loop.is_in_other_thread and "finished" not in open("out").read():
        time.sleep(0.01)
    cluster.topics  # it is still open
    say("finished")

def queue(name):
    cluster.share_group(name, ["in"]).run(until_stopped)
    raise AssertionError("returned")

def streams(name):
    app = streamlog.Streams(cluster, name)
    app.stream("in").peek(until_stopped).to("out")
    app.run()

def aio_queue(name):
    async def main():
        async with streamlog.aio.open("data", sync="off") as cluster:
            await cluster.share_group(name, ["in"]).run(lambda job: asyncio.to_thread(until_stopped, job))
    asyncio.run(main())
    raise AssertionError("returned")
"""


@pytest.mark.parametrize(
    ("main", "other", "number", "expected"),
    [
        ("queue", "queue", signal.SIGINT, -signal.SIGINT),
        ("aio_queue", "queue", signal.SIGINT, -signal.SIGINT),
        ("streams", "aio_queue", signal.SIGTERM, 0),
        ("queue", "streams", signal.SIGTERM, 143),
    ],
)
def test_runs_of_all_threads_stop_together(folder, main, other, number, expected):
    program = f"""{TWO_RUNS}
with opened() as cluster:
    threading.Thread(target={other}, args=["other"]).start()
    {main}("main")
"""
    with started(folder, program, handlers=2) as child:
        child.send_signal(number)
        code, lines, errors = ended(folder, child)
    assert (code, lines.count("finished")) == (expected, lines.count("started")), errors
    assert "Exception in thread" not in errors
    with streamlog.open(folder / "data", sync="off") as cluster:
        for name, kind in (("main", main), ("other", other)):
            group = cluster.consumer_group(name) if kind == "streams" else cluster.share_group(name)
            assert sum(group.offsets().values())


def test_run_outside_the_main_thread_finishes_on_ctrl_c(folder):
    program = f"""{TWO_RUNS}
with opened() as cluster:
    threading.Thread(target=queue, args=["other"]).start()
    say("finished")
    time.sleep(99)
"""
    with started(folder, program) as child:
        waiting.until(lambda: "finished" in (folder / "out").read_text(), seconds=SECONDS)
        child.send_signal(signal.SIGINT)
        code, lines, _ = ended(folder, child)
    assert (code, lines.count("finished")) == (-signal.SIGINT, lines.count("started") + 1)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.parametrize("route", ["thread", "asyncio", "command", "workers"])
def test_interrupted_batch_run_of_an_application_does_not_seem_complete(folder, route, number):
    define = """
import os, time, streamlog
app = streamlog.Streams(streamlog.open("data", sync="off"), "app", commit_records=1)
app.stream("in").peek(lambda _: (os.write(1, b"started\\n"), time.sleep(0.2))).to("copy")
"""
    (folder / "app.py").write_text(define)
    command = (
        '["streams", "run", "app.py", "--stop-at-end"' + ', "--workers", "1"' * (route == "workers") + "]"
    )
    program = {
        "thread": f"""{define}
idle = streamlog.Streams(app.cluster, "idle")
idle.stream("in").to("unused")
def batch():
    while not signals._process.handling(signal.SIGTERM):
        time.sleep(0.01)
    try:
        app.run(stop_at_end=True)
    except SystemExit as stop:
        os._exit(stop.code)
threading.Thread(target=batch).start()
idle.run()
""",
        "asyncio": f"""{define}
async def main():
    async with streamlog.aio.open("data", sync="off") as cluster:
        await cluster.run(app, stop_at_end=True)
asyncio.run(main())
""",
    }.get(route, f"from streamlog.cli import main; sys.exit(main({command}))")
    with started(folder, program) as child:
        child.send_signal(number)
        code, lines, errors = ended(folder, child)
    assert code in (128 + number, -number), errors
    with streamlog.open(folder / "data", sync="off") as cluster:
        assert sum(cluster.consumer_group("app").offsets().values()) == lines.count("started")


def test_own_handler_can_stop_the_run_of_another_thread(folder):
    program = """
        with opened() as cluster:
            group = cluster.share_group("g", ["in"])
            signal.signal(signal.SIGTERM, lambda *_: group.stop())
            thread = threading.Thread(target=group.run, args=[lambda job: say("started")])
            thread.start()
            while thread.is_alive():
                thread.join(0.1)
        """
    code, _, errors = terminated(folder, program)
    assert (code, errors) == (0, "")


def test_second_ctrl_c_cancels_an_async_handler(folder):
    program = """
        async def handler(job):
            say("started")
            while not signals._process.owes_interrupt:
                await asyncio.sleep(0.01)
            signal.raise_signal(signal.SIGINT)
            await asyncio.Event().wait()

        async def main():
            async with streamlog.aio.open("data", sync="off") as cluster:
                usual = signal.getsignal(signal.SIGINT)
                await cluster.share_group("earlier", ["in"]).run(id, stop_at_end=True)
                assert signal.getsignal(signal.SIGINT) is usual
                await cluster.share_group("g", ["in"]).run(handler)

        asyncio.run(main())
        """
    with started(folder, program) as child:
        child.send_signal(signal.SIGINT)
        assert ended(folder, child)[:2] == (-signal.SIGINT, ["started"])


def test_ctrl_c_is_not_lost_if_the_current_record_fails(folder):
    program = """
        def handler(record):
            signal.raise_signal(signal.SIGINT)
            raise OSError("no mail server")

        async def main():
            async with streamlog.aio.open("data", sync="off") as cluster:
                await cluster.consumer_group("g", ["in"]).run(handler)

        asyncio.run(main())
        """
    with started(folder, program) as child:
        code, _, errors = ended(folder, child)
    assert code == -signal.SIGINT and "no mail server" in errors
