"""A share group with failing and scheduled jobs, on three simulated brokers with faults."""

import pytest
from msgspec.structs import replace

from streamlog.testing import simulation
from streamlog.testing.checkers import InvariantViolatedError
from streamlog.testing.fuzz.job_queue import EVENTS
from streamlog.testing.fuzz.options import draw
from streamlog.testing.fuzz.workload import Outcome, run
from tests.sim.mutations import mutated
from tests.sim.other_clients import OTHER_CLIENTS
from tests.sim.queue_mutations import QUEUE_MUTATIONS


def run_queue_only(seed: int) -> Outcome:
    options = replace(draw(seed), brokers=3, replication_factor=3, consumer_protocol=False, job_queue=True)
    return run(seed, options, OTHER_CLIENTS | {"administrator-0"})


def test_workload_has_every_kind_of_job() -> None:
    counts = run_queue_only(23).counts
    assert [event for event in (*EVENTS, "elections") if not counts[event]] == []


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 60))
def test_every_job_finishes_once_through_broker_failures(seed: int) -> None:
    run_queue_only(seed)


@pytest.mark.storm
@pytest.mark.parametrize("mutation", QUEUE_MUTATIONS, ids=lambda mutation: mutation.__name__)
def test_mutation_is_detected(mutation) -> None:
    with mutated(mutation), pytest.raises(InvariantViolatedError, match=r"JobsFinishOnce|ScheduledOnce"):
        for seed in range(30):
            run_queue_only(seed)
    assert not simulation._in_use, "the failed run left its cluster open"
