"""Check that costs stay constant as data grows and while background maintenance runs.

memory        RssAnon, sampled while 10 M records pass through send_many and poll
partitions    append and fetch latency with 10 and with 10,000 partitions
depth         fetch latency at the start and in the middle of 10 M records
retention     the rate of writing ten times the retained size, with and without retention
maintenance   p99 of acknowledged sends with and without deletion, retention or compaction of 1 GB
"""

import random
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks import common
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics
from benchmarks.payload import Pair, latency_metrics, pairs, percentile

VALUE_BYTES = 100
RECORD_BYTES = 16 + VALUE_BYTES
NEVER_MS = 7 * 24 * 3_600_000
MAINTENANCE_S_MAX = 60.0
_NO_MAINTENANCE = {"log.retention.check.interval.ms": NEVER_MS, "log.cleaner.enable": False}
_FREQUENT_MAINTENANCE = {"log.retention.check.interval.ms": 50, "log.cleaner.backoff.ms": 50}


def rss_anon_mb() -> float:
    """Return the process's anonymous memory, which excludes the memory-mapped store and its page cache."""
    for line in Path("/proc/self/status").read_text().splitlines():
        if line.startswith("RssAnon:"):
            return int(line.split()[1]) / 1024
    raise RuntimeError("no RssAnon in /proc/self/status")


def disk_bytes(directory: Path) -> int:
    """Return the size of the allocated blocks. File lengths would mislead, because LMDB files are sparse."""
    return sum(path.stat().st_blocks * 512 for path in directory.rglob("*") if path.is_file())


# ---------------------------------------------------------------- memory


def memory(cell: Cell) -> Metrics:
    """Write and read ten million records. Memory growth is measured over the last 80% of each phase."""
    count = cell.scaled(10_000_000, 500_000)
    items = pairs(common.CALL_RECORDS, VALUE_BYTES)
    before_mb = 0.0
    samples: dict[str, list[float]] = {"produce": [], "consume": []}
    with common.open_cluster(cell) as cluster:
        cluster.create_topic(common.TOPIC, partitions=1)
        before_mb = rss_anon_mb()
        with cluster.producer() as producer:
            for number in range(count // len(items)):
                producer.send_many(common.TOPIC, items)
                if not number % 50:
                    samples["produce"].append(rss_anon_mb())
        with common.reader(cluster) as consumer:
            received, next_sample = 0, 0
            while received < count:
                received += len(consumer.poll(timeout=10.0, max_records=1_000))
                if received >= next_sample:
                    samples["consume"].append(rss_anon_mb())
                    next_sample += 50_000
    metrics = {"before_mb": before_mb, "max_mb": max(samples["produce"] + samples["consume"])}
    for phase, phase_samples in samples.items():
        settled = phase_samples[len(phase_samples) // 5 :]
        metrics[f"{phase}_growth_mb"] = max(settled) - settled[0]
    return metrics


# ---------------------------------------------------------------- partitions and depth


def _timed(count: int, operation: Callable[[int], object]) -> list[float]:
    clock = time.perf_counter
    seconds = []
    for number in range(count):
        before = clock()
        operation(number)
        seconds.append(clock() - before)
    return seconds


def many_partitions(cell: Cell, partitions: int) -> Metrics:
    """Time acknowledged sends and one-record reads on random partitions, after writing to each one once."""
    rng = random.Random(5)
    count = cell.scaled(20_000)
    (key, value) = pairs(1, VALUE_BYTES)[0]
    with common.open_cluster(cell) as cluster:
        started = time.perf_counter()
        topic = cluster.create_topic(common.TOPIC, partitions=partitions)
        create_ms = (time.perf_counter() - started) * 1e3
        targets = [rng.randrange(partitions) for _ in range(count)]
        with cluster.producer(linger_ms=0) as producer:
            for number in range(partitions):
                producer.send(common.TOPIC, value, key=key, partition=number)
            producer.flush()
            append = _timed(
                count,
                lambda number: producer.send(
                    common.TOPIC, value, key=key, partition=targets[number]
                ).result(),
            )
        parts = [topic[number] for number in range(partitions)]
        fetch = _timed(count, lambda number: parts[targets[number]].read(offset=0, max_records=1))
    return {
        "create_ms": create_ms,
        "append_p50_us": percentile(append, 50) * 1e6,
        "append_p99_us": percentile(append, 99) * 1e6,
        "fetch_p50_us": percentile(fetch, 50) * 1e6,
        "fetch_p99_us": percentile(fetch, 99) * 1e6,
    }


def ten_million(cell: Cell) -> Path:
    """Return a closed store with ten million records in one partition, which is built once per run."""
    count = cell.scaled(10_000_000, 300_000)

    def build(path: Path) -> None:
        with common.open_cluster(cell, path) as cluster:
            cluster.create_topic(common.TOPIC, partitions=1)
            items = pairs(100_000, VALUE_BYTES)
            common.fill(cluster, items, times=count // len(items))

    return cell.shared("ten-million", build)


def depth(cell: Cell) -> Metrics:
    """Time `Partition.read` of 100 records, alternating between the start and the middle of the log."""
    with common.open_cluster(cell, ten_million(cell)) as cluster:
        partition = cluster.topic(common.TOPIC)[0]
        middle = partition.high_watermark // 2
        latencies: dict[str, list[float]] = {"start": [], "middle": []}
        for number in range(cell.scaled(4_000)):
            for position, offset in (("start", 0), ("middle", middle)):
                before = time.perf_counter()
                records = partition.read(offset=offset + number * 13, max_records=100)
                latencies[position].append(time.perf_counter() - before)
                if records[0].offset != offset + number * 13:
                    raise RuntimeError(f"expected offset {offset + number * 13}, got {records[0]!r}")
    return {f"{position}_p50_us": percentile(seconds, 50) * 1e6 for position, seconds in latencies.items()}


# ---------------------------------------------------------------- retention at full write rate


def write_ten_times(cell: Cell, mixed: bool, retained: bool) -> Metrics:
    """Write ten times the retention size of 64 MiB, and measure the write rate and the file size.

    With retention, the file should stay close to the size of the live data, and the rate should barely drop.
    Live data is the records between the log start offset and the high watermark. The file must hold its peak
    size, because LMDB reuses pages but never returns them to the file system.
    """
    retained_bytes = cell.scaled(64 << 20, 8 << 20)
    config: dict[str, Any] = {"retention.bytes": retained_bytes if retained else -1}
    rng = random.Random(3)
    with common.open_cluster(cell, config={"log.retention.check.interval.ms": 20}) as cluster:
        partition = cluster.create_topic(common.TOPIC, partitions=1, config=config)[0]
        written, peak_live = 0, 0
        items = pairs(4_000, VALUE_BYTES)
        with cluster.producer() as producer:
            started = time.perf_counter()
            while written * RECORD_BYTES < 10 * retained_bytes:
                size = rng.randrange(1, 2_000) if mixed else 1_000
                producer.send_many(common.TOPIC, items[:size])
                producer.flush()
                written += size
                peak_live = max(peak_live, partition.high_watermark - partition.log_start_offset)
            elapsed = time.perf_counter() - started
        live = partition.high_watermark - partition.log_start_offset
    file_bytes = disk_bytes(cell.directory)
    return {
        "records_per_s": written / elapsed,
        "file_bytes": file_bytes,
        "file_per_peak_live": file_bytes / (peak_live * RECORD_BYTES),
        "peak_live_per_retained": peak_live * RECORD_BYTES / retained_bytes,
        "live_per_retained": live * RECORD_BYTES / retained_bytes,
    }


# ---------------------------------------------------------------- acknowledged sends during maintenance

_MAINTENANCE_CONFIGS: dict[str, dict[str, Any]] = {
    "deletion": {},
    "retention": {"retention.bytes": 1 << 20},
    "compaction": {
        "cleanup.policy": "compact",
        "min.cleanable.dirty.ratio": 0.01,
        "max.message.bytes": 1 << 21,
    },
}


def _create_large_topic(cluster: Any, name: str, size_bytes: int) -> None:
    """Create and fill a single-partition topic that is large enough to keep maintenance busy."""
    cluster.create_topic(name, partitions=1, config=_MAINTENANCE_CONFIGS[name])
    items: list[Pair] = pairs(20_000, 1_000)
    common.fill(cluster, items, topic=name, times=max(1, size_bytes // (len(items) * 1_016)))


def during_maintenance(cell: Cell, kind: str) -> Metrics:
    """Measure the p99 of `send().result()` without maintenance, and while maintenance processes 1 GB.

    The store is opened three times. The first time, it is filled with maintenance disabled. The second time,
    the baseline is measured. The third time, maintenance is enabled or the topic is deleted, and sends are
    measured until that work has finished, for at least a second. If it never finishes, the result is
    meaningless and the cell fails.
    """
    seconds = 1.0 if cell.quick else 4.0
    with common.open_cluster(cell, config=_NO_MAINTENANCE) as cluster:
        cluster.create_topic(common.TOPIC, partitions=1)
        _create_large_topic(cluster, kind, cell.scaled(1 << 30, 64 << 20))
    with common.open_cluster(cell, config=_NO_MAINTENANCE) as cluster:
        quiet = _acked_until(cluster, lambda elapsed: elapsed > seconds)
    config = _NO_MAINTENANCE if kind == "deletion" else _FREQUENT_MAINTENANCE
    with common.open_cluster(cell, config=config) as cluster:
        is_done = _start_maintenance(cluster, kind)
        busy = _acked_until(
            cluster, lambda elapsed: elapsed > MAINTENANCE_S_MAX or (elapsed > 1.0 and is_done())
        )
        if not is_done():
            raise RuntimeError(f"{kind} did not finish within {MAINTENANCE_S_MAX} s")
    return {
        **latency_metrics(quiet, "quiet_"),
        **latency_metrics(busy, "busy_"),
        "quiet_records_per_s": len(quiet) / sum(quiet),
        "busy_records_per_s": len(busy) / sum(busy),
        "busy_ms": sum(busy) * 1e3,
    }


def _start_maintenance(cluster: Any, kind: str) -> Callable[[], bool]:
    """Start the maintenance if necessary, and return a function that checks whether it has finished."""
    if kind == "deletion":
        thread = threading.Thread(target=cluster.delete_topic, args=(kind,), daemon=True)
        thread.start()
        return lambda: not thread.is_alive()
    partition = cluster.topic(kind)[0]
    if kind == "retention":
        return lambda: partition.log_start_offset > partition.high_watermark * 0.9
    # Every key is repeated later, so compaction removes the records at the start of the log.
    return lambda: partition.read(offset=0, max_records=1)[0].offset > 0


def _acked_until(cluster: Any, should_stop: Callable[[float], bool]) -> list[float]:
    """Time sequential acknowledged sends. The `should_stop` check runs every 64 sends and is not timed."""
    (key, value) = pairs(1, VALUE_BYTES)[0]
    clock = time.perf_counter
    latencies: list[float] = []
    with cluster.producer(linger_ms=0) as producer:
        for _ in range(200):
            producer.send(common.TOPIC, value, key=key).result()
        started = clock()
        while not should_stop(clock() - started):
            for _ in range(64):
                before = clock()
                producer.send(common.TOPIC, value, key=key).result()
                latencies.append(clock() - before)
    return latencies


def _maintenance_bench(kind: str) -> Bench:
    return Bench(
        f"acked sends during {kind} of 1 GB",
        "scale",
        [Contestant("streamlog", partial(during_maintenance, kind=kind))],
        [Goal("busy_p99_us", "streamlog", at_most=10, of_metric="quiet_p99_us")],
    )


def _retention_bench(name: str, mixed: bool, at_least: float) -> Bench:
    return Bench(
        name,
        "scale",
        [
            Contestant("retention", partial(write_ten_times, mixed=mixed, retained=True)),
            Contestant("no retention", partial(write_ten_times, mixed=mixed, retained=False)),
        ],
        [
            Goal("records_per_s", "retention", at_least=at_least, of="no retention"),
            Goal("file_per_peak_live", "retention", at_most=1.25),
        ],
    )


BENCHES = [
    Bench(
        "memory of 10 M records",
        "scale",
        [Contestant("streamlog", memory)],
        [
            Goal("max_mb", "streamlog", at_most=250),
            Goal("produce_growth_mb", "streamlog", at_most=20),
            Goal("consume_growth_mb", "streamlog", at_most=20),
        ],
        repeats_max=3,
    ),
    Bench(
        "10 against 10,000 partitions",
        "scale",
        [
            Contestant("10 partitions", partial(many_partitions, partitions=10)),
            Contestant("10,000 partitions", partial(many_partitions, partitions=10_000)),
        ],
        [
            Goal("append_p50_us", "10,000 partitions", at_most=1.5, of="10 partitions"),
            Goal("fetch_p50_us", "10,000 partitions", at_most=1.5, of="10 partitions"),
        ],
    ),
    Bench(
        "fetch in the middle of 10 M records",
        "scale",
        [Contestant("streamlog", depth)],
        [Goal("middle_p50_us", "streamlog", at_most=1.5, of_metric="start_p50_us")],
    ),
    _retention_bench("retention at full write rate, one batch size", mixed=False, at_least=0.8),
    _retention_bench("retention at full write rate, mixed sizes", mixed=True, at_least=0.5),
    *[_maintenance_bench(kind) for kind in _MAINTENANCE_CONFIGS],
]
