"""Time a workload that several processes run at once."""

import multiprocessing
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from multiprocessing.synchronize import Barrier

TIMEOUT_SECONDS = 300

type Prepare = Callable[[int], AbstractContextManager[Callable[[], object]]]
"""Takes a process's number, opens its store and warms it up, and yields the work to time."""


def _run(prepare: Prepare, number: int, barrier: Barrier) -> None:
    try:
        with prepare(number) as work:
            barrier.wait()
            work()
            barrier.wait()
    except BaseException:
        barrier.abort()
        raise


def seconds_in_processes(count: int, prepare: Prepare) -> float:
    """Return the time from when all processes are ready until the last has done its work."""
    context = multiprocessing.get_context("spawn")
    barrier = context.Barrier(count + 1, timeout=TIMEOUT_SECONDS)
    processes = [context.Process(target=_run, args=(prepare, number, barrier)) for number in range(count)]
    for process in processes:
        process.start()
    try:
        barrier.wait()
        started = time.perf_counter()
        barrier.wait()
        return time.perf_counter() - started
    finally:
        for process in processes:
            process.join()
