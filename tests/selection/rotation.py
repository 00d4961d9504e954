"""The expensive cases of parametrized tests, of which each commit runs a different part.

Only expensive cases are recorded. A new or renamed case therefore runs for every commit until it has been measured.
"""

import json
from collections import defaultdict
from math import ceil
from pathlib import Path

from tests.selection.changes import PACKAGE_RULES

FILE = "tests/selection/expensive.json"
EXPENSIVE_SECONDS = 0.5
PARTS = 5
"""This many consecutive rotations run every case."""
ALWAYS_RUN = ("tests/test_", "tests/docs/", "tests/laws/", "tests/promises/", *PACKAGE_RULES)
"""The prefixes of the tests that run whatever they cost. The project rules are directly in `tests/`."""


def load(root: Path) -> set[str]:
    return set(json.loads((root / FILE).read_text(encoding="utf-8")))


def save(root: Path, seconds: dict[str, float]) -> None:
    """Record the expensive cases that a rotation can omit."""
    expensive = sorted(case for case in seconds if seconds[case] >= EXPENSIVE_SECONDS)
    rotating = [case for cases in _rotating_tests(expensive) for case in cases]
    (root / FILE).write_text(json.dumps(rotating, indent=1) + "\n", encoding="utf-8")


def omitted_cases(expensive: list[str], rotation: int) -> set[str]:
    """Return the cases that a rotation leaves out. Each test keeps at least one of its expensive cases."""
    omitted: set[str] = set()
    for cases in _rotating_tests(expensive):
        kept_count = ceil(len(cases) / PARTS)
        start = rotation * kept_count % len(cases)
        rotated = cases[start:] + cases[:start]
        omitted.update(rotated[kept_count:])
    return omitted


def _rotating_tests(expensive: list[str]) -> list[list[str]]:
    """Return the expensive cases of each test that has several, unless it always runs in full."""
    by_test: dict[str, list[str]] = defaultdict(list)
    for case in expensive:
        if not case.startswith(ALWAYS_RUN):
            by_test[case.partition("[")[0]].append(case)
    return [cases for cases in by_test.values() if len(cases) > 1]
