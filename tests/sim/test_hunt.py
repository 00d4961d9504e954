"""Seeded cluster simulations with clients and faults, and their reproducibility across processes.

A failing seed prints the command that reproduces it. `make sim` runs 100 seeds and `make long` runs 2,000.
"""

import gc
import logging
import multiprocessing
import os
import threading
import weakref

import pytest

from streamlog.testing.fuzz import hunt
from streamlog.testing.fuzz.hunt import parse_seeds
from streamlog.testing.fuzz.options import draw
from streamlog.testing.fuzz.workload import FAULTS_MIN, OPERATIONS_MIN, SECONDS_MIN, Workload
from tests.sim.seeds import cached_run, outcome_of
from tests.support.processes import said_by

pytestmark = pytest.mark.storm


@pytest.mark.parametrize("seed", [3])
def test_seed_runs_enough_operations_and_faults(seed: int) -> None:
    _, outcome = cached_run(seed)
    assert outcome.operations >= OPERATIONS_MIN and outcome.virtual_seconds >= SECONDS_MIN
    assert sum(outcome.counts[kind] for kind in hunt.KINDS) >= FAULTS_MIN
    assert outcome.counts["elections"]


def test_committed_records_survive_power_losses_of_the_last_in_sync_replica() -> None:
    """Run the seeds with eligible leader replicas until one has had such a loss. Each run checks itself."""
    seeds = [seed for seed in range(40) if draw(seed).cluster.get("eligible_leader_replicas")]
    assert any(outcome_of(seed).counts["losses of the last in-sync replica"] for seed in seeds)


@pytest.mark.parametrize("seed", [8])
def test_seed_leaks_no_workload_and_no_threads(seed: int) -> None:
    threads = set(threading.enumerate())  # a thread of an earlier test may still be exiting
    workload = Workload(seed)
    workload.run()
    known = weakref.ref(workload)
    del workload
    gc.collect()
    assert known() is None
    assert set(threading.enumerate()) <= threads


def test_seed_gives_the_same_result_in_every_process() -> None:
    program = (
        "from streamlog.testing.fuzz.workload import run\n"
        "o = run(5)\n"
        "print(o.digest, o.operations, sorted(o.counts.items()))"
    )
    assert len(said_by(program, "0", "4242")) == 1


def test_parse_seeds_accepts_lists_and_ranges() -> None:
    assert parse_seeds("3") == [3]
    assert parse_seeds("1,5,7-9") == [1, 5, 7, 8, 9]
    with pytest.raises(ValueError):
        parse_seeds("many")


def test_command_reports_event_counts_and_missing_required_events(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(hunt, "run", outcome_of)
    assert hunt.hunt([3], required=("elections",)) == 0
    assert hunt.hunt([3], required=("elections", "miracles")) == 1
    output = capsys.readouterr().out
    assert "never occurred: miracles" in output and "1 seeds in" in output and "elections" in output


def test_failing_seed_prints_how_to_reproduce_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    from streamlog.core.replica import leadership

    monkeypatch.setattr(leadership, "high_watermark", lambda known, state, *_: state.log_end_offset)
    level = logging.getLogger("streamlog").level
    assert hunt.main(["--seeds", "3"]) == 1
    assert logging.getLogger("streamlog").level == level  # the run restores the logging level
    output = capsys.readouterr().out
    assert "--seeds 3" in output and "Options(" in output and "failed seeds: 3" in output


@pytest.mark.long
def test_2000_seeds() -> None:
    assert hunt.hunt(list(range(2_000)), jobs=os.cpu_count() or 1) == 0


def test_each_worker_process_is_pinned_to_a_cpu(monkeypatch: pytest.MonkeyPatch) -> None:
    workers_started = multiprocessing.get_context("spawn").Value("i", 0)
    affinities: list[set[int]] = []
    monkeypatch.setattr(hunt.os, "sched_getaffinity", lambda pid: {3, 5}, raising=False)
    monkeypatch.setattr(
        hunt.os, "sched_setaffinity", lambda pid, given: affinities.append(given), raising=False
    )
    for _ in range(3):
        hunt._pin_to_cpu(workers_started)
    assert affinities == [{3}, {5}, {3}]
