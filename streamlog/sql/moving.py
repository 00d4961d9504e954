"""Translate SQL's catalogue for a mirror. The state of a query moves as that of any streams application."""

lazy from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from streamlog.client.services.moving import StateEntry, StoredState
from streamlog.client.services.sql_exports import CATALOGUE
from streamlog.sql.persistent.workers.chains import INTERLEAVED
lazy from streamlog.record import Record


class SqlState(StoredState):
    """The catalogue's notes on topics, and the conditions of its records."""

    def entries(self, topic_ids: Mapping[str, str]) -> Iterator[tuple[str, Iterator[StateEntry]]]:
        if CATALOGUE in topic_ids:
            yield CATALOGUE, self._notes(topic_ids[CATALOGUE])

    def records(self, topic: str, records: list[Record]) -> list[Record]:
        """Remove the condition of each record of the catalogue, because it is an offset."""
        return [replace(record, headers=()) for record in records] if topic == CATALOGUE else records

    def _notes(self, catalogue_id: str) -> Iterator[StateEntry]:
        for key, record in self.copies.source_entries(CATALOGUE).items():
            if key.startswith(INTERLEAVED.encode()):
                copy_id = self.copies.topic_id((record.value or b"").decode())
                yield StateEntry(catalogue_id, key, copy_id.encode(), record)
