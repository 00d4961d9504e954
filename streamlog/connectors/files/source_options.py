"""The validated options of a file source, and what they imply about each of its files."""

import re
from typing import Final, NamedTuple

from streamlog.connectors.files.file_names import has_data_extension, is_log_path
from streamlog.connectors.running.excluded_columns import ExcludedColumns
from streamlog.files import extends_ascii
from streamlog.files.csv_options import CsvOptions
from streamlog.record import Headers

NO_FORMAT: Final = "no format"


class FileOptions(NamedTuple):
    """The validated options of `files`."""

    format: str | None
    complete: bool
    first_line: re.Pattern[bytes] | None
    pattern: re.Pattern[str] | None
    csv: CsvOptions
    envelopes: bool
    items: str | None
    key: tuple[str, ...]
    strip_cr: bool | None
    excluded: ExcludedColumns
    append: bool
    line_time: bool
    record_headers: Headers
    is_format_implied: bool
    """Whether `format` is JSON or none only because of the files, so that the choice of an earlier run prevails."""

    def holds_table(self, path: str) -> bool:
        """Return whether a file is probably an export. JSON Lines without a key may also be a log."""
        if self.format == "json":
            return bool(self.key or self.items or re.search(r"\.json\b", path, re.IGNORECASE))
        return self.format is not None

    def holds_data(self, path: str) -> bool:
        """Return whether a file's records are probably data to keep, as opposed to the lines of a log."""
        if self.format == "parquet" or (self.holds_table(path) and has_data_extension(path)):
            return True
        if self.first_line or self.pattern or is_log_path(path):
            return False
        return self.format is not None or has_data_extension(path)

    def may_rotate(self, path: str) -> bool:
        """Return whether a file may be a log. Exports are known by the paths that the user has given."""
        return not (self.holds_table(path) and self.holds_data(path))

    @property
    def wide_encoding(self) -> str | None:
        """The encoding, if a file must be converted from it before its lines can be found."""
        encoding = self.csv.encoding
        return None if encoding is None or extends_ascii(encoding) else encoding

    @property
    def parsing(self) -> str:
        """A description of the options that decide what a record is."""
        given = {"format": self.format, "items": self.items, "key": ",".join(self.key)}
        return " ".join(f"{name}={value}" for name, value in given.items() if value) or NO_FORMAT
