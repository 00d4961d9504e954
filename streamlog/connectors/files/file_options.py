"""Validate the options of `connectors.files`, and create the source that they select."""

import os
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from streamlog.client.producing.checks import check_headers
from streamlog.connectors.files.file_listing import Listing
from streamlog.connectors.files.file_source import LAKE_HIDDEN, FileSource
from streamlog.connectors.files.source_options import FileOptions
from streamlog.connectors.running.excluded_columns import ExcludedColumns
from streamlog.errors import ConfigError, SerializationError
from streamlog.files import FilePath, local_path
from streamlog.files.binary_files import implied_format
from streamlog.files.csv_cells import SPREADSHEETS
from streamlog.files.csv_options import csv_options
from streamlog.record import Headers, HeadersLike
lazy from streamlog.connectors.files.json_lines import are_json_lines
lazy from streamlog.connectors.files.pattern_records import compile_pattern
lazy from streamlog.connectors.files.table_files import TableFiles
lazy from streamlog.files.imported_rows import IMPORT_HEADERS
lazy from streamlog.files.parquet_rows import arrow


def files(
    paths: FilePath | Iterable[FilePath],
    *,
    first_line: str | None = None,
    pattern: str | None = None,
    format: str | None = None,
    complete: bool = False,
    encoding: str | None = None,
    header: bool | None = None,
    skip_rows: int | None = None,
    columns: Sequence[str] | None = None,
    delimiter: str | None = None,
    decimal: str | None = None,
    date_order: str | None = None,
    types: Mapping[str, str] | None = None,
    envelopes: bool = True,
    items: str | None = None,
    key: str | Sequence[str] | None = None,
    replace: bool = False,
    null_values: str | Sequence[str] | None = None,
    strip_cr: bool | None = None,
    exclude: str | Iterable[str] | None = None,
    append: bool = False,
    line_time: bool = False,
    record_headers: HeadersLike | None = None,
) -> FileSource:
    """Create a source that tails files.

    A file that cannot be read, or that has a rejected row without an error policy, is skipped from that point until it
    is repaired. It is listed in `Status.details["skipped"]`, and a run with `stop_at_end` then raises.

    Args:
        paths: Files, directories (read recursively) or glob patterns such as `"logs/*.log"`.
        first_line: A regular expression that matches the first line of each multiline record, such as
            `r"^\\d{4}-"` for logs with stack traces. Other lines belong to the preceding record. Until
            the first match in a file, each line is a record.
        pattern: A regular expression with named groups, such as `r"(?P<time>\\S+) (?P<message>.*)"`. Each
            line that matches becomes a JSON object with one field per group. Their types are inferred as for
            CSV, and `types`, `decimal` and `date_order` apply. Other lines are copied unchanged.
        format: `"json"` reads single-line or multiline documents and array elements, as `streamlog produce
            --format json` does. `"csv"` reads rows as JSON objects keyed by the header. `"parquet"` reads
            rows with their types, and is the default if all files are named `.parquet`. `"json"` is the default of
            a new source whose files are all named `.jsonl` or `.ndjson`, unless they are logs. Otherwise it is `"text"`:
            each line is a record.
        complete: Whether to accept a last line without a newline immediately, and not only once its file is idle.
        encoding: The encoding of the files, such as `"cp1252"` or `"utf-16"`. By default, CSV and JSON must be UTF-8,
            and lines are copied as bytes.
        header: Whether the first row of a CSV file names its columns. Detected by default.
        skip_rows: The number of rows above the table of a CSV file, including empty ones. Detected by
            default.
        columns: The column names, for a CSV file without a header row or to replace its names.
        delimiter: The CSV field delimiter. By default a comma, semicolon, tab or `|` is detected.
        decimal: The decimal mark of numbers in CSV files, `"."` or `","`. Detected by default.
        date_order: `"dmy"`, `"mdy"` or `"ymd"`, for dates such as 01/02/2024 in CSV files and logs.
            Detected by default.
        types: The types of CSV columns, such as `{"zip": "string", "price": "decimal"}`. The name `"*"`
            matches all other columns. By default the types are inferred. In Parquet files, it only
            confirms that a column is new.
        envelopes: Whether a JSON object that has only record fields, such as `timestamp` and `value`,
            describes a record. If false, every document is stored whole as the value.
        items: The path of an array in each JSON document, such as `"data"` or `"result.rows"`. Each element
            becomes a record's value. This implies `format="json"`.
        key: The column, or list of columns, that becomes the record key. It requires a format or a pattern.
        replace: Whether the files together are the whole table. Changed rows are then updated, and missing ones
            are deleted. Without `key`, a row's number is its key. It requires a format.
        null_values: The CSV cells or groups of a pattern that mean null in every column, such as `["NULL"]`.
        strip_cr: Whether to remove the carriage return from lines that have Windows line endings. By default it
            is removed, except from files that the connector has begun to copy with it.
        exclude: The column, or list of columns, to leave out. It requires a format or a pattern. A line whose
            columns cannot be distinguished is then rejected.
        append: Whether each file has only new rows or corrections by `key`, even if it has the name of an earlier
            file. Otherwise a file that replaces or repeats earlier rows is skipped.
        line_time: Whether a record's timestamp is the time in its line, and not that of the import. A line without
            one takes its predecessor's, and a time without a zone is local. A new topic then has no retention.
        record_headers: Headers to add to every record, such as `{"service": "shop"}`. The name `file` is reserved.

    Raises:
        ConfigError: An option is invalid or conflicts with another, or a CSV path names a spreadsheet.
    """
    listed = [paths] if isinstance(paths, (str, os.PathLike)) else list(paths)
    names = [os.path.expanduser(local_path(path, "paths")) for path in listed]
    format, default = _formats(
        format, names, items, bool(first_line or pattern), bool(key or replace or exclude)
    )
    groups = None if pattern is None else compile_pattern(pattern)
    layout: dict[str, Any] = {
        "header": header,
        "skip_rows": skip_rows,
        "columns": columns,
        "delimiter": delimiter,
    }
    if groups is not None:
        csv_options(format, **layout)  # raises if any is set
    cells_format = "csv" if groups else format
    csv = csv_options(cells_format, **layout, encoding=encoding, decimal=decimal, null_values=null_values)
    csv = csv._replace(types=csv_options("csv" if format == "parquet" else cells_format, types=types).types)
    dates = csv_options("csv" if line_time or format is None else format, date_order=date_order)
    _check_line_time(line_time, replace, format)
    _reject_spreadsheets(names, format)
    start = None if first_line is None else _compile_first_line(first_line)
    keys = _key_columns(key, has_columns=bool(format or pattern))
    _check_replace(replace, append, format)
    excluded = _excluded_columns(exclude, keys, has_columns=bool(format or pattern))
    options = FileOptions(
        "json" if default == "json" else format,
        complete,
        start,
        groups,
        csv._replace(date_order=dates.date_order),
        envelopes and items is None and not replace,
        items,
        keys,
        strip_cr,
        excluded,
        append,
        line_time,
        _record_headers(record_headers),
        default is not None,
    )
    return TableFiles(names, options) if replace else FileSource(names, options)


def _formats(
    format: str | None, names: list[str], items: str | None, has_pattern: bool, needs_format: bool
) -> tuple[str | None, str | None]:
    """Return the format that the options decide, and otherwise the default of a new source: "json" or "text"."""
    found = Listing(names, LAKE_HIDDEN).files if format is None else []
    checked = _checked_format(format, [file.path for file in found] or names, items, has_pattern)
    if format or checked or has_pattern:
        return checked, None
    if not are_json_lines(found, names):
        return None, "text"
    return ("json", None) if needs_format else (None, "json")


def _excluded_columns(
    exclude: str | Iterable[str] | None, keys: Sequence[str], has_columns: bool
) -> ExcludedColumns:
    excluded = ExcludedColumns(exclude)
    if excluded and (not has_columns or any(map(excluded.matches, keys))):
        message = (
            f"exclude={exclude!r}: it needs a format, such as --format csv, and cannot name a key column"
        )
        raise ConfigError(message, option="exclude")
    return excluded


def _checked_format(format: str | None, names: list[str], items: str | None, has_pattern: bool) -> str | None:
    """Return the given or implied format. Raise `ConfigError` if it conflicts with another option."""
    if format is None:
        format = implied_format(names, items)
    if items is not None and (format != "json" or not isinstance(items, str)):
        raise ConfigError(f"items={items!r}: expected a path, and JSON files", option="items", value=items)
    if format == "parquet":
        arrow()
    if format not in (None, "json", "csv", "parquet", "text") or (format and has_pattern):
        allowed = "'json', 'csv', 'parquet', 'text'; first_line and pattern require that no format is set"
        raise ConfigError(
            f"format={format!r}; allowed: {allowed}", option="format", value=format, allowed=allowed
        )
    return None if format == "text" else format


def _reject_spreadsheets(names: list[str], format: str | None) -> None:
    for name in names:
        if format == "csv" and name.lower().endswith(SPREADSHEETS):
            message = f"{name}: spreadsheet files cannot be read; save it as CSV"
            raise ConfigError(message, option="paths", value=name)


def _check_replace(replace: bool, append: bool, format: str | None) -> None:
    if replace and format is None:
        raise ConfigError(
            "replace needs files with rows; set a format, such as --format csv", option="replace"
        )
    if replace and append:
        raise ConfigError("replace and append contradict each other; choose one", option="append")


def _check_line_time(line_time: bool, replace: bool, format: str | None) -> None:
    if line_time and (replace or format == "parquet"):
        message = (
            "line_time (--line-time) is for logs, and cannot be combined with replace or with Parquet files"
        )
        raise ConfigError(message, option="line_time")


def _record_headers(given: HeadersLike | None) -> Headers:
    try:
        headers = check_headers(given or ())
    except SerializationError as error:
        raise ConfigError(f"record_headers: {error}", option="record_headers") from None
    for name, _ in headers:
        if name in IMPORT_HEADERS:
            message = f"the header {name!r} is reserved for the source itself; choose another name"
            raise ConfigError(message, option="record_headers", value=name)
    return headers


def _compile_first_line(first_line: str) -> re.Pattern[bytes]:
    try:
        return re.compile(first_line.encode())
    except re.error as error:
        message = f"first_line={first_line!r} is not a valid regular expression: {error}"
        raise ConfigError(message, option="first_line", value=first_line) from error


def _key_columns(key: object, has_columns: bool) -> tuple[str, ...]:
    if key is None:
        return ()
    columns: tuple[Any, ...] = tuple(key) if isinstance(key, (list, tuple)) else (key,)
    if not columns or not all(isinstance(name, str) and name for name in columns):
        raise ConfigError(f"key={key!r:.80}: expected a column name or a list of them", option="key")
    if not has_columns:
        message = (
            f"key={key!r}: plain lines have no columns; set a format, such as --format csv, or a pattern"
        )
        raise ConfigError(message, option="key")
    return columns
