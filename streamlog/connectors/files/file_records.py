"""Split file content into records: lines, CSV rows or JSON documents.

    content after the last record  ->  the complete records at its start, and their size in bytes

A trailing record that may be incomplete is not consumed. It is passed in again when more data is available.

JSON is parsed by `streamlog.files.documents` and `streamlog.files.json_records`, as in `streamlog produce
--format json`.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from streamlog.errors import UnsupportedOperationError
from streamlog.files.bad_rows import BadRow
from streamlog.files.csv_options import DELIMITERS
from streamlog.files.csv_rows import split_lines, split_rows
from streamlog.record import Headers, Record
lazy from streamlog.files.container_logs import ContainerLine, container_line, joined
lazy from streamlog.files.documents import split_documents
lazy from streamlog.files.json_records import BadLine, parse_json

LINE_BYTES_MAX: Final = 1 << 24
DOCUMENT_BYTES_MAX: Final = 1 << 28
"""The most content to buffer for one line and for one document."""

type Split = Callable[[bytes, Headers, bool, bool], tuple[list[Record], int]]
"""A function `(content, headers, takes_line, takes_record)` that returns records and the bytes consumed.

`headers` are added to every record. `takes_line` accepts a last line without a newline. `takes_record`
accepts the last record before the next one has started, and is set when the file has been idle for a while.
"""


def lines(content: bytes, headers: Headers, takes_line: bool, takes_record: bool) -> tuple[list[Record], int]:
    """Split content into one record per line."""
    found, size = split_lines(content, takes_line)
    return [Record(value=line, headers=headers) for line in found], size


def container_records(
    is_continued: Callable[[], bool], content: bytes, headers: Headers, takes_line: bool, takes_record: bool
) -> tuple[list[Record], int]:
    """Split the log of a container into one record per line of its program. See `without_fragments`."""
    found, size = split_lines(content, takes_line)
    whole, ends = without_fragments(found, takes_line, is_continued)
    return [Record(value=line, headers=headers) for line in whole], min(size, ends[-1])


def without_fragments(
    found: list[bytes], is_complete: bool, is_continued: Callable[[], bool]
) -> tuple[list[bytes], list[int]]:
    """Join the fragments that a container runtime has written. Those of stdout and stderr can alternate.

    `is_continued` returns whether the log's next file is still to be read, and may have the remaining fragments.

    Returns:
        The lines before the first one that lacks its end, unless the file `is_complete`. Also, for each number of
        them, the bytes that they occupy, or -1 if a later line is between their fragments.
    """
    whole: list[bytes] = []
    ends = [0]
    size = 0
    pending: dict[str, tuple[int, list[ContainerLine]]] = {}
    for line in found:
        size += len(line) + 1
        part = container_line(line)
        if part is None or part.stream not in pending:
            whole.append(line)
            ends.append(-1)
        if part is not None and (part.is_partial or part.stream in pending):
            index, fragments = pending.setdefault(part.stream, (len(whole) - 1, []))
            fragments.append(part)
            if not part.is_partial:
                whole[index] = joined(whole[index], fragments)
                del pending[part.stream]
        if not pending:
            ends[-1] = size
    if is_complete and pending and not is_continued():
        for index, fragments in pending.values():
            whole[index] = joined(whole[index], fragments)
        ends[-1] = size
    while ends[-1] < 0:
        del ends[-1], whole[-1]
    return whole, ends


def rows(content: bytes, headers: Headers, takes_line: bool, takes_record: bool) -> tuple[list[Record], int]:
    """Split content into one record per CSV row, keeping newlines inside quoted fields."""
    found, size = split_rows(content, DELIMITERS, takes_line, takes_record)
    return [Record(value=row, headers=headers) for row in found], size


def without_returns(records: list[Record]) -> list[Record]:
    """Remove the carriage return at the end of each line of the values."""
    return [
        replace(record, value=record.value and record.value.replace(b"\r\n", b"\n").removesuffix(b"\r"))
        for record in records
    ]


def _reject_doubtful(fields: list[str]) -> None:
    raise UnsupportedOperationError(
        f"has an object with only the fields {', '.join(fields)}, which may be a row or describe a record. To store it "
        'whole, add --no-envelopes (envelopes=False). To store only its value, give it a "key", which may be null'
    )


def json_documents(
    bad_rows: list[BadRow],
    envelopes: bool = True,
    items: str | None = None,
    may_grow: bool = False,
) -> Split:
    """Return a splitter for JSON documents and array elements, which adds invalid lines to `bad_rows`.

    See `parse_json` for `envelopes`, and `split_documents` for `items`. If the file `may_grow`, no error policy skips
    an incomplete last line.
    """

    def split(
        content: bytes, headers: Headers, takes_line: bool, takes_record: bool
    ) -> tuple[list[Record], int]:
        found, bad, size = split_documents(content, takes_line, items)
        bad_rows.extend(row._replace(is_fatal=True) if takes_line and may_grow else row for row in bad)
        return [to_record(text, headers) for _, _, text in found], size

    def to_record(text: bytes, headers: Headers) -> Record:
        if envelopes:
            # A document that describes no valid record, or that has NaN, is a value.
            with suppress(BadLine):
                record = parse_json(text, True, _reject_doubtful)
                return Record(
                    "", -1, -1, record.timestamp, record.key, record.value, record.headers + headers
                )
        return Record(value=text, headers=headers)

    return split
