"""Write the state that streams, SQL and connectors have translated. See `client.services.moving`."""

lazy from collections.abc import Mapping

from streamlog.connectors.mirror.mirror_entries import Entry, write_entries
from streamlog.connectors.running.moving import ConnectorState
from streamlog.sql.moving import SqlState
from streamlog.streams.deployment.moving import StreamsState
lazy from streamlog.client.producing.producer import Producer
lazy from streamlog.client.services.moving import StoredState
lazy from streamlog.connectors.mirror.mirror_copies import Copies
lazy from streamlog.connectors.mirror.mirror_positions import Place


def stored_states(copies: Copies) -> list[StoredState]:
    """Return the translator of each part."""
    return [StreamsState(copies), SqlState(copies), ConnectorState(copies)]


def copy_state(copies: Copies, producer: Producer, topics: Mapping[str, Place]) -> None:
    """Write the state that belongs to some topics, each given with its first partition."""
    by_id, places = {place.topic_id: place for place in topics.values()}, set(topics.values())
    for state in stored_states(copies):
        for topic, translated in state.entries({name: place.topic_id for name, place in topics.items()}):
            entries = (
                Entry(by_id[topic_id], key, value, original) for topic_id, key, value, original in translated
            )
            write_entries(copies, producer, topic, entries, places)
