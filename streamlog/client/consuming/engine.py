"""The consumer logic that all backends share.

    poll --> auto-commit --> group changes (join, listeners) --> decoded records, or backend.fetch --> wait

All work happens in the caller's thread, inside `poll` or the iterator. Only heartbeats are sent from the
cluster's thread. A consumer is used by one thread at a time, but any thread may call `wake`.

A step is an operation that changes the consumer's state and runs through `run_step`.

Invariants:
 1. A commit never covers an undelivered record or, during iteration, the record that the loop body is still
    processing. Commits happen at the start of the next poll and on close. A record in a poll's list counts as
    undelivered if a loop over that list has not reached it (`last_poll`).
 2. The records of a partition are delivered in offset order, each once per assignment unless it is put back.
 3. `poll` honors its timeout whatever the group does. Only the commit of revoked partitions can extend it
    (`commits.LAST_COMMIT_MS`).
 4. An exception that interrupts a step (Ctrl-C, or one raised by a signal handler) propagates from the call
    and leaves `in_step` set. Later calls then raise an error, and closing does not commit, because the
    positions may have passed records that were never delivered. Waiting for records and running a rebalance
    listener are not part of a step.
 5. Closing does not commit records that another thread or task has polled last (`runtime.hooks.pollers`).

Sources: Kafka ClassicKafkaConsumer, KIP-62.
"""

import sys
from collections.abc import Callable, Iterator, Sequence, Sized
from functools import partial
from typing import Any, Final
lazy from collections.abc import Container

from streamlog import pitfalls
from streamlog.client.consuming.assigned_partition import (
    AssignedPartition,
    Deserializer,
    iterate_records,
    iterate_records_fast,
)
from streamlog.client.consuming.assignment import Assignment
from streamlog.client.consuming.commits import Commits
from streamlog.client.consuming.end_offsets import EndOffsets
from streamlog.client.consuming.gaps import Gaps
from streamlog.client.consuming.last_poll import LastPoll
from streamlog.client.consuming.offsets import OffsetLookup
from streamlog.client.metrics import ConsumerTraffic
from streamlog.errors import ClosedError, IllegalStateError, StreamlogError
from streamlog.record import Record, TopicPartition
from streamlog.runtime.hooks import forks
from streamlog.runtime.hooks.forks import is_current
from streamlog.runtime.hooks.pollers import Poller, current_poller
lazy from streamlog.client.backend import Backend
lazy from streamlog.client.batch_decoder import BatchDecoder
lazy from streamlog.client.consuming.assignment import Listener
lazy from streamlog.client.consuming.backend import ConsumerBackend, GroupMember
lazy from streamlog.client.lifeline import Lifeline
lazy from streamlog.client.record_serdes import record_deserializer
lazy from streamlog.columns import Columns, Fields, joined
lazy from streamlog.config import ConsumerConfig
lazy from streamlog.runtime import Waiter

COLUMNS_BYTES: Final = 1 << 20
"""The size at which a poll stops fetching columns.

Data that does not fit the CPU cache or needs newly allocated memory can take twice as long to process.
"""

ITERATION_CHECK_NS: Final = 2_000_000
"""Interval at which iteration handles timed work: auto-commit and `max_poll_interval_ms`."""

CLOSE_POLL_MS: Final = 2


class ConsumerEngine:
    """The state and logic behind one `Consumer`: polling, group membership, commits and closing.

    Its helper objects, the metrics and tests access its attributes directly.
    """

    def __init__(
        self,
        cluster: Backend,
        config: ConsumerConfig,
        connect: Callable[[ConsumerEngine], ConsumerBackend],
        on_close: Callable[[], object],
    ) -> None:
        """Create the engine. `connect` creates its backend."""
        self.cluster = cluster
        self.config = config
        self.runtime = cluster.runtime
        self.clock = cluster.runtime.clock
        self.plain_list_max = 1
        """The length up to which `poll` returns a plain list, and so does not follow the loops over it.

        There is no limit for a consumer of bytes without a group, whose polls a copy would make much slower.
        """
        self._set_deserializers(config.key_deserializer, config.value_deserializer)
        self.assigned: dict[TopicPartition, AssignedPartition] = {}
        self.filled: dict[AssignedPartition, None] = {}
        """The partitions that may have fetched records in their buffers.

        They are tracked so that a poll need not scan all assigned partitions.
        """
        self.gaps = Gaps(self)
        self.offsets = OffsetLookup(cluster, config, self.gaps)
        self.traffic = ConsumerTraffic(cluster.metrics, self, self.clock.monotonic_ms())
        self.membership: GroupMember | None = None
        self.assignment = Assignment(self)
        self.ends = EndOffsets(self)
        self.commits = Commits(self)
        self.last_stored: list[Record] = []
        """The records of the last poll before deserialization. It is empty if there are no deserializers."""
        self.last_poll = LastPoll()
        self.collect_fast: Callable[[int], list[Record] | AssignedPartition | None] | None = None
        """An optional fast path, set by the backend, that takes the maximum number of records to return.

        It returns the next records, or a partition that it fetched into the buffer, or None if it did
        nothing.
        """
        self.is_internal = False
        """Whether streamlog created this consumer for its own use.

        The application is not expected to close such a consumer.
        """
        self.reads_recreated_topics = True
        """Whether to continue reading if an assigned topic is deleted and created again.

        If False, the consumer raises an error instead.
        """
        self.copies_for: str | None = config.group_id or ""
        """The group whose resent copies are delivered, or None to deliver those of all groups."""
        self.find_superseded: Callable[[TopicPartition], Container[int]] | None = None
        """Looks up the offsets of the group's own copies that it skips; see `superseded_copies`."""
        self.keeps_key_order = True
        """Whether a group member delivers the records from before a topic's growth before those after it."""
        self.is_worker = False
        """Whether the consumer belongs to a run. The members of a run commit, however long their retries take."""
        self.before_delivery: Callable[[], None] | None = None
        """Set by a backend that has to check something at the start of each poll of a group member."""
        self.backend = connect(self)
        self._on_close = on_close
        self.caller: int | None = None
        """The ID of the thread that is currently in a call that changes the consumer's state (`run_step`), or None."""
        self.in_step = False
        """Whether a call is changing the consumer's state.

        It stays true if an exception such as Ctrl-C interrupts that call. The consumer is then unusable, and
        closing it commits nothing, because its positions may be past records that were never delivered.
        """
        self.is_waiting = False
        """Whether the consumer is blocked waiting for records, or was interrupted there.

        In either case, no record is being processed.
        """
        self.deadline_ms: int | None = None
        """The deadline of the current poll."""
        self.is_closed = False
        self.is_dropped = False
        """Whether the application's `Consumer` object has been garbage-collected."""
        self.is_drained = False
        """Whether the last poll found no records, so the application has processed all earlier ones."""
        self.poller: Poller | None = None
        """The thread or task that received the last poll's records.

        It is None if there were no records, or if the consumer has no group. Closing commits the records only if this
        poller does it.
        """
        self._find_poller: Callable[[], Poller] = current_poller
        self.lifeline: Lifeline | None = None
        """Keeps the application's rebalance listeners alive after it calls `close`.

        They are still needed if closing has to be postponed.
        """
        self._closer: int | None = None
        self._is_close_deferred = False
        self._is_woken = False

    # -- steps -----------------------------------------------------------------------------------------------

    def run_step[ResultT](self, step: Callable[..., ResultT], *arguments: Any) -> ResultT:
        """Call `step(*arguments)`, which changes the consumer's state.

        First check that the consumer is open and not in use.

        `in_step` is still set on return, and the calling method must clear it as its last action. If the call is
        interrupted before that, the flag stays set to show that the application never received the result.
        """
        if not is_current[0]:
            forks.notice()
        caller = self.runtime.caller()
        if self.in_step or self.caller is not None or self._closer is not None or self.is_closed:
            self._check_free(caller)
        elif self.cluster.closed:
            self.cluster.check_usable()
        self.caller = caller
        self.in_step = True
        self.deadline_ms = None
        try:
            return step(*arguments)
        except StreamlogError:
            self.in_step = False  # streamlog raises its own errors only in a consistent state
            raise
        finally:
            self.caller = None
            if self._is_close_deferred:
                self._is_close_deferred = False
                self.close(commit=False)

    def _check_free(self, caller: int) -> None:
        self._check_closing(caller)
        if self.caller not in (None, caller):
            raise IllegalStateError(
                "another thread is polling this consumer, and only one thread at a time may use it; call "
                "wakeup() to interrupt the poll, or use one consumer per thread"
            )
        if self.in_step:
            raise _interrupted()

    def _check_closing(self, caller: int) -> None:
        if self._closer not in (None, caller):
            raise ClosedError("this consumer is being closed by another thread")
        if self.is_closed:
            raise ClosedError(
                "this consumer is closed; create a new one with cluster.consumer(...) or group.consumer()"
            )
        if self.cluster.closed:
            self.cluster.check_usable()

    def check_open(self) -> None:
        """Raise ClosedError if the consumer or its cluster is closed."""
        forks.notice()
        if self.is_closed or self.cluster.closed:
            self._check_closing(self.runtime.caller())

    def check_usable(self) -> None:
        """Raise an error if the consumer can no longer be used.

        The error is ClosedError if the consumer is closed, or IllegalStateError if an interrupt has
        left it in an unknown state.
        """
        if self.is_closed or self.cluster.closed or not is_current[0]:
            self.check_open()
        if self.in_step and self.caller is None:
            raise _interrupted()

    def call_listener(self, listener: Listener | None, partitions: Sequence[TopicPartition]) -> None:
        """Call an application's rebalance listener.

        `in_step` is cleared during the call, so that the listener may use the consumer or raise an error.
        """
        if listener is not None:
            before = self.caller, self.in_step
            self.in_step = False
            listener(list(partitions))
            self.caller, self.in_step = before

    # -- reading ---------------------------------------------------------------------------------------------

    def poll(self, timeout_ms: int, count_max: int, fields: Fields | None = None) -> list[Any]:
        """Return up to `count_max` records, or columns if `fields` is given, waiting up to the timeout for the first.

        Call this through `run_step`.
        """
        if self.last_poll.delivered or self.last_poll.returned is not None:
            self._end_last_poll()
        now_ms = self.clock.monotonic_ms()
        self.traffic.last_poll_ms = now_ms
        deadline_ms = now_ms + timeout_ms
        self.deadline_ms = deadline_ms
        self.is_waiting = False
        self.is_drained = False
        self.poller = None
        try:
            while True:
                self._poll_coordinator(now_ms)
                polled: list[Any] = (
                    self._collect(count_max) if fields is None else self._collect_columns(count_max, fields)
                )
                self.is_drained = not polled
                if polled or self.at_end:
                    if polled and self.config.group_id is not None:
                        self.poller = self._find_poller()
                        self.last_poll.delivered = tuple(polled)
                    return polled
                self._check_has_source()
                now_ms = self.clock.monotonic_ms()
                if now_ms >= deadline_ms:
                    if self.membership is not None and self.membership.is_answered():
                        continue
                    return polled
                if self._is_woken:
                    self._is_woken = False
                    return polled
                self._wait(deadline_ms - now_ms)
                now_ms = self.clock.monotonic_ms()
        except StreamlogError as error:
            self.traffic.failed(error)
            raise

    def _end_last_poll(self) -> None:
        """Put back the records that an abandoned loop over the last poll's list has not reached."""
        last_poll = self.last_poll
        if last_poll.returned is not None:
            for tp, offset in last_poll.abandoned().items():
                self.rewind(self.assigned[tp], offset)
        last_poll.clear()

    def records(self, lifeline: Lifeline | None = None) -> Iterator[Record]:
        """Return an iterator over records, which ends only with `stop_at_end`.

        The iterator references `lifeline`, so that the consumer is not closed as unreferenced during
        iteration.
        """
        if self.deserialize_key is not None or self.deserialize_value is not None:
            return iterate_records(self._partitions(lifeline), self.clock.monotonic_ns, self._deserialized)
        return iterate_records_fast(self._partitions(lifeline), self.clock.monotonic_ns)

    def _partitions(self, lifeline: Lifeline | None) -> Iterator[tuple[AssignedPartition, Sized, int]]:
        """Yield the partition from which `iterate_records` should deliver records next, each time that it asks for one.

        Between two items, this generator fetches, auto-commits and takes part in rebalances.
        """
        while True:
            assigned = self.run_step(self._next_partition)
            self.in_step = False
            if assigned is None:
                return
            group_changes = () if self.membership is None else self.membership.changes
            yield assigned, group_changes, self.clock.monotonic_ns() + ITERATION_CHECK_NS

    def _set_deserializers(self, key: object, value: object) -> None:
        self.deserialize_key: Deserializer | None = None
        self.deserialize_value: Deserializer | None = None
        self._batch_decoder = None
        if key is not None or value is not None:  # these modules are not needed to read bytes
            self.deserialize_key = record_deserializer(key, "key_deserializer")
            self.deserialize_value = record_deserializer(value, "value_deserializer")
            self._batch_decoder = BatchDecoder(key, value)
        is_raw = self.config.group_id is None and key is None and value is None
        if self.plain_list_max:
            self.plain_list_max = sys.maxsize if is_raw else 1
        self._may_block: list[Callable[[Record], bool]] = [
            deserializer.may_block
            for deserializer in (self.deserialize_key, self.deserialize_value)
            if deserializer and hasattr(deserializer, "may_block")
        ]
        """Functions that tell whether deserializing a record may block, because it needs to look up a schema."""

    def use_formats(self, key: object = None, value: object = None) -> None:
        """Set the key and value deserializers of declared topics.

        Deserializers in the consumer's options take precedence.
        """
        self._set_deserializers(self.config.key_deserializer or key, self.config.value_deserializer or value)
        if self.deserialize_key is not None or self.deserialize_value is not None:
            self.collect_fast = None  # it returns records as bytes

    def _deserialized(self, assigned: AssignedPartition, record: Record) -> Record:
        try:
            return assigned.deserialized(record, self.deserialize_key, self.deserialize_value)
        except StreamlogError as error:
            self.traffic.failed(error)
            raise

    def next_record(self) -> Record | None:
        """Return the next record if it is already decoded, without fetching or checking the group."""
        assigned = self.next_filled()
        if assigned is None:
            return None
        for may_block in self._may_block:
            if may_block(assigned.buffer[assigned.next_index]):
                return None
        try:
            taken = self.last_poll.delivered = assigned.take(1, self.deserialize_key, self.deserialize_value)
            return taken[0]
        except StreamlogError as error:
            self.traffic.failed(error)
            raise

    def _next_partition(self) -> AssignedPartition | None:
        """Wait until a partition has fetched records and return it. Return None once `stop_at_end` ends the iteration.

        Call this through `run_step`.
        """
        self._end_last_poll()
        self.is_waiting = False
        self.is_drained = False
        self.poller = None
        try:
            while True:
                self._poll_coordinator(self.clock.monotonic_ms())
                assigned = self.next_filled() or self.backend.fetch(None, True)
                self.is_drained = assigned is None
                if assigned is not None or self.at_end:
                    if assigned is not None and self.config.group_id is not None:
                        self.poller = self._find_poller()
                        self.last_poll.delivered = (assigned.buffer[assigned.next_index],)
                    return assigned
                self._check_has_source()
                self._wait(self.commits.due_in_ms())
        except StreamlogError as error:
            self.traffic.failed(error)
            raise

    def _poll_coordinator(self, now_ms: int) -> None:
        """Run a due auto-commit and advance the group protocol, before any records are delivered."""
        if self.commits.is_due(now_ms):
            self.commits.maybe_auto_commit()
        membership = self.membership
        if membership is not None:
            membership.last_poll_ms = now_ms
            membership.advance()
            if self.before_delivery is not None:
                self.before_delivery()

    def _check_has_source(self) -> None:
        if self.membership is None and not self.assigned:
            self.check_open()  # a listener may have closed it
            raise IllegalStateError(
                "this consumer has no subscription or assignment; call assign([(topic, number), ...]), or "
                "join a group with cluster.consumer_group(name, topics).consumer()"
            )

    def _wait(self, timeout_ms: int | None) -> None:
        """Wait for records or a group change. An interrupt during the wait leaves the consumer usable."""
        membership = self.membership
        caller = self.caller
        if membership is not None:
            membership.is_waiting = True
        self.in_step = False
        self.is_waiting = True
        try:
            self.backend.wait(timeout_ms)
        finally:
            if membership is not None:
                membership.last_poll_ms = self.clock.monotonic_ms()
                membership.is_waiting = False
        if self._closer is not None or self.is_closed or self.cluster.closed:
            self._check_closing(self.runtime.caller())
        self.caller = caller
        self.in_step = True
        self.is_waiting = False

    def next_filled(self) -> AssignedPartition | None:
        """Return an unpaused partition that has decoded records, or None."""
        for assigned in list(self.filled):
            if assigned.next_index >= len(assigned.buffer):
                self.filled.pop(assigned, None)
            elif not assigned.paused:
                return assigned
        return None

    def _collect(self, count_max: int) -> list[Record]:
        """Return up to `count_max` records without waiting.

        They come from the partitions' buffers first, and then from further fetches.
        """
        filled = self.filled
        is_first = True
        if self.collect_fast is not None:
            result = self.collect_fast(count_max)
            if type(result) is list:
                return result
            is_first = result is None  # otherwise the calls below continue the same fetch
        key = self.deserialize_key
        value = self.deserialize_value
        records: list[Record] = []
        self.last_stored = []
        try:
            while True:
                assigned = self.next_filled() if filled else None
                if assigned is None:
                    assigned = self.backend.fetch(None, is_first)
                    is_first = False
                    if assigned is None:
                        return records
                buffer = assigned.buffer
                start = assigned.next_index
                taken = assigned.take(count_max - len(records), key, value, self._batch_decoder)
                if key is not None or value is not None:
                    self.last_stored += buffer[start : start + len(taken)]
                if not assigned.buffer:
                    filled.pop(assigned, None)
                if records:
                    records += taken
                else:
                    records = taken
                if len(records) >= count_max:
                    return records
        except StreamlogError:
            if not records:
                raise
            # Return the records collected so far. The failing partition raises again at the next poll.
            self.backend.fetch_again(None)
            return records

    def _collect_columns(self, count_max: int, fields: Fields) -> list[Columns]:
        """Return up to `count_max` available records as one `Columns` object per partition, without waiting."""
        parts: dict[AssignedPartition, list[Columns]] = {}
        left = count_max
        backend = self.backend
        is_first = True
        try:
            for assigned in self.assigned.values():
                if left and not assigned.paused and assigned.has_columns(fields):
                    left -= self._take_columns(assigned, left, fields, parts)
            while left and (is_first or backend.fetched_bytes < COLUMNS_BYTES):
                fetched = backend.fetch(fields, is_first)
                is_first = False
                if fetched is None:
                    break
                left -= self._take_columns(fetched, left, fields, parts)
        except StreamlogError:
            if not parts:
                raise
            backend.fetch_again(None)  # as in `_collect`
        return list(map(joined, parts.values()))

    def _take_columns(
        self,
        assigned: AssignedPartition,
        count_max: int,
        fields: Fields,
        parts: dict[AssignedPartition, list[Columns]],
    ) -> int:
        columns = assigned.take_columns(count_max, fields)
        parts.setdefault(assigned, []).append(columns)
        if assigned.kept is not None:
            # A later `poll` must fetch these again, as they are not in the buffer.
            self.backend.fetch_again(assigned)
        return len(columns)

    def seek(self, assigned: AssignedPartition, offset: int) -> None:
        """Move a partition's position for the application, remembering the old one in case its transaction aborts."""
        self.commits.before_seek(assigned)
        self.last_poll.decide(assigned.tp)
        self.backend.seek(assigned, offset)

    def put_back(self, polled: list[Any]) -> None:
        """Undo a poll whose result never reached the application, so that the same records are delivered again."""
        parts: dict[TopicPartition, list[Any]] = {}
        for record in polled:
            parts.setdefault(TopicPartition(record.topic, record.partition), []).append(record)
        for tp, items in parts.items():
            assigned = self.assigned.get(tp)
            if assigned is None:
                continue
            if isinstance(items[0], Record) and self.deserialize_key is self.deserialize_value is None:
                assigned.put_back(items)
                self.filled[assigned] = None
            else:
                self.rewind(
                    assigned, items[0].offset if isinstance(items[0], Record) else items[0].offsets[0]
                )
        self.is_waiting = True
        self.poller = None
        self.last_poll.clear()

    def rewind(self, assigned: AssignedPartition, offset: int) -> None:
        """Seek back to `offset` to fetch undelivered records again.

        Earlier records that are uncommitted stay marked as uncommitted.
        """
        uncommitted_from = assigned.uncommitted_from
        reset_position = assigned.reset_position
        self.backend.seek(assigned, offset)
        assigned.reset_position = reset_position
        if uncommitted_from < offset:  # records delivered before these are still uncommitted
            assigned.uncommitted_from = uncommitted_from

    @property
    def at_end(self) -> bool:
        """Whether a consumer with `stop_at_end` has read each of its partitions to the end.

        A partition's end is the end offset that was noted when it was assigned.
        """
        if not self.config.stop_at_end or not self.assignment.is_known:
            return False
        if self.last_poll.returned is not None and any(
            not self.assigned[tp].paused for tp in self.last_poll.abandoned()
        ):
            return False
        membership = self.membership
        if membership is None:
            return self.ends.are_reached()
        return membership.is_stable and self.ends.are_reached() and membership.is_settled

    # -- other threads, and event loops ----------------------------------------------------------------------

    def wake(self) -> None:
        """Make the currently blocked poll, or the next one, return immediately."""
        self._is_woken = True
        self.backend.wake()

    def note_alive(self) -> None:
        """Record that the application is still working.

        This restarts the `max_poll_interval_ms` timer, as a poll would.
        """
        membership = self.membership
        if membership is not None:
            membership.last_poll_ms = self.clock.monotonic_ms()
        self.backend.note_alive()

    def wait_with(self, waiter: Waiter, for_commits: Waiter) -> None:
        """Make the consumer wait on these asyncio waiters from now on.

        `waiter` is for records and group changes, and `for_commits` is for commits.
        """
        self.backend.wait_with(waiter)
        if self.membership is not None:
            self.membership.wake_with(waiter)
        self.commits.waiter = for_commits
        self._find_poller = Poller  # the task replaces it when it receives the records
        if self.config.group_id is not None:
            self.plain_list_max = 0  # a loop shows that a task has received them

    # -- closing ---------------------------------------------------------------------------------------------

    def close(self, *, exit_exception: BaseException | None = None, commit: bool = True) -> None:
        """Close the consumer: commit its positions if that is safe, leave its group and release its partitions.

        `exit_exception` is the exception that ended the `with` block, which determines whether offsets are
        committed.
        """
        if self.cluster.is_foreign:
            self.is_closed = True  # a forked child's copy; the parent remains the group member
            for assigned in self.assigned.values():
                assigned.refetch()  # a running iterator finds no more records
            return
        caller = self.runtime.caller()
        waiter = self.runtime.waiter()
        if self.in_step and self.caller == caller:
            self._is_close_deferred = True  # a signal handler interrupted a step; close when that step ends
            return
        again = partial(self.close, exit_exception=exit_exception, commit=commit)
        if self.backend.after_own_turn(again):
            return  # a signal handler interrupted a commit; close after it
        while self._closer not in (None, caller) and not self.is_closed:
            waiter.wait(CLOSE_POLL_MS)  # another thread is closing the consumer
        if self.is_closed or self._closer is not None:
            return
        self._closer = caller
        try:
            while True:
                if self.caller in (None, caller):
                    break  # otherwise wait for the other thread's poll to end with ClosedError
                self.backend.wake()
                waiter.wait(CLOSE_POLL_MS)
            self.last_poll.is_unfinished = self.poller is not None and not self.poller.is_current()
            self._end(commit and not self.in_step and self._may_commit_after(exit_exception))
        finally:
            self._closer = None

    @property
    def is_closing(self) -> bool:
        return self._closer is not None

    def _end(self, commits: bool) -> None:
        try:
            if commits:
                self.commits.maybe_auto_commit(force=True, leaving=True)
            self.commits.commit_finished()
        finally:
            try:
                self.assignment.leave()
            finally:
                # If an interrupt prevented leaving the group, stay open so that another `close` can finish.
                if self.membership is None or self.assignment.is_leaving:
                    self.assignment.drop_all()
                    self.last_poll.clear()
                    self.is_closed = True
                    self.backend.close()
                    self.traffic.close()
                    if self.gaps.total:
                        pitfalls.log_totals()
                    self._on_close()

    def _may_commit_after(self, exception: BaseException | None) -> bool:
        """Return whether to commit when the `with` block ends with `exception`.

        Normally do not commit, because the exception may have come from processing the current record, which
        must then be delivered again. Do commit after Ctrl-C, SystemExit or task cancellation while the
        consumer is waiting: the delivered records then count as processed, as they do for auto-commit.
        """
        return exception is None or (self.is_waiting and not isinstance(exception, Exception))


def _interrupted() -> IllegalStateError:
    return IllegalStateError(
        "this consumer was interrupted during a call and can no longer be used; close it and create a new "
        "one, which will resume from the committed offsets"
    )
