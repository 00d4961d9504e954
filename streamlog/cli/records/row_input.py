"""Read the CSV and Parquet input of `produce` with the readers that the file connector uses."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import groupby, takewhile

from streamlog.cli.interrupts import Interrupts
from streamlog.cli.records.input_lines import LineSource
from streamlog.files.column_types import HEADER
from streamlog.files.csv_options import CsvOptions
from streamlog.files.csv_reader import BATCH_BYTES, CsvBatch, CsvReader
from streamlog.files.csv_rows import ROW_BYTES_MAX
from streamlog.files.documents import Entries
from streamlog.files.parquet_rows import ParquetRows, spooled
from streamlog.record import Headers


def csv_entries(
    source: LineSource,
    chunks: Iterator[bytes],
    options: CsvOptions,
    interrupts: Interrupts,
    warn: Callable[[str], object],
) -> Iterator[tuple[Entries, Headers]]:
    """Yield runs of rows as JSON, each with its column types header."""
    reader = CsvReader({}, options, lambda message: warn(f"streamlog: {source.title} {message}"))
    rest = pending = b""
    for chunk in chunks:
        pending += chunk
        # Use the same batches as the file connector, so that both infer the same types.
        while len(pending) >= BATCH_BYTES or (pending and source.is_idle()):
            rest, pending = rest + pending[:BATCH_BYTES], pending[BATCH_BYTES:]
            batch = reader.read(rest, takes_line=False, takes_record=len(rest) > ROW_BYTES_MAX)
            rest = rest[batch.size :]
            yield from _runs(batch)
    if interrupts.requested is None:
        yield from _runs(reader.read(rest + pending, takes_line=True, takes_record=True))


def parquet_entries(
    source: LineSource, chunks: Iterator[bytes], interrupts: Interrupts
) -> Iterator[tuple[Entries, Headers]]:
    """Like `csv_entries`, for Parquet. Rows are numbered like lines."""
    with spooled(chunks) as file:
        if interrupts.requested is not None:
            return
        rows, number = ParquetRows(file, source.name), 1
        for values in takewhile(lambda _: interrupts.requested is None, rows.batches()):
            yield Entries(range(number, number + len(values)), values), rows.headers
            number += len(values)


def _runs(batch: CsvBatch) -> Iterator[tuple[Entries, Headers]]:
    start = 0
    for types, run in groupby(batch.types):
        end = start + len(list(run))
        yield Entries(batch.lines[start:end], batch.values[start:end]), ((HEADER, types),) if types else ()
        start = end
