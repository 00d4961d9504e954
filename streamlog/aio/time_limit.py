"""The `timeout` of an asyncio run, which cancels a handler that hangs."""

import asyncio
from collections.abc import Awaitable
from typing import Any
lazy from types import FrameType

from streamlog.client.groups.worker import SLICE_MS
from streamlog.client.queues.engine import describe_job
from streamlog.client.queues.time_limit import report_timeout
lazy from streamlog.client.groups.worker import Run
lazy from streamlog.client.queues.job import Job


async def call_with_timeout(run: Run, timeout_ms: int, job: Job) -> Any:
    """Call a run's handler in the current task. It is cancelled again if it suppresses its cancellation."""
    loop, task, now_ms = asyncio.get_running_loop(), asyncio.current_task(), run.clock.monotonic_ms
    assert task is not None
    deadline_ms, cancellations = now_ms() + timeout_ms, 0
    timeout: TimeoutError | None = None
    timer: asyncio.TimerHandle

    def check() -> None:
        nonlocal deadline_ms, cancellations, timeout, timer
        if now_ms() >= deadline_ms:
            timeout = timeout or report_timeout(run, job, timeout_ms, _frames(result))
            deadline_ms, cancellations = now_ms() + timeout_ms, cancellations + 1
            task.cancel()
        timer = loop.call_later(min(SLICE_MS, deadline_ms - now_ms()) / 1000, check)

    result = run.handler(job)
    timer = loop.call_later(min(SLICE_MS, timeout_ms) / 1000, check)
    try:
        result = await result if isinstance(result, Awaitable) else result
    except Exception, asyncio.CancelledError:
        if timeout is None or run.is_cancelled:
            raise
    finally:
        timer.cancel()
        for _ in range(cancellations):
            task.uncancel()
    if timeout is not None:
        raise timeout
    if now_ms() >= deadline_ms:
        message = "%s exceeded its timeout but has finished; a handler can be cancelled only while it awaits"
        run.log.warn("timeouts", message, describe_job(job))
    return result


def _frames(awaitable: object) -> list[FrameType]:
    """Return the frames of a suspended coroutine and of those that it awaits, outermost first."""
    frames = []
    while (frame := getattr(awaitable, "cr_frame", None)) is not None:
        frames.append(frame)
        awaitable = getattr(awaitable, "cr_await", None)
    return frames
