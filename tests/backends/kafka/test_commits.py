"""Offset commits to a Kafka cluster, simulated by a listener with injected faults."""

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


@pytest.mark.parametrize("options", [None, {}, {"group_instance_id": "a"}, {"group_protocol": "consumer"}])
def test_metadata_is_exact_for_other_clients_and_from_them(options) -> None:
    tp = TopicPartition("orders", 1)
    with streamlog.open(":memory:") as cluster, cluster.listen() as listener:
        cluster.declare_topic("orders", partitions=2).write(b"x", partition=1)
        with (
            streamlog.connect(f"kafka://{listener.bootstrap_servers}") as connected,
            connected.consumer(group_id="g", auto_offset_reset="earliest", **options or {}) as remote,
            cluster.consumer(group_id="g") as local,
        ):
            for text in ("x" * 24, "é" * 20):
                local.commit({tp: streamlog.OffsetAndMetadata(0, text)})
                assert remote.committed_metadata(tp) == text
            remote.assign([tp]) if options is None else remote.subscribe(["orders"])
            until(lambda: remote.poll(0.1))
            for text in ('{"batch": 7}', ""):
                remote.commit({tp: streamlog.OffsetAndMetadata(1, text)})
                assert local.committed_metadata(tp) == remote.committed_metadata(tp) == text
