"""The timing loops and helper processes that all systems use."""

import multiprocessing
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from multiprocessing.connection import Connection
from typing import Any

VALUE = b"x" * 100
KEYS = 2_000
EVENTS_PER_KEY = 10
ROW_SECONDS = 0.4
WARM_UP_CALLS = 30
SCRIPT_RUNS = 3

Operation = Callable[[], object]


def rate(operation: Operation, calls_max: int = sys.maxsize) -> float:
    """Return the calls per second after a warm-up. `calls_max` includes the warm-up."""
    for _ in range(WARM_UP_CALLS):
        operation()
    calls, seconds = _repeat(operation, calls_max - WARM_UP_CALLS)
    return calls / seconds


def _repeat(operation: Operation, calls_max: int = sys.maxsize) -> tuple[int, float]:
    calls, began = 0, time.perf_counter()
    while (seconds := time.perf_counter() - began) < ROW_SECONDS and calls < calls_max:
        operation()
        calls += 1
    return calls, seconds


def script_rate(program: str, path: str) -> float:
    """Return the runs per second of a whole process, apart from its first run."""
    command = [sys.executable, "-c", program, path]
    subprocess.run(command, check=True)
    began = time.perf_counter()
    for _ in range(SCRIPT_RUNS):
        subprocess.run(command, check=True)
    return SCRIPT_RUNS / (time.perf_counter() - began)


@contextmanager
def process(target: Callable[..., None], *arguments: Any) -> Iterator[Connection]:
    """Run `target(pipe, *arguments)`, which sends a message when it is ready and ends when it receives False."""
    context = multiprocessing.get_context("spawn")
    pipe, other_end = context.Pipe()
    child = context.Process(target=target, args=(other_end, *arguments), daemon=True)
    child.start()
    other_end.close()
    pipe.recv()
    yield pipe
    pipe.send(False)
    child.join()


def rate_of_four(writer: Callable[[], AbstractContextManager[Operation]]) -> float:
    """Return the total writes per second of four processes."""
    with ExitStack() as stack:
        pipes = [stack.enter_context(process(_write_on_request, writer)) for _ in range(4)]
        for pipe in pipes:
            pipe.send(True)
        # A writer that sleeps on a lock finishes late, which must not lower the rate of the others.
        return sum(pipe.recv() for pipe in pipes) / ROW_SECONDS


def _write_on_request(pipe: Connection, writer: Callable[[], AbstractContextManager[Operation]]) -> None:
    with writer() as write:
        for _ in range(WARM_UP_CALLS):
            write()
        pipe.send(True)
        while pipe.recv():
            pipe.send(_repeat(write)[0])
