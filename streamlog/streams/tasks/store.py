"""A task's state store: values by key, or by window and key.

    Entries   committed values, and the pending changes of the current batch. Each window has its own, so that
              removing a window is cheap
    Store     the entries, and the changelog records of the current batch

Windows that are still kept a day after their end move to a `WindowArchive`, unless the whole store is on disk.

The keys that start with `MEMBER_MARK` are kept apart, in `Store.members`, so that readers do not see them.

The task reads pending values; other threads see only committed ones. `restore` rebuilds a store from its
changelog records, including its stream time, which follows from their timestamps.

Invariants:
 1. Nothing is pending between batches. A failed batch is never rolled back: its task is discarded, and a new
    one is restored.
 2. None is not a value. Putting None deletes the key and writes a tombstone.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain, compress, islice
from operator import not_
from typing import Any, Final

import msgspec

from streamlog.client.serde import INT64
from streamlog.streams.rows.batch import has_none
from streamlog.streams.rows.formats import Bytes, Format, format_of
from streamlog.streams.rows.records import ChangelogRecords
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.tasks.disk import DiskEntries, DiskFile
from streamlog.streams.tasks.stream_time import UNLIMITED, StreamTime
from streamlog.streams.tasks.window_archive import ArchivedWindow, WindowArchive
from streamlog.values.calendars import DAY_MS
lazy from streamlog.streams.tasks.archive_files import ArchiveFile, Lease
lazy from streamlog.streams.tasks.disk import DiskRegion

WINDOW_MARK = b"@"
MEMBER_MARK = b"\xff\x00\xfemember"
"""The start of the keys of members (see `aggregates/members.py`). It is not UTF-8, and is longer than a number."""

SAMPLE_KEYS: Final = 100
"""The number of keys whose spelling a step checks."""


class StoreLayout(msgspec.Struct):
    """The sections of a disk store, each as the result of `DiskEntries.layout`."""

    entries: list[tuple[int | None, tuple[bytes, int], int]]
    """The start of each window or None, its section and its highest timestamp."""
    timestamps: tuple[bytes, int] | None
    members: StoreLayout | None


class SavedArchive(msgspec.Struct, array_like=True):
    """The old windows of a store or of its members, which a checkpoint leaves in their file."""

    number: int
    first_ms: int
    last_ms: int
    entries: int
    is_of_members: bool


def times_of(changes: Iterable[ChangelogRecords]) -> list[int]:
    """Return the timestamp of each record."""
    times: list[int] = []
    for keys, _, timestamps, _ in changes:
        times += [timestamps] * len(keys) if isinstance(timestamps, int) else timestamps
    return times


def joined_changes(changes: Iterable[ChangelogRecords]) -> ChangelogRecords:
    """Concatenate changes."""
    some = list(changes)
    return ChangelogRecords(
        list(chain.from_iterable([change.keys for change in some])),
        list(chain.from_iterable([change.values for change in some])),
        times_of(some),
    )


class Entries:
    """Values by key, in memory."""

    __slots__ = ("committed", "pending", "newest_ms", "indexes")

    def __init__(self) -> None:
        self.committed: Any = {}
        self.pending: dict[bytes, Value] = {}
        self.newest_ms = -1
        """The highest timestamp of any change."""
        self.indexes: dict[int, Any] = {}
        """Data that steps derive from the entries. It is discarded when records are restored."""

    def __len__(self) -> int:
        return len(self.committed)

    def get(self, key: bytes) -> Value:
        """Return a key's pending or committed value, or None."""
        pending = self.pending
        return pending[key] if key in pending else self.committed.get(key)

    def values_of(self, keys: Collection[bytes]) -> list[Value]:
        pending, committed = self.pending, self.committed.get
        if not pending:
            return list(map(committed, keys)) if self.committed else [None] * len(keys)
        return [pending[key] if key in pending else committed(key) for key in keys]

    def put(
        self,
        keys: Sequence[bytes],
        values: Sequence[Value],
        newest_ms: int,
        by_key: Mapping[bytes, Value] | None = None,
        encoded: Bytes | None = None,
    ) -> None:
        """Add pending changes. `by_key` and `encoded` are optional, and are as in `Store.put`."""
        self.pending.update(zip(keys, values, strict=True) if by_key is None else by_key)
        self.newest_ms = max(self.newest_ms, newest_ms)

    def commit(self) -> None:
        pending, committed = self.pending, self.committed
        if not pending:
            return
        if has_none(pending.values()):
            for key in [key for key, value in pending.items() if value is None]:
                del pending[key]
                committed.pop(key, None)
        if committed:
            committed.update(pending)
        else:
            self.committed = pending
        self.pending = {}

    def release(self) -> None:
        """Free the entries of a window that has expired."""

    def parts(self, count: int) -> Iterator[tuple[list[Any], list[Value]]]:
        """Yield the committed keys and values, at most `count` at a time."""
        keys, values = iter(self.committed), iter(self.committed.values())
        while some := list(islice(keys, count)):
            yield some, list(islice(values, count))

    def items(self) -> list[tuple[bytes, Value]]:
        """Return all keys and values, including pending changes."""
        return list(self.scan() if self.pending else self.committed.items())

    def columns(self) -> tuple[list[bytes], list[Value]]:
        """Return the keys and the values of `items` as two lists."""
        current = dict(self.committed.items())
        current.update(self.pending)
        keys, values = list(current), list(current.values())
        if not has_none(values):
            return keys, values
        chosen = [value is not None for value in values]
        return list(compress(keys, chosen)), list(compress(values, chosen))

    def scan(self) -> Iterator[tuple[bytes, Value]]:
        """Iterate like `items`, without holding all values in memory. Finish before the next commit."""
        pending = dict(self.pending)
        for key, value in self.committed.items():
            value = pending.pop(key, value)
            if value is not None:
                yield key, value
        yield from ((key, value) for key, value in pending.items() if value is not None)


class _EntriesOnDisk(Entries):
    """Values by key, of which only the pending ones have to fit in memory."""

    __slots__ = ("_format", "_encoded")

    def __init__(self, committed: DiskEntries | ArchivedWindow, format: Format) -> None:
        super().__init__()
        self.committed, self._format = committed, format
        self._encoded: dict[bytes, bytes | None] = {}

    def get(self, key: bytes) -> Value:
        return self.pending[key] if key in self.pending else self.committed.load(key)

    def values_of(self, keys: Collection[bytes]) -> list[Value]:
        return list(map(self.get, keys))

    def put(
        self,
        keys: Sequence[bytes],
        values: Sequence[Value],
        newest_ms: int,
        by_key: Mapping[bytes, Value] | None = None,
        encoded: Bytes | None = None,
    ) -> None:
        if encoded is None:
            encoded = self._format.encode(list(values))
        self._encoded.update(zip(keys, encoded, strict=True))
        super().put(keys, values, newest_ms, by_key)

    def commit(self) -> None:
        if self.pending:
            self.committed.write(self.pending, self._encoded)
            self.pending, self._encoded = {}, {}

    def release(self) -> None:
        self.committed.clear()

    def parts(self, count: int) -> Iterator[tuple[list[Any], list[Value]]]:
        yield from self.committed.parts(count)


class Store(StreamTime):
    """One store of one task."""

    def __init__(
        self,
        name: str,
        format: Format,
        keep_ms: int | None = None,
        disk: DiskRegion | None = None,
        open_archive: Callable[[], ArchiveFile] | None = None,
        is_lasting: bool = False,
    ) -> None:
        """Create an empty store.

        Args:
            name: The store's name.
            format: The format of the values in its changelog or source topic.
            keep_ms: For a windowed store, how long a window is retained after its start.
            disk: Where to keep the values. By default they are in memory.
            open_archive: Returns the file for old windows.
            is_lasting: Whether windows outlast `keep_ms`, and are removed only by `evict`.
        """
        super().__init__()
        self.name = name
        self.format = format
        self.disk = disk
        self._file = None if disk is None else DiskFile(disk, format.exact)
        self._keep_ms = keep_ms
        self._is_lasting = is_lasting
        self._open_archive = None if disk is not None or keep_ms is None else open_archive
        self._archive = (
            None if self._open_archive is None else WindowArchive(format.exact, self._open_archive)
        )
        self._archived_ms = -UNLIMITED
        """The windows that start up to this time are in the archive, and the others in `windows`."""
        self.windows: dict[int, Entries] = {}
        self._starts: list[int] = []  # the sorted keys of `windows`
        self._window_entries = 0
        self.entries = self._new_entries()
        """The entries of a store without windows."""
        self._changes: list[tuple[int | None, ChangelogRecords]] = []
        """The changelog records of the current batch, with their windows."""
        self._changed: dict[int, Entries] = {}
        self._timestamps: Entries | None = None
        self._members: Store | None = None

    @property
    def members(self) -> Store:
        """A second store that shares this one's changelog, windows and stream time."""
        if self._members is None:
            format = format_of("json", "value", "").exact
            members = Store(self.name, format, self._keep_ms, self.disk, self._open_archive, self._is_lasting)
            members._archived_ms = self._archived_ms
            members.limit_ms = -1  # its own records must not advance its time
            self._members = members
        return self._members

    @property
    def key_count(self) -> int:
        """The number of entries, without the members."""
        return len(self.entries) + self._window_entries

    def keep_timestamps(self) -> None:
        """Track the timestamp of each key, for `timestamp_of`. Call this before the store is restored."""
        if self._file is None:
            self._timestamps = Entries()
        else:
            file = DiskFile(self._file.disk, Format("int64", INT64))
            self._timestamps = _EntriesOnDisk(DiskEntries(file), file.format)

    @property
    def has_timestamps(self) -> bool:
        """Whether `keep_timestamps` has been called."""
        return self._timestamps is not None

    def timestamp_of(self, key: bytes) -> int:
        """Return the timestamp of a key's committed value, or -1 if it has none."""
        assert self._timestamps is not None
        timestamp: int = self._timestamps.committed.get(key, -1)
        return timestamp

    def _commit_timestamps(self, change: ChangelogRecords) -> None:
        assert self._timestamps is not None
        pairs = zip(change.values, times_of([change]), strict=True)
        times = [None if value is None else time for value, time in pairs]
        self._timestamps.put([key or b"" for key in change.keys], times, -1)
        self._timestamps.commit()

    def __len__(self) -> int:
        return self.key_count + (0 if self._members is None else len(self._members))

    def _new_entries(self) -> Entries:
        return Entries() if self._file is None else _EntriesOnDisk(DiskEntries(self._file), self._file.format)

    def _archived(self, first_ms: int, last_ms: int) -> Iterator[ArchivedWindow]:
        if self._archive is not None and first_ms <= self._archived_ms:
            yield from self._archive.windows(first_ms, min(last_ms, self._archived_ms))

    def _archived_entries(self, start_ms: int) -> Entries:
        assert self._archive is not None
        entries = _EntriesOnDisk(window := self._archive.window(start_ms), self._archive.format)
        entries.newest_ms = window.newest_ms
        return entries

    def find(self, start_ms: int) -> Entries | None:
        """Return the entries of a window for reading what is committed. One that does not exist may give None."""
        return (
            self._archived_entries(start_ms) if start_ms <= self._archived_ms else self.windows.get(start_ms)
        )

    def committed_windows(
        self, first_ms: int = 0, last_ms: int = UNLIMITED
    ) -> Iterator[tuple[int, Mapping[bytes, Value]]]:
        """Yield the start and the entries of each window in a range of starts, in order. Any thread may call this."""
        # First, because a window is added to the archive before it is removed here.
        recent = dict(self.windows)
        for window in self._archived(first_ms, last_ms):
            if window.start_ms not in recent:
                yield window.start_ms, window
        for start_ms in sorted(recent):
            if first_ms <= start_ms <= last_ms:
                yield start_ms, recent[start_ms].committed

    @property
    def is_windowed(self) -> bool:
        return self._keep_ms is not None

    def at(self, start_ms: int | None) -> Entries:
        """Return the entries of a window, or those of a store without windows if `start_ms` is None."""
        if start_ms is None:
            return self.entries
        found = self.windows.get(start_ms)
        if found is None:  # a new window becomes visible to other threads when it is committed
            found = self._changed.get(start_ms)
            if found is None:
                found = (
                    self._archived_entries(start_ms) if start_ms <= self._archived_ms else self._new_entries()
                )
                self._changed[start_ms] = found
        return found

    def starts(self, first_ms: int, last_ms: int) -> list[int]:
        """Return the sorted window starts from `first_ms` to `last_ms`, including those of the current batch."""
        committed = self._starts[bisect_left(self._starts, first_ms) : bisect_right(self._starts, last_ms)]
        committed += [window.start_ms for window in self._archived(first_ms, last_ms)]
        return sorted({*committed, *(start for start in self._changed if first_ms <= start <= last_ms)})

    def last_start(self) -> int | None:
        """Return the start of the latest window, or None if there is none."""
        return max([*self._starts[-1:], *self._changed], default=None)

    def put(
        self,
        start_ms: int | None,
        keys: list[Any],
        values: list[Value],
        timestamps: int | list[int],
        encoded: Bytes | None = None,
        by_key: Mapping[bytes, Value] | None = None,
    ) -> ChangelogRecords:
        """Change keys, and return their changelog records.

        Args:
            start_ms: The window, or None in a store without windows.
            keys: The keys, each at most once.
            values: The new values.
            timestamps: One timestamp for all records, or one for each.
            encoded: The values in the store's format, if the caller has them.
            by_key: The keys and values as a dict, if the caller has one. It is copied at a third of the cost.

        Raises:
            SerializationError: A value cannot be stored.
        """
        if encoded is None:
            encoded = self.format.encode(values)
        entries = self.at(start_ms)
        newest_ms = timestamps if isinstance(timestamps, int) else max(timestamps)
        entries.put(keys, values, newest_ms, by_key, encoded)
        if start_ms is not None:
            self._changed[start_ms] = entries
        change = ChangelogRecords(windowed_keys(keys, start_ms), encoded, timestamps)
        self._changes.append((start_ms, change))
        self.observe(newest_ms)
        return change

    def evict(self, start_ms: int) -> int:
        """Delete a window with tombstones, as part of the current batch. Return the number of its entries."""
        keys = list(self.at(start_ms).committed)
        if keys:
            self.put(start_ms, keys, [None] * len(keys), max(0, self.now_ms), [None] * len(keys))
        self.has_evicted = True
        return len(keys) + (0 if self._members is None else self._members.evict(start_ms))

    def changes(self) -> list[ChangelogRecords]:
        """Return the changelog records of the current batch, except for windows that expire with it."""
        changes = self._changes if self._members is None else self._changes + self._members._changes
        if self._keep_ms is None or self._is_lasting:
            return [change for _, change in changes]
        expired_ms = self.next_now_ms - self._keep_ms
        return [change for start_ms, change in changes if start_ms is None or start_ms > expired_ms]

    def commit(self) -> None:
        """Commit the pending changes."""
        self._commit_entries()
        self.commit_time()

    def _commit_entries(self) -> None:
        self.entries.commit()
        self._commit_windows()
        if self._timestamps is not None and self._changes:
            self._commit_timestamps(joined_changes(change for _, change in self._changes))
        self._changes = []
        if self._members is not None:
            self._members._commit_entries()

    def _commit_windows(self) -> None:
        for start_ms, entries in self._changed.items():
            before = len(entries)
            if start_ms <= self._archived_ms:
                entries.committed.newest_ms = entries.newest_ms
            entries.commit()
            self._window_entries += len(entries) - before
            if self._is_lasting and not len(entries):
                if before:  # a replica learns of an eviction only from its tombstones
                    self.has_evicted, self.closed_ms = True, max(self.closed_ms, start_ms)
                if self.windows.pop(start_ms, None) is not None:
                    self._starts.remove(start_ms)
            elif start_ms > self._archived_ms and start_ms not in self.windows:
                self.windows[start_ms] = entries
                insort(self._starts, start_ms)
        if self._archive is not None:
            self._archive.flush()
        self._changed = {}

    def commit_time(self) -> None:
        """Commit the stream time, remove the windows whose retention has expired, and archive the old ones."""
        super().commit_time()
        if self._keep_ms is not None:
            last_ms = -UNLIMITED if self._is_lasting else self.now_ms - self._keep_ms
            self._expire(last_ms if self.evicted_ms < 0 else max(last_ms, self.evicted_ms))
            self.archive_before(self.newest_ms)

    def _expire(self, last_ms: int) -> None:
        """Remove the windows that start up to a time, without tombstones."""
        count = bisect_right(self._starts, last_ms)
        for start_ms in self._starts[:count]:
            entries = self.windows.pop(start_ms)
            self._window_entries -= len(entries)
            entries.release()
            self.has_evicted = True
        del self._starts[:count]
        if self._archive is not None and self._archive.first_ms <= last_ms:
            self._window_entries -= (removed := self._archive.expire(last_ms))
            self.has_evicted |= removed > 0
        if self._members is not None:
            self._members.now_ms = self._members.next_now_ms = self.now_ms
            self._members._expire(last_ms)

    def archive_before(self, newest_ms: int) -> None:
        """Move the windows that are old at this event time to the archive. Call this only between batches."""
        if self._archive is None or self._keep_ms is None:
            return
        # A window that expires soon anyway is not worth moving.
        last_ms = newest_ms - (max(self._keep_ms, DAY_MS) if self._is_lasting else self._keep_ms + DAY_MS)
        if last_ms <= self._archived_ms:
            return
        old = self._starts[: bisect_right(self._starts, last_ms)]
        for start_ms in old:
            entries = self.windows[start_ms]
            encoded = self._archive.format.encode(list(entries.committed.values()))
            window = ArchivedWindow(self._archive, start_ms, entries.newest_ms, 0, 1)
            window.write(None, dict(zip(entries.committed, encoded, strict=True)))
        self._archive.flush()
        self._archived_ms = last_ms
        for start_ms in old:
            del self.windows[start_ms]
        del self._starts[: len(old)]
        if self._members is not None:
            self._members.archive_before(newest_ms)

    def restore(self, keys: Sequence[bytes | None], values: Bytes, timestamps: Sequence[int]) -> None:
        """Apply records from the changelog or a checkpoint, in their order."""
        if not self.is_windowed:
            keys, values, times = self._without_members(None, keys, values, timestamps)
            if keys:
                self.restore_decoded(keys, self.format.exact.decode(values), values, times)
            return
        by_window: dict[int, list[tuple[bytes, bytes | None, int]]] = {}
        for key, value, timestamp in zip(keys, values, timestamps, strict=True):
            plain_key, start_ms = split_key(key or b"")
            by_window.setdefault(start_ms, []).append((plain_key, value, timestamp))
        for start_ms, records in by_window.items():
            own_keys, own_values, own_times = map(list, zip(*records, strict=True))
            self._put_restored(start_ms, own_keys, own_values, max(own_times))
        self._commit_windows()
        self.pass_time(max(timestamps))

    def _without_members(
        self, start_ms: int | None, keys: Sequence[Any], values: Bytes, timestamps: Sequence[int]
    ) -> tuple[Sequence[Any], Bytes, Sequence[int]]:
        """Restore the members among the records of one window, and return the other records."""
        if MEMBER_MARK not in b"".join(filter(None, keys)):
            return keys, values, timestamps
        chosen = [key is not None and key.startswith(MEMBER_MARK) for key in keys]
        members, encoded = self.members, list(compress(values, chosen))
        entries = members.at(start_ms)
        entries.put(
            list(compress(keys, chosen)), members.format.decode(encoded), max(timestamps), encoded=encoded
        )
        entries.indexes.clear()
        if start_ms is not None:
            members._changed[start_ms] = entries
        members._commit_entries()
        rest = list(map(not_, chosen))
        return list(compress(keys, rest)), list(compress(values, rest)), list(compress(timestamps, rest))

    def restore_decoded(
        self, keys: Sequence[bytes | None], values: list[Value], encoded: Bytes, timestamps: Sequence[int]
    ) -> None:
        """Apply records that are already decoded to a store without windows."""
        newest_ms = max(timestamps)
        self.entries.put([key or b"" for key in keys], values, newest_ms, encoded=encoded)
        self.entries.commit()
        if self._timestamps is not None:
            self._commit_timestamps(ChangelogRecords(list(keys), encoded, list(timestamps)))
        self.pass_time(newest_ms)

    def restore_window(self, start_ms: int, keys: list[Any], values: Bytes, newest_ms: int) -> None:
        """Apply records of one window. Their keys have no window suffix."""
        self._put_restored(start_ms, keys, values, newest_ms)
        self._commit_windows()

    def _put_restored(self, start_ms: int, keys: list[Any], values: Bytes, newest_ms: int) -> None:
        own_keys, values, _ = self._without_members(start_ms, keys, values, [newest_ms] * len(keys))
        entries = self._changed[start_ms] = self.at(start_ms)
        decoded = values if start_ms <= self._archived_ms else self.format.exact.decode(values)
        entries.put(own_keys, decoded, newest_ms, encoded=values)

    def saved_archives(self, file: ArchiveFile, is_of_members: bool = False) -> list[SavedArchive]:
        """Describe the old windows that are in a file, for `adopt_archive`."""
        saved = [] if self._members is None else self._members.saved_archives(file, True)
        if (
            (archive := self._archive) is not None
            and archive.lease is not None
            and archive.lease.file is file
        ):
            entries = self._window_entries - sum(map(len, self.windows.values()))
            saved.append(
                SavedArchive(
                    archive.lease.number, archive.first_ms, self._archived_ms, entries, is_of_members
                )
            )
        return saved

    def adopt_archive(self, saved: SavedArchive, lease: Lease) -> None:
        """Give an empty store its old windows."""
        store = self.members if saved.is_of_members else self
        assert store._archive is not None
        store._archive.lease, store._archive.first_ms = lease, saved.first_ms
        store._archived_ms, store._window_entries = saved.last_ms, saved.entries

    @property
    def has_archive(self) -> bool:
        """Whether it moves old windows to an archive."""
        return self._archive is not None

    def records(self, count: int, with_archive: bool = True) -> Iterator[ChangelogRecords]:
        """Yield the committed entries for a checkpoint, at most `count` at a time."""
        for window in self._archived(-UNLIMITED, UNLIMITED) if with_archive else ():
            for keys, values in window.stored_parts(count):
                yield ChangelogRecords(keys, values, window.newest_ms, window.start_ms)
        for start_ms, entries in [(None, self.entries), *self.windows.items()]:
            for keys, values in entries.parts(count):
                times = entries.newest_ms if self._timestamps is None else list(map(self.timestamp_of, keys))
                yield ChangelogRecords(keys, self.format.exact.encode(values), times, start_ms)
        if self._members is not None:
            yield from self._members.records(count, with_archive)

    def layout(self) -> StoreLayout:
        """Describe the committed entries of a disk store, for `adopt`."""
        windows = [(None, self.entries), *self.windows.items()]
        return StoreLayout(
            [(start_ms, entries.committed.layout(), entries.newest_ms) for start_ms, entries in windows],
            None if self._timestamps is None else self._timestamps.committed.layout(),
            None if self._members is None else self._members.layout(),
        )

    def adopt(self, region: DiskRegion, layout: StoreLayout) -> bool:
        """Give an empty disk store the entries of a region. Return False if they are not of the same kind."""
        if self.disk is None or (self._timestamps is None) != (layout.timestamps is None):
            return False
        self.disk.swap(region)
        self._adopt_sections(layout)
        return True

    def _adopt_sections(self, layout: StoreLayout) -> None:
        for start_ms, section, newest_ms in layout.entries:
            entries = self.at(start_ms)
            entries.committed.adopt(*section)
            entries.newest_ms = newest_ms
        self._commit_windows()
        self._window_entries = sum(map(len, self.windows.values()))
        if self._timestamps is not None and layout.timestamps is not None:
            self._timestamps.committed.adopt(*layout.timestamps)
        if layout.members is not None:
            self.members._adopt_sections(layout.members)


def stored_keys(store: Any) -> list[bytes | None]:
    """Return some of the keys in the store of a table."""
    return next(iter(store.entries.parts(SAMPLE_KEYS)), ([], []))[0] if hasattr(store, "entries") else []


def windowed_keys(keys: list[Any], start_ms: int | None) -> list[Any]:
    """Append a window's start to keys, as in `/cart@1700000000000`."""
    if start_ms is None:
        return keys
    mark = b"@%d" % start_ms
    return [key + mark for key in keys]


def windowed_key(key: bytes, start_ms: int) -> bytes:
    return key + b"@%d" % start_ms


def split_key(key: bytes) -> tuple[bytes, int]:
    """Split the result of `windowed_key` into the key and the window's start."""
    plain, _, start_ms = key.rpartition(WINDOW_MARK)
    return plain, int(start_ms)
