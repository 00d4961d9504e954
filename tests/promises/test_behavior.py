"""A program that a release has started continues with the results that it would have had without the upgrade."""

from __future__ import annotations

from functools import cache
from pathlib import Path

import pytest

from tests.promises.archives import extract, scratch_directory
from tests.promises.behavior.programs import PROGRAMS, run_round

FOLDER = Path(__file__).parent
ARCHIVES = [path for program in PROGRAMS for path in sorted(FOLDER.glob(f"*/behavior/{program}.zip"))]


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
    assert found == expected


def test_every_archive_has_its_program():
    assert {path.stem for path in FOLDER.glob("*/behavior/*.zip")} == set(PROGRAMS)
