"""The resent copies that a group skips after a reset, because it reads their originals again.

The topic of `flow_registry` has their offsets, as a JSON array of ranges for each group and partition.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import groupby

import msgspec

from streamlog.client.cluster_core import backend_of
from streamlog.client.consuming.consumer import keep_resent_copies
from streamlog.client.groups.resent_copies import MARKS_PREFIX, original_offsets, records_between
from streamlog.client.services.derived_topics import is_compacted
from streamlog.client.services.flow_registry import latest_values, write_values
from streamlog.errors import AuthorizationError, ConfigError
from streamlog.format.resent_headers import is_copy_for_group
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.record import Record, TopicPartition


def superseded_copies(cluster: ClusterClients, group_id: str, tp: TopicPartition) -> set[int]:
    """Return the offsets of the copies in a partition that a group must skip."""
    with suppress(AuthorizationError):  # only a user who may read them can have stored any
        stored = latest_values(cluster).get(_key(cluster, group_id, tp)) or b"[]"
        return {offset for start, stop in msgspec.json.decode(stored) for offset in range(start, stop)}
    return set()


def supersede_copies(cluster: ClusterClients, group_id: str, starts: Mapping[TopicPartition, int]) -> None:
    """Note the copies whose originals a group will read, because it resumes at these offsets."""
    if not _has_resent(cluster):
        return
    changes: dict[bytes, bytes | None] = {}
    # A user who may only reset the group cannot look for copies.
    with suppress(AuthorizationError), _reader(cluster, group_id) as reader:
        for tp, start in starts.items():
            copies = list(_copies(reader, tp, start))
            originals = original_offsets(reader, tp, copies) if copies else {}
            if offsets := {offset for offset, original in originals.items() if original >= start}:
                offsets |= superseded_copies(cluster, group_id, tp)
                changes[_key(cluster, group_id, tp)] = msgspec.json.encode(list(_ranges(sorted(offsets))))
    if changes:
        write_values(cluster, changes)


def check_compactable(cluster: ClusterClients, topic: str) -> None:
    """Raise ConfigError if a topic has a copy for one group, which compaction would keep in place of its key's row."""
    if not _has_resent(cluster) or is_compacted(cluster, topic):
        return
    with suppress(AuthorizationError), _reader(cluster, None) as reader:
        for partition in cluster.topic(topic).partitions:
            for copy in _copies(reader, partition.topic_partition, 0):
                raise ConfigError(
                    f"topic {topic!r} cannot be compacted, because record {copy.offset} of partition {copy.partition} "
                    "is a dead letter that was resent for one group, and would replace its key for all other "
                    "readers; copy the records of read() to a new, compacted topic",
                    option="cleanup_policy",
                    topic=topic,
                )


def _has_resent(cluster: ClusterClients) -> bool:
    """Return whether any letter was ever resent. This spares other clusters a scan."""
    return any(name.startswith(MARKS_PREFIX) for name in backend_of(cluster).topics)


def _reader(cluster: ClusterClients, group_id: str | None) -> Consumer:
    reader = cluster.consumer(
        stop_at_end=True, isolation_level="read_committed", auto_offset_reset="earliest"
    )
    return keep_resent_copies(reader, group_id)


def _copies(reader: Consumer, tp: TopicPartition, start: int) -> Iterator[Record]:
    reader.assign([tp])
    start = max(start, reader.beginning_offsets([tp])[tp])
    return filter(is_copy_for_group, records_between(reader, tp, start, reader.end_offsets([tp])[tp]))


def _ranges(offsets: list[int]) -> Iterator[tuple[int, int]]:
    for _, run in groupby(enumerate(offsets), lambda item: item[1] - item[0]):
        consecutive = [offset for _, offset in run]
        yield consecutive[0], consecutive[-1] + 1


def _key(cluster: ClusterClients, group_id: str, tp: TopicPartition) -> bytes:
    return f"superseded:{group_id}:{backend_of(cluster).topic(tp.topic).topic_id}:{tp.partition}".encode()
