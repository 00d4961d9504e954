"""Wait for changes to partitions and groups without missing any.

    reader --watch--> Watched (a partition, a group) --notify--> Watch --> Watcher.ready --> wait() returns

A `Watcher` belongs to one reader, such as a consumer or a parked fetch. The reader registers each partition
once and then checks only those that have changed, so waiting on ten thousand idle partitions costs nothing.

Invariants:
 1. No wake-up is lost. `notify` marks the watch as ready and then sets the waiter. The reader clears the mark
    *before* it checks the partition, so any later change sets the mark again.
 2. A watch is in `ready` at most once, so the queue does not grow if the reader stops polling. Membership in
    `ready` *is* the mark: an interrupt could leave a separate flag out of step with the queue.
 3. Notifying never blocks, and costs nothing if there are no watchers.
"""

from collections import OrderedDict, deque
from typing import Any

from streamlog.runtime import Lock, Runtime


class Watched:
    """A mixin for partitions and groups, which notify their watchers when their state changes."""

    __slots__ = ("watches",)

    def __init__(self) -> None:
        self.watches: tuple[Watch, ...] = ()

    def notify(self) -> None:
        """Notify all watchers of a change. Called after the new state is visible to readers."""
        for watch in self.watches:
            watcher = watch.watcher
            watcher.ready[watch] = None
            watcher.waiter.set()


class Watch:
    """The subscription of one reader to one partition or group. `subject` is the reader's own label for that source."""

    __slots__ = ("watcher", "source", "subject")

    def __init__(self, watcher: Watcher, source: Watched, subject: Any) -> None:
        self.watcher = watcher
        self.source = source
        self.subject = subject


class Watcher:
    """The object on which one reader waits until a watched source changes or `wake` is called."""

    __slots__ = ("ready", "waiter", "waiting", "_lock", "_taken")

    def __init__(self, runtime: Runtime, lock: Lock, waiting: deque[None] | None = None) -> None:
        """Create a watcher. `waiting` is a shared deque that has one entry per blocked watcher."""
        self.waiting: deque[None] = deque() if waiting is None else waiting
        # Each operation on this dict is atomic with respect to other threads.
        self.ready: OrderedDict[Watch, None] = OrderedDict()
        self.waiter = runtime.waiter()
        self._taken: Watch | None = None
        self._lock = lock

    def watch(self, source: Watched, subject: Any) -> Watch:
        """Subscribe to `source`. The watch starts out ready, so the reader sees the existing state."""
        watch = Watch(self, source, subject)
        with self._lock:
            source.watches = (*source.watches, watch)
        self.mark(watch)
        return watch

    def unwatch(self, watch: Watch) -> None:
        with self._lock:
            watch.source.watches = tuple(other for other in watch.source.watches if other is not watch)

    def mark(self, watch: Watch) -> None:
        """Make `take` return this watch again, even if its source has not changed."""
        self.ready[watch] = None

    def take(self) -> Watch | None:
        """Remove and return the next watch whose partition or group has changed, or return None.

        The caller must read that source after this call and not before, or it could miss a change.
        """
        ready = self.ready
        while ready:
            try:
                watch = next(iter(ready))
                self._taken = watch
            except RuntimeError:
                continue  # another thread changed `ready` between `iter` and `next`
            del ready[watch]
            return watch
        return None

    def put_back(self, first: bool = False) -> None:
        """Mark the last watch taken as ready again, after an interrupt kept it from being checked.

        If `first` is true, the next `take` returns it.
        """
        if self._taken is not None:
            self.ready[self._taken] = None
            if first:
                self.ready.move_to_end(self._taken, last=False)

    def wake(self) -> None:
        self.waiter.set()

    def wait(self, timeout_ms: int | None) -> bool:
        """Wait for a change or for `wake`. Return immediately if a watch is already ready."""
        if self.ready:
            return True
        self.waiting.append(None)
        try:
            return self.waiter.wait(timeout_ms)
        finally:
            self.waiting.pop()
