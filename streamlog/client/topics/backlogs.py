"""Warn when partitions are added to a topic whose groups have a backlog.

Most keys then map to another partition, so their new records can be read before their older ones.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.errors import StreamlogError
from streamlog.errors.wording import plural

if TYPE_CHECKING:
    from streamlog.client.services.cluster_clients import ClusterClients

SAMPLE_RECORDS: Final = 100


def warn_of_backlogs(cluster: ClusterClients, topic: str) -> None:
    """Warn about each consumer group that has unread records with keys in a topic that has just grown."""
    if pitfalls.is_ignored("partitions-added-with-lag"):
        return
    try:
        groups = cluster.groups
    except StreamlogError:
        return  # the partitions were added, so the caller must not get an error
    for group in groups:
        try:
            lag = _keyed_lag(cluster, group, topic)
        except StreamlogError:
            continue  # for example, the user may not describe this group
        if lag:
            pitfalls.warn(
                "partitions-added-with-lag",
                f"group {group!r} on topic {topic!r}",
                f"partitions were added while the group had {plural(lag, 'record')} left to read, so it can "
                "read a key's new records before its older ones",
                count=lag,
            )


def _keyed_lag(cluster: ClusterClients, group: str, topic: str) -> int:
    """Return a group's lag in a topic, or 0 if a sample of the unread records has no keys."""
    lags = {tp.partition: lag for tp, lag in cluster.consumer_group(group).lag().items() if tp.topic == topic}
    for number, lag in lags.items():
        partition = cluster.topic(topic)[number]
        unread = partition.read(partition.high_watermark - lag, max_records=SAMPLE_RECORDS) if lag else []
        if any(record.key is not None for record in unread):
            return sum(lags.values())
    return 0
