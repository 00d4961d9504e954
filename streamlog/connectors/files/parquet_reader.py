"""Read a Parquet file for the file source.

The whole file identifies its log, so the log's position is the end of the file from the first batch on. The
parser state counts the rows that have been read. A file that is written again is therefore a new log.
"""

import os
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from streamlog.connectors.files.file_content import MARK_BYTES, checksum_of, chunks_of, head_of, open_listed
from streamlog.connectors.files.file_identity import Logs
from streamlog.connectors.files.file_listing import ListedFile
from streamlog.files import compression_of
from streamlog.files.parquet_rows import ParquetRows, spooled
from streamlog.record import Headers, Record


class RowSegment(NamedTuple):
    """Consecutive rows of a file, with the interface of `file_reader.Segment`."""

    path: str
    records: list[Record]
    size: int
    rows_before: int

    def may_exceed(self, size: int) -> bool:
        return self.size > size

    def origin(self, record: Record) -> str:
        index = next(index for index, other in enumerate(self.records) if other is record)
        return f"{self.path}, row {self.rows_before + index + 1}"


def parquet_segments(
    file: ListedFile,
    logs: Logs,
    number: str,
    headers: Headers,
    refine: Callable[[RowSegment], list[Record]],
    spelled: Callable[[Sequence[str]], list[str]] | None,
) -> Iterator[RowSegment]:
    """Yield the rows that have not been read, after `refine`. The log is advanced before each segment."""
    start = logs[number].parser.get("rows", 0)
    with spooled(chunks_of(file)) if compression_of(file.path) else open_listed(file) as content:
        size = content.seek(0, os.SEEK_END)
        content.seek(max(0, size - MARK_BYTES))
        tail = content.read()
        rows = ParquetRows(content, file.path, spelled)
        headers = (*headers, *rows.headers)
        for values in rows.batches(start):
            records = [Record(value=value, headers=headers) for value in values]
            segment = RowSegment(file.path, records, sum(map(len, values)), start)
            records = refine(segment)
            if not start:
                logs.advance(number, size, tail, head_of(file), checksum_of(file, size), file.modified_ns)
            logs.edit(number).parser["rows"] = start + len(values)
            yield segment._replace(records=records)
            start += len(values)
