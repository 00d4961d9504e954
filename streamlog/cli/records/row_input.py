"""Read the CSV, JSON and Parquet input of `produce` with the readers that the file connector uses."""

import os
from bisect import bisect_left
from collections.abc import Callable, Iterator
from itertools import chain, groupby, takewhile

from streamlog.cli.failures import CommandError
from streamlog.cli.interrupts import Interrupts
from streamlog.cli.records.input_lines import LineSource, LineTooLong
from streamlog.files.bad_rows import BadRow
from streamlog.files.binary_files import reject_known_formats
from streamlog.files.column_types import HEADER
from streamlog.files.csv_options import CsvOptions
from streamlog.files.csv_reader import BATCH_BYTES, CsvBatch, CsvReader
from streamlog.files.csv_rows import ROW_BYTES_MAX
from streamlog.files.documents import Entries, split_documents
from streamlog.files.parquet_rows import ParquetRows, spooled
from streamlog.record import Headers


def csv_entries(
    source: LineSource,
    chunks: Iterator[bytes],
    options: CsvOptions,
    interrupts: Interrupts,
    note: Callable[[str], object],
) -> Iterator[tuple[Entries, Headers]]:
    """Yield runs of rows as JSON, each with its column types header."""
    reread = source.reread if not source.is_stdin and os.path.isfile(source.name) else None
    reader = CsvReader(
        {}, options, lambda message: note(f"streamlog: {source.title} {message}"), reread=reread
    )
    rest = pending = b""
    first_line = 1
    for chunk in chunks:
        pending += chunk
        # Use the same batches as the file connector, so that both infer the same types.
        while len(pending) >= BATCH_BYTES or (pending and source.is_idle()):
            rest, pending = rest + pending[:BATCH_BYTES], pending[BATCH_BYTES:]
            batch = reader.read(rest, takes_line=False, takes_record=len(rest) > ROW_BYTES_MAX)
            yield from _runs(source, batch, first_line)
            first_line += rest.count(b"\n", 0, batch.size)
            rest = rest[batch.size :]
    if interrupts.requested is None:
        yield from _runs(source, reader.read(rest + pending, takes_line=True, takes_record=True), first_line)


def json_entries(
    source: LineSource, chunks: Iterator[bytes], items: str | None, interrupts: Interrupts, bytes_max: int
) -> Iterator[Entries]:
    """Yield runs of documents. Raise `LineTooLong` for one of more than `bytes_max`, unless it is an array."""
    rest = bytearray()
    first_line = 1
    parsed_bytes = 0
    for chunk in chain(chunks, [b""]):
        rest += chunk
        if interrupts.requested is not None and not chunk:
            return
        # Parsing a long document again for each chunk would take quadratic time.
        if not chunk or len(rest) >= 2 * parsed_bytes or len(rest) < BATCH_BYTES or source.is_idle():
            content = bytes(rest)
            if first_line == 1:
                reject_known_formats(content)
            found, bad, size = split_documents(content, not chunk, items)
            found = [document for document in found if not bad or document[0] < bad[0].line]
            locations = [
                f"{first_line + line} (element {number})" if number else first_line + line
                for line, number, _ in found
            ]
            yield Entries(locations, [text for _, _, text in found])
            if bad:
                raise _rejected(source, bad[0], first_line)
            first_line += content.count(b"\n", 0, size)
            del rest[:size]
            parsed_bytes = len(rest)
            if parsed_bytes > bytes_max and items is None and not rest.lstrip().startswith(b"["):
                raise LineTooLong(first_line)


def parquet_entries(
    source: LineSource, chunks: Iterator[bytes], options: CsvOptions, interrupts: Interrupts
) -> Iterator[tuple[Entries, Headers]]:
    """Like `csv_entries`, for Parquet. Rows are numbered like lines."""
    with spooled(chunks) as file:
        if interrupts.requested is not None:
            return
        rows, number = ParquetRows(file, source.name, options.spelled), 1
        for values in takewhile(lambda _: interrupts.requested is None, rows.batches()):
            yield Entries(range(number, number + len(values)), values), rows.headers
            number += len(values)


def _runs(source: LineSource, batch: CsvBatch, first_line: int) -> Iterator[tuple[Entries, Headers]]:
    """Yield the rows before the first one that is rejected, and then raise for that."""
    bad = min(batch.bad, default=None)
    count = len(batch.lines) if bad is None else 0 if bad.is_fatal else bisect_left(batch.lines, bad.line)
    start = 0
    for types, run in groupby(batch.types[:count]):
        end = start + len(list(run))
        lines = [first_line + line for line in batch.lines[start:end]]
        yield Entries(lines, batch.values[start:end]), ((HEADER, types),) if types else ()
        start = end
    if bad is not None:
        raise _rejected(source, bad, first_line)


def _rejected(source: LineSource, bad: BadRow, first_line: int) -> CommandError:
    return CommandError(f"line {first_line + bad.line} of {source.title}: {bad.problem}")
