"""Forking a process while another thread is importing a module."""

import _thread
import subprocess
import sys
from types import SimpleNamespace

import pytest

from streamlog.runtime import imports
from tests.cli.conftest import ENVIRONMENT

SLOW_MODULE = """
import __main__, os
if os.getpid() == __main__.parent:
    __main__.is_importing.set()
    __main__.may_finish.wait()
VALUE = 7
"""
PROGRAM = """
import os, signal, sys, threading, streamlog
sys.path.insert(0, sys.argv[1])
parent, is_importing, may_finish = os.getpid(), threading.Event(), threading.Event()
with streamlog.open(sys.argv[2], shared=True):
    threading.Thread(target=__import__, args=["slow"]).start()
    is_importing.wait()
    if not (child := os.fork()):
        signal.alarm(20)
        from slow import VALUE
        os._exit(VALUE)
    may_finish.set()
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""
FIRST_CALLS = """
import itertools, os, queue, signal, sys, threading, streamlog

def first_calls():
    with streamlog.open(":memory:") as cluster:
        table = cluster.declare_topic("t", key=str, value=int, table=True, partitions=2)
        table.update("a", lambda count: count + 1, 0)
        return table.get("a")

def pause_in_imports(event, arguments):
    is_module = event == "exec" and "streamlog" in getattr(arguments[0], "co_filename", "")
    if is_module and threading.current_thread() is thread and next(modules) % 25 == 0:
        pauses.put(has_forked := threading.Event())
        has_forked.wait(1)  # the fork waits while this thread holds one of the library's locks

modules, pauses, codes = itertools.count(), queue.SimpleQueue(), []
thread = threading.Thread(target=lambda: (first_calls(), pauses.put(None)))
sys.addaudithook(pause_in_imports)
thread.start()
while has_forked := pauses.get():
    if not (child := os.fork()):
        signal.alarm(60)
        os._exit(first_calls())
    has_forked.set()
    codes.append(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
print(len(codes) > 3, set(codes))
"""


def test_child_that_is_forked_during_the_first_calls_of_a_thread_works() -> None:
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", FIRST_CALLS]
    done = subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, timeout=240)
    assert (done.stdout, done.stderr) == ("True {1}\n", "")


@pytest.mark.parametrize("path", ["data", ":memory:"])
def test_child_imports_a_module_that_a_thread_of_its_parent_was_importing(tmp_path, path) -> None:
    (tmp_path / "slow.py").write_text(SLOW_MODULE)
    command = [sys.executable, "-c", PROGRAM, str(tmp_path), path]
    done = subprocess.run(command, cwd=tmp_path, env=ENVIRONMENT, capture_output=True, text=True, timeout=60)
    assert done.stdout == "7\n", done.stderr


@pytest.mark.parametrize(
    "internals",
    [
        pytest.param({"_thread": _thread}, id="no locks"),
        pytest.param({"_module_locks": {}}, id="no thread module"),
        pytest.param({"_thread": _thread, "_module_locks": {"slow": object()}}, id="no weak reference"),
        pytest.param({"_thread": _thread, "_module_locks": {"slow": lambda: object()}}, id="no owner"),
    ],
)
def test_unknown_import_system_is_left_alone(monkeypatch, internals) -> None:
    unfinished = SimpleNamespace(__spec__=SimpleNamespace(_initializing=True))
    monkeypatch.setitem(sys.modules, "slow", unfinished)
    monkeypatch.setattr(imports, "importlib", SimpleNamespace(_bootstrap=SimpleNamespace(**internals)))
    imports.forget_unfinished_imports()
    assert sys.modules["slow"] is unfinished
