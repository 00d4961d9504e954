"""Find the types that CSV columns have in a topic, for imports, SQL, Arrow and sinks; see `files.column_states`.

The newest records normally describe every column. Older ones are read for a column that those lack, or that an
earlier release left blank, however far back it is.
"""

from collections.abc import Callable, Iterator
from functools import cached_property, reduce
from itertools import groupby, islice, takewhile
from operator import attrgetter
from sys import maxsize
from typing import Final, NamedTuple

import msgspec

from streamlog.errors import AuthorizationError
from streamlog.files.column_states import (
    BLANKS,
    TEXT_COLUMN,
    ColumnState,
    combined,
    has_ambiguous_dates,
    state_in,
)
from streamlog.files.column_types import (
    DATE_ORDERS,
    DATES,
    INHERITED,
    TEXT,
    ColumnTypes,
    is_missing,
    types_of,
)
from streamlog.record import Record, TopicPartition
lazy from streamlog.client.cancellation import check_cancelled
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.services.cluster_clients import ClusterClients

SEARCHED_OFFSETS: Final = (8, 512, 16_384)
"""The number of offsets at the end of each partition that the first searches cover."""
SEARCH_GROWTH: Final = 4
"""The factor by which each further search reaches back."""
POLL_SECONDS: Final = 0.25
_RUN_RECORDS_MAX: Final = 2_000
_NO_TYPES: Final = ColumnTypes({})
_decode_row: Final = msgspec.json.Decoder(dict[str, str | None]).decode


class _Finding(NamedTuple):
    """The state of a column according to one record."""

    timestamp: int
    state: ColumnState
    is_in_header: bool


class TopicTypes:
    """The column types of one topic. They are read when they are first needed, and are not refreshed."""

    def __init__(self, make_consumer: Callable[..., Consumer], topic: str, partitions: int) -> None:
        self._make_consumer = make_consumer
        self._partitions = [TopicPartition(topic, number) for number in range(partitions)]
        self._ends: dict[TopicPartition, int] = {}
        self._searched = 0
        """The number of offsets before `_ends` that have been searched."""
        self._has_older_records = True
        self._reached_ms: dict[TopicPartition, int] = {}
        """The lowest timestamp that was searched in each partition that has older records."""
        self._findings: dict[str, dict[TopicPartition, _Finding]] = {}
        self._orders: dict[str, set[str]] = {}
        self._first_orders: dict[str, str | None] = {}

    @classmethod
    def of(cls, cluster: ClusterClients, topic: str) -> TopicTypes:
        """Return the types of an existing topic."""
        return cls(cluster.consumer, topic, len(cluster.topic(topic)))

    def state(self, name: str) -> ColumnState:
        """Return the state of a column after the topic's newest file."""
        findings = self._newest(name)
        if findings and not any(finding.is_in_header for finding in findings):
            # Earlier releases wrote a whole file as text because of one cell. That does not end the column's type.
            for types in self._oldest_types:
                if (oldest := state_in(types, name)) and oldest.is_typed:
                    return oldest
        return reduce(combined, (finding.state for finding in findings), BLANKS)

    def date_order(self, name: str) -> str | None:
        """Return the order of day and month that a column has in the newest records, if they agree on one."""
        if self.state(name).is_typed:
            # A column of ISO dates never has an order, so this search must not read the whole topic.
            self._search_until(lambda: name in self._orders or self._searched >= SEARCHED_OFFSETS[-1])
        orders = self._orders.get(name, set())
        return min(orders) if len(orders) == 1 else None

    def decided(self, types: ColumnTypes) -> ColumnTypes:
        """Return a record's types, completed by what later files have decided."""
        specs = dict(types.specs)
        marks = dict(types.marks)
        for name in types.undecided:
            own = state_in(types, name) or BLANKS
            state = self.state(name)
            if state == TEXT_COLUMN:
                marks[name] = TEXT
            elif state.is_decided:
                order = self._first_order(name) if has_ambiguous_dates(own) else None
                specs[name] = f"{state.kind}:{order}" if order else state.kind
                marks[name] = INHERITED
            elif state.is_boolean:
                specs[name] = state.kind
        if specs == types.specs and marks == types.marks:
            return types
        return ColumnTypes(specs, marks=marks)

    def _newest(self, name: str) -> list[_Finding]:
        """Return the findings that count. A partition may have received no rows since a column was decided."""
        self._search_until(lambda: self._has_newest_finding(name))
        findings = list(self._findings.get(name, {}).values())
        decided = [finding for finding in findings if finding.state.is_decided]
        latest = max((finding.timestamp for finding in decided), default=None)
        return [finding for finding in decided if finding.timestamp == latest] or findings

    def _has_newest_finding(self, name: str) -> bool:
        """Return whether a column was found, and no partition can have a newer finding that was not reached."""
        findings = self._findings.get(name)
        if not findings:
            return False
        latest = max(finding.timestamp for finding in findings.values())
        return all(tp in findings or reached < latest for tp, reached in self._reached_ms.items())

    def _search_until(self, is_found: Callable[[], bool]) -> None:
        while self._has_older_records and not is_found():
            larger = (count for count in SEARCHED_OFFSETS if count > self._searched)
            try:
                self._search(next(larger, SEARCH_GROWTH * self._searched))
            except AuthorizationError:  # an import may only be allowed to write
                self._has_older_records = False

    def _search(self, count: int) -> None:
        """Extend the search to the last `count` offsets of each partition."""
        # Beyond the newest records, a date order counts only for a column that those lack.
        is_older = self._searched >= SEARCHED_OFFSETS[-1]
        known = set(self._findings) if is_older else set()
        with self._consumer() as consumer:
            firsts = consumer.beginning_offsets(self._partitions)
            self._ends = self._ends or consumer.end_offsets(self._partitions)
            for tp, end in self._ends.items():
                self._search_partition(consumer, tp, range(firsts[tp], end), count, known)
        self._searched = count
        self._has_older_records = bool(self._reached_ms)

    def _search_partition(
        self, consumer: Consumer, tp: TopicPartition, offsets: range, count: int, known: set[str]
    ) -> None:
        """Extend the search to the last `count` of a partition's `offsets`. Ignore the date orders of `known`."""
        start = max(offsets.start, offsets.stop - count)
        last: dict[str, _Finding] = {}
        reached_ms = self._reached_ms.pop(tp, maxsize)
        for run in _runs(consumer, tp, start, offsets.stop - self._searched):
            reached_ms = min(reached_ms, run[0].timestamp)
            for name, finding in _findings_in(run):
                last[name] = finding
                is_date = finding.state.kind in DATES and name not in known
                if is_date and (order := _order_in(_cell_types(run[0]), name)):
                    self._orders.setdefault(name, set()).add(order)
        for name, finding in last.items():
            self._findings.setdefault(name, {}).setdefault(tp, finding)
        if start > offsets.start:
            self._reached_ms[tp] = reached_ms

    @cached_property
    def _oldest_types(self) -> list[ColumnTypes]:
        found = self._firsts(lambda record: True)
        return [types for record in found if (types := _cell_types(record))]

    def _first_order(self, name: str) -> str | None:
        """Return the date order of the file that decided a column. Files after it may have another."""
        if name not in self._first_orders:
            found = self._firsts(lambda record: _order_in(_cell_types(record), name))
            first = min(found, key=lambda record: record.timestamp, default=None)
            self._first_orders[name] = None if first is None else _order_in(_cell_types(first), name)
        return self._first_orders[name]

    def _firsts(self, matches: Callable[[Record], object]) -> list[Record]:
        """Return the first matching record of each partition."""
        with self._consumer() as consumer:
            starts = consumer.beginning_offsets(self._partitions)
            firsts = (
                next(filter(matches, _records(consumer, tp, start)), None) for tp, start in starts.items()
            )
            return list(filter(None, firsts))

    def _consumer(self) -> Consumer:
        return self._make_consumer(stop_at_end=True, isolation_level="read_committed")


def _records(consumer: Consumer, tp: TopicPartition, start: int) -> Iterator[Record]:
    consumer.assign([tp])
    consumer.seek(tp, start)
    while not consumer.at_end:
        check_cancelled()
        yield from consumer.poll(POLL_SECONDS)


def _runs(consumer: Consumer, tp: TopicPartition, start: int, end: int) -> Iterator[list[Record]]:
    """Yield the records in a range of offsets, in lists of limited size whose records have equal headers."""
    records = takewhile(
        lambda record: record.offset < end, _records(consumer, tp, start) if start < end else ()
    )
    for _, run in groupby(records, attrgetter("headers")):
        while some := list(islice(run, _RUN_RECORDS_MAX)):
            yield some


def _cell_types(record: Record) -> ColumnTypes | None:
    types = types_of(record.headers)
    return None if types is None or types.is_native else types


def _order_in(types: ColumnTypes | None, name: str) -> str | None:
    spelling = types.specs.get(name, "").partition(":")[2] if types else ""
    return spelling if spelling in DATE_ORDERS else None


def _findings_in(run: list[Record]) -> Iterator[tuple[str, _Finding]]:
    """Yield the last finding for each column of a run. An unmarked blank or null marker shows no state."""
    types = types_of(run[0].headers) or _NO_TYPES
    if types.is_native:
        return
    found = types.specs.keys() | types.marks.keys()
    for name in found:
        if (state := state_in(types, name)) is not None:
            yield name, _Finding(run[-1].timestamp, state, True)
    for record in reversed(run):
        try:
            row = _decode_row(record.value or b"")
        except msgspec.DecodeError, UnicodeError:
            continue
        for name in row.keys() - found:
            if (cell := row[name]) and not is_missing(cell):
                found.add(name)
                yield name, _Finding(record.timestamp, TEXT_COLUMN, False)
