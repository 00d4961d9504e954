"""Write sample directories that cover each stored feature, and read their contents.

one-broker       closed cleanly: codecs, layouts, compaction, transactions, groups, options, quotas
mirror           a resumable copy of some of those topics
three-brokers    copied while open, as `kill -9` would leave it: replicas after a failover
"""

import time
import zipfile
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import streamlog
from streamlog import Cluster, OffsetAndMetadata, TopicPartition
from tests.support.waiting import until

CODECS = ("none", "zstd", "gzip", "lz4", "snappy")
MIRRORED = ["codec-zstd", "output"]
LONG_MS = 10**15

Held = dict[str, Any]


# -- reading a directory -------------------------------------------------------------------------------------


def held(cluster: Cluster) -> Held:
    """Return all records, offsets, transaction outcomes and group positions, as users see them."""
    return {
        "topics": {name: topic(cluster, name) for name in cluster.topics},
        "groups": {name: positions(cluster, name) for name in cluster.groups},
        "quotas": [[*whose, limits] for whose, limits in cluster.client_quotas.items()],
        "retention": cluster.config["log.retention.ms"],
        "id": cluster.cluster_id,
        "read at ms": time.time_ns() // 1_000_000,
    }


def topic(cluster: Cluster, name: str) -> Held:
    found = cluster.topic(name)
    return {
        "id": found.topic_id,
        "options": found.config_overrides,
        "partitions": [
            {
                "replicas": list(partition.replicas),
                "log start offset": partition.log_start_offset,
                "high watermark": partition.high_watermark,
                "records": [
                    shown(record) for record in partition.read(0, 1000, isolation_level="read_uncommitted")
                ],
                "committed": committed(cluster, partition.topic_partition),
            }
            for partition in found
        ],
    }


def shown(record: streamlog.Record) -> list[Any]:
    headers = [[name, text(value)] for name, value in record.headers]
    return [record.offset, record.timestamp, text(record.key), text(record.value), headers]


def text(value: bytes | None) -> str | None:
    return None if value is None else value.decode("utf-8", "backslashreplace")


def committed(cluster: Cluster, partition: TopicPartition) -> list[int]:
    """Return the offsets that a read_committed consumer sees."""
    with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as consumer:
        consumer.assign([partition])
        return [record.offset for record in consumer]


def positions(cluster: Cluster, group_id: str) -> dict[str, int]:
    offsets = cluster.consumer_group(group_id).offsets()
    return {
        f"{partition.topic}-{partition.partition}": offset for partition, offset in sorted(offsets.items())
    }


# -- writing the directories ---------------------------------------------------------------------------------


def one_broker(cluster: Cluster) -> None:
    for codec in CODECS:
        cluster.create_topic(f"codec-{codec}", partitions=2)
        with cluster.producer(compression=codec) as producer:
            send_all_kinds(producer, f"codec-{codec}")
    from_a_kafka_client(cluster)
    compacted(cluster)
    transactions(cluster)
    groups(cluster)
    cluster.create_topic("stamped", config={"message.timestamp.type": "LogAppendTime"})
    cluster.create_topic("cut").add_partitions(3)
    cluster.create_topic("gone").delete()
    with cluster.producer() as producer:
        producer.send("stamped", b"by the log", timestamp=1)
        for number in range(5):
            producer.send("cut", b"%d" % number, partition=0).result(30)
    cluster.topic("cut")[0].delete_records(3)
    cluster.alter_config({"log.retention.ms": 1_000_000_000})
    cluster.alter_client_quotas({"producer_byte_rate": 1_000_000.0}, user="alice")


def check_layouts(path: Path) -> None:
    """Check that each codec was used in both layouts, since a producer may not compress a small batch."""
    with streamlog.open(path, mode="r") as reader:
        for codec in CODECS:
            ours = {batch.header.codec.name for batch in reader.dump(f"codec-{codec}", 0)}
            assert ours == {codec.upper()}, ours
        theirs = {batch.header.codec.name.lower() for batch in reader.dump("kafka-client", 0)}
        assert theirs == set(CODECS), theirs


def send_all_kinds(producer: streamlog.Producer, topic: str) -> None:
    """Send keys, tombstones, headers and timestamps, in single-record and multi-record batches."""
    headers = [("trace", b"\x00\xff"), ("empty", b""), ("none", None), ("trace", b"again")]
    producer.send_many(topic, [(b"key-%d" % number, b"value %d " % number * 3) for number in range(6)])
    producer.send(topic, "Grüße, 世界".encode(), key=b"alice", headers=headers, partition=0)
    producer.send(topic, None, key=b"tombstone", partition=1)
    producer.flush()
    producer.send(topic, b"", partition=1, timestamp=1_234_567_890_123).result(30)
    producer.send(topic, b"long " * 40, partition=0, headers=headers).result(30)


def from_a_kafka_client(cluster: Cluster) -> None:
    """Write batches in Kafka's layout with a Kafka client."""
    from confluent_kafka import Producer

    cluster.create_topic("kafka-client")
    with cluster.listen() as listener:
        for codec in CODECS:
            producer = Producer({"bootstrap.servers": listener.bootstrap_servers, "compression.type": codec})
            for number in range(3):
                producer.produce("kafka-client", codec.encode() * 9, b"%d" % number, headers=[("h", b"1")])
            assert producer.flush(30) == 0


def compacted(cluster: Cluster) -> None:
    """Write a topic with a compacted part that includes a tombstone, and an uncompacted part."""
    topic = cluster.create_topic(
        "latest", config={"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0.01}
    )
    with cluster.producer() as producer:
        for round_number in range(3):
            producer.send_many(
                "latest", [(b"k%d" % key, b"%d" % round_number) for key in range(round_number, 5)]
            )
            producer.send("latest", None, key=b"k4").result(30)
        assert cluster.clean().compacted
        topic.alter_config({"min.compaction.lag.ms": LONG_MS})
        producer.send_many("latest", [(b"k%d" % key, b"new") for key in range(3)])


def transactions(cluster: Cluster) -> None:
    """Write committed and aborted transactions from two producers, including group offsets."""
    cluster.create_topic("output", partitions=2)
    group = cluster.consumer_group("pipeline", ["codec-none"], enable_auto_commit=False)
    with group.consumer(stop_at_end=True) as consumer, cluster.producer(transactional_id="first") as producer:
        for outcome in ("commit", "abort", "commit"):
            records = consumer.poll(10, max_records=3)
            try:
                with producer.transaction(consumer):
                    for record in records:
                        producer.send("output", outcome.encode(), key=record.key)
                    producer.flush()
                    if outcome == "abort":
                        raise LookupError
            except LookupError:
                pass
    with cluster.producer(transactional_id="second") as producer, producer.transaction():
        producer.send("output", b"of another")


def groups(cluster: Cluster) -> None:
    """Create one group that stopped halfway and one whose offsets were reset."""
    with cluster.consumer_group("billing", ["codec-zstd", "codec-gzip"]).consumer() as consumer:
        consumer.poll(10, max_records=3)
        consumer.commit({TopicPartition("codec-zstd", 0): OffsetAndMetadata(2, "half way")})
    cluster.consumer_group("moved", ["latest"]).reset_offsets("latest")


def three_brokers(cluster: Cluster) -> None:
    orders = cluster.create_topic("orders", 3, replication_factor=3, config={"min.insync.replicas": 2})
    cluster.create_topic("alone", partitions=3, replication_factor=1)
    with cluster.producer() as producer, cluster.producer(transactional_id="first") as transactional:
        for number in range(4):
            if number == 2:
                crashed = cluster.brokers[orders[0].replicas[0]]
                crashed.crash()
            producer.send_many("orders", [(b"%d" % key, b"%d" % number) for key in range(9)]).result(30)
            with transactional.transaction():
                transactional.send("orders", b"committed %d" % number, partition=number % 3)
        crashed.start()
        until(lambda: all(len(partition.isr) == 3 for partition in orders))
        producer.send_many("alone", [(b"%d" % key, b"value") for key in range(9)]).result(30)
    with cluster.consumer_group("billing", ["orders"]).consumer() as consumer:
        consumer.poll(10, max_records=7)


def write_directories(folder: Path) -> Iterator[tuple[str, Held]]:
    """Write each directory as `folder/NAME.zip`, and yield its name and its contents."""
    with TemporaryDirectory() as scratch:
        closed, killed = Path(scratch, "closed"), Path(scratch, "killed")
        with streamlog.open(closed) as cluster:
            one_broker(cluster)
            holds = held(cluster)
            check_layouts(closed)
        pack(closed, folder / "one-broker.zip")
        yield "one-broker", holds
        yield "mirror", mirrored(closed, folder)
        with streamlog.open(killed, brokers=3) as cluster:
            three_brokers(cluster)
            pack(killed, folder / "three-brokers.zip")
            yield "three-brokers", held(cluster)


def mirrored(source: Path, folder: Path) -> Held:
    with TemporaryDirectory() as scratch:
        with streamlog.open(scratch) as target:
            streamlog.mirror(str(source), target, MIRRORED)
            holds = held(target)
        pack(Path(scratch), folder / "mirror.zip")
    return holds


def pack(path: Path, archive: Path) -> None:
    with zipfile.ZipFile(archive, "w", zipfile.ZIP_LZMA) as packed:
        for file in sorted(path.rglob("*")):
            packed.write(file, file.relative_to(path))
