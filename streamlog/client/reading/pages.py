"""Select the newest records by timestamp, offset and partition, for `read(last=...)` and its cursor."""

from itertools import repeat
from operator import attrgetter
from typing import Final

from streamlog.client.reading.latest import selected_records
from streamlog.client.reading.record_decoder import records_in
from streamlog.columns import Columns
from streamlog.record import Record

type Position = tuple[int, int, int]
"""A record's timestamp, offset and partition."""
position_of: Final = attrgetter("timestamp", "offset", "partition")


def records_before(part: Columns, end: Position | None) -> Columns:
    """Return the records that sort before a position, if there is one."""
    if end is None or max(part.timestamps or [end[0]]) < end[0]:
        return part
    positions = zip(part.timestamps or (), part.offsets, repeat(part.partition))
    return selected_records(part, [position < end for position in positions])


class Page:
    """The newest `size` records before `end`, among those that have been added in any order.

    Attributes:
        start: None until the page is full. Then no record before this position can be in it.
    """

    def __init__(self, size: int, end: Position | None) -> None:
        self.size = size
        self.end = end
        self.start: Position | None = None
        self._records: list[Record] = []

    def add(self, part: Columns) -> None:
        part = records_before(part, self.end)
        times = part.timestamps
        if not times or (self.start is not None and max(times) < self.start[0]):
            return
        if len(times) > self.size:
            newest = sorted(range(len(times)), key=times.__getitem__)[
                -self.size :
            ]  # stable, so then by offset
            first = min(newest)
            part = part.between(first, max(newest) + 1)
            if len(part) > self.size:
                chosen = set(newest)
                part = selected_records(part, [first + index in chosen for index in range(len(part))])
        self._records += records_in(part)
        # Sorting a large page after each part would take quadratic time.
        if len(self._records) >= self.size + (0 if self.start is None else self.size // 8):
            self.start = position_of(self.records()[0])

    def records(self) -> list[Record]:
        """Return the records, oldest first."""
        self._records = sorted(self._records, key=position_of)[-self.size :]
        return self._records
