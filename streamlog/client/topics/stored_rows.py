"""The last record of each key in each partition of a topic, as bytes. This module does no I/O.

Tombstones are kept, because a key can have an older record in another partition (see `latest`).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Sequence
from itertools import chain, islice
from struct import Struct
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

import msgspec

from streamlog.client.reading.record_decoder import AS_STORED, Spelling
from streamlog.columns import Columns
from streamlog.files.column_types import HEADER, NATIVE_HEADER
from streamlog.files.imported_rows import IMPORT_HEADERS
from streamlog.record import Headers, Record
from streamlog.runtime.nonblocking import check_may_block

if TYPE_CHECKING:
    from streamlog.core.replica.replica import ReplicaState

ROW_BYTES: Final = 170
"""The memory of a row apart from its key and value: two objects, the prefix and an entry in a dict."""
_PREFIX: Final = Struct("<qqqI?")
"""The fields that are packed in front of a row's value.

They are the key's first offset, the record's offset, its timestamp, the index of its headers in a list, and whether
it is a tombstone. A tuple of these would double the memory of a row.
"""
CACHE_UNUSED_MS: Final = 600_000
"""The time after which a cache, or one of its columns, is dropped if no query has used it."""
_BATCH_ROWS: Final = 2_000
_SPELLINGS_MAX: Final = 8
_DECODING_HEADERS: Final = frozenset({"__key_schema_id", "__value_schema_id", HEADER, NATIVE_HEADER})


class Check(NamedTuple):
    """A condition on all records of a topic. Checks with equal names must give equal results."""

    name: Hashable
    accepts: Callable[[Columns], bool]


class Found(msgspec.Struct, frozen=True):
    """The result of a lookup."""

    records: list[Record]
    """The last record of each spelling of the keys in each partition, including tombstones."""
    views: Sequence[ReplicaState]
    is_regular: bool
    """Whether all records of the table have a key, and pass the lookup's check."""
    topic_id: str
    is_undecided: bool
    """Whether an open transaction has written to the key of an update."""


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
        self.has_tombstones = self.has_keyless_records = False
        self._partitions: dict[int, dict[bytes, bytes]] = defaultdict(dict)
        self.distinct_headers: list[Headers] = [()]
        self._header_numbers: dict[Headers, int] = {(): 0}
        self._aliases: dict[Hashable, tuple[Spelling, dict[bytes | None, set[bytes]]]] = {}
        """For each spelling, the stored keys that are not canonical, by their canonical key. Only they take memory."""
        self._checks: dict[Hashable, Check | None] = {}
        """The checks that have been requested, with None for those that have failed."""

    def add(self, part: Columns) -> None:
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
            number = self._number_of(_kept_headers(headers)) if headers else 0
            row = rows[key] = pack(first_offset, offset, timestamp, number, value is None) + (value or b"")
            growth += len(row)
        self.size_bytes += growth
        if self.cache is not None:
            self._changed_keys.update(key for key in part.keys or () if key is not None)
        self.has_tombstones |= None in (part.values or ())
        for spelling, aliases in self._aliases.values():
            self._add_aliases(part, spelling, aliases)
        for name, check in self._checks.items():
            if check is not None and not check.accepts(part):
                self._checks[name] = None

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

    def take_changed_keys(self) -> set[bytes]:
        """Return the keys that have been written since the last call, while there was a `cache`."""
        keys, self._changed_keys = self._changed_keys, set()
        return keys

    def trim_cache(self, limit_bytes: int, now_ms: int) -> None:
        """Drop the cache if the rows need its memory, if it is unused, or if building a new one is faster."""
        cache = self.cache
        if cache is not None and (
            self.size_bytes + cache.size_bytes > limit_bytes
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


def _kept_headers(headers: Headers) -> Headers:
    """Return the headers that describe a record's encoding, or else the bare names of those that mark an import."""
    decoding = tuple(header for header in headers if header[0] in _DECODING_HEADERS)
    return decoding or tuple((name, None) for name, _ in headers if name in IMPORT_HEADERS)
