"""The simulation fuzzer, which runs the workload with many seeds and reports what happened.

    python -m streamlog.testing.hunt --seeds 0-99
    python -m streamlog.testing.hunt --seeds 17       one seed; prints its last events if it fails
    python -m streamlog.testing.hunt --seeds 17 --without producer-1,fault-3     omit clients or faults
    python -m streamlog.testing.hunt --jobs 1         one process (the default is one per CPU)

It prints its progress, a count of each expected kind of event, and seeds per second. It exits with a non-zero
status if a seed fails, or if an expected event such as a log truncation never occurred, since that code went
untested. A failing seed is minimized first, so its trace has only the clients and faults needed to reproduce
the failure.
"""

import argparse
import contextlib
import faulthandler
import logging
import multiprocessing
import os
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from typing import Any, Final

import msgspec

from streamlog.testing.fuzz.faults import KINDS
from streamlog.testing.fuzz.job_queue import EVENTS
from streamlog.testing.fuzz.shrinking import kind_of, shrink
from streamlog.testing.fuzz.workload import Outcome, run

EXPECTED: Final = (
    "elections",
    "truncations",
    "ISR shrinks",
    "ISR expands",
    "acked records",
    "records read",
    "committed transactions",
    "aborted transactions",
    "fenced transactions",
    "timed out transactions",
    "eager rebalances",
    "cooperative rebalances",
    "consumer protocol reassignments",
    "workers that died",
    "workers that left early",
    *EVENTS,
    *KINDS,
    "losses of the last in-sync replica",
    "elections from the ELR",
)
SEEDS_PER_CHUNK: Final = 5
"""The number of seeds that a worker process takes at a time."""
PROGRESS_SECONDS: Final = 15.0
SHRINK_SECONDS_MAX: Final = 60.0
"""The time limit for minimizing a failed seed."""
SEED_SECONDS_MAX: Final = 120
"""The CPU time after which a seed is assumed to be in an endless loop.

The seed and all stacks are then printed. CPU time is used because suspending the machine would trigger a
wall-clock limit.
"""
WATCHDOG_POLL_SECONDS: Final = 1.0
STUCK_SECONDS_MAX: Final = 3_600
"""The wall-clock time after which a seed is assumed to be stuck while holding the GIL."""


def parse_seeds(text: str) -> list[int]:
    """Parse a list of seeds such as "3", "0-99" or "1,5,7-9". Raises ValueError."""
    seeds: list[int] = []
    for part in text.split(","):
        first, _, last = part.partition("-")
        seeds += range(int(first), int(last or first) + 1)
    return seeds


class Run(msgspec.Struct):
    """The result of running one seed."""

    seed: int
    counts: dict[str, int] = {}
    digest: int = 0
    failure: str = ""
    trace: str = ""


def hunt(
    seeds: list[int],
    *,
    required: tuple[str, ...] = EXPECTED,
    verbose: bool = False,
    jobs: int = 1,
    without: frozenset[str] = frozenset(),
) -> int:
    """Run the seeds in `jobs` processes, omitting the clients and faults in `without`.

    Return the number of failed seeds plus the number of required events that never occurred.
    """
    counts: Counter[str] = Counter()
    failed: list[int] = []
    started = time.perf_counter()
    reported_seconds = 0.0
    for done, result in enumerate(_runs(seeds, jobs, without), 1):
        now_seconds = time.perf_counter() - started
        if now_seconds - reported_seconds >= PROGRESS_SECONDS:
            reported_seconds = now_seconds
            left_seconds = now_seconds / done * (len(seeds) - done)
            _print(
                f"{done} of {len(seeds)} seeds, {len(failed)} failed, about {left_seconds:.0f} s remaining"
            )
        counts.update(result.counts)
        if result.failure:
            failed.append(result.seed)
            _print(f"seed {result.seed}: {result.failure}")
        if verbose or result.trace:
            _print(result.trace or f"seed {result.seed}: digest {result.digest:08x}")
    elapsed_seconds = time.perf_counter() - started
    for name in sorted({*counts, *required}):
        _print(f"{counts[name]:>12,} {name}")
    missing = [name for name in required if not counts[name]] if len(failed) < len(seeds) else []
    if missing:
        _print(f"expected events that never occurred: {', '.join(missing)}")
    if failed:
        _print(f"failed seeds: {','.join(map(str, failed))}")
    _print(
        f"{len(seeds)} seeds in {elapsed_seconds:.1f} s, {len(seeds) / elapsed_seconds:.2f} seeds/s, {len(failed)} failed"
    )
    return len(failed) + len(missing)


def _runs(seeds: list[int], jobs: int, without: frozenset[str]) -> Iterator[Run]:
    run_seed = partial(run_one, without=without)
    if jobs <= 1:
        yield from map(run_seed, seeds)
        return
    spawning = multiprocessing.get_context("spawn")  # not fork, because a simulation uses threads
    workers_started = spawning.Value("i", 0)
    with ProcessPoolExecutor(jobs, spawning, initializer=_pin_to_cpu, initargs=(workers_started,)) as pool:
        yield from pool.map(run_seed, seeds, chunksize=SEEDS_PER_CHUNK)


def _pin_to_cpu(workers_started: Any) -> None:
    """Pin this process to one CPU. Only one actor runs at a time, and switching is faster on one CPU."""
    if not hasattr(os, "sched_setaffinity"):  # only Linux has it
        return
    cpus = sorted(os.sched_getaffinity(0))
    with workers_started.get_lock():
        number, workers_started.value = workers_started.value, workers_started.value + 1
    os.sched_setaffinity(0, {cpus[number % len(cpus)]})


def run_one(seed: int, without: frozenset[str] = frozenset()) -> Run:
    """Run one seed in the current process, and minimize it if it fails."""
    try:
        outcome = _run_with_watchdogs(seed, without)
    except Exception as error:
        failure = f"{type(error).__name__}: {error}"
        return Run(seed, failure=failure, trace=_minimized_trace(seed, without, error))
    counts = {
        **outcome.counts,
        "operations": outcome.operations,
        "virtual seconds": round(outcome.virtual_seconds),
    }
    return Run(seed, counts, outcome.digest)


def _minimized_trace(seed: int, without: frozenset[str], error: Exception) -> str:
    """Return the trace of the smallest variant of a failed run that still fails in the same way."""
    started, kind, traces = time.perf_counter(), kind_of(error), {without: getattr(error, "trace", "")}

    def still_fails(tried: frozenset[str]) -> bool:
        try:
            _run_with_watchdogs(seed, without | tried)
        except Exception as new_error:
            traces[without | tried] = getattr(new_error, "trace", "")
            return kind_of(new_error) == kind
        return False

    parts = [part for part in getattr(error, "parts", ()) if part not in without]
    omitted = shrink(parts, still_fails, lambda: time.perf_counter() - started < SHRINK_SECONDS_MAX)
    return traces[without | omitted]


def _run_with_watchdogs(seed: int, without: frozenset[str]) -> Outcome:
    """Run a seed under watchdogs that terminate the process if it hangs."""
    finished = threading.Event()
    watchdog = threading.Thread(target=_exit_on_endless_loop, args=(seed, finished), daemon=True)
    watchdog.start()
    # This watchdog is implemented in C, so it works even if the GIL is never released.
    faulthandler.dump_traceback_later(STUCK_SECONDS_MAX, exit=True, file=2)
    try:
        with suppress_fault_logs():
            return run(seed, without=without)
    finally:
        faulthandler.cancel_dump_traceback_later()
        finished.set()
        watchdog.join()


def _exit_on_endless_loop(seed: int, finished: threading.Event) -> None:
    started_seconds = time.process_time()
    while not finished.wait(WATCHDOG_POLL_SECONDS):
        if time.process_time() - started_seconds > SEED_SECONDS_MAX:
            _print(f"seed {seed}: did not finish within {SEED_SECONDS_MAX} s of CPU time")
            faulthandler.dump_traceback(file=2)
            os._exit(1)


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m streamlog.testing.hunt",
        description="Run random workloads and faults on a simulated cluster, and check its invariants.",
    )
    parser.add_argument(
        "--seeds",
        type=parse_seeds,
        default=parse_seeds("0-99"),
        help="seeds to run, such as 3, 0-99 or 1,5,7-9 (default: 0-99)",
    )
    parser.add_argument(
        "--jobs", type=int, default=os.cpu_count() or 1, help="number of processes (default: one per CPU)"
    )
    parser.add_argument(
        "--without",
        type=lambda text: frozenset(text.split(",")),
        default=frozenset(),
        help="comma-separated clients and faults to omit, as named in the output of a failed seed",
    )
    given = parser.parse_args(arguments)
    is_one = len(given.seeds) == 1
    jobs = min(given.jobs, len(given.seeds))
    required = () if is_one else EXPECTED
    return 1 if hunt(given.seeds, required=required, verbose=is_one, jobs=jobs, without=given.without) else 0


@contextlib.contextmanager
def suppress_fault_logs() -> Iterator[None]:
    """Temporarily suppress the log messages that injected faults cause."""
    logger = logging.getLogger("streamlog")
    level = logger.level
    logger.setLevel(logging.CRITICAL)
    try:
        yield
    finally:
        logger.setLevel(level)


def _print(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()
