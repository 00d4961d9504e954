"""Detect the delimiter and the header row of a CSV file.

    sep=;                Excel's way to name the delimiter; otherwise it is the one that gives rows of equal width
    Orders of May        titles and export details above the table are skipped
    id;city;price        the header, unless it has numbers or dates wherever the rows below it do

A first row of years (`country,2023,2024`) is a header.
"""

import re
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from streamlog.errors import UnsupportedOperationError
from streamlog.files.column_types import MISSING
from streamlog.files.csv_inference import family_of
from streamlog.files.csv_options import DELIMITERS, CsvOptions
from streamlog.files.csv_rows import split_cells

HEAD_ROWS: Final = 1_000
"""The number of rows sampled to detect the layout."""
_NEARBY_ROWS: Final = 20
"""The number of rows that a possible header is compared with."""
_SEP_LINE: Final = re.compile(r'sep=([^"\r\x80-\U0010ffff])\s*', re.IGNORECASE)
_YEAR: Final = re.compile(r"(?:19|20)\d\d")

type Table = Sequence[list[str]]
type Note = Callable[[str], object]


class Layout(NamedTuple):
    """The layout of a CSV file, as stored in its position."""

    delimiter: str
    columns: list[str]
    has_mac_line_ends: bool = False
    """Whether rows end in a bare carriage return."""


def detect_layout(head: Sequence[str], options: CsvOptions, note: Note) -> tuple[Layout, int]:
    """Return the layout of a file that starts with the rows `head`, and the index of its first data row."""
    sep_line = _SEP_LINE.fullmatch(head[0])
    first = 0 if sep_line is None else 1
    delimiters = options.delimiter or (DELIMITERS if sep_line is None else sep_line[1])
    tables = {
        delimiter: split_cells(head[first:], delimiter)
        for delimiter in delimiters
        if len(delimiters) == 1 or any(delimiter in row for row in head)
    } or {",": split_cells(head[first:], ",")}
    delimiter, (table, malformed) = max(tables.items(), key=lambda item: _regular_rows(*item[1]))
    if not any(map(any, table)):
        return Layout(delimiter, list(options.columns or ["value"])), first
    is_given = options.header is False or options.skip_rows is not None
    start = 0 if is_given else _header_after_summary(table) or _table_start(table)
    has_header = options.header
    if has_header is None:
        has_header = _is_header(table[start], table[start + 1 :], options, note)
    if has_header:
        if start in malformed:
            raise UnsupportedOperationError(f"has broken quotes in its header {head[first + start]!r:.80}")
        # The last columns need no names, if the header has their cells.
        names = _names(table[start], max(map(_used_width, table[start:])))
    else:
        width = max(map(_used_width, table))
        start = next((index for index in range(start) if len(table[index]) >= width), start)
        names = _names([f"column_{number}" for number in range(1, width + 1)])
    if skipped := [cells for cells in table[:start] if sum(map(bool, cells)) > 1]:
        note(
            f"has rows above its table that were skipped, such as {delimiter.join(skipped[0])!r:.80}; use "
            "--skip-rows to choose where the table starts"
        )
    if options.columns is not None:
        if len(options.columns) != len(names):
            note(f"has {len(names)} columns, but --columns names {len(options.columns)}")
        names = _names([*options.columns, *names[len(options.columns) :]])
    return Layout(delimiter, names), first + start + has_header


def _regular_rows(table: Table, malformed: set[int]) -> int:
    """Return the number of rows that speak for a delimiter."""
    return _commonest_width([cells for index, cells in enumerate(table) if index not in malformed])[1]


def _commonest_width(table: Table) -> tuple[int, int]:
    """Return the most common width among rows with several cells, and the number of rows that have it."""
    widths = Counter(len(cells) for cells in table if len(cells) > 1)
    return widths.most_common(1)[0] if widths else (1, 0)


def _used_width(cells: Sequence[str]) -> int:
    """Return the width of a row without its trailing blank cells."""
    width = len(cells)
    while width and not cells[width - 1].strip():
        width -= 1
    return width


def _header_after_summary(table: Table) -> int:
    """Return the index of a header that follows a narrower summary and an empty row, or 0 if there is none.

    Bank statements start with such a summary, which can have more rows than the table.
    """
    widest = 0
    for index, cells in enumerate(table[:_NEARBY_ROWS]):
        width = _used_width(cells)
        if 0 < widest < width and not any(table[index - 1]) and all(cells[:width]) and _has_only_names(cells):
            below = [row for row in table[index + 1 : index + 1 + _NEARBY_ROWS] if any(row)]
            is_wide = sum(len(row) >= width for row in below) * 2 > len(below)
            if is_wide and any(_column_families(below, width)):
                return index
        widest = max(widest, width)
    return 0


def _has_only_names(cells: Sequence[str]) -> bool:
    return not any(family_of(cell) or cell.lower() in MISSING for cell in cells if cell)


def _table_start(table: Table) -> int:
    """Return the index of the first row that is not a title, a comment or a detail of the export."""
    width, _ = _commonest_width(table)
    counts = [sum(map(bool, cells)) for cells in table]
    filled = sorted(count for count, cells in zip(counts, table, strict=True) if len(cells) == width)
    median = filled[len(filled) // 2] if filled else 1
    candidates = [index for index, count in enumerate(counts) if count]
    start = next((i for i in candidates if counts[i] * 2 > median or not table[i][0]), candidates[0])
    if len(table[start]) == width and _used_width(table[start]) >= median:
        return start
    # The row does not span the table. Prefer the first one that does, if it is clearly a header.
    for index in range(start + 1, min(len(table), start + _NEARBY_ROWS)):
        cells = table[index]
        if len(cells) == width and counts[index] >= median:
            is_apart = not counts[index - 1] or table[start][0].startswith("#")
            is_clear = is_apart or any(_column_families(table[index + 1 :], width))
            return index if is_clear and _has_only_names(cells) else start
    return start


def _column_families(table: Table, width: int) -> list[str | None]:
    """Return the family of most cells in each column of the first rows, or None for a column of strings."""
    families: list[str | None] = []
    for index in range(width):
        cells = [row[index] for row in table[:_NEARBY_ROWS] if index < len(row)]
        counts = Counter(family_of(cell) for cell in cells if cell.strip().lower() not in MISSING)
        families.append(counts.most_common(1)[0][0] if counts else None)
    return families


def _is_header(first: list[str], rest: Table, options: CsvOptions, note: Note) -> bool:
    """Return whether the row `first` names the columns of the rows `rest`."""
    if options.columns is not None and [name.casefold() for name in _names(first)] == [
        name.casefold() for name in options.columns
    ]:
        return True
    own = [family_of(cell) for cell in first]
    families = _column_families(rest, len(first)) if any(map(any, rest)) else own
    typed = [i for i, family in enumerate(families) if family and first[i].strip().lower() not in MISSING]
    like_data = [index for index in typed if own[index] == families[index]]
    if len(like_data) < len(typed):
        return True
    shown = ", ".join(first)
    if like_data and not _are_labels(first, like_data, rest):
        if options.columns is None:
            note(
                f"has no header row, because its first row looks like data ({shown:.80}), so the columns are "
                "named column_1, column_2, ...; name them with --columns, or use --header-row yes"
            )
        return False
    if options.columns is not None and not like_data:
        note(f"has a first row that was read as data ({shown:.80}); if it is a header, use --header-row yes")
        return False
    if like_data:
        note(
            f"has a first row that became the column names ({shown:.80}); if it is data, use --header-row no"
        )
    return True


def _are_labels(first: list[str], indexes: list[int], rest: Table) -> bool:
    """Return whether the numbers in the first row are years or column numbers, unlike those below them."""
    cells = [first[index].strip() for index in indexes]
    if not first[0] and cells == [str(number) for number in range(len(first) - 1)]:
        return True  # as pandas writes a frame without column names
    below = [row[index] for row in rest[:_NEARBY_ROWS] for index in indexes if index < len(row)]
    return all(map(_YEAR.fullmatch, cells)) and not (below and all(map(_YEAR.fullmatch, below)))


def _names(cells: Sequence[str], width: int = 1) -> list[str]:
    """Return column names up to `width` or the last named column, made unique regardless of case."""
    names: dict[str, str] = {}
    repeats: Counter[str] = Counter()
    for number, cell in enumerate(cells[: max(_used_width(cells), width)], 1):
        name = unique = " ".join(cell.split()) or f"column_{number}"
        while unique.casefold() in names:
            repeats[name.casefold()] += 1
            unique = f"{name}_{repeats[name.casefold()] + 1}"
        names[unique.casefold()] = unique
    return list(names.values())
