"""Split changelog values that exceed the record size limit into fragments, and join them when restoring.

    key     PREFIX <version> <index> <count> <the entry's key>
    value   a slice of the value

Each fragment has its own key, so compaction keeps all of them. The entry's own key gets no record. An older
record under that key may remain in the log, and the fragments override it because they come later.

Invariants:
 1. The fragments of a value are consecutive in the changelog. An incomplete run is ignored. It was either
    interrupted by a crash, or is partly compacted because a newer value follows.
 2. A new value gets a version that no live fragment of its entry has, and the old fragments get tombstones
    after it is written. So a complete value exists at every point, even without transactions.
"""

from collections.abc import Callable, Sequence
from struct import Struct
from typing import Final

from streamlog.streams.rows.formats import Bytes
from streamlog.streams.rows.records import ChangelogRecords
from streamlog.streams.tasks.store import times_of

PREFIX: Final = b"\xffstreamlog-fragment\0"
FRAGMENT_BYTES_MAX: Final = 512 * 1024
"""Half of a topic's default `max.message.bytes`."""
FRAGMENT_BYTES_MIN: Final = 512
_HEADER: Final = Struct(">III")
_KEY_START: Final = len(PREFIX) + _HEADER.size


class LargeValues:
    """The fragments in one changelog partition."""

    def __init__(self) -> None:
        self._fragment_bytes: int | None = None
        self.live: dict[bytes, list[bytes]] = {}
        """For each entry, the keys of its fragments that have no tombstone."""
        self._next_key: bytes | None = None
        self._run: list[bytes] = []

    def split(self, change: ChangelogRecords, message_bytes_max: Callable[[], int]) -> ChangelogRecords:
        """Return the records to write for a change.

        `message_bytes_max` returns the topic's size limit. It may make a request, so it is called at most once,
        and only if a value could exceed some limit.
        """
        longest = max(map(len, filter(None, change.values)), default=0)
        if self._fragment_bytes is None and longest > FRAGMENT_BYTES_MIN:
            self._fragment_bytes = max(FRAGMENT_BYTES_MIN, min(FRAGMENT_BYTES_MAX, message_bytes_max() // 2))
        size = self._fragment_bytes or FRAGMENT_BYTES_MIN
        if longest <= size and (not self.live or self.live.keys().isdisjoint(change.keys)):  # type: ignore[arg-type]
            return change
        keys: Bytes = []
        values: Bytes = []
        timestamps: list[int] = []
        for key, value, timestamp in zip(change.keys, change.values, times_of([change]), strict=True):
            records = self._records(key or b"", value, size)
            keys += records
            values += records.values()
            timestamps += [timestamp] * len(records)
        return ChangelogRecords(keys, values, timestamps)

    def _records(self, key: bytes, value: bytes | None, size: int) -> dict[bytes, bytes | None]:
        old = self.live.pop(key, [])
        records = {key: value}
        if value is not None and len(value) > size:
            taken = {_HEADER.unpack_from(fragment_key, len(PREFIX))[0] for fragment_key in old}
            version = next(number for number in range(len(taken) + 1) if number not in taken)
            starts = range(0, len(value), size)
            records = {
                PREFIX + _HEADER.pack(version, index, len(starts)) + key: value[start : start + size]
                for index, start in enumerate(starts)
            }
            self.live[key] = list(records)
        return records | dict.fromkeys(old)

    def join(self, keys: Bytes, values: Bytes, timestamps: list[int]) -> tuple[Bytes, Bytes, list[int]]:
        """Replace the fragments among consecutive changelog records by the values that they complete."""
        if not _may_have_fragments(keys):
            return keys, values, timestamps
        joined: tuple[Bytes, Bytes, list[int]] = ([], [], [])
        for key, value, timestamp in zip(keys, values, timestamps, strict=True):
            if key is not None and key.startswith(PREFIX):
                key, value = key[_KEY_START:], self._add_fragment(key, value)
                if value is None:
                    continue
            joined[0].append(key)
            joined[1].append(value)
            joined[2].append(timestamp)
        return joined

    def _add_fragment(self, fragment_key: bytes, data: bytes | None) -> bytes | None:
        """Account for a fragment or its tombstone. Return the whole value if this completes it."""
        key = fragment_key[_KEY_START:]
        live = [live_key for live_key in self.live.pop(key, []) if live_key != fragment_key]
        if data is None:
            if live:
                self.live[key] = live
            return None
        self.live[key] = [*live, fragment_key]
        version, index, count = _HEADER.unpack_from(fragment_key, len(PREFIX))
        if index == 0:
            self._run = []
        elif fragment_key != self._next_key:
            return None
        self._run.append(data)
        self._next_key = PREFIX + _HEADER.pack(version, index + 1, count) + key
        if index + 1 < count:
            return None
        run, self._run = self._run, []
        return b"".join(run)


def _may_have_fragments(keys: Sequence[bytes | None]) -> bool:
    return PREFIX in b"".join(filter(None, keys))


def entry_key(key: bytes) -> bytes:
    """Return the key of the entry that a changelog record belongs to."""
    return key[_KEY_START:] if key.startswith(PREFIX) else key
