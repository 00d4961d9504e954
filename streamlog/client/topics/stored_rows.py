"""The last record of each key in each partition of a topic, as bytes. This module does no I/O.

Tombstones are kept, because a key can have an older record in another partition (see `latest`).
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Sequence
from itertools import batched, chain, islice, repeat
from operator import itemgetter
from struct import Struct
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from streamlog.client.reading.record_decoder import AS_STORED, Spelling
from streamlog.columns import Columns
from streamlog.files.column_types import HEADER, NATIVE_HEADER
from streamlog.record import Headers, Record
from streamlog.runtime.nonblocking import check_may_block
lazy from streamlog.client.topics.value_maps import ENTRY_BYTES, RowPlace, Selector, ValueMap
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.files.imported_rows import IMPORT_HEADERS

ROW_BYTES: Final = 170
"""The memory of a row apart from its key and value: two objects, the prefix and an entry in a dict."""
_PREFIX: Final = Struct("<qqqI?")
"""The fields that are packed in front of a row's value.

They are the key's first offset, the record's offset, its timestamp, the index of its headers in a list, and whether
it is a tombstone. A tuple of these would double the memory of a row.
"""
_IS_DELETED: Final = _PREFIX.size - 1
"""The position of that flag."""
_NO_ROW: Final = _PREFIX.pack(-1, -1, -1, 0, True)
"""Stands for a key that did not exist yet. Its offset is below the start of every log."""
CACHE_UNUSED_MS: Final = 600_000
"""The time after which a cache, one of its columns or a map is dropped if no query has used it."""
_BATCH_ROWS: Final = 2_000
_SPELLINGS_MAX: Final = 8
_DECODING_HEADERS: Final = frozenset({"__key_schema_id", "__value_schema_id", HEADER, NATIVE_HEADER})


type PackedRows = tuple[int, Sequence[bytes], Sequence[bytes]]
"""A partition, some keys and their packed rows: the arguments of `StoredRows.unpacked`."""


class Check(NamedTuple):
    """A condition on all records of a topic. Checks with equal names must give equal results."""

    name: Hashable
    accepts: Callable[[Columns], bool]


class Found(msgspec.Struct, frozen=True):
    """The result of a lookup."""

    records: list[Record]
    """The last record of each spelling of the keys in each partition, including tombstones."""
    views: "Sequence[ReplicaState]"
    is_regular: bool
    """Whether all records of the table have a key, and pass the lookup's check."""
    topic_id: str
    is_undecided: bool
    """Whether an open transaction has written to the key of an update."""
    has_canonical_keys: bool = False
    """True only if no record has another spelling of its key."""


class EarlierRows:
    """The offsets of a topic at one moment, and the rows that its copy has replaced since."""

    def __init__(self) -> None:
        self.topic_id = ""
        self.views: Sequence[ReplicaState] = ()
        """Empty until the offsets have been read."""
        self.replaced: list[tuple[int, bytes, bytes]] = []
        """The partition, the key and the earlier packed row of each change, oldest first."""

    def end_of(self, partition: int) -> int:
        """Return the first offset after the moment."""
        return self.views[partition].high_watermark if partition < len(self.views) else 0

    def note(self, partition: int, key: bytes, old: bytes, offset: int) -> None:
        """Keep a row that the record at `offset` replaces, if it may be the row of the moment."""
        if not self.views or _offset_of(old) < self.end_of(partition) <= offset:
            self.replaced.append((partition, key, old))


class Cache(Protocol):
    """What SQL has derived from the rows, and keeps up to date with `take_changed_keys`."""

    used_ms: int

    @property
    def size_bytes(self) -> int: ...


def offsets_and_times(packed: Sequence[bytes]) -> tuple[Sequence[int], Sequence[int]]:
    """Return the offsets and the timestamps of a result of `StoredRows.packed`."""
    _, offsets, times, _, _ = zip(*map(_PREFIX.unpack_from, packed), strict=True) if packed else [()] * 5
    return offsets, times


class StoredRows:
    """The rows of one topic. This class is not thread-safe."""

    def __init__(self, topic: str) -> None:
        self.topic = topic
        self.size_bytes = 0
        self.cache: Cache | None = None
        self._changed_keys: set[bytes] = set()
        self.maps: dict[Hashable, ValueMap] = {}
        self.has_tombstones = self.has_keyless_records = False
        self._partitions: dict[int, dict[bytes, bytes]] = defaultdict(dict)
        self.distinct_headers: list[Headers] = [()]
        self._header_numbers: dict[Headers, int] = {(): 0}
        self._aliases: dict[Hashable, tuple[Spelling, dict[bytes | None, set[bytes]]]] = {}
        """For each spelling, the stored keys that are not canonical, by their canonical key. Only they take memory."""
        self._checks: dict[Hashable, Check | None] = {}
        """The checks that have been requested, with None for those that have failed."""

    def add(self, part: Columns, moments: Collection[EarlierRows] = ()) -> None:
        """Apply records of a partition. A transaction's can arrive after later ones, which they do not replace."""
        rows = self._partitions[part.partition]
        pack = _PREFIX.pack
        unpack = _PREFIX.unpack_from
        growth = 0
        columns: list[Any] = [part.keys, part.values, part.offsets, part.timestamps, part.headers]
        for key, value, offset, timestamp, headers in zip(*columns, strict=True):
            if key is None:
                self.has_keyless_records = True
                continue
            if (old := rows.get(key)) is None:
                first_offset = offset
                growth = growth + len(key) + ROW_BYTES - _PREFIX.size
            else:
                first_offset, old_offset, _, _, _ = unpack(old)
                if old_offset > offset:
                    continue
                growth -= len(old)
            for earlier in moments:
                earlier.note(part.partition, key, old or _NO_ROW, offset)
            number = self._number_of(_kept_headers(headers)) if headers else 0
            row = rows[key] = pack(first_offset, offset, timestamp, number, value is None) + (value or b"")
            growth += len(row)
        self.size_bytes += growth
        if self.cache is not None or self.maps:
            self._note_changes(part.partition, [key for key in part.keys or () if key is not None])
        self.has_tombstones |= None in (part.values or ())
        for spelling, aliases in self._aliases.values():
            self._add_aliases(part, spelling, aliases)
        for name, check in self._checks.items():
            if check is not None and not check.accepts(part):
                self._checks[name] = None

    def _note_changes(self, partition: int, keys: list[bytes]) -> None:
        if self.cache is not None:
            self._changed_keys.update(keys)
        for value_map in self.maps.values():
            value_map.unmapped.update(zip(repeat(partition), keys))

    def rewind(self, earlier: EarlierRows) -> list[tuple[int, bytes, bytes]]:
        """Give the keys their rows of an earlier moment. Return the rows that `restore` must get afterwards."""
        later = []
        for partition, key, old in reversed(earlier.replaced):
            row = self._partitions[partition][key]
            if _offset_of(row) >= earlier.end_of(partition):
                later.append((partition, key, row))
                self.restore([(partition, key, old)])
        return later[::-1]

    def restore(self, rows: list[tuple[int, bytes, bytes]]) -> None:
        """Put packed rows in the place of others."""
        for partition, key, row in rows:
            self._partitions[partition][key] = row
            self._note_changes(partition, [key])

    def find(self, keys: Collection[bytes | None], spelling: Spelling) -> list[Record]:
        """Return the records of some canonical keys, in the order in which a scan first meets them."""
        stored = set(keys)
        if spelling is not AS_STORED and (aliases := self._aliases_of(spelling)):
            stored.update(*(aliases.get(key, ()) for key in keys))
        found = []
        for number, rows in self._partitions.items():
            for key in stored:
                if key in rows:
                    row = rows[key]
                    _, offset, time, headers, is_deleted = _PREFIX.unpack_from(row)
                    value = None if is_deleted else row[_PREFIX.size :]
                    found.append(
                        Record(self.topic, number, offset, time, key, value, self.distinct_headers[headers])
                    )
        if len(found) > 1:
            found.sort(key=self._first_position)
        return found

    def has_canonical_keys(self, spelling: Spelling) -> bool:
        """Return whether every stored key is the canonical one."""
        return spelling is AS_STORED or not self._aliases_of(spelling)

    def canonical_keys(
        self, places: Iterable[RowPlace], spelling: Spelling
    ) -> tuple[set[bytes | None], bool]:
        """Return the keys with which `find` gets all spellings of some rows, and whether each has only one."""
        keys: set[bytes | None] = set(map(itemgetter(1), places))
        if self.has_canonical_keys(spelling):
            return keys, True
        return set(map(spelling.identify, self.find(keys, AS_STORED))), False

    def _first_position(self, record: Record) -> tuple[int, int]:
        return record.partition, _PREFIX.unpack_from(self._partitions[record.partition][record.key])[0]

    def passes(self, check: Check) -> bool:
        """Return whether a check accepts the rows that existed at its first use, and all later records."""
        if check.name not in self._checks:
            self._checks[check.name] = check if all(map(check.accepts, self.parts())) else None
        return self._checks[check.name] is not None

    def parts(self) -> Iterator[Columns]:
        """Yield all records in batches. They are not in the order of their offsets."""
        for number, rows in sorted(self._partitions.items()):
            keys = iter(rows)
            entries = iter(rows.values())
            while batch := list(islice(entries, _BATCH_ROWS)):
                yield self.unpacked(number, list(islice(keys, len(batch))), batch)

    @property
    def count(self) -> int:
        return sum(map(len, self._partitions.values()))

    def keys(self) -> Iterator[bytes]:
        return chain.from_iterable(self._partitions.values())

    def packed(self, number: int, keys: Iterable[bytes]) -> list[bytes]:
        """Return the objects that hold the last records of some keys in a partition. Keeping them copies nothing."""
        return list(map(self._partitions[number].__getitem__, keys))

    def unpacked(self, number: int, keys: Sequence[bytes], packed: Sequence[bytes]) -> Columns:
        """Return the records of a result of `packed`. Unlike the other methods, any thread may call this."""
        if not packed:
            return Columns(self.topic, number, ())
        _, offsets, times, headers, deleted = zip(*map(_PREFIX.unpack_from, packed), strict=True)
        start = _PREFIX.size
        values = [
            None if is_deleted else row[start:] for row, is_deleted in zip(packed, deleted, strict=True)
        ]
        return Columns(
            self.topic,
            number,
            offsets,
            list(times),
            list(keys),
            values,
            list(map(self.distinct_headers.__getitem__, headers)),
        )

    def value_map(self, selector: Selector, limit_bytes: int) -> ValueMap | None:
        """Return a map, which is created if it fits into memory. The caller maps its `unmapped` rows."""
        name = selector.name
        if name not in self.maps or self.maps[name].definition != selector.definition:
            self.maps.pop(name, None)
            if self.size_bytes + self.mapped_bytes + ENTRY_BYTES * self.count > limit_bytes:
                return None
            places = (zip(repeat(number), rows) for number, rows in self._partitions.items())
            self.maps[name] = ValueMap(chain.from_iterable(places), selector.definition)
        return self.maps[name]

    @property
    def mapped_bytes(self) -> int:
        """The memory of the maps."""
        return len(self.maps) * ENTRY_BYTES * self.count

    def unmapped(self, value_map: ValueMap) -> list[PackedRows]:
        """Return the rows that a map lacks, in batches. Deleted ones are removed from the map at once."""
        by_partition: dict[int, list[bytes]] = defaultdict(list)
        for place in list(value_map.unmapped):
            if self._partitions[place[0]][place[1]][_IS_DELETED]:
                value_map.remove(place)
            else:
                by_partition[place[0]].append(place[1])
        return [
            (number, batch, self.packed(number, batch))
            for number, keys in by_partition.items()
            for batch in batched(keys, _BATCH_ROWS, strict=False)
        ]

    def put_values(self, value_map: ValueMap, batch: PackedRows, values: Sequence[Any]) -> None:
        """Map a result of `unmapped` to its values, except for the rows that have changed again."""
        number, keys, packed = batch
        rows = self._partitions[number]
        for key, row, value in zip(keys, packed, values, strict=True):
            if rows[key] is row:
                value_map.put((number, key), value)

    def take_changed_keys(self) -> set[bytes]:
        """Return the keys that have been written since the last call, while there was a `cache`."""
        keys, self._changed_keys = self._changed_keys, set()
        return keys

    def trim_cache(self, limit_bytes: int, now_ms: int) -> None:
        """Drop the maps and the cache if the rows need their memory, or if they are unused.

        The cache is also dropped if building a new one is faster.
        """
        for name, value_map in list(self.maps.items()):
            if (
                now_ms - value_map.used_ms > CACHE_UNUSED_MS
                or self.size_bytes + self.mapped_bytes > limit_bytes
            ):
                del self.maps[name]
        cache = self.cache
        if cache is not None and (
            self.size_bytes + self.mapped_bytes + cache.size_bytes > limit_bytes
            or now_ms - cache.used_ms > CACHE_UNUSED_MS
            or len(self._changed_keys) > _BATCH_ROWS + self.count // 4
        ):
            self.cache = None
            self._changed_keys = set()

    def _number_of(self, headers: Headers) -> int:
        number = self._header_numbers.setdefault(headers, len(self.distinct_headers))
        if number == len(self.distinct_headers):
            self.distinct_headers.append(headers)
            self.size_bytes += sum(ROW_BYTES + len(value or b"") for _, value in headers)
        return number

    def _aliases_of(self, spelling: Spelling) -> dict[bytes | None, set[bytes]]:
        if spelling.name not in self._aliases:
            check_may_block()  # this decodes every key
            if len(self._aliases) >= _SPELLINGS_MAX:  # a program may create a new serde for each declaration
                del self._aliases[next(iter(self._aliases))]
            aliases: dict[bytes | None, set[bytes]] = defaultdict(set)
            for part in self.parts():
                self._add_aliases(part, spelling, aliases)
            self._aliases[spelling.name] = spelling, aliases
        return self._aliases[spelling.name][1]

    def _add_aliases(
        self, part: Columns, spelling: Spelling, aliases: dict[bytes | None, set[bytes]]
    ) -> None:
        for key, canonical in zip(part.keys or (), spelling.canonical_keys(part), strict=True):
            if key is not None and key != canonical and key not in aliases[canonical]:
                aliases[canonical].add(key)
                self.size_bytes += 2 * (len(key) + ROW_BYTES)


def _offset_of(packed: bytes) -> int:
    offset: int = _PREFIX.unpack_from(packed)[1]
    return offset


def _kept_headers(headers: Headers) -> Headers:
    """Return the headers that describe a record's encoding, or else the bare names of those that mark an import."""
    decoding = tuple(header for header in headers if header[0] in _DECODING_HEADERS)
    return decoding or tuple((name, None) for name, _ in headers if name in IMPORT_HEADERS)
