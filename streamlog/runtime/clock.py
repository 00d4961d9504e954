"""Clocks. Outside `testing`, this is the only module that may import `time`.

1. There are two clocks: a monotonic clock for deadlines and durations, and a wall clock for record
   timestamps. Never compare one with the other.
2. Times are integer milliseconds. Microseconds are used only to measure latency.
3. State machines never read a clock; they take `now_ms`. The code that drives them has a `Clock`, and tests
   use a `ManualClock`.
4. Patching the `time` module does not affect `SystemClock`. Waits take real time, so deadlines must use real time
   too. Only the wall clock follows time-machine, which replaces it inside the interpreter, and freezegun.
5. Connections live in real time. Their sessions, leases and timeouts use `connection_clock`, which omits the time that
   a test has skipped, because the other end has had no chance to send anything during it.

Sources: TigerBeetle's time.zig; aioquic's `now` arguments.
"""

import sys
import time
from functools import partial
from types import ModuleType
from typing import TYPE_CHECKING, Final, Protocol

lazy from streamlog.runtime.frozen_dates import protect_modules

if TYPE_CHECKING:
    _time = time
else:  # Load a private copy of `time`, which is unpatched even if time is frozen during this import.
    _time = time.__spec__.loader.create_module(time.__spec__)
    time.__spec__.loader.exec_module(_time)

YIELD_SECONDS: Final = 50e-6
_monotonic_ns: Final = _time.monotonic_ns
_wall_ns: Final = partial(_time.time_ns)
"""The wall clock. Hot paths keep this object and call it from C, so `_follow` changes its function in place."""
_bait = time.time_ns
"""freezegun replaces each module's references to this function when it starts, and restores them when it stops."""


def _frozen_ns() -> int:
    """Return freezegun's time. Its own `time.time_ns` would give the real time to a thread with a short stack."""
    api = sys.modules.get("freezegun.api")
    if api is None or not (factories := api.freeze_factories[-1:]):
        real_ns: int = _time.time_ns()
        return real_ns
    [factory] = factories
    # A call would make that one tick.
    now = factory.time_to_freeze if hasattr(factory, "step_width") else factory()
    elapsed = now - api.real_datetime(1970, 1, 1)
    frozen_ns: int = elapsed // elapsed.resolution * 1_000
    return frozen_ns


def _follow(time_ns: object) -> None:
    """Let the wall clock follow freezegun if a reference to `time.time_ns` has been replaced."""
    is_frozen = getattr(time_ns, "__module__", None) == "freezegun.api"
    if is_frozen != (_wall_ns.func is _frozen_ns):
        protect_modules()  # also at the end, when freezegun reads the modules that were imported meanwhile
        _wall_ns.__setstate__((_frozen_ns if is_frozen else _time.time_ns, (), {}, None))  # type: ignore[attr-defined]


class _WatchedModule(ModuleType):
    """This module, which notices freezegun without a check at each call of the clock."""

    def __setattr__(self, name: str, value: object) -> None:
        super().__setattr__(name, value)
        if name == "_bait":
            _follow(value)


sys.modules[__name__].__class__ = _WatchedModule
_follow(_bait)


def give_way() -> None:
    """Sleep briefly so that other threads can run. Merely releasing the GIL gives them no time to wake up."""
    _time.sleep(YIELD_SECONDS)


def monotonic_seconds() -> float:
    """Return the unpatched `time.monotonic()`, the clock that event loops normally use."""
    seconds: float = _time.monotonic()
    return seconds


def applications_wall_ms() -> int:
    """Return the time as the application sees it, which a test may have frozen."""
    return _wall_ns() // 1_000_000


def real_wall_ms() -> int | None:
    """Return the system's real time, which C libraries read, while a test has moved the time. Otherwise return None."""
    if _wall_ns.func is _frozen_ns:
        now_ns: int = _time.time_ns()
        return now_ns // 1_000_000
    escape_hatch = getattr(sys.modules.get("time_machine"), "escape_hatch", None)
    if escape_hatch is None:
        return None
    try:
        real_ns: int | None = escape_hatch.time.time_ns() if escape_hatch.is_travelling() else None
    except ValueError:  # another thread has just ended the travel
        return None
    return None if real_ns is None else real_ns // 1_000_000


def thread_cpu_seconds() -> float:
    """Return the CPU time that the current thread has used."""
    seconds: float = _time.thread_time()
    return seconds


class Clock(Protocol):
    """A source of monotonic and wall-clock time."""

    def monotonic_ms(self) -> int:
        """Return the milliseconds since an arbitrary fixed point. The value never decreases."""

    def monotonic_us(self) -> int:
        """Return the monotonic time in microseconds, for measuring latency."""

    def wall_ms(self) -> int:
        """Return the milliseconds since the epoch. The value jumps if the system clock is changed."""

    def wall_ns(self) -> int:
        """Return the wall-clock time in nanoseconds, for code that runs per record or per turn."""

    def monotonic_ns(self) -> int:
        """Return the monotonic time in nanoseconds, for code that runs per record or per turn."""


class SystemClock:
    """The operating system's clocks."""

    __slots__ = ("__weakref__",)

    wall_ns = staticmethod(_wall_ns)
    monotonic_ns = staticmethod(_monotonic_ns)

    def monotonic_ms(self) -> int:
        return _monotonic_ns() // 1_000_000

    def monotonic_us(self) -> int:
        return _monotonic_ns() // 1_000

    def wall_ms(self) -> int:
        return _wall_ns() // 1_000_000


class ManualClock:
    """A clock that advances only when `advance` is called. Monotonic and wall time both start at `now_ms`."""

    __slots__ = ("_monotonic_ms", "_wall_offset_ms")

    def __init__(self, now_ms: int = 0) -> None:
        self._monotonic_ms = now_ms
        self._wall_offset_ms = 0

    def monotonic_ms(self) -> int:
        return self._monotonic_ms

    def monotonic_us(self) -> int:
        return self._monotonic_ms * 1_000

    def wall_ms(self) -> int:
        return self._monotonic_ms + self._wall_offset_ms

    def wall_ns(self) -> int:
        return self.wall_ms() * 1_000_000

    def monotonic_ns(self) -> int:
        return self._monotonic_ms * 1_000_000

    def advance(self, ms: int) -> None:
        """Advance both clocks by `ms` milliseconds."""
        if ms < 0:
            raise ValueError(
                f"cannot advance the clock by {ms} ms; use set_wall_ms() to move the wall clock backwards"
            )
        self._monotonic_ms += ms

    def set_wall_ms(self, wall_ms: int) -> None:
        """Set only the wall clock, as an administrator or NTP would."""
        self._wall_offset_ms = wall_ms - self._monotonic_ms


def follows_system(clock: Clock) -> bool:
    """Return whether a clock runs with the system's, perhaps ahead of it. That of a simulation does not."""
    return isinstance(clock, SystemClock) or hasattr(clock, "wall_ahead_ms")


def connection_clock(clock: Clock) -> Clock:
    """Return the clock for connections, which is `clock` itself unless a test can move that ahead of real time."""
    return getattr(clock, "real", clock)


def is_local_time_utc() -> bool:
    """Return whether the local time zone has no UTC offset, in winter and in summer."""
    return not (time.timezone or time.altzone)
