"""Start and describe the holds that keep compaction from removing what a table's readers need."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import UTC
from typing import Any, Final

from streamlog.client.declarations.tables import is_described_as_table
from streamlog.client.groups.consumer_group import committed_with_metadata
from streamlog.client.services.cluster_clients import admin_of
from streamlog.core.table_holds import STALLED_DAYS_MAX
from streamlog.dates import datetime
from streamlog.errors import CommitFailedError, StreamlogError, UnknownTopicOrPartitionError
from streamlog.record import OffsetAndMetadata, TopicPartition
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.groups.consumer_group import ConsumerGroup
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.core.table_holds import Hold

START: Final = "streamlog.start"
"""The metadata of an offset that was committed only to hold a table."""


def hold_tables(
    cluster: ClusterClients, group: ConsumerGroup, consumer: Consumer, assigned: Sequence[TopicPartition]
) -> None:
    """Commit the start of each newly assigned partition of a table, unless the group has an offset in it."""
    if not assigned:
        return
    with suppress(CommitFailedError, UnknownTopicOrPartitionError):  # another assignment follows
        _commit_starts(cluster, group, consumer, assigned)


def _commit_starts(
    cluster: ClusterClients, group: ConsumerGroup, consumer: Consumer, assigned: Sequence[TopicPartition]
) -> None:
    new = set(assigned).difference(committed_with_metadata(group, list(assigned)))
    tables = {topic for topic in {tp.topic for tp in new} if is_described_as_table(cluster, topic)}
    if tables:
        starts = {tp: consumer.position(tp) for tp in sorted(new) if tp.topic in tables}
        consumer.commit({tp: OffsetAndMetadata(offset, START) for tp, offset in starts.items()})


def end_of_hold(kind: str) -> str:
    """Return a clause for messages that explains why a kind of reader had no hold on a table's tombstones."""
    return (
        f"the {kind}'s hold on the table ends after {STALLED_DAYS_MAX} days without progress, and does not apply if "
        "delete.retention.ms is set, or on Apache Kafka"
    )


def describe_holds(cluster: ClusterClients, topics: Iterable[str]) -> dict[str, list[dict[str, Any]]]:
    """Return the holds on those topics that have any, as commands and the console show them."""
    try:
        found = admin_of(cluster).holds(list(topics))
    except StreamlogError as error:
        if not error.retriable:
            raise
        return {}  # the rest of a description is most needed while brokers are down
    summaries = {
        topic: [_summary(hold) for hold in holds if hold.keeps_tombstones or hold.keeps_versions]
        for topic, holds in found.items()
    }
    return {topic: holds for topic, holds in summaries.items() if holds}


def _summary(hold: Hold) -> dict[str, Any]:
    reader = hold.reader
    keeps = ["tombstones"] * hold.keeps_tombstones + ["versions"] * hold.keeps_versions
    if hold.expires_ms is None:
        state = "up to date"
    else:
        expiry = datetime.fromtimestamp(hold.expires_ms / 1000, UTC)
        state = f"behind; without progress, the hold ends on {expiry:%Y-%m-%d}"
    return {
        "kind": reader.kind,
        "name": reader.name,
        "group": reader.group_id,
        "keeps": keeps,
        "expires_ms": hold.expires_ms,
        "text": f"{reader.kind} {reader.name} (unread {' and '.join(keeps)}): {state}",
    }
