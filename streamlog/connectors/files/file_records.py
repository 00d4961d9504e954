"""Split file content into records: lines, CSV rows, multiline records or JSON documents.

    content after the last record  ->  the complete records at its start, and their size in bytes

A trailing record that may be incomplete is not consumed. It is passed in again when more data is available.

JSON is parsed by `streamlog.files.documents` and `streamlog.files.json_records`, as in `streamlog produce
--format json`.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from itertools import accumulate, pairwise
from typing import Final

import msgspec

from streamlog.files.documents import Documents, Entries
from streamlog.files.json_records import BadLine, parse_json
from streamlog.record import Headers, Record

LINE_BYTES_MAX: Final = 1 << 24
DOCUMENT_BYTES_MAX: Final = 1 << 28
"""The size limits for a line and a document. Longer input is split."""

Split = Callable[[bytes, Headers, bool, bool], tuple[list[Record], int]]
"""A function `(content, headers, takes_line, takes_record)` that returns records and the bytes consumed.

`headers` are added to every record. `takes_line` accepts a last line without a newline. `takes_record`
accepts the last record before the next one has started, and is set when the file has been idle for a while.
"""


def lines(content: bytes, headers: Headers, takes_line: bool, takes_record: bool) -> tuple[list[Record], int]:
    """Split content into one record per line."""
    found, size = _lines(content, takes_line)
    return [Record(value=line, headers=headers) for line in found], size


_QUOTED: Final = re.compile(rb'(?:\A|(?<=[\n,;\t|]))"(?:[^"]|"")*(?:"(?=[\r\n,;\t|]|\Z)|\Z)')
"""Matches a quoted CSV field with any supported delimiter. The last field may be unterminated."""


def rows(content: bytes, headers: Headers, takes_line: bool, takes_record: bool) -> tuple[list[Record], int]:
    """Split content into one record per CSV row, keeping newlines inside quoted fields."""
    if not any(line.count(b'"') & 1 for line in content.split(b"\n")):
        return lines(content, headers, takes_line, takes_record)

    def without_newlines(field: re.Match[bytes]) -> bytes:
        is_open = field.end() == len(content) and not field[0][1:].endswith(b'"')
        return field[0] if is_open and takes_record else field[0].replace(b"\n", b" ")

    text = _QUOTED.sub(without_newlines, content)
    if len(content) > LINE_BYTES_MAX and b"\n" in text:
        takes_line = False  # an unclosed quote forced the split, and the last line is incomplete
    found, size = _lines(text, takes_line)
    ends = [0, *accumulate(len(line) + 1 for line in found)]
    values = [content[start : end - 1] for start, end in pairwise(ends)]
    return [Record(value=value, headers=headers) for value in values], size


def lines_from(first_line: re.Pattern[bytes]) -> Split:
    """Return a splitter for multiline records that each start with a line matching `first_line`."""

    def split(
        content: bytes, headers: Headers, takes_line: bool, takes_record: bool
    ) -> tuple[list[Record], int]:
        found, size = _lines(content, takes_line)
        if not found:
            return [], size
        starts = [number for number, line in enumerate(found) if number and first_line.search(line)]
        starts = [0, *starts, len(found)]
        if not takes_record or size < len(content):
            size -= sum(len(line) + 1 for line in found[starts[-2] :])
            del starts[-1]
        texts = [b"\n".join(found[start:end]) for start, end in pairwise(starts)]
        return [Record(value=text, headers=headers) for text in texts], size

    return split


def json_documents(warn: Callable[[str], object], envelopes: bool = True) -> Split:
    """Return a splitter for JSON documents and array elements."""
    return documents(lambda why: warn(f"has a line that became a value as it is: {why}"))


def documents(tell: Callable[[str], object]) -> Split:
    """Return a splitter for JSON documents and array elements.

    Invalid JSON becomes a record value unchanged, and `tell` is called with the reason.
    """

    def split(
        content: bytes, headers: Headers, takes_line: bool, takes_record: bool
    ) -> tuple[list[Record], int]:
        whole, size = _lines(content, takes_line)
        left = content[size:]
        machine = Documents()
        texts = machine.take(Entries(range(len(whole)), whole)).texts
        size -= sum(len(line) + 1 for line in machine.unfinished)
        if takes_line:
            texts, size = texts + machine.end().texts, len(content)
        elif left.rstrip().endswith((b"}", b"]")):  # a complete document need not wait for its newline
            last = machine.take(Entries([0], [left])).texts
            if last and not machine.unfinished and all(map(_is_json, last)):
                texts, size = texts + last, len(content)
        return [made(text, headers) for text in texts], size

    def made(text: bytes, headers: Headers) -> Record:
        try:
            record = parse_json(text)
        except BadLine as mistake:
            tell(str(mistake))
            return Record(value=text, headers=headers)
        return Record("", -1, -1, record.timestamp, record.key, record.value, record.headers + headers)

    return split


def _lines(content: bytes, takes_line: bool) -> tuple[list[bytes], int]:
    """Return the lines and the number of bytes that they occupy."""
    found = content.split(b"\n")
    left = b"" if takes_line and found[-1] else found.pop()
    return found, len(content) - len(left)


def _is_json(text: bytes) -> bool:
    try:
        msgspec.json.decode(text, type=msgspec.Raw)
    except msgspec.DecodeError:
        return False
    return True
