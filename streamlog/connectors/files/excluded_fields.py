"""Remove the excluded columns from the records of files."""

import msgspec

from streamlog.connectors.running.excluded_columns import ExcludedColumns
from streamlog.files.json_paths import fields_of
from streamlog.record import Record


class ExcludedFields:
    """The exclusion of one file source.

    Attributes:
        has_found: Whether rows with these columns have been imported, so that their names are known to be right.
    """

    def __init__(self, columns: ExcludedColumns, are_optional: bool) -> None:
        """Create the exclusion. `are_optional` is true for JSON, in which a later file may lack a field."""
        self._columns, self._are_optional = columns, are_optional
        self.has_found = False

    def removed_from(self, records: list[Record], unfit: list[Record]) -> list[Record]:
        """Return records without the columns. Add those without fields to `unfit`, since a value may be anywhere.

        Raises:
            ConnectorError: The file does not have one of the columns.
        """
        if not self._columns:
            return records
        rows, names = [], dict[str, msgspec.Raw]()
        for record in records:
            try:
                names |= {} if record.value is None else fields_of(record.value)
                rows.append(self._columns.removed_from(record))
            except msgspec.DecodeError, UnicodeError:
                if record.value.strip():
                    unfit.append(record)
        if names and not (self._are_optional and self.has_found):
            self._columns.check_found([("", names)])
            self.has_found = True
        return rows
