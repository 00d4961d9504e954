"""The replica fetcher: a follower fetches, appends, and acknowledges the append with its next fetch.

    leader appends --> marks --run_once--> FollowerFetch (leader's turn) --> read the leader's store
                                       --> AppendAsFollower (follower's turn) --> marks

A fetcher handles some of the partitions that one broker replicates from one other broker. Any thread can run
a fetch, but only one at a time: the fetcher's own thread (see `wake`), or a caller that is waiting for
acks=all. A partition is marked when its leader may have new data. A fetch includes only the marked
partitions, so idle partitions cost nothing. A turn is one round in which a broker processes its queued
requests in one LMDB transaction.

Invariants:
 1. At most one thread is inside a fetcher's `run_once`.
 2. A mark is cleared only when its fetch has completed. A failed or interrupted fetch restores all its marks.
 3. Batches are copied as the leader stored them, and are never decoded or re-encoded.
 4. No snapshot of the leader's store is open while the follower's turn runs.
 5. A caller runs a fetch only if no fault slows it and the follower is not catching up. Otherwise the caller
    would wait for a follower that its request may not need.

Sources: Kafka ReplicaFetcherThread, AbstractFetcherThread; KIP-595 (truncate on fetch).
Not implemented: fetch sessions (a fetch already lists only changed partitions), throttling.
"""

import sys
from typing import Any, Final

import msgspec

from streamlog.broker.partitions.partition import Partition
from streamlog.broker.replication.copying import take_over, with_removed_tombstones
from streamlog.broker.replication.network import Transit
from streamlog.broker.replication.serving_followers import out_of_range
from streamlog.broker.requests.replica_requests import (
    CopiedPart,
    FetchAnswer,
    FetchPosition,
    FollowerFetch,
)
from streamlog.broker.turns.pending import Pending
from streamlog.core.replica.leader_epochs import UNDEFINED
from streamlog.errors import (
    CorruptRecordError,
    CorruptStoreError,
    FencedLeaderEpochError,
    NetworkError,
    OffsetOutOfRangeError,
    ReplicaNotAvailableError,
    StreamlogError,
    StreamlogTimeoutError,
    UnknownTopicIdError,
    UnknownTopicOrPartitionError,
)
from streamlog.runtime import Service
from streamlog.storage import log
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.replication.transport import Transport
lazy from streamlog.format.batch import Batch

type Key = tuple[str, int]
type Reads = dict[tuple[Partition, int, int, int, int], "list[Batch]"]

FETCH_PARTITIONS_MAX: Final = 512
STOP_POLL_MS: Final = 50
LEADER_WAIT_MS: Final = 30_000
"""The timeout for a response (Kafka's replica.socket.timeout.ms)."""
ROLES_RETRY_MS: Final = 20
"""The retry delay during a leadership change. It is short because such changes finish quickly."""
CALLER_WAIT_MS: Final = 100
"""The longest time that a caller waits for another broker's turn."""


class ReplicaFetcher:
    """A fetcher that copies some partitions from one leader broker to one follower broker."""

    def __init__(self, peers: Transport, follower: Broker, source_id: int, index: int) -> None:
        self._peers = peers
        self._follower = follower
        self.source_id = source_id
        self._clock = follower.runtime.clock
        self.marks: dict[Key, None] = {}
        """The partitions for which the leader may have new data."""
        self.delayed: dict[Key, int] = {}
        """When to fetch each partition again, for example because its high watermark trails its log end.

        These fetches happen even if callers have fetched since. Nothing else marks these partitions, so the
        fetcher's thread must know the times.
        """
        self._lock = follower.runtime.turn_lock()
        self._service = Service(
            follower.runtime, f"streamlog-fetcher-{follower.id}-from-{source_id}.{index}", self._serve
        )
        self._waiter = follower.runtime.waiter()
        self._not_before_ms = 0
        self._min_bytes_since_ms: int | None = None
        self._stopped = False
        self._keys: list[Key] = []
        """The partitions that the current fetch has removed from `marks`."""
        self.is_left_to_callers = False
        """Whether a caller ran the last fetch and is expected to run the next (see `fetch_scheduler`)."""
        self._is_catching_up = False
        """Whether the last fetch found the follower below a high watermark, and therefore outside that ISR."""
        self.counts = peers.counts.fetcher(follower.id, source_id, index)
        self.failed: dict[Key, int] = {}
        """The partitions that are corrupt at the leader, each with the leader epoch in which to skip it."""
        self.failures = 0

    def __repr__(self) -> str:
        return f"ReplicaFetcher({self._follower.id} from {self.source_id}, {len(self.marks)} marked)"

    # -- marking, from any thread ----------------------------------------------------------------------------

    def wake(self) -> None:
        """Wake the fetcher's thread to process the marks."""
        self._service.wake()

    def retry_now(self) -> None:
        """Cancel the backoff and check any delay again, because a fault or the clock has changed."""
        self._not_before_ms = 0
        self._waiter.set()
        if self.marks or self.delayed:
            self._service.wake()

    def stop(self) -> None:
        self._stopped = True
        self._waiter.set()
        self._service.stop(0)
        self.marks.clear()

    def join(self) -> None:
        self._service.stop()

    # -- fetching --------------------------------------------------------------------------------------------

    def may_caller_fetch(self) -> bool:
        """Return whether a caller may fetch: shortcuts are allowed, and there is no backlog."""
        return (
            not self._stopped
            and not self._is_catching_up
            and (not self._not_before_ms or self._not_before_ms <= self._clock.monotonic_ms())
            and self._peers.allows_shortcuts(self.source_id, (self._follower.id,))
        )

    def run_once(self, wait_ms: int = LEADER_WAIT_MS) -> bool:
        """Fetch the marked partitions once. Return False if there are none or another thread is fetching."""
        return run_together([self], wait_ms)

    def _begin(self, wait_ms: int, reads: Reads) -> _Fetch | None:
        """Copy new batches for partitions that had caught up, then return the fetch to send.

        This method and those below are called with the lock held.
        """
        followed = self._followed()
        if not followed:
            self._keys = []
            return None
        follower = self._follower
        peers = self._peers
        source = peers.running(self.source_id)
        if source is None:
            raise _lost(self.source_id)
        parts = None if source.paused else self._continued(source, followed, reads)
        if parts:
            if not peers.network.is_perfect:
                self._cross_link(wait_ms)
            take_over(follower, parts, self._wait, wait_ms)
        if not peers.network.is_perfect:
            self._cross_link(wait_ms)
        self.counts.requests += 1
        return _Fetch(self, source, followed, [_position_of(partition, follower) for partition in followed])

    def _continued(self, source: Broker, followed: list[Partition], reads: Reads) -> list[CopiedPart]:
        """Return what the leader has appended to the partitions that had caught up with it.

        Other partitions need a fetch request. This replaces Kafka's long polling: the follower remembers the
        position of its last fetch. The leader has already checked that the logs match up to that position, so
        the batches that it appends in the same epoch can be copied without another check.
        """
        parts: list[CopiedPart] = []
        bytes_left = self._follower.config.replica_fetch_response_max_bytes
        for partition in followed:
            known = partition.caught_up_with
            if known is None or bytes_left <= 0:
                continue
            leader, position, leader_replica = known
            view = leader_replica.view
            offset = position.fetch_offset
            if (
                leader is not source
                or view is None
                or view.log_end_offset <= offset
                or view.leader_epoch != position.leader_epoch
                or partition.state.log_end_offset != offset
            ):
                continue
            newest = None if source.replication is None else source.replication.newest.get(leader_replica)
            if (
                newest is not None
                and newest.base_offset == offset
                and newest.leader_epoch == position.leader_epoch
            ):
                batches = [newest]
                size_bytes = newest.size_bytes
            else:
                try:
                    batches = self._read(
                        source, leader_replica, position, view.log_end_offset, bytes_left, reads
                    )
                except CorruptRecordError, FencedLeaderEpochError, OffsetOutOfRangeError:
                    continue  # the fetch request will run into the same error
                size_bytes = sum([batch.size_bytes for batch in batches])
            part = CopiedPart(partition, position, batches, view.high_watermark, view.log_start_offset)
            parts.append(with_removed_tombstones(source, part))
            bytes_left -= size_bytes
            self.counts.bytes += size_bytes
        return parts

    def _finish(self, fetch: _Fetch, answers: list[FetchAnswer], wait_ms: int, reads: Reads) -> None:
        """Apply the leader's responses, reading any new batches from its store."""
        source = fetch.source
        is_caller = wait_ms == CALLER_WAIT_MS
        parts: list[CopiedPart] = []
        part: CopiedPart | None
        bytes_left = self._follower.config.replica_fetch_response_max_bytes
        self._is_catching_up = False
        for partition, position, answer in zip(fetch.partitions, fetch.positions, answers, strict=True):
            key = (position.topic, position.number)
            if position.fetch_offset < answer.high_watermark:
                self._is_catching_up = True
            if self._has_nothing_to_copy(position, answer):
                assert answer.partition is not None
                partition.caught_up_with = source, position, answer.partition
                if not _advances_offsets(partition, answer, is_caller):
                    if key not in self.delayed:
                        self._plan_high_watermark(partition, key)
                    continue
                part = self._copied(partition, position, answer, [])
                if answer.log_start_offset > position.log_start_offset:
                    self.marks[key] = None  # fetch again: a DeleteRecords may be waiting for our new start
            elif answer.error is not None:
                part = self._on_error(partition, position, answer.error)
            elif answer.diverging is not None:
                part = CopiedPart(partition, position, [], answer.high_watermark, -1, answer.diverging)
                self.marks[key] = None
            elif bytes_left > 0:
                assert answer.partition is not None
                try:
                    batches = self._read(
                        source, answer.partition, position, answer.log_end_offset, bytes_left, reads
                    )
                except CorruptRecordError as error:
                    # As in Kafka, mark the partition failed and stop fetching. Never copy a corrupt batch.
                    self._peers.trace(f"{partition.name} is corrupt on its leader: {error}")
                    self.failed[key] = position.leader_epoch
                    continue
                except OffsetOutOfRangeError as error:
                    part = self._on_error(partition, position, error)
                else:
                    size_bytes = sum([batch.size_bytes for batch in batches])
                    bytes_left -= size_bytes
                    self.counts.bytes += size_bytes
                    part = self._copied(partition, position, answer, batches)
                    self.marks[key] = None  # the next fetch acknowledges this append
            else:
                part = None
                self.marks[key] = None
            if part is not None:
                parts.append(with_removed_tombstones(source, part))
        if parts:
            self._cross_link(wait_ms)
            take_over(self._follower, parts, self._wait, wait_ms)
            for partition in fetch.partitions:
                self._plan_high_watermark(partition, (partition.topic, partition.number))
        self._keys = []

    def _has_nothing_to_copy(self, position: FetchPosition, answer: FetchAnswer) -> bool:
        """Return whether the follower has all of the leader's records, apart from those in `copy_delay`."""
        if answer.partition is None or answer.diverging is not None:
            return False
        end_offset = self._peers.copy_delay.first_offsets.get(answer.partition, answer.log_end_offset)
        return position.fetch_offset >= min(end_offset, answer.log_end_offset)

    def _cross_link(self, wait_ms: int) -> None:
        """Wait while one message travels between the follower and its leader.

        Raises:
            NetworkError: The message was lost, or this fetcher was stopped.
            StreamlogTimeoutError: A caller is running the fetch, and the link has just been given a delay.
        """
        network = self._peers.network
        transit = Transit(network, self._follower.id, self.source_id, self._clock.monotonic_ms())
        while not self._stopped and (left_ms := transit.arrival_ms() - self._clock.monotonic_ms()) > 0:
            if wait_ms == CALLER_WAIT_MS:
                raise StreamlogTimeoutError(f"the link to broker {self.source_id} is delayed")
            if not self._waiter.wait(left_ms):
                break
        if self._stopped or network.loses(self._follower.id, self.source_id):
            raise _lost(self.source_id)

    def _await_answers(self, source: Broker, pending: Pending, wait_ms: int) -> list[FetchAnswer]:
        if not pending.done:
            source.advance()  # one turn serves all fetches queued so far
            if not pending.done:
                self._wait(source, wait_ms, pending)
        answers: list[FetchAnswer] = pending.result()
        return answers

    def _wait(self, broker: Broker, wait_ms: int, pending: Pending) -> None:
        """Wait for a reply. Give up if the fetcher is stopped, so a paused broker cannot block shutdown."""
        deadline_ms = self._clock.monotonic_ms() + wait_ms
        while not pending.done:
            left_ms = deadline_ms - self._clock.monotonic_ms()
            if left_ms <= 0 or self._stopped:
                raise StreamlogTimeoutError(f"broker {broker.id} did not respond within {wait_ms} ms")
            try:
                broker.wait(pending, min(left_ms, STOP_POLL_MS))
            except StreamlogTimeoutError:
                continue

    def _back_off(self, error: StreamlogError, is_caller: bool) -> None:
        """Back off after a failed fetch, unless it only exceeded the short timeout that callers use."""
        self._put_back()
        if is_caller and isinstance(error, StreamlogTimeoutError):
            return
        self.failures += 1
        self._not_before_ms = self._clock.monotonic_ms() + self._follower.config.replica_fetch_backoff_ms

    def _put_back(self) -> None:
        """Restore the marks that the current fetch took but did not complete."""
        for key in self._keys:
            self.marks[key] = None
        self._keys = []

    def _followed(self) -> list[Partition]:
        """Clear the marks for one fetch, and return the marked replicas that follow this leader."""
        # Save the keys before clearing their marks, so that they can be restored after an interrupt.
        keys = list(self.marks)[:FETCH_PARTITIONS_MAX]
        self._keys = keys
        followed: list[Partition] = []
        for key in keys:
            self.marks.pop(key, None)
            partition = self._follower.partitions.get(key) or self._loaded(key)
            if partition is None or partition.leader_id != self.source_id or partition.leadership is not None:
                continue  # it now follows another broker, or is the leader
            if self.failed and self.failed.pop(key, None) == partition.role_epoch:
                self.failed[key] = partition.role_epoch
                continue
            followed.append(partition)
        return followed

    def _loaded(self, key: Key) -> Partition | None:
        """Load a replica on first use or after its topic was recreated. Return None if there is none."""
        try:
            if self._follower.id in self._peers.image.partition(*key).replicas:
                return self._follower.partition(*key)
        except UnknownTopicOrPartitionError, CorruptStoreError:
            pass  # a corrupt log has no known end offset, but must not block the others
        except ReplicaNotAvailableError:
            self._follower.advance()  # its turns are still deleting the previous copy of the log
            self._retry_after_role_change(key)
        return None

    def _read(
        self,
        source: Broker,
        leader_replica: Partition,
        position: FetchPosition,
        end: int,
        bytes_left: int,
        reads: Reads,
    ) -> list[Batch]:
        """Read the leader's batches from the fetch offset up to `end`.

        Args:
            reads: A cache of this round's reads, since followers at the same offset need the same batches.
        """
        offset = position.fetch_offset
        bytes_max = min(bytes_left, self._follower.config.replica_fetch_max_bytes)
        request = (leader_replica, position.leader_epoch, offset, end, bytes_max)
        batches = reads.get(request)
        if batches is not None:
            return batches
        view, snapshot = source.reader.open_as_replica(leader_replica)
        with snapshot:
            if view.leader_epoch != position.leader_epoch:
                raise FencedLeaderEpochError(f"the leader epoch of {leader_replica.name} has changed")
            if view.log_start_offset > offset:
                # Records were deleted after the response, so the remaining ones would leave a gap.
                raise out_of_range(leader_replica, view, self._follower.id, offset)
            end = min(end, view.log_end_offset)
            batches = log.read(snapshot, leader_replica.log_id, offset, end, bytes_max)
            reads[request] = batches
            return batches

    def _copied(
        self, partition: Partition, position: FetchPosition, answer: FetchAnswer, batches: list[Batch]
    ) -> CopiedPart:
        return CopiedPart(partition, position, batches, answer.high_watermark, answer.log_start_offset)

    def _on_error(
        self, partition: Partition, position: FetchPosition, error: StreamlogError
    ) -> CopiedPart | None:
        """Handle a fetch error for one partition.

        If the offset is out of range, restart the log within the leader's range. Otherwise a leadership
        change is in progress, so retry shortly.
        """
        if isinstance(error, OffsetOutOfRangeError):
            facts: dict[str, Any] = error.facts
            start = facts["log_start_offset"]
            end = facts["log_end_offset"]
            if not start <= position.fetch_offset <= end:
                restart_at = end if end < position.fetch_offset else start
                self.marks[position.topic, position.number] = None
                mark = partition.state.high_watermark
                return CopiedPart(
                    partition,
                    position,
                    batches=[],
                    high_watermark=mark,
                    log_start_offset=-1,
                    restart_at=restart_at,
                )
            # The leader's log covers our offset, but it does not know our last epoch. The point of divergence
            # is unknown, so retry instead of truncating.
        elif isinstance(error, UnknownTopicIdError):
            self._loaded((position.topic, position.number))
        self.failures += 1
        self._peers.mark_dirty(self._follower, [(position.topic, position.number)])
        self._retry_after_role_change((position.topic, position.number))
        return None

    def _retry_after_role_change(self, key: Key) -> None:
        self._fetch_later(key, min(ROLES_RETRY_MS, self._follower.config.replica_fetch_backoff_ms))

    def _plan_high_watermark(self, partition: Partition, key: Key) -> None:
        """If our high watermark trails our log end, schedule a fetch to update it even if no data arrives."""
        if key in self.delayed or key in self.marks:
            return
        if partition.state.high_watermark < partition.state.log_end_offset:
            self._fetch_later(key, self._follower.config.replica_fetch_wait_max_ms)

    def _fetch_later(self, key: Key, pause_ms: int) -> None:
        """Schedule a delayed fetch in the fetcher's thread, even if a caller is running this one."""
        scheduler = self._peers.fetch_scheduler
        scheduler.note_later(self)  # before scheduling, so that an interrupt causes at most an extra wake-up
        self.delayed[key] = self._clock.monotonic_ms() + pause_ms
        scheduler.note_later(self)  # and after, since the thread may have checked in between

    # -- the fetcher's thread --------------------------------------------------------------------------------

    def _serve(self, now_ms: int) -> int | None:
        if self._stopped:
            return None
        for key, due_ms in self.delayed.copy().items():
            if due_ms <= now_ms:
                self.delayed.pop(key, None)
                self.marks[key] = None
        if self._follower.paused:
            return None  # `resume` wakes us
        while self.marks and not self._stopped:
            if self._not_before_ms > self._clock.monotonic_ms() or self._waits_for_min_bytes():
                break
            if not self.run_once():
                break
        if not self.marks:  # A caller may have run the fetch that was waiting for more data.
            self._min_bytes_since_ms = None
        return self._next_ms()

    def _waits_for_min_bytes(self) -> bool:
        """Return whether to wait for more data before fetching (`replica.fetch.min.bytes`)."""
        bytes_min = self._follower.config.replica_fetch_min_bytes
        if bytes_min <= 1:
            return False
        now_ms = self._clock.monotonic_ms()
        if self._peers.bytes_behind(self._follower, self.source_id, list(self.marks)) >= bytes_min:
            self._min_bytes_since_ms = None
            return False
        if self._min_bytes_since_ms is None:
            self._min_bytes_since_ms = now_ms
        if now_ms - self._min_bytes_since_ms >= self._follower.config.replica_fetch_wait_max_ms:
            self._min_bytes_since_ms = None
            return False
        return True

    def _next_ms(self) -> int | None:
        deadlines = list(self.delayed.values())
        if self.marks:
            if self._min_bytes_since_ms is not None:
                deadlines.append(self._min_bytes_since_ms + self._follower.config.replica_fetch_wait_max_ms)
            else:
                deadlines.append(max(self._not_before_ms, self._clock.monotonic_ms() + 1))
        return min(deadlines, default=None)


class _Fetch(msgspec.Struct, eq=False):
    """One fetcher's part of a request to its leader."""

    fetcher: ReplicaFetcher
    source: "Broker"
    partitions: list[Partition]
    positions: list[FetchPosition]


def run_together(fetchers: list[ReplicaFetcher], wait_ms: int = CALLER_WAIT_MS) -> bool:
    """Run one fetch for each fetcher, and return False if there was nothing to do.

    Fetchers with the same leader share one request and its reads. Fetchers that another thread is running are
    skipped.
    """
    is_caller = wait_ms == CALLER_WAIT_MS
    mine: list[ReplicaFetcher] = []
    fetches: dict[Broker, list[_Fetch]] = {}
    reads: Reads = {}
    worked = False
    try:
        try:
            for fetcher in fetchers:
                if fetcher._stopped or not fetcher.marks:
                    continue
                if fetcher._lock._is_owned() and _is_reentered(fetcher):
                    continue
                mine.append(fetcher)  # before locking, so that it is released after any interrupt
                if not fetcher._lock.acquire(False):
                    continue
                try:
                    fetch = fetcher._begin(wait_ms, reads)
                    if fetch is not None:
                        fetches.setdefault(fetch.source, []).append(fetch)
                except StreamlogError as error:
                    fetcher._back_off(error, is_caller)
            for source, together in fetches.items():
                worked |= _ask(source, together, wait_ms, reads)
        finally:
            _release_fetchers(mine)
    except BaseException:
        _release_fetchers(mine)  # the `finally` may have been interrupted; this is idempotent
        raise
    return worked


def _is_reentered(fetcher: ReplicaFetcher) -> bool:
    """Return whether this thread, which owns the fetcher's lock, has re-entered from a signal handler.

    If the thread is not fetching, two consecutive interrupts prevented the lock's release, so release it now.
    """
    frame = sys._getframe(1).f_back
    while frame is not None:
        if frame.f_code is run_together.__code__:
            return True
        frame = frame.f_back
    _release_fetchers([fetcher])
    return False


def _ask(source: Broker, together: list[_Fetch], wait_ms: int, reads: Reads) -> bool:
    """Send one request to a leader and apply the responses. Return whether any fetcher succeeded."""
    is_caller = wait_ms == CALLER_WAIT_MS
    worked = False
    end = 0
    positions: list[FetchPosition] = []
    for fetch in together:
        positions += fetch.positions
    request = Pending(FollowerFetch(positions))
    source.put(request)
    for fetch in together:
        fetcher = fetch.fetcher
        begin = end
        end = end + len(fetch.positions)
        try:
            answers = fetcher._await_answers(source, request, wait_ms)
            # The leader recorded the request time only for the first follower.
            if begin and source.request_times is not None:
                source.request_times.follower_fetches.took(request.took_us)
            fetcher._finish(fetch, answers[begin:end], wait_ms, reads)
            worked = True
            if is_caller:
                fetcher.is_left_to_callers = True
        except StreamlogError as error:
            fetcher._back_off(error, is_caller)
    return worked


def _release_fetchers(fetchers: list[ReplicaFetcher]) -> None:
    for fetcher in fetchers:
        if fetcher._lock._is_owned():
            if fetcher._keys:
                fetcher._put_back()
            if fetcher.marks:
                fetcher._peers.fetch_scheduler.note(fetcher)
            fetcher._lock.release()


def _position_of(partition: Partition, follower: Broker) -> FetchPosition:
    """Return a replica's fetch position."""
    state = partition.state
    end = state.log_end_offset
    last_epoch = partition.epochs.epoch_of(end - 1) if end else UNDEFINED
    return FetchPosition(
        follower_id=follower.id,
        broker_epoch=follower.epoch,
        topic=partition.topic,
        number=partition.number,
        topic_id=partition.topic_id,
        fetch_offset=end,
        last_fetched_epoch=last_epoch,
        leader_epoch=partition.role_epoch,
        log_start_offset=state.log_start_offset,
    )


def _advances_offsets(partition: Partition, answer: FetchAnswer, is_caller: bool) -> bool:
    """Return whether a response without records has a high watermark or log start offset to apply.

    A caller is only waiting for an acknowledgement, which does not depend on the follower's high watermark.
    Unless the replica has watchers, that update is left to the next append or delayed fetch.
    """
    state = partition.state
    if answer.log_start_offset > state.log_start_offset:
        return True
    if is_caller and not partition.watches:
        return False
    return min(answer.high_watermark, state.log_end_offset) > state.high_watermark


def _lost(source_id: int) -> StreamlogError:
    return NetworkError(f"broker {source_id} is not responding", broker_id=source_id)
