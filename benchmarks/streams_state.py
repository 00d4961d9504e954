"""Check that the cost of each stateful stream operator, and of its restart, is linear in records and keys.

Each operator runs three times: on a base input, on ten times the records, and on ten times both the records
and the keys. Half of the records have the same key, and batches are small. This exposes any cost per record
or per batch that grows with a key's history or with the size of the store.

After each run, the application is started twice more with one new record: from its checkpoint, and from its
changelog alone. Times are CPU times unless they are named as elapsed, and exclude producing the input.
"""

import gc
import importlib
import time
from collections.abc import Callable
from functools import partial
from operator import add
from typing import Any

from benchmarks import common
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics

RECORDS = 3_000
KEYS = 150
"""Few enough that most records update an existing key, so that all inputs have the same mix of work."""
BATCH_RECORDS = 500
FIRST_MS = 1_700_000_000_000
INTERVAL_MS = 100
RATIO_MAX = 12
ROUNDS = 4
"""Each time is the fastest of this many, because the highest of six noisy ratios mostly measures the noise."""
JOIN_RECORDS = 1_000_000
DISK_KEYS = 500_000

Build = Callable[[Any, Any, Any, Any], Any]
"""A function that adds an operator, given the application, `streamlog.streams` and two topic names."""


def _windowed(kind: str, *durations: str, final: bool = False, **options: str) -> Build:
    def build(app: Any, streams: Any, left: str, right: str) -> Any:
        windows = getattr(streams, kind)(*durations, **options)
        counts = app.stream(left).group_by_key().window(windows).count("n")
        return counts.emit("final") if final else counts

    return build


def _joined(left_kind: str, word: str, right_kind: str, **options: Any) -> Build:
    def build(app: Any, streams: Any, left: str, right: str) -> Any:
        first, second = (
            getattr(app, left_kind)(left, value="json"),
            getattr(app, right_kind)(right, value="json"),
        )
        return getattr(first, word)(second, **options)

    return build


def _count(app: Any, streams: Any, left: str, right: str) -> Any:
    return app.stream(left).group_by_key().count("n")


def _reduce(app: Any, streams: Any, left: str, right: str) -> Any:
    return app.stream(left, value="json").group_by_key().reduce(add, "n", of=streams.col.n)


def _to_table(app: Any, streams: Any, left: str, right: str) -> Any:
    return app.stream(left, value="json").to_table("latest")


def _table_count(app: Any, streams: Any, left: str, right: str) -> Any:
    return app.table(left, value="json").group_by(streams.col.owner).count("n")


def _process(app: Any, streams: Any, left: str, right: str) -> Any:
    def remember(record: Any, state: Any) -> Any:
        state.put(record.value["n"], 1, ttl="7d")
        return record.value

    return app.stream(left, value="json").process(remember, store="seen")


def _foreign_key_join(app: Any, streams: Any, left: str, right: str) -> Any:
    return app.table(left, value="json").join(app.table(right, value="json"), on=streams.col.owner)


OPERATORS: dict[str, Build] = {
    "count": _count,
    "reduce": _reduce,
    "tumbling windows, final": _windowed("tumbling", "1s", final=True, grace="0s"),
    "hopping windows": _windowed("hopping", "2s", "1s"),
    "session windows, final": _windowed("session", "150ms", final=True, grace="0s"),
    "sliding windows, final": _windowed("sliding", "2s", final=True, grace="0s"),
    "process": _process,
    "to_table": _to_table,
    "count of a table": _table_count,
    "stream-table join": _joined("stream", "join", "table"),
    "stream-stream outer join": _joined("stream", "outer_join", "stream", within="300ms", grace="7d"),
    "table-table join": _joined("table", "join", "table"),
    "foreign-key join": _foreign_key_join,
}
ON_DISK = ("count", "tumbling windows, final", "session windows, final")


def _fill(cluster: Any, topic: str, numbers: range, keys: int) -> None:
    """Produce the records with these numbers. Even ones share a key, and odd ones cycle through all keys."""
    if topic not in cluster.topics:
        cluster.create_topic(topic, config={"retention.ms": -1})
    with cluster.producer() as producer:
        producer.send_columns(
            topic,
            [b'{"n":%d,"owner":"key-%d"}' % (number, number // 2 % (keys - 1) + 1) for number in numbers],
            [b"key-%d" % (number // 2 % keys if number % 2 else 0) for number in numbers],
            timestamps=[FIRST_MS + number * INTERVAL_MS for number in numbers],
        )


def _run_ms(app: Any) -> float:
    gc.collect()
    started = time.process_time()
    app.run(stop_at_end=True)
    return (time.process_time() - started) * 1e3


def _measure(cell: Cell, build: Build, store: str, name: str, records: int, keys: int) -> list[float]:
    """Return the times of the first run, of a restart from the checkpoint, and of one from the changelog."""
    streams = importlib.import_module("streamlog.streams")
    times_ms = []
    with common.open_cluster(cell, cell.directory / name) as cluster:
        _fill(cluster, "left", range(records), keys)
        _fill(cluster, "right", range(0, records, 3), keys)
        for number, folder in enumerate(("state", "state", "no-state")):
            state_dir = cell.directory / name / folder
            app = streams.Streams(
                cluster, "app", commit_records=BATCH_RECORDS, store=store, state_dir=state_dir
            )
            build(app, streams, "left", "right").to("out")
            times_ms.append(_run_ms(app))
            _fill(cluster, "left", range(records + number, records + number + 1), keys)
    return times_ms


def scaling(cell: Cell, build: Build, store: str = "memory") -> Metrics:
    """Return the base times, and how many times as long each run takes on the two larger inputs."""
    records, keys = cell.scaled(RECORDS), cell.scaled(KEYS)
    measure = partial(_measure, cell, build, store)
    measure("warm-up", 100, 10)
    sizes = {
        "base": (records, keys),
        "records": (10 * records, keys),
        "records and keys": (10 * records, 10 * keys),
    }
    rounds = [
        {what: measure(f"{what} {number}", *size) for what, size in sizes.items()} for number in range(ROUNDS)
    ]
    fastest = {
        what: [min(times) for times in zip(*(one[what] for one in rounds), strict=True)] for what in sizes
    }
    base = fastest.pop("base")
    ratios = {
        f"{run}, 10x {what}": larger_ms / base_ms
        for what, times in fastest.items()
        for run, larger_ms, base_ms in zip(("run", "restart", "rebuild"), times, base, strict=True)
    }
    return {"run_ms": base[0], **ratios, "highest ratio": max(ratios.values())}


def large_join(cell: Cell) -> Metrics:
    """Measure a left join whose records are all waiting for a match, and its two kinds of restart."""
    streams = importlib.import_module("streamlog.streams")
    records = cell.scaled(JOIN_RECORDS)
    metrics = {}
    with common.open_cluster(cell) as cluster:
        cluster.create_topic("right")
        _fill(cluster, "left", range(records), records)
        for number, (metric, folder) in enumerate(
            (("run_ms", "a"), ("restart_ms", "a"), ("rebuild_ms", "b"))
        ):
            app = streams.Streams(cluster, "app", state_dir=cell.directory / folder)
            _joined("stream", "left_join", "stream", within="7d")(app, streams, "left", "right").to("out")
            metrics[metric] = _run_ms(app)
            _fill(cluster, "left", range(records + number, records + number + 1), records)
    return metrics


def disk_restart(cell: Cell) -> Metrics:
    """Measure a run for one new record after a clean stop, with the disk store's files and without them."""
    streams = importlib.import_module("streamlog.streams")
    keys = [b"key-%d" % number for number in range(cell.scaled(DISK_KEYS))]
    metrics = {}
    for metric, folder, sent in (("run", "a", keys), ("restart", "a", keys[:1]), ("rebuild", "b", keys[:1])):
        with common.open_cluster(cell, cell.directory / "cluster") as cluster:
            if "left" not in cluster.topics:
                cluster.create_topic("left", partitions=2)
            with cluster.producer() as producer:
                producer.send_columns("left", [b"{}"] * len(sent), sent)
            app = streams.Streams(cluster, "app", store="disk", state_dir=cell.directory / folder)
            _count(app, streams, "left", "right")
            started = time.perf_counter()
            metrics[f"{metric}_ms"] = _run_ms(app)
            metrics[f"{metric}_elapsed_ms"] = (time.perf_counter() - started) * 1e3
            assert len(app.store("n")) == len(keys)
    return metrics


_CONTESTANTS = [
    *(Contestant(name, partial(scaling, build=build)) for name, build in OPERATORS.items()),
    *(
        Contestant(f"{name}, on disk", partial(scaling, build=OPERATORS[name], store="disk"))
        for name in ON_DISK
    ),
]

BENCHES = [
    Bench(
        "stream state, ten times the records and keys",
        "state",
        _CONTESTANTS,
        [Goal("highest ratio", contestant.name, at_most=RATIO_MAX) for contestant in _CONTESTANTS],
        repeats_max=1,
        note=f"Ratios are relative to {RECORDS:,} records with {KEYS:,} keys. A restart reads a "
        "checkpoint, and a rebuild reads the changelog.",
    ),
    Bench(
        "stream state, a join of a million records",
        "state",
        [Contestant("streamlog", large_join)],
        [Goal(metric, "streamlog", at_most=1, of_metric="run_ms") for metric in ("restart_ms", "rebuild_ms")],
        repeats_max=1,
    ),
    Bench(
        "stream state, restart of a disk store",
        "state",
        [Contestant("streamlog", disk_restart)],
        [Goal("restart_elapsed_ms", "streamlog", at_most=500)],
        repeats_max=1,
        note=f"The store counts {DISK_KEYS:,} keys.",
    ),
]
