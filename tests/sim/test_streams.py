"""A streams application gives the same results with and without broker crashes, pauses and network faults."""

import random
from collections import Counter
from types import SimpleNamespace

import pytest

import streamlog
from streamlog.errors import StreamlogError
from streamlog.streams.running.run_state import open_engine
from streamlog.testing import Simulation
from streamlog.testing.fuzz.faults import Adversary
from tests.streams.three_programs import expected, fill, found, make_topics, program

NUMBERS = range(300)
FAULTS = 12


def work_slowly(app, simulation, counts):
    """Slow down the application, so that faults occur while it is processing."""
    engine = open_engine(app.program)
    step = engine.step

    def slow_step(timeout):
        simulation.sleep(0.1)
        count = step(timeout)
        counts["steps"] += count > 0
        return count

    engine.step = slow_step


def run_with_faults(seed):
    """Run the application under faults, check its results, and return the event counts."""
    simulation, counts = Simulation(seed), Counter()
    options = {"brokers": 3, "default_replication_factor": 3, "min_insync_replicas": 2, "sync": "off"}
    with streamlog.open(":memory:", runtime=simulation, **options) as cluster:
        make_topics(cluster, 3)
        fill(cluster, NUMBERS)
        workload = SimpleNamespace(
            seed=seed,
            cluster=cluster,
            simulation=simulation,
            without=frozenset(),
            counts=counts,
            is_administering=False,
        )
        adversary = Adversary(workload)
        apps = []

        def run():
            while not counts["finished"]:
                apps.append(program(cluster))
                try:
                    work_slowly(apps[-1], simulation, counts)
                    apps[-1].run()
                except StreamlogError as error:
                    simulation.note(f"application: {type(error).__name__}: {str(error)[:200]}")
                    counts[type(error).__name__] += 1
                    simulation.sleep(0.5)

        task = simulation.spawn("application", run)
        rng = random.Random(f"streams {seed}")
        while adversary.faults < FAULTS:
            simulation.sleep(rng.uniform(0.05, 1.0))
            adversary.act()
        counts["steps under faults"] = counts["steps"]
        adversary.end_all()
        counts["finished"] = 1
        while not task.join(500):
            apps[-1].stop()
        program(cluster).run(stop_at_end=True)
        assert found(cluster) == expected(NUMBERS)
    return counts


@pytest.mark.parametrize("seed", [1])
def test_results_are_correct_under_faults(seed):
    run_with_faults(seed)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2, 42))
def test_results_are_correct_under_faults_for_many_seeds(seed):
    run_with_faults(seed)
