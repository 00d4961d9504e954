"""Print SQL results as a table, JSON or CSV.

Columns are as wide as their content. If the terminal is too narrow, long values are wrapped. If that is not
enough, each row is printed as a block of `column  value` lines.
"""

import re
from collections.abc import Iterable, Sequence
from datetime import time, timedelta
from textwrap import wrap
from typing import Any, Final

import msgspec

from streamlog.cli.terminal import Terminal, is_number, show
from streamlog.client.rows import ResultWarning, Rows
from streamlog.dates import date
from streamlog.errors.wording import plural, readable
from streamlog.values.numbers import with_finite_numbers
lazy from streamlog.files.csv_cells import csv_row
lazy from streamlog.sql.functions.types import STRING, cast

MIN_WIDTH: Final = 16
"""The minimum width of a column whose values are wrapped."""
_TRAILING_ZEROS: Final = re.compile(r"(\.\d*[1-9])0+")
_GAP: Final = 2
_BORDERS: Final = 3
"""The width that `rich` adds around each column."""


def write(rows: Rows, format: str, terminal: Terminal) -> None:
    """Print the rows to stdout and their warnings to stderr. A push query's rows are printed as they arrive."""
    printed: set[ResultWarning] = set()
    try:
        if rows.is_finite:
            _write_finite(rows, format, terminal)
        else:
            _write_streaming(rows, format, terminal, printed)
        terminal.flush()
    finally:
        write_warnings(rows.warnings, terminal, printed)


def write_warnings(
    warnings: Iterable[ResultWarning], terminal: Terminal, printed: set[ResultWarning]
) -> None:
    for warning in warnings:
        if warning not in printed:
            printed.add(warning)
            terminal.warn(f"warning: {warning.message}")


def _write_finite(rows: Rows, format: str, terminal: Terminal) -> None:
    if format == "json":
        terminal.document([with_finite_numbers(row._asdict()) for row in rows])
    elif format == "csv":
        for line in (rows.columns, *rows):
            terminal.data(_csv(line))
    elif rows.columns:
        cells = [[cell(value) for value in row] for row in rows]
        names, width = list(map(readable, rows.columns)), terminal.width
        if width is None or sum(_widths(names, cells)) + _BORDERS * len(names) < width:
            terminal.table(names, cells)
        else:
            for text in narrow(names, cells, width):
                terminal.line(text)
        if terminal.is_terminal:
            terminal.note(plural(len(rows), "row"))
    if format == "table" and rows.message:
        terminal.flush()
        for text in rows.message.removesuffix("\n").split("\n"):
            terminal.note(text)


def _write_streaming(rows: Rows, format: str, terminal: Terminal, printed: set[ResultWarning]) -> None:
    """Print each row as it arrives, and each kind of warning when it first occurs."""
    widths, kinds = [len(name) for name in rows.columns], 0

    def aligned(cells: Iterable[str]) -> str:
        """Align a row, widening the columns as needed."""
        shown = list(cells)
        widths[:] = map(max, widths, map(len, shown))
        return "  ".join(text.ljust(width) for text, width in zip(shown, widths, strict=True)).rstrip()

    if format == "csv":
        terminal.data(_csv(rows.columns))
    elif format == "table":
        terminal.line(aligned(map(readable, rows.columns)))
    terminal.flush()
    for row in rows:
        if format == "table":
            terminal.line(aligned(show(cell(value)) for value in row))
        elif format == "json":
            terminal.json_text(msgspec.json.encode(with_finite_numbers(row._asdict())))
        else:
            terminal.data(_csv(row))
        terminal.flush()
        if len(rows.warnings) > kinds:
            kinds = len(rows.warnings)
            write_warnings(rows.warnings, terminal, printed)


def _csv(values: Iterable[Any]) -> bytes:
    return csv_row(map(_plain, values), "\n").encode("utf-8", "backslashreplace")


def _plain(value: Any) -> Any:
    """Convert a value to a JSON-compatible one, with dates and times in a form that spreadsheets read."""
    if isinstance(value, bytes):
        return value.decode("utf-8", "backslashreplace")
    if isinstance(value, (date, time, timedelta)):
        return _TRAILING_ZEROS.sub(r"\1", str(value))
    return value if isinstance(value, (str, int, float, list, dict)) or value is None else _text(value)


def cell(value: Any) -> str | None:
    """Format a value for a table. Integers have no thousands separators because they may be IDs."""
    if value is None or isinstance(value, (bool, int)):
        return None if value is None else str(value).lower()
    if isinstance(value, float):
        return str(round(value, 6) if abs(value) >= 0.001 else value)
    return readable(str(_text(_plain(value))))


def _text(value: Any) -> Any:
    return cast(value, STRING)


# -- tables wider than the terminal ------------------------------------------------------------------------


def narrow(columns: Sequence[str], cells: Sequence[Sequence[str | None]], width: int) -> list[str]:
    """Return the lines of a table that fits in `width` characters."""
    shown = [[show(cell) for cell in row] for row in cells]
    widths = _widths(columns, cells)
    heads = [len(name) for name in columns]
    while _width_of(widths) > width:
        widest = max(range(len(widths)), key=widths.__getitem__)
        if widths[widest] <= max(MIN_WIDTH, heads[widest]):
            return _blocks(columns, shown, width)
        others = _width_of(widths) - widths[widest]
        second = max([each for number, each in enumerate(widths) if number != widest], default=0)
        widths[widest] = max(width - others, min(second, widths[widest] - 1), MIN_WIDTH, heads[widest])
    right = [all(is_number(row[number]) for row in shown) for number in range(len(columns))]
    lines = []
    for row in [list(columns), *shown]:
        parts = [_wrapped(text, each) for text, each in zip(row, widths, strict=True)]
        for number in range(max(map(len, parts))):
            cells = [part[number] if number < len(part) else "" for part in parts]
            padded = [
                text.rjust(each) if to_right else text.ljust(each)
                for text, each, to_right in zip(cells, widths, right, strict=True)
            ]
            lines.append((" " * _GAP).join(padded).rstrip())
    return lines


def _blocks(columns: Sequence[str], rows: Sequence[Sequence[str]], width: int) -> list[str]:
    """Format each row as a block of `column  value` lines."""
    longest = max(map(len, columns))
    indent = longest + _GAP if longest + _GAP + MIN_WIDTH <= width else _GAP
    lines: list[str] = []
    for row in rows:
        lines += [""] if lines else []
        for name, text in zip(columns, row, strict=True):
            parts = _wrapped(text, max(MIN_WIDTH, width - indent))
            if indent > _GAP:
                lines.append(f"{name.ljust(indent)}{parts.pop(0)}".rstrip())
            else:
                lines.append(name)
            lines += [" " * indent + part for part in parts]
    return lines


def _wrapped(text: str, width: int) -> list[str]:
    return wrap(text, width, drop_whitespace=True, break_on_hyphens=False) or [""]


def _widths(columns: Sequence[str], cells: Sequence[Sequence[str | None]]) -> list[int]:
    return [
        max(len(name), *(len(show(row[number])) for row in cells), 0) for number, name in enumerate(columns)
    ]


def _width_of(widths: Sequence[int]) -> int:
    return sum(widths) + _GAP * (len(widths) - 1)
