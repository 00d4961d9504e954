"""Send conditional batches to their leaders, and wait for the results.

Where a request can be resent, each append borrows a producer identity that no other append is using. The leader
then recognizes a resent batch by its sequence number before it compares versions, and a rejected batch leaves no
gap for another to follow.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from streamlog.broker.requests.api import Produce, Produced, Retrying
from streamlog.broker.requests.producer_identity import ProducerIdentity
from streamlog.broker.turns.pending import Pending
from streamlog.client.cluster.internals import backend_of
from streamlog.client.timeouts import DELIVERY_GRACE_MS
from streamlog.errors import (
    ConcurrentTransactionsError,
    OffsetNotAvailableError,
    StreamlogTimeoutError,
    VersionConflictError,
)

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.format.batch import Batch

REQUEST_TIMEOUT_MS: Final = 30_000
BACKOFF_MS: Final = 2
BACKOFF_MS_MAX: Final = 64


class Appender:
    """The sender for all event stores of a cluster. Thread-safe."""

    def __init__(self, cluster: Cluster) -> None:
        self._backend: Any = backend_of(cluster)  # a `WritableBackend`, which belongs to a higher layer
        self._idle: list[ProducerIdentity] = []

    def close(self) -> None:
        """Do nothing, since every append has a caller that waits for it."""

    def append(self, topic: str, number: int, batch: Batch, timeout_ms: int) -> int:
        """Append a conditional batch, and return its base offset."""
        runtime = self._backend.runtime
        deadline_ms, left_ms, pause_ms = runtime.clock.monotonic_ms() + timeout_ms, timeout_ms, BACKOFF_MS
        while (produced := self._send(topic, number, batch, left_ms)).error is not None:
            # A dispatcher retries these errors itself, but a single broker has none.
            if not isinstance(produced.error, (ConcurrentTransactionsError, OffsetNotAvailableError)):
                raise produced.error
            runtime.waiter().wait(pause_ms)
            left_ms, pause_ms = deadline_ms - runtime.clock.monotonic_ms(), min(2 * pause_ms, BACKOFF_MS_MAX)
            if left_ms <= 0:
                raise StreamlogTimeoutError(
                    f"nothing was appended within {timeout_ms} ms: {produced.error}",
                    topic=topic,
                    partition=number,
                    timeout_ms=timeout_ms,
                    indefinite=False,
                ) from produced.error
        return produced.base_offset

    def _send(self, topic: str, number: int, batch: Batch, timeout_ms: int) -> Produced:
        backend, identity, retrying = self._backend, None, None
        put = backend.put_produce  # first: if it is a dispatcher's, `is_replicated` is already true
        if backend.is_replicated:
            identity = self._borrow_identity()
            retrying = Retrying(
                timeout_ms, REQUEST_TIMEOUT_MS, backoff_ms=BACKOFF_MS, backoff_max_ms=BACKOFF_MS_MAX
            )
        request = Produce([(topic, number, batch)], -1, REQUEST_TIMEOUT_MS, retrying, None, identity)
        pending = Pending(request, batch.size_bytes)
        backend.admit_produce()
        put(pending)
        backend.advance()
        if not pending.done:
            backend.wait(pending, timeout_ms + DELIVERY_GRACE_MS)
        produced: Produced = pending.result()[0]
        if identity is not None and (produced.error is None or type(produced.error) is VersionConflictError):
            self._idle.append(identity)  # after any other outcome, its batch may still be on the way
        return produced

    def _borrow_identity(self) -> ProducerIdentity:
        try:
            return self._idle.pop()
        except IndexError:
            return ProducerIdentity(self._backend.new_producer_id)
