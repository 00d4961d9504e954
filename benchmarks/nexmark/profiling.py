"""A sampling profiler that measures CPU time, so that neither waits nor many small calls distort it."""

import gc
import linecache
import signal
import time
from collections import Counter
from types import FrameType
from typing import Any

INTERVAL_SECONDS = 0.001
ROWS = 25


class Sampler:
    """A context manager that samples the main thread. The time in C functions counts for the calling line."""

    def __init__(self) -> None:
        self._lines: Counter[str] = Counter()
        self._functions: Counter[str] = Counter()
        self._last_s = self._collecting_s = 0.0

    def __enter__(self) -> Sampler:
        self._last_s = time.thread_time()
        gc.callbacks.append(self._time_collection)
        signal.signal(signal.SIGPROF, self._sample)
        signal.siginterrupt(signal.SIGPROF, False)
        signal.setitimer(signal.ITIMER_PROF, INTERVAL_SECONDS, INTERVAL_SECONDS)
        return self

    def __exit__(self, *_: object) -> None:
        signal.setitimer(signal.ITIMER_PROF, 0)
        gc.callbacks.remove(self._time_collection)

    def _time_collection(self, phase: str, info: Any) -> None:
        self._collecting_s += time.thread_time() * (1 if phase == "stop" else -1)

    def _sample(self, number: int, frame: FrameType | None) -> None:
        seconds, stack = time.thread_time() - self._last_s, []
        while frame is not None:
            if frame.f_code.co_filename not in (
                "<string>",
                __file__,
            ):  # Generated code counts for its caller.
                stack.append(frame)
            frame = frame.f_back
        path, line = stack[0].f_code.co_filename, stack[0].f_lineno or 0
        self._lines[f"{_short(path)}:{line}  {linecache.getline(path, line).strip()[:70]}"] += seconds
        for function in {f"{_short(one.f_code.co_filename)} {one.f_code.co_name}" for one in stack}:
            self._functions[function] += seconds
        self._last_s = time.thread_time()

    def report(self) -> str:
        """Return the most expensive lines, and the most expensive functions including their callees."""
        total_s = sum(self._lines.values())
        functions = [one for one in self._functions.most_common() if one[1] < 0.9 * total_s]
        lines = [f"{total_s:.2f} s of CPU time, of which {self._collecting_s:.2f} s in garbage collection"]
        for title, rows in (("Lines", self._lines.most_common()), ("Functions with callees", functions)):
            lines += [f"{title}:", *(f"{seconds / total_s:6.1%}  {name}" for name, seconds in rows[:ROWS])]
        return "\n".join(lines)


def _short(path: str) -> str:
    return "/".join(path.split("/")[-2:])
