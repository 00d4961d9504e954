"""The store of session and sliding windows, which holds a sequence of entries for each key.

    session entry    [start, end, state]     one for each session
    sliding entry    [timestamp, state]      one for each timestamp at which the key has records

Each entry is a separate value in an ordinary store, and so a separate changelog record. An index in memory
orders the entries of each key by time. The cost of a record therefore does not depend on the key's history.

    changelog key      <key><ENTRY_MARK><first timestamp>-<last timestamp>
    changelog value    [<state>], or [] if the state is None

Expired entries get no tombstones, because the changelog is trimmed by stream time (see `purge.py`).
"""

import re
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from streamlog.client.serde import Serde
from streamlog.runtime import new_reentrant_lock
from streamlog.streams.rows.formats import Bytes, Format
from streamlog.streams.rows.records import ChangelogRecords
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.tasks.expiry import ExpiryIndex
from streamlog.streams.tasks.store import Store, StoreLayout
from streamlog.streams.tasks.stream_time import UNLIMITED, StreamTime
lazy from streamlog.streams.rows.topology import StoreSpec
lazy from streamlog.streams.tasks.disk import DiskRegion

ENTRY_MARK: Final = b"\xff\x00\xfe@"
"""Separates a record's key from the times of an entry. It cannot occur in UTF-8."""
_ENTRY_KEY: Final = re.compile(b"(.*)" + re.escape(ENTRY_MARK) + rb"(\d+)-(\d+)", re.DOTALL)

Entry = list[Any]
type Slot = tuple[int, int, bytes]
"""An entry in the index: its last timestamp, its first timestamp and its changelog key."""


class RetainedEntries(list[Entry]):
    """The unexpired entries of a key. Windows that start before `complete_ms` may have lost entries."""

    complete_ms = 0


class KeyWindowStore(StreamTime):
    """The entries of one session or sliding window aggregation in one task.

    Attributes:
        entries: Has the committed entries of each key as `entries.committed`, like a store without windows.
        restore_count: The number of calls to `restore`. State derived from the store is stale if it changes.
    """

    def __init__(self, spec: StoreSpec, disk: DiskRegion | None = None) -> None:
        """Create an empty store. With `disk`, the states are kept there and only the index is in memory."""
        windows = spec.windows
        assert windows is not None
        super().__init__()
        self.name, self.disk = spec.name, disk
        self.entries = _CommittedEntries(self)
        self._has_spans, self._keep_ms = windows.merges, windows.keep_ms
        self._states = Store(spec.name, _Boxed(spec.format.exact), None, disk)
        self._index: dict[bytes, list[Slot]] = {}
        self._expiry = ExpiryIndex(self._keep_ms)
        self._unwritten: dict[bytes, tuple[list[Any] | None, int]] = {}
        """The boxed state and the timestamp of each changed entry, until `write` is called."""
        self._removed: dict[bytes, list[Slot]] = {}
        """The slots that the current batch has removed from the index, which readers must still see."""
        self._lock = new_reentrant_lock()  # protects the index and the committed states from readers
        self.restore_count = 0

    def __len__(self) -> int:
        return len(self._states)

    # -- the current batch -----------------------------------------------------------------------------------

    def between(self, key: bytes, first_ms: int, last_ms: int, beyond: int = 0) -> list[Entry]:
        """Return the entries whose last timestamp is from `first_ms` to `last_ms`, and `beyond` later ones.

        Pending entries are included.
        """
        slots = self._index.get(key)
        if not slots:
            return []
        start = bisect_left(slots, (first_ms,))
        end = bisect_left(slots, (last_ms + 1,), start) + beyond
        unwritten, get = self._unwritten, self._states.entries.get
        return [
            self._entry(slot, unwritten[slot[2]][0] if slot[2] in unwritten else get(slot[2]))
            for slot in slots[start:end]
        ]

    def put(self, key: bytes, entry: Entry) -> None:
        """Add an entry, or replace the one with the same timestamps."""
        slot = _slot(key, entry[0], entry[-2])
        with self._lock:
            self._add_slot(key, slot)
        self._unwritten[slot[2]] = [entry[-1]], slot[0]

    def delete(self, key: bytes, entry: Entry) -> None:
        """Delete an entry."""
        slot = _slot(key, entry[0], entry[-2])
        with self._lock:
            self._remove_slot(key, slot)
            if self._states.entries.get(slot[2]) is None:  # it was added in this batch
                del self._unwritten[slot[2]]
            else:
                self._unwritten[slot[2]] = None, slot[0]
                self._removed.setdefault(key, []).append(slot)

    def write(self) -> None:
        """Serialize the changes for the changelog. Call this once, after the batch's last change."""
        changed, self._unwritten = self._unwritten, {}
        if changed:
            boxes, timestamps = (list(column) for column in zip(*changed.values(), strict=True))
            self._states.put(None, list(changed), boxes, timestamps)

    def _entry(self, slot: Slot, box: Any) -> Entry:
        return [slot[1], slot[0], box[0]] if self._has_spans else [slot[0], box[0]]

    def _add_slot(self, key: bytes, slot: Slot) -> None:
        slots = self._index.setdefault(key, [])
        index = bisect_left(slots, slot) if slots and slots[-1] >= slot else len(slots)
        if index == len(slots) or slots[index] != slot:
            slots.insert(index, slot)
            self._expiry.add(key, slot[0])

    def _remove_slot(self, key: bytes, slot: Slot) -> None:
        """Remove a slot if it is in the index. A key without slots is removed when its period expires."""
        slots = self._index.get(key, [])
        index = bisect_left(slots, slot)
        if index < len(slots) and slots[index] == slot:
            del slots[index]

    # -- committed state, for any thread ---------------------------------------------------------------------

    def indexed_keys(self) -> list[bytes]:
        """Return the keys that may have entries."""
        return list(self._index)

    def has_expired(self, key: bytes) -> bool:
        """Return whether a key has an entry that can no longer be read, and is about to be evicted."""
        return any(slot[0] < self.now_ms - self._keep_ms for slot in self._index.get(key, [])[:1])

    def committed_between(self, key: bytes, first_ms: int, last_ms: int) -> RetainedEntries:
        """Return the committed, unexpired entries whose last timestamp is from `first_ms` to `last_ms`."""
        with self._lock:
            oldest_ms = self.now_ms - self._keep_ms
            low, high = (max(first_ms, oldest_ms),), (last_ms + 1,)
            index = self._index.get(key, [])
            slots = index[bisect_left(index, low) : bisect_left(index, high)]
            if key in self._removed:
                slots = sorted({*slots, *(slot for slot in self._removed[key] if low <= slot < high)})
            get = self._states.entries.committed.get
            found = RetainedEntries(
                self._entry(slot, box) for slot in slots if (box := get(slot[2])) is not None
            )
        found.complete_ms = max(oldest_ms, self.evicted_ms) + 1
        return found

    # -- the store interface ---------------------------------------------------------------------------------

    def changes(self) -> list[ChangelogRecords]:
        """Return the changelog records of the current batch."""
        return self._states.changes()

    def commit(self) -> None:
        """Make the current batch's changes visible to readers, and remove expired entries."""
        with self._lock:
            self._states.commit()
            self._removed = {}
            self.commit_time()
            self._evict()

    def records(self, count: int) -> Iterator[ChangelogRecords]:
        """Yield all committed entries for a checkpoint, at most `count` at a time."""
        return self._states.records(count)

    def layout(self) -> StoreLayout:
        """Describe a disk store for `adopt`."""
        return self._states.layout()

    def adopt(self, region: DiskRegion, layout: StoreLayout) -> bool:
        """Take the entries of a region like `Store.adopt`, and index their keys."""
        self.restore_count += 1
        is_adopted = self._states.adopt(region, layout)
        for match in filter(None, map(_ENTRY_KEY.fullmatch, self._states.entries.committed)):
            self._add_slot(match[1], (int(match[3]), int(match[2]), match[0]))
        return is_adopted

    def restore(self, keys: Sequence[bytes | None], values: Bytes, timestamps: Sequence[int]) -> None:
        """Apply records from the changelog or a checkpoint, in their order."""
        self.restore_count += 1
        # See `deployment.old_forms` for other keys.
        entries = [
            (match, value)
            for key, value in zip(keys, values, strict=True)
            if (match := _ENTRY_KEY.fullmatch(key or b""))
        ]
        with self._lock:
            for match, value in entries:
                slot = int(match[3]), int(match[2]), match[0]
                (self._remove_slot if value is None else self._add_slot)(match[1], slot)
            if entries:
                stored_keys = [match[0] for match, _ in entries]
                self._states.restore(stored_keys, [value for _, value in entries], [0] * len(entries))
            self.pass_time(max(timestamps))
            self._evict()

    def _evict(self) -> None:
        oldest_ms = self.now_ms - self._keep_ms
        expired: list[bytes] = []
        for key in self._expiry.pop(oldest_ms):
            slots = self._index.get(key, [])
            count = bisect_left(slots, (oldest_ms,))
            expired += [slot[2] for slot in slots[:count]]
            del slots[:count]
            if not slots:
                self._index.pop(key, None)
        if expired:
            self.has_evicted = True
            self._states.restore(expired, [None] * len(expired), [0] * len(expired))


class _CommittedEntries(Mapping[bytes, RetainedEntries]):
    """A read-only mapping from each key of a store to its committed, unexpired entries."""

    def __init__(self, store: KeyWindowStore) -> None:
        self._store = store
        self.committed = self

    def __getitem__(self, key: bytes) -> RetainedEntries:
        found = self._store.committed_between(key, 0, UNLIMITED)
        if not found:
            raise KeyError(key)
        return found

    def __iter__(self) -> Iterator[bytes]:
        return (key for key, _ in self.items())

    def __len__(self) -> int:
        return len(self.items())

    def items(self) -> Any:
        """Return a list, which cannot fail if a key expires while it is being read."""
        pairs = (
            (key, self._store.committed_between(key, 0, UNLIMITED)) for key in self._store.indexed_keys()
        )
        return [(key, entries) for key, entries in pairs if entries]


class _Boxed(Format):
    """The format of a state in a list of one, which distinguishes a state of None from a deleted entry."""

    def __init__(self, format: Format) -> None:
        super().__init__(
            format.name, Serde(lambda box: self.encode([box])[0], lambda data: self.decode([data])[0])
        )
        self._format = format

    def encode(self, column: list[Value]) -> Bytes:
        states = iter(self._format.encode([box[0] for box in column if box is not None]))
        return [None if box is None else b"[%b]" % (next(states) or b"") for box in column]

    def decode(self, column: Bytes) -> list[Value]:
        states = iter(self._format.decode([data[1:-1] or None for data in column if data is not None]))
        return [None if data is None else [next(states)] for data in column]


def changelog_key(key: bytes, first_ms: int, last_ms: int) -> bytes:
    """Return the key under which an entry is stored."""
    return _slot(key, first_ms, last_ms)[2]


def _slot(key: bytes, first_ms: int, last_ms: int) -> Slot:
    return last_ms, first_ms, b"%b%b%d-%d" % (key, ENTRY_MARK, first_ms, last_ms)
