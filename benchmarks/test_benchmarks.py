"""Run benchmarks under pytest-benchmark: `pytest benchmarks/test_benchmarks.py -m benchmark`.

Use this to compare two commits of streamlog, with `--benchmark-autosave` and `--benchmark-compare`. To
compare streamlog with other systems, use `python -m benchmarks`, which interleaves the contestants.

Each cell runs in quick mode in this process, for three rounds. The cell's own measurements, which exclude its
setup, are in `extra_info`.
"""

from pathlib import Path
from typing import Any

import pytest

from benchmarks.harness import Bench, Cell, Contestant, Metrics, UnavailableError, fresh_directory
from benchmarks.suite import BENCHES

ROUNDS = 3
GROUPS = ("produce", "consume", "durability", "disk")
"""The groups whose cells are short and do not need a new interpreter."""

CELLS = [(bench, one) for bench in BENCHES if bench.group in GROUPS for one in bench.contestants]


@pytest.fixture(autouse=True)
def private_node_id(request: pytest.FixtureRequest) -> None:
    """Restore an attribute that pytest-benchmark 5.3 reads, and that pytest 9.2 no longer has."""
    request.node._nodeid = request.node.nodeid


@pytest.mark.benchmark
@pytest.mark.parametrize(("bench", "contestant"), CELLS, ids=lambda item: item.name)
def test_cell(bench: Bench, contestant: Contestant, benchmark: Any, tmp_path: Path) -> None:
    benchmark.group = bench.name

    def run() -> Metrics:
        with fresh_directory(tmp_path) as directory:
            return contestant.run(Cell(directory, True, bench.params, tmp_path, bench.sync))

    try:
        metrics = benchmark.pedantic(run, rounds=ROUNDS, warmup_rounds=0)
    except UnavailableError as error:
        pytest.skip(str(error))
    benchmark.extra_info.update(metrics)
    assert metrics
    assert all(value >= 0 for name, value in metrics.items() if not name.startswith("overhead"))
