"""The test files that `make quick` chooses for a change."""

from pathlib import Path

import pytest

from tests.selection import changes, durations

SOURCES = {
    "tests/sql/pull/test_scans.py": "",
    "tests/sql/pull/test_sibling.py": "",
    "tests/sql/test_layer.py": "",
    "tests/ui/pages.py": "from streamlog.sql.pull import (\n    other,\n    scans,\n)",
    "tests/ui/test_importer.py": "from .pages import render",
    "tests/cli/conftest.py": "COMMAND = ['python', '-m', 'tests.server']",
    "tests/cli/test_caller.py": "cluster.sql('SHOW TOPICS')",
    "tests/docs/test_pages.py": "",
    "tests/wire/test_unrelated.py": "",
}


@pytest.fixture
def select(tmp_path, monkeypatch):
    """Return a function that selects from files of one second each, and returns their short names."""
    for file, source in SOURCES.items():
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / file).write_text(source)
    seconds = dict.fromkeys(durations.suite_files(tmp_path), 1.0)

    def select(changed, budget_seconds):
        monkeypatch.setattr(changes, "BUDGET", (budget_seconds + 0.5) / len(seconds))
        selected = changes.Suite(tmp_path, seconds).select([changed])
        return {Path(file).stem.removeprefix("test_") for file in selected}

    return select


@pytest.mark.parametrize("budget_seconds", range(8))
def test_nearest_files_fill_the_budget(select, budget_seconds):
    nearest_first = ["scans", "sibling", "importer", "layer", "caller"]
    assert select("streamlog/sql/pull/scans.py", budget_seconds) == set(nearest_first[: budget_seconds or 1])


@pytest.mark.parametrize(
    ("changed", "budget_seconds", "expected"),
    [
        ("tests/wire/test_unrelated.py", 0, {"unrelated"}),
        ("tests/test_deleted.py", 7, set()),
        ("tests/server.py", 7, {"caller"}),
        ("tests/sql/conftest.py", 7, {"scans", "sibling", "layer"}),
        ("tests/sql/samples/rows.json", 7, {"layer"}),
        ("streamlog/ui/static/console.js", 7, {"importer"}),
        ("README.md", 0, {"pages"}),
    ],
)
def test_other_files_select_the_tests_that_use_them(select, changed, budget_seconds, expected):
    assert select(changed, budget_seconds) == expected


def test_package_rules_exist(pytestconfig):
    assert changes.PACKAGE_RULES.issubset(durations.suite_files(pytestconfig.rootpath))
