"""The partitions and groups that the host watches for one guest.

Changes accumulate as marks, so a guest that is stopped or busy costs no memory and no wake-ups. A change of
partitions is reported only when the guest has asked with `Listen`, which it does before a consumer sleeps.
All methods except the waiters' `set` run in the host's thread.
"""

from collections.abc import Callable
from typing import Any, cast

from streamlog.cluster.sharing import frames
from streamlog.errors import StreamlogError, UnknownTopicOrPartitionError
lazy from streamlog.broker.turns.watching import Watch, Watched, Watcher
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.core.group.group_state import GroupView
lazy from streamlog.runtime import Waiter


class _Alarm:
    """Takes the place of a watcher's waiter, so that a change wakes the host's thread. It does nothing unless `is_on`."""

    def __init__(self, wake: Callable[[], None], is_on: bool) -> None:
        self._wake = wake
        self.is_on = is_on

    def set(self) -> None:
        if self.is_on:
            self._wake()


class HostWatches:
    """The partitions and groups that the host watches on behalf of one guest, whose changes it reports to that guest."""

    def __init__(
        self, brokers: BrokerCluster, wake: Callable[[], None], send: Callable[[frames.Frame], None]
    ) -> None:
        self._brokers = brokers
        self._send = send
        self._listening = _Alarm(wake, False)
        self._partition_watcher, self._group_watcher = brokers.watcher(), brokers.watcher()
        self._partition_watcher.waiter = cast("Waiter", self._listening)
        self._group_watcher.waiter = cast("Waiter", _Alarm(wake, True))
        self._partitions: dict[int, frames.WatchPartition] = {}
        self._views: dict[str, GroupView | None] = {}
        """For each watched group ID, the state that was last sent to the guest, or None if none was sent yet."""
        self._watches: dict[int | str, Watch] = {}
        """The active watches, by log ID or group ID.

        A partition has no watch while it has no leader, and a group has none while it has no coordinator.
        """
        self._deleted: dict[int, None] = {}

    @property
    def is_incomplete(self) -> bool:
        """Whether a watched partition has no leader, or a watched group has no coordinator.

        If so, `refresh` must be called soon.
        """
        return len(self._watches) < len(self._partitions) + len(self._views)

    def handle(self, frame: frames.Frame) -> None:
        if type(frame) is frames.Listen:
            self._listening.is_on = True
        elif type(frame) is frames.WatchPartition:
            self._partitions[frame.log_id] = frame
            self._find_leader(frame)
        elif type(frame) is frames.UnwatchPartition:
            self._partitions.pop(frame.log_id, None)
            self._follow(self._partition_watcher, frame.log_id, None)
        elif type(frame) is frames.WatchGroup:
            self._views[frame.group_id] = None
            self.send_view(frame.group_id)
        elif type(frame) is frames.UnwatchGroup:
            self._views.pop(frame.group_id, None)
            self._follow(self._group_watcher, frame.group_id, None)
        else:
            raise frames.MalformedFrameError(f"unexpected {type(frame).__name__}")

    def refresh(self) -> None:
        """Move the watches to the current leaders and coordinators.

        This looks up the leader of each watched partition and the coordinator of each watched group.
        """
        for wanted in list(self._partitions.values()):
            self._find_leader(wanted)
        for group_id in self._views:
            self._find_coordinator(group_id)

    def send_changes(self) -> None:
        while self._group_watcher.ready and (watch := self._group_watcher.take()) is not None:
            self.send_view(watch.subject)
        if self._listening.is_on and (self._partition_watcher.ready or self._deleted):
            self._listening.is_on = False
            changed, self._deleted = self._deleted, {}
            for _ in range(len(self._partition_watcher.ready)):
                if (watch := self._partition_watcher.take()) is not None:
                    changed[watch.subject] = None
            self._send(frames.Changed(list(changed)))

    def send_view(self, group_id: str) -> None:
        """Send a group's current state to the guest, if the guest watches the group and does not have that state yet."""
        if group_id not in self._views:
            return
        watch = self._watches.get(group_id)
        hosted: Any = None if watch is None else watch.source
        if hosted is None or hosted.is_gone:
            hosted = self._find_coordinator(group_id)
        if hosted is not None and (view := hosted.view) is not self._views[group_id]:
            self._views[group_id] = view
            self._send(frames.GroupChanged(view))

    def close(self) -> None:
        for watch in self._watches.values():
            watch.watcher.unwatch(watch)
        self._watches.clear()
        self._partitions.clear()
        self._views.clear()

    def _find_leader(self, wanted: frames.WatchPartition) -> None:
        brokers, source = self._brokers, None
        try:
            is_deleted = (
                brokers.metadata.image.partition(wanted.topic, wanted.partition).log_id != wanted.log_id
            )
            source = None if is_deleted else brokers.partition(wanted.topic, wanted.partition)
        except StreamlogError as error:
            is_deleted = isinstance(error, UnknownTopicOrPartitionError)
        if is_deleted:
            del self._partitions[wanted.log_id]
            self._deleted[wanted.log_id] = None
        self._follow(self._partition_watcher, wanted.log_id, source)

    def _find_coordinator(self, group_id: str) -> Any:
        try:
            hosted = self._brokers.coordinator.get_or_create(group_id)
        except StreamlogError:
            hosted = None
        self._follow(self._group_watcher, group_id, hosted)
        return hosted

    def _follow(self, watcher: Watcher, key: int | str, source: Watched | None) -> None:
        """Make the watch for a log ID or group ID observe `source`, such as a new leader's replica.

        If `source` is None, end the watch.
        """
        watch = self._watches.get(key)
        if watch is not None:
            if watch.source is source:
                return
            watcher.unwatch(self._watches.pop(key))
        if source is not None:
            self._watches[key] = watcher.watch(source, key)
