"""Split file content into records: lines, CSV rows or JSON documents.

    content after the last record  ->  the complete records at its start, and their size in bytes

A trailing record that may be incomplete is not consumed. It is passed in again when more data is available.

JSON is parsed by `streamlog.files.documents` and `streamlog.files.json_records`, as in `streamlog produce
--format json`.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from functools import partial
from typing import Final

from msgspec.structs import replace

from streamlog.connectors.files.file_content import CHUNK_BYTES
from streamlog.connectors.files.file_identity import Log
from streamlog.errors import StreamlogError
from streamlog.files.csv_options import DELIMITERS
from streamlog.files.csv_rows import split_lines, split_rows
from streamlog.files.documents import Documents, Entries, is_json, is_truncated
from streamlog.files.json_records import BadLine, parse_json
from streamlog.record import Headers, Record

LINE_BYTES_MAX: Final = 1 << 24
DOCUMENT_BYTES_MAX: Final = 1 << 28
"""The most content to buffer for one line and for one document."""

Split = Callable[[bytes, Headers, bool, bool], tuple[list[Record], int]]
"""A function `(content, headers, takes_line, takes_record)` that returns records and the bytes consumed.

`headers` are added to every record. `takes_line` accepts a last line without a newline. `takes_record`
accepts the last record before the next one has started, and is set when the file has been idle for a while.
"""


def lines(content: bytes, headers: Headers, takes_line: bool, takes_record: bool) -> tuple[list[Record], int]:
    """Split content into one record per line."""
    found, size = split_lines(content, takes_line)
    return [Record(value=line, headers=headers) for line in found], size


def rows(content: bytes, headers: Headers, takes_line: bool, takes_record: bool) -> tuple[list[Record], int]:
    """Split content into one record per CSV row, keeping newlines inside quoted fields."""
    found, size = split_rows(content, DELIMITERS, takes_line, takes_record)
    return [Record(value=row, headers=headers) for row in found], size


def refined(split: Split, refine: Callable[[list[Record]], list[Record]], log: Log) -> Split:
    """Return a splitter that also calls `refine`. If that rejects a file, the log's parser state stays as it was."""

    def split_and_refine(
        content: bytes, headers: Headers, takes_line: bool, takes_record: bool
    ) -> tuple[list[Record], int]:
        before = deepcopy(log.parser)
        records, size = split(content, headers, takes_line, takes_record)
        try:
            return refine(records), size
        except StreamlogError:
            log.parser = before
            raise

    return split_and_refine


def without_returns(records: list[Record]) -> list[Record]:
    """Remove the carriage return at the end of each line of the values."""
    return [
        replace(record, value=record.value and record.value.replace(b"\r\n", b"\n").removesuffix(b"\r"))
        for record in records
    ]


def json_documents(
    warn: Callable[[str], object],
    envelopes: bool = True,
    items: str | None = None,
    reports_invalid: bool = True,
) -> Split:
    """Return a splitter for JSON documents and array elements.

    Invalid JSON becomes a record value unchanged. `warn` is called once per file for that, and once for
    objects that were read as whole records but look like data; see `parse_json` for `envelopes`, and
    `Documents` for `items`. A caller that skips invalid JSON turns off `reports_invalid`.
    """
    warned: set[tuple[str, Headers]] = set()

    def warn_once(problem: str, headers: Headers, message: str) -> None:
        if (problem, headers) not in warned:  # the headers name the file
            warned.add((problem, headers))
            warn(message)

    def split(
        content: bytes, headers: Headers, takes_line: bool, takes_record: bool
    ) -> tuple[list[Record], int]:
        if not takes_line and len(content) > CHUNK_BYTES and is_truncated(content):
            return [], 0  # the lines of a large document would need many times its memory
        whole, size = split_lines(content, takes_line)
        left = content[size:]
        splitter = Documents(items)
        contents = splitter.take(Entries(range(len(whole)), whole)).contents
        size -= sum(len(line) + 1 for line in splitter.unfinished)
        if takes_line:
            contents, size = contents + splitter.end().contents, len(content)
        elif left.rstrip().endswith((b"}", b"]")):  # a complete document need not wait for its newline
            last = splitter.take(Entries([0], [left])).contents
            if not splitter.unfinished and all(map(is_json, last[-1:])):
                contents, size = contents + last, len(content)
        warn_of_envelope = partial(warn_once, "envelope", headers)
        return [to_record(text, headers, warn_of_envelope) for text in contents], size

    def to_record(text: bytes, headers: Headers, warn_of_envelope: Callable[[str], None]) -> Record:
        try:
            record = parse_json(text, envelopes, warn_of_envelope)
        except BadLine as error:
            if reports_invalid:
                warn_once("invalid", headers, f"has a line that was stored unchanged as a value: {error}")
            return Record(value=text, headers=headers)
        return Record("", -1, -1, record.timestamp, record.key, record.value, record.headers + headers)

    return split
