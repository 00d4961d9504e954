"""The headline table of docs/performance.md: `python -m benchmarks headline`.

Each row measures streamlog with the C extension, streamlog without it, and another system with the same
durability, all in the same repeats. The default, `sync="full"`, comes first.
"""

import importlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from benchmarks import latency, replication, report, stores, throughput
from benchmarks.harness import Bench, BenchResult, Cell, Contestant, Goal, Metrics, UnavailableError

GROUP = "headline"
WITH_C, PURE_PYTHON = "streamlog, C extension", "streamlog, pure Python"
PARAMS = {"value_bytes": 100, "samples": 1_000}


def has_c_extension() -> bool:
    """Return whether streamlog uses its C extension in this process."""
    return importlib.import_module("streamlog._native").speedups is not None


def _with_c_extension(run: Callable[[Cell], Metrics], cell: Cell) -> Metrics:
    if not has_c_extension():
        raise UnavailableError("the C extension is missing or out of date: run `make speedups`")
    return run(cell)


@dataclass(frozen=True)
class Row:
    """One operation, measured on streamlog and on one other system."""

    title: str
    run: Callable[[Cell], Metrics]
    baseline: Contestant
    sync: stores.Sync = "full"
    metric: str = "records_per_s"
    repeats_min: int = 1

    @property
    def bench(self) -> Bench:
        contestants = [
            Contestant(
                WITH_C, partial(_with_c_extension, self.run), environment={"STREAMLOG_PURE_PYTHON": ""}
            ),
            Contestant(PURE_PYTHON, self.run, environment={"STREAMLOG_PURE_PYTHON": "1"}),
            self.baseline,
        ]
        name = f"{GROUP}: {self.title.replace('`', '')}, sync={self.sync}"
        return Bench(
            name,
            GROUP,
            contestants,
            params=PARAMS,
            repeats_max=3,
            repeats_min=self.repeats_min,
            sync=self.sync,
        )


def _single_sends(sync: stores.Sync) -> Row:
    baseline = Contestant("SQLite, one commit per row", throughput.sqlite_autocommit, stores.SQLITE)
    return Row(
        "`send().result()`, one record at a time", throughput.send_result, baseline, sync, repeats_min=9
    )


ROWS = [
    _single_sends("full"),
    Row(
        "`send()` with a future per record, one `flush()`",
        throughput.send_each,
        Contestant("SQLite `execute`, one commit per 1,000 rows", throughput.sqlite_each, stores.SQLITE),
    ),
    Row(
        "`send_many()` of 1,000 records, waiting for each call",
        partial(throughput.send_many, waits=True),
        Contestant("SQLite `executemany`, one commit per 1,000 rows", throughput.sqlite_many, stores.SQLITE),
    ),
    Row(
        "`send_many()` of 1,000 records, one `flush()`",
        throughput.send_many,
        Contestant("raw LMDB, one commit per 64 KiB", throughput.raw_lmdb_blobs, stores.LMDB),
    ),
    Row(
        "Reading with `poll()`",
        throughput.consume,
        Contestant("SQLite `fetchmany`", throughput.sqlite_read, stores.SQLITE),
    ),
    Row(
        "Send-to-receive latency, median",
        latency.streamlog_latency,
        Contestant("raw LMDB and a `threading.Condition`", latency.hand_off_latency, stores.LMDB),
        metric="p50_us",
    ),
    Row(
        "`send().result()` to three replicas, median latency",
        partial(replication.acked, factor=3),
        Contestant("Apache Kafka, three brokers", replication.kafka_acked, stores.KAFKA),
        metric="p50_us",
    ),
    _single_sends("normal"),
    _single_sends("off"),
]
BENCHES = [row.bench for row in ROWS]


def table(results: Sequence[BenchResult]) -> list[str]:
    """Return the Markdown lines for the headline benchmarks among `results`, or no lines if there are none."""
    by_name = {result.bench.name: result for result in results}
    lines = [_line(row, by_name[row.bench.name]) for row in ROWS if row.bench.name in by_name]
    if not lines:
        return []
    return [
        "| Operation | Durability | With the C extension | Pure Python | Compared with | Its durability "
        "| Its result | Relative speed, C extension | Relative speed, pure Python |",
        "|---" * 9 + "|",
        *lines,
        "",
    ]


def _line(row: Row, result: BenchResult) -> str:
    def speed(name: str) -> str:
        """Return a ratio that is above 1 when streamlog is faster, for rates and latencies alike."""
        numerator, denominator = (
            (row.baseline.name, name) if row.metric.endswith("_us") else (name, row.baseline.name)
        )
        return report.format_spread("", Goal(row.metric, numerator, of=denominator).values(result.repeats))

    def median(name: str) -> str:
        return report.format_median(row.metric, result.values(name, row.metric))

    cells = [
        row.title,
        stores.STREAMLOG[row.sync],
        median(WITH_C),
        median(PURE_PYTHON),
        row.baseline.name,
        row.baseline.store[row.sync],
        median(row.baseline.name),
        speed(WITH_C),
        speed(PURE_PYTHON),
    ]
    return f"| {' | '.join(cells)} |"
