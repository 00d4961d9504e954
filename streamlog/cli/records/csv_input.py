"""Read the input of `produce --format csv` with the reader that the file connector uses."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import groupby

from streamlog.cli.failures import CommandError
from streamlog.cli.interrupts import Interrupts
from streamlog.cli.records.input_lines import LineSource
from streamlog.errors import UnsupportedOperationError
from streamlog.files.column_types import HEADER
from streamlog.files.csv_options import CsvOptions
from streamlog.files.csv_reader import BATCH_BYTES, CsvBatch, CsvReader
from streamlog.files.csv_rows import ROW_BYTES_MAX
from streamlog.files.documents import Entries
from streamlog.record import Headers


def csv_entries(
    source: LineSource,
    chunks: Iterator[bytes],
    options: CsvOptions,
    interrupts: Interrupts,
    warn: Callable[[str], object],
) -> Iterator[tuple[Entries, Headers]]:
    """Yield runs of rows as JSON, each with its column types header. Raise CommandError if it is not CSV."""
    reader = CsvReader({}, options, lambda message: warn(f"streamlog: {source.title} {message}"))
    rest = pending = b""
    try:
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
    except UnsupportedOperationError as error:
        raise CommandError(f"{source.title} {error}") from error


def _runs(batch: CsvBatch) -> Iterator[tuple[Entries, Headers]]:
    start = 0
    for types, run in groupby(batch.types):
        end = start + len(list(run))
        yield Entries(batch.lines[start:end], batch.values[start:end]), ((HEADER, types),) if types else ()
        start = end
