"""Forced rebalances and removed members, as each kind of consumer observes them."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

import streamlog
from streamlog.errors import UnknownMemberIdError
from streamlog.testing import Faults
from tests.support.waiting import until
from tests.wire.consumer_group import WireGroup
from tests.wire.wire_client import WireClient

pytestmark = pytest.mark.exclusive("faults need the brokers of this process")


class Member:
    """A consumer that records its rebalance events."""

    def __init__(self, group: streamlog.ConsumerGroup, **options: Any) -> None:
        self.events: list[str] = []
        listeners = {f"on_{event}": self._listener(event) for event in ("assigned", "revoked", "lost")}
        self.consumer = group.consumer(**listeners, **options)

    def _listener(self, event: str) -> Callable[[Any], None]:
        return lambda partitions: self.events.extend([event] if partitions else [])

    def events_until_assigned(self) -> list[str]:
        until(lambda: self.consumer.poll(0) or "assigned" in self.events)
        assert len(self.consumer.assignment) == 2
        events, self.events = self.events, []
        return events


@pytest.fixture
def cluster() -> Iterator[streamlog.Cluster]:
    with streamlog.open(":memory:", sync="off", group_consumer_heartbeat_interval_ms=200) as cluster:
        cluster.create_topic("orders", partitions=2)
        yield cluster


@pytest.mark.parametrize("kind", ["in-process", "static", "classic", "consumer"])
def test_consumer_notices_each_fault_and_recovers(cluster: streamlog.Cluster, kind: str) -> None:
    faults, client = Faults(cluster), cluster
    options = {
        "static": {"group_instance_id": "host"},
        "classic": {"heartbeat_interval_ms": 50},
        "consumer": {"group_protocol": "consumer"},
    }
    with ExitStack() as stack:
        if kind in ("classic", "consumer"):
            pytest.importorskip("confluent_kafka", minversion="2.12")
            servers = stack.enter_context(cluster.listen()).bootstrap_servers
            client = stack.enter_context(streamlog.connect(f"kafka://{servers}"))
        member = Member(client.consumer_group("billing", ["orders"]), **options.get(kind, {}))
        stack.enter_context(member.consumer)
        assert member.events_until_assigned() == ["assigned"]
        faults.rebalance("billing")
        assert member.events_until_assigned() == ["revoked", "assigned"]
        faults.expel_member("billing", cluster.consumer_group("billing").members()[0])
        assert member.events_until_assigned() == ["lost", "assigned"]
        faults.expire_session("billing")
        assert member.events_until_assigned() == ["lost", "assigned"]


def test_only_the_named_member_is_removed(cluster: streamlog.Cluster) -> None:
    faults = Faults(cluster)
    unrelated = faults.fail_next("LeaveGroup", 42)
    with pytest.raises(UnknownMemberIdError, match="has no members"):
        faults.rebalance("billing")
    with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
        group = WireGroup(client)
        group.join("a", instance_id="host")
        group.join("b")
        for name, count in (("typo", 0), ("test", 2), (None, 0)):
            with pytest.raises(UnknownMemberIdError, match=f"matches {count} members"):
                faults.expel_member("billing", name)
        faults.expire_session("billing", "host")
        assert [group.commit("a", 2, 0), group.heartbeat("b", 3), unrelated.met] == [25, (4, [0, 1]), 0]
