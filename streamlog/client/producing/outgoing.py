"""Outgoing records in columnar form, so that computing sizes and slicing take one call per column."""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from itertools import accumulate, repeat
from operator import add
from typing import Any, Final, NamedTuple

from streamlog._native import speedups
from streamlog.record import Headers

RECORD_OVERHEAD_BYTES: Final = 8
"""Estimated size of a record in a columnar batch, excluding its key and value."""

_JOINED_BYTES_MAX: Final = 256
"""Value length above which joining the values is slower than summing their lengths."""


class Outgoing(NamedTuple):
    """Records to be sent, as columns of equal length."""

    keys: list[bytes | None]
    values: list[bytes | None]
    timestamps: int | list[int]
    """One timestamp for all records, or one per record."""
    headers: list[Headers] | None = None

    def between(self, start: int, end: int) -> Outgoing:
        timestamps = self.timestamps
        headers = self.headers
        return Outgoing(
            self.keys[start:end],
            self.values[start:end],
            timestamps[start:end] if isinstance(timestamps, list) else timestamps,
            headers and headers[start:end],
        )

    def chosen(self, indexes: list[int]) -> Outgoing:
        keys, values, timestamps, headers = self
        return Outgoing(
            _chosen(keys, indexes),
            _chosen(values, indexes),
            _chosen(timestamps, indexes) if isinstance(timestamps, list) else timestamps,
            headers and _chosen(headers, indexes),
        )

    def sizes(self) -> list[int]:
        """Return the estimated size of each record in a batch."""
        sizes = record_sizes(self.keys, self.values)
        if self.headers is None:
            return sizes
        return list(map(add, sizes, of_each(headers_bytes, self.headers)))

    def size_bytes(self) -> int:
        """Return the sum of `sizes()`, computed more cheaply."""
        size_bytes = (
            column_bytes(self.keys) + column_bytes(self.values) + RECORD_OVERHEAD_BYTES * len(self.values)
        )
        return size_bytes + (0 if self.headers is None else sum(of_each(headers_bytes, self.headers)))

    def pieces(self, size_bytes: int, capacity_bytes: int) -> Iterator[tuple[Outgoing, int]]:
        """Yield `(piece, size)` pairs. Each piece is at most `capacity_bytes` in size or is a single record.

        `size_bytes` is the total size. If it fits, individual records are not measured.
        """
        if size_bytes <= capacity_bytes:
            yield self, size_bytes
            return
        ends = list(accumulate(self.sizes()))
        start = 0
        taken = 0
        while start < len(ends):
            end = max(bisect_right(ends, taken + capacity_bytes, start), start + 1)
            yield self.between(start, end), ends[end - 1] - taken
            start = end
            taken = ends[end - 1]


def _chosen[ResultT](column: list[ResultT], indexes: list[int]) -> list[ResultT]:
    return [column[index] for index in indexes]


def column_bytes(column: list[bytes | None]) -> int:
    """Return the total number of bytes in a column of keys or values."""
    if speedups is not None:
        size_bytes: int | None = speedups.column_bytes(column)
        if size_bytes is not None:
            return size_bytes
    try:
        if len(column[0]) <= _JOINED_BYTES_MAX:  # type: ignore[arg-type]
            return len(b"".join(column))  # type: ignore[arg-type]  # twice as fast as summing the lengths
        return sum(map(len, column))  # type: ignore[arg-type]
    except TypeError:  # some are None; checking beforehand would cost as much as failing
        return sum(map(len, filter(None, column)))


def record_sizes(keys: list[bytes | None], values: list[bytes | None]) -> list[int]:
    """Return the estimated size of each record in a batch."""
    try:
        contents: Iterator[int] = map(len, values)  # type: ignore[arg-type]
        if any(keys):
            contents = map(add, map(len, keys), contents)  # type: ignore[arg-type]
        return list(map(add, contents, repeat(RECORD_OVERHEAD_BYTES)))
    except TypeError:  # some are None: see `column_bytes`
        return [
            RECORD_OVERHEAD_BYTES + len(key or b"") + len(value or b"")
            for key, value in zip(keys, values, strict=True)
        ]


def of_each[ResultT](function: Callable[[Any], ResultT], headers: Iterable[Any]) -> Iterator[ResultT]:
    """Apply `function` to each record's headers.

    Consecutive records that share one headers object, such as the lines of a file, need only one call.
    """
    last: object = function
    for header in headers:
        if header is not last:
            last = header
            result = function(header)
        yield result


def headers_bytes(headers: Headers) -> int:
    """Estimate the number of bytes that headers add to a batch."""
    size = 0
    for name, data in headers:  # `sum` with a generator takes twice as long for a few headers
        size += len(name) + (0 if data is None else len(data)) + 4
    return size
