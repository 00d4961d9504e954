"""`RowBatch`, the columnar batch of records that steps pass to each other.

    keys        the serialized keys
    values      the decoded values, or None if no step needs them, in which case `encoded` is set
    encoded     the serialized values, or None once a step has changed them
    timestamps  the event time of each record, in ms
    order       each row's position in its task's batch; never decreases, and identifies the input record
    olds        for a table, the value that each change replaces; otherwise None
    headers     the headers of each record, or None if no record has any

The first five columns and `newest_ms` may be given as functions, which are called on first access. A sink
that writes a store's changes unmodified accesses none of them, and uses the changelog records in `changes`.

Invariants:
 1. All columns that are present have the same length.
 2. Rows are in the order in which record-at-a-time processing would produce them.
 3. Columns may be shared, so steps create new lists instead of modifying them.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from itertools import compress
from operator import itemgetter
from typing import Any

from streamlog._native import speedups
lazy from streamlog.record import Headers
lazy from streamlog.streams.rows.records import ChangelogRecords
lazy from streamlog.streams.rows.typedefs import Value

type Later[T] = T | Callable[[], T]


_types_in = getattr(speedups, "types_in", None)


class RowBatch:
    """A batch of stream records or table changes, stored by column."""

    __slots__ = (
        *("_keys", "_values", "_encoded", "_timestamps", "_order"),
        *("olds", "_newest_ms", "changes", "headers"),
    )

    def __init__(
        self,
        keys: Later[list[bytes | None]],
        values: Later[list[Value] | None],
        encoded: Later[list[bytes | None] | None],
        timestamps: Later[list[int]],
        order: Later[Sequence[int]],
        olds: list[Value] | None = None,
        newest_ms: Later[int] | None = None,
        changes: Sequence[ChangelogRecords] | None = None,
        headers: Sequence[Headers] | None = None,
    ) -> None:
        """Wrap the columns. `changes` holds the same records as a store has just written them, if it has."""
        self._keys = keys
        self._values = values
        self._encoded = encoded
        self._timestamps = timestamps
        self._order = order
        self.olds = olds
        self._newest_ms = newest_ms
        self.changes = changes
        self.headers = headers

    @property
    def keys(self) -> list[bytes | None]:
        found = self._keys
        if callable(found):
            found = self._keys = found()
        return found

    @property
    def values(self) -> list[Value] | None:
        found = self._values
        if callable(found):
            found = self._values = found()
        return found

    @property
    def encoded(self) -> list[bytes | None] | None:
        found = self._encoded
        if callable(found):
            found = self._encoded = found()
        return found

    @property
    def timestamps(self) -> list[int]:
        found = self._timestamps
        if callable(found):
            found = self._timestamps = found()
        return found

    @property
    def order(self) -> Sequence[int]:
        found = self._order
        if callable(found):
            found = self._order = found()
        return found

    @property
    def newest_ms(self) -> int:
        """The highest timestamp. There must be at least one row."""
        found = self._newest_ms
        if found is None or callable(found):
            found = self._newest_ms = max(self.timestamps) if found is None else found()
        return found

    def __len__(self) -> int:
        if self.changes is not None:
            return sum([len(change.keys) for change in self.changes])
        return len(self.shown)

    def __repr__(self) -> str:
        return f"<Rows {list(zip(self.keys, self.shown, self.timestamps, strict=True))!r:.200}>"

    @property
    def shown(self) -> list[Value]:
        """The decoded values if available, or else the serialized ones. Both are None for a tombstone."""
        values = self.values
        return values if values is not None else self.encoded or []

    def where(self, chosen: Sequence[object]) -> RowBatch:
        """Return the rows whose element of `chosen` is true."""
        return self._each(lambda column: list(compress(column, chosen)))

    def at(self, indexes: Sequence[int]) -> RowBatch:
        """Return the rows at these indexes, in this order. Indexes may repeat."""
        if len(indexes) > 1:
            return self._each(lambda column: list(itemgetter(*indexes)(column)))
        return self._each(lambda column: [column[index] for index in indexes])

    def between(self, first: int, last: int) -> RowBatch:
        """Return the rows whose `order` is at least `first` and less than `last`."""
        order = self.order
        low, high = bisect_left(order, first), bisect_left(order, last)
        return self._each(lambda column: column[low:high])

    def with_values(self, values: list[Value], encoded: Later[list[bytes | None] | None] = None) -> RowBatch:
        """Return the same records with different values."""
        return RowBatch(
            self._keys,
            values,
            encoded,
            self._timestamps,
            self._order,
            newest_ms=self._newest_ms,
            headers=self.headers,
        )

    def with_timestamps(self, timestamps: list[int], newest_ms: int | None = None) -> RowBatch:
        """Return the same records with different timestamps. `newest_ms` is the highest, if it is known."""
        return RowBatch(
            self._keys,
            self._values,
            self._encoded,
            timestamps,
            self._order,
            newest_ms=newest_ms,
            headers=self.headers,
        )

    def with_keys(self, keys: list[bytes | None]) -> RowBatch:
        """Return the same records with different keys."""
        return RowBatch(
            keys,
            self.values,
            self.encoded,
            self._timestamps,
            self._order,
            self.olds,
            self._newest_ms,
            headers=self.headers,
        )

    def _each(self, change: Callable[[Any], list[Any]]) -> RowBatch:
        return RowBatch(
            lambda: change(self.keys),
            None if self.values is None else change(self.values),
            None if self.encoded is None else change(self.encoded),
            lambda: change(self.timestamps),
            lambda: change(self.order),
            None if self.olds is None else change(self.olds),
            headers=None if self.headers is None else change(self.headers),
        )


def running_max(timestamps: Iterable[int], newest_ms: int = -1) -> list[int]:
    """Return the highest timestamp so far at each position, starting from `newest_ms`."""
    return [newest_ms := time if time > newest_ms else newest_ms for time in timestamps]


def has_none(column: Iterable[object]) -> bool:
    """Return whether any element is None. Unlike `in`, this never calls `==`, which fails for NumPy arrays."""
    if _types_in is not None and (types := _types_in(column)) is not None:
        return type(None) in types
    for value in column:  # noqa: SIM110  (`any` with a generator is slower)
        if value is None:
            return True
    return False


def types_in(column: Sequence[object]) -> set[type]:
    """Return the exact types of the elements."""
    found: set[type] | None = None if _types_in is None else _types_in(column)
    return set(map(type, column)) if found is None else found


def joined(parts: Sequence[RowBatch]) -> RowBatch:
    """Concatenate rows."""
    if len(parts) == 1:
        return parts[0]
    has_values = all(part.values is not None for part in parts)
    has_encoded = all(part.encoded is not None for part in parts)
    headers = None
    if any(part.headers is not None for part in parts):
        headers = [headers for part in parts for headers in part.headers or [()] * len(part)]
    return RowBatch(
        lambda: _concatenated(part.keys for part in parts),
        _concatenated(part.values or () for part in parts) if has_values else None,
        _concatenated(part.encoded or () for part in parts) if has_encoded else None,
        lambda: _concatenated(part.timestamps for part in parts),
        lambda: _concatenated(part.order for part in parts),
        headers=headers,
    )


def _concatenated[T](columns: Iterable[Iterable[T]]) -> list[T]:
    whole: list[T] = []
    for column in columns:
        whole += column
    return whole


def merged(parts: Sequence[RowBatch]) -> RowBatch:
    """Interleave the rows of several streams by `order`. On a tie, the earlier part comes first."""
    if len(parts) == 1:
        return parts[0]
    all_rows = joined(parts)
    places = all_rows.order
    by_order = sorted(range(len(places)), key=places.__getitem__)  # stable, and fast on sorted runs
    return all_rows.at(by_order) if by_order != list(range(len(places))) else all_rows
