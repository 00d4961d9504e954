"""Export records and SQL results as CSV or JSON Lines, piece by piece."""

import csv
import io
from base64 import b64encode
from collections.abc import Iterable, Iterator, Sequence
from decimal import Decimal
from typing import Any, Final
lazy from tempfile import SpooledTemporaryFile

import msgspec

from streamlog import Record
from streamlog.files.column_types import types_of
from streamlog.ui.browsing.scanning import Ranges, Scanner
from streamlog.ui.browsing.values import Value, as_text, decode, decode_plain
from streamlog.ui.formatting import timestamp
lazy from streamlog import Cluster

PIECE_CHARACTERS: Final = 64 * 1024
COLUMNS: Final = ("partition", "offset", "timestamp", "key", "key_format", "value", "value_format", "headers")
FIELDS_MAX: Final = 2_000
SPOOL_BYTES: Final = 4 << 20


def matching(scanner: Scanner, ranges: Ranges) -> Iterator[Record]:
    """Yield all matching records, by partition and offset."""
    for _, _, records in scanner.batches(ranges):
        yield from records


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


def _with_fields(
    cluster: Cluster, scanner: Scanner, ranges: Ranges
) -> Iterator[tuple[Record, Value, dict[str, Any]]]:
    """Yield each matching record, its value, and the fields of its object or log line."""
    for number, offsets, records in scanner.batches(ranges):
        lines = None
        for record in records:
            value = decode(cluster, record)
            fields = value.parsed if isinstance(value.parsed, dict) else {}
            if value.format == "Text":
                if lines is None:
                    lines = scanner.columns([(number, offset) for offset in offsets])
                fields = lines.get((number, record.offset), {})
            elif types := types_of(record.headers):
                types.convert(fields)
            yield record, value, fields


def fields_as_csv(cluster: Cluster, scanner: Scanner, ranges: Ranges) -> Iterator[bytes]:
    """Write a column for each field. The last record can add one, so the rows wait in a temporary file.

    A value that is not an object, or whose fields exceed `FIELDS_MAX`, is also written whole, as `rowvalue`.
    """
    names: dict[str, None] = {}
    own_count = 4
    with SpooledTemporaryFile(SPOOL_BYTES) as spool:
        for record, value, fields in _with_fields(cluster, scanner, ranges):
            added = [name for name in fields if name not in names]
            names.update(dict.fromkeys(added[: FIELDS_MAX - len(names)]))
            key, key_format = _exported(decode(cluster, record, is_key=True))
            own: list[Any] = [record.partition, record.offset, timestamp(record.timestamp)]
            own += record.key if key_format == "base64" else key, None, None
            if not isinstance(value.parsed, dict) or (added and added[-1] not in names):
                own[4:], own_count = _exported(value), 6
            cells = {name: spreadsheet_safe(field) for name, field in fields.items()}
            spool.write(msgspec.json.encode([list(map(spreadsheet_safe, own)), cells]) + b"\n")
        spool.seek(0)
        columns = ["rowpartition", "rowoffset", "rowtime", "rowkey", "rowvalue", "rowformat"][:own_count]
        while names.keys() & columns:
            columns = [f"_{name}" for name in columns]
        rows = ([*own[:own_count], *map(cells.get, names)] for own, cells in map(msgspec.json.decode, spool))
        yield from _csv_pieces([*columns, *names], rows)


def spreadsheet_safe(value: Any) -> str:
    """Format a CSV cell. Text that a spreadsheet would run as a formula gets a leading apostrophe."""
    if value is None:
        return ""
    text = as_text(value).replace("\0", "\\x00")
    is_formula = text[:1] in ("\t", "\r", "\n") or text.lstrip()[:1] in ("=", "+", "-", "@")
    is_number = isinstance(value, (int, float, Decimal)) and text[-1].isdigit()  # unlike -inf
    return f"'{text}" if is_formula and not is_number else text


def as_csv(columns: Sequence[str], rows: Iterable[Iterable[Any]]) -> Iterator[bytes]:
    return _csv_pieces(columns, (map(spreadsheet_safe, row) for row in rows))


def _csv_pieces(columns: Sequence[str], safe_rows: Iterable[Iterable[str | None]]) -> Iterator[bytes]:
    buffer = io.StringIO()
    writer = csv.writer(buffer)
    writer.writerow(map(spreadsheet_safe, columns))
    for row in safe_rows:
        writer.writerow(row)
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
