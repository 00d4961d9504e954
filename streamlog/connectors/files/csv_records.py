"""Convert the rows of a CSV file that may still be growing to records; see `streamlog.files.csv_reader`.

RFC 4180 allows a last row without a newline, but such a row may also be half written. It is taken once the
file is finished and the row has a cell for every column. If the row then continues after all, it is copied
again in full, and from then on the rows of that file wait for their newline.
"""

from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Any, Final

from streamlog.files.bad_rows import BadRow
from streamlog.files.column_types import HEADER
from streamlog.files.csv_options import CsvOptions
from streamlog.files.csv_reader import BATCH_BYTES, CsvReader
from streamlog.record import Headers, Record

FINISHED_MS: Final = 10_000
"""A file that has not changed for this long is finished, so its last row needs no newline."""
OPEN_ROW_BYTES_MAX: Final = 4096
"""The longest row without a newline to keep in the position, in case it continues."""


class CsvRecords:
    """A `file_records.Split` that converts the content of one CSV file to records."""

    def __init__(
        self,
        log: dict[str, Any],
        options: CsvOptions,
        note: Callable[[str], object],
        bad_rows: list[BadRow],
        is_finished: bool = False,
        excludes: Callable[[str], bool] | None = None,
        reread: Callable[[], Iterable[bytes]] | None = None,
    ) -> None:
        """Create a splitter.

        Args:
            log: The stored state of the file. In addition to the entries of `CsvReader`, this class owns
                `open_row`: the last row, if it was taken without a newline, or False if that proved wrong.
            options: The user's options.
            note: A callback for messages about the file.
            bad_rows: The list to which rejected rows are added.
            is_finished: Whether the file has not changed for `FINISHED_MS`.
            excludes: Matches the columns whose cells must not be stored, not even in `open_row`.
            reread: See `CsvReader`.
        """
        self._log = log
        self._note = note
        self._bad_rows = bad_rows
        self._is_finished = is_finished
        self._options = options
        self._reader = CsvReader(log, options, note, excludes, reread)
        self._open_row_bytes_max = OPEN_ROW_BYTES_MAX if excludes is None else 0

    def __call__(
        self, content: bytes, headers: Headers, takes_line: bool, takes_record: bool
    ) -> tuple[list[Record], int]:
        open_row = self._log.get("open_row")
        continues = isinstance(open_row, str) and content[:1] not in (b"", b"\r", b"\n")
        start = str(open_row).encode("latin-1") if continues else b""
        may_end = self._is_finished and not takes_line and not continues and open_row is not False
        if may_end and not takes_record and len(content) < BATCH_BYTES and not content.endswith(b"\n"):
            return [], 0  # the end of the file is next, so infer the types together with the last row
        takes_open_row = may_end and takes_record
        content = start + content
        batch = self._reader.read(content, takes_line or takes_open_row, takes_record, takes_open_row)
        if batch.size <= len(start):
            return [], 0
        self._bad_rows += batch.bad
        if continues:
            self._log["open_row"] = False
            outcome = "it was copied again in full" if start else "the rest became a separate record"
            self._note(f"continued its last row after that row was copied without a newline; {outcome}")
        elif takes_open_row and content[batch.size - 1] not in b"\r\n":
            is_short = len(batch.last_row) <= self._open_row_bytes_max
            self._log["open_row"] = batch.last_row.decode("latin-1") if is_short else ""
        elif open_row is not False:
            self._log.pop("open_row", None)
        with_types = {types: _with_types(headers, types) for types in set(batch.types)}
        records = [
            Record(value=value, headers=with_types[types])
            for value, types in zip(batch.values, batch.types, strict=True)
        ]
        return records, batch.size - len(start)

    def is_only_header(self, remainder: bytes) -> bool:
        """Return whether nothing has been read yet, and the file has only complete lines without data."""
        if "layout" in self._log or not remainder.endswith(b"\n"):
            return False
        options = self._options._replace(states=None, earlier_order=None, earlier_mark=None)
        batch = CsvReader({}, options, lambda message: None).read(remainder, False, True)
        return batch.size == len(remainder) and not (batch.values or batch.bad)

    def look(self, head: bytes) -> None:
        """Detect the header and types of a file that was previously read as plain lines."""
        self._reader.read(head, b"\n" not in head, takes_record=True)


@lru_cache(64)
def _with_types(headers: Headers, types: bytes | None) -> Headers:
    """Add the column types header. Records with a long-lived tuple are not tracked by the garbage collector."""
    return (*headers, (HEADER, types)) if types else headers
