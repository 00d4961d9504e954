"""The options that select a part of the suite, in a small project."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.selection import changes, durations, plugin, rotation

SOURCE = """
import pytest
def test_one(): pass
def test_one_skipped(): pytest.skip()
"""


@pytest.fixture
def project(tmp_path):
    """Return a project in which `test_new.py` has no recorded duration, and a recorded file was deleted."""
    (tmp_path / "tests/selection").mkdir(parents=True)
    (tmp_path / "pytest.ini").write_text("[pytest]")
    for name in ("slow", "fast", "new"):
        (tmp_path / f"tests/test_{name}.py").write_text(SOURCE)
    recorded = {"tests/test_slow.py": 900, "tests/test_fast.py": 100, "tests/test_deleted.py": 200}
    (tmp_path / durations.FILE).write_text(json.dumps(recorded))
    return tmp_path


def run_pytest(project, *arguments):
    environment = {
        **os.environ,
        "PYTHONPATH": str(Path(__file__).parents[2]),
        "PYTEST_ADDOPTS": "-p xdist.plugin -p tests.selection.plugin",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    command = [sys.executable, "-m", "pytest", "tests", *arguments]
    done = subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True)
    return done.stdout + done.stderr


def test_shards_are_balanced_and_include_new_files(project):
    assert plugin.omitted_files(project, None, "1/2") == {"tests/test_fast.py", "tests/test_new.py"}
    assert plugin.omitted_files(project, None, "2/2") == {"tests/test_slow.py"}


@pytest.mark.parametrize("shard", ["0/2", "3/2", "2", ""])
def test_invalid_shard_is_rejected(project, shard):
    with pytest.raises(pytest.UsageError, match="expected I/N"):
        plugin.omitted_files(project, None, shard)


def test_second_run_omits_only_the_tests_that_passed(project):
    assert " 2 passed, 2 skipped in " in run_pytest(project, "-n1", "--shard=2/2", "--record-passed=passed")
    assert " 1 passed, 3 skipped, 2 deselected in " in run_pytest(project, "--deselect-from=passed")


def test_durations_are_recorded_only_for_the_whole_suite(project):
    assert "run `pytest tests --record-durations`" in run_pytest(project, "--record-durations", "-k", "fast")
    run_pytest(project, "--record-durations")
    recorded = json.loads((project / durations.FILE).read_text())
    assert list(recorded) == ["tests/test_fast.py", "tests/test_new.py", "tests/test_slow.py"]
    assert rotation.load(project) == set()


def test_rotation_runs_the_last_cheap_case_and_a_part_of_the_expensive_ones(project):
    (project / "tests/selection/test_many.py").write_text(
        "import pytest\n@pytest.mark.parametrize('n', range(20))\ndef test_many(n): assert n < 19"
    )
    rotation.save(
        project, {f"tests/selection/test_many.py::test_many[{n}]": 5 if n < 6 else 0.01 for n in range(20)}
    )
    assert " 1 failed, 18 passed, 3 skipped, 4 deselected in " in run_pytest(project, "--rotation=7")


def test_changes_include_commits_edits_and_new_files(project, monkeypatch):
    for name in [name for name in os.environ if name.startswith("GIT_")]:
        monkeypatch.delenv(name)  # In a Git hook, these point to the real repository.
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)

    def git(*commands):
        for command in commands:
            identity = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
            subprocess.run(["git", *identity, *command.split()], cwd=project, check=True)

    git("init -b main", "add .", "commit -m start", "branch feature", "rm pytest.ini", "commit -m other")
    with pytest.raises(pytest.exit.Exception, match="nothing has changed since main"):
        plugin.omitted_files(project, "main", None)
    with pytest.raises(pytest.UsageError, match="cannot list the changes since 'mian'"):
        plugin.omitted_files(project, "mian", None)
    git("switch feature", "mv tests/test_fast.py tests/test_moved.py", "commit -m move")
    for name in ("new", "untracked"):
        (project / f"tests/test_{name}.py").write_text("")
    expected = [f"tests/test_{name}.py" for name in ("fast", "moved", "new", "untracked")]
    assert changes.changed_files(project, "main") == expected
    assert plugin.omitted_files(project, "main", None) == {"tests/test_slow.py"}
