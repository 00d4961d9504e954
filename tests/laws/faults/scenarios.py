"""The registry of the scenarios in `subjects/`.

A scenario is a generator. It injects faults into a cluster, and yields what its clients see as (label, value).
"""

from collections.abc import Callable, Iterator
from importlib import import_module
from typing import NamedTuple

from tests.laws.faults.clusters import Cluster

SUBJECTS = (
    *("producers", "elections", "consumers", "transactions", "administration", "metadata"),
    *("crashes", "splits", "coordinators"),
)
Answers = dict[str, object]
Steps = Callable[[Cluster], Iterator[tuple[str, object]]]


class Scenario(NamedTuple):
    steps: Steps
    needs_protocol: bool
    """Whether it uses a request or a field that streamlog's own clients do not have."""
    falls_below_min_isr: bool
    """Whether an ISR falls below its minimum, which is when eligible leader replicas can matter."""

    @property
    def name(self) -> str:
        return self.steps.__name__

    def run(self, cluster: Cluster) -> Answers:
        answers: Answers = {}
        try:
            for label, value in self.steps(cluster):
                assert label not in answers, f"{self.name} yields {label!r} twice"
                answers[label] = value
        except Exception as error:
            raise AssertionError(f"{self.name} failed after the answers {answers}") from error
        finally:
            cluster.repair()
            cluster.clients.close()
        return answers


_scenarios: dict[str, Scenario] = {}


def scenario(*, needs_protocol: bool = False, falls_below_min_isr: bool = False) -> Callable[[Steps], Steps]:
    def register(steps: Steps) -> Steps:
        _scenarios[steps.__name__] = Scenario(steps, needs_protocol, falls_below_min_isr)
        return steps

    return register


def all_scenarios() -> dict[str, Scenario]:
    for subject in SUBJECTS:
        import_module(f"tests.laws.faults.subjects.{subject}")
    return _scenarios
