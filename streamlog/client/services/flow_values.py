"""A cluster's copy of the topic of `flow_registry`, so that each lookup reads only the new records."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Final, cast

from streamlog.client.cluster_core import backend_of, component_of
from streamlog.client.retrying import DEFAULT_TIMEOUT_MS, FAILING_OVER, retry
from streamlog.client.stored_ends import wait_for_stored_ends
from streamlog.core.cluster.cluster_image import FLOW_TOPIC
from streamlog.errors import LeaderNotAvailableError
from streamlog.storage.records import read_records
lazy from streamlog.client.backend import LogBackend
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.record import Record

RECORDS_MAX: Final = 2**31 - 1
type Values = dict[bytes | None, bytes | None]
_outages: Final[ContextVar[list[LeaderNotAvailableError] | None]] = ContextVar("streamlog.flow", default=None)
"""Within `last_known_values`, the errors of the lookups that have found no leader."""


@contextmanager
def last_known_values() -> Iterator[None]:
    """Let lookups return the last known values while the topic has no leader. `check_current` then raises."""
    token = _outages.set([])
    try:
        yield
    finally:
        _outages.reset(token)


def check_current() -> None:
    """Raise LeaderNotAvailableError if the caller has been given values that may be outdated."""
    if outages := _outages.get():
        raise outages[0]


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
    try:
        copy: _Copy = retry(
            backend_of(cluster), lambda: _updated(cluster, earlier), FAILING_OVER, DEFAULT_TIMEOUT_MS
        )
    except LeaderNotAvailableError as error:
        idle += [earlier] if earlier else []
        outages = _outages.get()
        known = [] if outages is None else [*idle, *_copy_of_replica(cluster)]
        if outages is None or not known:
            raise
        outages.append(error)
        newest: _Copy = max(known, key=lambda copy: copy.end_offset)
        return newest.select(subject)
    values = copy.select(subject)
    idle.append(copy)
    return values


class _Copies:
    """The copies that no thread is using. A lookup borrows one, so it needs no lock."""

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

    def select(self, subject: bytes | None) -> Values:
        return dict(self.values if subject is None else self.by_subject.get(subject, {}))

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


def _copy_of_replica(cluster: ClusterClients) -> Iterator[_Copy]:
    """Yield the values of a running replica that cannot lead, if this process has one."""
    backend = cast("LogBackend", backend_of(cluster))
    with suppress(LeaderNotAvailableError):
        if backend.kind != "kafka" and (replica := backend.any_replica(FLOW_TOPIC, 0)).is_hosted:
            view, snapshot = backend.leader_of(replica).reader.open_as_replica(replica)
            with snapshot:
                offsets = view.log_start_offset, view.log_end_offset
                records, _, _ = read_records(snapshot, replica.log_id, FLOW_TOPIC, 0, *offsets, 1 << 62)
            copy = _Copy((replica.topic_id, view.log_start_offset))
            copy.add(records, view.log_end_offset)
            yield copy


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
