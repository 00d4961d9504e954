"""Split CSV content into rows and cells.

A quoted cell may contain newlines. A quote that is never closed affects only its own line, whereas Python's
`csv` module would read the rest of the file into that cell.

Source: RFC 4180.
"""

import csv
import re
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import accumulate, pairwise
from typing import Final

ROW_BYTES_MAX: Final = 1 << 24


@lru_cache(16)
def _quoted_cell(delimiters: str) -> re.Pattern[bytes]:
    """Return a pattern for a quoted cell. The last cell may be unterminated."""
    ends = re.escape(delimiters.encode())
    return re.compile(rb'(?<![^\n%b]) {0,64}"[^"]*(?:""[^"]*)*(?:"(?= *(?:[\r\n%b]|\Z))|\Z)' % (ends, ends))


def split_lines(content: bytes, takes_line: bool) -> tuple[list[bytes], int]:
    """Return the lines and the number of bytes that they occupy.

    `takes_line` accepts a last line without a newline.
    """
    lines = content.split(b"\n")
    rest = b"" if takes_line and lines[-1] else lines.pop()
    return lines, len(content) - len(rest)


def split_rows(
    content: bytes, delimiters: str, takes_line: bool, takes_record: bool
) -> tuple[list[bytes], int]:
    """Return the complete rows and the number of bytes that they occupy.

    `takes_line` accepts a last row without a newline. `takes_record` stops waiting for a closing quote.
    """

    def without_newlines(cell: re.Match[bytes]) -> bytes:
        is_open = cell.end() == len(content) and cell[0].count(b'"') & 1
        return cell[0] if is_open and takes_record else cell[0].replace(b"\n", b" ")

    masked = content
    if b'"' in content and any(line.count(b'"') & 1 for line in content.split(b"\n")):
        masked = _quoted_cell(delimiters).sub(without_newlines, content)
        if len(content) > ROW_BYTES_MAX and b"\n" in masked:
            takes_line = False  # an unclosed quote forced the split, and the last line is incomplete
    lines, size = split_lines(masked, takes_line)
    if masked is content:
        return lines, size
    ends = [0, *accumulate(len(line) + 1 for line in lines)]
    return [content[start : end - 1] for start, end in pairwise(ends)], size


def split_cells(rows: Sequence[str], delimiter: str) -> tuple[list[list[str]], set[int]]:
    """Return the cells of each row, and the indexes of the rows that are malformed. Those ignore their quotes."""
    if (
        longest := max(map(len, rows), default=0)
    ) > csv.field_size_limit():  # the whole process has one limit
        csv.field_size_limit(max(longest, ROW_BYTES_MAX))
    with suppress(csv.Error):
        table = list(csv.reader(rows, delimiter=delimiter, skipinitialspace=True, strict=True))
        if len(table) == len(rows):
            return table, set()
    table, malformed = [], set()
    for index, row in enumerate(rows):
        try:
            table.append(next(csv.reader([row], delimiter=delimiter, skipinitialspace=True, strict=True)))
        except csv.Error:
            table.append(row.split(delimiter))
            malformed.add(index)
    return table, malformed
