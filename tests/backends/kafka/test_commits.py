"""Offset commits to a Kafka cluster, simulated by a listener with injected faults."""

from __future__ import annotations

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

import streamlog
from streamlog import TopicPartition
from streamlog.backends.kafka.consumer import KafkaBackend
from streamlog.backends.kafka.membership import KafkaMembership
from streamlog.errors import IllegalGenerationError
from streamlog.testing import Faults
from tests.support.waiting import until


@pytest.mark.parametrize("is_loss_reported_first", [False, True])
def test_commit_is_retried_in_the_next_generation(
    is_loss_reported_first: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With cooperative-sticky, librdkafka rejoins in the background and gets its partitions back."""
    lost: list[TopicPartition] = []
    advance, serve = KafkaMembership.advance, KafkaBackend.serve
    if is_loss_reported_first:
        # Serve one callback at a time: the commit response, the loss of the partitions, then their
        # reassignment.
        monkeypatch.setattr(KafkaBackend, "serve", lambda backend, timeout_ms: serve(backend, 0))

    def advance_to_the_loss(membership: KafkaMembership) -> None:
        until(lambda: advance(membership) or lost)

    with streamlog.open(":memory:") as cluster, cluster.listen() as listener:
        cluster.create_topic("orders")
        with cluster.producer() as producer:
            producer.send("orders", b"x")
        with streamlog.connect(f"kafka://{listener.bootstrap_servers}") as connected:
            group = connected.consumer_group(
                "billing",
                ["orders"],
                partition_assignment_strategy="cooperative-sticky",
                enable_auto_commit=False,
            )
            with group.consumer(on_lost=lost.extend) as consumer:
                assert len(consumer.poll(10)) == 1
                fault = Faults(cluster).fail_next("OffsetCommit", IllegalGenerationError)
                if is_loss_reported_first:
                    monkeypatch.setattr(KafkaMembership, "advance", advance_to_the_loss)
                consumer.commit()
                assert fault.met == 1
            assert group.offsets() == {TopicPartition("orders", 0): 1}
