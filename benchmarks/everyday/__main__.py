"""Print the tables of small operations for the performance page. Needs Linux and a C compiler.

python -m benchmarks.everyday [--baseline NAME PYTHON] [--seconds 200]
"""

import argparse
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from benchmarks.report import format_median, format_spread
from benchmarks.web_writes import compile_slow_disk

ROWS = {
    "write": "One write",
    "four": "Four writing processes",
    "event": "Read a key and append",
    "job": "A job, until its acceptance is stored",
    "transaction": "Read, write and commit in a transaction",
    "script": "A script that stores one record",
}
Repeats = list[dict[str, float]]
"""For each repeat, the operations per second of each row."""


def measure(python: str, module: str, scratch: Path, variables: dict[str, str]) -> dict[str, float]:
    """Run one system's rows in a new process and directory."""
    environment = os.environ | variables
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    program = f"import json, benchmarks.everyday.{module} as system; print(json.dumps(system.measure()))"
    with tempfile.TemporaryDirectory(dir=scratch) as directory:
        # With the whole repository on its path, a baseline would import this version of streamlog.
        Path(directory, "benchmarks").symlink_to(Path(__file__).resolve().parents[1])
        return json.loads(subprocess.check_output([python, "-c", program], cwd=directory, env=environment))


def table(disk: str, results: dict[str, Repeats]) -> str:
    compared = [name for name in results if name != "SQLite"]
    heading = [disk, "streamlog", "SQLite", *(f"Relative speed, {name}" for name in compared)]
    lines = [heading, ["---"] * len(heading)]
    for row, title in ROWS.items():
        absolute = [_absolute(row, results[name]) for name in ("streamlog", "SQLite")]
        lines.append(
            [title, *absolute, *(_relative(row, results[name], results["SQLite"]) for name in compared)]
        )
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def _absolute(row: str, repeats: Repeats) -> str:
    if row == "four":
        return format_median("writes_per_s", [rates[row] for rates in repeats])
    return format_median("time_ms", [1e3 / rates[row] for rates in repeats])


def _relative(row: str, repeats: Repeats, sqlite: Repeats) -> str:
    ratios = [rates[row] / other[row] for rates, other in zip(repeats, sqlite, strict=True) if row in rates]
    return format_spread("ratio", ratios) if ratios else ""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument(
        "--baseline", nargs=2, metavar=("NAME", "PYTHON"), help="an interpreter with another version"
    )
    parser.add_argument(
        "--seconds", type=float, default=200, help="repeat while another repeat fits in this time"
    )
    parser.add_argument("--dir", type=Path, default=Path(), help="a directory on the disk to measure")
    options = parser.parse_args()
    modules = {"streamlog": "guest", "SQLite": "sqlite", "socket limit": "limit"}
    systems = {name: (sys.executable, module) for name, module in modules.items()}
    if options.baseline:
        systems[options.baseline[0]] = os.path.abspath(options.baseline[1]), "guest"
    with tempfile.TemporaryDirectory(dir=options.dir.resolve()) as directory:
        scratch = Path(directory)
        compile_slow_disk(scratch)
        disks = {"This disk": {}, "Slow disk": {"LD_PRELOAD": str(scratch / "slow_disk.so")}}
        results: dict[str, dict[str, Repeats]] = {disk: {name: [] for name in systems} for disk in disks}
        repeats, began = 0, time.monotonic()
        while not repeats or (time.monotonic() - began) * (repeats + 1) / repeats < options.seconds:
            for disk, variables in disks.items():
                for name in random.sample(list(systems), len(systems)):
                    results[disk][name].append(measure(*systems[name], scratch, variables))
            repeats += 1
    print(*(table(disk, results[disk]) for disk in disks), f"Repeats: {repeats}.", sep="\n\n")


if __name__ == "__main__":
    main()
