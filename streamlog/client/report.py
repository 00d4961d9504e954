"""The performance report that `Streams.run`, `ConsumerGroup.run` and `Cluster.process` return.

A figure that is unknown or does not apply is `None`, never zero. `recording.py` collects the figures.
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from streamlog.errors.wording import plural, readable

NAME_CHARACTERS_MAX: Final = 60
"""Longer step and store names are truncated in the text form of a report."""


class Latency(msgspec.Struct, frozen=True):
    """A latency distribution over a whole run. Percentiles come from a histogram with a resolution of 2%.

    Attributes:
        count: The number of records or commits that the distribution covers.
        p50_ms: The median, in milliseconds.
        p95_ms: The 95th percentile.
        p99_ms: The 99th percentile.
        max_ms: The highest value measured.
    """

    count: int
    p50_ms: float
    p95_ms: float
    p99_ms: float
    max_ms: float


class StepReport(msgspec.Struct, frozen=True):
    """The work of one step, summed over all partitions.

    Attributes:
        name: The step and its arguments, such as `"map(parse)"` or `"map(lambda at app.py:12)"`.
        records_in: The number of records that the step received.
        records_out: The number of records that it passed on or wrote, or `None` for the handler of
            `ConsumerGroup.run`. Grouping and aggregating steps combine the records of a key within a batch.
        seconds: The time spent in the step, including any time that its function spent waiting.
    """

    name: str
    records_in: int
    records_out: int | None
    seconds: float


class StoreReport(msgspec.Struct, frozen=True):
    """The size of one state store, summed over the partitions that the run holds.

    A figure is `None` if the store could not be read, for example because it kept changing.

    Attributes:
        name: The name of the store.
        entries: The number of entries, such as keys, windows of keys, or records buffered by a join.
        estimated_bytes: The serialized size of the keys and values, extrapolated from a sample of the
            entries. The store uses more memory than this.
    """

    name: str
    entries: int | None
    estimated_bytes: int | None


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """The throughput, latency and cost of one run. Print it for a summary.

    Only committed work is counted, so a batch that fails and is retried counts once.

    Attributes:
        name: The name of the application or consumer group.
        records: The number of records read from the input topics, including skipped, late and dropped ones.
            Records in repartition topics and global tables are not included.
        seconds: The duration of the run, including joining the group, restoring state and waiting for input.
        records_per_second: `records` divided by `seconds`, or `None` if no time has passed.
        batches: The number of batches committed.
        processing_seconds: The time spent processing batches, summed over all workers. It includes
            extracting event times, but not reading records.
        commit_seconds: The time spent writing output and committing, summed over all workers.
        end_to_end_latency: The time from a record's timestamp, which its producer sets, to the commit of its
            results. It covers a sample of the records whose timestamps are within the run, and is `None` if
            there are none, as for a backlog. Timestamps are rounded down, which adds up to 1 ms.
        processing_latency: The time from the start of a record's batch to the end of its commit. It excludes
            the time that the record waited to be read, so it also applies to a backlog.
        commit_latency: The duration of each commit.
        skipped: The number of records that failed and were skipped or sent to the dead letter topic.
        late: The number of records that arrived after their windows had closed. Streams only.
        dropped: The number of records that a group, table or join dropped for lack of a key. Streams only.
        steps: The steps, in the order in which they were declared.
        stores: The state stores.
        missed: The number of input records that were deleted, for example by retention, before they were read.
            It is a difference of offsets, so it includes any transaction markers among them.
        handler_latency: The time that the handler took for each record, including any retries. It is `None`
            for a streams application, whose steps work on whole batches.
        reached_end: Whether a streams application with `stop_at_end` has processed all of its input, instead of
            being stopped early. It is `None` for other runs.

    Example:
        ```python
        report = app.run(stop_at_end=True)
        print(report)
        slowest = max(report.steps, key=lambda step: step.seconds)
        ```
    """

    name: str
    records: int
    seconds: float
    records_per_second: float | None
    batches: int
    processing_seconds: float
    commit_seconds: float
    end_to_end_latency: Latency | None
    processing_latency: Latency | None
    commit_latency: Latency | None
    skipped: int
    late: int | None
    dropped: int | None
    steps: tuple[StepReport, ...]
    stores: tuple[StoreReport, ...]
    missed: int = 0
    handler_latency: Latency | None = None
    reached_end: bool | None = None

    def to_json(self) -> str:
        """Convert the report to JSON.

        Returns:
            A JSON object with the same names as the attributes. Unknown figures are `null`.
        """
        return msgspec.json.encode(self).decode()

    def __str__(self) -> str:
        rate = "" if self.records_per_second is None else f" ({rate_text(self.records_per_second)} records/s)"
        omitted = {"skipped": self.skipped, "late": self.late, "dropped": self.dropped}
        omitted["missed (deleted before they were read)"] = self.missed or None
        summary = [
            f"{self.name}: {plural(self.records, 'record')} in {self.seconds:,.3f} s{rate}",
            f"{plural(self.batches, 'batch')}: {self.processing_seconds:,.3f} s processing, "
            f"{self.commit_seconds:,.3f} s committing",
            ", ".join(f"{count:,} {word}" for word, count in omitted.items() if count is not None),
        ]
        latencies = [
            _latency_row("end to end", self.end_to_end_latency),
            _latency_row("processing", self.processing_latency),
            _latency_row("commit", self.commit_latency),
        ]
        if self.handler_latency is not None:
            latencies.append(_latency_row("handler, per record", self.handler_latency))
        stores = [(store.name, store.entries, store.estimated_bytes) for store in self.stores]
        sections = [
            "\n".join(summary),
            text_table(("latency", "count", "p50 ms", "p95 ms", "p99 ms", "max ms"), latencies),
            steps_text(self.steps),
            text_table(("store", "entries", "estimated bytes"), stores),
        ]
        return "\n\n".join(filter(None, sections))


def steps_text(steps: Sequence[StepReport]) -> str:
    """Format the table of steps."""
    rows = [(step.name, step.records_in, step.records_out, step.seconds * 1_000) for step in steps]
    return text_table(("step", "records in", "records out", "ms"), rows)


def rate_text(per_second: float) -> str:
    """Format a rate with at least three significant digits."""
    return f"{per_second:,.0f}" if per_second >= 100 else f"{per_second:.3g}"


def _latency_row(name: str, latency: Latency | None) -> tuple[str | float | None, ...]:
    return (name, *([None] * 5 if latency is None else msgspec.structs.astuple(latency)))


def text_table(header: Sequence[str], rows: Sequence[Sequence[str | float | None]]) -> str:
    """Format a table with names in its first column and numbers in the others. Without rows it is empty."""
    if not rows:
        return ""
    cells = [header, *([cell_text(value) for value in row] for row in rows)]
    first, *widths = (max(map(len, column)) for column in zip(*cells, strict=True))
    return "\n".join("  ".join([row[0].ljust(first), *map(str.rjust, row[1:], widths)]) for row in cells)


def cell_text(value: str | float | None) -> str:
    """Format a name or a figure for a table."""
    if value is None:
        return "-"
    if isinstance(value, str):
        value = readable(value)
        half = NAME_CHARACTERS_MAX // 2 - 2  # generated names often differ only at the end
        return value if len(value) <= NAME_CHARACTERS_MAX else f"{value[:half]}...{value[-half:]}"
    return f"{value:,}" if isinstance(value, int) else f"{value:,.3f}"
