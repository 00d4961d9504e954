"""Describing the consumer groups of a Kafka cluster."""

from concurrent.futures import Future
from types import SimpleNamespace
from typing import Any

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

from confluent_kafka import ConsumerGroupState

import streamlog
from streamlog.client.services.internals import backend_of
from streamlog.errors import CoordinatorLoadInProgressError, NotCoordinatorError, StreamlogError
from streamlog.testing import Faults

STATES = {
    ConsumerGroupState.DEAD: "Empty",  # like a group that never had members
    ConsumerGroupState.EMPTY: "Empty",
    ConsumerGroupState.STABLE: "Stable",
    ConsumerGroupState.PREPARING_REBALANCING: "PreparingRebalance",
    ConsumerGroupState.COMPLETING_REBALANCING: "CompletingRebalance",
    ConsumerGroupState.UNKNOWN: "Unknown",  # librdkafka's state for Assigning and Reconciling
}


def test_every_group_state_is_translated(monkeypatch: pytest.MonkeyPatch) -> None:
    with (
        streamlog.open(":memory:") as cluster,
        streamlog.connect(f"kafka://{cluster.listen().bootstrap_servers}") as connected,
    ):
        group, connection = connected.consumer_group("billing"), backend_of(connected).get()
        futures: dict[str, Future[Any]] = {}
        admin = SimpleNamespace(describe_consumer_groups=lambda *_, **__: futures)
        monkeypatch.setattr(connection, "create_client", lambda *_: admin)
        for state, name in STATES.items():
            future: Future[Any] = Future()
            future.set_result(SimpleNamespace(state=state, members=[]))
            futures["billing"] = future
            assert group.state == name


@pytest.mark.parametrize("error", [NotCoordinatorError, CoordinatorLoadInProgressError])
def test_describe_retries_while_the_coordinator_moves_or_loads(error: type[StreamlogError]) -> None:
    with (
        streamlog.open(":memory:") as cluster,
        streamlog.connect(f"kafka://{cluster.listen().bootstrap_servers}") as connected,
    ):
        group = connected.consumer_group("billing")
        fault = Faults(cluster).fail_next("DescribeGroups", error, times=2)
        assert group.members() == []
        assert fault.met == 2
