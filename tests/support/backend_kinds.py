"""Clusters of each kind that a program can write to: an owner, a guest and a `kafka://` connection."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import streamlog
from tests.support.sharing import guest_of

KINDS = ["owner", "guest", "kafka"]


@contextmanager
def cluster_of_kind(kind: str, path: Path, *, with_registry: bool = False, **options: Any) -> Iterator[Any]:
    """Yield a cluster. The `kafka://` one is connected to a listener in this process.

    `with_registry` also connects it to a schema registry. The other kinds always have one.
    """
    if kind == "guest":
        with guest_of(path, sync="off", **options) as guest:
            yield guest
        return
    with streamlog.open(path, sync="off", **options) as owner:
        if kind == "owner":
            yield owner
            return
        pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")
        registry = {"schema_registry_url": owner.schemas.listen(port=0).url} if with_registry else {}
        with (
            owner.listen() as listener,
            streamlog.connect(f"kafka://{listener.bootstrap_servers}", **registry) as remote,
        ):
            yield remote


def skip_without_kafka_queues() -> None:
    """Skip the test if the Kafka client is not installed."""
    pytest.importorskip("confluent_kafka")


def committed(cluster: Any, topic: str) -> list[Any]:
    """Return a topic's committed records, in the order of their partitions and offsets."""
    with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as consumer:
        consumer.assign([(topic, number) for number in range(len(cluster.topic(topic)))])
        return sorted(consumer, key=lambda record: (record.partition, record.offset))
