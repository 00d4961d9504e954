"""Find the types that CSV columns have in a topic, for imports, SQL, Arrow and sinks; see `files.column_states`.

The newest records normally describe every column. Older ones are read for a column that those lack, or that an
earlier release left blank.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cached_property, reduce
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from streamlog.client.cancellation import check_cancelled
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

if TYPE_CHECKING:
    from streamlog.client.consuming.consumer import Consumer
    from streamlog.client.services.cluster_clients import ClusterClients

SEARCHED_OFFSETS: Final = (8, 512, 16_384)
"""The number of offsets at the end of each partition that successive searches cover."""
POLL_SECONDS: Final = 0.25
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
        self._searches = list(SEARCHED_OFFSETS)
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
            self._search_until(lambda: name in self._orders)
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
        self._search_until(lambda: name in self._findings)
        findings = list(self._findings.get(name, {}).values())
        decided = [finding for finding in findings if finding.state.is_decided]
        latest = max((finding.timestamp for finding in decided), default=None)
        return [finding for finding in decided if finding.timestamp == latest] or findings

    def _search_until(self, is_found: Callable[[], bool]) -> None:
        while self._searches and not is_found():
            with suppress(AuthorizationError):  # an import may only be allowed to write
                self._search(self._searches.pop(0))

    def _search(self, count: int) -> None:
        """Note the last finding for each column among the last offsets of each partition."""
        with self._consumer() as consumer:
            firsts = consumer.beginning_offsets(self._partitions)
            ends = consumer.end_offsets(self._partitions)
            self._note(consumer, _tail_starts(firsts, ends, count))
        if all(end - count <= firsts[tp] for tp, end in ends.items()):
            self._searches.clear()

    def _note(self, consumer: Consumer, starts: dict[TopicPartition, int]) -> None:
        for tp, start in starts.items():
            for record in _records(consumer, tp, start):
                for name, finding in _findings_in(record):
                    self._findings.setdefault(name, {})[tp] = finding
                    if finding.state.kind in DATES and (order := _order_in(_cell_types(record), name)):
                        self._orders.setdefault(name, set()).add(order)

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


def _tail_starts(
    firsts: dict[TopicPartition, int], ends: dict[TopicPartition, int], count: int
) -> dict[TopicPartition, int]:
    """Return the first of the last `count` offsets of each partition that is not empty."""
    return {tp: max(firsts[tp], end - count) for tp, end in ends.items() if end > firsts[tp]}


def _records(consumer: Consumer, tp: TopicPartition, start: int) -> Iterator[Record]:
    consumer.assign([tp])
    consumer.seek(tp, start)
    while not consumer.at_end:
        check_cancelled()
        yield from consumer.poll(POLL_SECONDS)


def _cell_types(record: Record) -> ColumnTypes | None:
    types = types_of(record.headers)
    return None if types is None or types.is_native else types


def _order_in(types: ColumnTypes | None, name: str) -> str | None:
    spelling = types.specs.get(name, "").partition(":")[2] if types else ""
    return spelling if spelling in DATE_ORDERS else None


def _findings_in(record: Record) -> Iterator[tuple[str, _Finding]]:
    """Yield the columns whose state a CSV record shows. An unmarked blank or null marker shows none."""
    types = types_of(record.headers) or _NO_TYPES
    if types.is_native:
        return
    described = types.specs.keys() | types.marks.keys()
    for name in described:
        if (state := state_in(types, name)) is not None:
            yield name, _Finding(record.timestamp, state, True)
    try:
        row = _decode_row(record.value or b"")
    except (msgspec.DecodeError, UnicodeError):
        return
    for name, cell in row.items():
        if name not in described and cell and not is_missing(cell):
            yield name, _Finding(record.timestamp, TEXT_COLUMN, False)
