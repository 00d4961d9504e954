"""A transactional ID is reported only by its coordinator, and only with its replicated state."""

from typing import Any

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.requests.api import InitProducerId, TransactionRequest
from streamlog.cluster.coordinator_client import call_transaction, find_coordinator
from streamlog.errors import NotCoordinatorError, StreamlogTimeoutError
from streamlog.testing import Simulation


def init(backend: Any, name: str, timeout_ms: int = 60_000) -> tuple[int, int]:
    return call_transaction(
        backend, name, InitProducerId(60_000, backend.metadata.new_producer_id()), timeout_ms
    )


def epochs(backend: Any, broker_id: int) -> dict[str, int]:
    told = backend.brokers[broker_id].coordinators.transactions.replicated_states()
    return {name: state.producer_epoch for name, state in told.items()}


@pytest.mark.parametrize("brokers", [1, 3])
def test_each_transactional_id_is_reported_only_by_its_coordinator(brokers: int) -> None:
    with streamlog.open(":memory:", brokers=brokers, runtime=Simulation(1)) as cluster:
        backend = brokers_of(cluster)
        assert epochs(backend, 0) == {}
        names = [f"id-{number}" for number in range(5)]
        for name in names:
            init(backend, name)
            init(backend, name)
        told = {broker.id: epochs(backend, broker.id) for broker in backend.brokers}
        assert {name: epoch for found in told.values() for name, epoch in found.items()} == dict.fromkeys(
            names, 1
        )
        for name in names:
            home = find_coordinator(backend, TransactionRequest, name).id
            assert [name in told[broker.id] for broker in backend.brokers] == [
                broker.id == home for broker in backend.brokers
            ]
            for broker in backend.brokers:
                if broker.id == home:
                    broker.coordinators.transactions.check_coordinates(name)
                else:
                    with pytest.raises(NotCoordinatorError):
                        broker.coordinators.transactions.check_coordinates(name)


def test_unreplicated_state_is_not_reported() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, runtime=simulation) as cluster:
        backend = brokers_of(cluster)
        init(backend, "t")
        home = find_coordinator(backend, TransactionRequest, "t").id
        cluster.network.partition({home}, {0, 1, 2, "metadata"} - {home})
        with pytest.raises(StreamlogTimeoutError):
            init(backend, "t", timeout_ms=1_000)
        assert backend.brokers[home].coordinators.transactions.states()["t"].producer_epoch == 1
        assert epochs(backend, home) == {"t": 0}
