"""Connectors resume from the positions that an earlier release stored."""

import sqlite3
import zipfile
from contextlib import closing
from pathlib import Path

import pytest

from tests.promises.connectors import add_input, line, run_connectors

ARCHIVES = sorted(Path(__file__).parent.glob("*/connectors.zip"))


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: path.parent.name)
def test_connectors_resume_without_gaps_or_duplicates(archive, tmp_path, monkeypatch):
    with zipfile.ZipFile(archive) as packed:
        packed.extractall(tmp_path)
    monkeypatch.chdir(tmp_path)
    with closing(sqlite3.connect("report.db")) as report, report:
        report.execute("DELETE FROM orders WHERE id = 1")  # A sink that starts from scratch would restore it.
    add_input(range(4, 6))
    lines = [line(number) for number in range(1, 6)]
    # The stored records keep their timestamps, so retention must not apply however old the archive is.
    assert run_connectors(sync="off", log_retention_ms=-1) == {
        "lines": lines,
        "orders": [1, 2, 3, 4, 5],
        "copy.txt": lines,
        "report.db": [2, 3, 4, 5],
    }
