"""Finding the coordinator of a transactional ID and retrying requests until it responds."""

from typing import Any

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.requests.api import EndTxn, InitProducerId, TransactionRequest
from streamlog.cluster.coordinator_client import call_transaction, find_coordinator
from streamlog.errors import CoordinatorNotAvailableError, InvalidProducerIdMappingError
from streamlog.testing import Simulation


def init(backend: Any, name: str = "t", timeout_ms: int = 60_000) -> tuple[int, int]:
    return call_transaction(
        backend, name, InitProducerId(60_000, backend.metadata.new_producer_id()), timeout_ms
    )


@pytest.mark.parametrize("brokers", [1, 2, 3, 4])
def test_transaction_state_topic_is_created_on_first_use_with_up_to_three_replicas(brokers: int) -> None:
    with streamlog.open(":memory:", brokers=brokers, transaction_state_log_num_partitions=7) as cluster:
        backend = brokers_of(cluster)
        assert init(backend)[1] == 0
        partitions = backend.topic("__transaction_state").partitions
        assert len(partitions) == 7 and {len(one.replicas) for one in partitions} == {min(brokers, 3)}
        assert init(backend)[1] == 1


def test_coordinator_fails_over_with_its_state() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, runtime=simulation) as cluster:
        backend = brokers_of(cluster)
        before = init(backend)
        first = find_coordinator(backend, TransactionRequest, "t").id
        cluster.brokers[first].crash()
        assert init(backend) == (before[0], 1)
        assert find_coordinator(backend, TransactionRequest, "t").id != first
        cluster.brokers[first].start()


def test_request_fails_at_the_timeout_if_no_coordinator_is_available() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, runtime=simulation) as cluster:
        init(brokers_of(cluster))
        for broker in cluster.brokers:
            broker.crash()
        begun_ms = simulation.now_ms
        with pytest.raises(CoordinatorNotAvailableError, match="'t' currently has no coordinator"):
            init(brokers_of(cluster), timeout_ms=3_000)
        assert 3_000 <= simulation.now_ms - begun_ms <= 3_100


def test_non_retriable_error_is_raised_immediately() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, runtime=simulation) as cluster:
        begun_ms = simulation.now_ms
        with pytest.raises(InvalidProducerIdMappingError):
            call_transaction(brokers_of(cluster), "nobody", EndTxn(99, 0, True))
        assert simulation.now_ms - begun_ms < 1_000
