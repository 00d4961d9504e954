"""Decide which thread runs a follower's fetch: the fetcher's own, or a caller that is waiting for it.

A caller is a thread that waits for replication, such as a producer with acks=all. When a leader has new data,
it adds the partition to the set that each follower's fetcher must fetch (it "marks" the partition), and then:

    no client waits for the data                      --> wake the fetcher's thread (but see `copy_delay`)
    a caller is already fetching                      --> that caller will see the mark
    a request waits, and a caller ran the last fetch  --> wait for the next caller, or else for the watchdog
    otherwise                                         --> wake the fetcher's thread

Waking a thread takes time, and the two threads then contend for the GIL. For a caller that sends one record
and waits for it, that costs more than copying the record. So if a caller ran a fetcher's last fetch, the
fetcher's thread is not woken for each record, on the assumption that a caller will run the next fetch too.

While there is traffic, a watchdog thread checks every WATCH_MS for fetchers whose marked partitions are
still unfetched, and wakes their threads. Those threads are then woken for every record, until a caller
fetches again.

Invariants:
 1. No mark is missed, because it is set before a thread is chosen. A caller checks for marks after it
    unregisters, and the watchdog checks after it clears `_is_watching`. Otherwise the fetcher's thread is
    woken.
 2. This module only decides which thread fetches. `fetcher.ReplicaFetcher` decides what to fetch.
"""

from collections.abc import Callable
from enum import Enum
from typing import Any, Final

from streamlog.broker.replication.fetcher import run_together
from streamlog.runtime import Service
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.replication.fetcher import Key, ReplicaFetcher
lazy from streamlog.runtime import Runtime

CALLER_ROUNDS_MAX: Final = 64
WATCH_MS: Final = 2
IDLE_CHECKS_MAX: Final = 25
"""After this many checks without traffic, the watchdog sleeps until there is new data."""


class Need(Enum):
    """The kind of client that is waiting for the followers to copy a leader's new data."""

    REQUEST = "request"
    """A request such as a send with acks=all. Its caller is likely to run the fetches."""
    READER = "reader"
    """Only a reader. Its thread cannot be counted on to run the fetches."""
    NONE = "none"


class FetchScheduler:
    """The scheduler that assigns the pending fetches of a cluster's followers to threads."""

    def __init__(self, runtime: Runtime) -> None:
        self._wakes_cost = runtime.wakes_cost
        self._callers: dict[object, None] = {}
        self._marked: dict[ReplicaFetcher, None] = {}
        self._watch = Service(runtime, "streamlog-replication-watch", self._run_watchdog)
        self._is_watching = False
        self._idle_checks = 0
        self._waiting: dict[ReplicaFetcher, int] = {}
        """The fetchers that had marks at the last check, with their fetch counts at that time."""
        self._with_later: dict[ReplicaFetcher, None] = {}
        """The fetchers with a delayed fetch that their threads may not know about yet."""
        self._has_traffic = False
        """Whether any fetch was left to callers since the last check."""

    def __repr__(self) -> str:
        return f"FetchScheduler({len(self._callers)} callers, {len(self._marked)} fetchers marked)"

    def mark(self, fetcher: ReplicaFetcher, key: Key, need: Need = Need.REQUEST) -> None:
        """Mark a partition for which the leader has new data. Any thread may call this."""
        fetcher.marks[key] = None
        if need is not Need.REQUEST:
            fetcher.is_left_to_callers = False
            if need is Need.NONE:
                self._marked.pop(fetcher, None)
                fetcher.wake()
                return
        self._marked[fetcher] = None
        if not self._callers:
            self._ensure_fetch(fetcher)

    def note(self, fetcher: ReplicaFetcher) -> None:
        """Track a fetcher that has set its own marks, because it has more to fetch or must retry."""
        self._marked[fetcher] = None

    def fetch_until(self, begin: Callable[[], None], is_done: Callable[[], bool]) -> None:
        """Call `begin`, then run the resulting fetches of healthy followers until `is_done` is true."""
        caller = object()
        try:
            self._callers[caller] = None
            begin()
            self._run_fetches(is_done)
        finally:
            self._callers.pop(caller, None)
            for fetcher in list(self._marked):
                if fetcher.marks:
                    self._ensure_fetch(fetcher)

    def call(self, broker: Broker, request: object, timeout_ms: int) -> Any:
        """Post a request and wait, like `broker.call`, running the fetches that the reply depends on."""
        pending = broker.post(request)
        self.fetch_until(lambda: None, lambda: pending.done)
        if not pending.done:
            broker.wait(pending, timeout_ms)
        return pending.result()

    def _run_fetches(self, is_done: Callable[[], bool]) -> None:
        for _ in range(CALLER_ROUNDS_MAX):
            if is_done():
                return
            ready = [fetcher for fetcher in self._with_marks() if fetcher.may_caller_fetch()]
            if not ready or not run_together(ready):
                return

    def stop(self) -> None:
        self._watch.stop()

    def _with_marks(self) -> list[ReplicaFetcher]:
        """Return the fetchers that have marks, and stop tracking the others until they get one."""
        marked = self._marked
        found = []
        for fetcher in list(marked):
            if not fetcher.marks:
                marked.pop(fetcher, None)
                if not fetcher.marks:
                    continue
                marked[fetcher] = None  # it was marked in the meantime
            found.append(fetcher)
        return found

    def _ensure_fetch(self, fetcher: ReplicaFetcher) -> None:
        if not (fetcher.is_left_to_callers and self._wakes_cost):
            fetcher.wake()
            return
        self._has_traffic = True
        if not self._is_watching:
            self._watch.wake()

    def note_later(self, fetcher: ReplicaFetcher) -> None:
        """Make sure that a fetcher's thread learns about a delayed fetch."""
        if not self._wakes_cost:
            fetcher.wake()
            return
        self._with_later[fetcher] = None
        if not self._is_watching:
            self._watch.wake()

    def _run_watchdog(self, now_ms: int) -> int | None:
        """Run the watchdog: wake the fetchers that have marks but have not fetched since the last check."""
        self._is_watching = True
        self._wake_unattended()
        # While there is a caller, marks do not keep the watchdog awake. The caller reports any that it leaves.
        is_needed = self._has_traffic or (self._waiting and not self._callers)
        self._idle_checks = 0 if is_needed else self._idle_checks + 1
        self._has_traffic = False
        if self._idle_checks <= IDLE_CHECKS_MAX:
            return now_ms + WATCH_MS
        self._is_watching = False
        self._idle_checks = 0
        while self._with_later:
            self._with_later.popitem()[0].wake()
        if self._with_marks() and not self._callers:  # marked by a thread that saw `_is_watching` still set
            return now_ms
        return None

    def _wake_unattended(self) -> None:
        before = self._waiting
        self._waiting = {}
        for fetcher in self._with_marks():
            if not fetcher.is_left_to_callers:
                continue  # it was woken when it was marked
            if before.get(fetcher) == fetcher.counts.requests:
                fetcher.is_left_to_callers = False
                fetcher.wake()
            else:
                self._waiting[fetcher] = fetcher.counts.requests
