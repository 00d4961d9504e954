"""Notice that the committed offsets of a sink or of `Cluster.process` have expired.

Offsets expire on Apache Kafka, and on an embedded cluster with `offsets_retention_minutes`. The group then looks
new, and would deliver its input again. So a copy of its offsets is kept in the compacted topic of
`flow_registry`. The copy may be a few minutes old. It is therefore only evidence, and never a place to resume.
"""

from contextlib import suppress
from typing import Final

import msgspec

from streamlog import pitfalls
from streamlog.client.cluster_core import backend_of, is_embedded
from streamlog.client.services.flow_registry import latest_values, write_values
from streamlog.config.cluster_config import OFFSETS_KEPT_MINUTES
from streamlog.errors import AuthorizationError, NoOffsetForPartitionError, StreamlogError
from streamlog.record import TopicPartition
from streamlog.runtime import WARNING, Logger
lazy from streamlog.client.services.cluster_clients import ClusterClients

SAVE_INTERVAL_MS: Final = 600_000

_Saved = list[tuple[str, str, int, int]]
"""The topic, topic ID, partition and offset of each commit."""


class OffsetHistory:
    """The copy of one group's offsets. It is not updated on a cluster whose offsets never expire."""

    def __init__(self, cluster: ClusterClients, group_id: str) -> None:
        self._cluster, self._backend, self._group_id = cluster, backend_of(cluster), group_id
        self._key = f"offsets:{group_id}".encode()
        retention_minutes = self._backend.config.offsets_retention_minutes
        self._is_enabled = not is_embedded(cluster) or retention_minutes < OFFSETS_KEPT_MINUTES
        self._has_new_commits = False
        self._next_save_ms: int | None = None

    def check(self, topics: list[str]) -> None:
        """Check that the group still has the offsets that it committed in these topics.

        Raises:
            NoOffsetForPartitionError: An offset is missing, and records that the group has processed remain.
        """
        saved = self._saved()
        committed = self._cluster.consumer_group(self._group_id).offsets() if saved else {}
        for topic, topic_id, number, offset in saved:
            tp = TopicPartition(topic, number)
            if tp in committed or topic not in topics or self._topic_id(topic) != topic_id:
                continue
            first = self._cluster.topic(topic)[number].log_start_offset
            problem = (
                f"group {self._group_id!r} had read {tp} up to offset {offset} or later, but its committed "
                "offset has expired or was deleted"
            )
            if first < offset:
                raise NoOffsetForPartitionError(
                    f"{problem}, so records would be processed again; choose where to resume with "
                    f"group.reset_offsets({{({topic!r}, {number}): {offset}}}) or `streamlog groups "
                    "reset-offsets`, or start again with group.reset_offsets('earliest') or group.delete()",
                    topic=topic,
                    partition=number,
                )
            if first > offset:
                message = f"{problem}, and the partition now starts at offset {first}"
                remedy = (
                    "Raise `offsets.retention.minutes`, and choose where to resume with `group.reset_offsets`"
                )
                subject = f"group {self._group_id!r} on {tp}"
                pitfalls.warn("records-missed", subject, message, count=0, remedy=remedy)

    def on_commit(self) -> None:
        """Save the offsets after the first commit, and then at intervals."""
        self._has_new_commits = self._is_enabled
        now_ms = self._backend.runtime.clock.monotonic_ms()
        if self._next_save_ms is None or now_ms >= self._next_save_ms:
            self._next_save_ms = now_ms + SAVE_INTERVAL_MS
            self.save()

    def save(self) -> None:
        """Save the offsets if there has been a commit since they were last saved. A failure is only logged."""
        if not self._has_new_commits:
            return
        self._has_new_commits = False
        try:
            committed = self._cluster.consumer_group(self._group_id).offsets()
            ids = {topic: self._topic_id(topic) for topic in {tp.topic for tp in committed}}
            saved = [(tp.topic, ids[tp.topic], tp.partition, offset) for tp, offset in committed.items()]
            write_values(self._cluster, {self._key: msgspec.json.encode(saved)})
        except StreamlogError as error:
            self._is_enabled = error.retriable
            message = "group %r may not notice if its offsets expire, because it could not save a copy: %s"
            Logger("streamlog.consumer").log(WARNING, message, self._group_id, error)

    def forget(self) -> bool:
        """Delete the copy, because the group was deleted on purpose. Return whether there was one."""
        if has_copy := bool(self._saved()):
            write_values(self._cluster, {self._key: None})
        return has_copy

    def _saved(self) -> _Saved:
        with suppress(AuthorizationError, msgspec.DecodeError):
            return msgspec.json.decode(latest_values(self._cluster).get(self._key) or b"[]", type=_Saved)
        return []

    def _topic_id(self, topic: str) -> str:
        return self._cluster.topic(topic).topic_id if topic in self._backend.topics else ""
