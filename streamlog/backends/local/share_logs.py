"""The partitions that an in-process share consumer reads: their bounds, their records and their changes."""

from bisect import bisect_left
from functools import cached_property
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from streamlog.broker.partitions.reading import settled_view_of
from streamlog.client.consuming.assigned_partition import FIRST_FETCH_BYTES, AssignedPartition
from streamlog.client.retrying import UNAVAILABLE_ERRORS
from streamlog.cluster.share_groups import log_range, state_partition
from streamlog.errors import ClosedError, OffsetNotAvailableError, StreamlogTimeoutError
from streamlog.record import Record, TopicPartition
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.broker.turns.watching import Watch
lazy from streamlog.client.backend import LogBackend
lazy from streamlog.cluster.share_groups import Brokers
lazy from streamlog.core.share.share_events import LogRange

UNAVAILABLE: Final = (*UNAVAILABLE_ERRORS, ClosedError, StreamlogTimeoutError)
"""The errors of a partition whose leader is changing."""
_offset_of: Final = attrgetter("offset")


class ShareLog:
    """A leader's log, with the block that was decoded last, since a batch is often delivered in many parts."""

    def __init__(self, cluster: LogBackend, partition: Partition, isolation_level: str) -> None:
        self.partition = partition
        self.range: LogRange | None = None
        self.high_watermark = 0
        self._cluster = cluster
        self._isolation_level = isolation_level
        self._records: list[Record] = []
        self._start = self._end = 0

    @cached_property
    def _cursor(self) -> AssignedPartition:
        return AssignedPartition(TopicPartition(self.partition.topic, self.partition.number), self.partition)

    def update(self) -> None:
        before, self.range = self.range, None
        view = settled_view_of(self.partition)
        self.range = log_range(self.partition, view, self._isolation_level)
        self.high_watermark = view.high_watermark
        if before is not None and before.epochs == self.range.epochs:
            self.range = replace(self.range, gap=before.gap)
        else:
            self._start = self._end = 0

    def read(self, first: int, end: int) -> tuple[list[Record], int]:
        """Return the records from `first` up to an offset that is at most `end`, and that offset."""
        if not self._start <= first < self._end:
            cursor, reader = self._cursor, self._cluster.leader_of(self.partition).reader
            cursor.seek(first)
            cursor.fetch(reader, FIRST_FETCH_BYTES, self._isolation_level, True)
            self._records, self._start, self._end = cursor.buffer, first, cursor.fetch_offset
            if self._end <= first:
                raise OffsetNotAvailableError(f"offset {first} of {self.partition.name} is not readable yet")
        records = self._records
        end = min(end, self._end)
        index = bisect_left(records, end, key=_offset_of)
        following = records[index].offset if index < len(records) else self._end
        if following > end and self.range is not None:
            self.range = replace(self.range, gap=(end, following))
        return records[bisect_left(records, first, key=_offset_of) : index], end


class ShareLogs:
    """The logs of a member's topics. Its watcher also notices changes of the group."""

    def __init__(self, cluster: Brokers, group_id: str, topics: tuple[str, ...]) -> None:
        self.watcher = cluster.watcher()
        self.logs: dict[TopicPartition, ShareLog] = {}
        self.is_complete = False
        """Whether every partition had a leader at the last `ranges`."""
        self._cluster = cluster
        self._topics = topics
        self._state_partition = state_partition(cluster, group_id)
        self._watches: list[Watch] = []
        self._versions: object = None

    def ranges(self, isolation_level: str, *, may_be_old: bool = False) -> list[LogRange]:
        """Return the bounds of the available logs. Any later change ends the watcher's next wait.

        With `may_be_old`, read them only if the partitions or their leaders have changed.
        """
        cluster = self._cluster
        watcher = self.watcher
        versions = cluster.metadata_version, cluster.leaders_version, isolation_level
        is_complete = self.is_complete and versions == self._versions
        if is_complete and may_be_old:
            return self.known_ranges()
        self.is_complete = False
        if not is_complete:
            is_complete = self._open(isolation_level)
            self._versions = versions
        for _ in range(len(watcher.ready)):
            watch = watcher.take()
            log = None if watch is None else self.logs.get(watch.subject)
            try:
                if log is not None:
                    log.update()
            except UNAVAILABLE:
                is_complete = False
        self.is_complete = is_complete
        return self.known_ranges()

    def known_ranges(self) -> list[LogRange]:
        """Return the bounds as of the last `ranges`."""
        return [log.range for log in self.logs.values() if log.range is not None]

    def partitions(self) -> list[TopicPartition]:
        """Return the partitions of the topics that exist."""
        images = filter(None, map(self._cluster.topics.get, self._topics))
        return [
            TopicPartition(image.name, number) for image in images for number in range(len(image.partitions))
        ]

    def _open(self, isolation_level: str) -> bool:
        self.close()
        wanted = self.partitions()
        for tp in [*wanted, self._state_partition]:
            try:
                partition = self._cluster.partition(*tp)
            except UNAVAILABLE:
                continue
            self._watches.append(self.watcher.watch(partition, tp))
            if tp is not self._state_partition:
                self.logs[tp] = ShareLog(self._cluster, partition, isolation_level)
        return len(self._watches) > len(wanted)

    def close(self) -> None:
        self.logs = {}
        while self._watches:
            self.watcher.unwatch(self._watches.pop())
