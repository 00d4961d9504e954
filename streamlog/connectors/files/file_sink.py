"""Write topics to files as JSON Lines, CSV or plain text.

The offsets are stored alongside the file, so each record appears exactly once; see `output_file.py`. If the file
is missing, all records are written again. If it was edited, new records are appended to the edited content.

A record's value is parsed as JSON, or else treated as a string. In CSV its fields are the columns, which come
from the file's header or, for a new file, from the first records. Strings that a spreadsheet would interpret
as a formula are prefixed with `'`.

Sources: https://jsonlines.org; RFC 4180 (CSV); OWASP, CSV Injection.
"""

from __future__ import annotations

import csv
import os
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec

from streamlog.connectors.files.lake_sink import Encoded, LakeSink
from streamlog.connectors.files.output_file import OutputChangedError, OutputFile
from streamlog.connectors.files.stores import PLACES, S3, store_at
from streamlog.connectors.running.refusals import Refusal, Refused
from streamlog.connectors.running.sink import Sink
from streamlog.errors import ConfigError
from streamlog.files import FilePath, local_path, open_binary, open_text
from streamlog.files.csv_cells import SPREADSHEETS, csv_cell, csv_row
from streamlog.files.json_numbers import LOSSLESS
from streamlog.record import Record
from streamlog.values.numbers import ENCODER

_FLOATS: Final = msgspec.json.Decoder()

Encode = Callable[[list[Record], str, bool], tuple[bytes, list[Refusal]]]
"""A function `(records, path, is_empty)` that returns the bytes to append and the rejected records."""


def file(path: FilePath, format: str | None = None) -> FileSink | LakeSink:
    """Create a sink that appends records to a file.

    Args:
        path: The file to write. Objects in a bucket cannot be appended to, so a URL such as
            `"s3://bucket/orders"` is treated as a directory that receives one file per batch.
        format: `"jsonl"`, `"csv"` or `"text"` (each value unchanged, followed by a newline). By default it
            follows the extension: CSV for `.csv`, text for `.log` and `.txt`, and JSON Lines otherwise.

    Raises:
        ConfigError: `format` is unknown, or is omitted for a path with a spreadsheet extension, or
            `path` is a URL with another scheme.
    """
    name = os.path.expanduser(os.fspath(path))
    ending = os.path.splitext(name.partition("?")[0])[1].lower()
    if ending in SPREADSHEETS and format is None:
        raise ConfigError(
            f"{name}: spreadsheet files cannot be written; use a name that ends in .csv",
            option="path",
            value=name,
            allowed=".csv",
        )
    chosen = format or ENDINGS.get(ending, "jsonl")
    if chosen not in FORMATS:
        allowed = ", ".join(map(repr, FORMATS))
        raise ConfigError(
            f"format={format!r}; allowed: {allowed}", option="format", value=format, allowed=allowed
        )
    encode = FORMATS[chosen]
    if name.startswith(S3):
        return LakeSink(store_at(name), _WholeFiles(f".{chosen}", encode))
    return FileSink(local_path(name, "path", PLACES), encode)


class _WholeFiles:
    """An adapter that lets `LakeSink` write each batch as a separate JSON Lines, CSV or text file."""

    def __init__(self, suffix: str, encode: Encode) -> None:
        self.suffix = suffix
        self.reads = None if encode is _text_lines else "json"
        self._encode = encode

    def encode(self, records: list[Record], columns: Mapping[str, str]) -> Encoded:
        content, _ = self._encode(
            records, "", True
        )  # the columns come from these records, so none is rejected
        return {"": content}, {}


class FileSink(Sink):
    """A sink that appends records to a file and stores their offsets in a sidecar file."""

    keeps_positions = True
    records_max = 10_000
    """The batch size. Each batch costs three fsync calls."""

    def __init__(self, path: str, encode: Encode) -> None:
        self.reads = None if encode is _text_lines else "json"
        self._output = OutputFile(path)
        self._encode = encode

    def positions(self) -> Mapping[str, int]:
        return self._output.positions()

    def write(self, records: list[Record], positions: Mapping[str, int]) -> None:
        """Append records, then store the offsets.

        Raises:
            Refused: Some records were rejected. No records have been written.
            OutputChangedError: Appending would corrupt the file or duplicate records.
        """
        path = self._output.path
        with self._output.locked() as file:
            start = self._output.recover(file)
            _check_is_plain(path)
            content, refused = self._encode(records, path, start == 0)
            if refused:
                raise Refused(refused)
            self._output.append(file, start, content, positions)


def _check_is_plain(path: str) -> None:
    """Reject a file that is compressed or is not UTF-8 according to its byte order mark."""

    def reject(_: str, conversions: str) -> None:
        if conversions != "byte order mark dropped":
            raise OutputChangedError(
                f"cannot append to {path} because it is compressed, UTF-16 or UTF-32; save it as plain UTF-8"
            )

    with open_binary(path, reject) as file:
        file.read(1)


def value_of(record: Record) -> Any:
    """Return a record's value parsed as JSON, or as a string if it is not valid JSON."""
    if record.value is None:
        return None
    try:
        return LOSSLESS.decode(record.value)
    except msgspec.DecodeError:
        return record.value.decode("utf-8", "replace")


def _json_lines(records: list[Record], path: str, is_new: bool) -> tuple[bytes, list[Refusal]]:
    return b"".join(_json_line(record.value) + b"\n" for record in records), []


def _json_line(value: bytes | None) -> bytes:
    if value is None:
        return b"null"
    is_multiline = b"\n" in value or b"\r" in value
    try:
        decoded = (LOSSLESS if is_multiline else _FLOATS).decode(value)
    except msgspec.DecodeError:
        return msgspec.json.encode(value.decode("utf-8", "replace"))
    return ENCODER.encode(decoded) if is_multiline else value


def _text_lines(records: list[Record], path: str, is_new: bool) -> tuple[bytes, list[Refusal]]:
    return b"".join((record.value or b"") + b"\n" for record in records), []


def _csv_rows(records: list[Record], path: str, is_new: bool) -> tuple[bytes, list[Refusal]]:
    rows: list[bytes] = []
    refused: list[Refusal] = []
    columns: list[str] = []
    if not is_new:
        with open_text(path, errors="replace", newline="") as file:
            columns = next(filter(None, csv.reader(file)), [])
    cells_of = [_cells(record) for record in records]
    if not columns and records:
        columns = list(dict.fromkeys(name for cells in cells_of for name in cells))
        if not columns:  # all objects are empty, so the columns are not known yet
            return b"", []
        rows.append(csv_row(columns).encode())
    for record, cells in zip(records, cells_of, strict=True):
        unknown = [name for name in cells if name not in columns]
        if unknown:
            message = f"{path} has no column {unknown[0]!r}; it has {', '.join(columns)}"
            refused.append((record, ValueError(message)))
        else:
            rows.append(csv_row(cells.get(name) for name in columns).encode())
    return b"".join(rows), refused


def _cells(record: Record) -> dict[str, Any]:
    """Return a record's fields by column name."""
    value = value_of(record)
    fields = value if isinstance(value, dict) else {"value": value}
    return {
        csv_cell(name): ENCODER.encode(field).decode() if isinstance(field, (dict, list)) else field
        for name, field in fields.items()
    }


FORMATS: Final[Mapping[str, Encode]] = {"jsonl": _json_lines, "csv": _csv_rows, "text": _text_lines}
ENDINGS: Final = {".csv": "csv", ".log": "text", ".txt": "text"}
