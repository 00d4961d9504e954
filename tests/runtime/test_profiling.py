"""A declaration leaves the program's profiler running, and stores the same defaults with it as without it."""

import subprocess
import sys
import threading
from contextvars import ContextVar

import pytest

from streamlog.runtime import greenlets, profiling

PROGRAM = """
import dataclasses, os, sys, time
import streamlog
from streamlog.client.services.flow_registry import latest_values

@dataclasses.dataclass
class Item:
    owners: list[str] = dataclasses.field(default_factory=lambda: ["constant-value"])
    token: str = dataclasses.field(default_factory=lambda: os.environ["TOKEN"])

def after_declaration():
    end = time.process_time() + 0.02
    while time.process_time() < end:
        pass

os.environ["TOKEN"] = "secret-value"
with streamlog.open(":memory:") as cluster:
    {start}
    cluster.declare_topic("items", value=Item, partitions=2)
    after_declaration()
    {stop}
    stored = b"".join(filter(None, latest_values(cluster).values()))
print("after_declaration" in str(report), b"constant-value" in stored, b"secret-value" in stored)
"""
PROFILERS = {
    "sys": (
        "report = set(); sys.setprofile(lambda frame, *_: report.add(frame.f_code.co_name))",
        "sys.setprofile(None)",
    ),
    "cProfile": (
        "import cProfile; profile = cProfile.Profile(); profile.enable()",
        "profile.disable(); report = [entry.code for entry in profile.getstats()]",
    ),
    "pyinstrument": (
        "import pyinstrument; profile = pyinstrument.Profiler(); profile.start()",
        "report = profile.stop().frame_records",
    ),
    "yappi": (
        "import yappi; yappi.start()",
        "yappi.stop(); report = [entry.name for entry in yappi.get_func_stats()]",
    ),
}


@pytest.mark.parametrize(
    ("profiler", "has_gevent"), [*((name, False) for name in PROFILERS), ("yappi", True)]
)
def test_profiler_survives_a_declaration(tmp_path, profiler, has_gevent):
    pytest.importorskip(profiler)
    start, stop = PROFILERS[profiler]
    program = PROGRAM.format(start=start, stop=stop)
    if has_gevent:
        pytest.importorskip("gevent")
        program = "import gevent.monkey; gevent.monkey.patch_all()" + program
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, timeout=120
    )
    assert done.stdout == "True True False\n", done.stderr


def observe(function):
    """Return the result of a profiled call, and whether the profile function has seen the call."""
    codes = []
    result = profiling.profiled_call(function, lambda frame, *_: codes.append(frame.f_code))
    return result, function.__code__ in codes


def test_call_has_the_callers_context():
    variable = ContextVar("variable", default="unset")
    variable.set("set")
    assert observe(lambda: variable.get()) == ("set", True)


def test_call_can_use_a_thread_local_value():
    local = threading.local()
    local.value = 7
    assert observe(lambda: local.value) == (7, True)


def test_call_can_use_a_lock_that_the_caller_holds(monkeypatch):
    def locked():
        with lock:
            return 7

    monkeypatch.setattr(profiling, "WAIT_SECONDS_MAX", 0.01)
    lock = threading.RLock()
    with lock:
        assert observe(locked) == (7, True)


def test_call_needs_no_free_thread(monkeypatch):
    def fail(*_):
        raise RuntimeError("can't start new thread")

    functions = {"start_new_thread": fail, "allocate_lock": threading.Lock}
    monkeypatch.setattr(greenlets, "unpatched", lambda _, name: functions[name])
    assert observe(lambda: 7) == (7, True)


def test_error_reaches_the_caller():
    with pytest.raises(ZeroDivisionError):
        observe(lambda: 1 / 0)
