"""The functions with which one process answers relayed requests, and the threads that run slow work."""

from collections.abc import Callable
from typing import Any, Final

import msgspec

from streamlog.cluster.sharing import frames
from streamlog.errors import InvalidRequestError
from streamlog.runtime import Runtime, Task

ANSWER_BYTES_MAX: Final = 256 * 1024 * 1024

type Handler = Callable[[dict[str, Any]], Any]


class Workers:
    """A set of background threads. Each one is started for a single task, and ends with it."""

    def __init__(self, runtime: Runtime, name: str) -> None:
        self._runtime = runtime
        self._name = name
        self._tasks: list[Task] = []

    def count(self) -> int:
        """Return the number of running tasks. Call this and `spawn` from one thread at a time."""
        self._tasks = [task for task in self._tasks if not task.join(0)]
        return len(self._tasks)

    def spawn(self, run: Callable[[], None]) -> None:
        self.count()
        self._tasks.append(self._runtime.spawn(self._name, run))

    def join(self, timeout_ms: int) -> None:
        """Wait for the running tasks, for up to `timeout_ms` in total."""
        clock = self._runtime.clock
        deadline_ms = clock.monotonic_ms() + timeout_ms
        for task in list(self._tasks):
            task.join(max(0, deadline_ms - clock.monotonic_ms()))


def answers(number: int, handlers: list[Handler], request: dict[str, Any]) -> frames.Answers:
    """Pass a request from another process to each handler, and return a frame with their results other than None.

    If a handler raises an exception, the frame has that error's message instead.
    """
    try:
        values = [handler(request) for handler in handlers]
        plain = [msgspec.to_builtins(value, builtin_types=(bytes,)) for value in values if value is not None]
    except Exception as error:
        return frames.Answers(number, [], str(error) or type(error).__name__)
    return frames.Answers(number, plain)


def encode_answers(frame: frames.Answers) -> bytearray:
    """Encode an `Answers` frame.

    If it is too large or cannot be encoded, encode a frame that reports this failure instead.
    """
    try:
        return frames.encode(frame, ANSWER_BYTES_MAX)
    except InvalidRequestError as error:
        return frames.encode(frames.Answers(frame.number, [], str(error)))
