"""Convert CSV content to records, for the file source and for `streamlog produce`.

    id;city;price
    007;Oulu;1.234,50            {"id":"007","city":"Oulu","price":"1.234,50"}

Each value is a JSON object of strings, with null for empty cells. The column types are in a record header
(see `column_types`). The reader keeps what it has detected in a dictionary that can be stored as JSON, so
that another process can continue in the middle of the file.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import lru_cache
from itertools import accumulate
from typing import Any, Final, NamedTuple

import msgspec

from streamlog.errors import UnsupportedOperationError
from streamlog.files.binary_files import reject_other_than_csv
from streamlog.files.continued_inference import inference_for
from streamlog.files.csv_inference import Column
from streamlog.files.csv_layout import HEAD_ROWS, Layout, detect_layout, totals_row
from streamlog.files.csv_options import DELIMITERS, CsvOptions
from streamlog.files.csv_rows import ROW_BYTES_MAX, split_cells, split_rows

BATCH_BYTES: Final = 1 << 20
"""The amount of content to pass at a time. The first batch decides the column types."""
WESTERN: Final = "cp1252"
"""The fallback encoding for input that is not UTF-8: Latin-1 plus the characters that Windows added."""
_BLANK: Final = f'{DELIMITERS} \r"'
_MAC_LINE: Final = re.compile(rb"[^\r\n]*\r(?!\n|\Z)")
"""Matches a first line that ends in a bare carriage return."""
_encode: Final = msgspec.json.Encoder().encode


class CsvBatch(NamedTuple):
    """The rows at the start of some content."""

    values: list[bytes]
    types: list[bytes | None]
    """For each row, the value of the column types header, or None if all its columns are strings."""
    lines: Sequence[int]
    """For each row, the line on which it starts."""
    size: int
    """The number of bytes consumed."""
    last_row: bytes = b""
    """The last row that was consumed, as it appears in the file."""


class Exclusion(NamedTuple):
    """The columns whose cells are read as empty."""

    matches: Callable[[str], bool]
    skip: Callable[[str], object]
    """Called for each irregular row, which is skipped because such a cell may be in another column."""


def had_other_options(state: dict[str, Any], options: CsvOptions) -> bool:
    """Return whether the file that has this state was read as CSV with other options."""
    return "layout" in state and _stored_options(options) != state.get("options", {})


def _stored_options(options: CsvOptions) -> dict[str, Any]:
    given = options._replace(encoding=None, declared_kind=None, earlier_order=None, states=None)._asdict()
    return {name: value for name, value in given.items() if value is not None}


class CsvReader:
    """A reader of one CSV file."""

    def __init__(
        self,
        state: dict[str, Any],
        options: CsvOptions,
        warn: Callable[[str], object],
        exclusion: Exclusion | None = None,
    ) -> None:
        """Create a reader.

        Args:
            state: Empty for a new file. The reader sets `layout`, `types`, `lines` and `options`.
            options: The user's options.
            warn: Called with each warning, a predicate to be shown after the file's name.
            exclusion: The columns to leave empty, if any.
        """
        self._exclusion = exclusion
        self._state = state
        self._options = options
        self._warn = warn
        self._warned: set[str] = set()
        self._read_bytes = 0
        self._stored_options = _stored_options(options)
        if had_other_options(state, options):
            warn(
                "was read with other CSV options before, so its columns and the rows already copied are "
                "unchanged; to apply the options to the whole file, copy it to a new topic"
            )

    def read(
        self, content: bytes, takes_line: bool, takes_record: bool, needs_all_cells: bool = False
    ) -> CsvBatch:
        """Convert the complete rows at the start of `content`.

        Args:
            content: The content after the rows that were consumed so far.
            takes_line: Whether to accept a last row without a newline.
            takes_record: Whether to stop waiting for a closing quote, or for more rows to detect the header.
            needs_all_cells: Whether a last row without a newline must have a cell for every column.

        Raises:
            UnsupportedOperationError: The file is not CSV, or a row is longer than `ROW_BYTES_MAX`.
        """
        start = 0 if "layout" in self._state else self._detect(content, takes_line, takes_record)
        if start is None:
            return CsvBatch([], [], [], 0)
        layout = Layout(*self._state["layout"])
        if self._stored_options != self._state.get("options", {}):
            self._state.update(options=self._stored_options, types=[""] * len(layout.columns))
        if layout.has_mac_line_ends:
            content = content.replace(b"\r", b"\n")
        rows, size = self._rows(content, layout.delimiter, takes_line, takes_record)
        table, malformed = split_cells(self._decode(rows), layout.delimiter)
        if needs_all_cells and len(rows) > start and not content.endswith(b"\n"):  # noqa: SIM102
            if len(table[-1]) < len(layout.columns) or len(rows) - 1 in malformed:
                size -= len(rows.pop())
                table.pop()
        lines = self._count_lines(rows, content.count(b"\n", 0, size))
        for index in malformed:
            if start <= index < len(rows):
                problem = "has an unclosed quote, text after a closing quote or a stray carriage return"
                self._warn_once("malformed", f"{problem} {self._at(lines[index])}; check that row's cells")
        if self._exclusion is not None:
            width = len(layout.columns)
            for index, cells in enumerate(table[start:], start):
                if any(cells) and (index in malformed or len(cells) < width or any(cells[width:])):
                    self._exclusion.skip(f"the cells {self._at(lines[index])} do not match the header")
                    table[index] = []
        table, lines = self._data_rows(table[start:], lines[start:], layout.columns)
        for index, name in enumerate(layout.columns):
            if self._exclusion is not None and self._exclusion.matches(name):
                for cells in table:
                    cells[index] = ""
        if nulls := self._options.null_values:
            table = [["" if cell in nulls else cell for cell in cells] for cells in table]
        columns = list(zip(*table, strict=False))[: len(layout.columns)]
        values = _values(table, columns, layout.columns)
        types = self._types(columns, layout) if table else []
        self._read_bytes += size
        return CsvBatch(values, types, lines, size, rows[-1] if rows else b"")

    def _detect(self, content: bytes, takes_line: bool, takes_record: bool) -> int | None:
        """Store the layout and return the index of the first data row, or None if more rows are needed."""
        reject_other_than_csv(content, self._options.delimiter)
        has_mac_line_ends = _MAC_LINE.match(content) is not None
        if has_mac_line_ends:
            content = content.replace(b"\r", b"\n")
        rows, _ = self._rows(content, self._options.delimiter or DELIMITERS, takes_line, takes_record)
        skipped = self._options.skip_rows or 0
        blank = next((i for i in range(skipped, len(rows)) if rows[i].strip(_BLANK.encode())), skipped)
        head = self._decode(rows[blank : blank + HEAD_ROWS])
        if sum(bool(row.strip(_BLANK)) for row in head) < (1 if takes_record else 2):
            if skipped and takes_record and rows:
                self._warn_once("skipped", f"has no rows after the {skipped} that --skip-rows skips")
            return None  # this may be only a title
        layout, start = detect_layout(head, self._options, self._warn)
        self._state["layout"] = list(layout._replace(has_mac_line_ends=has_mac_line_ends))
        self._state["types"] = [""] * len(layout.columns)
        self._state["lines"] = 0
        return blank + start

    def _rows(
        self, content: bytes, delimiters: str, takes_line: bool, takes_record: bool
    ) -> tuple[list[bytes], int]:
        rows, size = split_rows(content, delimiters, takes_line, takes_record)
        if len(content) > ROW_BYTES_MAX and takes_record:
            if rows and not content.endswith(b"\n", 0, size):
                size -= len(rows.pop())  # the size limit forced the split, and the last row may continue
            if not rows:
                raise UnsupportedOperationError(f"has a row of more than {ROW_BYTES_MAX >> 20} MiB")
        return rows, size

    def _decode(self, rows: list[bytes]) -> list[str]:
        try:
            return list(map(bytes.decode, rows))
        except UnicodeDecodeError:
            if self._options.encoding is not None:
                return [row.decode(self._options.encoding, "backslashreplace") for row in rows]
        self._warn_once(
            "encoding", "is not UTF-8 and was read as Windows-1252; use --encoding to choose another"
        )
        return list(map(_western, rows))

    def _count_lines(self, rows: list[bytes], newlines: int) -> Sequence[int]:
        """Return the line number of each row, and advance the stored count."""
        first = self._state.get("lines", 0) + 1
        if "lines" in self._state:
            self._state["lines"] += newlines
        if b"\n" not in b"".join(rows):
            return range(first, first + len(rows))
        return list(accumulate((row.count(b"\n") + 1 for row in rows[:-1]), initial=first))

    def _at(self, line: int) -> str:
        """Describe a line. The number is unknown if the start of the file was not read as CSV with a line count."""
        return f"on line {line}" if "lines" in self._state else "in a new row"

    def _data_rows(
        self, table: list[list[str]], lines: Sequence[int], names: list[str]
    ) -> tuple[list[list[str]], Sequence[int]]:
        """Drop empty rows and repeated headers, and pad short rows."""
        width = len(names)
        if not (all(map(any, table)) and set(map(len, table)) == {width} and names not in table):
            kept = [index for index, cells in enumerate(table) if self._is_data(cells, lines[index], names)]
            table = [table[index] + [""] * (width - len(table[index])) for index in kept]
            lines = [lines[index] for index in kept]
        if width > 1 and (index := totals_row(table)) is not None:
            label = next(filter(None, table[index])).strip()
            self._warn_once(
                "total",
                f"has a row {'labeled' if table[index][0] else 'that starts with'} {label!r:.40} "
                f"{self._at(lines[index])}, which was copied like the others; if it holds totals, exclude it from sums",
            )
        return table, lines

    def _is_data(self, cells: list[str], line: int, names: list[str]) -> bool:
        if not any(cells):
            return False
        if cells == names and len(names) > 1:
            self._warn_once("header", f"repeats its header {self._at(line)}; such rows are skipped")
            return False
        if len(cells) < len(names):
            counts = f"{len(cells)} of {len(names)} cells {self._at(line)}"
            self._warn_once("short", f"has only {counts}; the missing cells of such rows are null")
        elif any(cells[len(names) :]):
            self._warn_once(
                "long",
                f"has {len(cells)} cells {self._at(line)} but {len(names)} columns; extra cells are named "
                f"column_{len(names) + 1} and so on. Check the quoting, --delimiter and --skip-rows",
            )
        return True

    def _types(self, cells: list[tuple[str, ...]], layout: Layout) -> list[bytes | None]:
        """Update the stored types from the cells of each column, and return the header value for each row."""
        columns = dict(zip(layout.columns, map(Column.parse, self._state["types"]), strict=True))
        is_past_sample = self._read_bytes > BATCH_BYTES // 2
        inference = inference_for(columns, layout.delimiter, self._options, self._warn_once, is_past_sample)
        inference.check_escapes(cells)
        types = inference.row_types(cells)
        self._state["types"] = [column.stored for column in columns.values()]
        return types

    def _warn_once(self, key: str, message: str) -> None:
        if key not in self._warned:
            self._warned.add(key)
            self._warn(message)


def _western(row: bytes) -> str:
    try:
        return row.decode()
    except UnicodeDecodeError:
        return row.decode(WESTERN, "backslashreplace")


def _values(table: list[list[str]], columns: list[tuple[str, ...]], names: list[str]) -> list[bytes]:
    """Encode rows that have at least one cell per name. `columns` has the same cells, except any extra ones."""
    row_class = _row_class(tuple(names))
    if row_class is None or max(map(len, table), default=0) != len(names):
        return [_encode(_fields(cells, names)) for cells in table]
    with_nulls = [cells if all(cells) else [cell or None for cell in cells] for cells in columns]
    return list(map(_encode, map(row_class, *with_nulls)))


@lru_cache(16)
def _row_class(names: tuple[str, ...]) -> type[msgspec.Struct] | None:
    """Return a struct for the rows, which is much faster than a dict, or None if JSON must escape a name."""
    fields = {f"cell_{index}": name for index, name in enumerate(names)}
    try:
        return msgspec.defstruct("Row", list(fields), rename=fields, gc=False)
    except ValueError:
        return None


def _fields(cells: list[str], names: list[str]) -> dict[str, str | None]:
    fields = {name: cell or None for name, cell in zip(names, cells, strict=False)}
    for number, cell in enumerate(cells[len(names) :], len(names) + 1):
        if cell:
            name = f"column_{number}"
            while name in fields:
                name += "_2"
            fields[name] = cell
    return fields
