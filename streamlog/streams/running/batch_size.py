"""Chooses how many records a batch may hold, from the time and the memory that they take."""

from collections.abc import Sequence
from typing import Final

FIRST_RECORDS: Final = 32
GROWTH: Final = 64
OVERHEAD_FACTOR: Final = 3
FAST_RECORD_US: Final = 10
READ_BYTES: Final = 24 * 1024 * 1024
READ_RECORDS_FLOOR: Final = 200
SAMPLE_VALUES: Final = 64
RECENT_VALUES: Final = 100_000


class BatchSize:
    """Estimates the size of the next batch from the duration of the last one.

    Smaller batches do not help a step that takes equally long for any number of records, such as one that
    makes concurrent requests. A batch may therefore take `OVERHEAD_FACTOR` times as long as a single record.
    For very fast steps, the updates that each commit writes are the main cost, so they get as many intervals.

    Attributes:
        records: The number of records that the next batch may hold.
    """

    def __init__(self, interval_ms: int) -> None:
        self.records = FIRST_RECORDS
        self._interval_us = interval_ms * 1_000
        self._single_us = 0

    def measure(self, records: int, work_us: int, latency_us: int = 0) -> None:
        """Account for a batch of at least one record that took `work_us` to process.

        `latency_us` is the time for which the batch waited for its slowest overlapping calls.
        """
        if records == 1:
            self._single_us = work_us
        budget_us = max(self._interval_us, OVERHEAD_FACTOR * max(self._single_us, latency_us))
        if work_us < FAST_RECORD_US * records:
            budget_us = max(budget_us, OVERHEAD_FACTOR * self._interval_us)
        if work_us > 2 * budget_us and not self._single_us:
            self.records = 1  # measure what a single record takes
        else:
            self.records = max(
                1, min(records * budget_us // max(work_us, 1), GROWTH * max(records, FIRST_RECORDS))
            )


class ReadAhead:
    """Estimates how many records fit into `READ_BYTES`, from a sample of the latest values.

    Attributes:
        records: The number of records that may be read for one batch.
    """

    def __init__(self) -> None:
        self.records = READ_BYTES
        self._count = self._bytes = 0

    def measure(self, values: Sequence[bytes | None]) -> None:
        """Account for values that have been read."""
        if not values:
            return
        if self._count > (most := min(self.records, RECENT_VALUES)):  # older values lose their weight
            self._count, self._bytes = most, self._bytes * most // self._count
        sample = values[:: len(values) // SAMPLE_VALUES + 1]
        self._count += len(values)
        self._bytes += sum(map(len, filter(None, sample))) * len(values) // len(sample)
        self.records = max(READ_RECORDS_FLOOR, READ_BYTES * self._count // max(self._bytes, self._count))
