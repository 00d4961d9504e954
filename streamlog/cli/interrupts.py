"""Deferred handling of Ctrl-C and SIGTERM, so that a command stops between records.

The first signal only sets `requested`, which loops check at least every SLICE_SECONDS. A second signal raises
an exception immediately. A third one kills the process, because closing can wait for minutes if the
directory's owner is stopped or Kafka is unreachable.
"""

import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from streamlog.cli.failures import INTERRUPTED, TERMINATED, Terminated
from streamlog.runtime import ThreadedRuntime, Waiter

SLICE_SECONDS: Final = 0.1
"""The longest time that a loop may block before it checks `requested` again."""
WAIT_MS_MAX: Final = 1_000
"""The longest wait of the main thread. A signal that arrives just before it blocks is handled only afterwards."""


def wait_for_signal(unless: Waiter | None = None) -> None:
    """Block until a signal raises an exception, or `unless` is set."""
    waiter = unless or ThreadedRuntime().waiter()
    while not waiter.wait(WAIT_MS_MAX):
        pass


@contextmanager
def command_signals() -> Iterator[None]:
    """Make SIGTERM stop a command like Ctrl-C, and restore the handlers of both signals afterwards.

    Python discards an exception that a signal raises inside a finalizer, and the command would keep running. Such
    an exception is raised again.
    """
    before = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    report = sys.unraisablehook

    def on_unraisable(unraisable: sys.UnraisableHookArgs) -> None:
        if unraisable.exc_type in (KeyboardInterrupt, Terminated):
            _raise_in_next_call(unraisable.exc_type)
        else:
            report(unraisable)

    try:
        sys.unraisablehook = on_unraisable
        if before[signal.SIGTERM] is signal.SIG_DFL:
            with suppress(ValueError):  # only the main thread can install signal handlers
                signal.signal(signal.SIGTERM, _terminate)
        yield
    finally:
        sys.unraisablehook = report
        for number, handler in before.items():
            if handler is not None and signal.getsignal(number) is not handler:
                with suppress(ValueError):
                    signal.signal(number, handler)


def _raise_in_next_call(interrupt: type[BaseException]) -> None:
    """Raise at the start of this thread's next Python function, which is where a signal handler could raise too."""

    def on_event(frame: object, event: str, argument: object) -> None:
        if event == "call":
            raise interrupt  # Python then removes this profile function.

    sys.setprofile(on_event)


def _terminate(number: int, frame: object) -> None:
    raise Terminated


class Interrupts:
    """A context manager that defers signals for a loop that checks `requested`.

    After a second signal, the signals remain fatal until the enclosing `command_signals` ends.
    """

    def __init__(self) -> None:
        self.requested: int | None = None
        self._previous_handlers: dict[int, Any] = {}

    def __enter__(self) -> Interrupts:
        for number in (signal.SIGINT, signal.SIGTERM):
            if signal.getsignal(number) is signal.SIG_IGN:
                continue  # keep ignoring the signal, as a shell's background job does with SIGINT
            try:
                self._previous_handlers[number] = signal.signal(number, self._on_signal)
            except ValueError:
                break  # only the main thread can install signal handlers
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        for number, handler in list(self._previous_handlers.items()):
            signal.signal(number, handler)

    def _on_signal(self, number: int, frame: object) -> None:
        if self.requested is not None:
            while self._previous_handlers:
                signal.signal(self._previous_handlers.popitem()[0], signal.SIG_DFL)
            self.raise_requested()
        self.requested = number

    def raise_requested(self) -> None:
        """Raise KeyboardInterrupt or Terminated if the corresponding signal was received."""
        if self.requested is not None:
            raise Terminated if self.requested == signal.SIGTERM else KeyboardInterrupt

    @property
    def exit_code(self) -> int:
        """The command's exit code, which is 0 if no signal was received."""
        if self.requested is None:
            return 0
        return TERMINATED if self.requested == signal.SIGTERM else INTERRUPTED
