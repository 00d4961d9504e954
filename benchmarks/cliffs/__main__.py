"""Find the ordinary choices that multiply the cost of an operation: `python -m benchmarks.cliffs [CONDITION...]`.

The row `plain` is in microseconds of CPU time for each record or call, in all threads and without syncs. The other
rows are multiples of `plain`, or of `singly` for variants of small batches. A condition alternates with that
baseline, and the best repeat of each counts. The exit status is 1 if a multiple is above 3.
"""

import argparse
import gc
import json
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from benchmarks.cliffs.conditions import CONDITIONS
from benchmarks.cliffs.trial import KEYS, measure

RATIO_MAX: Final = 3
# The interpreter imports its own streamlog before this checkout is on its path.
OTHER_VERSION: Final = """
import json, sys, streamlog
sys.path.insert(0, {root!r})
from benchmarks.cliffs.__main__ import row_of
print(json.dumps(row_of(*{arguments!r})))
"""


def row_of(name: str, rows: int, repeats: int) -> dict[str, float]:
    """Return the figure of each operation under a condition."""
    baseline = CONDITIONS[name].baseline
    best: dict[str, dict[str, float]] = {baseline: {}, name: {}}
    for side in best:
        measure(CONDITIONS[side], KEYS)  # imports the modules
    gc.freeze()  # otherwise a full collection of those would be charged to one operation
    for _ in range(repeats):
        for side, costs in best.items():
            for operation, cost in measure(CONDITIONS[side], rows).items():
                costs[operation] = min(cost, costs.get(operation, cost))
    if name == baseline:
        return best[name]
    return {operation: cost / best[baseline][operation] for operation, cost in best[name].items()}


def row_of_version(python: str, *arguments: object) -> dict[str, float]:
    program = OTHER_VERSION.format(root=str(Path(__file__).parents[2]), arguments=arguments)
    return dict(json.loads(subprocess.check_output([python, "-I", "-c", program])))


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("conditions", nargs="*", default=list(CONDITIONS), help=", ".join(CONDITIONS))
    parser.add_argument("--rows", type=int, default=10_000)
    parser.add_argument("--repeats", type=int, default=3)
    parser.add_argument(
        "--baseline", metavar="PYTHON", help="add another interpreter's streamlog in parentheses"
    )
    options = parser.parse_args(arguments)
    if unknown := set(options.conditions) - set(CONDITIONS):
        parser.error(f"unknown conditions: {', '.join(sorted(unknown))}")
    if options.rows < KEYS:
        parser.error(f"--rows must be at least {KEYS}")
    operations = list(measure(CONDITIONS["plain"], KEYS))
    print(f"| Condition | {' | '.join(operations)} |\n|---|{'--:|' * len(operations)}")
    cliffs = []
    for name in options.conditions:
        row = row_of(name, options.rows, options.repeats)
        cells = {operation: f"{figure:.1f}" for operation, figure in row.items()}
        if options.baseline:
            for operation, figure in row_of_version(
                options.baseline, name, options.rows, options.repeats
            ).items():
                cells[operation] += f" ({figure:.1f})"
        print(f"| {name} | {' | '.join(cells.get(operation, '') for operation in operations)} |", flush=True)
        if name != "plain":
            cliffs += [f"{name} {operation}" for operation, ratio in row.items() if ratio > RATIO_MAX]
    print(f"\nAbove {RATIO_MAX}: {', '.join(cliffs) or 'none'}")
    return 1 if cliffs else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
