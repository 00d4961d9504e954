"""The event loop of a listener: one thread that handles all sockets, timers and calls from other threads.

    select --> socket events --> calls from other threads --> due timers --> `after_round` --> select

One pass through this loop is a "round". A single thread has three advantages over a thread per connection:
a broker can write the requests from several sockets in one commit, threads do not contend for the GIL, and an
idle client costs only a file descriptor.

Invariants:
 1. While the loop runs, other threads use only `soon`, `stop` and `is_here`.
 2. No call is lost. `soon` appends the call before it checks whether the reactor is asleep, and the reactor
    marks itself as asleep before it checks for calls.
 3. An exception in a callback is logged and affects only that callback.
"""

import selectors
import socket
from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from typing import Final

from streamlog.runtime import ERROR, Logger, greenlets
from streamlog.runtime.clock import connection_clock
lazy from streamlog.runtime import Runtime

_LOGGER = Logger()
WAKE_UPS_READ_MAX: Final = 4096


class Timer:
    """A scheduled call. Setting `call` to None cancels it."""

    __slots__ = ("due_ms", "call")

    def __init__(self, due_ms: int, call: Callable[[], None]) -> None:
        self.due_ms = due_ms
        self.call: Callable[[], None] | None = call

    def cancel(self) -> None:
        self.call = None


class Reactor:
    """An event loop that waits for sockets and runs their callbacks."""

    def __init__(self, runtime: Runtime, after_round: Callable[[], bool]) -> None:
        """Create the loop. `after_round` runs after each round and returns True if it has more work."""
        self._clock = connection_clock(runtime.clock)
        self._caller = runtime.caller
        self._after_round = after_round
        self._selector = selectors.DefaultSelector()
        self._calls: deque[Callable[[], None]] = deque()
        self._timers: list[tuple[int, int, Timer]] = []
        self._timer_sequence = 0
        self._thread: int | None = None
        self._is_asleep = False
        self._stopping = False
        self._woken, self._waker = socket.socketpair()
        for end in (self._woken, self._waker):
            end.setblocking(False)
        self.watch(self._woken, selectors.EVENT_READ, self._on_woken)

    def __repr__(self) -> str:
        return f"Reactor({len(self._selector.get_map() or ())} sockets, {len(self._timers)} timers)"

    # -- callable from any thread ----------------------------------------------------------------------------

    @property
    def is_here(self) -> bool:
        """Whether the current thread is the reactor thread."""
        return self._thread == self._caller()

    def soon(self, call: Callable[[], None]) -> None:
        """Schedule a call in the reactor thread."""
        self._calls.append(call)
        if self._is_asleep:
            try:
                self._waker.send(b"\0")
            except OSError:
                pass  # the socket is closed, or is full of wake-ups already

    def stop(self) -> None:
        """Make `run` return after the current round."""
        self._stopping = True
        self.soon(lambda: None)

    # -- reactor thread only ---------------------------------------------------------------------------------

    def watch(self, sock: socket.socket, events: int, on_event: Callable[[int], None]) -> None:
        """Call `on_event(events)` whenever a socket is ready. This replaces any earlier registration."""
        try:
            self._selector.modify(sock, events, on_event)
        except KeyError:
            self._selector.register(sock, events, on_event)

    def unwatch(self, sock: socket.socket) -> None:
        """Stop watching a socket. Call this before closing it."""
        try:
            self._selector.unregister(sock)
        except KeyError, ValueError:
            pass

    def later(self, delay_ms: int, call: Callable[[], None]) -> Timer:
        """Schedule a call after a delay of at least `delay_ms`, and return a timer that can cancel it."""
        timer = Timer(-(-self._clock.monotonic_ns() // 1_000_000) + delay_ms, call)
        self._timer_sequence += 1
        heappush(self._timers, (timer.due_ms, self._timer_sequence, timer))
        return timer

    def run(self) -> None:
        """Run the loop until `stop` is called."""
        self._thread = self._caller()
        has_more = False
        while not self._stopping:
            has_more = self._round(has_more)
        self._thread = None

    def close(self) -> None:
        """Release the selector and the wake-up sockets. `run` must have returned or never started."""
        self._selector.close()
        self._woken.close()
        self._waker.close()

    def _round(self, has_more: bool) -> bool:
        self._is_asleep = True
        timeout = 0.0 if has_more or self._calls else self._select_timeout()
        events = self._selector.select(timeout)
        greenlets.stop_if_inherited()
        self._is_asleep = False
        for key, mask in events:
            self._call(key.data, mask)
        if self._calls:
            self._run_calls()
        if self._timers:
            self._run_due_timers()
        try:
            return self._after_round()
        except BaseException as error:
            _LOGGER.log(
                ERROR, "unexpected error at the end of a listener's event loop iteration", exc_info=error
            )
            return False

    def _select_timeout(self) -> float | None:
        while self._timers and self._timers[0][2].call is None:
            heappop(self._timers)
        if not self._timers:
            return None
        return max(0, self._timers[0][0] - self._clock.monotonic_ms()) / 1000

    def _run_calls(self) -> None:
        for _ in range(len(self._calls)):  # calls added meanwhile run in the next round
            self._call(self._calls.popleft())

    def _run_due_timers(self) -> None:
        now_ms = self._clock.monotonic_ms()
        while self._timers and self._timers[0][0] <= now_ms:
            call = heappop(self._timers)[2].call
            if call is not None:
                self._call(call)

    @staticmethod
    def _call(call: Callable[..., None], *arguments: int) -> None:
        try:
            call(*arguments)
        except BaseException as error:
            _LOGGER.log(ERROR, "unexpected error in the listener callback %r", call, exc_info=error)

    def _on_woken(self, _: int) -> None:
        try:
            self._woken.recv(WAKE_UPS_READ_MAX)
        except BlockingIOError:
            pass
