"""The serialized records that a batch writes to changelogs and other topics."""

from collections.abc import Sequence
from typing import NamedTuple

from streamlog.streams.rows.formats import Bytes
lazy from streamlog.record import Headers


class ChangelogRecords(NamedTuple):
    """Changelog records, with one timestamp for all of them or one for each."""

    keys: Bytes
    values: Bytes
    timestamps: int | list[int]
    start_ms: int | None = None
    """In a checkpoint, the window that all keys belong to. The keys then have no window suffix."""


class OutputRecords(NamedTuple):
    """Records to write. Without a partition, the partitioner chooses one for each key."""

    topic: str
    keys: list[bytes | None]
    values: Bytes
    timestamps: int | list[int]
    """One timestamp for all records, or one for each."""
    partition: int | None = None
    headers: "Sequence[Headers] | None" = None

    def not_before(self, earliest_ms: int) -> OutputRecords:
        """Return the records with each earlier timestamp replaced by this one."""
        if isinstance(self.timestamps, int):
            return self._replace(timestamps=max(self.timestamps, earliest_ms))
        if min(self.timestamps) >= earliest_ms:
            return self
        return self._replace(timestamps=[max(time, earliest_ms) for time in self.timestamps])
