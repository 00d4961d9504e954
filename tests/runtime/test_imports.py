"""Forking a process with a shared directory while another thread is importing a module."""

from __future__ import annotations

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
with streamlog.open(sys.argv[1] + "/data", shared=True):
    threading.Thread(target=__import__, args=["slow"]).start()
    is_importing.wait()
    if not (child := os.fork()):
        signal.alarm(20)
        from slow import VALUE
        os._exit(VALUE)
    may_finish.set()
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


def test_child_imports_a_module_that_a_thread_of_its_parent_was_importing(tmp_path) -> None:
    (tmp_path / "slow.py").write_text(SLOW_MODULE)
    command = [sys.executable, "-c", PROGRAM, str(tmp_path)]
    done = subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, timeout=60)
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
