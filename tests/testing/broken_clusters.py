"""Clusters whose replicas are corrupted on purpose, for the tests of the checkers."""

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

import streamlog
from streamlog.testing import Simulation
from streamlog.testing.checkers import InvariantViolatedError
from streamlog.testing.checks import Checks

Opened = tuple[Any, Simulation, Checks]


@pytest.fixture
def opened() -> Iterator[Opened]:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", replication_factor=3)
        checks = Checks(simulation, cluster)
        with cluster.producer() as producer:
            for number in range(3):
                metadata = producer.send("t", b"%d" % number).result(5)
                checks.acked("t", 0, metadata.offset)
        simulation.sleep(1)
        yield cluster, simulation, checks
        simulation.checks.clear()


def replica(cluster: Any, broker_id: int) -> Any:
    return cluster._backend.peers.running(broker_id).partition("t", 0)


def corrupt_replica(cluster: Any, broker_id: int, **changes: Any) -> None:
    """Replace a replica's state, as a turn would."""
    partition = replica(cluster, broker_id)
    partition.state = msgspec.structs.replace(partition.state, **changes)
    cluster._backend.peers.running(broker_id).turns_total += 1


def failing_checker(checks: Checks) -> str:
    with pytest.raises(InvariantViolatedError) as caught:
        checks.run()
    return caught.value.checker
