"""Search a topic in growing slices until a page of matches is complete, or follow its newest records.

Matches from different partitions are merged by timestamp, and those of one partition stay in offset order.
The ranges that remain after a page are its cursor, so paging neither skips nor repeats a record.
"""

from collections.abc import Iterator
from heapq import merge
from itertools import islice
from typing import Any, Final

import msgspec

from streamlog import Record
from streamlog.files.column_types import types_of
from streamlog.runtime import Runtime
from streamlog.ui.browsing.descriptions import recent_description
from streamlog.ui.browsing.scanning import Filter, Matches, Ranges, Scanner
from streamlog.ui.browsing.values import Cell, cell, decode, preview
from streamlog.ui.formatting import visible
from streamlog.ui.jobs import Job
from streamlog.values.descriptions import type_name
lazy from streamlog import Cluster

PAGE_RECORDS: Final = 50
FOLLOW_RECORDS: Final = 100
FIRST_SLICE: Final = 20_000
SLICE_MAX: Final = 1_000_000
"""The number of offsets in one slice, over all partitions. It bounds the memory that matches can take."""
GROWTH: Final = 5
FIELDS_MAX: Final = 100
_CELL_KINDS: Final = {"decimal": "number", **dict.fromkeys(("date", "time", "timestamp"), "time")}
"""The types of a class that JSON has as strings."""

type Position = tuple[int, int, int]
"""The timestamp, partition and offset of a match."""


class RecordPreview(msgspec.Struct, frozen=True):
    """A record as it appears in a list. Long keys and values are truncated."""

    partition: int
    offset: int
    timestamp: int
    key: str | None
    value: str | None
    format: str
    size_bytes: int | None
    fields: dict[str, Cell] | None
    types: dict[str, str] = {}
    """The column types that a CSV file, a database or a class has given the fields."""


class Found(msgspec.Struct, frozen=True):
    """The results of a search so far."""

    entries: list[RecordPreview] = []
    matches: int = 0
    """The number of matches among the scanned offsets, including those that are not shown."""
    scanned: int = 0
    rest: Ranges = {}
    """The ranges in which the next page continues."""
    warnings: list[str] = []
    key_condition: str | None = None
    """The filter's key as a SQL condition."""


def length(ranges: Ranges) -> int:
    return sum(max(0, end - start) for start, end in ranges.values())


def _cells(fields: dict[str, Any]) -> dict[str, Cell]:
    return {visible(name, 80): cell(value) for name, value in islice(fields.items(), FIELDS_MAX)}


def entry_of(cluster: Cluster, record: Record) -> RecordPreview:
    value, declared = decode(cluster, record), types_of(record.headers)
    fields = value.parsed if isinstance(value.parsed, dict) else {}
    cells, types = _cells(fields), {}
    for column in recent_description(cluster, record.topic).columns:
        label, kind = visible(column.name, 80), _CELL_KINDS.get(column.shape.kind)
        if kind is not None and label in cells and cells[label].kind == "string":
            cells[label], types[label] = Cell(cells[label].text, kind), type_name(column.shape)
    for name in islice(fields, FIELDS_MAX):
        if declared is not None and name in declared.types:
            label, converted = visible(name, 80), declared.converters[name](fields[name])
            cells[label], types[label] = Cell(cells[label].text, cell(converted).kind), declared.types[name]
    return RecordPreview(
        record.partition,
        record.offset,
        record.timestamp,
        None if record.key is None else preview(decode(cluster, record, is_key=True), 80),
        None if record.value is None else preview(value),
        "Tombstone" if record.value is None else value.format,
        None if record.value is None else len(record.value),
        cells or None,
        types,
    )


def merged(matches: Matches, count: int, is_forward: bool) -> list[Position]:
    """Return the first `count` matches in display order."""
    lists = [
        [
            (time, number, offset)
            for offset, time in (found[:count] if is_forward else found[: -count - 1 : -1])
        ]
        for number, found in matches.items()
    ]
    return list(islice(merge(*lists, reverse=not is_forward), count))


class Listing(Job):
    """A job that lists records. `found` is replaced whenever there is progress."""

    def __init__(
        self, runtime: Runtime, cluster: Cluster, topic: str, filter: Filter, ranges: Ranges
    ) -> None:
        super().__init__(runtime)
        self.cluster, self.topic, self.filter, self.ranges = cluster, topic, filter, ranges
        self.found = Found(rest=ranges)

    def entries(self, scanner: Scanner, positions: list[Position]) -> list[RecordPreview]:
        """Return the entries at the positions, reading only those that are not in the current results."""
        known = {(entry.partition, entry.offset): entry for entry in self.found.entries}
        missing: dict[int, list[int]] = {}
        for _, number, offset in positions:
            if (number, offset) not in known:
                missing.setdefault(number, []).append(offset)
        for number, offsets in missing.items():
            for record in scanner.fetch(number, sorted(offsets)):
                known[number, record.offset] = entry_of(self.cluster, record)
        return [known[position[1:]] for position in positions if position[1:] in known]

    def with_line_columns(self, scanner: Scanner, entries: list[RecordPreview]) -> list[RecordPreview]:
        """If the records are mostly text, add the columns that SQL finds in them."""
        lines = [entry for entry in entries if entry.format == "Text"]
        plain = [(entry.partition, entry.offset) for entry in lines if entry.fields is None]
        if not plain or 2 * len(lines) <= len(entries):
            return entries
        columns = scanner.columns(plain)
        return [
            msgspec.structs.replace(entry, fields=_cells(row))
            if (row := columns.get((entry.partition, entry.offset)))
            else entry
            for entry in entries
        ]


def search(
    scanner: Scanner, ranges: Ranges, count: int, is_forward: bool, is_filtered: bool
) -> Iterator[tuple[list[Position], Ranges, int]]:
    """Scan until the first `count` matches are certain.

    After each slice, yield the first matches so far, the unscanned ranges and the number of matches.
    """
    unscanned = {number: bounds for number, bounds in ranges.items() if bounds[0] < bounds[1]}
    matches: Matches = {number: [] for number in unscanned}
    wanted, total = list(unscanned), 0
    size = FIRST_SLICE if is_filtered else 2 * count
    while wanted:
        step, slices = max(2, size // len(wanted)), {}
        for number in wanted:
            start, end = unscanned[number]
            cut = min(end, start + step) if is_forward else max(start, end - step)
            slices[number], unscanned[number] = ((start, cut), (cut, end))[:: 1 if is_forward else -1]
        for number, found in scanner.scan(slices).items():
            before, total = matches[number], total + len(found)
            matches[number] = (before + found)[:count] if is_forward else (found + before)[-count:]
        top = merged(matches, count, is_forward)
        yield top, dict(unscanned), total
        wanted = [n for n, (start, end) in unscanned.items() if start < end and len(matches[n]) < count]
        if len(top) == count and wanted:
            wanted = _could_precede(scanner, {n: unscanned[n] for n in wanted}, top[-1][0], is_forward)
        size = min(SLICE_MAX, size * GROWTH)


def _could_precede(scanner: Scanner, unscanned: Ranges, timestamp: int, is_forward: bool) -> list[int]:
    """Return the partitions whose unscanned records could be displayed before one with this timestamp."""
    firsts = scanner.first_at(unscanned, timestamp if is_forward else timestamp + 1)
    if is_forward:
        return [number for number, first in firsts.items() if first is None or first > unscanned[number][0]]
    return [number for number, first in firsts.items() if first is not None and first < unscanned[number][1]]


class Search(Listing):
    """Finds one page of records."""

    def __init__(
        self, runtime: Runtime, cluster: Cluster, topic: str, filter: Filter, ranges: Ranges, is_forward: bool
    ) -> None:
        super().__init__(runtime, cluster, topic, filter, ranges)
        self._is_forward = is_forward

    def work(self) -> None:
        with Scanner(self.cluster, self.topic, self.filter, self.cancellation) as scanner:
            rounds = search(scanner, self.ranges, PAGE_RECORDS, self._is_forward, bool(self.filter))
            for top, unscanned, matches in rounds:
                scanned = length(self.ranges) - length(unscanned)
                rest = unscanned if matches == len(top) else self._after(top)
                entries = self.entries(scanner, top)
                self.found = Found(
                    entries, matches, scanned, rest, list(scanner.warnings), scanner.key_condition()
                )
            entries = self.with_line_columns(scanner, self.found.entries)
            self.found = msgspec.structs.replace(self.found, entries=entries)

    def _after(self, shown: list[Position]) -> Ranges:
        rest = dict(self.ranges)
        for _, number, offset in shown:
            start, end = rest[number]
            rest[number] = (offset + 1, end) if self._is_forward else (start, offset)
        return rest


class Follow(Listing):
    """Keeps the newest matching records. It reads only when a page calls `update`."""

    def __init__(
        self, runtime: Runtime, cluster: Cluster, topic: str, filter: Filter, ranges: Ranges
    ) -> None:
        super().__init__(runtime, cluster, topic, filter, ranges)
        self.skipped = 0
        """The number of matches that newer ones displaced before they could be shown."""
        self._wanted, self._updated = runtime.waiter(), runtime.waiter()

    def update(self, timeout_ms: int) -> None:
        """Read the new records, and wait for that up to the timeout."""
        self._updated.wait(0)
        self._wanted.set()
        if not self.is_done:
            self._updated.wait(timeout_ms)

    def cancel(self) -> None:
        super().cancel()
        self._wanted.set()

    def work(self) -> None:
        with Scanner(self.cluster, self.topic, self.filter, self.cancellation) as scanner:
            ends = {number: end for number, (_, end) in self.ranges.items()}
            self._add(
                scanner, {n: (max(start, end - FIRST_SLICE), end) for n, (start, end) in self.ranges.items()}
            )
            self.skipped = 0
            while True:
                self._updated.set()
                self._wanted.wait(None)
                self.check_cancelled()
                states = self.cluster.describe_partitions(self.topic).get(self.topic, ())
                new = {state.number: state.last_stable_offset for state in states if state.number in ends}
                ranges = {
                    number: (ends[number], end) for number, end in new.items() if end and end > ends[number]
                }
                if ranges:
                    self._add(scanner, ranges)
                    ends.update({number: end for number, (_, end) in ranges.items()})

    def _add(self, scanner: Scanner, ranges: Ranges) -> None:
        if self.filter:
            matches = scanner.scan(ranges)
            top, total = merged(matches, FOLLOW_RECORDS, False), sum(map(len, matches.values()))
        else:
            top, total = [], 0
            for top, unscanned, count in search(scanner, ranges, FOLLOW_RECORDS, False, False):  # noqa: B007
                total = count + length(unscanned)
        before = self.found
        new = self.with_line_columns(scanner, self.entries(scanner, top))
        self.skipped += total - len(top)
        entries = (new + before.entries)[:FOLLOW_RECORDS]
        scanned = before.scanned + length(ranges)
        self.found = Found(
            entries, before.matches + total, scanned, {}, list(scanner.warnings), scanner.key_condition()
        )
