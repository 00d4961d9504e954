"""The progress of a share group on Kafka, and the test for `stop_at_end`.

Kafka reports the stored start offset, which is the one from before the last acknowledgement, and the lag
(KIP-1226). The lag can include transaction markers and aborted or deleted records indefinitely.
"""

from contextlib import suppress
from itertools import islice
from typing import Any, Final
lazy from collections.abc import Iterable

import msgspec

from streamlog.backends.kafka.direct_requests import DirectRequests
from streamlog.backends.kafka.share_copies import retries_of
from streamlog.client.queues.backend import QueueProgress
from streamlog.client.scheduling.index import find_topic
from streamlog.core.share.share_state import Span
from streamlog.errors import (
    GroupIdNotFoundError,
    OffsetOutOfRangeError,
    StreamlogError,
    TopicAuthorizationError,
)
from streamlog.record import TopicPartition
lazy from streamlog.backends.kafka.connection import Connection
lazy from streamlog.backends.kafka.share_pool import SharePool
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.core.replica.replica import ReplicaState

FINISHED_STATES: Final = (2, 4)
"""The delivery states of acknowledged and archived records."""
QUIET_MS: Final = 2_000
"""The time within which an assigned client receives an available job."""


class Backlog(msgspec.Struct, frozen=True):
    """The offsets of a partition, of which at most `lag` are unfinished."""

    start: int
    end: int
    lag: int
    finished: int | None
    """The number of finished ones, or None if Kafka has not stored any progress yet."""


class ShareProgress:
    """Reads the offsets and the members of one group."""

    def __init__(self, cluster: Cluster, connection: Connection, group_id: str) -> None:
        self._cluster, self._connection, self._group_id = cluster, connection, group_id
        self._ask = DirectRequests(connection).ask_coordinator
        self._state: object = None
        self._state_ms = 0
        self._has_checked_topics = False

    def stored(self) -> dict[TopicPartition, tuple[int, int]]:
        """Return the start offset and the lag of each partition that the group knows. Either may be -1."""
        wanted = [{"group_id": self._group_id, "topics": None}]
        return {
            TopicPartition(topic["topic_name"], part["partition_index"]): (part["start_offset"], part["lag"])
            for topic in self._ask(self._group_id, "DescribeShareGroupOffsets", 1, groups=wanted)["topics"]
            for part in topic["partitions"]
        }

    def members(self) -> list[Any]:
        try:
            return list(
                self._ask(self._group_id, "ShareGroupDescribe", 1, group_ids=[self._group_id])["members"]
            )
        except GroupIdNotFoundError:
            return []

    def _views(self, topics: Iterable[str]) -> dict[TopicPartition, ReplicaState]:
        with self._connection.together():
            images = filter(None, (find_topic(self._cluster, topic) for topic in topics))
            tps = [
                TopicPartition(image.name, number)
                for image in images
                for number in range(len(image.partitions))
            ]
            return {tp: self._connection.view(tp) for tp in tps}

    def backlogs(self, topics: Iterable[str]) -> dict[TopicPartition, Backlog]:
        found = {}
        views, stored = (
            self._views(topics),
            self.stored(),
        )  # in this order, no lag means that `end` is reached
        for tp, view in views.items():
            (first, lag), end = stored.get(tp, (-1, -1)), view.high_watermark
            start = end if lag == 0 else min(end, max(first, view.log_start_offset))
            if lag < 0:
                found[tp] = Backlog(start, end, end - start, None)
            else:
                found[tp] = Backlog(start, end, min(lag, end - start), max(0, end - first - lag))
        return found

    def progress(self, tp: TopicPartition, backlog: Backlog) -> QueueProgress:
        """Return the finished offsets of a partition. If the brokers deny the request, only count them."""
        if not (backlog.lag and backlog.finished):
            return QueueProgress(backlog.start)
        wanted = [
            {"group_id": self._group_id, "topics": [{"topic_name": tp.topic, "partitions": [tp.partition]}]}
        ]
        [topic] = self._ask(self._group_id, "DescribeShareGroupOffsets", 1, groups=wanted)["topics"]
        try:
            state = DirectRequests(self._connection).read_share_state(
                self._group_id, bytes(topic["topic_id"]), tp.partition, topic["partitions"][0]["leader_epoch"]
            )
        except StreamlogError:
            return QueueProgress(backlog.start, unlocated=backlog.finished)
        end, unfinished = max(backlog.start, state["start_offset"]), []
        for batch in sorted(state["state_batches"], key=lambda batch: batch["first_offset"]):
            if batch["delivery_state"] in FINISHED_STATES:
                if end < batch["first_offset"]:
                    unfinished.append(Span(0, end, batch["first_offset"], 0))
                end = max(end, batch["last_offset"] + 1)
        return QueueProgress(end, tuple(unfinished))

    def oldest_age(self, backlogs: dict[TopicPartition, Backlog]) -> float | None:
        """Return the age that the oldest job has if jobs finish in order. The one at `start` may be finished."""
        connection, found = self._connection, []
        for tp, backlog in backlogs.items():
            if backlog.lag:
                with suppress(OffsetOutOfRangeError, TopicAuthorizationError):
                    _, batches = connection.reader.read(
                        connection.any_replica(*tp), backlog.end - backlog.lag, 1
                    )
                    found += batches
        timestamps = [batch.found[0].timestamp for batch in found if batch.found]
        return max(0, connection.runtime.clock.wall_ms() - min(timestamps)) / 1000 if timestamps else None

    def is_empty(self, pool: SharePool) -> bool:
        """Return whether the topics of an idle pool have no unfinished job, and no retry is scheduled."""
        backlogs, retries = self.backlogs(pool.topics), retries_of(self._cluster, self._group_id)
        if retries.status().count:
            if not self._has_checked_topics and {tp.topic for tp in self.stored()} - set(pool.topics):
                pool.log.warn(
                    "other topics", "stop_at_end also waits for retries in the group's other topics"
                )
            self._has_checked_topics = True
            return False
        lagging = {tp: backlog for tp, backlog in backlogs.items() if backlog.lag}
        if lagging and not self._has_only_gaps(pool, lagging):
            return False
        # A job may have been replaced by a copy meanwhile.
        ends = {tp: view.high_watermark for tp, view in self._views(pool.topics).items()}
        return ends == {tp: backlog.end for tp, backlog in backlogs.items()}

    def _has_only_gaps(self, pool: SharePool, lagging: dict[TopicPartition, Backlog]) -> bool:
        """Return whether offsets without jobs explain the lag, and a job would have been delivered by now."""
        members, now_ms = self.members(), pool.runtime.clock.monotonic_ms()
        assigned = {
            (topic["topic_name"], number)
            for member in members
            for topic in member["assignment"]["topic_partitions"]
            for number in topic["partitions"]
        }
        is_alone = len(members) <= 1 and all(member["client_id"] == pool.client_id for member in members)
        state = (lagging, is_alone, pool.acquired)
        if state != self._state or not assigned.issuperset(lagging):
            self._state, self._state_ms = state, now_ms
        if now_ms - self._state_ms < QUIET_MS + (0 if is_alone else pool.config.record_lock_duration_ms):
            return False
        self._state_ms = now_ms
        for tp, backlog in lagging.items():
            if self._connection.view(tp).last_stable_offset < backlog.end:
                return False  # an open transaction may hide a copy
            if backlog.finished is None and pool.config.auto_offset_reset != "earliest":
                continue  # the records may precede the group's start
            with self._cluster.consumer(
                isolation_level=pool.config.isolation_level, stop_at_end=True
            ) as reader:
                reader.assign([tp])
                reader.seek(tp, backlog.start)
                if next(islice(reader, backlog.finished or 0, None), None) is not None:
                    return False
        return True
