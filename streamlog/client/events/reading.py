"""Read one key of an event store from its leader's replica, in any process.

A read stops at the high watermark, and must include every append that has returned. The leader's log has all of
those, but the high watermark can be too low: that of a new leader, and the stored one that a read-only cluster
sees. A guest also sees the stored one if a replica has just failed, or if the owner does not respond. A read then
waits until the key's records that were already in the log are below it.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, cast

from streamlog.broker.partitions.reading import corrupt_at
from streamlog.client.cluster_core import backend_of, is_remote
from streamlog.client.retrying import DEFAULT_TIMEOUT_MS, TRANSIENT_ERRORS
from streamlog.core.replica.leadership import is_readable
from streamlog.errors import ClosedError, CorruptRecordError, OffsetNotAvailableError
from streamlog.storage.key_reading import KeyReader
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.client.backend import LogBackend, ReaderBackend
lazy from streamlog.client.cluster_core import ClusterCore
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.record import Record

PAUSE_MS_MAX: Final = 32
_RETRIED: Final = (*TRANSIENT_ERRORS, ClosedError)  # a broker's store closes when the broker stops


def read_key[ResultT](
    backend: LogBackend,
    topic: str,
    number: int,
    key: bytes,
    read: Callable[[KeyReader, ReplicaState], ResultT],
    timeout_ms: int = DEFAULT_TIMEOUT_MS,
    *,
    keeps_copies: bool = False,
) -> ResultT:
    """Call `read` with a view that has every acknowledged record of a key, retrying during a failover."""
    end_offset: int | None = None
    has_owner, deadline_ms, pause_ms = True, 0, 1
    while True:
        try:
            partition = backend.partition(topic, number)
            view, snapshot = backend.leader_of(partition).reader.open(partition)
            with snapshot:
                reader = KeyReader(snapshot, partition.log_id, topic, number, keeps_copies=keeps_copies)
                if end_offset is None:
                    end_offset = view.log_end_offset
                if (
                    view.high_watermark < end_offset
                    and has_owner
                    and _may_lag(backend, partition, view)
                    and reader.read(key, view.high_watermark, end_offset)[0]
                ):
                    raise OffsetNotAvailableError(
                        f"the latest events of the key in {partition.name} are not known to be replicated",
                        topic=topic,
                        partition=number,
                    )
                return read(reader, view)
        except CorruptRecordError as error:
            raise corrupt_at(topic, number, None, error) from error
        except _RETRIED:
            backend.check_usable()
            now_ms = backend.runtime.clock.monotonic_ms()
            deadline_ms = deadline_ms or now_ms + timeout_ms
            if now_ms >= deadline_ms:
                raise
        backend.runtime.waiter().wait(pause_ms)
        pause_ms = min(2 * pause_ms, PAUSE_MS_MAX)
        has_owner = _has_owner(backend)


def _may_lag(backend: LogBackend, partition: Partition, view: ReplicaState) -> bool:
    """Return whether acknowledged records may be above a view's high watermark."""
    if backend.kind == "reader" or not partition.is_hosted:
        return True
    leadership = partition.leadership
    if leadership is None:
        return not partition.has_one_replica  # a replica whose role is changing
    return not is_readable(leadership, view)


def _has_owner(backend: LogBackend) -> bool:
    """Return whether the high watermark can advance. If it cannot, a read-only cluster computes it."""
    return backend.kind != "reader" or cast("ReaderBackend", backend).owner_incarnation() is not None


def has_key_index(cluster: ClusterCore, topic: str) -> bool:
    """Return whether `records_between` can read a topic."""
    return not is_remote(cluster) and bool(backend_of(cluster).topic_config(topic).event_store)


def records_between(
    cluster: ClusterCore, topic: str, number: int, key: bytes, start_offset: int, end_offset: int
) -> list[Record]:
    """Return a key's committed records in a range of any partition, as bytes. They include resent copies."""

    def read(reader: KeyReader, view: ReplicaState) -> list[Record]:
        start, end = max(start_offset, view.log_start_offset), min(end_offset, view.high_watermark)
        return reader.read(key, start, end)[0]

    return read_key(cast("LogBackend", backend_of(cluster)), topic, number, key, read, keeps_copies=True)


class KeyHistories:
    """Reads a key's records from several partitions of a topic. Only one thread at a time may use it.

    If one broker has the only replica of all partitions, one snapshot serves them, because opening it takes longer
    than searching an index.
    """

    def __init__(self, cluster: ClusterCore, topic: str) -> None:
        self._cluster, self._topic = cluster, topic
        self._backend = cast("LogBackend", backend_of(cluster))
        self._views: Sequence[ReplicaState] = ()
        self._ranges: list[tuple[int, int]] = []
        """The stable offsets in `_views`."""
        self._log_ids: list[int] | None = None
        """The log of each partition, if they are all in one store."""

    def read(
        self, key: bytes, numbers: Sequence[int], topic_id: str, views: Sequence[ReplicaState]
    ) -> list[Record]:
        """Return what `records_between` does for the stable offsets of some partitions in a result of `topic_views`."""
        if views is not self._views:
            self._use(topic_id, views)
        ranges, log_ids = self._ranges, self._log_ids
        if log_ids is None:
            read_one = partial(records_between, self._cluster, self._topic)
            return [record for number in numbers for record in read_one(number, key, *ranges[number])]

        def read_all(first: KeyReader, _: ReplicaState) -> list[Record]:
            records = first.read(key, *ranges[numbers[0]])[0]
            for number in numbers[1:]:
                records += first.of_partition(log_ids[number], number).read(key, *ranges[number])[0]
            return records

        return read_key(self._backend, self._topic, numbers[0], key, read_all, keeps_copies=True)

    def _use(self, topic_id: str, views: Sequence[ReplicaState]) -> None:
        image = self._backend.topic(self._topic)
        brokers = {broker for partition in image.partitions for broker in partition.replicas}
        is_one_store = image.topic_id == topic_id and len(brokers) == 1
        self._log_ids = [partition.log_id for partition in image.partitions] if is_one_store else None
        self._ranges = [(view.log_start_offset, view.last_stable_offset) for view in views]
        self._views = views
