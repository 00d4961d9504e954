"""The benchmark harness, which measures competing systems in interleaved repeats of the same run.

    repeat 1:  [streamlog] [raw LMDB] [confluent]      Each box is a *cell*: one run of one contestant,
    repeat 2:  [confluent] [streamlog] [raw LMDB]      in a new process and an empty directory.
    repeat 3:  [raw LMDB] [confluent] [streamlog]      The order is shuffled in every repeat.

A machine's speed drifts with noisy neighbors and the state of its disk, so absolute numbers taken minutes
apart are not comparable. The harness therefore follows these rules:

 1. Ratios are computed within each repeat, and reported as the median and range of those ratios.
 2. Metrics are reported as the median (min - max) over all repeats.
 3. A contestant that cannot run on this machine is skipped, and the report gives the reason.
 4. If a contestant fails in one repeat, the failure is reported and its other repeats are kept.
 5. A benchmark runs in one sync mode, and every contestant must provide that durability (see `stores`).

A contestant is a function `(Cell) -> {metric: value}`. Metric names end with their unit, as in
`records_per_s`, `p99_us`, `open_ms` and `file_bytes`. Each function decides what is timed and what is setup,
and documents that in its docstring.
"""

import json
import os
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from shutil import rmtree
from typing import Any

from benchmarks.stores import STREAMLOG, SYNC_MODES, Store, Sync

Metrics = dict[str, float]
CELL_TIMEOUT_S = 900
RESULT_MARK = "BENCHMARK-RESULT "


class UnavailableError(Exception):
    """A contestant cannot run on this machine. The message explains what is missing and how to install it."""


@dataclass(frozen=True)
class Cell:
    """One run of one contestant, with its working directory and the size of its workload."""

    directory: Path
    quick: bool
    params: Mapping[str, Any]
    shared_directory: Path
    sync: Sync
    """The durability that the contestant must provide."""

    def scaled(self, count: int, quick_count: int | None = None) -> int:
        """Return `count`. In a quick run, return `quick_count`, which defaults to a tenth of `count`."""
        if not self.quick:
            return count
        return quick_count if quick_count is not None else max(1, count // 10)

    def shared(self, name: str, build: Callable[[Path], None]) -> Path:
        """Return a directory that is built once per run and then reused, for stores that are slow to fill."""
        path = self.shared_directory / (f"{name}-quick" if self.quick else name)
        done = path / "BUILT"
        if not done.exists():
            rmtree(path, ignore_errors=True)
            path.mkdir(parents=True)
            build(path)
            done.touch()
        return path


@dataclass(frozen=True)
class Contestant:
    name: str
    run: Callable[[Cell], Metrics]
    store: Store = field(default_factory=lambda: STREAMLOG)
    """The system that holds the data, which determines the sync modes the contestant can run in."""
    environment: Mapping[str, str] = field(default_factory=dict)
    """Additional environment variables for the contestant's process."""


@dataclass(frozen=True)
class Goal:
    """A lower or upper bound on `metric` of the contestant `name`.

    If `of` or `of_metric` is set, the bound applies to a ratio whose denominator is that contestant or
    metric. The ratio is computed within each repeat, and its median is compared with the bound.
    """

    metric: str
    name: str
    at_least: float | None = None
    at_most: float | None = None
    of: str | None = None
    of_metric: str | None = None

    @property
    def title(self) -> str:
        if self.of is None and self.of_metric is None:
            return f"{self.name}: {self.metric}"
        denominator = self.of or self.name
        of_metric = self.of_metric or self.metric
        if of_metric == self.metric:
            return f"{self.metric}: {self.name} / {denominator}"
        return f"{self.name} {self.metric} / {denominator} {of_metric}"

    @property
    def bound(self) -> str:
        return f">= {self.at_least:g}" if self.at_least is not None else f"<= {self.at_most:g}"

    def values(self, repeats: Sequence[Mapping[str, Metrics]]) -> list[float]:
        """Return the value or ratio from each repeat that has the required measurements."""
        found = []
        for repeat in repeats:
            value = repeat.get(self.name, {}).get(self.metric)
            if self.of is not None or self.of_metric is not None:
                divisor = repeat.get(self.of or self.name, {}).get(self.of_metric or self.metric)
                value = value / divisor if value is not None and divisor else None
            if value is not None:
                found.append(value)
        return found

    def is_met(self, value: float) -> bool:
        if self.at_least is not None:
            return value >= self.at_least
        return self.at_most is not None and value <= self.at_most


@dataclass(frozen=True)
class Bench:
    """A benchmark, consisting of contestants and the goals for their results."""

    name: str
    group: str
    contestants: Sequence[Contestant]
    goals: Sequence[Goal] = ()
    params: Mapping[str, Any] = field(default_factory=dict)
    repeats_max: int = 1_000
    """The limit on repeats, for benchmarks that take minutes and check a condition rather than a speed."""
    repeats_min: int = 1
    """The fewest repeats except with `--quick`, for short benchmarks that vary with the disk's speed."""
    note: str = ""
    sync: Sync = "off"
    """The durability of all contestants. With "off", the code is measured and not the disk."""

    def __post_init__(self) -> None:
        for contestant in self.contestants:
            if self.sync not in contestant.store:
                raise ValueError(
                    f"{self.name} compares unequal durability: {contestant.name} has no setting that matches "
                    f"sync={self.sync!r}, only {', '.join(map(repr, contestant.store))}"
                )

    def contestant(self, name: str) -> Contestant:
        return next(contestant for contestant in self.contestants if contestant.name == name)


def in_modes(
    name: str,
    group: str,
    contestants: Sequence[Contestant],
    goals: Mapping[Sync, Sequence[Goal]],
    modes: Sequence[Sync] = SYNC_MODES,
    **options: Any,
) -> list[Bench]:
    """Return one benchmark per sync mode, with that mode's goals and the contestants that can match it."""
    bench = Bench(name, group, (), **options)
    return [
        replace(
            bench,
            name=f"{name}, sync={sync}",
            contestants=[one for one in contestants if sync in one.store],
            goals=goals.get(sync, ()),
            sync=sync,
        )
        for sync in modes
    ]


@dataclass
class BenchResult:
    bench: Bench
    repeats: list[dict[str, Metrics]] = field(default_factory=list)
    probes: list[Metrics] = field(default_factory=list)
    skipped: dict[str, str] = field(default_factory=dict)
    failures: list[str] = field(default_factory=list)

    def values(self, name: str, metric: str) -> list[float]:
        return [repeat[name][metric] for repeat in self.repeats if metric in repeat.get(name, {})]

    def metrics_of(self, name: str) -> list[str]:
        seen: dict[str, None] = {}
        for repeat in self.repeats:
            seen.update(dict.fromkeys(repeat.get(name, {})))
        return list(seen)


@dataclass(frozen=True)
class Options:
    repeats: int = 5
    quick: bool = False
    only: Sequence[str] = ()
    scratch: Path | None = None
    seed: int = 0
    log: Callable[[str], None] = lambda line: None


CellRunner = Callable[[Bench, Contestant, Cell], Metrics]


def run_bench(
    bench: Bench, options: Options, shared_directory: Path, run_cell: CellRunner | None = None
) -> BenchResult:
    """Measure all contestants of a benchmark in interleaved repeats.

    `run_cell` measures one cell. By default, each cell runs in a subprocess.
    """
    run_cell = run_cell or run_cell_in_subprocess
    result = BenchResult(bench)
    rng = random.Random(options.seed)
    repeats = max(min(options.repeats, bench.repeats_max), 1 if options.quick else bench.repeats_min)
    for number in range(1, repeats + 1):
        order = [one for one in bench.contestants if not options.only or one.name in options.only]
        rng.shuffle(order)
        measured: dict[str, Metrics] = {}
        result.probes.append(probe_machine(shared_directory))
        for contestant in order:
            if contestant.name in result.skipped:
                continue
            label = f"{bench.name} [{contestant.name}] {number}/{repeats}"
            with fresh_directory(shared_directory) as directory:
                cell = Cell(directory, options.quick, bench.params, shared_directory, bench.sync)
                try:
                    measured[contestant.name] = run_cell(bench, contestant, cell)
                    options.log(f"{label}: {format_metrics(measured[contestant.name])}")
                except UnavailableError as error:
                    result.skipped[contestant.name] = str(error)
                    options.log(f"{label}: skipped: {error}")
                except CellFailedError as error:
                    result.failures.append(f"{label}: {error}")
                    options.log(f"{label}: FAILED: {error}")
        result.repeats.append(measured)
    return result


def format_metrics(metrics: Metrics) -> str:
    return "  ".join(
        f"{name}={value:,.4g}" if value < 1000 else f"{name}={value:,.0f}" for name, value in metrics.items()
    )


@contextmanager
def fresh_directory(parent: Path) -> Iterator[Path]:
    path = Path(tempfile.mkdtemp(prefix="cell-", dir=parent))
    try:
        yield path
    finally:
        rmtree(path, ignore_errors=True)


def probe_machine(directory: Path) -> Metrics:
    """Measure the current CPU and disk speed, to distinguish a slow machine from a slow library."""
    started = time.perf_counter()
    for _ in range(200_000):
        pass
    loop_ns = (time.perf_counter() - started) * 1e9 / 200_000
    path = directory / "probe"
    syncs_us = []
    with open(path, "wb", buffering=0) as file:
        for _ in range(5):
            file.write(bytes(4096))
            before = time.perf_counter()
            os.fdatasync(file.fileno())
            syncs_us.append((time.perf_counter() - before) * 1e6)
    path.unlink()
    return {"loop_ns": loop_ns, "fdatasync_us": statistics.median(syncs_us)}


# ---------------------------------------------------------------- running a cell


class CellFailedError(Exception):
    """A cell's process failed. The message is its exception or the last line of its error output."""


def run_cell_in_subprocess(bench: Bench, contestant: Contestant, cell: Cell) -> Metrics:
    """Run a cell in a new interpreter, so that it inherits no warm allocator, threads or caches."""
    request = {
        "bench": bench.name,
        "contestant": contestant.name,
        "directory": str(cell.directory),
        "shared_directory": str(cell.shared_directory),
        "quick": cell.quick,
    }
    process = subprocess.Popen(
        [sys.executable, "-m", "benchmarks.cell", json.dumps(request)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd=Path(__file__).resolve().parent.parent,
        env={**os.environ, **contestant.environment},
        start_new_session=True,
    )
    try:
        output, errors = process.communicate(timeout=CELL_TIMEOUT_S)
    except BaseException as error:
        # Kill the whole process group, which includes the cell's children, such as a Redis server.
        os.killpg(process.pid, signal.SIGKILL)
        process.communicate()
        if isinstance(error, subprocess.TimeoutExpired):
            raise CellFailedError(f"no result after {CELL_TIMEOUT_S} s") from None
        raise
    for line in reversed(output.splitlines()):
        if line.startswith(RESULT_MARK):
            return _parse_result(json.loads(line[len(RESULT_MARK) :]))
    tail = errors.strip().splitlines()[-1:] or [f"exit code {process.returncode}"]
    raise CellFailedError(tail[0])


def _parse_result(result: Mapping[str, Any]) -> Metrics:
    if "unavailable" in result:
        raise UnavailableError(result["unavailable"])
    if "failed" in result:
        raise CellFailedError(result["failed"])
    metrics: Metrics = result["metrics"]
    return metrics


def run_cell_in_process(bench: Bench, contestant: Contestant, cell: Cell) -> Metrics:
    """Run a cell in the current process, for tests, profilers and pytest-benchmark."""
    return contestant.run(cell)
