"""Write topics to files as JSON Lines, CSV, TSV or plain text, optionally compressed.

The offsets are stored alongside the file, so each record appears exactly once; see `output_file.py`. If the file
is missing, all records are written again. If it was edited, new records are appended to the edited content.
The file of a table is replaced when its rows change; see `running/table_export.py`.

A record's value is parsed as JSON, or else treated as a string. In CSV its fields are the columns, which come
from the file's header or, for a new file, from the first records. A later field extends the sink's own file.
Strings that a spreadsheet would interpret as a formula are prefixed with `'` by default.

Sources: https://jsonlines.org; RFC 4180 (CSV); OWASP, CSV Injection.
"""

import csv
import os
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import islice
from typing import Any, BinaryIO, Final

import msgspec

from streamlog.connectors.files.lake_sink import Encoded, LakeSink
from streamlog.connectors.files.output_formats import (
    ENDINGS,
    UNSUPPORTED,
    Layout,
    OutputFormat,
    endings_of,
)
from streamlog.connectors.running.sink import CurrentRows, GroupUse, MissingColumnsError, Sink, Written
from streamlog.errors import ConfigError, DamagedFileError, UnsupportedOperationError
from streamlog.errors.redacting import without_passwords
from streamlog.errors.wording import invalid_argument
from streamlog.files import COMPRESSIONS, FilePath, local_path, open_binary, open_text
from streamlog.files.binary_files import reject_encoded
from streamlog.files.column_types import converter
from streamlog.files.csv_cells import SPREADSHEETS, csv_cell, csv_rows
from streamlog.files.json_paths import fields_of
from streamlog.record import Record
from streamlog.values.numbers import ENCODER
lazy from streamlog.client.reading.view_rows import WINDOW
lazy from streamlog.connectors.databases.entries import ALTERNATE_KEY, KEY
lazy from streamlog.connectors.files.exported_keys import (
    BASE64,
    TEXT,
    UNDECIDED,
    key_cell,
    key_form,
    needs_keys,
)
lazy from streamlog.connectors.files.mixed_spellings import respelled
lazy from streamlog.connectors.files.output_file import OutputChangedError, OutputFile
lazy from streamlog.connectors.files.stores import PLACES, S3, store_at
lazy from streamlog.connectors.running.missing_columns import FILE, LINE
lazy from streamlog.connectors.running.schema_headers import OPERATION, key_schema, value_schema
lazy from streamlog.connectors.running.sink_positions import current_positions
lazy from streamlog.files.json_numbers import LOSSLESS
lazy from streamlog.files.source_tables import SourceTable
lazy from streamlog.files.typed_columns import Cells, examples, read_cells

_FLOATS: Final = msgspec.json.Decoder()

_DELETIONS: Final = (b"delete", b"truncate")
_SEPARATORS: Final = {"csv": (",", "\r\n"), "tsv": ("\t", "\n")}
"""The delimiter and the line ending of each format that has columns."""
FORMATS: Final = ("jsonl", *_SEPARATORS, "text")


def file(
    path: FilePath,
    format: str | None = None,
    *,
    escape_formulas: bool = True,
    include_keys: bool | None = None,
    append: bool = False,
) -> FileSink | LakeSink:
    """Create a sink that appends events to a file, or keeps the current rows of a table in it.

    Args:
        path: The file to write. Objects in a bucket cannot be appended to, so a URL such as
            `"s3://bucket/orders"` is treated as a directory that receives one file per batch. A name that
            ends in `.gz`, `.bz2`, `.xz` or `.zst` selects compression.
        format: `"jsonl"`, `"csv"`, `"tsv"` or `"text"` (each value unchanged, followed by a newline). By default it
            follows the extension: CSV for `.csv`, TSV for `.tsv`, text for `.log` and `.txt`, and JSON Lines otherwise.
        escape_formulas: Whether to prefix a CSV or TSV cell with `'` if a spreadsheet would evaluate it, such as
            `=1+1` or `@ann`. Turn it off for files that only programs read.
        include_keys: Whether to write record keys, in the column or field `key`. By default, a new file
            has them unless the values repeat them. A CSV or TSV file of a declared topic always does.
        append: Whether to write the history of a table, with the column `_op`, instead of its current rows. The
            file may then also keep the records of a topic that was deleted and created again.

    Raises:
        ConfigError: `format` is unknown, or is omitted for an extension such as `.xlsx` or `.zip`, or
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
        raise ConfigError(
            f"{without_passwords(name)}: the file sink cannot write {ending} files; use a name such as .jsonl, .csv "
            "or .csv.gz, or pass format=",
            option="path",
        )
    named = OutputFormat(chosen, compression, escape_formulas, include_keys)
    # An output whose positions record no format was started without TSV and compression.
    plain = format or ("jsonl" if compression or chosen == "tsv" else chosen)
    if name.startswith(S3):
        return BucketSink(name, named, plain, format is not None, append)
    return FileSink(local_path(name, "path", PLACES), named, plain, format is not None, append)


def _check_format(output: str, started: str, named: OutputFormat, has_named_format: bool) -> None:
    """Raise `OutputChangedError` unless the user has named the format in which an earlier release began an output."""
    if not has_named_format or started != named.name:
        remedy = "use connectors.parquet" if started == "parquet" else f"pass format={started!r}"
        raise OutputChangedError(
            f"an earlier release began {without_passwords(output)} as plain {started}, which its name does not say. "
            f"Export to a new name, or {remedy} to continue it"
        )


class BucketSink(LakeSink):
    """A sink that writes each batch to a new object."""

    def __init__(
        self, url: str, named: OutputFormat, plain: str, has_named_format: bool, append: bool
    ) -> None:
        self._keyed_by_fields: set[str] = set()
        super().__init__(store_at(url), _WholeFiles(named, self._keyed_by_fields), append=append)
        self.has_header = named.name in _SEPARATORS
        self._url, self._named, self._plain = url, named, named._replace(name=plain, compression="")
        self._has_named_format = has_named_format

    def expect_key_fields(self, topic: str) -> None:
        self._keyed_by_fields.add(topic)

    def positions(self) -> Mapping[str, int]:
        positions, format = super().positions(), self._named
        started = [at for at in self._progress.values() if at.suffix != f".{format.name}{format.compression}"]
        if any(progress.columns for progress in started):
            _check_format(self._url, "parquet", format, self._has_named_format)
        if started and self._plain != format:
            _check_format(self._url, self._plain.name, format, self._has_named_format)
        self._use(_WholeFiles(self._plain if started else format, self._keyed_by_fields))
        return positions


class _WholeFiles:
    """An adapter that lets `LakeSink` write each batch as a separate JSON Lines, CSV or text file."""

    def __init__(self, format: OutputFormat, keyed_by_fields: set[str]) -> None:
        self.suffix = f".{format.name}{format.compression}"
        self.reads = _reads(format)
        self._format = format
        self._keyed_by_fields = keyed_by_fields

    def encode(self, records: list[Record], columns: Mapping[str, str], layout: Layout) -> Encoded:
        # The columns come from these records, so none is rejected.
        content = _Encoder(self._format, layout, self._keyed_by_fields).encode(records)
        return {"": self._format.compress(content)}, {}


class FileSink(Sink):
    """A sink that appends records to a file and stores their offsets in a sidecar file."""

    keeps_positions = only_appends = checks_topic_ids = True
    records_max = 10_000
    """The batch size. Each batch costs three fsync calls."""

    def __init__(
        self, path: str, named: OutputFormat, plain: str, has_named_format: bool, append: bool
    ) -> None:
        self.reads = _reads(named)
        self.has_header = named.name in _SEPARATORS
        self.creates_tables = self.has_header and not (append or named.include_keys)
        self._output = OutputFile(path, "" if (plain, "") == named[:2] else plain)
        self.appends = self._output.keeps_history = append
        self.row_counts = self._output.row_counts
        self._named = named
        self._has_named_format = has_named_format
        self._keyed_by_fields: set[str] = set()
        self._connector = ""

    def prepare(self, connector: str, written: Written) -> None:
        self._connector = connector
        if not os.path.isdir(os.path.dirname(self._output.path) or "."):
            raise OutputChangedError(f"the directory of {self._output.path} does not exist; create it")
        self._output.positions()
        if self._format != self._named:
            _check_format(self._output.path, self._format.name, self._named, self._has_named_format)

    def expect_key_fields(self, topic: str) -> None:
        self._keyed_by_fields.add(topic)

    def column_kinds(self, record: Record) -> Mapping[str, str]:
        if self._format.name not in _SEPARATORS or not os.path.exists(self._output.path):
            return {}
        return dict.fromkeys(map(str.lower, _header(self._format, self._output.path)), "")

    def group_use(self, example: Record, names: list[str], has_windows: bool) -> GroupUse:
        columns = [*names, *WINDOW * has_windows] if self.reads else []
        header = self.column_kinds(example)
        # A header that lacks all of them is the user's. One that lacks some is from before an edit of the view.
        is_users = header and header.keys().isdisjoint(map(str.lower, names or WINDOW))
        return GroupUse(() if is_users else columns)

    def is_taken_over(self, topic: str) -> bool:
        return self._output.is_taken_over()

    def expect_defaults(self, example: Record, table: SourceTable) -> Collection[str]:
        header = self.column_kinds(example)
        return [column.name for column in table.added if not header or column.name.lower() in header]

    @property
    def _format(self) -> OutputFormat:
        plain = self._output.plain_format
        return self._named._replace(name=plain, compression="") if plain else self._named

    def positions(self) -> Mapping[str, int]:
        return self._output.positions()

    def has_rows(self, places: list[str]) -> bool:
        return os.path.exists(self._output.path) and os.path.getsize(self._output.path) > 0

    def write(self, records: list[Record], positions: Mapping[str, int]) -> None:
        """Append records, then store the offsets.

        Raises:
            Refused: Some records were rejected. No records have been written.
            OutputChangedError: Appending would corrupt the file or duplicate records.
        """
        with self._output.locked() as file:
            start = self._output.recover(file)
            _check_encoding(self._output.path, COMPRESSIONS.get(self._format.compression))
            content = self._encoder(is_new=start == 0).encode(records)
            self._output.append(file, start, content, positions, self._format)

    def create_table(self, example: Record) -> None:
        with self._output.locked() as file:
            if not self._output.recover(file):
                encoder = self._encoder(is_new=True)
                self._output.append(
                    file,
                    0,
                    encoder.extended_header([msgspec.structs.replace(example, key=None)]),
                    {},
                    self._format,
                )

    def add_columns(self, records: list[Record]) -> bool:
        """Write the file again with further columns, unless another program has changed it.

        The rows come from the file, because the topic may no longer have them.
        """

        def write(draft: BinaryIO) -> None:
            with open_binary(self._output.path) as earlier:
                rows = _padded(earlier, padding.encode(), end.encode())
                draft.write(self._format.compress(header_line))
                while chunk := b"".join(islice(rows, self.records_max)):
                    draft.write(self._format.compress(chunk))

        with self._output.locked() as file:
            self._output.recover(file)
            encoder = self._encoder(is_new=False)
            width = len(encoder.header)
            header_line = encoder.extended_header(records)
            schemas = filter(None, map(value_schema, examples(records)))
            known = {name: by_tag for schema in schemas for name, by_tag in schema.defaults.items()}
            defaults = [known.get(title, {"": None}) for title in encoder.header[width:]]
            # In a union, the default depends on each row's class.
            if (
                not defaults
                or any("" not in by_tag for by_tag in defaults)
                or self._output.obstacle_to_replacing(file)
            ):
                return False
            delimiter, end = _SEPARATORS[self._format.name]
            cells = [[None], *([by_tag[""]] for by_tag in defaults)]
            padding = csv_rows(cells, "", delimiter, self._format.escape_formulas)
            self._output.replace(file, write, {})
        return True

    def _encoder(self, is_new: bool) -> _Encoder:
        encoder = _Encoder(self._format, self._output.layout, self._keyed_by_fields)
        encoder.path = self._output.path
        encoder.are_logs = self.omits_unknown_fields
        encoder.header = (
            [] if is_new or self._format.name not in _SEPARATORS else _header(self._format, encoder.path)
        )
        return encoder

    def obstacle_to_replacing(self, topic: str) -> str | None:
        with self._output.locked() as file:
            self._output.recover(file)
            positions = current_positions(self._output.stored_positions()).values()
            if any(
                not at.place.startswith(f"{self._connector} ") or at.partition.topic != topic
                for at in positions
            ):
                return f"{self._output.path} also has the records of another topic or connector"
            return self._output.obstacle_to_replacing(file)

    def replace(self, rows: CurrentRows, positions: Mapping[str, int]) -> None:
        def write(draft: BinaryIO) -> None:
            """Write the rows, and again if some of them add columns. No column is ever dropped."""
            header = None
            while header != encoder.header:
                header = list(encoder.header)
                draft.seek(0)
                draft.truncate()
                draft.write(self._format.compress(encoder.header_line()))
                for _, tp, end in current:
                    for records in rows.rows(tp, 0, end):
                        draft.write(self._format.compress(encoder.encode(records)))

        with self._output.locked() as file:
            encoder = self._encoder(is_new=not self._output.recover(file))
            encoder.adds_columns = True
            positions = {**self._output.stored_positions(), **positions}
            current = rows.start(positions)
            self._output.replace(file, write, positions)


def _padded(lines: Iterable[bytes], padding: bytes, end: bytes) -> Iterator[bytes]:
    """Yield the rows after the header of the sink's own CSV, with more cells. A quoted newline ends no row."""
    quotes = rows = 0
    for line in lines:
        quotes += line.count(b'"')
        if rows:
            yield line if quotes & 1 else line.removesuffix(end) + padding + end
        rows += not quotes & 1


def _reads(format: OutputFormat) -> str | None:
    return None if format.name == "text" else "json"


def _check_encoding(path: str, compression: str | None) -> None:
    """Reject a file that has another compression, or is UTF-16."""
    try:
        with open_binary(path) if compression else open(path, "rb") as file:
            reject_encoded(file.read(1 if compression else 16), path)
    except (DamagedFileError, UnsupportedOperationError) as error:
        form = f"UTF-8 with {compression} compression" if compression else "plain UTF-8"
        raise OutputChangedError(
            f"cannot append to {path} because of its compression or encoding; save it as {form}"
        ) from error


def value_of(record: Record) -> Any:
    """Return a record's value parsed as JSON, or as a string if it is not valid JSON."""
    if record.value is None:
        return None
    try:
        return LOSSLESS.decode(record.value)
    except msgspec.DecodeError:
        return record.value.decode("utf-8", "backslashreplace")


class _Encoder:
    """Converts records to the bytes of a file, before their compression. It records its choices in the layout."""

    path = ""
    are_logs = False
    """Whether to leave out fields as in `missing_columns.py`."""
    adds_columns = False
    """Whether a new field extends `header`. Otherwise its record is rejected."""

    def __init__(self, format: OutputFormat, layout: Layout, keyed_by_fields: set[str]) -> None:
        self._format = format
        self._layout = layout
        self._keyed_by_fields = keyed_by_fields
        self.header: list[str] = []
        """The columns of a CSV file that has been started."""

    def encode(self, records: list[Record]) -> bytes:
        """Return the bytes to append. Raise `Refused` for the records with a field that has no column."""
        if self._format.name == "text":
            return b"".join((record.value or b"") + b"\n" for record in records)
        records = respelled(records, self._layout.spellings)
        if self._format.name in _SEPARATORS:
            return self._csv_rows(records).encode()
        if self._has_keys(records):
            return b"".join(self._keyed_line(record) + b"\n" for record in records)
        return b"".join(_json_line(record.value) + b"\n" for record in records)

    def header_line(self) -> bytes:
        """Return the first line of a CSV file."""
        delimiter, end = _SEPARATORS.get(self._format.name, ("", ""))
        return csv_rows([[title] for title in self.header], end, delimiter, False).encode()

    def extended_header(self, records: list[Record]) -> bytes:
        """Add the fields of some records to `header`, and return its line."""
        self.adds_columns = True
        self.encode(records)
        return self.header_line()

    def _has_keys(self, records: list[Record]) -> bool:
        """Return whether to write keys. If so, choose their form."""
        form = self._layout.keys
        has_keys = self._format.include_keys
        if has_keys is None:
            is_declared = any(key_schema(record).is_declared for record in examples(records))
            # A deletion has no value that could repeat its key.
            is_history = any(
                _is_marked(record)
                and (record.key or b"{")[:1] != b"{"
                and not key_schema(record).has_group_columns
                for record in records[:1]
            )
            has_keys = (
                form in (TEXT, BASE64)
                or (not form and KEY in self.header and needs_keys(records, self._keyed_by_fields))
                or (is_declared and self._format.name in _SEPARATORS)
                or (
                    form == UNDECIDED
                    and ((is_history and not self.header) or needs_keys(records, self._keyed_by_fields))
                )
            )
        if has_keys and form == UNDECIDED:
            self._layout.keys = key_form(records)
        return has_keys and bool(records)

    def _key_column(self, records: list[Record], fields: Collection[str]) -> dict[str, list[Any]]:
        keys = [key_cell(record, self._layout.keys) for record in records]
        return {ALTERNATE_KEY if KEY in fields else KEY: keys}

    def _keyed_line(self, record: Record) -> bytes:
        """Return a JSON object of a record's key and fields. Any other value goes in the field `value`."""
        line = _json_line(record.value).strip()
        fields = fields_of(line) if line.startswith(b"{") else {"value": msgspec.Raw(line)}
        [(name, [key])] = self._key_column([record], fields).items()
        return ENCODER.encode({name: converter(key_schema(record).types.get("", "string"))(key), **fields})

    def _csv_rows(self, records: list[Record]) -> str:
        format, header = self._format, self.header
        omitted = (
            {OPERATION} if header and OPERATION not in header and any(map(_is_marked, records)) else set()
        )
        if omitted:  # the file was not started as a history, so it cannot show a deletion
            records = [record for record in records if dict(record.headers).get(OPERATION) not in _DELETIONS]
        rows = (value if isinstance(value, dict) else {"value": value} for value in map(value_of, records))
        cells = read_cells([record.value for record in records], LOSSLESS, rows)
        described = [
            name for schema in map(value_schema, examples(records)) if schema for name in schema.described
        ]
        keys = self._key_column(records, {*described, *cells.columns}) if self._has_keys(records) else {}
        names = (name for name in (*keys, *described, *cells.columns) if name not in omitted)
        fields = {csv_cell(name, format.escape_formulas): name for name in names}
        if self.adds_columns:
            header += [title for title in fields if title not in header]
        elif header:
            self._check_columns(records, cells, fields, keys)
        by_name, columns = keys | cells.columns, []
        for title in header or fields:
            column = by_name.get(fields.get(title, title)) or [None] * len(records)
            if not {dict, list}.isdisjoint(map(type, column)):
                column = [
                    ENCODER.encode(cell).decode() if isinstance(cell, (dict, list)) else cell
                    for cell in column
                ]
            columns.append(column if header else [title, *column])
        delimiter, end = _SEPARATORS[format.name]
        return csv_rows(columns, end, delimiter, format.escape_formulas)

    def _check_columns(
        self, records: list[Record], cells: Cells, fields: dict[str, str], keys: Collection[str]
    ) -> None:
        """Raise an error unless the file has a column for the keys and for each field, which are given by title."""
        path, header = self.path, self.header
        if (
            keys
            and set(keys).isdisjoint(header)
            and (self._format.include_keys or self._layout.keys in (TEXT, BASE64))
        ):
            raise OutputChangedError(
                f"{path} has no column for keys; delete it to write all records again with their keys, or pass "
                "--no-include-keys (include_keys=False)"
            )
        lines = set(cells.rows_with(LINE) if self.are_logs and LINE in header else ())
        unknown = {
            row: title
            for title in reversed(fields)
            if title not in header
            for row in cells.rows_with(fields[title])
            if not (
                self.are_logs and (title == FILE or row in lines or cells.columns[fields[title]][row] is None)
            )
        }
        if unknown:
            advice = "To continue with the new column, rename the file and create an empty one in its place"
            titles = ", ".join(header)
            raise MissingColumnsError(
                (
                    records[row],
                    ValueError(f"{path} has no column {unknown[row]!r}; it has {titles}. {advice}"),
                )
                for row in sorted(unknown)
            )


def _is_marked(record: Record) -> bool:
    """Return whether a record belongs to the history of a table."""
    return bool(record.headers) and record.headers[-1][0] == OPERATION


def _json_line(value: bytes | None) -> bytes:
    if value is None:
        return b"null"
    is_multiline = b"\n" in value or b"\r" in value
    try:
        decoded = (LOSSLESS if is_multiline else _FLOATS).decode(value)
    except msgspec.DecodeError:
        return msgspec.json.encode(value.decode("utf-8", "backslashreplace"))
    return ENCODER.encode(decoded) if is_multiline else value


def _header(format: OutputFormat, path: str) -> list[str]:
    # An output with a `plain_format` is not compressed, whatever its name.
    opener = open_text if format.compression else open
    with opener(path, encoding="utf-8-sig", errors="replace", newline="") as file:
        return next(filter(None, csv.reader(file, delimiter=_SEPARATORS[format.name][0])), [])
