"""Convert CSV rows to records, each a JSON object keyed by the column names in the header.

    Orders of May                a title above the header is skipped, as are empty rows
    id;city;price                the delimiter is , ; | or a tab, whichever gives rows of equal width
    007;Oulu;1.234,50            {"id":"007","city":"Oulu","price":"1.234,50"}

Values remain strings, because 007 is not a number and 1.234 depends on the locale. Empty values become null.
The header is detected once and stored with the file's position.

Sources: RFC 4180 (CSV); Excel's `sep=;` line.
"""

from __future__ import annotations

import csv
import re
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from streamlog.connectors.files.file_records import rows
from streamlog.errors import ConfigError
from streamlog.files.csv_options import CsvOptions
from streamlog.record import Headers, Record

FINISHED_MS: Final = 10_000
"""A file that has not changed for this long is finished, so its last row needs no newline."""
SEPARATORS: Final = "\t;|,"
"""Candidate delimiters. The first wins a tie; the comma is last because it often appears in numbers."""
HEAD_ROWS: Final = 1_000
"""The number of rows sampled to detect the layout."""
WESTERN: Final = "cp1252"
"""The fallback encoding for input that is not UTF-8: Latin-1 plus the characters that Windows added."""
_BLANK: Final = f'{SEPARATORS} \r"'
_LETTER: Final = re.compile(r"[^\W\d_]")
_OLD_MAC: Final = re.compile(rb"[^\r\n]*\r(?!\n|\Z)")
"""Matches a first line that ends in a bare carriage return."""
_SAID: Final = re.compile(r"sep=(.)\s*", re.IGNORECASE)


class Layout(NamedTuple):
    """The layout of a CSV file, as stored in its position."""

    separator: str
    columns: list[str]
    is_of_old_mac: bool = False
    """Whether rows end in a bare carriage return."""


def check_encoding(encoding: str, format: str | None) -> None:
    """Validate the `encoding` option.

    Raises:
        ConfigError: The format is not CSV, the encoding is unknown, or it uses more than one byte for ASCII
            characters such as a newline or comma.
    """
    if format != "csv":
        raise ConfigError(
            f"encoding={encoding!r}; allowed: with format='csv'", option="encoding", value=encoding
        )
    try:
        if SEPARATORS.encode(encoding) == SEPARATORS.encode():
            return
        told = "UTF-16 is known by the byte order mark in front"
    except (LookupError, UnicodeError):
        told = "such as 'cp1251' or 'gbk'"
    raise ConfigError(
        f"encoding={encoding!r}; allowed: one in which ASCII is a byte a character, {told}",
        option="encoding",
        value=encoding,
    )


class CsvRecords:
    """A `file_records.Split` that converts the content of one CSV file to records."""

    def __init__(
        self,
        log: dict[str, Any],
        options: CsvOptions | str | None,
        tell: Callable[[str], object],
        is_finished: bool = False,
    ) -> None:
        """Create a splitter.

        Args:
            log: The stored state of the file. This class owns its `layout` entry.
            encoding: The encoding of input that is not UTF-8.
            tell: A callback for warnings about the file.
        """
        encoding = options.encoding if isinstance(options, CsvOptions) else options
        self._log, self._encoding, self._tell = log, encoding, tell

    def __call__(
        self, content: bytes, headers: Headers, takes_line: bool, takes_record: bool
    ) -> tuple[list[Record], int]:
        layout = None if "layout" not in self._log else Layout(*self._log["layout"])
        is_of_old_mac = _OLD_MAC.match(content) is not None if layout is None else layout.is_of_old_mac
        if is_of_old_mac:
            content = content.replace(b"\r", b"\n")
        found, size = rows(content, headers, takes_line, takes_record)
        texts = self._texts([record.value or b"" for record in found])
        if layout is None:
            head = texts[:HEAD_ROWS]
            if sum(bool(text.strip(_BLANK)) for text in head) < (1 if takes_record else 2):
                return [], 0  # this may be only a title, so wait for more rows
            layout, begin = _layout(head)
            layout = layout._replace(is_of_old_mac=is_of_old_mac)
            texts = texts[begin:]
            self._keep(layout)
        records = [self._record(text, layout, headers) for text in texts]
        return [record for record in records if record is not None], size

    def look(self, head: bytes) -> None:
        """Detect the header of a file that was previously read as plain lines."""
        self(head, (), takes_line=True, takes_record=True)

    def _keep(self, layout: Layout) -> None:
        self._log["layout"] = list(layout)
        names = ", ".join(layout.columns)
        if not _LETTER.search(names):
            self._tell(f"has no letter in its first row, which became the names of its columns: {names:.80}")

    def _texts(self, found: list[bytes]) -> list[str]:
        try:
            return [row.decode() for row in found]
        except UnicodeDecodeError:
            if self._encoding is not None:
                return [row.decode(self._encoding, "backslashreplace") for row in found]
        self._tell("is no UTF-8, and was read as Windows-1252; encoding='...' says another one")
        return list(map(_western, found))

    def _record(self, text: str, layout: Layout, headers: Headers) -> Record | None:
        try:
            cells = _cells(text, layout.separator)
        except csv.Error as error:
            self._tell(f"has a row that became a value as it is: {error}")
            return Record(value=text.encode(), headers=headers)
        if not any(cells):
            return None
        width = len(layout.columns)
        cells += [""] * (width - len(cells))
        fields = {name: cell or None for name, cell in zip(layout.columns, cells[:width], strict=True)}
        more = {f"column_{place}": cell for place, cell in enumerate(cells[width:], width + 1) if cell}
        return Record(value=msgspec.json.encode({**fields, **more}), headers=headers)


def _western(row: bytes) -> str:
    try:
        return row.decode()
    except UnicodeDecodeError:
        return row.decode(WESTERN, "backslashreplace")


def _cells(text: str, separator: str) -> list[str]:
    """Split a row into cells. Raise `csv.Error` if it is malformed."""
    return next(csv.reader([text], delimiter=separator, skipinitialspace=True), [])


def _layout(head: Sequence[str]) -> tuple[Layout, int]:
    """Detect the layout and return it with the index of the first data row."""
    said = _SAID.fullmatch(head[0])
    first = 0 if said is None else 1
    tables = {
        separator: _table(head[first:], separator) for separator in (SEPARATORS if said is None else said[1])
    }
    separator, table = max(tables.items(), key=lambda item: _commonest_width(item[1])[1])
    width, _ = _commonest_width(table)
    filled = sorted(sum(map(bool, cells)) for cells in table if len(cells) == width)
    usual = filled[len(filled) // 2] if filled else 1
    for place, cells in enumerate(table):
        count = sum(map(bool, cells))
        if count and (count * 2 > usual or not cells[0]):  # otherwise the row is a title
            return Layout(separator, _names(cells)), first + place + 1
    return Layout(separator, ["value"]), first  # no row could be parsed


def _table(texts: Sequence[str], separator: str) -> list[list[str]]:
    found = []
    for text in texts:
        try:
            found.append(_cells(text, separator))
        except csv.Error:
            found.append([])
    return found


def _commonest_width(table: Sequence[Sequence[str]]) -> tuple[int, int]:
    """Return the most common width among rows with several cells, and the number of rows that have it."""
    widths = Counter(len(cells) for cells in table if len(cells) > 1)
    return widths.most_common(1)[0] if widths else (1, 0)


def _names(cells: Sequence[str]) -> list[str]:
    """Return column names up to the last named column, made unique regardless of case."""
    names = [" ".join(cell.split()) for cell in cells]
    while not names[-1]:
        names.pop()
    found: list[str] = []
    for place, name in enumerate(names, 1):
        first = unique = name or f"column_{place}"
        number = 1
        while unique.casefold() in map(str.casefold, found):
            number += 1
            unique = f"{first}_{number}"
        found.append(unique)
    return found
