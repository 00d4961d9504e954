"""Find the records whose key also appears in another partition, as after `add_partitions` or a new key schema.

Partitions are read in no particular order, so an older record of such a key can arrive after a newer one.
Timestamps decide between them, as in `client.reading.latest`.
"""

from __future__ import annotations

from typing import Final

from streamlog.connectors.running.schema_headers import key_versions
from streamlog.record import Record

KEYS_MAX: Final = 100_000

_Latest = dict[tuple[str, bytes], tuple[int, int]]
"""The partition and timestamp of the latest record, by topic and key."""


class MovedKeys:
    """The origin of the latest written record, for the first `KEYS_MAX` keys."""

    def __init__(self) -> None:
        self._written: _Latest = {}
        self._pending: _Latest = {}

    def find(self, records: list[Record]) -> dict[int, bool]:
        """Map the `id` of each record that may be older than its key's latest in another partition to whether it is.

        With equal timestamps, the order is unknown. A newer record has arrived in order, so it is left out.
        """
        moved, self._pending = {}, {}
        for record in records:
            if record.key is None:
                continue
            versions = key_versions(record) if record.headers else None
            key = record.topic, versions.spellings[0].encode() if versions else record.key
            latest = self._pending.get(key) or self._written.get(key)
            if latest and latest[0] != record.partition and record.timestamp <= latest[1]:
                moved[id(record)] = record.timestamp < latest[1]
            if not moved.get(id(record)):
                self._pending[key] = record.partition, record.timestamp
        return moved

    def on_written(self) -> None:
        """Remember the records of the last call of `find`."""
        for key, latest in self._pending.items():
            if len(self._written) < KEYS_MAX or key in self._written:
                self._written[key] = latest
