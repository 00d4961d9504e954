"""Join the lines of multiline records, such as log entries with stack traces.

    [2026-01-05 09:00:00] starting       a record of its own, because no line has matched yet
    2026-01-05 09:00:01 ERROR failed     matches `^\\d{4}-`, and starts a record
    Traceback (most recent call last):   belongs to that record

A file in another layout never matches, so each of its lines is a record.
"""

import re
from collections.abc import Callable
from itertools import pairwise
from typing import Final

from streamlog.connectors.files.file_content import open_listed
from streamlog.connectors.files.file_identity import Log
from streamlog.connectors.files.file_listing import ListedFile
from streamlog.connectors.files.file_records import LINE_BYTES_MAX, without_fragments
from streamlog.files.container_logs import container_line, program_text
from streamlog.files.csv_rows import split_lines
from streamlog.files.json_logs import is_json_entry
from streamlog.files.log_lines import header_of, line_of
from streamlog.record import Headers, Record

MATCHED_FIELD: Final = "first_line_matched"
"""The entry of a log's parser state that records whether a line before its position has matched."""


class MultilineRecords:
    """A `file_records.Split` for one file, whose records each start with a line that matches a pattern."""

    def __init__(
        self,
        first_line: re.Pattern[bytes],
        file: ListedFile,
        log: Log,
        note: Callable[[str], object],
        is_of_container: bool,
        is_continued: Callable[[], bool],
    ) -> None:
        self._is_continued = is_continued
        self._is_of_container = is_of_container
        self._starts_record = self._starts_in_container if is_of_container else first_line.search
        self._note = note
        self._first_line = first_line
        self._file = file
        self._log = log

    def __call__(
        self, content: bytes, headers: Headers, takes_line: bool, takes_record: bool
    ) -> tuple[list[Record], int]:
        lines, size = split_lines(content, takes_line)
        ends = None
        if self._is_of_container:
            lines, ends = without_fragments(lines, takes_line, self._is_continued)
            size = min(size, ends[-1])
        if not lines:
            return [], size
        matches = [number for number, line in enumerate(lines) if self._starts_record(line)]
        first_match = matches[0] if matches else len(lines)
        # Lines before the first match here may continue a record that was copied while the file was idle.
        is_continuation = first_match > 0 and self._has_matched()
        bounds = [*([0] if is_continuation else range(first_match)), *matches, len(lines)]
        may_grow = not takes_record or size < len(content)
        if may_grow and (matches or is_continuation):
            del bounds[-1]
            while ends and ends[bounds[-1]] < 0:
                del bounds[-1]
            size = ends[bounds[-1]] if ends else size - sum(len(line) + 1 for line in lines[bounds[-1] :])
        if bounds[-1] > first_match:
            self._log.parser[MATCHED_FIELD] = True
        if any(end - start > 1 and _is_entry(lines[end - 1]) for start, end in pairwise(bounds)):
            self._note(
                "has entries of another layout after a line that matches --first-line (first_line=), so they "
                "became one record; copy it without that option, or with a pattern that matches all its entries"
            )
        values = [b"\n".join(lines[start:end]) for start, end in pairwise(bounds)]
        return [Record(value=value, headers=headers) for value in values], size

    def _starts_in_container(self, line: bytes) -> bool:
        """Match the program's text. A pattern that describes the runtime's prefix must extend into that text."""
        part = container_line(line)
        found = self._first_line.search(line)
        if part is None:
            return found is not None
        start = line.index(b'"', len('{"log":')) + 1 if line.startswith(b"{") else len(line) - len(part.text)
        return bool(self._first_line.search(part.text) or (found and found.end() > start))

    def _has_matched(self) -> bool:
        """Return whether a line before the log's position has matched."""
        state = self._log.parser
        if MATCHED_FIELD not in state:  # the file is new, or was read without the pattern
            state[MATCHED_FIELD] = self._has_match_before(self._log.last_mark.position)
        return bool(state[MATCHED_FIELD])

    def _has_match_before(self, position: int) -> bool:
        with open_listed(self._file) as content:
            while position > 0 and (line := content.readline(min(position, LINE_BYTES_MAX))):
                if self._starts_record(line.removesuffix(b"\n").lstrip(b"\0")):
                    return True
                position -= len(line)
        return False


def _is_entry(line: bytes) -> bool:
    """Return whether a line is a log entry with its own time, rather than part of a message or stack trace."""
    line = program_text(line)
    if line.startswith(b"{"):
        return is_json_entry(line)
    may_have_header = line[:1].isdigit() or line.startswith(b"[")
    fields = header_of(line_of(line)) if may_have_header else None
    return (
        fields is not None and bool(fields.get("time")) and bool(fields.get("level") or fields.get("status"))
    )
