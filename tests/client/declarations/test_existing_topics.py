"""`create_topic(..., exist_ok=True)` on a topic that has been altered."""

from pathlib import Path

import msgspec
import pytest

import streamlog
from streamlog import Cluster
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.controller import metadata
from streamlog.core.cluster.cluster_image import ClusterImage
from streamlog.errors import TopicAlreadyExistsError
from tests.support.sharing import guest_of
from tests.support.waiting import until


def declare(cluster: Cluster) -> streamlog.Topic:
    return cluster.create_topic("t", partitions=2, retention_ms=1000, retention_bytes=-1, exist_ok=True)


def alter(cluster: Cluster) -> None:
    cluster.topic("t").add_partitions(3)
    cluster.topic("t").add_partitions(4)
    cluster.topic("t").alter_config(retention_ms=2000, retention_bytes=10_000)
    cluster.topic("t").alter_config(retention_ms=3000)


def test_declaration_returns_the_altered_topic(cluster: Cluster) -> None:
    declare(cluster)
    alter(cluster)
    topic = declare(cluster)
    assert (len(topic), topic.config["retention.ms"]) == (4, "3000")
    assert cluster.create_topic("t", partitions=4, retention_ms=1000, exist_ok=True)


def test_guest_knows_how_the_topic_was_created(tmp_path: Path) -> None:
    with guest_of(tmp_path, sync="off") as guest:
        declare(guest)
        alter(guest)
        assert len(declare(guest)) == 4


@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        ({"partitions": 3}, "partitions cannot be removed"),
        ({"partitions": 5}, "cluster.topic('t').add_partitions(5)"),
        ({"retention_ms": 2000}, "cluster.topic('t').alter_config({'retention.ms': 2000})"),
        (
            {"retention_ms": -1, "cleanup_policy": "compact", "retention_bytes": -1},
            "alter_config({'retention.ms': -1, 'cleanup.policy': 'compact'})",
        ),
    ],
)
def test_other_values_raise_with_the_call_that_sets_them(
    cluster: Cluster, arguments: dict, advice: str
) -> None:
    declare(cluster)
    alter(cluster)
    with pytest.raises(TopicAlreadyExistsError) as raised:
        cluster.create_topic("t", exist_ok=True, **arguments)
    assert advice in str(raised.value)


def test_recreated_topic_has_its_own_declaration(cluster: Cluster) -> None:
    declare(cluster)
    alter(cluster)
    cluster.delete_topic("t")
    cluster.create_topic("t", partitions=4)
    with pytest.raises(TopicAlreadyExistsError):
        declare(cluster)


def test_declaration_survives_a_reassignment() -> None:
    with streamlog.open(":memory:", brokers=2) as cluster:
        topic = cluster.create_topic("t", partitions=2, replication_factor=1)
        cluster.reassign("t", {0: [0, 1], 1: [1, 0]})
        until(lambda: len(topic[0].isr) == 2)
        assert cluster.create_topic("t", replication_factor=1, exist_ok=True).replication_factor == 2


@pytest.mark.parametrize("checkpoint", ["replaces the history", "of an earlier release"])
def test_declaration_survives_a_metadata_checkpoint(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, checkpoint: str
) -> None:
    with monkeypatch.context() as patch, streamlog.open(tmp_path, sync="off") as cluster:
        declare(cluster)
        alter(cluster)
        if checkpoint == "replaces the history":
            patch.setattr(metadata, "HISTORY_BYTES_MAX", 0)
        else:
            current = ClusterImage.checkpoint
            patch.setattr(
                ClusterImage,
                "checkpoint",
                lambda self: msgspec.structs.replace(current(self), originals=None),
            )
        for age_ms in range(metadata.CHECKPOINT_EVERY_RECORDS // 4):  # enough for a checkpoint on closing
            cluster.topic("t").alter_config(delete_retention_ms=age_ms)
        log = brokers_of(cluster).metadata
    assert log.saved_offset == log.state.log_end_offset
    with streamlog.open(tmp_path, sync="off") as cluster:
        assert len(declare(cluster)) == 4
