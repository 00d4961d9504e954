"""Corrupt batches on a Kafka cluster are reported as they are in process, with or without a consumer."""

from collections.abc import Iterator

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

import streamlog
from streamlog import Cluster, TopicPartition
from streamlog.errors import CorruptRecordError
from streamlog.format.compression import Codec
from tests.client.corruption import flip
from tests.wire.wire_client import WireClient, batch, produce

T0 = TopicPartition("t", 0)
BATCHES, RECORDS = 5, 4
"""The batches hold offsets 0-3, 4-7, 8-11, 12-15 and 16-19. The third one is corrupt."""


@pytest.fixture(params=["none", "gzip"])
def connected(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("t", partitions=2, retention_ms=-1)
        servers = cluster.listen().bootstrap_servers
        # A librdkafka producer is unsuitable: it leaves a batch uncompressed if compression would make it
        # larger, which for small records depends on their timestamps.
        with WireClient(servers) as client:
            for first in range(0, BATCHES * RECORDS, RECORDS):
                values = [b"value %d" % number for number in range(first, first + RECORDS)]
                assert (
                    produce(client, "t", batch(*values, codec=Codec[request.param.upper()]))["error_code"]
                    == 0
                )
            assert produce(client, "t", batch(b"other"), partition=1)["error_code"] == 0
        flip(cluster, 11, -1)
        with streamlog.connect(f"kafka://{servers}") as connected:
            yield connected


def test_consumer_returns_earlier_records_then_reports_the_corrupt_offset(connected: Cluster) -> None:
    with connected.consumer() as consumer:
        consumer.assign([T0, ("t", 1)])
        before: list[streamlog.Record] = []
        with pytest.raises(CorruptRecordError, match="t-0 is corrupt at offset 8") as caught:
            while True:
                before += consumer.poll(10)
        assert (caught.value.topic, caught.value.partition, caught.value.offset) == ("t", 0, 8)
        assert [record.offset for record in before if record.partition == 0] == list(range(8))
        assert consumer.position(T0) == 8
        with connected.producer() as producer:
            producer.send("t", b"news", partition=1)
        others = [record.value for record in before if record.partition == 1]
        while len(others) < 2:
            try:
                others += [record.value for record in consumer.poll(0.1)]
            except CorruptRecordError:  # raised by every poll that has no other records
                continue
        assert others == [b"other", b"news"]
        consumer.seek(T0, 12)
        assert [record.offset for record in consumer.poll(10)] == list(range(12, 20))


def test_partition_read_stops_at_the_corrupt_batch_then_raises(connected: Cluster) -> None:
    partition = connected.topic("t")[0]
    assert [record.offset for record in partition.read()] == list(range(8))
    with pytest.raises(CorruptRecordError):
        partition.read(8)
    assert [record.offset for record in partition.read(12)] == list(range(12, 20))


def test_disabling_crc_checks_reads_the_corrupt_batch_unless_compressed(
    connected: Cluster, request: pytest.FixtureRequest
) -> None:
    with connected.consumer(check_crcs=False) as consumer:
        consumer.assign(T0)
        offsets: list[int] = []
        is_compressed = request.node.callspec.params["connected"] != "none"
        while len(offsets) < (8 if is_compressed else 20):
            offsets += [record.offset for record in consumer.poll(10)]
        if is_compressed:
            with pytest.raises(CorruptRecordError, match="Decompression"):
                consumer.poll(30)
