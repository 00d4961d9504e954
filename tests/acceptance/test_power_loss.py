"""The guarantees of docs/durability.md hold after a power loss at any point. See power_loss/__main__.py."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from streamlog._native import speedups
from tests.acceptance.power_loss.workload import LAYOUTS

ROOT = Path(__file__).resolve().parents[2]

pytestmark = [
    pytest.mark.skipif(
        sys.platform != "linux", reason="the recorder needs LD_PRELOAD and Linux system calls"
    ),
    pytest.mark.skipif(shutil.which("cc") is None, reason="the recorder needs a C compiler (cc)"),
]


def simulate(sync, layout, count, seed, *more):
    options = [f"--sync={sync}", f"--layout={layout}", f"--count={count}", f"--seed={seed}", *more]
    command = [sys.executable, "-m", "tests.acceptance.power_loss", *options]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True)


def assert_no_anomalies(sync, layout, count, seed, *more):
    done = simulate(sync, layout, count, seed, *more)
    assert done.stdout == f"0 of {count} power losses led to anomalies\n", done.stdout + done.stderr


@pytest.mark.storm
@pytest.mark.parametrize(
    "case",
    [
        "full three",
        "normal one",
        "normal grown",
        "full one --guests",
        "full three --index",
        "normal three --during-recovery",
        "full one --journal=default",
    ],
)
def test_power_loss_leads_to_no_anomaly(case):
    sync, layout, *more = case.split()
    assert_no_anomalies(sync, layout, 16, 1, *more)


@pytest.mark.long
@pytest.mark.parametrize("more", [[], ["--guests"], ["--during-recovery"], ["--journal=default"]])
@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("sync", ["full", "normal"])
def test_many_power_losses_lead_to_no_anomaly(sync, layout, more):
    assert_no_anomalies(sync, layout, 100, 2, *more)


@pytest.mark.storm
@pytest.mark.parametrize(
    "sabotage", ["--ignore-syncs-of=broker-0/data.mdb", "--ignore-syncs-of=JOURNAL", "--without-pin"]
)
def test_missing_sync_or_pin_is_detected(sabotage):
    done = simulate("full", "one", 30, 1, sabotage, "--fail-fast")
    assert done.returncode == 1 and done.stdout.endswith("led to anomalies\n"), done.stdout + done.stderr


@pytest.mark.storm
@pytest.mark.skipif(speedups is None, reason="only the C extension syncs ranges")
def test_missing_partial_sync_is_detected():
    done = simulate("full", "three", 30, 1, "--ignore-partial-syncs", "--fail-fast")
    assert done.returncode == 1 and done.stdout.endswith("led to anomalies\n"), done.stdout + done.stderr
