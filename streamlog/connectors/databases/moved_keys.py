"""Find the records whose key also appears in another partition, as after `add_partitions` or a new key schema.

Partitions are read in no particular order, so an older record of such a key can arrive after a newer one.
Timestamps decide between them, as in `client.reading.latest`. After a restart, and for the partitions of other
workers, `running.newer_records` supplies the records that this worker has not written.
"""

from collections.abc import Iterable
from typing import Final

from streamlog.connectors.running.key_index import Entry, KeyIndex, entry_for
from streamlog.connectors.running.schema_headers import key_versions
from streamlog.record import Record

KEYS_MAX: Final = 100_000
"""The number of keys in memory. Further ones are in a `KeyIndex`, which is slower."""

type _Latest = dict[tuple[str, bytes], tuple[int, int, int]]
"""The partition, timestamp and offset of the latest record, by topic and key."""


class MovedKeys:
    """The origin of the latest known record, for each key of a topic with several partitions."""

    def __init__(self) -> None:
        self._written: _Latest = {}
        self._pending: _Latest = {}
        self._index: KeyIndex | None = None

    def find(self, records: list[Record]) -> set[int]:
        """Return the `id` of each record that is older than its key's latest in another partition."""
        outdated, self._pending = set(), {}
        others: list[tuple[Record, Entry]] = []
        for record in records:
            if record.key is None:
                continue
            versions = key_versions(record) if record.headers else None
            key = record.topic, versions.spellings[0].encode() if versions else record.key
            if len(self._written) >= KEYS_MAX and key not in self._written:
                others.append((record, entry_for(*key, record)))
                continue
            latest = self._pending.get(key) or self._written.get(key)
            if latest and latest[0] != record.partition and record.timestamp < latest[1]:
                outdated.add(id(record))
            elif not (latest and latest[0] == record.partition and record.offset < latest[2]):
                self._pending[key] = record.partition, record.timestamp, record.offset
        if others:
            self._index = self._index or KeyIndex()
            for at, known, is_later in self._index.add([entry for _, entry in others]):
                if not is_later and known[3] != others[at][0].partition:
                    outdated.add(id(others[at][0]))
        return outdated

    def note(self, batches: Iterable[list[Record]]) -> bool:
        """Remember records that this worker does not write, and return whether there were any."""
        has_records = False
        for records in batches:
            self.find(records)
            self.on_written()
            has_records = True
        return has_records

    def on_written(self) -> None:
        """Remember the records of the last call of `find`."""
        self._written.update(self._pending)

    def close(self) -> None:
        """Delete the keys."""
        if self._index is not None:
            self._index.close()
        self._written, self._index = {}, None
