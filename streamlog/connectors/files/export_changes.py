"""Warn when a new export does not simply add rows: it renames a column, or takes the place of deleted files."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable
from contextlib import suppress

import msgspec

from streamlog import pitfalls
from streamlog.client.reading.newest_record import newest_record
from streamlog.connectors.files.file_identity import Log
from streamlog.connectors.files.file_names import masked_name
from streamlog.connectors.running.destination import Destination
from streamlog.connectors.running.row_descriptions import file_of
from streamlog.errors import AuthorizationError
from streamlog.files.dated_names import RANDOM_ID
from streamlog.record import Record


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
