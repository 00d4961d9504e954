"""A client's listeners are unreachable before they are torn down, and its finalizer is silent at exit."""

import gc
import subprocess
import sys

import pytest

from streamlog.client.lifeline import Lifeline


def test_link_is_dead_when_a_lifeline_in_a_cycle_reports_that_it_was_dropped():
    targets = []
    gc.collect()
    gc.disable()  # keeps the lifeline first in the collector's list, so it is cleared while still referenced
    try:
        lifeline = Lifeline()
        link = lifeline._link
        lifeline.on_dropped = lambda: targets.append(link.target() is None)
        cycle = [lifeline]
        cycle.append(cycle)
        del lifeline, cycle
        gc.collect()
    finally:
        gc.enable()
    assert targets == [True]


OUTLIVES_MODULES = """
import os, sys, weakref
import streamlog

cluster = streamlog.open(sys.argv[1])
# Python clears the globals of the modules that are still referenced, in reverse order of import.
os.clients = [cluster.consumer(), cluster.producer()]
sys.kept = (os, {modules})
"""


@pytest.mark.parametrize("modules", ["weakref", "list(sys.modules.values())"], ids=["weakref", "all"])
def test_client_that_outlives_modules_prints_nothing_at_exit(tmp_path, modules):
    command = [sys.executable, "-c", OUTLIVES_MODULES.format(modules=modules), str(tmp_path / "data")]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (result.returncode, result.stderr) == (0, "")
