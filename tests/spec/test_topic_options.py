"""Topic options that the broker enforces: `compression.type` and deletion (KIP-390, KIP-322)."""

import pytest

import streamlog
from streamlog import Cluster
from streamlog.broker.requests import api
from streamlog.errors import (
    RecordTooLargeError,
    TopicDeletionDisabledError,
    UnknownTopicOrPartitionError,
)
from streamlog.format.batch import Codec, seal_columnar

WORDS = b"the same words again and again, " * 20


def stored(cluster: Cluster, topic: str) -> list[tuple[Codec, int]]:
    """Return the codec and record count of each batch in partition 0."""
    broker = cluster._backend.broker
    _, batches = broker.reader.read(broker.partition(topic, 0), 0, 1 << 30)
    return [(batch.codec, batch.record_count) for batch in batches]


# -- compression.type --------------------------------------------------------------------------------------


@pytest.mark.parametrize("chosen", ["none", "gzip", "zstd"])
def test_compression_type_producer_keeps_the_original_codec(chosen: str) -> None:
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.create_topic("t")
        with cluster.producer(compression=chosen) as producer:
            producer.send_many("t", [(b"k", WORDS)] * 3)
        assert stored(cluster, "t") == [(Codec[chosen.upper()], 3)]


@pytest.mark.parametrize(
    ("option", "codec"), [("uncompressed", Codec.NONE), ("gzip", Codec.GZIP), ("zstd", Codec.ZSTD)]
)
@pytest.mark.parametrize("chosen", ["none", "gzip", "zstd"])
def test_other_compression_types_override_the_producer_codec(option: str, codec: Codec, chosen: str) -> None:
    with streamlog.open(":memory:", sync="off") as cluster:
        topic = cluster.create_topic("t", config={"compression.type": option})
        # The level applies only to the producer's codec: gzip has no level 12.
        level = {"zstd": 12}.get(chosen)
        with cluster.producer(compression=chosen, compression_level=level) as producer:
            producer.send_many("t", [(b"k", WORDS), (None, None)])
            producer.send("t", WORDS, headers=[("h", b"1")])
        assert {found for found, _ in stored(cluster, "t")} == {codec}
        assert [(r.offset, r.key, r.value, r.headers) for r in topic[0].read(0)] == [
            (0, b"k", WORDS, ()),
            (1, None, None, ()),
            (2, None, WORDS, (("h", b"1"),)),
        ]


@pytest.mark.parametrize("chosen", [Codec.NONE, Codec.GZIP, Codec.ZSTD])
def test_broker_recompresses_batches_from_other_clients(chosen: Codec) -> None:
    """Put a batch directly into the broker's inbox, as another client would send it."""
    with streamlog.open(":memory:", sync="off") as cluster:
        topic = cluster.create_topic("t", config={"compression.type": "zstd"})
        batch = seal_columnar(None, [WORDS, b"x"], timestamps=5, codec=chosen)
        cluster._backend.broker.call(api.Produce([("t", 0, batch)]))
        assert stored(cluster, "t") == [(Codec.ZSTD, 2)]
        assert [record.value for record in topic[0].read(0)] == [WORDS, b"x"]


def test_batch_that_is_too_large_after_recompression_is_rejected() -> None:
    with streamlog.open(":memory:", sync="off") as cluster:
        config = {"compression.type": "uncompressed", "max.message.bytes": 1_000}
        topic = cluster.create_topic("t", config=config)
        batch = seal_columnar(None, [WORDS * 4], timestamps=5, codec=Codec.ZSTD)
        assert batch.size_bytes < 1_000
        (answer,) = cluster._backend.broker.call(api.Produce([("t", 0, batch)]))
        assert isinstance(answer.error, RecordTooLargeError) and answer.error.facts["allowed_bytes"] == 1_000
        assert topic[0].log_end_offset == 0


def test_compression_type_change_applies_from_the_next_batch() -> None:
    with streamlog.open(":memory:", sync="off", config={"compression.type": "gzip"}) as cluster:
        topic = cluster.create_topic("t")  # the cluster's default
        with cluster.producer() as producer:
            producer.send("t", WORDS).result()
            for option in ("zstd", "producer"):
                topic.alter_config({"compression.type": option})
                producer.send("t", WORDS).result()
        assert [codec for codec, _ in stored(cluster, "t")] == [Codec.GZIP, Codec.ZSTD, Codec.NONE]


# -- delete.topic.enable -----------------------------------------------------------------------------------


def test_topic_deletion_is_rejected_when_disabled() -> None:
    with streamlog.open(":memory:", sync="off", config={"delete.topic.enable": "false"}) as cluster:
        topic = cluster.create_topic("t")
        for delete in (lambda: cluster.delete_topic("t"), topic.delete, lambda: cluster.delete_topic("none")):
            with pytest.raises(TopicDeletionDisabledError, match="delete_topic_enable=False") as caught:
                delete()
            assert caught.value.code == 73
        with cluster.producer() as producer:
            assert producer.send("t", b"x").result().offset == 0
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.create_topic("t")
        cluster.delete_topic("t")
        with pytest.raises(UnknownTopicOrPartitionError):
            cluster.delete_topic("t")
