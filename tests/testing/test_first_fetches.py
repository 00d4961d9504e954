"""`settle` waits until a Kafka client has a position, so that it receives records sent afterwards."""

from __future__ import annotations

from queue import Queue
from threading import Thread

import pytest

from streamlog import Cluster, Record
from streamlog.testing import settle
from streamlog.testing.first_fetches import FirstFetches, first_fetches
from tests.wire.wire_client import WireClient, fetch


def test_first_fetch_offset_of_each_client_is_recorded(cluster: Cluster) -> None:
    with cluster.listen() as listener:
        assert first_fetches([listener], "test", ("orders", 0)) is None
        FirstFetches(listener)
        with cluster.producer() as producer:
            producer.send_many(
                "orders", [Record(value=b"one", partition=0), Record(value=b"two", partition=0)]
            )
        with WireClient(listener.bootstrap_servers) as client:
            fetch(client, "orders", 1)
            fetch(client, "orders", 2)
            assert first_fetches([listener], "test", ("orders", 0)) == [1]
            assert first_fetches([listener], "test", ("orders", 1)) == []
            assert first_fetches([listener], "other", ("orders", 0)) == []


@pytest.mark.parametrize("records_before", [0, 3])
def test_record_sent_after_settle_is_consumed(
    streamlog_cluster: Cluster, kafka_bootstrap: str, records_before: int
) -> None:
    """This holds with `auto.offset.reset=latest` and for a group that has never committed."""
    confluent_kafka = pytest.importorskip("confluent_kafka")
    streamlog_cluster.create_topic("orders", partitions=2)
    with streamlog_cluster.producer() as producer:
        producer.send_many("orders", [(None, b"old")] * records_before)
        producer.flush()
        options = {"group.id": "billing", "auto.offset.reset": "latest"}
        consumer = confluent_kafka.Consumer({"bootstrap.servers": kafka_bootstrap, **options})
        consumer.subscribe(["orders"])
        read: Queue[object] = Queue()
        thread = Thread(target=lambda: read.put(consumer.poll(30)))
        thread.start()
        settle(streamlog_cluster, groups="billing")
        producer.send("orders", b"new").result()
        assert read.get().value() == b"new"  # type: ignore[attr-defined]
        thread.join()
        consumer.close()
