"""The timeout of a read with `stop_at_end`, which would otherwise wait forever for brokers that are down."""

from typing import Final
lazy from collections.abc import Callable, Iterable

from streamlog.broker.partitions.reading import settled_view_of
from streamlog.client.retrying import DEFAULT_TIMEOUT_MS, TRANSIENT_ERRORS
from streamlog.errors import StreamlogTimeoutError, UnknownTopicOrPartitionError
lazy from streamlog.client.backend import Backend

CHECK_INTERVAL_MS: Final = 1_000
"""On Apache Kafka, each check is a request, which a read that merely waits for its next fetch should not send."""


class StalledRead:
    """Tracks how long the partitions that one read still needs have been unavailable."""

    def __init__(self, backend: Backend, timeout_ms: int = DEFAULT_TIMEOUT_MS) -> None:
        self._backend = backend
        self._timeout_ms = timeout_ms
        self._interval_ms = min(CHECK_INTERVAL_MS, timeout_ms // 4)
        self._due_ms: int | None = None
        self._deadline_ms: int | None = None

    def on_progress(self) -> None:
        """Restart the timeout."""
        self._due_ms = self._deadline_ms = None

    def on_idle(self, unfinished: Callable[[], Iterable[tuple[str, int]]]) -> None:
        """Raise the error of an unfinished partition, such as OffsetNotAvailableError, once the timeout expires."""
        now_ms = self._backend.runtime.clock.monotonic_ms()
        if self._due_ms is None:
            self._due_ms = now_ms + self._interval_ms
        if now_ms < self._due_ms:
            return
        self._due_ms = now_ms + self._interval_ms
        try:
            for topic, number in unfinished():
                settled_view_of(self._backend.partition(topic, number))
        except UnknownTopicOrPartitionError:
            pass  # the read has its own rules for a deleted topic
        except (StreamlogTimeoutError, *TRANSIENT_ERRORS):
            # The outage may have begun an interval ago, and the next check is an interval away.
            self._deadline_ms = self._deadline_ms or now_ms + self._timeout_ms - 2 * self._interval_ms
            if self._backend.runtime.clock.monotonic_ms() >= self._deadline_ms:
                self.on_progress()
                raise
        else:
            self._deadline_ms = None
