"""The recorded duration of each test file, and the division of the suite into shards of equal duration."""

import json
from pathlib import Path
from statistics import mean

FILE = "tests/selection/durations.json"


def suite_files(root: Path) -> list[str]:
    return sorted(file.relative_to(root).as_posix() for file in root.glob("tests/**/test_*.py"))


def load(root: Path) -> dict[str, float]:
    """Return the seconds of every test file. A file that has not been recorded counts as an average one."""
    recorded = json.loads((root / FILE).read_text(encoding="utf-8"))
    average = mean(recorded.values() or [1.0])
    return {file: recorded.get(file, average) for file in suite_files(root)}


def save(root: Path, seconds: dict[str, float]) -> None:
    """Record a run of the whole suite. A file whose tests were all deselected takes no time."""
    rounded = {file: round(seconds.get(file, 0.0), 1) for file in suite_files(root)}
    (root / FILE).write_text(json.dumps(rounded, indent=1) + "\n", encoding="utf-8")


def split(seconds: dict[str, float], count: int) -> list[list[str]]:
    """Assign each file, slowest first, to the shard that has the least work so far."""
    shards: list[list[str]] = [[] for _ in range(count)]
    totals = [0.0] * count
    for file in sorted(seconds, key=lambda file: (-seconds[file], file)):
        lightest = totals.index(min(totals))
        shards[lightest].append(file)
        totals[lightest] += seconds[file]
    return shards
