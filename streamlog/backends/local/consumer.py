"""The consumer backend for an in-process cluster, which reads the logs directly in the caller's thread.

    new records --> Watcher.ready --> fetch: position --> batches --> records in the partition's buffer

Partitions without new records are never checked. Joining and committing are requests to the group
coordinator.

Sources: Kafka Fetcher, ConsumerCoordinator (sendOffsetCommitRequest).
"""

from collections.abc import Callable, Collection
from functools import partial
from re import Pattern
from typing import Any, Final, cast

import msgspec

from streamlog._native import speedups
from streamlog.backends.local.key_order import CHECK_MS, KeyOrder
from streamlog.backends.local.leaders import Leaders
from streamlog.broker.partitions.reading import LogReader, aborted_of
from streamlog.broker.turns.watching import Watcher
from streamlog.client.consuming.assigned_partition import UNKNOWN_OFFSET, AssignedPartition
from streamlog.client.retrying import UNAVAILABLE_ERRORS, call_any_coordinator
from streamlog.core.cluster.cluster_image import TRANSACTION_STATE_TOPIC
from streamlog.errors import (
    ClosedError,
    IllegalGenerationError,
    LeaderNotAvailableError,
    NetworkError,
    OffsetOutOfRangeError,
    RebalanceInProgressError,
    StreamlogError,
    StreamlogTimeoutError,
    UnknownMemberIdError,
)
from streamlog.record import Record, TopicPartition
lazy from streamlog.backends.local.fetch_waiting import FetchGate, next_batch_bytes
lazy from streamlog.backends.local.membership import Membership
lazy from streamlog.client.backend import LogBackend, WritableBackend
lazy from streamlog.client.consuming.assignment import Assignment
lazy from streamlog.client.consuming.backend import Errors, Offsets
lazy from streamlog.client.consuming.engine import ConsumerEngine
lazy from streamlog.columns import Fields
lazy from streamlog.core.group.group_events import OffsetCommit, OffsetCommitReply
lazy from streamlog.runtime import Waiter

LEADER_CHANGE_CHECK_MS: Final = 200
"""Interval at which a waiting consumer checks for leader changes."""
LEADERLESS_CHECK_MS: Final = 20
"""Interval at which a consumer checks whether a leaderless partition has a leader again."""
RESET_RETRY_MS: Final = 50
"""Interval at which a consumer retries a `by_duration` reset that has not found a record yet."""
RETRY_MS: Final = 20


class LocalBackend:
    """Backend that fetches and commits for one consumer of an in-process cluster."""

    def __init__(self, cluster: LogBackend, engine: ConsumerEngine) -> None:
        self._cluster = cluster
        self._engine = engine
        self._config = config = engine.config
        self.watcher: Watcher = cluster.watcher()
        self.fetched_bytes = 0
        self._leaders = Leaders(cluster, engine, self.watcher)
        # Checked before `_fetch_ready` if `fetch_min_bytes` requires waiting.
        self.gate: FetchGate | None = None
        if config.fetch_min_bytes > 1:
            self.gate = FetchGate(self.watcher, engine.clock, config)
        self._key_order = KeyOrder(cluster, engine)
        self._matched: tuple[tuple[int, Pattern[str]] | None, tuple[str, ...]] = (None, ())
        # The C fast path for `_fetch_ready`, used while a full partition fetch still fits in
        # `fetch_max_bytes`. It leaves logs with producer IDs to Python, which hides transactions and skips resent copies.
        self._fast_fetch = self._unchecked_fetch = None
        if not (self.gate or self._leaders.rack):
            self._fast_fetch = _native_fetch(cluster, self.watcher, engine, "read_committed")
            self._unchecked_fetch = _native_fetch(cluster, self.watcher, engine, "read_uncommitted")
        self._checked_views: dict[TopicPartition, object] = {}
        self._fast_fetch_bytes_max = config.fetch_max_bytes - config.max_partition_fetch_bytes
        is_plain = (
            engine.deserialize_key is None is engine.deserialize_value and not engine.offsets.may_find_none
        )
        if self._fast_fetch is not None and is_plain and self._fast_fetch_bytes_max >= 0:
            engine.collect_fast = self._take_new_records

    @property
    def _brokers(self) -> WritableBackend:
        """The cluster, typed as one that can write. Only group members use it, and a read-only cluster has none."""
        return cast("WritableBackend", self._cluster)

    # -- partitions ------------------------------------------------------------------------------------------

    def open_partition(self, tp: TopicPartition) -> AssignedPartition:
        """Create the consumer's state for a newly assigned partition, and start watching it for new records."""
        try:
            partition = self._cluster.partition(tp.topic, tp.partition)
        except LeaderNotAvailableError, NetworkError, StreamlogTimeoutError:
            partition = self._cluster.any_replica(*tp)  # reading starts once there is a leader
        assigned = AssignedPartition(tp, partition)
        assigned.traffic = self._engine.traffic
        self._key_order.on_assignment()
        assigned.watch = self.watcher.watch(partition, assigned)
        return assigned

    def close_partition(self, assigned: AssignedPartition) -> None:
        """Stop watching a partition that is no longer assigned."""
        if assigned.watch is not None:
            self.watcher.unwatch(assigned.watch)
            assigned.watch = None
        self._leaders.leaderless.pop(assigned, None)  # otherwise it would be read once it has a leader
        self._key_order.on_assignment()

    def seek(self, assigned: AssignedPartition, offset: int) -> None:
        """Move a partition's position to `offset`.

        As in Kafka, only the next fetch checks the offset against the log.
        """
        # Mark first, so that an interrupt causes a needless fetch and not a missed one.
        self.fetch_again(assigned)
        self._key_order.on_moved()
        assigned.seek(offset)
        self.watcher.wake()

    def pause(self, partitions: Collection[AssignedPartition]) -> None:
        """Note that other partitions no longer wait for these. `fetch` skips them by itself."""
        self._key_order.on_moved()

    def resume(self, partitions: Collection[AssignedPartition]) -> None:
        """Mark the partitions so that they are fetched again."""
        self._key_order.on_moved()
        for assigned in partitions:
            self.fetch_again(assigned)
        self.watcher.wake()

    def topics_matching(self, pattern: Pattern[str]) -> tuple[str, ...]:
        """Return the matching topics. The result is cached until the metadata or the pattern changes."""
        key = self._brokers.metadata_version, pattern
        if self._matched[0] != key:
            images = list(self._cluster.topics.values())
            names = [image.name for image in images if not image.is_hidden and pattern.match(image.name)]
            self._matched = key, tuple(sorted(names))
        return self._matched[1]

    # -- records ---------------------------------------------------------------------------------------------

    def fetch(self, fields: Fields | None, is_first: bool) -> AssignedPartition | None:
        """Fetch from the next partition that has new records and return that partition, or None if there is none.

        With `fields`, decode those columns instead of records. `is_first` starts a new budget of `fetch_max_bytes`.
        """
        leaders = self._leaders
        gate = self.gate
        if not is_first:
            if gate is None and not self.watcher.ready:
                return None
        else:
            self.fetched_bytes = 0
            if self._engine.offsets.may_find_none:
                for assigned in self._engine.offsets.unresolved(self._engine.assigned):
                    self.fetch_again(assigned)
        try:
            if leaders.leaderless or leaders.version_seen != self._cluster.leaders_version:
                # Refresh before the `fetch_min_bytes` check, which may return early. Otherwise leaderless
                # partitions would never be marked as ready again.
                leaders.refresh()
            if (
                fields is None
                and self._fast_fetch is not None
                and not self._key_order.awaited  # C does not know the limits
                and self.fetched_bytes <= self._fast_fetch_bytes_max
            ):
                found: AssignedPartition | None = self._fast_fetch(0) or self._fetch_unchecked(0)
                if found is not None:
                    self.fetched_bytes += found.fetched_bytes
                    return found
            if gate is None:
                return self._fetch_ready(fields)
            if not gate.is_open(self.reader_of, self._engine.offsets.resolve):
                return None
            fetched = self._fetch_ready(fields)
        except StreamlogError:
            self.watcher.put_back()  # the failing partition raises again after the others are read
            raise
        if fetched is not None:
            gate.fetched(fetched)
        return fetched

    def _take_new_records(self, count_max: int) -> list[Record] | AssignedPartition | None:
        """Fetch from the next partition with new records through the C extension. This is a poll's fast path.

        Return up to `count_max` records, or the partition if its records were put into its buffer, or None if
        nothing was fetched.
        """
        leaders = self._leaders
        if (
            leaders.leaderless
            or leaders.version_seen != self._cluster.leaders_version
            or self._key_order.awaited
        ):
            return None
        found: list[Record] | AssignedPartition | None = self._fast_fetch(count_max)  # type: ignore[misc]
        if found is None:
            found = self._fetch_unchecked(count_max)
        if type(found) is AssignedPartition:
            self.fetched_bytes = found.fetched_bytes
        return found

    def _fetch_unchecked(self, count_max: int) -> Any:
        """Use the C extension also for the logs of idempotent producers, until there is a sign of a transaction.

        The check follows the fetch, because a transaction can begin at any time before it.
        """
        if self._unchecked_fetch is None or not self.watcher.ready:
            return None
        if TRANSACTION_STATE_TOPIC in self._cluster.topics:
            self._unchecked_fetch = None
            return None
        if (found := self._unchecked_fetch(count_max)) is None:
            return None
        is_list = type(found) is list
        assigned = (
            self._engine.assigned[TopicPartition(found[0].topic, found[0].partition)] if is_list else found
        )
        if TRANSACTION_STATE_TOPIC not in self._cluster.topics and self._hides_nothing(assigned):
            return found
        self._unchecked_fetch = None
        self._engine.rewind(assigned, found[0].offset if is_list else assigned.position)
        return None

    def _hides_nothing(self, assigned: AssignedPartition) -> bool:
        """Return whether a log has no open or aborted transaction. A client can write one without a coordinator."""
        replica = assigned.replica
        if replica.producers is None or replica.view is self._checked_views.get(assigned.tp, ()):
            return True
        try:
            view, snapshot = assigned.open(self.reader_of(assigned))
            with snapshot:
                aborted = aborted_of(replica, snapshot, view.log_start_offset, view.high_watermark)
        except StreamlogError:
            return False
        self._checked_views[assigned.tp] = view
        return not aborted and view.last_stable_offset == view.high_watermark

    def fetch_again(self, assigned: AssignedPartition | None) -> None:
        """Mark a partition as having more to fetch.

        If `assigned` is None, put the partition that has just failed first in line again.
        """
        if assigned is None:
            self.watcher.put_back(first=True)
        elif assigned.watch is not None:
            self.watcher.mark(assigned.watch)

    def reader_of(self, assigned: AssignedPartition) -> LogReader:
        """Return the log reader for the replica that the partition is fetched from."""
        return self._cluster.leader_of(assigned.replica).reader

    def _fetch_ready(self, fields: Fields | None) -> AssignedPartition | None:
        watcher = self.watcher
        leaders = self._leaders
        engine = self._engine
        config = self._config
        left = len(watcher.ready)
        while left > 0:
            left -= 1
            watch = watcher.take()
            if watch is None:
                return None
            assigned: AssignedPartition = watch.subject
            if assigned.watch is not watch or assigned.paused:
                continue  # the partition is no longer assigned, or is paused
            if assigned.next_index < len(assigned.buffer):
                watcher.mark(watch)
                continue
            try:
                if assigned.fetch_offset == UNKNOWN_OFFSET and not engine.offsets.resolve(assigned):
                    continue
                if not assigned.is_chosen and leaders.rack is not None and leaders.choose_replica(assigned):
                    left += 1  # check the watch on the new replica as well
                    continue
                bytes_max = config.max_partition_fetch_bytes
                if self.fetched_bytes + bytes_max > config.fetch_max_bytes:
                    remaining_bytes = self._remaining_bytes(assigned)
                    if remaining_bytes is None:
                        watcher.mark(watch)
                        return None
                    bytes_max = remaining_bytes
                reader, skipping = self.reader_of(assigned), None if engine.copies_for is None else engine
                more = assigned.fetch(
                    reader, bytes_max, config.isolation_level, config.check_crcs, fields, skipping
                )
            except OffsetOutOfRangeError as error:
                if assigned.replica is not assigned.partition:
                    # Only the leader knows whether the offset is out of range.
                    leaders.read_from(assigned, assigned.partition)
                    left += 1
                    continue
                if not leaders.is_leader(assigned):
                    leaders.on_unserved(assigned, error)
                    continue
                engine.offsets.reset(assigned, error)
                watcher.mark(watch)
                left += assigned.position != UNKNOWN_OFFSET  # if the reset found a position, fetch from it
                continue
            except (ClosedError, *UNAVAILABLE_ERRORS) as error:
                if assigned.replica is not assigned.partition:
                    leaders.read_from(assigned, assigned.partition)
                    left += 1
                    continue
                if isinstance(error, ClosedError):
                    raise
                leaders.on_unserved(assigned, error)
                continue
            self.fetched_bytes += assigned.fetched_bytes
            if more:
                watcher.mark(watch)
            if leaders.rack is not None and assigned.replica is assigned.partition:
                # While reading from the leader, look for a nearer replica at each fetch.
                assigned.is_chosen = False
            if assigned.buffered:
                engine.filled[assigned] = None
                return assigned
            if assigned.kept is not None:
                return assigned
        return None

    def _remaining_bytes(self, assigned: AssignedPartition) -> int | None:
        """Return how much of `fetch_max_bytes` is left for this partition.

        Return None if the partition's next batch does not fit in what is left. The first batch of a fetch is always
        returned, whatever its size.
        """
        left_bytes = self._config.fetch_max_bytes - self.fetched_bytes
        if self.fetched_bytes and next_batch_bytes(self.reader_of(assigned), assigned) > left_bytes:
            return None
        return max(0, left_bytes)

    # -- waiting ---------------------------------------------------------------------------------------------

    @property
    def waiting(self) -> Any:
        """A queue with one entry for each thread that is blocked waiting for records."""
        return self.watcher.waiting

    def wait(self, timeout_ms: int | None) -> None:
        """Wait for a notification, or until the next check for changes that do not notify the watcher."""
        engine = self._engine
        leaders = self._leaders
        timeouts_ms = [] if timeout_ms is None else [timeout_ms]
        membership = cast("Membership | None", engine.membership)
        if membership is not None:
            timeouts_ms.append(membership.next_check_in_ms())
        if leaders.leaderless:
            timeouts_ms.append(LEADERLESS_CHECK_MS)
        elif leaders.version_seen or leaders.rack is not None:
            # Readers of the old leader are not notified of a leader change.
            timeouts_ms.append(LEADER_CHANGE_CHECK_MS)
        if self._key_order.awaited:
            timeouts_ms.append(CHECK_MS)
        if engine.offsets.unresolved(engine.assigned):
            timeouts_ms.append(RESET_RETRY_MS)
        held_ms = None if self.gate is None else self.gate.left_ms()
        if held_ms is not None:
            timeouts_ms.append(held_ms)
        self.watcher.wait(min(timeouts_ms, default=None))

    def wait_with(self, waiter: Waiter) -> None:
        """Use `waiter`, which belongs to an event loop, for all future waits."""
        self.watcher.waiter = waiter

    def wake(self) -> None:
        """End the consumer's current or next wait for records. Any thread may call this."""
        self.watcher.wake()

    # -- the group -------------------------------------------------------------------------------------------

    def join(self, assignment: Assignment) -> Membership:
        """Create the consumer's group membership, which keeps `assignment` up to date, and start its heartbeats."""
        membership = Membership(self._brokers, self._config, self.watcher, assignment)
        self._brokers.heartbeats.add(membership)
        self._engine.before_delivery = self._key_order.update
        return membership

    def offset_commit(self, offsets: Offsets) -> OffsetCommit:
        """Build an OffsetCommit for this generation. Raises RebalanceInProgressError before joining."""
        membership = cast("Membership | None", self._engine.membership)
        group_id = self._config.group_id
        member_id = ""
        generation = -1
        instance_id = None
        if membership is not None:
            member_id = membership.member_id
            generation = membership.generation
            instance_id = self._config.group_instance_id
            if not member_id:
                if membership.is_advancing:
                    raise UnknownMemberIdError(f"this member was removed from group {group_id!r}")
                raise RebalanceInProgressError(f"this member has not joined group {group_id!r} yet")
        assigned = self._engine.assigned
        return OffsetCommit(
            token=0,
            offsets=offsets,  # type: ignore[arg-type]
            member_id=member_id,
            generation=generation,
            group_instance_id=instance_id,
            # Identify the topics that were read, because a recreated topic has different records at these
            # offsets.
            topic_ids={tp[0]: assigned[tp].partition.topic_id for tp in offsets if tp in assigned},
        )

    def commit(self, offsets: Offsets, timeout_ms: int) -> Errors:
        """Send offsets to the group's coordinator and wait for its reply.

        Return each partition's error, or None where the commit succeeded.
        """
        event = self.offset_commit(offsets)
        reply: OffsetCommitReply = self._cluster.call_group(str(self._config.group_id), event, timeout_ms)
        return reply.errors

    def commit_last(self, offsets: Offsets, timeout_ms: int, rebalance_timeout_ms: int) -> Errors:
        """Commit offsets for partitions that are about to be given up.

        A cooperative member still owns them during a rebalance. It can commit them in the new generation once
        all members have sent SyncGroup, so this method sends SyncGroup for the members in this process.
        """
        membership = cast("Membership | None", self._engine.membership)
        clock = self._engine.clock
        until_ms = clock.monotonic_ms() + rebalance_timeout_ms
        has_begun = True
        while True:
            event = self.offset_commit(offsets)
            is_next = False
            if membership is not None:
                current = membership.generation
                joined = membership.known_as[1]
                # After missing a generation, the member owns nothing.
                is_next = has_begun and joined == current + 1
                event = msgspec.structs.replace(event, generation=joined if is_next else current)
            try:
                reply: OffsetCommitReply = call_any_coordinator(
                    self._cluster, str(self._config.group_id), event, timeout_ms
                )
                return reply.errors
            except (RebalanceInProgressError, IllegalGenerationError) as error:
                if membership is None or clock.monotonic_ms() >= until_ms:
                    raise
                if isinstance(error, IllegalGenerationError):
                    if not membership.is_joining or joined > current + 1:
                        raise
                    if is_next and error.facts.get("current_generation") == current:
                        has_begun = False  # the new generation was lost when its coordinator failed
                        continue
                    has_begun = True
            if not membership.sync_local_members():
                # Block this thread even for an asyncio consumer, because a revocation cannot be restarted.
                self._cluster.runtime.waiter().wait(RETRY_MS)
            timeout_ms = min(timeout_ms, max(0, until_ms - clock.monotonic_ms()))

    # -- closing -------------------------------------------------------------------------------------------

    def after_own_turn(self, call: Callable[[], None]) -> bool:
        """Postpone `call` if a signal handler has interrupted a commit in this thread.

        Return whether the call was postponed.
        """
        return self._cluster.after_own_turn(call)

    def note_alive(self) -> None:
        """Do nothing, because the engine updates the membership itself."""

    def close(self) -> None:
        """Wake any waiting caller so that it sees that the consumer is closed."""
        self.watcher.wake()


def _native_fetch(
    cluster: LogBackend, watcher: Watcher, engine: ConsumerEngine, level: str
) -> Callable[[int], Any] | None:
    """Return the C function that fetches this consumer's next records, with its options bound.

    Return None if the C extension is not available.
    """
    if speedups is None:
        return None
    config = engine.config
    bytes_max = config.max_partition_fetch_bytes
    check_crcs = config.check_crcs
    arguments = watcher, Watcher, cluster, LogReader
    return partial(speedups.fetch_ready, *arguments, bytes_max, level, check_crcs, engine.filled)
