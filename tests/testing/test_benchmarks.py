"""Tests for the `streamlog_benchmark` fixture, with and without pytest-benchmark."""

import json
import os
import subprocess
import sys

import pytest

TEST = """
def test_speed(streamlog_benchmark):
    streamlog_benchmark(id, str, backlog=10, repeats=3)
    streamlog_benchmark(id, str, backlog=20, repeats=3)

def test_other():
    pass
"""


@pytest.fixture
def run(tmp_path):
    def call(*options, test=TEST):
        (tmp_path / "test_speed.py").write_text(test)
        command = [sys.executable, "-m", "pytest", "-p", "pytest_streamlog", *options]
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        environment["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True).stdout

    return call


def test_repeats_become_the_rounds_of_pytest_benchmark(run, tmp_path):
    printed = run("-p", "pytest_benchmark.plugin", "--benchmark-only", "--benchmark-json=saved.json")
    assert "1 passed, 1 skipped" in printed
    calls = json.loads((tmp_path / "saved.json").read_text())["benchmarks"]
    assert [saved["name"] for saved in calls] == ["test_speed", "test_speed#2"]
    for saved in calls:
        seconds = sorted(1 / trial["achieved_rate"] for trial in saved["extra_info"]["streamlog"]["trials"])
        assert [saved["stats"][name] for name in ("min", "median", "max")] == seconds


def test_failed_call_is_not_reported_as_an_unused_fixture(run):
    printed = run("-p", "pytest_benchmark.plugin", test=TEST.replace("backlog=10", "backlog=-1"))
    assert "1 failed, 1 passed" in printed and "not used" not in printed


@pytest.mark.long
@pytest.mark.parametrize("options", [(), ("-p", "pytest_benchmark.plugin", "--benchmark-disable")])
def test_fixture_works_without_pytest_benchmark(run, options):
    printed = run(*options)
    assert "2 passed" in printed and "for a backlog of 10 records" in printed
