"""Tests for the exactly-once workers of the simulation workload."""

from types import SimpleNamespace
from typing import Any

import streamlog
from streamlog.testing import Simulation
from streamlog.testing.fuzz.pipeline import Pipeline
from streamlog.testing.transaction_checkers import ExactlyOnce
from tests.sim.seeds import cached_run


def test_run_copies_everything_and_has_committed_and_aborted_transactions() -> None:
    workload, outcome = cached_run(3)
    checker = workload.checks[ExactlyOnce]
    assert len(checker.copied) > 100
    assert outcome.counts["committed transactions"] > 20 and outcome.counts["aborted transactions"] > 0
    assert outcome.counts["workers that left early"]


def test_pipeline_lag_includes_open_transactions() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", sync="off", runtime=simulation) as cluster:
        workload: Any = SimpleNamespace(
            seed=1,
            cluster=cluster,
            simulation=simulation,
            options=SimpleNamespace(session_timeout_ms=6_000, replication_factor=1),
            without=frozenset({"worker-0", "worker-1"}),
        )
        pipeline = Pipeline(workload)
        pipeline.create({})
        assert pipeline.lag() == ""
        producer = cluster.producer(transactional_id="p", transaction_timeout_ms=4_000)
        transaction = producer.transaction()
        transaction.__enter__()
        producer.send("copies", b"lost=1", partition=0)
        producer.flush()
        assert pipeline.lag() == "a transaction is open; copies are stable up to {'copies-0': 0}"
        simulation.sleep(6)
        assert pipeline.lag() == "", "the transaction timed out and was aborted"
