"""Give each record of a file the time that its line states, for the option `line_time`.

    2026-01-05 10:00:01 ERROR failed       10:00:01 in the local time zone
    Traceback (most recent call last):     the time of the line before it
    {"ts": 1767607202, "msg": "up"}        a JSON line or a CSV row has its time in a field

Times are found and parsed as in SQL. What one line leaves open, such as the order of day and month, is decided by
the other lines of its own file.
"""

import re
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC
from functools import cached_property
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from streamlog.client.services.derived_topics import readable_config
from streamlog.client.services.internals import runtime_of
from streamlog.config import TopicConfig
from streamlog.connectors.files.file_content import open_listed
from streamlog.connectors.files.file_listing import ListedFile
from streamlog.connectors.files.file_records import Split
from streamlog.dates import date, datetime
from streamlog.errors import UnsupportedOperationError
from streamlog.files.generic_logs import SENTENCE
from streamlog.files.json_logs import log_field
from streamlog.files.log_lines import FORMAT, LOOSE, format_of, header_of, is_continuation, line_of
from streamlog.files.log_times import ORDERS, date_orders, has_zone, numeric_date, parse_timestamp
from streamlog.record import NO_TIMESTAMP, Headers, Record
from streamlog.runtime import WARNING, Logger
from streamlog.runtime.clock import SystemClock
from streamlog.values.times import epoch_ms
lazy from streamlog.client.cluster.cluster import Cluster

PREVIOUS_FIELD: Final = "line_time"
ORDERS_FIELD: Final = "line_time_orders"
"""The entries of a log's parser state: the last time of a line, and the order of each form of date."""
SAMPLE_BYTES: Final = 1 << 16
"""The size of the beginning of a file that shows its layout."""
BANNER_LINES_MAX: Final = 10
RECENT_MS: Final = 60_000
"""A recent file with so few lines may be a live log that has only printed its banner, and so needs no message."""
DISORDER_MS_MAX: Final = 60_000
"""The time by which a line may precede the one before it, because threads write them."""
SEND_MS_MAX: Final = 30_000
"""The time that is allowed for a record to reach its topic, during which it must not become too old."""
CONFIG_MS: Final = 5_000
"""The time for which a topic's options are cached."""
_LIMITS: Final = ("message.timestamp.before.max.ms", "message.timestamp.after.max.ms")
_SHORT_YEAR_FIRST: Final = re.compile(r"\d\d[-/]\d\d[-/]\d\d")
_decode_object: Final = msgspec.json.Decoder(dict[str, Any]).decode


class AcceptedTimes:
    """The timestamps that a source's topic accepts."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self._cluster = cluster
        self._topic = topic
        self._clock = runtime_of(cluster).clock
        self._config = TopicConfig()
        self._expiry_ms = self._clock.monotonic_ms()
        self._has_logged = False

    def checked(self, times: list[int | None], note: Callable[[str], object]) -> list[int]:
        """Return the times, with that of the import in place of those that are missing or would be rejected."""
        self._refresh()
        now_ms = self._clock.wall_ms()
        margin_ms = min(SEND_MS_MAX, self._config.message_timestamp_before_max_ms // 2)
        earliest = max(0, now_ms + margin_ms - self._config.message_timestamp_before_max_ms)
        latest = now_ms + self._config.message_timestamp_after_max_ms
        rejected = [time for time in times if time is not None and not earliest <= time <= latest]
        if rejected:
            problem, limit = (
                ("in the future", _LIMITS[1]) if rejected[0] > latest else ("too old", _LIMITS[0])
            )
            note(
                f"has times that topic {self._topic!r} rejects, such as {rejected[0]}, which is {problem}, so those "
                "lines got the time of the import. A time without a zone is read in this process's time zone, which "
                f"TZ sets. If the times are right and after 1970, raise the topic's {limit}"
            )
        return [time if time is not None and earliest <= time <= latest else now_ms for time in times]

    def _refresh(self) -> None:
        if self._clock.monotonic_ms() < self._expiry_ms:
            return
        self._expiry_ms = self._clock.monotonic_ms() + CONFIG_MS
        config = readable_config(self._cluster, self._topic)
        self._config = TopicConfig.from_options(
            {}, {name: config[name] for name in _LIMITS if name in config}
        )
        if config.get("message.timestamp.type") == "LogAppendTime" and not self._has_logged:
            self._has_logged = True
            message = "topic %r has message.timestamp.type=LogAppendTime, so --line-time (line_time=True) has no effect"
            Logger("streamlog.connectors").log(WARNING, message, self._topic)


class _Written(NamedTuple):
    """A time as a line spells it."""

    text: str
    is_of_named_format: bool = False


class LineTimes:
    """A `file_records.Split` that sets the timestamps of the records of one file."""

    def __init__(
        self,
        split: Split,
        file: ListedFile,
        log: dict[str, Any],
        order: str | None,
        accepted: AcceptedTimes | None,
        note: Callable[[str], object],
        time_group: Callable[[bytes], str | None] | None = None,
    ) -> None:
        """Create a splitter.

        Args:
            split: The splitter that finds the records.
            file: The file. Its modification time supplies the year if the times have none.
            log: The stored state of the file. This class owns its entries `PREVIOUS_FIELD` and `ORDERS_FIELD`.
            order: The user's `date_order`.
            accepted: The limits of the topic, if it is known.
            note: A callback for messages about the file.
            time_group: Returns a record's time according to the user's pattern, if that has a group for it.
        """
        self._split = split
        self._file = file
        self._log = log
        self._order = order
        self._accepted = accepted
        self._note = note
        self._time_group = time_group
        self._today = datetime.fromtimestamp(file.modified_ns // 10**9, UTC).date()

    def __call__(
        self, content: bytes, headers: Headers, takes_line: bool, takes_record: bool
    ) -> tuple[list[Record], int]:
        records, size = self._split(content, headers, takes_line, takes_record)
        if not records:
            return records, size
        times = self._times(records)
        if self._accepted is None:
            timestamps = [NO_TIMESTAMP if time is None or time < 0 else time for time in times]
        else:
            timestamps = self._accepted.checked(times, self._note)
        return [replace(record, timestamp=ms) for record, ms in zip(records, timestamps, strict=True)], size

    def _times(self, records: list[Record]) -> list[int | None]:
        """Return the time of each record, or None if neither it nor a line near it has a readable one."""
        written = [self._written(record.value or b"") for record in records]
        orders = self._orders({time for time in written if time is not None})
        previous: int | None = self._log.get(PREVIOUS_FIELD)
        times: list[int | None] = []
        last_written = unreadable = None
        for record, time in zip(records, written, strict=True):
            if record.timestamp != NO_TIMESTAMP:  # a JSON document that describes a record has set it
                previous = record.timestamp
            elif time is not None and time != last_written:  # many lines have the same time
                last_written = time
                previous = self._parse(time.text, orders, previous)
                unreadable = unreadable or (time.text if previous is None else None)
            times.append(previous)
        self._log[PREVIOUS_FIELD] = previous
        first = next((index for index, time in enumerate(times) if time is not None), None)
        if first is not None and not any(written[:first]):
            # A banner must not get today's date, which would make the rest of a backfill late for its windows.
            times[:first] = [times[first]] * first
        if unreadable is not None:
            self._report_unreadable(unreadable)
        elif first is None:
            self._report_missing(records)
        return times

    def _written(self, value: bytes) -> _Written | None:
        if self._time_group is not None and (text := self._time_group(value)):
            return _Written(text)
        if value[:1] == b"{":
            return _time_field(value, self._today)
        line = line_of(value)
        fields = None if is_continuation(line) else header_of(line, loose=True)
        if fields is not None and SENTENCE in fields and not self._is_loose:
            fields = header_of(line)
        if fields is None or not (text := fields.get("time")):
            return None
        return _Written(text, FORMAT in fields)

    @cached_property
    def _is_loose(self) -> bool:
        """Whether a time after plain words belongs to the header in this file, and not to a message."""
        with open_listed(self._file) as content:
            lines = content.read(SAMPLE_BYTES).splitlines()
        return LOOSE in (format_of(list(map(line_of, lines))) or "").split("+")

    def _orders(self, written: set[_Written]) -> dict[str, str]:
        """Return the order of each form of date that is all digits. Store those that these times settle."""
        by_form: dict[str, list[_Written]] = {}
        for time in written:
            if day := numeric_date(time.text):
                by_form.setdefault(_form(day), []).append(time._replace(text=day))
        if self._order:
            return dict.fromkeys(by_form, self._order)
        orders = dict(self._log.get(ORDERS_FIELD, {}))
        for form in by_form.keys() - orders.keys():
            day, is_of_named_format = min(by_form[form])
            possible = date_orders(time.text for time in by_form[form])
            if len(possible) == 1:
                orders[form] = possible[0]
                self._log[ORDERS_FIELD] = {**self._log.get(ORDERS_FIELD, {}), form: possible[0]}
            elif is_of_named_format and "ymd" in possible and _SHORT_YEAR_FIRST.fullmatch(day):
                orders[form] = "ymd"  # as Spark writes it, and as SQL reads it
        return orders

    def _parse(self, text: str, orders: dict[str, str], previous: int | None) -> int | None:
        day = numeric_date(text)
        time = parse_timestamp(text, orders.get(_form(day), "") if day else "", self._today)
        if time is None:
            return None
        if has_zone(text):
            return epoch_ms(time)
        with suppress(ValueError, OverflowError, OSError):  # the system cannot convert all years
            time_ms = epoch_ms(time, is_local=True)
            if previous is not None and time_ms < previous - DISORDER_MS_MAX:
                # When daylight saving time ends, an hour occurs twice. `fold` changes no other time.
                return max(time_ms, epoch_ms(time.replace(fold=1), is_local=True))
            return time_ms
        return None

    def _report_unreadable(self, text: str) -> None:
        if not self._order and any(parse_timestamp(text, order, self._today) for order in ORDERS):
            raise UnsupportedOperationError(
                f"has ambiguous dates such as {text!r:.60}; use --date-order dmy, mdy or ymd (date_order=)"
            )
        self._note(f"has invalid times, whose lines got the time of the import, such as {text!r:.60}")

    def _report_missing(self, records: list[Record]) -> None:
        count = sum(bool((record.value or b"").strip()) for record in records)
        is_recent = SystemClock().wall_ms() - self._file.modified_ns // 10**6 < RECENT_MS
        if count > (BANNER_LINES_MAX if is_recent else 0):
            self._note(
                "has no times in a known layout, so its lines got the time of the import; to read another layout, "
                "give --pattern (pattern=) a group named time"
            )


def _time_field(value: bytes, today: date) -> _Written | None:
    """Return the time of a JSON object."""
    try:
        fields = {name.lower(): field for name, field in _decode_object(value).items()}
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return None
    found = log_field(fields, "time", today)
    return None if found is None else _Written(found[1])


def _form(day: str) -> str:
    """Return what distinguishes the dates of two layouts in one file: their separator."""
    return day.lstrip("0123456789")[0]
