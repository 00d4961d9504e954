"""Hold DeleteRecords requests until the followers have deleted too, like Kafka's DelayedDeleteRecords.

    log start offset advanced at the leader --> parked
        low watermark >= requested offset --> reply with the low watermark
        deadline passed                   --> REQUEST_TIMED_OUT: the followers delete the records later
        leadership lost, topic deleted    --> NOT_LEADER_OR_FOLLOWER: the next leader may still have them

Invariants:
 1. A request gets one reply.
 2. Everything here is idempotent, and runs after the broker's commit: in `Turn.effects`, or once the
    partitions' new state is published.

Source: Kafka DelayedDeleteRecords, Partition.lowWatermarkIfLeader.
"""

from collections.abc import Callable

import msgspec

from streamlog.broker.partitions.partition import Partition
from streamlog.broker.replication.serving_followers import not_leader
from streamlog.broker.turns.turn import Pending, Turn
from streamlog.core.replica.leadership import Leadership, low_watermark
from streamlog.errors import StreamlogError, StreamlogTimeoutError
lazy from streamlog.broker.broker import Broker


class ParkedDelete(msgspec.Struct, eq=False):
    """A request whose reply waits for the followers' log start offsets to advance."""

    pending: Pending
    partition: Partition
    log_start_offset: int
    deadline_ms: int


class DelayedDeletes:
    """The DeleteRecords requests on one broker that are waiting for followers."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self.parked: dict[ParkedDelete, None] = {}

    def __repr__(self) -> str:
        return f"DelayedDeletes({self.count} parked)"

    @property
    def count(self) -> int:
        """The number of waiting requests (Kafka's PurgatorySize)."""
        return len(self.parked)

    def park(
        self, turn: Turn, pending: Pending, partition: Partition, log_start_offset: int, timeout_ms: int
    ) -> None:
        """Reply to `pending` once every live replica has advanced its start to `log_start_offset`."""
        parked = ParkedDelete(pending, partition, log_start_offset, turn.now_ms + timeout_ms)

        def effect() -> None:
            self.parked.setdefault(parked)
            self._broker.due_by(parked.deadline_ms)

        turn.effects.append(effect)

    def release(self, turn: Turn) -> None:
        """Reply to the parked requests that have completed, timed out or lost their leadership.

        This is called after publishing, since followers may have advanced or become unavailable.
        """
        for parked in list(self.parked):
            partition = parked.partition
            # Without a view, the topic or this replica was deleted, so its leadership no longer counts.
            leadership: Leadership | None = None if partition.view is None else partition.leadership
            if parked.pending.done:
                self.parked.pop(parked, None)
            elif leadership is None:
                self._answer(parked, None, not_leader(partition, self._broker.id))
            else:
                lowest = low_watermark(leadership, partition.state)
                if lowest >= parked.log_start_offset:
                    self._answer(parked, lowest, None)
                elif turn.now_ms >= parked.deadline_ms:
                    self._answer(parked, None, _timeout_error(parked, leadership))

    def next_deadline_ms(self) -> int | None:
        """Return the earliest deadline of a parked request."""
        return min([parked.deadline_ms for parked in list(self.parked)], default=None)

    def close(
        self, refusal: StreamlogError, answer: Callable[[Pending, object, BaseException | None], None]
    ) -> None:
        """Fail all parked requests, because no more turns will run."""
        for parked in self.parked:
            answer(parked.pending, None, refusal)
        self.parked.clear()

    def _answer(self, parked: ParkedDelete, value: object, error: StreamlogError | None) -> None:
        self._broker.answer(parked.pending, value, error)
        self.parked.pop(parked, None)  # last, so that an interrupt repeats the reply instead of losing it


def _timeout_error(parked: ParkedDelete, leadership: Leadership) -> StreamlogTimeoutError:
    partition = parked.partition
    late = [
        follower
        for follower, progress in leadership.followers.items()
        if follower not in leadership.unavailable and progress.log_start_offset < parked.log_start_offset
    ]
    return StreamlogTimeoutError(
        f"the records of {partition.name} below offset {parked.log_start_offset} were deleted on the "
        f"leader, but brokers {', '.join(map(str, late))} did not delete them in time; they will do so "
        "after their next fetch",
        topic=partition.topic,
        partition=partition.number,
        log_start_offset=parked.log_start_offset,
        brokers=late,
    )
