"""A helper that interrupts the waiting main thread with a signal while a worker processes a record."""

import gc
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

HANDLING_SECONDS = 0.2


@contextmanager
def ended_by(number: int) -> Iterator[Callable[[], None]]:
    """Yield a function that signals the main thread and then keeps the calling handler busy for a while.

    Only its first call has an effect, because a second signal would end the wait for the workers.
    """
    main, finished, first = threading.get_ident(), threading.Event(), threading.Lock()

    def end() -> None:
        if not first.acquire(blocking=False):
            return
        signal.pthread_kill(main, number)
        assert not finished.wait(HANDLING_SECONDS), "it did not wait for the record in hand"

    before = signal.signal(signal.SIGTERM, lambda number, frame: sys.exit())
    gc.disable()  # a finalizer of unrelated garbage would swallow the signal's exception
    try:
        with pytest.raises(KeyboardInterrupt if number == signal.SIGINT else SystemExit):
            yield end
        finished.set()
    finally:
        gc.enable()
        signal.signal(signal.SIGTERM, before)
