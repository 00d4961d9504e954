"""Programs get the results, Python types, sink tables and warnings that they got from each release."""

from __future__ import annotations

import difflib
import json
import re
from pathlib import Path

import pytest

from tests.promises.archives import extract
from tests.promises.behavior.corrections import CORRECTIONS, NEW_WARNINGS, Correction
from tests.promises.behavior.observations import Observations, observe
from tests.promises.behavior.programs import PROGRAMS, ROUNDS
from tests.support.extras import HAS_ARROW

FOLDER = Path(__file__).parent
RECORDINGS = [
    (path.parents[1].name, program)
    for program in PROGRAMS
    for path in sorted(FOLDER.glob(f"*/behavior/{program}.json"))
]


def recorded(release: str) -> Observations:
    """Return all results of a release, by `PROGRAM/DIRECTORY/RESULT`."""
    return {
        f"{path.stem}/{directory}/{name}": lines
        for path in (FOLDER / release / "behavior").glob("*.json")
        for directory, observations in json.loads(path.read_text(encoding="utf-8")).items()
        for name, lines in observations.items()
    }


def corrected(results: Observations, correction: Correction) -> Observations:
    return results | {
        name: sorted(filter(None, (re.sub(correction.old, correction.new, line) for line in lines)))
        for name, lines in results.items()
        if re.fullmatch(correction.results, name)
    }


def expected(release: str) -> Observations:
    results = recorded(release)
    for correction in CORRECTIONS.get(release, []):
        results = corrected(results, correction)
    return results | {
        f"{run}/warning {warning.name} for {subject}": ["logged"]
        for warning in NEW_WARNINGS.get(release, [])
        for run in warning.runs
        for subject in warning.subjects
    }


def as_lines(results: Observations, prefix: str) -> list[str]:
    names = [name for name in sorted(results) if HAS_ARROW or not re.search("Arrow|Parquet", name)]
    return [f"{name}: {line}" for name in names if name.startswith(prefix) for line in results[name]]


@pytest.mark.parametrize("directory", ROUNDS)
@pytest.mark.parametrize(("release", "program"), RECORDINGS)
def test_program_behaves_as_it_did(release, program, directory, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    if directory == "stored":
        extract(FOLDER / release / "behavior" / f"{program}.zip", tmp_path)
    prefix = f"{program}/{directory}/"
    found = {prefix + name: lines for name, lines in observe(PROGRAMS[program], ROUNDS[directory]).items()}
    before, now = as_lines(expected(release), prefix), as_lines(found, prefix)
    if now != before:
        pytest.fail(
            "\n".join(difflib.unified_diff(before, now, release, "now", n=0, lineterm="")), pytrace=False
        )


def test_every_program_is_recorded_and_every_recording_runs():
    assert {path.stem for path in FOLDER.glob("*/behavior/*.json")} == set(PROGRAMS)


def test_every_correction_changes_a_recorded_result():
    for release, corrections in CORRECTIONS.items():
        results = recorded(release)
        assert [one for one in corrections if corrected(results, one) == results] == []
