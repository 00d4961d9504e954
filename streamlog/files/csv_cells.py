"""Format CSV rows so that a spreadsheet displays their cells and never evaluates them as formulas.

    value     written as
    =1+1      '=1+1         a string that looks like a formula is prefixed with '
    -2,50     -2,50         a number is not, even with a decimal comma or a currency sign
    x;=1+1    "x;=1+1"      a cell with ; or a tab is quoted, because they may be read as delimiters

Sources: RFC 4180 (CSV); OWASP, CSV Injection.
"""

import re
from collections.abc import Iterable, Sequence
from types import NoneType
from typing import Any, Final

import msgspec

from streamlog.files.number_cells import parse_number

SPREADSHEETS: Final = (".xlsx", ".xls", ".ods")
"""The extensions of native spreadsheet formats, which are not CSV."""
_FORMULA: Final = ("=", "+", "-", "@", "\t", "\r", "\n", "＝", "＋", "－", "＠")  # noqa: RUF001 full-width forms too
_NUMBER: Final = re.compile(r"[+-][0-9]+([.][0-9]+)?([eE][+-]?[0-9]+)?")
_QUOTED: Final = re.compile(r'[",;\t\r\n]|^\s|\s$')
_MAY_CHANGE: Final = re.compile(rf'[",;\t\r\n]|\s\0|\0[\s{re.escape("".join(_FORMULA))}]')
"""Finds a cell that may need quotes or a prefix, among cells that each have a NUL on both sides."""


def csv_row(values: Iterable[Any], end: str = "\r\n", delimiter: str = ",") -> str:
    """Format JSON-compatible values as one CSV line. None becomes an empty cell."""
    return _line([_quoted(csv_cell(value)) for value in values], end, delimiter)


def csv_rows(columns: Iterable[list[Any]], end: str, delimiter: str, escape_formulas: bool) -> str:
    """Format columns of equal length as CSV lines."""
    written = [_column(values, escape_formulas) for values in columns]
    return "".join([_line(cells, end, delimiter) for cells in zip(*written, strict=True)])


def _column(values: list[Any], escape_formulas: bool) -> list[str]:
    classes = set(map(type, values))
    if classes <= {int, float}:
        return list(map(str, values))
    if classes == {str} and not _MAY_CHANGE.search("\0".join(["", *values, ""])):
        return values
    if classes <= {str, NoneType}:
        written = {value: _quoted(csv_cell(value, escape_formulas)) for value in set(values)}
        return list(map(written.__getitem__, values))
    return [_quoted(csv_cell(value, escape_formulas)) for value in values]


def _line(cells: Sequence[str], end: str, delimiter: str) -> str:
    return (delimiter.join(cells) or '""' * len(cells)) + end  # readers skip an empty line


def _quoted(cell: str) -> str:
    return f'"{cell.replace(chr(34), chr(34) * 2)}"' if _QUOTED.search(cell) else cell


def escaped_cell(cells: Sequence[str]) -> str | None:
    """Return a cell that seems to have the prefix of `csv_cell`, if any. A cell in single quotes does not count."""
    if "'" not in "".join(cells):
        return None
    prefixed = (cell for cell in cells if cell.startswith("'") and not cell.endswith("'"))
    # Earlier releases also added the prefix to negative amounts.
    return next((cell for cell in prefixed if _looks_like_formula(cell[1:])), None)


def csv_cell(value: Any, escape_formulas: bool = True) -> str:
    """Return the text of the cell for a value."""
    if value is None:
        return ""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, (dict, list)):
        return msgspec.json.encode(value).decode()
    if not isinstance(value, str):
        return str(value)
    is_escaped = escape_formulas and _looks_like_formula(value) and not _is_negative_amount(value)
    return f"'{value}" if is_escaped else value


def _looks_like_formula(cell: str) -> bool:
    return cell.startswith(_FORMULA) and not _NUMBER.fullmatch(cell)


def _is_negative_amount(cell: str) -> bool:
    """Return whether a cell is a number such as -1,200.00 or -£2.50. With letters, -EUR5 could refer to a cell."""
    is_negative = cell.startswith("-") and not any(map(str.isalpha, cell))
    return is_negative and any(parse_number(cell, mark) for mark in ".,")
