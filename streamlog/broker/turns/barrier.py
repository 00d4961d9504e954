"""Keep finalizers and signal handlers from running a turn while their thread holds a lock that turns need.

A turn is one round in which a broker processes its queued requests in one LMDB transaction.
"""

from collections import deque
from collections.abc import Callable
from typing import cast

lazy from streamlog.broker.turns.turn import RequestHandler
lazy from streamlog.runtime import TurnLock


class TurnBarrier:
    """A dummy entry in `RequestHandler.busy`, which makes its thread appear to be inside a turn."""

    def __init__(self, lock: TurnLock) -> None:
        self._lock = lock
        self.outbox: deque[Callable[[], None]] = deque()


def without_turns[ResultT](handler: RequestHandler, lock: TurnLock, action: Callable[[], ResultT]) -> ResultT:
    """Call `action` under `lock`, postponing the turns and `close` calls that this thread requests."""
    barrier = cast("RequestHandler", TurnBarrier(lock))
    busy = handler.busy
    try:
        with lock:
            busy[barrier] = True
            try:
                return action()
            finally:
                del busy[barrier]
    finally:
        _call_all(barrier.outbox)


def _call_all(calls: deque[Callable[[], None]]) -> None:
    while calls:
        calls.popleft()()
