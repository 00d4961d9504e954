"""Hold ("park") acks=all requests until the ISR has their records, like Kafka's DelayedProduce.

    appended at the leader --> parked in offset order in the queue of each of its partitions
        high watermark >= its end offset --> success, or NOT_ENOUGH_REPLICAS_AFTER_APPEND
        deadline passed                  --> REQUEST_TIMED_OUT: the records may still become readable
        leadership lost                  --> NOT_LEADER_OR_FOLLOWER: the records may be truncated
    all entries of the request decided --> reply, with a separate result for each entry

Invariants:
 1. A request gets one reply, when its last entry is decided.
 2. Each queue is sorted by end offset, so a retry of an already written batch is queued by the offset of the
    original batch.
 3. Everything here is idempotent, and runs after the broker's commit: in `Turn.effects`, or once the
    partitions' new state is published.

Source: Kafka DelayedProduce, Partition.checkEnoughReplicasReachOffset.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush
from typing import Any

import msgspec

from streamlog.broker.partitions.partition import Partition
from streamlog.broker.requests.api import Produce, Produced
from streamlog.broker.requests.commits import Commit
from streamlog.broker.turns.turn import Pending, Turn
from streamlog.core.replica.leadership import Leadership, effective_min_isr
from streamlog.core.replica.replica import ReplicaState
from streamlog.errors import (
    CoordinatorNotAvailableError,
    NotCoordinatorError,
    NotEnoughReplicasAfterAppendError,
    NotLeaderOrFollowerError,
    StreamlogError,
    StreamlogTimeoutError,
)
from streamlog.errors.wording import plural
lazy from streamlog.broker.broker import Broker


class ParkedProduce(msgspec.Struct, eq=False):
    """A request whose reply waits for the high watermarks of its partitions."""

    pending: Pending
    reply: Any
    """The reply to send after replication: a list of `Produced`, or a group's reply."""
    deadline_ms: int
    parked_ns: int
    undecided: dict[ParkedEntry, None] = {}
    """The entries still waiting. Each is removed when it is decided, which breaks the reference cycle."""
    error: StreamlogError | None = None
    is_parked: bool = False
    is_answered: bool = False


class ParkedEntry(msgspec.Struct, eq=False):
    """The offset that a parked request waits for in one partition."""

    produce: ParkedProduce
    partition: Partition
    end_offset: int
    index: int = -1
    """The index of this entry's `Produced` in the reply, or -1 if one reply covers all entries."""

    @property
    def is_decided(self) -> bool:
        return self not in self.produce.undecided


class Acknowledgements:
    """The requests on one broker that are waiting for followers."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._queues: dict[Partition, deque[ParkedEntry]] = {}
        self._deadlines: list[tuple[int, int, ParkedProduce]] = []
        self._parked_total = 0

    def __repr__(self) -> str:
        return f"Acknowledgements({self.count} parked)"

    @property
    def count(self) -> int:
        """The number of waiting entries (Kafka's PurgatorySize)."""
        return sum(len(queue) for queue in list(self._queues.values()))

    def waits_for(self, partition: Partition) -> bool:
        """Return whether a request is waiting for a partition's followers."""
        return bool(self._queues.get(partition))

    def is_waiting(self) -> bool:
        """Return whether a request is waiting for the followers of any partition."""
        return any(list(self._queues.values()))

    def park(
        self,
        turn: Turn,
        pending: Pending,
        reply: object,
        waiting: list[tuple[Partition, int, int]],
        timeout_ms: int,
    ) -> None:
        """Send `reply` once each (partition, end offset, index in the reply) has been replicated."""
        produce = ParkedProduce(pending, reply, turn.now_ms + timeout_ms, self._broker.monotonic_ns())
        for partition, end_offset, index in waiting:
            produce.undecided[ParkedEntry(produce, partition, end_offset, index)] = None
        turn.effects.append(partial(self._park, produce))

    def _park(self, produce: ParkedProduce) -> None:
        if produce.is_parked:
            return
        for entry in produce.undecided:
            queue = self._queues.get(entry.partition)
            if queue is None:
                queue = deque()
                self._queues[entry.partition] = queue
            # The queue is sorted, so an entry that ends after the last one cannot be in it already.
            if not queue or queue[-1].end_offset < entry.end_offset:
                queue.append(entry)
            elif entry not in queue:
                index = bisect_right(queue, entry.end_offset, key=lambda waiting: waiting.end_offset)
                queue.insert(index, entry)
        while self._deadlines and self._deadlines[0][2].is_answered:
            # Pop only inside a turn. Another thread could pop an entry that a turn has just pushed.
            heappop(self._deadlines)
        self._parked_total += 1
        heappush(self._deadlines, (produce.deadline_ms, self._parked_total, produce))
        self._broker.due_by(produce.deadline_ms)
        produce.is_parked = True

    def release(self, partition: Partition, leadership: Leadership, state: ReplicaState) -> None:
        """Complete the entries that the partition's high watermark has reached."""
        queue = self._queues.get(partition)
        while queue:
            entry = queue[0]
            if entry.end_offset > state.high_watermark and not entry.is_decided:
                return
            # An entry may already be decided but not replied to, if applying a turn was interrupted.
            is_short = len(leadership.isr) != len(leadership.replicas)
            self._decide(entry, self._min_isr_error(partition, leadership) if is_short else None)
            queue.popleft()

    def fail(self, partition: Partition, error: StreamlogError) -> None:
        """Fail a partition's entries after a loss of leadership. Their records may or may not survive."""
        error.indefinite = True  # type: ignore[misc]
        for entry in self._queues.get(partition, ()):
            self._decide(entry, error)
        self._queues.pop(partition, None)

    def expire(self, now_ms: int) -> None:
        """Fail the requests whose deadline has passed."""
        while self._deadlines and (self._deadlines[0][0] <= now_ms or not self._deadlines[0][2].undecided):
            produce = self._deadlines[0][2]
            for entry in list(produce.undecided):
                queue = self._queues.get(entry.partition)
                if queue is not None and entry in queue:
                    queue.remove(entry)
                self._decide(entry, self._timeout_error(entry.partition))
            self._answer_if_done(produce)
            heappop(self._deadlines)

    def next_deadline_ms(self) -> int | None:
        """Return the earliest time at which `expire` has work. Read-only, so any thread may call it."""
        try:
            return self._deadlines[0][0]
        except IndexError:
            return None

    def close(
        self, refusal: StreamlogError, answer: Callable[[Pending, object, BaseException | None], None]
    ) -> None:
        """Fail all parked requests, as on shutdown. Mark the error `indefinite`: the records may survive."""
        in_doubt = type(refusal)(str(refusal), **{**refusal.facts, "indefinite": True})
        for queue in self._queues.values():
            for entry in queue:
                answer(entry.produce.pending, None, in_doubt)
        self._queues.clear()
        self._deadlines.clear()

    def _decide(self, entry: ParkedEntry, error: StreamlogError | None) -> None:
        produce = entry.produce
        if error is not None and not entry.is_decided:
            if entry.index < 0:
                produce.error = produce.error or _coordinator_error(error)
            else:
                produce.reply[entry.index] = Produced(-1, -1, -1, error)
        produce.undecided.pop(entry, None)
        self._answer_if_done(produce)

    def _answer_if_done(self, produce: ParkedProduce) -> None:
        if produce.is_answered or produce.undecided:
            return
        pending = produce.pending
        times = self._broker.request_times
        if times is not None and not pending.done and type(pending.request) in (Produce, Commit):
            times.replicated(produce.parked_ns)
        self._broker.answer(pending, None if produce.error else produce.reply, produce.error)
        produce.is_answered = True  # last, so that an interrupt repeats the reply instead of losing it

    def _min_isr_error(self, partition: Partition, leadership: Leadership) -> StreamlogError | None:
        isr_min = effective_min_isr(partition.config.min_insync_replicas, len(leadership.replicas))
        if len(leadership.maximal_isr) >= isr_min:
            return None
        return NotEnoughReplicasAfterAppendError(
            f"the records were written to {partition.name} and replicated, but it now has only "
            f"{plural(len(leadership.isr), 'in-sync replica')}, fewer than min.insync.replicas={isr_min}",
            topic=partition.topic,
            partition=partition.number,
            isr=leadership.isr,
        )

    def _timeout_error(self, partition: Partition) -> StreamlogTimeoutError:
        leadership = partition.leadership
        isr = () if leadership is None else leadership.isr
        return StreamlogTimeoutError(
            f"the records were written to the leader of {partition.name}, but not replicated in time to all "
            f"in-sync replicas (brokers {', '.join(map(str, isr))}); they may still become readable",
            topic=partition.topic,
            partition=partition.number,
            isr=isr,
        )


def _coordinator_error(error: StreamlogError) -> StreamlogError:
    """Convert a failure to replicate a coordinator's record into the error for its client.

    Source: Kafka CoordinatorRuntime, GroupCoordinatorService.handleOperationException.
    """
    kind = (
        NotCoordinatorError if isinstance(error, NotLeaderOrFollowerError) else CoordinatorNotAvailableError
    )
    converted = kind(str(error), **error.facts)
    converted.__cause__ = error
    return converted
