"""Render a SQL result as an HTML table for notebooks. All text from the result is escaped."""

from __future__ import annotations

from collections.abc import Iterable
from decimal import Decimal
from html import escape
from typing import TYPE_CHECKING, Any, Final

from streamlog.errors.wording import plural

if TYPE_CHECKING:
    from streamlog.client.rows import Rows

ROWS_MAX: Final = 50
COLUMNS_MAX: Final = 50
CELL_CHARS_MAX: Final = 200
_NO_MATH: Final = "tex2jax_ignore mathjax_ignore"
"""The classes that keep MathJax from typesetting text between dollar signs."""


def html_of(rows: Rows) -> str:
    """Return the first rows as a table, followed by the row count, the message and the warnings."""
    parts = []
    if rows.columns:
        head = _line(f"<th>{_text(name, CELL_CHARS_MAX)}</th>" for name in rows.columns[:COLUMNS_MAX])
        body = "".join(_line(map(_cell, tuple(row)[:COLUMNS_MAX])) for row in rows[:ROWS_MAX])
        parts += [f"<table><thead>{head}</thead><tbody>{body}</tbody></table>", f"<p>{_size(rows)}</p>"]
    if rows.message:
        parts.append(f'<p style="white-space: pre-wrap">{_text(rows.message)}</p>')
    parts += [f"<p><strong>Warning:</strong> {_text(warning.message)}</p>" for warning in rows.warnings]
    return f'<div class="{_NO_MATH}">{"".join(parts)}</div>'


def _size(rows: Rows) -> str:
    size = plural(len(rows), "row")
    if len(rows) > ROWS_MAX:
        size = f"first {ROWS_MAX} of {size}"
    if len(rows.columns) > COLUMNS_MAX:
        size += f", first {COLUMNS_MAX} of {plural(len(rows.columns), 'column')}"
    return size


def _line(cells: Iterable[str]) -> str:
    return f"<tr>{''.join(cells)}</tr>"


def _cell(value: Any) -> str:
    if value is None:
        return "<td><em>NULL</em></td>"
    is_number = isinstance(value, (int, float, Decimal)) and not isinstance(value, bool)
    style = "text-align: right" if is_number else "text-align: left; white-space: pre-wrap"
    text = format(value, "f") if isinstance(value, Decimal) else str(value)
    return f'<td style="{style}">{_text(text, CELL_CHARS_MAX)}</td>'


def _text(text: str, chars_max: int | None = None) -> str:
    if chars_max is not None and len(text) > chars_max:
        text = f"{text[:chars_max]}…"
    return escape(text.encode("utf-8", "backslashreplace").decode())
