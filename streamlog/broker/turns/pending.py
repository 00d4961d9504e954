"""`Pending` and `Turn`, the two values that `broker.turns.turn` passes around.

Pending   queued in the inbox --taken by a turn--> parked or done --> its waiter is woken
Turn      the changes of one turn, as new values rather than deltas, so that applying them is idempotent

A turn is one round in which a broker processes its queued requests in one LMDB transaction.
"""

from collections.abc import Callable
from typing import Any, Final

import msgspec

from streamlog.errors import StreamlogError, StreamlogTimeoutError
lazy from streamlog.broker.turns.turn import RequestHandler
lazy from streamlog.runtime import Waiter
lazy from streamlog.storage.env_transactions import WriteTransaction

DEFER = sentinel("DEFER")
"""Returned by `_decide` to postpone a request that must see the result of the current turn."""


INTERNAL_WAIT_MS: Final = 30_000
"""The longest wait for an internal request, in case the broker is paused after it was posted."""


class Tick:
    """An internal request to run the work that is due."""


class FailUnreplicated(msgspec.Struct):
    """An internal request to fail the writes that wait for followers, which cannot copy them."""

    error: StreamlogError


class Pending(msgspec.Struct, eq=False, weakref=True):
    """A submitted request and, once it is done, its reply or error."""

    request: object
    cost_bytes: int = 0
    on_done: Callable[[Pending], None] | None = None
    # When the request entered the inbox, and how long it took until the reply. 0 means not measured.
    posted_us: int = 0
    took_us: int = 0
    reply: Any = None
    error: BaseException | None = None
    done: bool = False
    taken: bool = False
    token: int = 0
    waiter: "Waiter | None" = None
    following: "Waiter | None" = None  # the next waiter in the wake-up chain (see `chain`)
    is_chained: bool = False  # whether the previous waiter in the chain wakes this one
    sent_items: Any = None
    """The dispatcher's record of each batch in this Produce request, or None if the request did not come from it."""
    on_retry: Callable[[str, int], None] | None = None
    """Called with the topic and the record count whenever the dispatcher retries a batch."""

    def __repr__(self) -> str:
        state = "done" if self.done else "parked" if self.taken else "waiting"
        return f"Pending({type(self.request).__name__}, {state})"

    def result(self) -> Any:
        """Return the reply of a completed request, or raise its error."""
        if self.error is not None:
            raise self.error
        return self.reply


class Turn(msgspec.Struct, eq=False):
    """The staged changes and replies of one round of request processing, which share one LMDB transaction.

    The changes are new values rather than deltas, so applying them twice after an interrupt is harmless.
    """

    now_ms: int
    wall_ms: int
    requests: list[Pending] = []
    partition_drafts: dict[Any, Any] = {}
    """A `PartitionDraft` for each partition. The metadata log keeps its own staged changes here."""
    replies: list[tuple[Pending, Any, BaseException | None]] = []
    effects: list[Callable[[], object]] = []
    """Callbacks that update the state in memory once the turn has been committed. They must be idempotent."""
    counts: list[Callable[[], object]] = []
    """Metric updates that run at most once, after the turn has been applied."""
    shard_drafts: dict[Any, Any] = {}
    """A `ShardDraft` for each coordinator shard, with the decisions about its state machines."""
    waiting_fetches: list[Pending] = []
    """The share fetches that may wait. They are decided last, so that they see the records of this turn."""
    checked_batches: dict[Any, dict[int, Any]] = {}
    """For each partition, the batches that were read to check commits' rows, with their keys, by offset."""
    transaction: "WriteTransaction | None" = None
    reclaiming: bool = False
    committed: bool = False
    suspect: Pending | None = None  # the request that was being decided when an exception was raised
    slow_commit_ms: int | None = None
    """The time of the commit, if `slow_disk` delays the rest of this turn."""

    def reply(self, pending: Pending, value: object) -> None:
        """Reply to a request once the turn has been committed and applied."""
        self.replies.append((pending, value, None))

    def fail(self, pending: Pending, error: BaseException) -> None:
        self.replies.append((pending, None, error))


def chain(replies: list[tuple[Pending, Any, BaseException | None]]) -> None:
    """Link the threads that wait for a turn's replies, so that the turn wakes only the first, and each wakes the next.

    If they were all woken together, they would contend for the GIL and the losers would go back to sleep.
    """
    before = None
    for pending, _, _ in replies:
        if pending.waiter is not None:
            if before is not None:
                before.following = pending.waiter
                pending.is_chained = True
            before = pending


def wait_until_processed(handler: RequestHandler, posted: list[Pending]) -> None:
    """Wait for posted requests. Do not wait for a paused handler, which processes them when it resumes."""
    for pending in posted:
        try:
            if not handler.paused:
                handler.wait(pending, INTERNAL_WAIT_MS)
        except StreamlogTimeoutError:
            continue
