"""Warn about the resent dead letters that `consume` prints in addition to their originals."""

from __future__ import annotations

from collections import Counter
from operator import attrgetter
from typing import TYPE_CHECKING

from streamlog import pitfalls
from streamlog.client.groups.resent_copies import TOPIC
from streamlog.client.reading.duplicates import duplicates_among
from streamlog.errors.wording import plural
from streamlog.record import Headers, Record, TopicPartition

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster


class PrintedDuplicates:
    """The duplicates that one run has printed and not yet reported."""

    def __init__(self, cluster: Cluster, group_id: str | None, follows: bool) -> None:
        """Start counting. A run that `follows` its topics has no end to wait for, so it warns immediately."""
        self._cluster, self._follows = cluster, follows
        self._intended = () if group_id is None else (None, group_id.encode())
        """The groups whose copies are meant for this run. None is for all groups."""
        self._counts: Counter[str] = Counter()

    def count(self, records: list[Record]) -> None:
        """Add the duplicates among records that were printed."""
        resent: dict[TopicPartition, list[tuple[int, Headers]]] = {}
        for record in filter(attrgetter("headers"), records):
            if record.headers[-1][0] == TOPIC:
                tp = TopicPartition(record.topic, record.partition)
                resent.setdefault(tp, []).append((record.offset, record.headers))
        for tp, copies in resent.items():
            groups = duplicates_among(tp, copies, self._cluster.consumer).values()
            self._counts.update(tp.topic for group in groups if group not in self._intended)
        if self._follows:
            self.warn()

    def warn(self) -> None:
        """Report the duplicates that were counted since the last call."""
        for topic, count in self._counts.items():
            message = (
                f"the output has {plural(count, 'duplicate')} that resending dead letters added to the topic"
            )
            pitfalls.warn("resent-duplicates", f"topic {topic!r}", message, count=count)
        self._counts.clear()
