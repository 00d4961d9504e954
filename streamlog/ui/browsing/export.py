"""Export records and SQL results as CSV or JSON Lines, piece by piece."""

from __future__ import annotations

import csv
import io
from base64 import b64encode
from collections.abc import Iterable, Iterator, Sequence
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final

import msgspec

from streamlog import Record
from streamlog.ui.browsing.scanning import Ranges, Scanner
from streamlog.ui.browsing.values import Value, as_text, decode, decode_plain
from streamlog.ui.formatting import timestamp

if TYPE_CHECKING:
    from streamlog import Cluster

SLICE: Final = 50_000
PIECE_CHARACTERS: Final = 64 * 1024
COLUMNS: Final = ("partition", "offset", "timestamp", "key", "key_format", "value", "value_format", "headers")


def matching(scanner: Scanner, ranges: Ranges) -> Iterator[Record]:
    """Yield all matching records, by partition and offset."""
    for number, (start, end) in sorted(ranges.items()):
        for first in range(start, end, SLICE):
            found = scanner.scan({number: (first, min(end, first + SLICE))})[number]
            yield from scanner.fetch(number, [offset for offset, _ in found])


def _exported(value: Value) -> tuple[str | None, str]:
    """Return a complete key or value as text, and its format: "null", "text", "json" or "base64"."""
    if value.raw is None:
        return None, "null"
    if value.format == "Binary":
        return b64encode(value.raw).decode(), "base64"
    return (value.json or value.raw).decode(), "text" if value.json is None else "json"


def record_row(cluster: Cluster, record: Record) -> list[Any]:
    """Return the values of `COLUMNS` for a record."""
    headers = [[name, *_exported(decode_plain(value))] for name, value in record.headers]
    key, value = _exported(decode(cluster, record, is_key=True)), _exported(decode(cluster, record))
    return [record.partition, record.offset, timestamp(record.timestamp), *key, *value, headers]


def spreadsheet_safe(value: Any) -> str:
    """Format a CSV cell. Text that a spreadsheet would run as a formula gets a leading apostrophe."""
    if value is None:
        return ""
    text = as_text(value).replace("\0", "\\x00")
    is_formula = text[:1] in ("\t", "\r", "\n") or text.lstrip()[:1] in ("=", "+", "-", "@")
    return f"'{text}" if is_formula and not isinstance(value, (int, float, Decimal)) else text


def as_csv(columns: Sequence[str], rows: Iterable[Iterable[Any]]) -> Iterator[bytes]:
    buffer = io.StringIO()
    writer = csv.writer(buffer)
    writer.writerow(map(spreadsheet_safe, columns))
    for row in rows:
        writer.writerow(map(spreadsheet_safe, row))
        if buffer.tell() > PIECE_CHARACTERS:
            yield buffer.getvalue().encode(errors="backslashreplace")
            buffer.seek(0)
            buffer.truncate()
    yield buffer.getvalue().encode(errors="backslashreplace")


def as_json_lines(columns: Sequence[str], rows: Iterable[Iterable[Any]]) -> Iterator[bytes]:
    """Write an object per row. A key or value whose format is "json" is included as JSON, not as a string."""
    piece = bytearray()
    for row in rows:
        fields = dict(zip(columns, row, strict=True))
        for name in ("key", "value"):
            if fields.get(f"{name}_format") == "json":
                fields[name] = msgspec.Raw(fields[name].replace("\n", " ").replace("\r", " "))
        piece += msgspec.json.encode(fields) + b"\n"
        if len(piece) > PIECE_CHARACTERS:
            yield bytes(piece)
            piece.clear()
    yield bytes(piece)
