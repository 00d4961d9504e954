"""Remove the excluded columns from the records of files."""

from __future__ import annotations

import msgspec

from streamlog.connectors.files.file_reports import Reports
from streamlog.connectors.running.excluded_columns import ExcludedColumns
from streamlog.files.json_paths import fields_of
from streamlog.record import Record


class ExcludedFields:
    """The exclusion of one file source.

    Attributes:
        has_found: Whether rows with these columns have been imported, so that their names are known to be right.
    """

    def __init__(self, columns: ExcludedColumns, reports: Reports, are_optional: bool) -> None:
        """Create the exclusion. `are_optional` is true for JSON, in which a later file may lack a field."""
        self._columns, self._reports, self._are_optional = columns, reports, are_optional
        self.has_found = False

    def removed_from(self, records: list[Record], path: str) -> list[Record]:
        """Return records without the columns. Raise `ConnectorError` if the file does not have one of them."""
        if not self._columns:
            return records
        rows, names = [], dict[str, msgspec.Raw]()
        for record in records:
            try:
                names |= {} if record.value is None else fields_of(record.value)
                rows.append(self._columns.removed_from(record))
            except (msgspec.DecodeError, UnicodeError):
                if record.value.strip():
                    self.skip(path, "a line has no fields")
        if names and not (self._are_optional and self.has_found):
            self._columns.check_found([("", names)])
            self.has_found = True
        return rows

    def skip(self, path: str, problem: str) -> None:
        """Report a line that could have an excluded value anywhere."""
        self._reports.skip_line(f"part of {path}", f"{problem}, so the excluded columns cannot be removed")
