"""The `ShareGroups` of a cluster directory, for its owner, its guests and its readers."""

import os
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import cache
from typing import Final, cast

from msgspec.structs import replace

from streamlog.backends.local.kinds import is_broker_cluster
from streamlog.backends.local.share_backlog import Backlog
from streamlog.backends.local.share_membership import LocalShareMembership
from streamlog.broker.partitions.reading import settled_view_of
from streamlog.client.queues.backend import EnqueuedJob, Place, QueueProgress
from streamlog.client.queues.job import QueueStatus
from streamlog.client.retrying import retried
from streamlog.cluster.share_groups import call, group_names, log_range, start_event
from streamlog.config.share_config import ShareGroupConfig
from streamlog.core.cluster.cluster_image import SHARE_STATE_TOPIC
from streamlog.core.share import share_events as events
from streamlog.core.share.share_state import ShareMember, ShareSettings
from streamlog.record import TopicPartition
from streamlog.storage.guests import read_guest
from streamlog.storage.ownership import read_owner
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.readonly.reader import ClusterReader
lazy from streamlog.cluster.share_groups import Brokers
lazy from streamlog.cluster.sharing.guest import Guest
lazy from streamlog.config.share_config import ShareConsumerConfig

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
            return [name for name, view in backend.share_states.views().items() if view.exists]
        names: list[str] = cast("Guest", backend).call("share_groups", returns=list[str])
        return names

    def describe(self, group_id: str, *, with_spans: bool = False) -> events.ShareGroupView:
        backend = self._backend
        if SHARE_STATE_TOPIC not in backend.topics:
            return _UNUSED
        if backend.kind == "reader":
            return cast("ClusterReader", backend).share_states.view(group_id) or _UNUSED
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
    def _backlogs(
        self, group_id: str, topics: tuple[str, ...] | None
    ) -> tuple[events.ShareGroupView, dict[TopicPartition, Backlog]]:
        view = self.describe(group_id, with_spans=True)
        level = ShareGroupConfig().with_stored(view.settings.options).isolation_level
        partitions = self._progress(view, topics).items()
        return view, {tp: Backlog(self._backend, group_id, tp, own, level) for tp, own in partitions}

    @retried
    def status(self, group_id: str, topics: tuple[str, ...] | None) -> QueueStatus:
        view, backlogs = self._backlogs(group_id, topics)
        figures = [backlog.figures() for backlog in backlogs.values()]
        return QueueStatus(
            waiting=sum(own.waiting for own in figures),
            running=sum(own.running for own in figures),
            delayed=sum(own.delayed for own in figures),
            dead=sum(progress.dead for progress in self._progress(view, topics).values()),
            oldest_age=self._oldest([own.created_ms for own in figures]),
            members=len(view.members),
            oldest_wait=self._oldest([own.due_ms for own in figures]),
        )

    def _oldest(self, times_ms: list[int | None]) -> float | None:
        """Return the seconds since the earliest of the times that are not None."""
        now_ms = self._backend.runtime.clock.wall_ms()
        ages = [max(0, now_ms - time_ms) / 1000 for time_ms in times_ms if time_ms is not None]
        return max(ages, default=None)

    def jobs(self, group_id: str, topics: tuple[str, ...] | None, state: str) -> Iterator[EnqueuedJob]:
        view, backlogs = self._backlogs(group_id, topics)
        if state == "running":
            yield from self._running_jobs(view, backlogs)
            return
        for backlog in backlogs.values():
            for span in backlog.spans[state]:
                yield from (EnqueuedJob(record, span) for record in backlog.records(span.first, span.end))

    def _running_jobs(
        self, view: events.ShareGroupView, backlogs: dict[TopicPartition, Backlog]
    ) -> Iterator[EnqueuedJob]:
        held = [(span, tp) for tp, backlog in backlogs.items() for span in backlog.spans["running"]]
        pid_of = cache(self._pid_of)
        for span, tp in sorted(held, key=lambda pair: pair[0].acquired_ms):
            member = view.members.get(span.member_id, ShareMember(()))
            pid = pid_of(member.incarnation) if member.incarnation else None
            client = f"{member.client_id} at {member.client_host}" if member.client_host else None
            for record in backlogs[tp].running_records(span):
                yield EnqueuedJob(record, span, pid, client)

    def _pid_of(self, incarnation: str) -> int | None:
        """Return the process of an in-process member, which is this one, a guest or the directory's owner."""
        backend = self._backend
        if not backend.directory.read_only and incarnation == self._brokers.incarnation:
            return os.getpid()
        owner = read_owner(backend.directory.location)
        if owner.incarnation == incarnation:
            return owner.pid
        return read_guest(backend.directory.location, incarnation).pid

    def subscriptions(self, group_id: str) -> set[str]:
        return {topic for member in self.describe(group_id).members.values() for topic in member.topics}

    def states(self, group_id: str, places: Collection[Place]) -> dict[Place, str]:
        _, backlogs = self._backlogs(group_id, None)
        found = {}
        for place in sorted(places):
            backlog = backlogs.get(TopicPartition(*place[:2]))
            if backlog is not None and (state := backlog.state_of(place[2])):
                found[place] = state
        return found

    def discard(self, group_id: str, places: Collection[Place]) -> int:
        offsets: dict[TopicPartition, list[int]] = {}
        for topic, partition, offset in places:
            offsets.setdefault(TopicPartition(topic, partition), []).append(offset)
        ranges = self._ranges(group_id, offsets)
        event = events.DiscardJobs([(log, offsets[log.partition]) for log in ranges])
        discarded: int = call(self._brokers, group_id, event)
        return discarded

    @retried
    def _ranges(self, group_id: str, partitions: Iterable[TopicPartition]) -> list[events.LogRange]:
        level = self.config(group_id).isolation_level
        logs = [self._backend.partition(*tp) for tp in partitions]
        return [log_range(partition, settled_view_of(partition), level) for partition in logs]

    def purge(self, group_id: str) -> int:
        _, backlogs = self._backlogs(group_id, None)
        ranges = self._ranges(group_id, backlogs)
        count = 0
        for backlog, log in zip(backlogs.values(), ranges, strict=True):
            figures = backlog.figures()
            waiting = backlog.spans["waiting"]
            # A job that only waits for its dead letter has already failed, and stays.
            dead = sum(len(span) for span in waiting if span.cause)
            # The jobs from the start of an open transaction on are past the end of the range, and stay too.
            hidden = sum(backlog.count_unread(max(span.first, log.end), span.end) for span in waiting)
            count += figures.waiting + figures.delayed - dead - hidden
        call(self._brokers, group_id, events.SkipJobs(ranges))
        return count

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
