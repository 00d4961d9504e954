"""Wake a guest's consumers when the host reports a change of their partitions or groups.

A consumer that is awake checks the stores itself, as in a read-only cluster, so it sees every acknowledged
record without waiting for the host. Only sleeping consumers need to be notified, so the host learns of a watched
partition only when a consumer is about to sleep.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final

from streamlog.broker.turns.watching import Watch, Watched, Watcher
from streamlog.cluster.readonly.partitions import PollingWatcher, ReaderPartition
from streamlog.cluster.sharing import frames
from streamlog.core.group.group_state import GroupState, GroupView
lazy from streamlog.cluster.readonly.reader import ClusterReader
lazy from streamlog.runtime import Runtime

SLEEP_MS_MAX: Final = 1_000
"""The longest that a consumer sleeps before it checks the stores itself, in case the owner is suspended."""
_LISTEN: Final = frames.encode(frames.Listen())


class RemoteGroup(Watched):
    """A guest's copy of a consumer group's state, as the host last reported it.

    Consumers watch it as they would watch the coordinator's `HostedGroup` in the owner.
    """

    is_gone = False

    def __init__(self, view: GroupView) -> None:
        super().__init__()
        self.view = view

    @classmethod
    def unknown(cls, group_id: str) -> RemoteGroup:
        return cls(GroupView.of(group_id, GroupState()))


class GuestWatches:
    """The partitions and groups that a guest's consumers watch."""

    def __init__(self, runtime: Runtime, send: Callable[[bytearray], None]) -> None:
        self.lock = runtime.turn_lock()
        self._send = send
        self._sources: dict[int | str, list[Any]] = {}
        """The watched partitions and groups, by log ID or group ID. An object is listed once for each watch on it."""
        self._unsent: dict[int | str, frames.Frame] = {}
        """The watches that have yet to be sent to the host."""
        self._sent: dict[int | str, frames.Frame] = {}
        """The watches that were sent to the host, or are being sent. After an interrupt, one may be in `_unsent` too.
        """
        self._sleepers: dict[GuestWatcher, None] = {}
        self._is_listening = False

    def add(self, source: Any) -> None:
        with self.lock:
            key = _key(source)
            self._sources[key] = [*self._sources.get(key, ()), source]
            self._unsent[key] = _watch_frame(source)
            if isinstance(source, RemoteGroup):  # its state comes only from the host
                self._send_watch(key)

    def _send_watch(self, key: int | str) -> None:
        with self.lock:
            frame = self._unsent.get(key)
            if frame is not None:
                self._sent[key] = frame  # first, so that a new connection cannot miss it
                self._send(frames.encode(frame))
                self._unsent.pop(key, None)

    def remove(self, source: Any) -> None:
        with self.lock:
            key = _key(source)
            left = list(self._sources.get(key, ()))
            if source in left:
                left.remove(source)
            if left:
                self._sources[key] = left
                return
            self._sources.pop(key, None)
            self._unsent.pop(key, None)
            if self._sent.pop(key, None) is not None:
                frame = frames.UnwatchGroup(key) if isinstance(key, str) else frames.UnwatchPartition(key)
                self._send(frames.encode(frame))

    def subscriptions(self) -> list[frames.Frame]:
        """Return the frames that register all of this guest's watches again after a reconnection.

        The host reports each new watch as changed, so nothing that happened while disconnected is missed.
        """
        self._is_listening = True
        return [*self._sent.copy().values(), frames.Listen()]

    def sleep(self, watcher: GuestWatcher) -> None:
        """Ask the host to report the next change of a watched partition, because a consumer is about to sleep.

        This method does not block. The host reports each new watch as changed, so no change is missed.
        """
        self._sleepers[watcher] = None
        for key in self._unsent.copy():
            self._send_watch(key)
        if not self._is_listening:
            try:
                self._is_listening = True
                self._send(_LISTEN)
            except BaseException:
                self._is_listening = False
                raise

    def forget(self, watcher: GuestWatcher) -> None:
        self._sleepers.pop(watcher, None)

    def on_changed(self, log_ids: Iterable[int]) -> None:
        self._is_listening = False
        for log_id in log_ids:
            for source in set(self._sources.get(log_id, ())):
                for watch in source.watches:
                    self._sleepers.pop(watch.watcher, None)
                _notify(source)
        if self._sleepers:
            self._is_listening = True
            self._send(_LISTEN)

    def on_view(self, view: GroupView) -> None:
        for group in set(self._sources.get(view.group_id, ())):
            group.view = view
            _notify(group)

    def wake_all(self) -> None:
        for sources in self._sources.copy().values():
            for source in sources:
                _notify(source)


class GuestWatcher(PollingWatcher):
    """Tells a guest's consumer which of its partitions have changed.

    It checks the stores whenever the consumer asks, and its `wait` sleeps until the host reports a change.
    """

    __slots__ = ("_watches",)

    def __init__(self, cluster: ClusterReader, watches: GuestWatches) -> None:
        super().__init__(cluster, cluster.runtime, watches.lock)
        self._watches = watches

    def watch(self, source: Watched, subject: Any) -> Watch:
        is_group = isinstance(source, RemoteGroup)
        watch = Watcher.watch(self, source, subject) if is_group else super().watch(source, subject)
        self._watches.add(source)
        return watch

    def unwatch(self, watch: Watch) -> None:
        if watch in watch.source.watches:
            super().unwatch(watch)
            self._watches.remove(watch.source)
        if not self.has_partitions:
            self._watches.forget(self)

    def wait(self, timeout_ms: int | None) -> bool:
        if self.ready:
            return True
        if self.has_partitions:
            self._watches.sleep(self)
        return self.waiter.wait(SLEEP_MS_MAX if timeout_ms is None else min(timeout_ms, SLEEP_MS_MAX))


def _notify(source: Watched) -> None:
    """Mark a partition or group as changed for all its watchers, and wake them.

    `Watched.notify` is not used, because it would make the watchers read the stores in the calling thread.
    """
    for watch in source.watches:
        watch.watcher.mark(watch)
        watch.watcher.wake()


def _key(source: Any) -> int | str:
    key: int | str = source.log_id if isinstance(source, ReaderPartition) else source.view.group_id
    return key


def _watch_frame(source: Any) -> frames.Frame:
    if isinstance(source, ReaderPartition):
        return frames.WatchPartition(source.log_id, source.topic, source.number)
    return frames.WatchGroup(source.view.group_id)
