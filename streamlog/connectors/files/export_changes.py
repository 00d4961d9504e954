"""Warn when a new export does not simply add rows: it renames a column, or replaces or repeats earlier files."""

from __future__ import annotations

import os
from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Final

import msgspec

from streamlog import pitfalls
from streamlog.client.reading.newest_record import newest_record
from streamlog.connectors.files.csv_records import CsvRecords
from streamlog.connectors.files.file_content import CHUNK_BYTES, digests_at, open_listed
from streamlog.connectors.files.file_identity import Log, holds
from streamlog.connectors.files.file_listing import ListedFile
from streamlog.connectors.files.file_names import masked_name, series_of
from streamlog.connectors.running.destination import Destination
from streamlog.connectors.running.row_descriptions import file_of
from streamlog.errors import AuthorizationError, StreamlogError
from streamlog.files.csv_options import CsvOptions
from streamlog.files.dated_names import RANDOM_ID, DatedName, has_date
from streamlog.record import Record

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
        """Inspect a row of a new file."""
        previous = self._previous or self._stored_row()
        self._previous = row
        if previous is None or file_of(previous) is None:
            return
        previous_path = os.fsdecode(file_of(previous) or b"")
        before = _columns(previous)
        after = _columns(row)
        lost = [before[name] for name in before if name not in after]
        gained = [after[name] for name in after if name not in before and name not in self._confirmed]
        is_same_table = masked_name(path) == masked_name(previous_path) or 2 * len(lost) < len(before)
        if not (lost and gained and is_same_table):
            return
        message = (
            f"it has {', '.join(map(repr, gained)):.200} instead of {', '.join(map(repr, lost)):.200}, so each "
            "of these columns is null in some rows"
        )
        remedy = f'If a column was renamed, query both names, as in COALESCE("{lost[0]}", "{gained[0]}")'
        subject = f"{path} has other columns than the file before it"
        pitfalls.warn("file-misread", subject, message, count=0, remedy=remedy)

    def _stored_row(self) -> Record | None:
        with suppress(AuthorizationError):  # an import may only be allowed to write
            if self._destination is not None and self._destination.is_only_source():
                return newest_record(self._destination.cluster, self._destination.topic)
        return None


def _columns(row: Record) -> dict[str, str]:
    """Return a row's column names by their case-folded form."""
    try:
        fields = msgspec.json.decode(row.value or b"", type=dict[str, msgspec.Raw])
    except (msgspec.DecodeError, UnicodeError):
        return {}
    return {name.casefold(): name for name in fields}


def check_rewritten_folders(new_paths: Collection[str], logs: Collection[Log]) -> None:
    """Warn of each folder of a dataset in which files with random names have replaced all earlier ones.

    An inbox whose files are deleted after their import has the same history. So the folder must be a partition,
    such as `day=2026-01-05`, or have the marker of a Spark job.
    """
    folders = {os.path.dirname(path) for path in new_paths if RANDOM_ID.search(os.path.basename(path))}
    if not folders:
        return
    earlier = [log for log in logs if log.path not in new_paths and log.last_mark.position]
    folders &= {os.path.dirname(log.path) for log in earlier if log.is_gone}
    folders -= {os.path.dirname(log.path) for log in earlier if not log.is_gone}
    for folder in sorted(folders):
        if "=" in os.path.basename(folder) or os.path.exists(os.path.join(folder, "_SUCCESS")):
            pitfalls.warn(
                "import-keeps-old-rows",
                f"the files in {folder or os.curdir} were replaced",
                "the topic also keeps the rows of the earlier files",
                count=0,
                remedy="Import the whole dataset into a new topic with --replace (replace=True). If the files have "
                "only new rows, add --append (append=True)",
            )


def corrected_paths(new_files: Iterable[ListedFile], logs: Iterable[Log]) -> list[str]:
    """Return the dated paths from which other content was read before, wherever that is now.

    A name without a date may be reused for new rows. So may that of a file which was rotated to a numbered name.
    """
    versions = Counter(
        log.name
        for log in logs
        if log.last_mark.position and not log.is_copy and not series_of(log.path, log.name)
    )
    return [file.path for file in new_files if versions[file.path] > 1 and has_date(file.path)]


def check_cumulative_files(
    new_files: Iterable[ListedFile], logs: Iterable[Log], csv: CsvOptions | None
) -> None:
    """Warn of the first new file that extends the previous one of its series. `csv` is None for JSON Lines."""
    by_name = {DatedName.of(log.name): log for log in logs if log.last_mark.position}
    names = sorted(by_name)
    for file in new_files:
        name = DatedName.of(file.path)
        index = bisect_left(names, name)
        if not index or not names[index - 1].precedes(name):
            continue
        previous = by_name[names[index - 1]]
        with suppress(OSError, StreamlogError):  # the file may have been archived since it was read
            if _extends(file, previous, csv):
                pitfalls.warn(
                    "import-keeps-old-rows",
                    f"{file.path} begins with all rows of {previous.name}",
                    "they are copied again",
                    count=0,
                    remedy="If each file has all rows so far, import only the latest into a new topic with "
                    "--replace (replace=True). If it has only new rows, add --append (append=True)",
                )
                return


def _extends(file: ListedFile, log: Log, csv: CsvOptions | None) -> bool:
    """Return whether a file has a log's rows and then others. A common header is not enough."""
    size = log.last_mark.position
    if not holds(file, log) or not digests_at(file, [size + 1]):
        return False
    if size > CHUNK_BYTES:
        return True
    with open_listed(file) as content:
        repeated = content.read(size)
    if csv is None:
        return len(repeated.strip().splitlines()) >= REPEATED_ROWS_MIN
    split = CsvRecords({}, csv._replace(states=None, earlier_order=None), lambda message: None)
    rows, _ = split(repeated, (), takes_line=True, takes_record=True)
    return len(rows) >= REPEATED_ROWS_MIN
