"""Retry internal operations that failed with a storage error, since no client would retry them."""

from collections.abc import Callable, Hashable
from typing import Final

from streamlog.errors import CorruptRecordError, CorruptStoreError, StorageError, StreamlogError
from streamlog.runtime import Runtime, Service

RETRY_MS: Final = 200


def is_transient(error: BaseException | None) -> bool:
    """Return whether an error is a transient storage failure, such as a full disk or an I/O error."""
    return isinstance(error, StorageError) and not isinstance(error, (CorruptStoreError, CorruptRecordError))


class Retries:
    """A cluster's failed steps that are waiting for a retry. Its thread starts with the first failure."""

    def __init__(self, runtime: Runtime) -> None:
        self._clock = runtime.clock
        self._steps: dict[Hashable, tuple[int, Callable[[], object]]] = {}
        self._service = Service(runtime, "streamlog-retries", self._serve)

    def later(self, key: Hashable, step: Callable[[], object]) -> None:
        """Run `step` after `RETRY_MS`, unless a step with the same key is already scheduled."""
        self._steps.setdefault(key, (self._clock.monotonic_ms() + RETRY_MS, step))
        self._service.wake()

    def attempt(self, key: Hashable, step: Callable[[], object]) -> None:
        """Run `step` now, and retry it later while it raises transient errors. Raise other errors."""
        try:
            step()
        except StorageError as error:
            if not is_transient(error):
                raise
            self.later(key, step)

    def stop(self) -> None:
        self._service.stop()

    def _serve(self, now_ms: int) -> int | None:
        for key, (due_ms, step) in self._steps.copy().items():
            if due_ms <= now_ms:
                del self._steps[key]
                try:
                    self.attempt(key, step)
                except StreamlogError:
                    continue  # the broker has stopped, or the next request for this data reports the error
        return min([due_ms for due_ms, _ in self._steps.copy().values()], default=None)
