"""Translate the topic IDs and offsets that sources, sinks and `resend` have stored, for a mirror."""

from contextlib import suppress
from functools import partial
lazy from collections.abc import Collection, Iterator, Mapping

import msgspec

from streamlog.client.groups.consumer_group import SINK_PREFIX
from streamlog.client.services.moving import StateEntry, StoredState
from streamlog.connectors.running import positions
from streamlog.connectors.running.resend_progress import ALL_BEFORE, marks_topic
from streamlog.connectors.running.sink_positions import moved_metadata
from streamlog.errors import AuthorizationError
lazy from streamlog.record import OffsetAndMetadata


class ConnectorState(StoredState):
    """The positions of sources, the last batches of sinks, and the marks of resent dead letters."""

    def entries(self, topic_ids: Mapping[str, str]) -> Iterator[tuple[str, Iterator[StateEntry]]]:
        existing = set(self.copies.source.topics)
        for name, topic_id in topic_ids.items():
            if marks_topic(name) in existing:
                yield marks_topic(name), self._resent_letters(name, topic_id)
        if positions.TOPIC in existing:
            yield positions.TOPIC, self._source_positions(set(topic_ids.values()))

    def commit_metadata(self, group: str, topic_id: str, partition: int, commit: OffsetAndMetadata) -> str:
        if not group.startswith(SINK_PREFIX):
            return ""
        return moved_metadata(commit, topic_id, partial(self.copies.offset, topic_id, partition))

    def _resent_letters(self, topic: str, topic_id: str) -> Iterator[StateEntry]:
        copy_id = self.copies.topic_id(topic_id)
        for key, record in self.copies.source_entries(marks_topic(topic)).items():
            (marked_id, partition, offset), value = msgspec.json.decode(key), record.value or b""
            if marked_id != topic_id:
                continue
            translate = partial(self.copies.offset, topic_id, partition)
            if offset == ALL_BEFORE:
                value = b"%d" % translate(int(value))
            elif (end := translate(offset + 1)) > translate(offset):
                offset = end - 1
            else:
                continue  # the letter has no copy
            yield StateEntry(topic_id, msgspec.json.encode([copy_id, partition, offset]), value)

    def _source_positions(self, topic_ids: Collection[str]) -> Iterator[StateEntry]:
        with suppress(AuthorizationError, msgspec.DecodeError):  # the topic may be that of Kafka Connect
            stored = positions.stored_fields(self.copies.source)
            for (name, topic_id), fields in stored.items():
                if fields and topic_id in topic_ids:
                    identity = msgspec.json.encode(positions.identity_of(self.copies.source, stored, name))
                    yield StateEntry(topic_id, positions.key_of(name, "", positions.IDENTITY), identity)
                    copy_id = self.copies.topic_id(topic_id)
                    for field, value in map(self._field, fields, fields.values()):
                        yield StateEntry(topic_id, positions.key_of(name, field, copy_id), value)

    def _field(self, field: str, value: bytes) -> tuple[str, bytes]:
        """Translate a field of a position. Only a table import has topic IDs there, as it may fill several topics."""
        match field.split(" "), msgspec.json.decode(value):
            case ["seen", topic_id, chunk], _:
                return f"seen {self.copies.topic_id(topic_id)} {chunk}", value
            case ["topic", _], {"table": _, "id": str(topic_id)} as table:
                return field, msgspec.json.encode({**table, "id": self.copies.topic_id(topic_id)})
        return field, value
