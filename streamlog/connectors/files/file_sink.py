"""Write topics to files as JSON Lines, CSV, TSV or plain text, optionally compressed.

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
from functools import partial
from typing import Any, Final

import msgspec

from streamlog import pitfalls
from streamlog.connectors.files.lake_sink import Encoded, LakeSink
from streamlog.connectors.files.output_file import OutputChangedError, OutputFile
from streamlog.connectors.files.output_formats import (
    COMPRESSIONS,
    ENDINGS,
    UNSUPPORTED,
    OutputFormat,
    endings_of,
)
from streamlog.connectors.files.parquet_sink import ParquetFormat
from streamlog.connectors.files.stores import PLACES, S3, store_at
from streamlog.connectors.running.refusals import Refusal, Refused
from streamlog.connectors.running.schema_headers import value_schema
from streamlog.connectors.running.sink import Sink
from streamlog.errors import ConfigError
from streamlog.errors.redacting import without_passwords
from streamlog.files import FilePath, local_path, open_binary, open_text
from streamlog.files.change_headers import is_change, warn_of_exported_history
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
            `"s3://bucket/orders"` is treated as a directory that receives one file per batch. A name that
            ends in `.gz`, `.bz2`, `.xz` or `.zst` selects compression.
        format: `"jsonl"`, `"csv"`, `"tsv"` or `"text"` (each value unchanged, followed by a newline). By default it
            follows the extension: CSV for `.csv`, TSV for `.tsv`, text for `.log` and `.txt`, and JSON Lines otherwise.

    Raises:
        ConfigError: `format` is unknown, or is omitted for a path with a spreadsheet extension, or
            `path` is a URL with another scheme.
    """
    name = os.path.expanduser(os.fspath(path))
    ending, compression = endings_of(name)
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
    if ending in UNSUPPORTED and format is None:
        message = f"the file sink cannot write {ending} files, so it writes JSON Lines"
        remedy = "Use a name such as .jsonl, .csv or .csv.gz"
        pitfalls.warn("output-format-differs", without_passwords(name), message, count=0, remedy=remedy)
    named = OutputFormat(chosen, compression)
    earlier = OutputFormat(format or ("jsonl" if compression or chosen == "tsv" else chosen))
    if name.startswith(S3):
        return BucketSink(name, named, earlier, may_be_parquet=format is None)
    return FileSink(local_path(name, "path", PLACES), named, earlier)


def _warn_of_format(output: str, format: str) -> None:
    message = f"an earlier release started it as plain {format}, so it keeps that format"
    pitfalls.warn("output-format-differs", without_passwords(output), message, count=0)


class BucketSink(LakeSink):
    """A sink that writes each batch to a new object, in the format in which the directory was started."""

    omits_keys = True

    def __init__(self, url: str, named: OutputFormat, earlier: OutputFormat, may_be_parquet: bool) -> None:
        super().__init__(store_at(url), _WholeFiles(named))
        self._url, self._named, self._earlier = url, named, earlier
        ending = os.path.splitext(url.partition("?")[0])[1]
        self._may_be_parquet = may_be_parquet and ending not in ("", ".csv", ".jsonl")

    def positions(self) -> Mapping[str, int]:
        positions, named = super().positions(), _WholeFiles(self._named)
        started = [progress for progress in self._progress.values() if progress.suffix != named.suffix]
        if self._may_be_parquet and any(progress.columns for progress in started):
            self._use(ParquetFormat([], by_day=False))
            positions = super().positions()  # the format merges the column types
        else:
            self._use(_WholeFiles(self._earlier) if started else named)
        if self._format.suffix != named.suffix:
            _warn_of_format(self._url, self._format.suffix[1:])
        return positions


class _WholeFiles:
    """An adapter that lets `LakeSink` write each batch as a separate JSON Lines, CSV or text file."""

    def __init__(self, format: OutputFormat) -> None:
        self.suffix = f".{format.name}{format.compression}"
        self.reads = _reads(format)
        self._format = format

    def encode(self, records: list[Record], columns: Mapping[str, str]) -> Encoded:
        # The columns come from these records, so none is rejected.
        content, _ = FORMATS[self._format.name](records, "", True)
        return {"": self._format.compress(content)}, {}


class FileSink(Sink):
    """A sink that appends records to a file and stores their offsets in a sidecar file."""

    keeps_positions = only_appends = omits_keys = True
    records_max = 10_000
    """The batch size. Each batch costs three fsync calls."""

    def __init__(self, path: str, named: OutputFormat, earlier: OutputFormat) -> None:
        """Create the sink. `earlier` is the format that releases without TSV and compression chose for this path."""
        self.reads = _reads(named)
        self._output = OutputFile(path)
        self._named, self._earlier = named, earlier

    @property
    def _format(self) -> OutputFormat:
        return self._named if self._output.follows_name else self._earlier

    def positions(self) -> Mapping[str, int]:
        positions = self._output.positions()
        self.reads = _reads(self._format)
        if self._format != self._named:
            _warn_of_format(self._output.path, self._format.name)
        return positions

    def write(self, records: list[Record], positions: Mapping[str, int]) -> None:
        """Append records, then store the offsets.

        Raises:
            Refused: Some records were rejected. No records have been written.
            OutputChangedError: Appending would corrupt the file or duplicate records.
        """
        path = self._output.path
        with self._output.locked() as file:
            start = self._output.recover(file)
            _check_encoding(path, COMPRESSIONS.get(self._format.compression))
            content, refused = FORMATS[self._format.name](records, path, start == 0)
            if refused:
                raise Refused(refused)
            self._output.append(file, start, content, positions, self._format)
        warn_of_exported_history(records)


def _reads(format: OutputFormat) -> str | None:
    return None if format.name == "text" else "json"


def _check_encoding(path: str, compression: str | None) -> None:
    """Reject a file that has another compression, or is not UTF-8 according to its byte order mark."""
    found: set[str] = set()
    with open_binary(path, lambda _, conversions: found.update(conversions.split(", "))) as file:
        is_empty = not file.read(1) and not found
    expected = {f"{compression} decompressed"} if compression else set()
    if not is_empty and found - {"byte order mark dropped"} != expected:
        form = f"UTF-8 with {compression} compression" if compression else "plain UTF-8"
        raise OutputChangedError(
            f"cannot append to {path} because of its compression or encoding; save it as {form}"
        )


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


def _csv_rows(
    delimiter: str, end: str, records: list[Record], path: str, is_new: bool
) -> tuple[bytes, list[Refusal]]:
    rows: list[bytes] = []
    refused: list[Refusal] = []
    columns: list[str] = []
    if not is_new:
        with open_text(path, errors="replace", newline="") as file:
            columns = next(filter(None, csv.reader(file, delimiter=delimiter)), [])
    # The deletion of a database row has no cells. The sink warns that the file keeps the row.
    records = [record for record in records if record.value is not None or not is_change(record.headers)]
    cells_of = [_cells(record) for record in records]
    if not columns and records:
        described = [map(csv_cell, schema.described) for schema in map(value_schema, records) if schema]
        columns = list(dict.fromkeys(name for cells in (*described, *cells_of) for name in cells))
        if not columns:  # all objects are empty, so the columns are not known yet
            return b"", []
        rows.append(csv_row(columns, end, delimiter).encode())
    for record, cells in zip(records, cells_of, strict=True):
        unknown = [name for name in cells if name not in columns]
        if unknown:
            message = f"{path} has no column {unknown[0]!r}; it has {', '.join(columns)}"
            refused.append((record, ValueError(message)))
        else:
            rows.append(csv_row(map(cells.get, columns), end, delimiter).encode())
    return b"".join(rows), refused


def _cells(record: Record) -> dict[str, Any]:
    """Return a record's fields by column name."""
    value = value_of(record)
    fields = value if isinstance(value, dict) else {"value": value}
    return {
        csv_cell(name): ENCODER.encode(field).decode() if isinstance(field, (dict, list)) else field
        for name, field in fields.items()
    }


FORMATS: Final[Mapping[str, Encode]] = {
    "jsonl": _json_lines,
    "csv": partial(_csv_rows, ",", "\r\n"),
    "tsv": partial(_csv_rows, "\t", "\n"),
    "text": _text_lines,
}
