"""Stop a new export that does not simply add rows: it renames a column, or replaces or repeats earlier files."""

import os
from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from typing import Final
lazy from shlex import quote

import msgspec

from streamlog.client.reading.newest_record import newest_record
from streamlog.connectors.files.file_content import CHUNK_BYTES, open_listed
from streamlog.connectors.files.file_identity import Log, Logs, holds
from streamlog.connectors.files.file_listing import ListedFile
from streamlog.connectors.files.file_names import masked_name, series_of
from streamlog.connectors.running.destination import Destination
from streamlog.connectors.running.row_descriptions import file_of
from streamlog.errors import AuthorizationError, ConnectorError
from streamlog.files.csv_options import CsvOptions
from streamlog.files.csv_reader import CsvReader
from streamlog.files.dated_names import RANDOM_ID, DatedName, first_download, has_date
from streamlog.record import Record
lazy from streamlog.files.documents import split_documents

REPEATED_ROWS_MIN: Final = 2
"""Fewer equal rows at the start of two files may be a coincidence."""


class RenamedColumns:
    """Compare the columns of each CSV or Parquet file with those of the file before it."""

    def __init__(self, confirmed: Iterable[str], destination: Destination | None) -> None:
        """Create the check.

        Args:
            confirmed: The columns that the user's options name.
            destination: The topic whose newest row precedes the first file, unless its rows are replaced.
        """
        self._confirmed = set(map(str.casefold, confirmed))
        self._destination = destination
        self._previous: Record | None = None

    def check(self, path: str, row: Record) -> None:
        """Raise `ConnectorError` if the first row of a file has lost one column and gained another."""
        previous = self._previous or self._stored_row()
        if previous is not None and file_of(previous) is not None:
            previous_path = os.fsdecode(file_of(previous) or b"")
            before = _columns(previous)
            after = _columns(row)
            lost = [before[name] for name in before if name not in after]
            gained = [after[name] for name in after if name not in before and name not in self._confirmed]
            is_same_table = (
                masked_name(path) == masked_name(previous_path) or len(lost) == 1 < len(before) - 1
            )
            if lost and gained and is_same_table:
                raise ConnectorError(
                    f"has the column {', '.join(map(repr, gained)):.200} instead of {', '.join(map(repr, lost)):.200}, "
                    f"which {previous_path} has. If it was renamed, restore its name, or list the topic's names "
                    "with --columns for a CSV file. If it is new, give its type, as in "
                    f"--types {quote(f'{gained[0]}=string')}"
                )
        self._previous = row

    def _stored_row(self) -> Record | None:
        with suppress(AuthorizationError):  # an import may only be allowed to write
            if self._destination is not None and self._destination.is_only_source():
                return newest_record(self._destination.cluster, self._destination.topic)
        return None


def _columns(row: Record) -> dict[str, str]:
    """Return a row's column names by their case-folded form."""
    try:
        fields = msgspec.json.decode(row.value or b"", type=dict[str, msgspec.Raw])
    except msgspec.DecodeError, UnicodeError:
        return {}
    return {name.casefold(): name for name in fields}


class EarlierFiles:
    """The files that a topic has received, indexed for one scan."""

    def __init__(self, logs: Logs, others: Iterable[Log]) -> None:
        """Index the logs of a source, and the `others` of the topic's other sources."""
        self._logs = logs
        self._by_name: dict[str, list[str]] = defaultdict(list)
        self._by_folder: dict[str, list[str]] = defaultdict(list)
        self._by_series: dict[str, list[tuple[tuple[str, ...], Log]]] = defaultdict(list)
        for log in others:
            self._add_to_series(log)
        for number in logs.by_number:
            self.add(number)

    def add(self, number: str) -> None:
        """Add one of the source's logs, if any of it has been read."""
        log = self._logs[number]
        if log.last_mark.position and not log.is_copy:
            self._by_name[log.name].append(number)
            self._by_folder[os.path.dirname(log.path)].append(number)
            self._add_to_series(log)

    def _add_to_series(self, log: Log) -> None:
        name = DatedName.of(log.link or log.name)
        if name.dates and log.last_mark.position:
            insort(self._by_series[name.series], (name.dates, log), key=lambda entry: entry[0])

    def is_late(self, path: str) -> bool:
        """Return whether a file of the same series with a later date has been read."""
        name = DatedName.of(path)
        return any(name.dates < dates for dates, _ in self._by_series[name.series][-1:])

    def replacement(self, file: ListedFile) -> str | None:
        """Describe how a new file replaces earlier ones, if it does.

        A name without a date may be reused for new rows once its file has left. So may any name whose file was rotated.
        """
        logs = self._logs
        for number in sorted(self._by_name[file.path], key=int)[-1:]:
            log = logs[number]
            is_lost = not (logs.has_file(number) or log.is_gone) and log.may_have_more
            if is_lost or log.is_overwritten or (has_date(file.path) and not series_of(log.path, log.name)):
                return "has replaced a file that was imported from the same path"
        # An inbox whose files are deleted after their import has the same history as a dataset that was written
        # again. So the folder must be a partition, such as `day=2026-01-05`, or have the marker of a Spark job.
        folder, name = os.path.split(file.path)
        is_dataset = RANDOM_ID.search(name) and (
            "=" in os.path.basename(folder) or os.path.exists(os.path.join(folder, "_SUCCESS"))
        )
        if is_dataset and self._by_folder[folder] and not any(map(logs.has_file, self._by_folder[folder])):
            return "has replaced the files that were imported from its folder"
        return None

    def repetition(self, file: ListedFile, csv: CsvOptions | None) -> str | None:
        """Describe how a new file repeats the previous day or download, if it does. `csv` is None for JSON."""
        name = DatedName.of(file.path)
        series = self._by_series[name.series]
        index = bisect_left(series, name.dates, key=lambda entry: entry[0])
        earlier = [series[index - 1][1]] if index else []
        if (first := first_download(file.path)) != file.path:
            earlier += [self._logs[number] for number in self._by_name[first]]
        for log in earlier:
            if _repeats(file, log, csv):
                return f"begins with all rows of {log.name}"
        return None


def _repeats(file: ListedFile, log: Log, csv: CsvOptions | None) -> bool:
    """Return whether a file begins with a log's rows. A common header is not enough."""
    size = log.last_mark.position
    if not holds(file, log):
        return False
    if size > CHUNK_BYTES:
        return True
    with open_listed(file) as content:
        repeated = content.read(size)
    repeated = repeated.decode("latin-1").encode()  # the rows are only counted, so any encoding will do
    if csv is None:
        return len(split_documents(repeated, is_final=True).found) >= REPEATED_ROWS_MIN
    reader = CsvReader({}, csv._replace(states=None, types={"*": "string"}), lambda message: None)
    return len(reader.read(repeated, takes_line=True, takes_record=True).values) >= REPEATED_ROWS_MIN
