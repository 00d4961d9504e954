"""The dispatcher's bookkeeping: a producer's request, its batches, and the result of each batch.

Delivery --one Item per batch--> sent and retried --decide--> the last result completes the request
"""

from typing import Final, Protocol

import msgspec

from streamlog.broker.requests.api import Produce, Produced, Retrying
from streamlog.broker.turns.pending import Pending
from streamlog.errors import (
    LeaderNotAvailableError,
    NetworkError,
    NotLeaderOrFollowerError,
    StreamlogError,
    StreamlogTimeoutError,
)
from streamlog.errors.kept_errors import indefinite_copy
from streamlog.errors.wording import plural
lazy from streamlog.format.batch import Batch
lazy from streamlog.runtime import Runtime


class Leader(Protocol):
    """A broker, or a guest's link to the owner of its directory."""

    def admit(self) -> None: ...

    def put(self, pending: Pending) -> None: ...

    def advance(self) -> None: ...


class Leaders(Protocol):
    """A cluster, as the dispatcher sees it. `client.backend.WritableBackend` describes the properties."""

    closed: bool
    runtime: "Runtime"

    @property
    def has_replicas(self) -> bool: ...

    @property
    def timeout_hint(self) -> str: ...

    def check_usable(self) -> None: ...

    def check_may_wait(self, pending: Pending) -> None: ...

    def leader(self, topic: str, number: int) -> Leader: ...

    def transaction_coordinator(self, transactional_id: str) -> Leader: ...


type Key = tuple[str, int]

DEFAULT_RETRYING: Final = Retrying()


class Delivery(msgspec.Struct, eq=False):
    """One request of a producer, split into items."""

    pending: Pending
    produce: Produce
    retrying: Retrying
    deadline_ms: int
    results: list[Produced | None]

    @classmethod
    def of(cls, pending: Pending, produce: Produce, now_ms: int) -> list[Item]:
        """Split a request into one item per batch."""
        retrying, entries = produce.retrying or DEFAULT_RETRYING, produce.entries
        delivery = cls(
            pending, produce, retrying, now_ms + retrying.delivery_timeout_ms, [None] * len(entries)
        )
        return [
            Item(delivery, index, (topic, number), batch)
            for index, (topic, number, batch) in enumerate(entries)
        ]

    def attempt_timeout_ms(self, sent_ms: int) -> int:
        """Return how long to wait for the response to an attempt, which must end by the deadline."""
        timeout_ms, left_ms = self.retrying.request_timeout_ms, self.deadline_ms - sent_ms
        return timeout_ms if timeout_ms <= left_ms else min(timeout_ms, max(1, left_ms))


class Item(msgspec.Struct, eq=False):
    """A batch that is waiting for, or in flight to, its leader."""

    delivery: Delivery
    index: int
    key: Key
    batch: "Batch"
    attempts: int = 0
    not_before_ms: int = 0
    sent_ms: int = 0
    request: Pending | None = None  # the request in flight, if any
    leader: Leader | None = None  # the broker that it was sent to
    error: StreamlogError | None = None  # the error of the last attempt
    is_stamped: bool = False  # whether it has its sequence number (see `producer_identity`)
    may_be_written: bool = False  # whether a failed attempt may have written it to the log
    is_in_doubt: bool = False  # whether it was retried after an attempt whose outcome is unknown

    @property
    def response_deadline_ms(self) -> int:
        """The time at which the attempt in flight times out."""
        return self.sent_ms + self.delivery.attempt_timeout_ms(self.sent_ms)

    @property
    def result(self) -> Produced | None:
        """The delivery result, or None if there is none yet."""
        return self.delivery.results[self.index]


def decide(item: Item, produced: Produced) -> None:
    """Record an item's result, and complete the producer's request if it was the last. Idempotent."""
    delivery = item.delivery
    delivery.results[item.index] = produced
    pending = delivery.pending
    if None in delivery.results:
        return
    if not pending.done:
        pending.reply = delivery.results
        pending.done = True
    if pending.waiter is not None:
        pending.waiter.set()
    if pending.on_done is not None:
        pending.on_done(pending)


def in_doubt(produced: Produced) -> Produced:
    """Mark the error of a retried batch as `indefinite`, because an earlier attempt may have written the batch."""
    error = produced.error
    if not isinstance(error, StreamlogError):
        return produced
    return Produced(-1, -1, -1, indefinite_copy(error))


def is_leader_error(error: StreamlogError) -> bool:
    return isinstance(error, (NotLeaderOrFollowerError, LeaderNotAvailableError, NetworkError))


def overdue_error(key: Key, item: Item, now_ms: int, cluster: Leaders | None = None) -> StreamlogError | None:
    """Return an error if the item was not sent or not answered by its deadline, or else None."""
    if item.request is None:
        return (item.error or _unsent(key, cluster)) if now_ms >= item.delivery.deadline_ms else None
    timeout_ms = item.response_deadline_ms - item.sent_ms
    if now_ms < item.response_deadline_ms:
        return None
    hint = "" if cluster is None else cluster.timeout_hint
    if item.error is not None and not is_leader_error(item.error):
        hint = f"; its previous response: {item.error}"  # The deadline may have cut this attempt short.
    error = NetworkError(f"no response from the leader of {key[0]}-{key[1]} within {timeout_ms} ms{hint}")
    error.indefinite = True  # type: ignore[misc]
    return error


def _unsent(key: Key, cluster: Leaders | None) -> StreamlogError:
    hint = "" if cluster is None else cluster.timeout_hint
    return LeaderNotAvailableError(
        f"no leader of {key[0]}-{key[1]} responded{hint}", topic=key[0], partition=key[1]
    )


def expired(item: Item, key: Key) -> StreamlogTimeoutError:
    """Build the equivalent of Kafka's "Expiring N record(s) for t-0: 120000 ms has passed ..." error."""
    timeout_ms = item.delivery.retrying.delivery_timeout_ms
    error = StreamlogTimeoutError(
        f"{plural(item.batch.record_count, 'record')} for {key[0]}-{key[1]} not acknowledged within "
        f"delivery_timeout_ms={timeout_ms} after {plural(item.attempts, 'attempt')}; last error: "
        f"{item.error}",
        topic=key[0],
        partition=key[1],
        timeout_ms=timeout_ms,
        attempts=item.attempts,
    )
    error.__cause__ = item.error
    return error
