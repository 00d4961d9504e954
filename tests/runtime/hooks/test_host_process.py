"""Importing streamlog changes nothing in the process, and closing the last cluster undoes every change."""

import subprocess
import sys
from textwrap import dedent

import pytest

import streamlog

pytestmark = pytest.mark.posix("fork")

PRELUDE = """
import atexit, gc, multiprocessing, os, signal, sys, threading, types
from multiprocessing.reduction import ForkingPickler

def state():
    return {
        "os._exit": os._exit,
        "ForkingPickler.dumps": vars(ForkingPickler)["dumps"],
        "uwsgi.atexit": getattr(sys.modules.get("uwsgi"), "atexit", "missing"),
        "collector": (gc.isenabled(), gc.get_threshold(), gc.get_freeze_count() > 1000, gc.callbacks[:]),
        "signals": [signal.getsignal(number) for number in sorted(signal.valid_signals())],
        "blocked signals": signal.pthread_sigmask(signal.SIG_BLOCK, []),
        "switch interval": sys.getswitchinterval(),
        "sys hooks": (sys.excepthook, sys.unraisablehook, sys.gettrace(), sys.getprofile()),
        "threading hooks": (threading.excepthook, threading.gettrace(), threading.getprofile()),
        "main thread's hook": threading.main_thread()._invoke_excepthook,
        "threads": threading.enumerate(),
    }

def changed():
    return [name for name, value in state().items() if value != before[name]]

def open_cluster(**options):
    import streamlog
    return streamlog.open("data", sync="off", **options)

def fork(child=lambda: None):
    if not (pid := os.fork()):
        child()
        os._exit(0)
    assert os.waitpid(pid, 0)[1] == 0

def send(cluster):
    global producer  # a collected producer would be flushed
    producer = cluster.producer(linger_ms=600_000)
    producer.send("t", b"batched")

before = state()
"""


@pytest.fixture
def run(tmp_path):
    def run(program):
        (tmp_path / "main.py").write_text(PRELUDE + dedent(program))
        command = [sys.executable, "-W", "ignore", "main.py"]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120)
        assert (done.returncode, done.stderr) == (0, ""), done.stderr
        return done.stdout

    return run


def stored(tmp_path):
    with streamlog.open(tmp_path / "data") as cluster:
        return [record.value for record in cluster.topic("t").read()]


@pytest.mark.parametrize("setting", ["", "gc.disable()", "gc.freeze()"])
def test_importing_changes_nothing(run, setting):
    run(f"""
        {setting}
        before, calls = state(), []
        for name in ("disable", "enable", "freeze", "unfreeze", "set_threshold"):
            setattr(gc, name, lambda *_, name=name: calls.append(name))
        atexit.register = lambda hook, *_: calls.append(hook) if "streamlog" in hook.__module__ else hook
        import streamlog, streamlog.aio, streamlog.connectors, streamlog.dbapi, streamlog.otel, streamlog.testing
        from streamlog import *
        assert (changed(), calls) == ([], []), (changed(), calls)
    """)


def test_closing_the_last_cluster_restores_everything(run):
    run("""
        import streamlog
        from streamlog.runtime.hooks.garbage_collection import LARGE_RECORDS

        def write_as_guest(_):
            cluster.topic("t").write(b"from a guest")

        def observe(*_):
            seen.update(changed())

        seen = set()
        sys.modules["uwsgi"] = types.ModuleType("uwsgi")
        with open_cluster(shared=True) as cluster:
            cluster.create_topic("t").write(b"first")
            streamlog.open(":memory:").close()
            with multiprocessing.get_context("fork").Pool(1) as pool:
                pool.map(write_as_guest, range(3))
                observe()
            pool.join()
            cluster.consumer_group("g", ["t"]).run(observe, stop_at_end=True)
            cluster.share_group("q", ["t"], share_auto_offset_reset="earliest").run(observe, stop_at_end=True)
            with cluster.producer() as producer:
                producer.send_columns("t", [b"x"] * LARGE_RECORDS * 10)
            app = streamlog.Streams(cluster, "app", commit_interval_ms=60_000)
            app.stream("t").filter(lambda _: seen.add(gc.get_threshold()[0]))
            app.run(stop_at_end=True)
            cluster.sql("SELECT COUNT(*) FROM t")
        assert seen >= {"os._exit", "uwsgi.atexit", "signals", "switch interval", "threads", 500_000}, seen
        assert not changed(), changed()
    """)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux limits the arenas")
@pytest.mark.parametrize(("value", "is_tuned"), [("", True), ("0", True), ("1", False)])
def test_variable_turns_off_all_tuning(run, monkeypatch, value, is_tuned):
    monkeypatch.setenv("STREAMLOG_NO_TUNING", value)
    monkeypatch.delenv("MALLOC_ARENA_MAX", raising=False)
    output = run("""
        import ctypes, streamlog, streamlog.cli
        from streamlog.runtime.hooks import allocator
        from streamlog.runtime.hooks.garbage_collection import LARGE_RECORDS

        def record(name):
            return lambda *_: seen.add(name)

        seen = set()
        sys.setswitchinterval, gc.set_threshold = record("interval"), record("command's threshold")
        allocator.bytes = record("mmap")
        allocator.address_space_limit = lambda: 1 << 30
        allocator.platform = types.SimpleNamespace(IS_LINUX=True)
        ctypes.CDLL.mallopt = record("arenas")
        with open("lines.log", "w") as file:
            file.write("line\\n")
        assert streamlog.cli.main(["connect", "lines.log", "lines", "--dir", "data", "--quiet"]) == 0
        gc.set_threshold = record("threshold")
        with open_cluster(shared=True) as cluster:
            topic = cluster.create_topic("t", partitions=2)
            fork(lambda: topic.write(b"from a guest"))
            with cluster.producer() as producer:
                producer.send_columns("t", [b"x"] * LARGE_RECORDS * 10)
            app = streamlog.Streams(cluster, "app", commit_interval_ms=60_000)
            app.stream("t").filter(lambda _: False)
            app.run(stop_at_end=True)
        print(sorted(seen))
    """)
    tuned = ["arenas", "command's threshold", "interval", "mmap", "threshold"]
    assert output.splitlines()[-1] == str(tuned if is_tuned else [])


ASYNC_RUNS = {
    "group": "cluster.consumer_group('g', [numbers]).run(handle)",
    "queue": "cluster.share_group('g', [numbers]).run(handle)",
    "process": "cluster.process(cluster.consumer_group('g', [numbers]), handle)",
}


@pytest.mark.parametrize("call", ASYNC_RUNS.values(), ids=ASYNC_RUNS)
@pytest.mark.parametrize(
    ("ending", "error"),
    [
        ("loop.call_soon(sys.exit)", "SystemExit"),
        ("loop.call_soon(signal.default_int_handler, signal.SIGINT, None)", "KeyboardInterrupt"),
        ("loop.stop()", "RuntimeError"),
        ("sys.exit()", "SystemExit"),
        ("signal.raise_signal(signal.SIGINT)", "KeyboardInterrupt"),
        ("task.cancel()", "asyncio.CancelledError"),
    ],
    ids=["exit in a callback", "interrupt in a callback", "stopped loop", "exit", "Ctrl-C", "cancellation"],
)
def test_signals_are_restored_however_asyncio_run_ends(run, call, ending, error):
    output = run(f"""
        import asyncio, logging, streamlog.aio
        logging.disable()

        async def main():
            loop, task, during = asyncio.get_running_loop(), asyncio.current_task(), state()

            async def handle(record):
                {ending}

            async with streamlog.aio.open("data", sync="off") as cluster:
                numbers = await cluster.declare_topic("numbers", value=int, partitions=2)
                await numbers.write(1)
                try:
                    await {call}
                finally:
                    if {error} is asyncio.CancelledError:  # `asyncio.run` still needs its own handler
                        assert state()["signals"] == during["signals"]

        try:
            asyncio.run(main())
        except {error}:
            print("changed" if "signals" in changed() else "restored")
    """)
    assert output == "restored\n"


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_pool_worker_is_restored_and_flushes_after_a_new_open(run, tmp_path, method):
    run(f"""
        def task():
            global cluster
            with open_cluster() as cluster:
                cluster.create_topic("t")
                during = changed()
            after = changed()
            send(cluster := open_cluster())
            return during, after

        if __name__ == "__main__":
            with multiprocessing.get_context("{method}").Pool(1) as pool:
                during, after = pool.apply(task)
            assert {{"os._exit", "ForkingPickler.dumps"}} <= set(during), during
            assert not after, after
    """)
    assert stored(tmp_path) == [b"batched"]


@pytest.mark.parametrize(
    "ending",
    [
        "other = streamlog.open(':memory:'); other.close(); send(cluster)",
        "cluster.close(); send(cluster := open_cluster(shared=True))",
        "fork(lambda: send(cluster))",
        "cluster.close(); fork(lambda: send(open_cluster()))",
    ],
    ids=["another cluster has closed", "new open", "child", "child after the last close"],
)
def test_os_exit_flushes_while_any_cluster_is_open(run, tmp_path, ending):
    run(f"""
        import streamlog
        cluster = open_cluster(shared=True)
        cluster.create_topic("t")
        fork()
        {ending}
        os._exit(0)
    """)
    assert stored(tmp_path) == [b"batched"]


WRAPPED = """
        with open_cluster() as cluster:
            cluster.create_topic("t")
            fork()
            inner = os._exit
            os._exit = outer = lambda status: (os.write(1, b"outer"), inner(status))
        assert os._exit is outer
"""


def test_wrapper_of_another_library_stays_and_works(run):
    assert run(WRAPPED + "        os._exit(0)") == "outer"


@pytest.mark.parametrize("later", ["outer", "inner", "before['os._exit']"])
def test_new_open_flushes_whatever_another_library_has_left(run, tmp_path, later):
    run(f"""{WRAPPED}
        os._exit = {later}
        open_cluster().close()
        assert os._exit is (outer if {later} is outer else before["os._exit"])
        send(cluster := open_cluster())
        os._exit(0)
    """)
    assert stored(tmp_path) == [b"batched"]


def test_failed_open_changes_nothing(run):
    run("""
        import streamlog
        with open_cluster():
            fork()
        try:
            open_cluster(brokers=3)
        except streamlog.StreamlogError:
            assert not changed(), changed()
        else:
            sys.exit("the directory has one broker")
    """)
