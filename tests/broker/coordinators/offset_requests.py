"""Requests that commit and fetch the offsets of a group."""

from typing import Any

from streamlog.backends.local.admin import brokers_of
from streamlog.broker.coordinators.offset_commits import transactional
from streamlog.broker.requests import api
from streamlog.core.coordinator_partition import coordinator_partition
from streamlog.core.group.group_events import OffsetCommit
from streamlog.record import OffsetAndMetadata, TopicPartition

T0, T1 = TopicPartition("t", 0), TopicPartition("t", 1)


def commit(cluster: Any, producer_id: int | None, epoch: int = 0, **offsets: int) -> None:
    """Commit offsets for partitions t-0 (`zero`) and t-1 (`one`)."""
    named = {"zero": T0, "one": T1}
    event = OffsetCommit(
        token=0, offsets={named[name]: OffsetAndMetadata(at) for name, at in offsets.items()}
    )
    sent = event if producer_id is None else transactional(event, producer_id, epoch)
    brokers_of(cluster).call_group("g", sent)


def end(cluster: Any, producer_id: int, is_commit: bool, epoch: int = 1) -> None:
    request = api.WriteMarkers(
        producer_id, epoch, 0, is_commit, [("__consumer_offsets", coordinator_partition("g", 3))]
    )
    [produced] = brokers_of(cluster).broker.call(request)
    assert produced.error is None


def offsets(cluster: Any) -> list[int]:
    found = brokers_of(cluster).coordinator.committed("g", None)
    return [found[partition].offset if partition in found else -1 for partition in (T0, T1)]


def load_anew(cluster: Any) -> None:
    backend = brokers_of(cluster)
    partition = backend.broker.partition("__consumer_offsets", coordinator_partition("g", 3))
    backend.broker.coordinators.groups.unload(partition)
