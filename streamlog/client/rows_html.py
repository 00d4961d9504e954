"""Render rows as an HTML table for notebooks. All text is escaped."""

from collections.abc import Iterable, Sequence
from decimal import Decimal
from html import escape
from typing import Any, Final, NamedTuple

from streamlog.errors.wording import plural
lazy from streamlog.client.rows import Rows

ROWS_MAX: Final = 20
COLUMNS_MAX: Final = 50
CELL_CHARS_MAX: Final = 200
_NO_MATH: Final = "tex2jax_ignore mathjax_ignore"
"""The classes that keep MathJax from typesetting text between dollar signs."""


class Unknown(NamedTuple):
    """A cell whose value is not known."""

    reason: str


def table_html(
    title: str, columns: Sequence[str], rows: Iterable[Sequence[Any]], count: int, noun: str
) -> str:
    """Return a title and a table of the first rows. There are `count` rows in all, each one `noun`."""
    return f'<div class="{_NO_MATH}"><p>{_text(title)}</p>{_table(columns, rows, count, noun)}</div>'


def html_of(rows: Rows) -> str:
    """Return the first rows of a SQL result as a table, followed by its size, message and warnings."""
    parts = [_table(rows.columns, map(tuple, rows[:ROWS_MAX]), len(rows), "row")] if rows.columns else []
    if rows.message:
        parts.append(f'<p style="white-space: pre-wrap">{_text(rows.message)}</p>')
    parts += [f"<p><strong>Warning:</strong> {_text(warning.message)}</p>" for warning in rows.warnings]
    return f'<div class="{_NO_MATH}">{"".join(parts)}</div>'


def _table(columns: Sequence[str], rows: Iterable[Sequence[Any]], count: int, noun: str) -> str:
    head = _line(f"<th>{_text(name, CELL_CHARS_MAX)}</th>" for name in columns[:COLUMNS_MAX])
    body = "".join(_line(map(_cell, row[:COLUMNS_MAX])) for row in rows)
    size = plural(count, noun)
    if count > ROWS_MAX:
        size = f"first {ROWS_MAX} of {size}"
    if len(columns) > COLUMNS_MAX:
        size += f", first {COLUMNS_MAX} of {plural(len(columns), 'column')}"
    return f"<table><thead>{head}</thead><tbody>{body}</tbody></table><p>{size}</p>"


def _line(cells: Iterable[str]) -> str:
    return f"<tr>{''.join(cells)}</tr>"


def _cell(value: Any) -> str:
    if value is None:
        return "<td><em>NULL</em></td>"
    if isinstance(value, Unknown):
        return f'<td title="{_text(value.reason)}"><em>unknown</em></td>'
    is_number = isinstance(value, (int, float, Decimal)) and not isinstance(value, bool)
    style = "text-align: right" if is_number else "text-align: left; white-space: pre-wrap"
    text = format(value, "f") if isinstance(value, Decimal) else str(value)
    return f'<td style="{style}">{_text(text, CELL_CHARS_MAX)}</td>'


def _text(text: str, chars_max: int | None = None) -> str:
    if chars_max is not None and len(text) > chars_max:
        text = f"{text[:chars_max]}…"
    return escape(text.encode("utf-8", "backslashreplace").decode())
