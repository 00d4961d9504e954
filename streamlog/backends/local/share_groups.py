"""The `ShareGroups` of a cluster directory, for its owner, its guests and its readers."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Final, cast

from msgspec.structs import replace

from streamlog.backends.local.kinds import is_broker_cluster
from streamlog.backends.local.share_logs import read_block
from streamlog.backends.local.share_membership import LocalShareMembership
from streamlog.broker.partitions.reading import settled_view_of
from streamlog.client.queues.backend import QueueProgress
from streamlog.client.queues.job import QueueStatus
from streamlog.client.retrying import retried
from streamlog.cluster.readonly.share_groups import stored_share_groups
from streamlog.cluster.share_groups import call, group_names, log_range, start_event
from streamlog.config.share_config import ShareGroupConfig
from streamlog.core.cluster.cluster_image import SHARE_STATE_TOPIC
from streamlog.core.share import share_events as events
from streamlog.core.share.share_state import ShareSettings
from streamlog.errors import OffsetOutOfRangeError
from streamlog.record import TopicPartition

if TYPE_CHECKING:
    from streamlog.cluster.cluster import BrokerCluster
    from streamlog.cluster.readonly.reader import ClusterReader
    from streamlog.cluster.share_groups import Brokers
    from streamlog.cluster.sharing.guest import Guest
    from streamlog.config.share_config import ShareConsumerConfig

COUNTED_BYTES: Final = 1024 * 1024
"""The part of a partition's backlog in which records are counted, rather than offsets."""
_UNUSED: Final = events.ShareGroupView(ShareSettings(), 0, {}, {})


class LocalShareGroups:
    """Implements `ShareGroups`."""

    members_take_turns = True

    def __init__(self, backend: BrokerCluster | ClusterReader) -> None:
        self._backend = backend

    @property
    def _brokers(self) -> Brokers:
        self._backend.check_may_write("using a share group")
        return cast("Brokers", self._backend)

    @retried
    def names(self) -> list[str]:
        backend = self._backend
        if SHARE_STATE_TOPIC not in backend.topics:
            return []
        if is_broker_cluster(backend):
            return group_names(backend)
        if backend.kind == "reader":
            return [name for name, view in stored_share_groups(backend).items() if view.exists]
        names: list[str] = cast("Guest", backend).call("share_groups", returns=list[str])
        return names

    def describe(self, group_id: str, *, with_spans: bool = False) -> events.ShareGroupView:
        backend = self._backend
        if SHARE_STATE_TOPIC not in backend.topics:
            return _UNUSED
        if backend.kind == "reader":
            return stored_share_groups(cast("ClusterReader", backend)).get(group_id, _UNUSED)
        view: events.ShareGroupView = call(self._brokers, group_id, events.DescribeShareGroup(with_spans))
        return view

    @retried
    def declare(
        self,
        group_id: str,
        topics: tuple[str, ...],
        changes: Mapping[str, str | None],
        defaults: Mapping[str, str],
    ) -> None:
        settings = call(self._brokers, group_id, events.ConfigureShareGroup(dict(changes), dict(defaults)))
        if (start := start_event(self._brokers, settings, topics)) is not None:
            call(self._brokers, group_id, start)

    def allow_attempts(self, group_id: str, count: int) -> None:
        self.declare(group_id, (), {ShareGroupConfig.DOTTED["delivery_count_limit"]: str(count)}, {})

    def config(self, group_id: str) -> ShareGroupConfig:
        return ShareGroupConfig().with_stored(self.describe(group_id).settings.options)

    def topics(self, group_id: str) -> list[str]:
        return list(self.describe(group_id).settings.topics)

    def offsets(self, group_id: str) -> dict[TopicPartition, int]:
        return {
            tp: progress.start_offset
            for tp, progress in self._progress(self.describe(group_id), None).items()
        }

    def options(self, group_id: str) -> dict[str, str]:
        return dict(self.describe(group_id).settings.options)

    def progress(self, group_id: str) -> dict[TopicPartition, QueueProgress]:
        views = self._progress(self.describe(group_id, with_spans=True), None)
        return {tp: QueueProgress(view.next_offset, view.spans) for tp, view in views.items()}

    def replace_progress(self, group_id: str, progress: Mapping[TopicPartition, QueueProgress]) -> None:
        partitions = []
        for tp, own in progress.items():
            partition = self._backend.partition(*tp)
            log = log_range(partition, settled_view_of(partition), "read_uncommitted")
            partitions.append((replace(log, end=own.end), own.unfinished))
        call(self._brokers, group_id, events.ReplaceProgress(partitions))

    def _progress(
        self, view: events.ShareGroupView, topics: tuple[str, ...] | None
    ) -> dict[TopicPartition, events.SharePartitionView]:
        """Return the progress in every partition, including those that no member has seen yet."""
        found = {}
        for image in filter(None, map(self._backend.topics.get, topics or view.settings.topics)):
            unread = events.SharePartitionView(image.topic_id, 0, 0, 0, 0, 0, 0)
            for number in range(len(image.partitions)):
                known = view.partitions.get(tp := TopicPartition(image.name, number), unread)
                found[tp] = known if known.topic_id == image.topic_id else unread
        return found

    @retried
    def status(self, group_id: str, topics: tuple[str, ...] | None) -> QueueStatus:
        view = self.describe(group_id)
        level = ShareGroupConfig().with_stored(view.settings.options).isolation_level
        partitions = self._progress(view, topics)
        backlogs = [self._backlog(tp, progress, level) for tp, progress in partitions.items()]
        return QueueStatus(
            waiting=sum(count for count, _, _ in backlogs),
            running=sum(progress.running for progress in partitions.values()),
            delayed=sum(progress.delayed for progress in partitions.values()),
            dead=sum(progress.dead for progress in partitions.values()),
            oldest_age=self._oldest([created_ms for _, created_ms, _ in backlogs]),
            members=len(view.members),
            oldest_wait=self._oldest([due_ms for _, _, due_ms in backlogs]),
        )

    def _oldest(self, times_ms: list[int]) -> float | None:
        """Return the seconds since the earliest of the times that are not -1."""
        now_ms = self._backend.runtime.clock.wall_ms()
        return max([max(0, now_ms - time_ms) / 1000 for time_ms in times_ms if time_ms >= 0], default=None)

    def _backlog(
        self, tp: TopicPartition, progress: events.SharePartitionView, level: str
    ) -> tuple[int, int, int]:
        """Count the waiting jobs. Also return the first unfinished job's timestamp and the earliest due time, or -1."""
        partition = self._backend.partition(*tp)
        view = settled_view_of(partition)
        start, offset = (
            max(view.log_start_offset, own) for own in (progress.start_offset, progress.next_offset)
        )
        count = min(progress.released, offset - start)
        timestamp = -1
        due_ms = [progress.due_since_ms] if count and progress.due_since_ms else []
        with suppress(OffsetOutOfRangeError):  # records were deleted just now
            if count and progress.returned_offset is not None:
                returned = read_block(
                    self._backend, partition, max(start, progress.returned_offset), level, 1
                )[0]
                due_ms += [record.timestamp for record in returned[:1]]
            unfinished = read_block(self._backend, partition, start, level, 1)[0] if start < offset else []
            records, offset = read_block(self._backend, partition, offset, level, COUNTED_BYTES)
            count += len(records)
            due_ms += [record.timestamp for record in records[:1]]
            timestamp = (unfinished or records)[0].timestamp if unfinished or records else -1
        return count + max(0, view.high_watermark - offset), timestamp, min(due_ms, default=-1)

    def purge(self, group_id: str) -> int:
        level = self.config(group_id).isolation_level
        ranges = []
        for tp in self.offsets(group_id):
            partition = self._backend.partition(*tp)
            ranges.append(log_range(partition, settled_view_of(partition), level))
        status = self.status(group_id, None)
        call(self._brokers, group_id, events.SkipJobs(ranges))
        return status.waiting + status.delayed

    def delete(self, group_id: str) -> None:
        call(self._brokers, group_id, events.DeleteShareGroup())

    def join(
        self, group_id: str, topics: tuple[str, ...], config: ShareConsumerConfig, *, is_worker: bool
    ) -> LocalShareMembership:
        member = LocalShareMembership(
            self._brokers, group_id, topics, config, self.config(group_id), is_worker
        )
        member.join()
        return member
