"""Warn when a sink's target keeps the rows of a topic that was deleted and created again.

The positions in a target include the IDs of their topics. For a target without positions, such as a search index,
the topic of `flow_registry` has those IDs instead:

    written:CONNECTOR    {"TOPIC": "TOPIC_ID"}
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from streamlog import pitfalls
from streamlog.client.services.flow_registry import latest_values, write_values
from streamlog.connectors.running.sink_positions import current_positions
from streamlog.errors import StreamlogError
from streamlog.errors.wording import plural

if TYPE_CHECKING:
    from streamlog.connectors.running.connector import Connector
    from streamlog.connectors.running.sink import Batches, Sink

IDLE_MS: Final = 10_000
"""The time without records after which a new topic is taken to be filled, in a run that has no end."""


def written_ids_key(connector: str) -> bytes:
    """Return the key under which the IDs of a sink's topics are stored."""
    return f"written:{connector}".encode()


class RecreatedTopics:
    """The check of one connector.

    Attributes:
        replaced: The topics whose new records may replace all earlier rows, which is known once they are written.
    """

    def __init__(self, connector: Connector, sink: Sink, has_started: Callable[[str], bool]) -> None:
        """Create the check. `has_started` returns whether the sink has a position in a topic."""
        self._connector, self._sink, self._has_started = connector, sink, has_started
        self.replaced: set[str] = set()
        self._written_ids: dict[str, str] = {}

    def check_ids(self, topics: Iterable[str], has_written: bool) -> None:
        """Compare topics with those that a sink without positions wrote before. Call this before a commit.

        Deleting a topic deletes its offsets. If the new topic has any, the user has reset the sink.
        """
        if not self._sink.reports_recreated_topics:
            return
        cluster, name = self._connector.cluster, self._connector.name
        with suppress(StreamlogError):  # such as missing rights, which must not stop the copy
            ids = {topic: cluster.topic(topic).topic_id for topic in set(topics)}
            if ids.items() <= self._written_ids.items():
                return
            started = set(filter(self._has_started, ids))
            self._written_ids |= {topic: ids[topic] for topic in ids if has_written or topic in started}
            key = written_ids_key(name)
            stored = msgspec.json.decode(latest_values(cluster).get(key) or b"{}", type=dict[str, str])
            for topic in sorted(ids.keys() - started):
                if stored.get(topic, ids[topic]) != ids[topic]:
                    remedy = (
                        f"For an exact copy, delete them there, run `streamlog connect reset {name}` and run the sink "
                        "again. If the server should keep them, add --append (append=True)"
                    )
                    self._warn(topic, "the server may still have the records of the deleted one", remedy)
            if stored | self._written_ids != stored:
                write_values(cluster, {key: msgspec.json.encode(stored | self._written_ids)})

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

    def _warn(self, topic: str, effect: str, remedy: str | None = None) -> None:
        subject = f"connector {self._connector.name!r} on topic {topic!r}"
        message = f"the topic was recreated, and {effect}"
        pitfalls.warn("sink-topic-recreated", subject, message, count=0, remedy=remedy)
