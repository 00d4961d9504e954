"""Warn when a sink's target keeps the rows of a topic that was deleted and created again."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.connectors.running.sink_positions import current_positions
from streamlog.errors.wording import plural

if TYPE_CHECKING:
    from streamlog.connectors.running.connector import Connector
    from streamlog.connectors.running.sink import Batches, Sink

IDLE_MS: Final = 10_000
"""The time without records after which a new topic is taken to be filled, in a run that has no end."""


class RecreatedTopics:
    """The check of one connector.

    Attributes:
        replaced: The topics whose new records may replace all earlier rows, which is known once they are written.
    """

    def __init__(self, connector: Connector, sink: Sink) -> None:
        self._connector, self._sink = connector, sink
        self.replaced: set[str] = set()

    def check_start(self, topics: Collection[str], stored: Mapping[str, int]) -> None:
        """Find the topics in which the target has positions, but only under an earlier topic ID."""
        places: dict[str, list[str]] = {}
        positions = current_positions(stored)
        for place in positions:
            places.setdefault(place.rpartition(" ")[0].rpartition("-")[0], []).append(place)
        for topic in topics:
            own, topic_id = (
                places.get(f"{self._connector.name} {topic}", []),
                self._connector.cluster.topic(topic).topic_id,
            )
            written = [place for place in own if positions[place].offset]
            if not written or any(place.endswith(f" {topic_id}") for place in own):
                continue
            if self._sink.has_appended_rows(written):
                self._warn(topic, "the target keeps the earlier rows, and gets the new ones in addition")
            elif hasattr(self._sink, "count_other_rows"):
                self.replaced.add(topic)

    def check_end(self, batches: Batches) -> None:
        """Warn of the rows that none of the topics' records has replaced."""
        topics, self.replaced = ", ".join(sorted(self.replaced)), set()
        for table, count in self._sink.count_other_rows(batches).items():
            self._warn(topics, f"table {table!r} keeps {plural(count, 'row')} that the new topic lacks")

    def _warn(self, topic: str, effect: str) -> None:
        subject = f"connector {self._connector.name!r} on topic {topic!r}"
        pitfalls.warn("sink-topic-recreated", subject, f"the topic was recreated, and {effect}", count=0)
