"""The documented import paths that `names.json` does not cover keep working."""

import pkgutil
import subprocess
import sys

import pytest


@pytest.mark.parametrize(
    "name",
    [
        "streamlog.columns:Columns",
        "streamlog.files:open_binary",
        "streamlog.metrics:Metrics",
        "streamlog.wire.scram:salted",
    ],
)
def test_documented_import_path_works(name):
    assert callable(pkgutil.resolve_name(name))


def test_simulation_fuzzer_runs_under_its_documented_name():
    command = [sys.executable, "-m", "streamlog.testing.hunt", "--help"]
    assert "--seeds" in subprocess.run(command, capture_output=True, text=True, check=True).stdout
