"""A program that a release has started continues with the results that it would have had without the upgrade."""

from __future__ import annotations

import re
from functools import cache
from pathlib import Path

import pytest

from tests.promises.archives import extract, scratch_directory
from tests.promises.behavior.programs import PROGRAMS, run_round

FOLDER = Path(__file__).parent
ARCHIVES = [path for program in PROGRAMS for path in sorted(FOLDER.glob(f"*/behavior/{program}.zip"))]

UP_TO_0_4_0 = {"1fc93dee", "2b51ac24", "6f77554a", "9121895d", "ade8dc3c", "f7d9e60a"}
# The queries of these releases keep their column types, and write a decimal key with its trailing zeros.
EQUIVALENTS = {
    r", tzinfo=datetime\.timezone\.utc": "",
    r"UUID\(('.*?')\)": r"\1",
    r"datetime\.timedelta\(seconds=(\d+)\)": r"'PT\1S'",
}
DECIMAL_KEYS = {"by_many", "kinds", "same_amount"}


def comparable(name, lines):
    """Return a query's results without the differences that depend on the release that created it."""
    for pattern, replacement in EQUIVALENTS.items():
        lines = [re.sub(pattern, replacement, line) for line in lines]
    if name.split()[0] not in DECIMAL_KEYS:
        return lines
    without_partitions = (re.sub(r"^\[\d+, ", "[", line) for line in lines)
    return sorted(re.sub(r"\.0+\b|(\.\d*[1-9])0+\b", r"\1", line) for line in without_partitions)


@cache
def results_without_upgrade(program):
    with scratch_directory():
        run_round(PROGRAMS[program], 0)
        return run_round(PROGRAMS[program], 1)


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: f"{path.parents[1].name}-{path.stem}")
def test_program_continues_in_the_directory_of_a_release(archive, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    extract(archive, tmp_path)
    found, expected = run_round(PROGRAMS[archive.stem], 1), results_without_upgrade(archive.stem)
    assert any(expected.values())
    if archive == FOLDER / "f7d9e60a" / "behavior" / "declarations.zip":
        # It stored neither nullability nor enum values, so these classes cannot be told from unchanged ones.
        expected = expected | {name: ["accepted"] for name in ("required", "fewer_choices", "to_enum")}
    if archive.parents[1].name in UP_TO_0_4_0 and archive.stem in ("sql-aggregates", "sql-joins"):
        found, expected = ({name: comparable(name, one[name]) for name in one} for one in (found, expected))
    assert found == expected


def test_every_archive_has_its_program():
    assert {path.stem for path in FOLDER.glob("*/behavior/*.zip")} == set(PROGRAMS)
