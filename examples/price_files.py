"""Read prices from CSV files exported by spreadsheets, for `market_data.py`.

    Quotes of January                     title lines may precede the header
    Symbol;Date;Price                     any common separator, in upper or lower case
    AAA;31.01.2024;1.234,50 €             decimal commas, digit grouping, currency signs, many date formats

The number and date formats are detected from the first rows of each file. If a format is ambiguous, the
program exits and names the option to set. For example, 1.234 could mean 1234, and 03/04/2024 could be in
March or April.
"""

import csv
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from itertools import chain, islice
from pathlib import Path
from typing import Any, NamedTuple
from unicodedata import normalize

from streamlog import files

COLUMN_NAMES = {
    "symbol": ("symbol", "ticker"),
    "price": ("price", "close"),
    "time": ("time", "timestamp", "date"),
}
DATE_FORMATS = (
    "%Y-%m-%d",
    "%Y/%m/%d",
    "%d.%m.%Y",
    "%b %d %Y",
    "%b %d, %Y",
    "%d %b %Y",
    "%m/%d/%Y",
    "%d/%m/%Y",
)
TIME_FORMATS = ("", " %H:%M", " %H:%M:%S", "T%H:%M:%S", "T%H:%M:%S%z", "T%H:%M:%S.%f%z")
TITLE_LINES = 20  # The header must be within this many lines of the start.
SAMPLE_LINES = 1000  # The formats are detected from this many lines.


class Layout(NamedTuple):
    """The column names and formats of a file. Fields that are None are detected."""

    symbol: str | None = None
    price: str | None = None
    time: str | None = None
    decimal: str | None = None
    time_format: str | None = None


class Price(NamedTuple):
    """One row of a price file.

    Attributes:
        symbol: The symbol, or "" if the file has no symbol column.
        time: The time as written in the file.
        price: The parsed price.
        timestamp_ms: The parsed time, or None if it is missing or cannot be parsed.
    """

    symbol: str
    time: str
    price: float
    timestamp_ms: int | None


def read_prices(path: Path, layout: Layout) -> Iterator[Price]:
    """Yield the complete rows of a file, and report the number of skipped rows on standard error."""
    with files.open_text(path, errors="backslashreplace", newline="") as file:
        head = list(islice(file, SAMPLE_LINES))
        separator, header, indexes = find_header(path, head, layout)
        first_rows = list(data_rows(header, head, separator, indexes))
        decimal = layout.decimal or detect_format(
            path, "--decimal", [row["price"] for row in first_rows], parse_price, ".,", separator != ","
        )
        time_formats = [date + clock for date in DATE_FORMATS for clock in TIME_FORMATS]
        time_format = layout.time_format or detect_format(
            path, "--time-format", [row["time"] for row in first_rows], parse_timestamp, time_formats
        )
        skipped = undated = 0
        for row in data_rows(header, chain(head, file), separator, indexes):
            price, timestamp_ms = (
                parse_price(row["price"], decimal),
                parse_timestamp(row["time"], time_format),
            )
            if price is None or any(row[column] == "" for column in indexes):
                skipped += 1
                continue
            undated += timestamp_ms is None and "time" in indexes
            yield Price(row["symbol"], row["time"], price, timestamp_ms)
    if skipped:
        print(
            f"{path}: skipped {format_row_count(skipped)} with a missing {' or '.join(indexes)}",
            file=sys.stderr,
        )
    if undated:
        print(
            f"{path}: cannot parse the time in {format_row_count(undated)}; set --time-format",
            file=sys.stderr,
        )


def format_row_count(count: int) -> str:
    return f"{count} row" + "s" * (count != 1)


def find_header(path: Path, head: list[str], layout: Layout) -> tuple[str, int, dict[str, int]]:
    """Find the header, which is the row that contains the most expected column names.

    Returns:
        The separator, the index of the header row, and the index of each column that was found.
    """
    wanted = {
        column: [named.casefold()] if (named := getattr(layout, column)) else COLUMN_NAMES[column]
        for column in COLUMN_NAMES
    }
    best: tuple[str, int, dict[str, int]] = (",", 0, {})
    widest: list[str] = []
    for separator in ",;\t|":
        for index, row in enumerate(
            csv.reader(head[:TITLE_LINES], delimiter=separator, skipinitialspace=True)
        ):
            names = [cell.strip().casefold() for cell in row]
            indexes = {
                column: names.index(name)
                for column in wanted
                for name in reversed(wanted[column])
                if name in names
            }
            best = max(best, (separator, index, indexes), key=lambda found: len(found[2]))
            widest = max(widest, row, key=len)
    for column in wanted:
        if column not in best[2] and (column == "price" or getattr(layout, column)):
            raise SystemExit(
                f"{path} has no column named {' or '.join(wanted[column])} (columns: {', '.join(widest) or 'none'}); "
                f"select one with --{column}-column"
            )
    return best


def data_rows(
    header: int, lines: Iterable[str], separator: str, indexes: dict[str, int]
) -> Iterator[dict[str, str]]:
    """Yield the symbol, price and time of each row after the header, with "" for a missing cell.

    Cells are normalized to NFKC, which composes accents and converts full-width characters.
    """
    for row in islice(csv.reader(lines, delimiter=separator, skipinitialspace=True), header + 1, None):
        if row:
            cells = {
                column: normalize("NFKC", row[index]).strip()
                for column, index in indexes.items()
                if index < len(row)
            }
            yield {column: cells.get(column, "") for column in COLUMN_NAMES}


def detect_format(
    path: Path,
    option: str,
    cells: list[str],
    parse: Callable[[str, str], Any],
    formats: Iterable[str],
    reject_ambiguous: bool = True,
) -> str:
    """Return the format that parses the most values in a column.

    If two formats tie but give different results, exit with a message that names `option`. With
    `reject_ambiguous=False`, return the first of them instead.
    """
    distinct = [*dict.fromkeys(cells)]
    parsed = {candidate: [parse(text, candidate) for text in distinct] for candidate in formats}
    fewest_failures = min(values.count(None) for values in parsed.values())
    first, *others = [
        candidate for candidate, values in parsed.items() if values.count(None) == fewest_failures
    ]
    for other in others if reject_ambiguous else ():
        for text, first_value, other_value in zip(distinct, parsed[first], parsed[other], strict=True):
            if first_value != other_value:
                raise SystemExit(f"{path}: {text} is ambiguous; use {option} '{first}' or {option} '{other}'")
    return first


def parse_price(text: str, decimal: str) -> float | None:
    """Parse a price such as 1,234.50, $1 234.50 or, with a decimal comma, 1.234,50. Return None if invalid."""
    thousands = "," if decimal == "." else "."
    digits = re.sub(r"[\s'\u2019$€£¥]", "", text)
    if not re.fullmatch(
        rf"-?(?=\{decimal}?\d)(\d*|\d{{1,3}}(\{thousands}\d{{3}})+)(\{decimal}\d+)?(e[+-]?\d\d?)?",
        digits,
        re.IGNORECASE,
    ):
        return None
    return float(digits.replace(thousands, "").replace(decimal, "."))


def parse_timestamp(text: str, time_format: str) -> int | None:
    """Parse a time into a record timestamp, for use with `seek_to_timestamp`. Return None if invalid.

    Times before 1970 become 0.
    """
    try:
        parsed = datetime.strptime(text, time_format)
    except ValueError:
        return None
    return max(0, int((parsed if parsed.tzinfo else parsed.replace(tzinfo=UTC)).timestamp() * 1000))
