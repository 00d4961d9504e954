"""Stop a sink whose target has the rows of a topic that was deleted and created again, or of a restored table.

The positions in a target include the IDs of their topics. For a target without positions, such as a search index,
the topic of `flow_registry` has those IDs instead:

    written:CONNECTOR    {"TOPIC": "TOPIC_ID"}
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final

import msgspec

from streamlog.client.services.flow_registry import latest_values, write_values
from streamlog.connectors.running.replaced_rows import has_row_keys
from streamlog.errors import AuthorizationError, ConnectorError
lazy from streamlog.connectors.running.connector import Connector
lazy from streamlog.connectors.running.sink import Sink
lazy from streamlog.connectors.running.sink_positions import SinkPositions

_DROP: Final = "drop the table or delete the output"


def written_ids_key(connector: str) -> bytes:
    """Return the key under which the IDs of a sink's topics are stored."""
    return f"written:{connector}".encode()


class RecreatedTopics:
    """The check of one connector. It raises `ConnectorError`."""

    def __init__(
        self, connector: Connector, sink: Sink, positions: SinkPositions, has_started: Callable[[str], bool]
    ) -> None:
        """Create the check. `has_started` returns whether the sink has a position in a topic."""
        self._connector, self._sink, self._has_started = connector, sink, has_started
        self._positions = positions
        self._checked_ids: dict[str, str] = {}

    def check(self, topics: Iterable[str], will_write: bool) -> None:
        """Compare topics with those that the sink wrote before. Call this at the start, and before each write."""
        cluster = self._connector.cluster
        ids = (
            {topic: cluster.topic(topic).topic_id for topic in set(topics)}
            if self._sink.checks_topic_ids
            else {}
        )
        if ids.items() <= self._checked_ids.items():
            return
        if self._sink.keeps_positions:
            self._check_positions(ids)
            self._checked_ids |= ids
        else:
            with suppress(AuthorizationError):  # missing rights must not stop the copy
                self._check_registry(ids, will_write)

    def _check_registry(self, ids: Mapping[str, str], will_write: bool) -> None:
        """Deleting a topic deletes its offsets. If the new topic has any, the user has reset the sink."""
        cluster, name = self._connector.cluster, self._connector.name
        started = set(filter(self._has_started, ids))
        key = written_ids_key(name)
        stored = msgspec.json.decode(latest_values(cluster).get(key) or b"{}", type=dict[str, str])
        for topic in sorted(ids.keys() - started):
            if stored.get(topic, ids[topic]) != ids[topic] and not self._sink.appends:
                raise _error(topic, f"delete them on the server and run `streamlog connect reset {name}`")
        self._checked_ids |= {topic: ids[topic] for topic in ids if will_write or topic in started}
        if stored | self._checked_ids != stored:
            write_values(cluster, {key: msgspec.json.encode(stored | self._checked_ids)})

    def _check_positions(self, ids: Mapping[str, str]) -> None:
        """Find the topics in which the target has positions, but only under an earlier topic ID."""
        for topic, topic_id in () if self._sink.appends else ids.items():
            own = self._positions.of_topic(topic)
            is_new = not any(position.place.endswith(f" {topic_id}") for position in own)
            if is_new and own and self._sink.has_rows([position.place for position in own]):
                raise _error(topic, _DROP)

    def check_rewind(self, topic: str) -> None:
        """Check a topic that has lost records which the target has. Later changes of a table would not undo them."""
        sink, places = self._sink, [position.place for position in self._positions.of_topic(topic)]
        is_exact_copy = (
            sink.checks_topic_ids and not sink.appends and has_row_keys(self._connector.cluster, topic)
        )
        if is_exact_copy and sink.has_rows(places):
            raise _error(
                topic, _DROP, "was restored or has lost its latest changes, and the target has those"
            )


def _error(
    topic: str,
    remedy: str,
    problem: str = "was deleted and created again, and the target has the records of the deleted one",
) -> ConnectorError:
    return ConnectorError(
        f"topic {topic!r} {problem}. For an exact copy, {remedy}. To keep them, add --append (append=True)"
    )
