"""Group membership on a Kafka cluster. The listener acts as the cluster."""

import time
from typing import Any

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

import streamlog
from streamlog.backends.kafka.membership import KafkaMembership
from streamlog.client.consuming.consumer import engine_of
from tests.support.waiting import until

HEARD_SECONDS = 0.1
"""The time to allow for librdkafka to learn of a coordinator's decision, which cannot be queried."""


def test_member_can_leave_while_it_is_assigned_more_partitions(monkeypatch: pytest.MonkeyPatch) -> None:
    with streamlog.open(":memory:") as cluster, cluster.listen() as listener:
        cluster.create_topic("orders", partitions=2)
        with streamlog.connect(f"kafka://{listener.bootstrap_servers}") as connected:
            group = connected.consumer_group(
                "billing",
                ["orders"],
                partition_assignment_strategy="cooperative-sticky",
                heartbeat_interval_ms=100,
            )
            one, two = group.consumer(), group.consumer()

            def share() -> bool:
                for consumer in (one, two):
                    consumer.poll(0.02)
                members: Any = engine_of(one).membership, engine_of(two).membership
                return len(one.assignment) == 1 == len(two.assignment) and all(m.is_settled for m in members)

            until(share)
            one.poll(HEARD_SECONDS)  # otherwise an unprocessed event prevents it from rejoining
            leave = KafkaMembership.leave

            def leave_late(membership: KafkaMembership) -> None:
                if membership is engine_of(one).membership:
                    two.close()
                    until(lambda: [len(member.assignment) for member in group.members()] == [2])
                    time.sleep(HEARD_SECONDS)
                leave(membership)

            monkeypatch.setattr(KafkaMembership, "leave", leave_late)
            one.close()
            until(lambda: group.members() == [])
