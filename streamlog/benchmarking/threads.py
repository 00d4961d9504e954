"""Run the driver or a pipeline in a thread, and report its failure."""

from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from typing import Final

from streamlog.errors import BenchmarkError, ConfigError
from streamlog.errors.redacting import describe_error
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import monotonic_seconds

STOP_SECONDS: Final = 5.0
"""The time to stop that a command gets before it is killed, and that a thread gets after a failure."""


class Background:
    """A call that runs in its own thread for the duration of a `with` block."""

    def __init__(
        self, name: str, run: Callable[[], object], stop: Callable[[], None], timeout: float
    ) -> None:
        self._name, self._run, self._stop, self._timeout = name, run, stop, timeout
        self._error: BaseException | None = None
        self.has_ended = False

    def __enter__(self) -> Background:
        self._task = ThreadedRuntime().spawn("streamlog-benchmark", partial(copy_context().run, self._work))
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        deadline = monotonic_seconds() + (min(self._timeout, STOP_SECONDS) if kind else self._timeout)
        while not self.has_ended and monotonic_seconds() < deadline:
            self._stop()  # repeated, because it has no effect before the call has started
            self._task.join(50)
        if kind is None:
            self.check()
            if not self.has_ended:
                raise BenchmarkError(f"{self._name} did not stop within timeout={self._timeout:g} s")

    def check(self) -> None:
        """Raise an error if the call has failed."""
        if isinstance(self._error, ConfigError):
            raise self._error
        if self._error is not None:
            raise BenchmarkError(f"{self._name} failed: {describe_error(self._error)}") from self._error

    def _work(self) -> None:
        try:
            self._run()
        except BaseException as error:
            self._error = error
        self.has_ended = True
