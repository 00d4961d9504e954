"""The protocol for reading a partition without locking, while the broker may be writing to it.

    read view --> open snapshot --> read view again --same--> read from the offset up to the view's end
                                          |
                                          +-- leader epoch, start offset or truncation count differs: retry

A view is an immutable copy of the partition's offsets and leader epoch, which the broker publishes after each
change. A snapshot is an LMDB read transaction. If the views read before and after opening a snapshot match,
the snapshot contains at least the records in the view, and no truncation has happened in between. No snapshot
outlives the call.

Between the commit of a truncation and the publication of the new view, the old view still includes the
removed batches. The partition therefore sets `is_cutting` from before the commit until after publishing, and
readers retry during that time. Batches at the head of the log are deleted by a later commit, after the new
start offset is published.
"""

from collections.abc import Callable
from typing import Final, Protocol

from streamlog.broker.partitions.partition import Partition
from streamlog.core.replica.replica import ReplicaState
from streamlog.errors import (
    CorruptRecordError,
    NotLeaderOrFollowerError,
    OffsetNotAvailableError,
    OffsetOutOfRangeError,
    StreamlogError,
)
from streamlog.format.batch import Batch
from streamlog.record import OffsetAndTimestamp
from streamlog.storage import log
from streamlog.storage.env import Environment
from streamlog.storage.env_transactions import Snapshot
lazy from streamlog.config import TopicConfig
lazy from streamlog.core.replica.leadership import Leadership, is_readable, is_under_min_isr
lazy from streamlog.runtime import Waiter
lazy from streamlog.storage.aborted import aborted_between, aborted_within
lazy from streamlog.storage.cleaned_transactions import AbortedTransaction

READ_UNCOMMITTED = "read_uncommitted"
TRUNCATION_POLL_MS: Final = 1


class PartitionLog(Protocol):
    """A partition as clients see it, either on a local broker or in another cluster."""

    @property
    def topic(self) -> str: ...
    @property
    def number(self) -> int: ...
    @property
    def name(self) -> str: ...
    @property
    def topic_id(self) -> str: ...
    @property
    def config(self) -> TopicConfig: ...
    @property
    def serves(self) -> bool:
        """Whether this replica serves clients."""

    @property
    def view(self) -> ReplicaState | None:
        """The partition's current offsets."""

    @property
    def leadership(self) -> Leadership | None:
        """The leader's record of its followers' progress, or None if this replica tracks no followers."""


def view_of(partition: PartitionLog) -> ReplicaState:
    """Return a partition's current offsets (its view).

    Raises NotLeaderOrFollowerError if this replica does not serve clients.
    """
    view = partition.view
    if view is None or not partition.serves:
        raise NotLeaderOrFollowerError(
            f"this broker does not serve {partition.topic}-{partition.number}: another broker is the "
            "leader, the topic was deleted, or the cluster is closing",
            topic=partition.topic,
            partition=partition.number,
        )
    return view


def end_for(view: ReplicaState, isolation_level: str) -> int:
    """Return the offset at which a client with this isolation level must stop reading."""
    return view.high_watermark if isolation_level == READ_UNCOMMITTED else view.last_stable_offset


def check_end_known(partition: PartitionLog, view: ReplicaState) -> None:
    """Raise OffsetNotAvailableError while a new leader does not yet know which records are replicated.

    Call this before reporting the end of a log, or that a search by timestamp found no record.
    """
    leadership = partition.leadership
    if leadership is None:
        return
    if not is_readable(leadership, view):
        message = f"the new leader of {partition.name} has not determined the high watermark yet"
        if is_under_min_isr(leadership, minimum := partition.config.min_insync_replicas):
            missing = [str(broker_id) for broker_id in sorted({*leadership.replicas} - {*leadership.isr})]
            either = " and " if minimum >= len(leadership.replicas) else " or "
            message += (
                f", because the ISR {leadership.isr} is below min.insync.replicas={minimum}; start broker "
                f"{either.join(missing)}"
            )
        raise OffsetNotAvailableError(message, topic=partition.topic, partition=partition.number)


def settled_view_of(partition: PartitionLog) -> ReplicaState:
    """Return a partition's current offsets, provided that they include every acknowledged record.

    Raises OffsetNotAvailableError until a new leader knows which records are replicated.
    """
    view = view_of(partition)
    check_end_known(partition, view)
    return view


def aborted_of(
    partition: Partition, snapshot: Snapshot, offset: int, end_offset: int
) -> list[AbortedTransaction]:
    """Return the aborted transactions that `read_committed` consumers skip between two offsets.

    The partition must have producer states. A read that has a size limit uses `aborted_in_read`.
    """
    return aborted_between(snapshot, partition.log_id, offset, end_offset)


def aborted_in_read(
    partition: Partition, snapshot: Snapshot, offset: int, end_offset: int, bytes_max: int
) -> tuple[list[AbortedTransaction], int]:
    """Return the aborted transactions for a read of `bytes_max`, and the offset that the read must not pass."""
    return aborted_within(snapshot, partition.log_id, offset, end_offset, bytes_max)


def same_log(before: ReplicaState, after: ReplicaState | None) -> bool:
    """Return whether a log kept its leader epoch and start offset, and was not truncated, between two of its views.

    If so, an LMDB snapshot that was opened between them contains all the records that `before` describes.
    """
    return after is not None and (
        after is before
        or (
            after.leader_epoch == before.leader_epoch
            and after.log_start_offset == before.log_start_offset
            and after.truncation_count == before.truncation_count
        )
    )


class LogReader:
    """Reads the partitions in one broker's LMDB store without taking the broker's lock. Any thread may use it."""

    __slots__ = ("environment", "_waiter")

    def __init__(self, environment: Environment, waiter: Callable[[], Waiter]) -> None:
        """Create a reader. `waiter` creates the object to wait on while a turn truncates the log."""
        self.environment = environment
        self._waiter = waiter

    def open(self, partition: Partition) -> tuple[ReplicaState, Snapshot]:
        """Return a partition's current offsets (its view) and a matching LMDB snapshot.

        The snapshot contains the records in that range of offsets. The caller must close it promptly.
        """
        while True:
            view = partition.view
            if view is None or not partition.serves:
                view = view_of(partition)  # raises the appropriate error
            snapshot = self.environment.snapshot()
            if not partition.is_cutting and partition.view is view:  # the common case
                return view, snapshot
            if self._is_same_log(partition, view, snapshot):
                return view, snapshot

    def open_follower(self, partition: Partition) -> tuple[ReplicaState, Snapshot]:
        """Return the offsets of a follower's replica and a matching snapshot.

        This serves a consumer in the same rack as the follower (KIP-392). Raises NotLeaderOrFollowerError if the
        replica is no longer following a leader.
        """
        while True:
            view = partition.view
            if view is None or partition.leader_id < 0 or partition.role_epoch < 0:
                raise NotLeaderOrFollowerError(
                    f"this broker is no longer a follower of {partition.topic}-{partition.number}",
                    topic=partition.topic,
                    partition=partition.number,
                )
            snapshot = self.environment.snapshot()
            if self._is_same_log(partition, view, snapshot):
                return view, snapshot

    def open_as_replica(self, partition: Partition) -> tuple[ReplicaState, Snapshot]:
        """Return a replica's offsets and a matching snapshot for another broker.

        This works even if the replica does not serve clients.
        """
        while True:
            view = partition.view or view_of(partition)  # `view_of` raises the appropriate error
            snapshot = self.environment.snapshot()
            if self._is_same_log(partition, view, snapshot):
                return view, snapshot

    def _is_same_log(self, partition: Partition, view: ReplicaState, snapshot: Snapshot) -> bool:
        """Return whether the offsets in `view` are still valid for a snapshot that was opened after `view` was read.

        They are not if the log was truncated, or its start or leader epoch changed. The snapshot is then closed,
        and the caller must retry.
        """
        # The order matters: once `is_cutting` is false, the new view has been published.
        if not partition.is_cutting and same_log(view, partition.view):
            return True
        snapshot.close()
        if partition.is_cutting:
            self._waiter().wait(TRUNCATION_POLL_MS)  # the commit can take long on a slow disk
        return False

    def read(
        self,
        partition: Partition,
        offset: int,
        bytes_max: int,
        isolation_level: str = READ_UNCOMMITTED,
        check_crcs: bool = True,
    ) -> tuple[ReplicaState, list[Batch]]:
        """Return the view and whole batches from `offset` up to the end for the isolation level.

        At least one batch is returned if there is any. Raises OffsetOutOfRangeError, CorruptRecordError or
        NotLeaderOrFollowerError.
        """
        meters = partition.meters
        begun_ns = meters.begin_fetch()
        view, snapshot = self.open(partition)
        try:
            check_range(partition, view, offset)
            end = end_for(view, isolation_level)
            if offset >= end:
                return view, []
            batches = log.read(snapshot, partition.log_id, offset, end, bytes_max, check_crcs)
            messages = sum([b.record_count for b in batches])
            size_bytes = sum([b.size_bytes for b in batches])
            meters.fetched(messages, size_bytes, begun_ns)
            return view, batches
        except OffsetOutOfRangeError as error:
            meters.fetch_failed(error)
            raise
        except CorruptRecordError as error:
            meters.fetch_failed(error)
            raise corrupt_at(partition.topic, partition.number, offset, error) from error
        finally:
            snapshot.close()

    def offset_for_timestamp(
        self, partition: Partition, timestamp: int, isolation_level: str = READ_UNCOMMITTED
    ) -> OffsetAndTimestamp | None:
        """Return the first offset whose record has a timestamp of at least `timestamp`, or None."""
        view, snapshot = self.open(partition)
        try:
            end = end_for(view, isolation_level)
            found = log.offset_for_timestamp(
                snapshot, partition.log_id, view.log_start_offset, end, timestamp
            )
            if found is None:
                check_end_known(partition, view)
            return found
        except CorruptRecordError as error:
            raise corrupt_at(partition.topic, partition.number, None, error) from error
        finally:
            snapshot.close()


def corrupt_at(
    topic: str, number: int, offset: int | None, error: StreamlogError, last_offset: int | None = None
) -> CorruptRecordError:
    """Build the error for a corrupt batch, including the offset at which a reader can continue.

    Args:
        offset: The first unreadable offset, or None if only the batch's last offset is known.
        last_offset: The batch's last offset. By default it is taken from `error`.
    """
    if last_offset is None:
        last_offset = error.facts.get("last_offset", offset)  # type: ignore[assignment]
    if last_offset is None:
        last_offset = -1
    first = last_offset if offset is None else offset
    return CorruptRecordError(
        f"{topic}-{number} is corrupt at offset {first}, up to {last_offset}: {error}; to skip the corrupt "
        f"batch, resume at next_offset={last_offset + 1}; run `streamlog verify` to find all corruption",
        topic=topic,
        partition=number,
        offset=first,
        next_offset=last_offset + 1,
        last_offset=last_offset,
    )


def check_range(partition: PartitionLog, view: ReplicaState, offset: int) -> None:
    """Raise OffsetOutOfRangeError if `offset` is below the log start offset or above the log end offset.

    As in Kafka, an offset between the high watermark and the log end offset is valid and yields no records.
    """
    if not view.log_start_offset <= offset <= view.log_end_offset:
        raise out_of_range(partition, view, offset)


def out_of_range(partition: PartitionLog, view: ReplicaState, offset: int) -> OffsetOutOfRangeError:
    return OffsetOutOfRangeError(
        f"offset {offset} of {partition.topic}-{partition.number} is out of range; valid offsets: "
        f"{view.log_start_offset} to {view.log_end_offset}",
        topic=partition.topic,
        partition=partition.number,
        offset=offset,
        log_start_offset=view.log_start_offset,
        log_end_offset=view.log_end_offset,
    )
