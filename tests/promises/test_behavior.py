"""A program that a release has started continues with the results that it would have had without the upgrade."""

import re
from functools import cache
from pathlib import Path

import pytest

from tests.promises.archives import extract, scratch_directory
from tests.promises.behavior.programs import PROGRAMS, run_round

FOLDER = Path(__file__).parent
ARCHIVES = [path for program in PROGRAMS for path in sorted(FOLDER.glob(f"*/behavior/{program}.zip"))]

UP_TO_0_4_0 = {"1fc93dee", "2b51ac24", "6f77554a", "9121895d", "ade8dc3c", "f7d9e60a"}
# Their queries have no zones in their keys.
TIME_KEYS = ("by_time rows", "kinds rows")
KEPT_TYPES = {r", tzinfo=datetime\.timezone\.utc": ""}
# This one wrote no zones at all, so its queries keep naive times. A copy also keeps its strings.
WITHOUT_ZONES = "f7d9e60a"
KEPT_STRINGS = {
    r"text_for_uuid=UUID\(('.*?')\)": lambda match: f"text_for_uuid={match[1].upper()}",
    r"UUID\(('.*?')\)": r"\1",
    r"datetime\.timedelta\(seconds=(\d+)\)": r"'PT\1S'",
}
# Their groups keep the spellings of their keys, and so their partitions.
DECIMALS = {"Decimal('100')": "Decimal('100.00')", "Decimal('9.5')": "Decimal('9.50')"}
KEPT_KEYS = {
    "by_many rows": DECIMALS,
    "kinds rows": DECIMALS,
    "by_many keys": {'[0, b\'["100",': '[1, b\'["100.00",', '[1, b\'["9.5",': '[0, b\'["9.50",'},
    "kinds keys": {
        '[1, b\'["paid","2026-01-05T08:00:00","100"]': '[0, b\'["paid","2026-01-05T08:00:00","100.00"]',
        '"9.5"': '"9.50"',
    },
    "same_amount keys": {"[0, b'100']": "[1, b'100.00']", "[0, b'9.5']": "[1, b'9.50']"},
    "total store": {"[100, ": "[100.00, ", "[9.5, ": "[9.50, "},
    "total bytes": {
        "0, key: b'100'": "1, key: b'\"100.00\"'",
        "key: b'20.25'": "key: b'\"20.25\"'",
        "key: b'9.5'": "key: b'\"9.50\"'",
    },
    "placed bytes": {
        "partition: 1": "partition: 0",
        "07:00:00Z": "09:00:00+02:00",
        "08:00:00Z": "10:00:00+02:00",
        "09:00:00Z": "11:00:00+02:00",
    },
}
FILES = ("csv", "jsonl", "parquet")


def as_continued(release, program, results):
    """Change the results of a new program into those of one that a release up to 0.4.0 has started."""
    results = dict(results)
    for name, lines in results.items():
        types = KEPT_TYPES | (KEPT_STRINGS if release == WITHOUT_ZONES and name == "copied" else {})
        is_of_query = program in ("sql-aggregates", "sql-joins") or name == "copied"
        if is_of_query and (release == WITHOUT_ZONES or name in TIME_KEYS):
            for pattern, replacement in types.items():
                lines = [re.sub(pattern, replacement, line) for line in lines]
        if name.endswith(" jsonl"):  # Only a new export has the keys.
            lines = [re.sub(r'^\{"key":"[^"]*",', "{", line) for line in lines]
        for new, kept in KEPT_KEYS.get(name, {}).items():
            lines = [line.replace(new, kept) for line in lines]
        results[name] = sorted(lines)
    if program == "sinks":  # Their exports of a table stop at an update, and keep their rows.
        for kind in filter(lambda kind: f"customers {kind}" in results, FILES):
            results[f"update {kind}"] = ["ConnectorError"]
            results[f"updated {kind}"] = results[f"customers {kind}"]
    return results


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
    if archive.parents[1].name in UP_TO_0_4_0:
        expected = as_continued(archive.parents[1].name, archive.stem, expected)
    assert found == expected


def test_every_archive_has_its_program():
    assert {path.stem for path in FOLDER.glob("*/behavior/*.zip")} == set(PROGRAMS)
