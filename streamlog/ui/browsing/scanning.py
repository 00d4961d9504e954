"""Find the records in ranges of offsets that match a filter, and read them.

Like SQL, a scan sees only committed records. A `WHERE` filter is evaluated by SQL itself.
"""

import math
import re
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from itertools import pairwise
from typing import Any, Final

import msgspec

from streamlog import Cancellation, Columns, Consumer, Record, TopicPartition
from streamlog.client.events.reading import has_key_index, records_between
from streamlog.client.reading.latest import at_offsets
from streamlog.client.reading.log_follower import LogFollower
from streamlog.client.reading.record_decoder import records_in
from streamlog.client.services.staleness import expect_deleted_records, reject_recreated_topics
from streamlog.errors import OffsetOutOfRangeError, QueryCancelledError, SqlError, StreamlogError
from streamlog.ui.browsing.descriptions import recent_description
from streamlog.values.described_values import BINARY_FORMATS, readable
lazy from streamlog import Cluster

POLL_RECORDS_MAX: Final = 5_000
SLICE_OFFSETS: Final = 50_000
BATCH_RECORDS: Final = 5_000
RUN_GAP: Final = 20
"""Offsets that are at most this far apart are fetched with one read."""
RUN_MAX: Final = 200
ORDER_SAMPLES: Final = 8
MARKER_MS: Final = 1_000
_WHERE: Final = re.compile(r"\s*where\s+(.*)", re.IGNORECASE | re.DOTALL)
_NEVER_ESCAPED: Final = re.compile(r"[\w .,:@-]*", re.ASCII)
_ESCAPES: Final = re.compile(r"(?:\\u[0-9a-fA-F]{4})+|\\[\\/]")

type Ranges = Mapping[int, tuple[int, int]]
"""A start offset and an exclusive end offset for each partition."""
type Matches = dict[int, list[tuple[int, int]]]
"""The offset and timestamp of each matching record, by partition, in order of offsets."""


class Filter(msgspec.Struct, frozen=True):
    """A condition on records. A record must match all of its parts. At most one of `text` and `where` is set."""

    text: str = ""
    where: str = ""
    key: bytes | None = None
    period: tuple[float, float] | None = None
    """The first timestamp, and the exclusive last one."""

    @classmethod
    def parse(cls, typed: str) -> Filter:
        """Interpret what the user typed: a SQL condition if it starts with WHERE, and otherwise text."""
        found = _WHERE.fullmatch(typed)
        return cls(where=found[1].strip().rstrip(";")) if found else cls(text=typed.strip())

    def __bool__(self) -> bool:
        return bool(self.text or self.where or self.key is not None or self.period)


def sql_source(cluster: Cluster, topic: str) -> str:
    """Return the SQL name of a topic's records.

    A stream with the topic's name is used for its declared columns. A table would hide replaced records.
    """
    for row in cluster.sql("SHOW STREAMS", read_only=True):
        if row.name.upper() == topic.upper() and row.topic == topic:
            return f'"{topic}"'
    return f"TOPIC '{topic}'"


class Scanner:
    """Scans one topic. Use it as a context manager, in one thread."""

    def __init__(self, cluster: Cluster, topic: str, filter: Filter, cancellation: Cancellation) -> None:
        self._cluster, self._topic, self._filter, self._cancellation = cluster, topic, filter, cancellation
        self._consumer: Consumer | None = None
        self._source: str | None = None
        self._times: dict[tuple[int, int], float] = {}
        self._with_key: tuple[int, int] | None = None
        """The partition and offset of a record with the filter's key."""
        self._key_condition: str | None = None
        self.warnings: dict[str, None] = {}
        escaped = (msgspec.json.encode(filter.text)[1:-1], filter.text.encode("unicode_escape"))
        self._needles = {spelling.lower() for spelling in (filter.text.encode(), *escaped)}
        self._may_be_escaped = not _NEVER_ESCAPED.fullmatch(filter.text)

    def __enter__(self) -> Scanner:
        return self

    def __exit__(self, *_: object) -> None:
        if self._consumer is not None:
            self._consumer.close()

    @property
    def consumer(self) -> Consumer:
        if self._consumer is None:
            self._consumer = self._cluster.consumer(
                client_id="streamlog-ui",
                isolation_level="read_committed",
                auto_offset_reset="earliest",
                fetch_max_wait_ms=20,
            )
            reject_recreated_topics(self._consumer)
            expect_deleted_records(self._consumer)
        return self._consumer

    def first_at(self, partitions: Iterable[int], timestamp: int) -> dict[int, int | None]:
        """Return the offset of each partition's first record at or after a time."""
        self._check_cancelled()
        times = {TopicPartition(self._topic, number): max(0, timestamp) for number in partitions}
        firsts: dict[int, int | None] = {}
        for tp, found in self.consumer.offsets_for_times(times).items():
            firsts[tp.partition] = None if found is None else found.offset
            # The index also has transaction markers, whose timestamps are the time of writing. If the
            # records have earlier event times, it finds the first marker for every time.
            is_suspect = found is not None and found.timestamp > timestamp + MARKER_MS
            if found is not None and is_suspect and self._time_at(tp.partition, found.offset) < timestamp:
                end = self.consumer.end_offsets([tp])[tp]
                time_at = partial(self._time_at, tp.partition)
                first = bisect_left(range(end), float(timestamp), min(found.offset, end), key=time_at)
                firsts[tp.partition] = first if time_at(first) < math.inf else None
        return firsts

    def is_in_time_order(self, ranges: Ranges, tolerance_ms: int) -> bool:
        """Return whether the timestamps of a sample of records rise with their offsets."""
        for number, (start, end) in list(ranges.items())[:ORDER_SAMPLES]:
            offsets = range(start, end, (end - start) // ORDER_SAMPLES + 1)
            times = [self._time_at(number, offset) for offset in (*offsets, max(start, end - 1))]
            if any(
                later < earlier - tolerance_ms for earlier, later in pairwise(filter(math.isfinite, times))
            ):
                return False
        return True

    def _time_at(self, number: int, offset: int) -> float:
        """Return the timestamp of the first record at or after an offset, or infinity if there is none."""
        if (number, offset) not in self._times:
            self._check_cancelled()
            records = self._cluster.topic(self._topic)[number].read(offset, 1)
            self._times[number, offset] = records[0].timestamp if records else math.inf
        return self._times[number, offset]

    def scan(self, ranges: Ranges) -> Matches:
        """Return the matches in the ranges."""
        ranges = {number: bounds for number, bounds in ranges.items() if bounds[0] < bounds[1]}
        key, has_condition = self._filter.key, self._filter.text or self._filter.where
        if key is not None and not has_condition and has_key_index(self._cluster, self._topic):
            return self._look_up(key, ranges)
        matches: Matches = {number: [] for number in ranges}
        if self._filter.where:
            for numbers, start, end in _aligned(ranges):
                for number, offset, timestamp in self._select(numbers, start, end):
                    if number in numbers and ranges[number][0] <= offset < ranges[number][1]:
                        matches[number].append((offset, timestamp))
            if self._filter.period is None and key is None:
                return {number: sorted(found) for number, found in matches.items()}
        # SQL's timestamps may come from a declared column, so it does not decide on the period.
        selected = {number: {offset for offset, _ in found} for number, found in matches.items()}
        matches = {number: [] for number in ranges}
        since, until = self._filter.period or (-math.inf, math.inf)
        for part in self._parts(ranges):
            times = part.timestamps or ()
            if not times or min(times) >= until or max(times) < since:
                continue
            found = [
                (part.offsets[row], times[row]) for row in self._matching(part) if since <= times[row] < until
            ]
            matches[part.partition] += (
                [match for match in found if match[0] in selected[part.partition]]
                if self._filter.where
                else found
            )
        return matches

    def _look_up(self, key: bytes, ranges: Ranges) -> Matches:
        """Find a key's records in the index of an event store."""
        since, until = self._filter.period or (-math.inf, math.inf)
        matches: Matches = {}
        for number, (start, end) in ranges.items():
            self._check_cancelled()
            records = list(records_between(self._cluster, self._topic, number, key, start, end))
            if records:
                self._with_key = number, records[0].offset
            matches[number] = [
                (record.offset, record.timestamp) for record in records if since <= record.timestamp < until
            ]
        return matches

    def batches(self, ranges: Ranges) -> Iterator[tuple[int, Sequence[int], Iterable[Record]]]:
        """Yield all matches in ranges that reach the topic's end, as a partition, some offsets and their records.

        If compaction replaces records during the scan, their replacements follow.
        """
        with closing(LogFollower(self._cluster, self._topic)) as follower:
            views = follower.views()[1]
            spans = [(number, range(*bounds)) for number, bounds in sorted(ranges.items())]
            for number, offsets in spans:
                for first in offsets[::SLICE_OFFSETS]:
                    found = self._offsets(number, first, min(offsets.stop, first + SLICE_OFFSETS))
                    for at in range(0, len(found), BATCH_RECORDS):
                        batch = found[at : at + BATCH_RECORDS]
                        yield number, batch, self.fetch(number, batch)
            for part in follower.replacements(spans, views):
                if self._filter:
                    found = self._offsets(part.partition, part.offsets[0], part.offsets[-1] + 1)
                    part = at_offsets(part, set(found))
                if part:
                    yield part.partition, part.offsets, records_in(part)

    def _offsets(self, number: int, start: int, end: int) -> list[int]:
        return [offset for offset, _ in self.scan({number: (start, end)})[number]]

    def fetch(self, number: int, offsets: Sequence[int]) -> Iterator[Record]:
        """Yield the records at ascending offsets, omitting any that have been deleted."""
        # A table's committed rows may follow an open transaction.
        read = partial(self._cluster.topic(self._topic)[number].read, isolation_level="read_uncommitted")
        first = 0
        for index, offset in enumerate(offsets, 1):
            start = offsets[first]
            if index == len(offsets) or offsets[index] - offset > RUN_GAP or offset - start >= RUN_MAX:
                self._check_cancelled()
                wanted, first = set(offsets[first:index]), index
                try:
                    records = read(start, offset - start + 1)
                except OffsetOutOfRangeError:
                    records = read(0, offset - start + 1)
                yield from (record for record in records if record.offset in wanted)

    def columns(self, positions: Sequence[tuple[int, int]]) -> dict[tuple[int, int], dict[str, Any]]:
        """Return the columns that SQL finds in the records at (partition, offset), such as those of log lines."""
        numbers, offsets = (
            ", ".join(map(str, sorted(set(numbers)))) for numbers in zip(*positions, strict=True)
        )
        try:
            rows = self._sql(
                "rowpartition, rowoffset, *", f"rowpartition IN ({numbers}) AND rowoffset IN ({offsets})"
            )
        except SqlError:
            return {}
        names = [
            (at, name) for at, name in enumerate(rows.columns) if at > 1 and name not in ("key", "rowkey")
        ]
        if [name for _, name in names] == ["value"]:
            return {}
        parsed = (row for row in rows if any(row[at] is not None for at, _ in names))
        return {(row[0], row[1]): {name: row[at] for at, name in names} for row in parsed}

    def key_condition(self) -> str | None:
        """Return a SQL condition for the filter's key, once a scan has seen it. Only SQL knows the key's type."""
        if self._key_condition is None and self._with_key is not None:
            position = "rowpartition = {} AND rowoffset = {}".format(*self._with_key)
            with suppress(SqlError):
                for key, text in self._sql("rowkey, TRY_CAST(rowkey AS STRING)", position):
                    self._key_condition = _equals_key(key, text)
        return self._key_condition

    def _check_cancelled(self) -> None:
        if self._cancellation.is_set:
            raise QueryCancelledError("the search was cancelled")

    def _sql(self, columns: str, condition: str) -> Any:
        self._source = self._source or sql_source(self._cluster, self._topic)
        text = f"SELECT {columns} FROM {self._source} WHERE {condition}"
        return self._cluster.sql(text, read_only=True, cancellation=self._cancellation)

    def _select(self, numbers: list[int], start: int, end: int) -> Iterable[Sequence[int]]:
        position = (
            f"rowoffset BETWEEN {start} AND {end - 1} AND rowpartition IN ({', '.join(map(str, numbers))})"
        )
        try:
            rows = self._sql("rowpartition, rowoffset, rowtime", f"(\n{self._filter.where}\n) AND {position}")
        except SqlError as error:
            raise _in_condition(error, self._filter.where) from None
        if not rows.is_finite or len(rows.columns) != 3:
            raise SqlError("the filter must be one condition, such as WHERE total > 100")
        if len(self.warnings) < 3:
            self.warnings.update(dict.fromkeys(map(str, rows.warnings)))
        found: Iterable[Sequence[int]] = rows
        return found

    def _parts(self, ranges: Ranges) -> Iterator[Columns]:
        if not ranges:
            return
        consumer = self.consumer
        remaining = {TopicPartition(self._topic, number): bounds for number, bounds in ranges.items()}
        consumer.assign(list(remaining))
        consumer.resume(*remaining)
        for tp, (start, _) in remaining.items():
            consumer.seek(tp, start)
        fields = ["timestamp", "key", "value", "headers"][
            : 4 if self._filter.text else 1 if self._filter.key is None else 2
        ]
        count = min(POLL_RECORDS_MAX, max(end - start for start, end in ranges.values()))
        while remaining:
            self._check_cancelled()
            parts = consumer.poll_columns(0.02, count, fields)
            for part in parts:
                yield part.between(0, bisect_left(part.offsets, ranges[part.partition][1]))
            for tp in [TopicPartition(self._topic, part.partition) for part in parts] or list(remaining):
                if tp in remaining and consumer.position(tp) >= remaining[tp][1]:
                    consumer.pause(tp)
                    del remaining[tp]

    def _matching(self, part: Columns) -> Iterable[int]:
        """Return the indexes of the records that match the filter's key and text."""
        if self._filter.key is None:
            return self._with_text(part)
        rows = [row for row, key in enumerate(part.keys or ()) if key == self._filter.key]
        if rows:
            self._with_key = part.partition, part.offsets[rows[0]]
        return sorted(set(rows).intersection(self._with_text(part))) if rows and self._filter.text else rows

    def _with_text(self, part: Columns) -> Iterable[int]:
        """Return the indexes of the records that contain the filter's text."""
        if not self._filter.text:
            return range(len(part))
        keys, values, headers = part.keys or [], part.values or [], part.headers or ()
        has_headers, description = any(headers), recent_description(self._cluster, self._topic)
        keys, values = (
            [readable(data, encoding) for data in column]
            if encoding and encoding.format in BINARY_FORMATS
            else column
            for column, encoding in ((keys, description.key), (values, description.value))
        )
        if has_headers or min(filter(None, (*keys, *values)), default=b"\2") < b"\2":
            keys, values = self._decoded(keys, values, headers)
        columns = [keys, values]
        if has_headers:
            columns.append(
                [b"\n".join(name.encode() + b"=" + (value or b"") for name, value in row) for row in headers]
            )
        found: set[int] = set()
        for column in columns:
            if self._contains(b"\n".join(filter(None, column))):
                found.update(row for row, value in enumerate(column) if value and self._contains(value))
        return sorted(found)

    def _decoded(self, *columns: Sequence[Any]) -> tuple[list[bytes | None], list[bytes | None]]:
        """Return the keys and values, with those that have a registered schema converted to JSON."""
        records = [
            Record(key=key, value=value, headers=own) for key, value, own in zip(*columns, strict=True)
        ]
        try:
            records = self._cluster.schemas.to_json(records)
        except StreamlogError as error:
            self.warnings[f"Records with a schema were searched without decoding them: {error}"] = None
        return [record.key for record in records], [record.value for record in records]

    def _contains(self, data: bytes) -> bool:
        lower, text = data.lower(), self._filter.text
        if any(needle in lower for needle in self._needles):
            return True
        if not self._may_be_escaped or (text.isascii() and b"\\" not in data):
            return False
        return text.casefold() in _ESCAPES.sub(_unescaped, data.decode(errors="replace")).casefold()


def _equals_key(key: object, text: str | None) -> str | None:
    """Return a condition that selects a key, given its value in SQL and that value as a string."""
    if isinstance(key, bytes):
        return f"rowkey = TO_BYTES('{key.hex()}', 'hex')"
    if type(key) is int:
        return f"rowkey = {key}"
    if text is None:
        return None
    column = "rowkey" if isinstance(key, str) else "CAST(rowkey AS STRING)"
    return "{} = '{}'".format(column, text.replace("'", "''"))


def _unescaped(found: re.Match[str]) -> str:
    """Return the characters that JSON escapes represent. Writers differ in which ones they escape."""
    if found[0][1] != "u":
        return found[0][1]
    return bytes.fromhex(found[0].replace("\\u", "")).decode("utf-16-be", "replace")


def _aligned(ranges: Ranges) -> Iterator[tuple[list[int], int, int]]:
    """Group partitions with similar ranges, because a statement reads the same offsets in all partitions."""
    numbers: list[int] = []
    low = high = shortest = 0
    for number, (start, end) in sorted(ranges.items(), key=lambda item: item[1]):
        if numbers and max(high, end) - low > min(shortest, end - start) * 1.05 + 2_000:
            yield numbers, low, high
            numbers = []
        if not numbers:
            low, high, shortest = start, end, end - start
        numbers.append(number)
        high, shortest = max(high, end), min(shortest, end - start)
    if numbers:
        yield numbers, low, high


def _in_condition(error: SqlError, condition: str) -> SqlError:
    """Rewrite an error in the generated statement so that it refers only to the user's condition."""
    message = re.sub(r"^line \d+, column \d+: ", "", str(error))
    if error.line is not None and error.line > 2 + condition.count("\n"):
        message = f"the condition is incomplete\n  {condition}\n  {' ' * len(condition)}^"
    return SqlError(message)
