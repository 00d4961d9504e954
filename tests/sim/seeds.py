"""Simulation runs shared by several tests. Each seed runs only once per process."""

from functools import cache

from streamlog.testing.fuzz.workload import Outcome, Workload


@cache
def cached_run(seed: int) -> tuple[Workload, Outcome]:
    """Run the workload of a seed and return it with its outcome."""
    workload = Workload(seed)
    return workload, workload.run()


def outcome_of(seed: int, without: frozenset[str] = frozenset()) -> Outcome:
    """Return a cached outcome, as a substitute for `hunt.run` in tests of the runner itself."""
    assert not without
    return cached_run(seed)[1]
