"""Convert CSV content to records, for the file source and for `streamlog produce`.

    id;city;price
    007;Oulu;1.234,50            {"id":"007","city":"Oulu","price":"1.234,50"}

Each value is a JSON object of strings, with null for empty cells. The column types are in a record header
(see `column_types`). The reader keeps what it has detected in a dictionary that can be stored as JSON, so
that another process can continue in the middle of the file.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import accumulate, chain
from typing import Any, Final, NamedTuple
lazy from shlex import quote

import msgspec

from streamlog.errors import UnsupportedOperationError
from streamlog.files.bad_rows import BadRow
from streamlog.files.binary_files import not_utf_8, reject_other_than_csv
from streamlog.files.column_types import TEXT_KINDS
from streamlog.files.continued_inference import inference_for
from streamlog.files.csv_cells import escaped_cell
from streamlog.files.csv_inference import Column
from streamlog.files.csv_layout import HEAD_ROWS, Layout, detect_layout
from streamlog.files.csv_options import ALL_COLUMNS, DELIMITERS, CsvOptions
from streamlog.files.csv_rows import ROW_BYTES_MAX, split_cells, split_rows
from streamlog.files.csv_totals import compare_totals, label_column, last_row, unit_columns

BATCH_BYTES: Final = 1 << 20
"""The amount of content to pass at a time. The first batch decides the column types."""
_BLANK: Final = f'{DELIMITERS} \r"'
_MAC_LINE: Final = re.compile(rb"[^\r\n]*\r(?!\n|\Z)")
"""Matches a first line that ends in a bare carriage return."""
_FENCE: Final = re.compile(r"```\w*\s*")
_EMPTY_ROW: Final = re.compile(f"[{_BLANK}]*|{_FENCE.pattern}".encode())
_encode: Final = msgspec.json.Encoder().encode


class CsvBatch(NamedTuple):
    """The rows at the start of some content."""

    values: list[bytes]
    types: list[bytes | None]
    """For each row, the value of the column types header, or None if all its columns are strings."""
    lines: Sequence[int]
    """For each row, the number of lines before it in the content."""
    size: int
    """The number of bytes consumed."""
    last_row: bytes = b""
    """The last row that was consumed, as it appears in the file."""
    bad: Sequence[BadRow] = ()


class _Rows(NamedTuple):
    """The cells of the data rows at the start of some content. The other fields are those of `CsvBatch`."""

    table: list[list[str]]
    lines: Sequence[int]
    size: int
    last_row: bytes = b""
    bad: Sequence[BadRow] = ()


def had_other_options(state: dict[str, Any], options: CsvOptions) -> bool:
    """Return whether the file that has this state was read as CSV with other options."""
    return "layout" in state and _stored_options(options) != state.get("options", {})


def _stored_options(options: CsvOptions) -> dict[str, Any]:
    given = options._replace(
        encoding=None, declared_kind=None, earlier_order=None, earlier_mark=None, states=None, spelled=None
    )._asdict()
    return {name: value for name, value in given.items() if value is not None}


class CsvReader:
    """A reader of one CSV file."""

    def __init__(
        self,
        state: dict[str, Any],
        options: CsvOptions,
        note: Callable[[str], object],
        excludes: Callable[[str], bool] | None = None,
        reread: Callable[[], Iterable[bytes]] | None = None,
    ) -> None:
        """Create a reader.

        Args:
            state: Empty for a new file. The reader sets `layout`, `types`, `awaits_rows` and `options`.
            options: The user's options.
            note: Called with each message for the user, a predicate to be shown after the file's name.
            excludes: Returns whether the cells of a column are read as empty.
            reread: Returns the whole content of the file, to check a totals row. A pipe has none.
        """
        self._excludes = excludes
        self._state = state
        self._options = options
        self._note = note
        self._reread = reread
        self._has_noted_escape = False
        self._read_bytes = 0
        self._stored_options = _stored_options(options)
        if had_other_options(state, options):
            note(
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
            UnsupportedOperationError: The file is not CSV, cannot be read without a guess, or has a row that is
                longer than `ROW_BYTES_MAX`.
        """
        is_start = "layout" not in self._state
        table, lines, size, last, bad = self._cells(content, takes_line, takes_record, needs_all_cells)
        if not size:
            return CsvBatch([], [], [], 0)
        layout = Layout(*self._state["layout"])
        if self._stored_options != self._state.get("options", {}):
            self._state.update(options=self._stored_options, types=[""] * len(layout.columns))
        if table and self._options.spelled is not None:
            layout = layout._replace(columns=self._options.spelled(layout.columns))
        if nulls := self._options.null_values:
            table = [["" if cell in nulls else cell for cell in cells] for cells in table]
        is_first = self._state.pop("awaits_rows", False) or is_start
        if not table and is_first:
            self._state["awaits_rows"] = True
        if table and len(layout.columns) > 1:
            omitted, problems = self._check_ends(table, lines, layout.columns, is_first)
            bad = [*problems, *bad]
            if omitted:
                table = [cells for index, cells in enumerate(table) if index not in omitted]
                lines = [line for index, line in enumerate(lines) if index not in omitted]
        for index, name in enumerate(layout.columns):
            if self._excludes is not None and self._excludes(name):
                for cells in table:
                    cells[index] = ""
        columns = list(zip(*table, strict=True))
        self._note_escapes(columns, layout.columns)
        values = _values(table, columns, layout.columns)
        types = self._types(columns, layout) if table else []
        self._read_bytes += size
        return CsvBatch(values, types, lines, size, last, bad)

    def _cells(
        self, content: bytes, takes_line: bool, takes_record: bool, needs_all_cells: bool = False
    ) -> _Rows:
        """Split content as `read` does. Leave out empty rows, repeated headers and rows that are rejected."""
        start = 0 if "layout" in self._state else self._detect(content, takes_line, takes_record)
        if start is None:
            return _Rows([], [], 0)
        delimiter, names, has_mac_line_ends = Layout(*self._state["layout"])
        width = len(names)
        if has_mac_line_ends:
            content = content.replace(b"\r", b"\n")
        rows, size = self._rows(content, delimiter, takes_line, takes_record)
        table, malformed = split_cells(_decoded(rows), delimiter)
        if needs_all_cells and len(rows) > start and not content.endswith(b"\n"):  # noqa: SIM102
            if len(table[-1]) < width or len(rows) - 1 in malformed:
                size -= len(rows.pop())
                table.pop()
        lines: Sequence[int] = range(len(rows))
        if b"\n" in b"".join(rows):
            lines = list(accumulate((row.count(b"\n") + 1 for row in rows[:-1]), initial=0))
        last = rows[-1] if rows else b""
        data = table[start:]
        has_remarks = b"```" in content or b"# " in content or b"// " in content
        if (
            not (malformed or has_remarks or names in data)
            and all(map(any, data))
            and set(map(len, data)) <= {width}
        ):
            return _Rows(data, lines[start:], size, last)
        kept, bad = [], []
        for index, cells in enumerate(data, start):
            if not any(cells) or (cells == names and width > 1) or _is_fence(cells):
                continue
            if problem := _problem(cells, width, index in malformed):
                bad.append(BadRow(lines[index], rows[index], problem))
            else:
                kept.append(index)
        return _Rows(
            [table[index][:width] for index in kept], [lines[index] for index in kept], size, last, bad
        )

    def _check_ends(
        self,
        table: list[list[str]],
        lines: Sequence[int],
        names: list[str],
        is_first: bool,
    ) -> tuple[set[int], list[BadRow]]:
        """Return the indexes of a batch's totals rows, and the first or last row of the file if it is doubtful."""
        omitted, bad = set(), []

        def doubt(index: int, problem: str, columns: list[int]) -> None:
            if not any(self._has_stated_type(names[column]) for column in columns):
                option = quote(f"{names[columns[0]]}=string")
                advice = f"remove the row, or use --types {option} (types=) to confirm that it is data"
                bad.append(BadRow(lines[index], b"", f"{problem}; {advice}", is_fatal=True))

        for index in {0 if is_first else None, last_row(table)}:
            if index is None or not any(table[index]) or (column := label_column(table[index])) is None:
                continue
            is_first_row = is_first and index == 0
            totals = compare_totals(table[index], self._tables(self._reread()) if self._reread else [table])
            label = table[index][column].strip()
            if totals.has_sum and (is_first_row or totals.is_last):
                omitted.add(index)
                self._note(f"has a row {label!r} with the sums of the other rows, which was left out")
            elif totals.lacks_sum and (is_first_row or totals.is_last):
                doubt(index, f"the row {label!r} does not have the sum of the other rows", [column])
        if is_first and not omitted & {0} and (columns := unit_columns(table)):
            doubt(0, "the first row has text, such as units, in every column of numbers", columns)
        return omitted, bad

    def _note_escapes(self, columns: list[tuple[str, ...]], names: list[str]) -> None:
        """Report a cell to which an export has added an apostrophe. It looks like one that had it."""
        for name, cells in zip(names, columns, strict=False):
            if (
                not self._has_noted_escape
                and (cell := escaped_cell(cells))
                and not self._has_stated_type(name)
            ):
                self._has_noted_escape = True
                self._note(
                    f"has {cell!r:.40} in column {name!r}, and the apostrophe that exports add for spreadsheets is "
                    "kept; export it again with --no-escape-formulas (escape_formulas=False) or as JSON, or use "
                    f"--types {quote(f'{name}=string')} to confirm"
                )

    def _has_stated_type(self, name: str) -> bool:
        """Return whether an option gives a column its type, or the topic's class makes it text."""
        stated = set(map(str.casefold, self._options.types or ()))
        kind_of = self._options.declared_kind
        return bool(stated & {name.casefold(), ALL_COLUMNS} or (kind_of and kind_of(name) in TEXT_KINDS))

    def _tables(self, chunks: Iterable[bytes]) -> Iterator[list[list[str]]]:
        """Yield the data rows of a whole file, in parts."""
        reader = CsvReader({}, self._options, lambda message: None)
        nulls = self._options.null_values or ()
        rest = b""
        for chunk in chain(chunks, [b""]):
            rest += chunk
            rows = reader._cells(rest, takes_line=not chunk, takes_record=not chunk)
            rest = rest[rows.size :]
            yield [["" if cell in nulls else cell for cell in cells] for cells in rows.table]

    def _detect(self, content: bytes, takes_line: bool, takes_record: bool) -> int | None:
        """Store the layout and return the index of the first data row, or None if more rows are needed."""
        reject_other_than_csv(content, self._options.delimiter)
        has_mac_line_ends = _MAC_LINE.match(content) is not None
        if has_mac_line_ends:
            content = content.replace(b"\r", b"\n")
        rows, _ = self._rows(content, self._options.delimiter or DELIMITERS, takes_line, takes_record)
        skipped = self._options.skip_rows or 0
        blank = next((i for i in range(skipped, len(rows)) if not _EMPTY_ROW.fullmatch(rows[i])), skipped)
        head = _decoded(rows[blank : blank + HEAD_ROWS])
        if sum(bool(row.strip(_BLANK)) for row in head) < (1 if takes_record else 2):
            if skipped and takes_record and rows:
                self._note(f"has no rows after the {skipped} that --skip-rows skips")
            return None  # this may be only a title
        layout, start = detect_layout(head, self._options, self._note)
        self._state["layout"] = list(layout._replace(has_mac_line_ends=has_mac_line_ends))
        self._state["types"] = [""] * len(layout.columns)
        for name in (self._options.types or {}).keys() - {ALL_COLUMNS}:
            if name.casefold() not in map(str.casefold, layout.columns):
                self._note(f"has no column {name!r} for --types; it has {', '.join(layout.columns):.200}")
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

    def _types(self, cells: list[tuple[str, ...]], layout: Layout) -> list[bytes | None]:
        """Update the stored types from the cells of each column, and return the header value for each row."""
        columns = dict(zip(layout.columns, map(Column.parse, self._state["types"]), strict=True))
        is_past_sample = self._read_bytes > BATCH_BYTES // 2
        inference = inference_for(columns, layout.delimiter, self._options, is_past_sample)
        types = inference.row_types(cells)
        self._state["types"] = [column.stored for column in columns.values()]
        return types


def _decoded(rows: list[bytes]) -> list[str]:
    try:
        return list(map(bytes.decode, rows))
    except UnicodeDecodeError:
        raise not_utf_8() from None


def _is_fence(cells: list[str]) -> bool:
    """Return whether a row is the start or end of a code block in Markdown."""
    return len(cells) == 1 and _FENCE.fullmatch(cells[0]) is not None


def _problem(cells: list[str], width: int, is_malformed: bool) -> str | None:
    """Return the reason why a row is rejected, if any. It quotes no cell, because a column may be excluded."""
    if is_malformed:
        return "the row has an unclosed quote, text after a closing quote or a stray carriage return"
    if len(cells) < width or any(cells[width:]):
        return f"the row has {len(cells)} cells instead of {width}"
    if width > 1 and cells[0].startswith(("# ", "// ")) and not any(cells[1:]):
        return "the row is a comment"
    return None


def _values(table: list[list[str]], columns: list[tuple[str, ...]], names: list[str]) -> list[bytes]:
    """Encode rows. `columns` has the same cells."""
    row_class = _row_class(tuple(names))
    if row_class is None or not table:
        return [
            _encode({name: cell or None for name, cell in zip(names, cells, strict=True)}) for cells in table
        ]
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
