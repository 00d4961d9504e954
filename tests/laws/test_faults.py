"""Law 9: under a fault, a client sees what it would see on Apache Kafka, or the manual lists the difference.

The scenarios are in `faults/subjects/`, and Kafka's answers to them in `faults/answers.json`.
`tests/integration/kafka/test_same_fault_answers.py` checks those answers on real brokers.
"""

from pathlib import Path

import pytest

from tests.laws.faults import answers
from tests.laws.faults.brokers import listening_brokers, simulated_brokers
from tests.laws.faults.own_clients import OwnCluster
from tests.laws.faults.scenarios import all_scenarios

SCENARIOS = all_scenarios()
MANUAL = Path(__file__).parents[2] / "docs" / "differences-from-kafka.md"


def cases(*, own_clients: bool):
    """Yield the scenarios, each with and without eligible leader replicas.

    A run through the listener takes real time, so there they are only disabled where it can matter.
    """
    for name, scenario in SCENARIOS.items():
        if own_clients and scenario.needs_protocol:
            continue
        yield pytest.param(scenario, True, id=name)
        if own_clients or scenario.falls_below_min_isr:
            yield pytest.param(scenario, False, id=f"{name}-not-eligible")


@pytest.mark.parametrize(("scenario", "eligible"), list(cases(own_clients=False)))
def test_kafka_client_gets_kafkas_answers(scenario, eligible, warned):
    pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")
    from tests.laws.faults.network_clients import NetworkCluster

    with listening_brokers(eligible) as brokers:
        cluster = NetworkCluster(brokers)
        cluster.create_probes()
        seen = scenario.run(cluster)
    warned.take()  # Faults are logged as warnings.
    assert seen == answers.expected(scenario.name, own_clients=False, eligible_leader_replicas=eligible)


@pytest.mark.parametrize(("scenario", "eligible"), list(cases(own_clients=True)))
def test_own_client_gets_kafkas_answers(scenario, eligible, warned, request):
    with simulated_brokers(eligible, seed=request.config.option.cells_seed) as brokers:
        cluster = OwnCluster(brokers)
        cluster.create_probes()
        seen = scenario.run(cluster)
    warned.take()
    assert seen == answers.expected(scenario.name, own_clients=True, eligible_leader_replicas=eligible)


def test_every_scenario_has_recorded_answers():
    assert answers.recorded().keys() == SCENARIOS.keys(), "run: python -m tests.laws.faults.record"


@pytest.mark.parametrize("subject", answers.ACCEPTED)
def test_accepted_difference_differs_from_kafka(subject):
    recorded = answers.recorded()
    for scenario, differing in answers.ACCEPTED[subject].answers.items():
        assert all(recorded[scenario][label] != value for label, value in differing.items()), scenario


def test_manual_lists_exactly_the_accepted_differences():
    section = MANUAL.read_text(encoding="utf-8").partition("\n## Under faults\n")[2].partition("\n## ")[0]
    subjects = [line.split("|")[1].strip() for line in section.splitlines() if line.startswith("| ")]
    assert subjects == ["Subject", *answers.ACCEPTED]
