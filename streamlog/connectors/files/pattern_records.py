"""Convert log lines to JSON objects with a regular expression that has named groups.

    ^(?P<time>\\S+) (?P<user>\\w+) took (?P<ms>\\d+) ms
    2026-01-05T12:00:01+02:00 ann took 12 ms      {"time":"2026-01-05 10:00:01","user":"ann","ms":"12"}

As for CSV, the values are strings and their inferred types are in a record header. A group named `time` is
rewritten in ISO format and in UTC if it is a timestamp. A line that does not match is copied unchanged.
"""

import re
from collections.abc import Callable
from datetime import UTC
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from streamlog.connectors.files.file_records import Split
from streamlog.dates import date, datetime
from streamlog.errors import ConfigError
from streamlog.files.column_types import HEADER
from streamlog.files.container_logs import unwrapped
from streamlog.files.continued_inference import inference_for
from streamlog.files.csv_inference import Column
from streamlog.files.csv_options import CsvOptions
from streamlog.files.log_times import has_zone, needs_order, parse_timestamp
from streamlog.files.log_zones import ZONE_HEADER, local_to_utc
from streamlog.record import Headers, Record

_PCRE_GROUP: Final = re.compile(r"(?<!\\)\(\?<(?=\w+>)")
_COLOURS: Final = re.compile(r"\x1b\[[\d;]*m")


def compile_pattern(pattern: str) -> re.Pattern[str]:
    """Compile the `pattern` option. Groups may be written as `(?P<name>...)` or `(?<name>...)`.

    Raises:
        ConfigError: It is not a regular expression, or has no named group.
    """
    try:
        compiled = re.compile(_PCRE_GROUP.sub("(?P<", pattern))
    except (re.error, TypeError) as error:
        problem = f"is not a valid regular expression: {error}"
    else:
        if compiled.groupindex:
            return compiled
        problem = r"has no named group, such as (?P<level>\w+)"
    raise ConfigError(f"pattern={pattern!r} {problem}", option="pattern", value=pattern)


def time_group(pattern: re.Pattern[str], value: bytes) -> str | None:
    """Return the group `time` of a record as it is written, or None if the record does not have it."""
    found = _search(pattern, value)[0]
    return None if found is None else found.groupdict().get("time")


def _search(pattern: re.Pattern[str], value: bytes) -> tuple[re.Match[str] | None, str, str]:
    """Return the match and the `_searched_part`. A container's line is first tried without the runtime's prefix."""
    for text in dict.fromkeys((unwrapped([value])[0] or b"", value)):
        line, rest = _searched_part(pattern, text)
        if found := pattern.search(line):
            break
    return found, line, rest


def _searched_part(pattern: re.Pattern[str], value: bytes) -> tuple[str, str]:
    """Return the part of a record to which a pattern applies, and the lines after it."""
    text = _COLOURS.sub("", value.decode("utf-8", "backslashreplace")).replace("\r\n", "\n").rstrip("\r")
    if "\n" not in text or pattern.flags & re.DOTALL or "\\n" in pattern.pattern:
        return text, ""
    line, _, rest = text.partition("\n")
    return line, rest


class PatternRecords:
    """A `file_records.Split` that parses the lines or multiline records of one file."""

    def __init__(
        self,
        split: Split,
        pattern: re.Pattern[str],
        log: dict[str, Any],
        options: CsvOptions,
        note: Callable[[str], object] | None,
        modified_ms: int,
    ) -> None:
        """Create a splitter.

        Args:
            split: The splitter that finds the records.
            pattern: Searched in each record's first line, or in the whole record if it mentions a newline or
                has the flag `(?s)`. In the first case, the other lines are appended to `message`.
            log: The stored state of the file. This class owns its `group_types` entry.
            options: The user's `types`, `decimal` and `date_order`.
            note: A callback for a message that quotes a line which does not match.
            modified_ms: The file's modification time, which supplies the year if timestamps have none.
        """
        self._split = split
        self._pattern = pattern
        self._log = log
        self._options = options
        self._note = note
        self._today: date = datetime.fromtimestamp(modified_ms / 1000, UTC).date()

    def __call__(
        self, content: bytes, headers: Headers, takes_line: bool, takes_record: bool
    ) -> tuple[list[Record], int]:
        records, size = self._split(content, headers, takes_line, takes_record)
        zone = dict(headers).get(ZONE_HEADER)
        rows = {index: row for index, record in enumerate(records) if (row := self._parse(record, zone))}
        if rows:
            for (index, row), types in zip(rows.items(), self._types(list(rows.values())), strict=True):
                typed = (*headers, (HEADER, types)) if types else headers
                if zone and needs_order(row.get("time") or ""):  # it is still a local time
                    typed = tuple(header for header in typed if header[0] != ZONE_HEADER)
                records[index] = replace(records[index], value=msgspec.json.encode(row), headers=typed)
        return records, size

    def _parse(self, record: Record, zone: bytes | None) -> dict[str, str | None] | None:
        found, line, rest = _search(self._pattern, record.value or b"")
        if found is None:
            if (line or rest) and self._note is not None:
                message = (
                    f"has lines that do not match the pattern and were copied unchanged, such as {line!r:.80}"
                )
                self._note(message)
            return None
        nulls = self._options.null_values or ()
        row = {
            name: group if group and group not in nulls else None for name, group in found.groupdict().items()
        }
        if rest:
            row["message"] = "\n".join(filter(None, (row.get("message"), rest)))
        time = row.get("time")
        order = (zone and self._options.date_order) or ""
        if (
            time
            and (order or not needs_order(time))
            and (timestamp := parse_timestamp(time, order, self._today))
        ):
            if zone and not has_zone(time):
                timestamp = local_to_utc(timestamp, zone, record.timestamp)
            row["time"] = timestamp.isoformat(" ")
        return row

    def _types(self, rows: list[dict[str, str | None]]) -> list[bytes | None]:
        """Update the stored types and return the header value for each row."""
        stored = {"message": "string", **self._log.get("group_types", {})}
        columns = {name: Column.parse(stored.get(name, "")) for name in self._pattern.groupindex}
        cells = [[row[name] or "" for row in rows] for name in columns]
        types = inference_for(columns, ",", self._options).row_types(cells)
        self._log["group_types"] = {name: column.stored for name, column in columns.items()}
        return types
