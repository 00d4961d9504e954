"""Write topics to files as JSON Lines, CSV, TSV or plain text, optionally compressed.

The offsets are stored alongside the file, so each record appears exactly once; see `output_file.py`. If the file
is missing, all records are written again. If it was edited, new records are appended to the edited content.

A record's value is parsed as JSON, or else treated as a string. In CSV its fields are the columns, which come
from the file's header or, for a new file, from the first records. Strings that a spreadsheet would interpret
as a formula are prefixed with `'` by default.

Sources: https://jsonlines.org; RFC 4180 (CSV); OWASP, CSV Injection.
"""

from __future__ import annotations

import csv
import os
from collections.abc import Collection, Mapping
from functools import cached_property
from itertools import islice
from typing import Any, Final

import msgspec

from streamlog import pitfalls
from streamlog.connectors.databases.entries import ALTERNATE_KEY, KEY
from streamlog.connectors.files.lake_sink import Encoded, LakeSink
from streamlog.connectors.files.mixed_spellings import MixedSpellings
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
from streamlog.connectors.running.missing_columns import MissingColumns
from streamlog.connectors.running.refusals import Refused
from streamlog.connectors.running.schema_headers import key_schema, key_spellings, value_schema
from streamlog.connectors.running.sink import Batches, Sink
from streamlog.errors import ConfigError
from streamlog.errors.redacting import without_passwords
from streamlog.errors.wording import invalid_argument
from streamlog.files import FilePath, local_path, open_binary, open_text
from streamlog.files.change_headers import is_change, warn_of_exported_history
from streamlog.files.column_types import converter
from streamlog.files.csv_cells import SPREADSHEETS, csv_cell, csv_rows
from streamlog.files.json_numbers import LOSSLESS
from streamlog.files.json_paths import fields_of
from streamlog.files.source_tables import SourceTable
from streamlog.files.typed_columns import examples, read_cells
from streamlog.record import Record
from streamlog.values.numbers import ENCODER

_FLOATS: Final = msgspec.json.Decoder()

_SEPARATORS: Final = {"csv": (",", "\r\n"), "tsv": ("\t", "\n")}
"""The delimiter and the line ending of each format that has columns."""
FORMATS: Final = ("jsonl", *_SEPARATORS, "text")


def file(
    path: FilePath,
    format: str | None = None,
    *,
    escape_formulas: bool = True,
    include_keys: bool | None = None,
) -> FileSink | LakeSink:
    """Create a sink that appends records to a file.

    Args:
        path: The file to write. Objects in a bucket cannot be appended to, so a URL such as
            `"s3://bucket/orders"` is treated as a directory that receives one file per batch. A name that
            ends in `.gz`, `.bz2`, `.xz` or `.zst` selects compression.
        format: `"jsonl"`, `"csv"`, `"tsv"` or `"text"` (each value unchanged, followed by a newline). By default it
            follows the extension: CSV for `.csv`, TSV for `.tsv`, text for `.log` and `.txt`, and JSON Lines otherwise.
        escape_formulas: Whether to prefix a CSV or TSV cell with `'` if a spreadsheet would evaluate it, such as
            `=1+1` or `@ann`. Turn it off for files that only programs read.
        include_keys: Whether to write record keys, in the column or field `key`. By default, only CSV and TSV files
            of a declared topic have them.

    Raises:
        ConfigError: `format` is unknown, or is omitted for a path with a spreadsheet extension, or
            `path` is a URL with another scheme, or keys are requested for a text file.
    """
    if not isinstance(escape_formulas, bool):
        raise invalid_argument("escape_formulas", escape_formulas, "True or False")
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
    if include_keys not in (None, True, False) or (include_keys and chosen == "text"):
        raise invalid_argument("include_keys", include_keys, "False, or True for CSV, TSV and JSON Lines")
    if ending in UNSUPPORTED and format is None:
        message = f"the file sink cannot write {ending} files, so it writes JSON Lines"
        remedy = "Use a name such as .jsonl, .csv or .csv.gz"
        pitfalls.warn("output-format-differs", without_passwords(name), message, count=0, remedy=remedy)
    named = OutputFormat(chosen, compression, escape_formulas, include_keys)
    # An output whose positions record no format was started without TSV and compression.
    plain = format or ("jsonl" if compression or chosen == "tsv" else chosen)
    sink = (
        BucketSink(name, named, plain, may_be_parquet=format is None)
        if name.startswith(S3)
        else FileSink(local_path(name, "path", PLACES), named, plain)
    )
    sink.has_named_format = format is not None
    return sink


def _warn_of_format(output: str, format: str) -> None:
    message = f"it was started as plain {format}, so it keeps that format"
    pitfalls.warn("output-format-differs", without_passwords(output), message, count=0)


class BucketSink(LakeSink):
    """A sink that writes each batch to a new object, in the format in which the directory was started."""

    omits_keys = True

    def __init__(self, url: str, named: OutputFormat, plain: str, may_be_parquet: bool) -> None:
        super().__init__(store_at(url), _WholeFiles(named))
        self._url, self._named, self._plain = url, named, named._replace(name=plain, compression="")
        ending = os.path.splitext(url.partition("?")[0])[1]
        self._may_be_parquet = may_be_parquet and ending not in ("", ".csv", ".jsonl")
        self.include_keys = named.include_keys

    def has_key_as_text(self, record: Record) -> bool:
        return self.stores_keys_as_text or _has_keys(self._named, [record])

    def loses_key(self, record: Record) -> bool:
        return self.include_keys is None and self.reads is not None and not self.has_key_as_text(record)

    def positions(self) -> Mapping[str, int]:
        positions, named = super().positions(), _WholeFiles(self._named)
        started = [progress for progress in self._progress.values() if progress.suffix != named.suffix]
        if self._may_be_parquet and any(progress.columns for progress in started):
            self._use(ParquetFormat([], by_day=False))
            positions = super().positions()  # the format merges the column types
        else:
            self._use(_WholeFiles(self._plain) if started else named)
        if self._format.suffix != named.suffix:
            _warn_of_format(self._url, self._format.suffix[1:])
        return positions


class _WholeFiles:
    """An adapter that lets `LakeSink` write each batch as a separate JSON Lines, CSV or text file."""

    def __init__(self, format: OutputFormat) -> None:
        self.suffix = f".{format.name}{format.compression}"
        self.reads = _reads(format)
        self._format = format
        self._spellings = MixedSpellings()

    def encode(self, records: list[Record], columns: Mapping[str, str]) -> Encoded:
        # The columns come from these records, so none is rejected.
        content = _encoded(self._format, records, "", True)
        self._spellings.check(records)
        return {"": self._format.compress(content)}, {}


class FileSink(Sink):
    """A sink that appends records to a file and stores their offsets in a sidecar file."""

    keeps_positions = only_appends = omits_keys = True
    records_max = 10_000
    """The batch size. Each batch costs three fsync calls."""

    def __init__(self, path: str, named: OutputFormat, plain: str) -> None:
        self.reads = _reads(named)
        self._output = OutputFile(path, "" if (plain, "") == named[:2] else plain)
        self._named = named
        self._spellings = MixedSpellings()
        self._missing_columns = MissingColumns()
        self.include_keys = named.include_keys

    def column_kinds(self, record: Record) -> Mapping[str, str]:
        if self._format.name not in _SEPARATORS or not os.path.exists(self._output.path):
            return {}
        return dict.fromkeys(map(str.lower, _header(self._format, self._output.path)), "")

    def expect_defaults(self, example: Record, table: SourceTable) -> Collection[str]:
        header = self.column_kinds(example)
        return [column.name for column in table.added if not header or column.name.lower() in header]

    def has_key_as_text(self, record: Record) -> bool:
        return _has_keys(self._format, [record]) and not self._lacks_key_column

    def loses_key(self, record: Record) -> bool:
        return self.include_keys is None and self.reads is not None and not self.has_key_as_text(record)

    @cached_property
    def _lacks_key_column(self) -> bool:
        """Whether the file was started with a header that has no column for keys."""
        return self._format.name in _SEPARATORS and {KEY, ALTERNATE_KEY}.isdisjoint(
            _header(self._format, self._output.path)
        )

    @property
    def _format(self) -> OutputFormat:
        plain = self._output.plain_format
        return self._named._replace(name=plain, compression="") if plain else self._named

    def positions(self) -> Mapping[str, int]:
        positions = self._output.positions()
        self.reads = _reads(self._format)
        if self._format != self._named:
            _warn_of_format(self._output.path, self._format.name)
        return positions

    def check_written_records(self, connector: str, batches: Batches) -> None:
        for records in islice(batches, 1):  # the start of the file, which an earlier run wrote
            self._spellings.check(records or [])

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
            missing = self._missing_columns if self.omits_unknown_fields else None
            content = _encoded(self._format, records, path, start == 0, missing)
            self._output.append(file, start, content, positions, self._format)
        warn_of_exported_history(records)
        self._spellings.check(records)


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


def _encoded(
    format: OutputFormat,
    records: list[Record],
    path: str,
    is_new: bool,
    missing: MissingColumns | None = None,
) -> bytes:
    """Return the bytes to append to a file, before their compression.

    A field that a CSV file has no column for is reported to `missing`. Without that, it raises `Refused`.
    """
    if format.name in _SEPARATORS:
        return _csv_rows(format, records, path, is_new, missing).encode()
    if format.name == "text":
        return b"".join((record.value or b"") + b"\n" for record in records)
    if format.include_keys:
        return b"".join(_keyed_line(record) + b"\n" for record in records)
    return b"".join(_json_line(record.value) + b"\n" for record in records)


def _keyed_line(record: Record) -> bytes:
    """Return a JSON object of a record's key and fields. Any other value goes in the field `value`."""
    line = _json_line(record.value).strip()
    fields = fields_of(line) if line.startswith(b"{") else {"value": msgspec.Raw(line)}
    [(name, [key])] = _key_column([record], set(fields)).items()
    return ENCODER.encode({name: converter(key_schema(record).types.get("", "string"))(key), **fields})


def _json_line(value: bytes | None) -> bytes:
    if value is None:
        return b"null"
    is_multiline = b"\n" in value or b"\r" in value
    try:
        decoded = (LOSSLESS if is_multiline else _FLOATS).decode(value)
    except msgspec.DecodeError:
        return msgspec.json.encode(value.decode("utf-8", "replace"))
    return ENCODER.encode(decoded) if is_multiline else value


def _header(format: OutputFormat, path: str) -> list[str]:
    with open_text(path, errors="replace", newline="") as file:
        return next(filter(None, csv.reader(file, delimiter=_SEPARATORS[format.name][0])), [])


def _csv_rows(
    format: OutputFormat, records: list[Record], path: str, is_new: bool, missing: MissingColumns | None
) -> str:
    (delimiter, end), header = _SEPARATORS[format.name], [] if is_new else _header(format, path)
    # The deletion of a database row has no cells. The sink warns that the file keeps the row.
    records = [record for record in records if record.value is not None or not is_change(record.headers)]
    rows = (value if isinstance(value, dict) else {"value": value} for value in map(value_of, records))
    cells = read_cells([record.value for record in records], LOSSLESS, rows)
    described = [
        name for schema in map(value_schema, examples(records)) if schema for name in schema.described
    ]
    keys = _key_column(records, {*described, *cells.columns}) if _has_keys(format, records) else {}
    if format.include_keys and records and header and keys.keys().isdisjoint(header):
        raise OutputChangedError(
            f"{path} has no column for keys; delete it to write all records again with their keys"
        )
    fields = {csv_cell(name, format.escape_formulas): name for name in (*keys, *described, *cells.columns)}
    unknown = {
        row: title
        for title in reversed(fields)
        if header and title not in header
        for row in cells.rows_with(fields[title])
    }
    advice = "To continue with the new column, rename the file and create an empty one in its place"
    if unknown and missing is not None:
        names = [name for title, name in fields.items() if title not in header and name in cells.columns]
        missing.report(
            path, (name for name in names if cells.columns[name].count(None) < len(records)), advice
        )
    elif unknown:
        titles = ", ".join(header)
        raise Refused(
            (records[row], ValueError(f"{path} has no column {unknown[row]!r}; it has {titles}. {advice}"))
            for row in sorted(unknown)
        )
    by_name, columns = keys | cells.columns, []
    for title in header or fields:
        column = by_name.get(fields.get(title, title)) or [None] * len(records)
        if not {dict, list}.isdisjoint(map(type, column)):
            column = [
                ENCODER.encode(cell).decode() if isinstance(cell, (dict, list)) else cell for cell in column
            ]
        columns.append(column if header else [title, *column])
    return csv_rows(columns, end, delimiter, format.escape_formulas)


def _has_keys(format: OutputFormat, records: list[Record]) -> bool:
    """Return whether to write keys. A declared topic has them by default, since its class need not repeat them."""
    if format.include_keys is not None:
        return format.include_keys and bool(records)
    return format.name in _SEPARATORS and any(key_schema(record).is_declared for record in examples(records))


def _key_column(records: list[Record], fields: set[str]) -> dict[str, list[Any]]:
    keys = [None if record.key is None else key_spellings(record)[0] for record in records]
    return {ALTERNATE_KEY if KEY in fields else KEY: keys}
