"""A cluster's copy of the topic of `flow_registry`, so that each lookup reads only the new records."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, TypeAlias

from streamlog.client.cluster_core import backend_of, component_of
from streamlog.client.stored_ends import wait_for_stored_ends
from streamlog.core.cluster.cluster_image import FLOW_TOPIC

if TYPE_CHECKING:
    from streamlog.client.services.cluster_clients import ClusterClients
    from streamlog.record import Record

RECORDS_MAX: Final = 2**31 - 1
Values: TypeAlias = dict[bytes | None, bytes | None]


def current_values(cluster: ClusterClients, subject: bytes | None = None) -> Values:
    """Return the latest value of each key, in the order in which the keys were added.

    A `subject`, such as `b"topic:orders"`, selects the keys with those first two parts.
    Raises UnknownTopicOrPartitionError if the topic does not exist.
    """
    idle = component_of(cluster, _Copies).idle
    try:
        earlier = idle.pop()
    except IndexError:
        earlier = None
    copy = _updated(cluster, earlier)
    values = dict(copy.values if subject is None else copy.by_subject.get(subject, {}))
    idle.append(copy)
    return values


class _Copies:
    """The copies that no thread is using. A lookup borrows one, so it needs no lock, and drops it after an error."""

    def __init__(self, cluster: ClusterClients) -> None:
        self.idle: list[_Copy] = []

    def close(self) -> None:
        self.idle.clear()


class _Copy:
    """The latest values before `end_offset`."""

    def __init__(self, origin: tuple[str, int]) -> None:
        self.origin = origin
        """The topic's ID and log start offset."""
        self.end_offset = 0
        self.last_record: Record | None = None
        self.values: Values = {}
        self.by_subject: dict[bytes, Values] = {}

    def add(self, records: Iterable[Record], high_watermark: int) -> None:
        """Apply the result of a read. It may have passed `high_watermark`, which was looked up before it."""
        for record in records:
            subject = b":".join((record.key or b"").split(b":", 2)[:2])
            for values in self.values, self.by_subject.setdefault(subject, {}):
                if values.get(record.key) is None:  # a key that was deleted does not keep its position
                    values.pop(record.key, None)
                values[record.key] = record.value
            self.last_record = record
            self.end_offset = record.offset + 1
        self.end_offset = max(self.end_offset, high_watermark)


def _updated(cluster: ClusterClients, copy: _Copy | None) -> _Copy:
    """Add the new records to a copy, or return a new one if the log does not simply continue it."""
    backend = backend_of(cluster)
    wait_for_stored_ends(backend, [(FLOW_TOPIC, 0)])
    with backend.together():
        topic_id = backend.topic(FLOW_TOPIC).topic_id
        partition = cluster.topic(FLOW_TOPIC)[0]
        origin = topic_id, partition.log_start_offset
        high_watermark = partition.high_watermark
    if copy and copy.last_record and copy.origin == origin and copy.end_offset <= high_watermark:
        records = partition.read(copy.last_record.offset, RECORDS_MAX, isolation_level="read_uncommitted")
        if records[:1] == [copy.last_record]:  # an unclean election may have replaced it
            expected_end = copy.end_offset + len(records) - 1
            copy.add(records[1:], high_watermark)
            if copy.end_offset == expected_end:  # a gap may be a tombstone that compaction has removed
                return copy
    copy = _Copy(origin)
    copy.add(partition.read(0, RECORDS_MAX, isolation_level="read_uncommitted"), high_watermark)
    return copy
