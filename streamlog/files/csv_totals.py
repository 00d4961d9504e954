"""Recognize the rows at either end of a CSV table that are not data.

item,units,amount
,pieces,EUR            units
tea,4,18.00
jam,2,6.50
Total,6,24.50          totals
"""

import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from streamlog.files.column_types import DECIMAL_MARKS, is_missing
from streamlog.files.number_cells import parse_number

_LABEL: Final = re.compile(
    r"(?:(?:grand |sub-?)?totals?|sum|(?:zwischen|end)?summe|(?:ins)?gesamt(?:summe|ergebnis|betrag)?)"
    r"(?: \(.*\))? ?:?",
    re.IGNORECASE,
)
_POSSIBLE_LABEL: Final = re.compile(r"\S.{0,40} totals?:?|(?:total|summe) .{1,20}|gesamt\w*:?", re.IGNORECASE)
"""Matches labels that may also be data, such as the title "Total Recall"."""

Table = Sequence[list[str]]


class Totals(NamedTuple):
    """The result of comparing a labeled row with the whole table."""

    is_last: bool
    has_sum: bool
    lacks_sum: bool
    """Whether the row has no sum, although its label and the table's numbers call for one."""


def label_column(cells: list[str]) -> int | None:
    """Return the index of a row's first filled cell, if that is a label such as Total."""
    index, label = next((index, cell.strip()) for index, cell in enumerate(cells) if cell)
    return index if _LABEL.fullmatch(label) or _POSSIBLE_LABEL.fullmatch(label) else None


def last_row(table: Table) -> int | None:
    """Return the index of the last row that is not a footnote, which has only one cell."""
    for index in reversed(range(len(table))):
        if sum(map(bool, table[index])) > 1 or _LABEL.fullmatch(table[index][0].strip()):
            return index
    return None


def compare_totals(row: list[str], tables: Iterable[Table]) -> Totals:
    """Compare a labeled row with the parts of a table, which include that row."""
    stated = {
        (index, mark): number.literal
        for index, cell in enumerate(row)
        for mark in DECIMAL_MARKS
        if (number := parse_number(cell, mark))
    }
    sums = {column: -float(literal) for column, literal in stated.items()}
    others = -1
    is_last = False
    has_numbers = bool(stated)
    for table in tables:
        others += len(table)
        if (last := last_row(table)) is not None:
            is_last = table[last] == row
            has_numbers = has_numbers or any(_is_number(cell) for cells in table[:2] for cell in cells)
        for index, mark in sums:
            numbers = (parse_number(cells[index], mark) for cells in table)
            sums[index, mark] += sum(float(number.literal) for number in numbers if number)
    is_certain = _LABEL.fullmatch(next(filter(None, row)).strip()) is not None
    has_sum = others >= (1 if is_certain else 2) and any(
        _is_sum(literal, sums[column], others) for column, literal in stated.items() if float(literal)
    )
    # A day without sales has only zeros, or no rows.
    is_empty = is_certain and bool(stated) and not any([*sums.values(), *map(float, stated.values())])
    has_sum = has_sum or is_empty
    return Totals(is_last, has_sum, is_certain and has_numbers and not has_sum)


def _is_sum(literal: str, total: float, count: int) -> bool:
    """Return whether a number is the total of `count` cells. A spreadsheet adds fractions before it rounds them."""
    _, point, fraction = literal.partition(".")
    rounding: float = 10 ** -len(fraction) * (count + 1) ** 0.5 if point else 0
    return abs(float(literal) - total) <= rounding + abs(total) * 1e-12


def unit_columns(table: Table) -> list[int]:
    """Return the columns of numbers in which the first row has text, unless it has a number in one of them."""
    first = table[0]
    filled = [index for index, cell in enumerate(first) if not is_missing(cell)]
    # In most files, the first cell with a number ends the search.
    numbers = (index for index in filled if _is_number(first[index]))
    if any(_has_only_numbers(table[1:20], index) for index in numbers):
        return []
    return [index for index in filled if _has_only_numbers(table[1:], index)]


def _has_only_numbers(table: Table, index: int) -> bool:
    cells = {row[index] for row in table}
    return not all(map(is_missing, cells)) and all(is_missing(cell) or _is_number(cell) for cell in cells)


def _is_number(cell: str) -> bool:
    return any(parse_number(cell, mark) for mark in DECIMAL_MARKS)
