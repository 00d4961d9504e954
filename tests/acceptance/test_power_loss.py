"""The guarantees of docs/durability.md hold after a power loss at any point. See power_loss/__main__.py."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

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


def assert_no_anomalies(sync, layout, count, seed):
    done = simulate(sync, layout, count, seed)
    assert done.stdout == f"0 of {count} power losses led to anomalies\n", done.stdout + done.stderr


@pytest.mark.storm
@pytest.mark.parametrize(
    ("sync", "layout"), [("full", "three"), ("normal", "one"), ("normal", "three"), ("normal", "grown")]
)
def test_power_loss_leads_to_no_anomaly(sync, layout):
    assert_no_anomalies(sync, layout, count=15, seed=1)


@pytest.mark.long
@pytest.mark.parametrize("seed", [2, 3])
@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("sync", ["full", "normal"])
def test_many_power_losses_lead_to_no_anomaly(sync, layout, seed):
    assert_no_anomalies(sync, layout, count=100, seed=seed)


@pytest.mark.storm
def test_disk_that_ignores_syncs_is_detected():
    done = simulate("full", "one", 5, 1, "--ignore-syncs-of=broker-0")
    assert done.returncode == 1 and "CorruptStoreError" in done.stdout, done.stdout + done.stderr
