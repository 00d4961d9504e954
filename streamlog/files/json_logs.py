"""Find the time, level and message of a JSON log line, for which each logger has its own field names."""

import re
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from streamlog.dates import date
from streamlog.files.generic_logs import LEVEL_WORDS, PAIR_KEYS
lazy from streamlog.files.log_times import numeric_date, parse_timestamp

LOG_FIELDS: Final = {
    "time": (
        "@timestamp", "timestamp", "time", "ts", "t", "@t", "asctime", "datetime", "date", "time_iso8601",
        "time_local", "timemillis", "__realtime_timestamp",
    ),
    "level": (*PAIR_KEYS["level"], "levelname"),
    "component": (*PAIR_KEYS["component"], "log.logger"),
    "message": PAIR_KEYS["message"],
}  # fmt: skip
"""The fields in which common loggers put each log column, in lower case. The first that a line has counts."""
LOG_FILE: Final = re.compile(rb"\.log(?:[.-][^/]*)?$")
"""The names of files in which any JSON object with a message is a log line."""
_LEVELS: Final = frozenset(LEVEL_WORDS.split("|"))


def log_field(fields: Mapping[str, Any], column: str, today: date) -> tuple[str, str] | None:
    """Return the name and text of the field that holds a log column, or None if the line has no such field.

    Args:
        fields: The fields of the line, by their names in lower case.
        column: One of the keys of `LOG_FIELDS`.
        today: The day on which the line was read.
    """
    for name in LOG_FIELDS[column]:
        value = fields.get(name)
        if value is None and name.startswith("log.") and isinstance(nested := fields.get("log"), dict):
            value = nested.get(name.removeprefix("log."))
        if isinstance(value, dict):  # MongoDB
            value = value.get("$date")
        text = str(value) if isinstance(value, str | int | float) else ""
        # A field with the name of a time may also be a duration.
        if text and (column != "time" or numeric_date(text) or parse_timestamp(text, "", today)):
            # The Elastic Common Schema, which `LogHandler` writes, has the logger's level in lower case.
            return name, text.upper() if name == "log.level" else text
    return None


def is_logged(entry: Mapping[str, Any], is_from_log: bool) -> bool:
    """Return whether a JSON object is a log line, and not other data that has a level or a message.

    Args:
        entry: The object.
        is_from_log: Whether it comes from a file that is named like a log, or is among lines of a text log.
    """
    fields = {name.lower(): field for name, field in entry.items()}
    level, message = (log_field(fields, name, date.min) for name in ("level", "message"))
    if is_from_log or level is None:
        return is_from_log and bool(level or message)
    # pino and Bunyan have numbers.
    is_level = level[1].upper() in _LEVELS or ("msg" in fields and "pid" in fields)
    return is_level and level[0] != "severity" and bool(message or fields.keys() & LOG_FIELDS["time"])


def is_json_entry(line: bytes) -> bool:
    """Return whether a line is a JSON object with the fields for a time and a level."""
    try:
        names = set(map(str.lower, msgspec.json.decode(line, type=dict[str, msgspec.Raw])))
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return False
    return not (names.isdisjoint(LOG_FIELDS["time"]) or names.isdisjoint(LOG_FIELDS["level"]))
