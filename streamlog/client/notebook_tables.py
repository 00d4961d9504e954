"""HTML tables that notebooks display for clusters, topics and consumer groups.

They read only metadata and offsets. Each function returns None if that fails, for example because the cluster
is closed, and the notebook then shows the object's `repr`.
"""

from collections.abc import Callable, Sequence
from typing import Any

from streamlog.client.rows_html import ROWS_MAX, Unknown, table_html
from streamlog.errors import StreamlogError, UnsupportedOperationError
lazy from streamlog.client.groups.consumer_group import ConsumerGroup
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.client.topic_metadata import PartitionedTopic


def cluster_html(cluster: ClusterClients) -> str | None:
    """Return a table of a cluster's topics."""

    def row(name: str) -> Sequence[Any]:
        topic = cluster.topic(name)
        offsets = _known(
            lambda: sum(partition.high_watermark - partition.log_start_offset for partition in topic)
        )
        size = _known(lambda: sum(partition.size_bytes for partition in topic))
        return name, len(topic), topic.replication_factor, offsets, size

    columns = ("topic", "partitions", "replicas", "retained offsets", "bytes")
    return _table(cluster, columns, lambda: cluster.topics, row, "topic")


def topic_html(topic: PartitionedTopic) -> str | None:
    """Return a table of a topic's partitions."""

    def row(number: int) -> Sequence[Any]:
        partition = topic[number]
        return (
            *(
                number,
                "none" if partition.leader is None else partition.leader,
                _ids(partition.replicas),
                _ids(partition.isr),
            ),
            _known(lambda: partition.log_start_offset),
            _known(lambda: partition.high_watermark),
            _known(lambda: partition.size_bytes),
        )

    columns = ("partition", "leader", "replicas", "ISR", "log start offset", "high watermark", "bytes")
    return _table(topic, columns, lambda: range(len(topic)), row, "partition")


def group_html(group: ConsumerGroup) -> str | None:
    """Return a table of a group's partitions, with their lag and their members."""

    def rows() -> list[Sequence[Any]]:
        offsets = group.offsets()
        members = {tp: member.member_id for member in group.members() for tp in member.assignment}
        return [
            (*tp, offsets.get(tp, "none"), lag, members.get(tp, "none"))
            for tp, lag in sorted(group.lag().items())
        ]

    columns = ("topic", "partition", "committed offset", "lag", "member")
    return _table(group, columns, rows, lambda row: row, "partition")


def _table[T](
    subject: object,
    columns: Sequence[str],
    items: Callable[[], Sequence[T]],
    row: Callable[[T], Sequence[Any]],
    noun: str,
) -> str | None:
    try:
        found = items()
        rows = [row(item) for item in found[:ROWS_MAX]]
        return table_html(repr(subject).strip("<>"), columns, rows, len(found), noun)
    except StreamlogError:
        return None


def _known(read: Callable[[], int]) -> int | Unknown:
    try:
        return read()
    except StreamlogError as error:
        if error.retriable or isinstance(error, UnsupportedOperationError):
            return Unknown(str(error))
        raise


def _ids(brokers: Sequence[int]) -> str:
    return ", ".join(map(str, brokers))
