"""Send one batch from the caller's thread and wait for it, for event stores, `Topic.update` and a guest's `write`.

    one broker in this process     --> its inbox
    a guest, or replicas           --> the dispatcher

Where a request can be resent, each call borrows a producer identity that no other call is using. The leader then
recognizes a resent batch by its sequence number before it compares versions, and a rejected batch leaves no gap
for another to follow. The identity advances only after a success, so every attempt has the same number.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, cast

from streamlog.broker.requests.api import Produce, Produced, Retrying
from streamlog.broker.requests.producer_identity import ProducerIdentity
from streamlog.broker.turns.pending import Pending
from streamlog.client.cluster_core import backend_of, is_shared
from streamlog.client.producing import write_hooks
from streamlog.client.timeouts import DELIVERY_GRACE_MS
from streamlog.errors import (
    ConcurrentTransactionsError,
    OffsetNotAvailableError,
    StreamlogTimeoutError,
    VersionConflictError,
)

if TYPE_CHECKING:
    from streamlog.client.backend import SharedBackend, WritableBackend
    from streamlog.client.cluster_core import ClusterCore
    from streamlog.format.batch import Batch

REQUEST_TIMEOUT_MS: Final = 30_000
BACKOFF_MS: Final = 2
BACKOFF_MS_MAX: Final = 64
GUEST_TIMEOUT_MS_MIN: Final = 50
"""The time that a guest always allows for the owner's reply, so that `timeout=0` can succeed as it does in the owner."""


class Appender:
    """The sender of a cluster's single batches. Thread-safe."""

    def __init__(self, cluster: ClusterCore) -> None:
        self._backend = cast("WritableBackend", backend_of(cluster))
        self._shared = cast("SharedBackend", self._backend) if is_shared(cluster) else None
        self._clock = self._backend.runtime.clock
        self._idle: list[ProducerIdentity] = []

    def close(self) -> None:
        """Do nothing, since every append has a caller that waits for it."""

    def append(self, topic: str, number: int, batch: Batch, timeout_ms: int) -> Produced:
        """Append a batch and return its position, or raise its error."""
        if write_hooks.guard is not None:
            write_hooks.guard(self._backend.directory, topic)
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        left_ms = timeout_ms
        pause_ms = BACKOFF_MS
        while (produced := self._send(topic, number, batch, left_ms)).error is not None:
            # A dispatcher retries these errors itself, but a single broker has none.
            if not isinstance(produced.error, (ConcurrentTransactionsError, OffsetNotAvailableError)):
                raise produced.error
            self._backend.runtime.waiter().wait(pause_ms)
            left_ms = deadline_ms - self._clock.monotonic_ms()
            pause_ms = min(2 * pause_ms, BACKOFF_MS_MAX)
            if left_ms <= 0:
                raise StreamlogTimeoutError(
                    f"nothing was appended within {timeout_ms} ms: {produced.error}",
                    topic=topic,
                    partition=number,
                    timeout_ms=timeout_ms,
                    indefinite=False,
                ) from produced.error
        if (observer := write_hooks.observer) is not None and (image := self._backend.topics.get(topic)):
            observer.on_written(image.topic_id, number, produced.base_offset, batch.record_count)
        return produced

    def _send(self, topic: str, number: int, batch: Batch, timeout_ms: int) -> Produced:
        guest = None if self._shared is None else self._shared.connect()
        backend = self._backend if guest is None else guest
        put = backend.put_produce  # first: if it is a dispatcher's, `is_replicated` is already true
        identity = retrying = None
        if guest is not None:
            timeout_ms = max(timeout_ms, GUEST_TIMEOUT_MS_MIN)
        if backend.is_replicated:
            identity = self._borrow_identity()
            retrying = Retrying(
                timeout_ms, REQUEST_TIMEOUT_MS, backoff_ms=BACKOFF_MS, backoff_max_ms=BACKOFF_MS_MAX
            )
        request = Produce(
            [(topic, number, batch)],
            acks=-1,
            timeout_ms=REQUEST_TIMEOUT_MS,
            retrying=retrying,
            identity=identity,
        )
        pending = Pending(request, batch.size_bytes)
        backend.admit_produce()
        put(pending)
        backend.advance()
        if not pending.done:
            backend.wait(pending, timeout_ms + DELIVERY_GRACE_MS)
        produced = cast("Produced", pending.result()[0])
        if identity is not None:
            self._return_identity(identity, produced)
        if guest is not None and isinstance(produced.error, StreamlogTimeoutError):
            produced.error.facts["pid"] = vars(produced.error)["pid"] = guest.owner_pid
        return produced

    def _borrow_identity(self) -> ProducerIdentity:
        try:
            return self._idle.pop()
        except IndexError:
            return ProducerIdentity(self._backend.new_producer_id)

    def _return_identity(self, identity: ProducerIdentity, produced: Produced) -> None:
        """Keep an identity for the next call, unless its batch may still be on the way."""
        error = produced.error
        if error is None or (type(error) is VersionConflictError and not error.indefinite):
            self._idle.append(identity)
