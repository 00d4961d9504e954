"""Encode and decode the columns and the window that are stored in a record key.

    One column        as text: /cart
    Several columns   as JSON: ["/cart",5]
    Time window       followed by the window start: /cart@1700000000000
    Session window    followed by the first and last millisecond: /cart@0-2000

With key_format='KAFKA', a single numeric column uses the binary form of Kafka's serializers.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import pack
from typing import Any, Final

import msgspec

from streamlog.sql.columns.plan import WINDOW_COLUMNS
from streamlog.sql.columns.topic_source import NUMBERS, Block, identifying, plain, with_bytes
from streamlog.sql.functions.types import BIGINT, SqlType

IN_KEYS: Final = (
    *("STRING", "BOOLEAN", "INTEGER", "BIGINT", "DOUBLE", "DECIMAL", "DATE", "TIME", "TIMESTAMP"),
)
"""Types whose values can be recovered from the text of a key."""


class Keys(msgspec.Struct, frozen=True):
    """The layout of a topic's record keys."""

    columns: tuple[tuple[str, SqlType], ...] = ()
    format: str = "PLAIN"
    window_ms: int | None = None
    """The window size for windowed keys. It is 0 for session windows, whose keys include their end."""

    @property
    def names(self) -> list[str]:
        return [name for name, _ in self.columns]

    @property
    def types(self) -> dict[str, SqlType]:
        """The types of all columns that are read from the key, including the window bounds."""
        return dict(self.columns) | ({} if self.window_ms is None else dict.fromkeys(WINDOW_COLUMNS, BIGINT))

    def read(self, keys: Sequence[bytes | None], names: Sequence[str]) -> Block:
        """Decode the named columns from record keys. Names that are not part of the key are ignored."""
        found: Block = {}
        if self.types.keys().isdisjoint(names):
            return found
        if self.window_ms is not None:
            keys, found = without_windows(keys, self.window_ms)
        wanted = set(self.names).intersection(names)
        if wanted and len(self.columns) == 1:
            found[self.columns[0][0]] = plain(keys, self.columns[0][1], self.format == "KAFKA")
        elif wanted:
            columns = (
                zip(*_arrays(keys, len(self.columns)), strict=True) if keys else [() for _ in self.columns]
            )
            for (name, type), column in zip(self.columns, columns, strict=True):
                found[name] = identifying(with_bytes(column, type), type)
        return {name: found[name] for name in names if name in found}

    def write(self, columns: Sequence[Sequence[Any]]) -> list[bytes | None]:
        """Encode the values of the key columns as one record key per row."""
        if len(self.columns) == 1:
            return [stored(one, self.columns[0][1], self.format) for one in columns[0]]
        return [msgspec.json.encode(row) for row in zip(*columns, strict=True)]


def stored(value: Any, type: SqlType, format: str) -> bytes | None:
    """Serialize one value as a record key, or as a single-column record value."""
    if value is None or isinstance(value, bytes):
        return value
    if format == "KAFKA" and type.name in NUMBERS:
        return pack(NUMBERS[type.name], value)
    value = msgspec.to_builtins(value)  # Dates and times become strings.
    return value.encode() if isinstance(value, str) else msgspec.json.encode(value, order="deterministic")


def _arrays(keys: Sequence[bytes | None], size: int) -> list[Sequence[Any]]:
    """Decode multi-column keys. A malformed key yields NULL in every column."""
    try:
        rows: list[Any] = msgspec.json.decode(b"[" + b",".join(keys) + b"]")  # type: ignore[arg-type]
        if all(type(row) is list and len(row) == size for row in rows):
            return rows
    except (TypeError, msgspec.DecodeError):
        pass
    return [_array(key, size) for key in keys]


def _array(key: bytes | None, size: int) -> Sequence[Any]:
    try:
        row = None if key is None else msgspec.json.decode(key)
    except msgspec.DecodeError:
        row = None
    return row if isinstance(row, list) and len(row) == size else [None] * size


def without_windows(keys: Sequence[bytes | None], size_ms: int) -> tuple[list[bytes | None], Block]:
    """Split windowed keys into the plain keys and the window start and end columns."""
    parts = [(None, b"", b"") if key is None else key.rpartition(b"@") for key in keys]
    marks = {mark for _, _, mark in parts}
    spans = {mark: _span(mark, size_ms) for mark in marks}
    found = [spans[mark] for _, _, mark in parts]
    starts, ends = zip(*found, strict=True) if found else ((), ())
    return [key for key, _, _ in parts], dict(zip(WINDOW_COLUMNS, (starts, ends), strict=True))


def _span(mark: bytes, size_ms: int) -> tuple[int | None, int | None]:
    start, _, last = mark.partition(b"-")
    if not start.isdigit() or (last and not last.isdigit()):
        return None, None
    return int(start), int(last) + 1 if last else int(start) + size_ms
