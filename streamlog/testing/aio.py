"""Asyncio versions of `settle`, `wait_for_records`, `wait_until`, `read_records`, `assert_records` and `drain`.

They wait in a worker thread, so the event loop keeps running the code under test. They accept a blocking
cluster too, such as the `streamlog_cluster` fixture.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from typing import Any, overload

from streamlog.aio.cluster import with_blocking
from streamlog.aio.waiting import Workers
from streamlog.client.cluster.cluster import Cluster as BlockingCluster
from streamlog.client.groups.worker import current_worker
from streamlog.client.handles import Handle
from streamlog.client.queues.share_group import ShareGroup as BlockingQueue
from streamlog.client.services.internals import blocking_of
from streamlog.client.timeouts import milliseconds
from streamlog.config.durations import Seconds
from streamlog.record import Record
from streamlog.testing import assertions, conditions, draining, records, settling
from streamlog.testing.group_drain import GroupDrain
from streamlog.testing.queue_drain import QueueDrain
lazy from streamlog.aio import Cluster, ConsumerGroup, ShareGroup
lazy from streamlog.client.groups.consumer_group import ConsumerGroup as BlockingGroup
lazy from streamlog.client.queues.job import Job
lazy from streamlog.client.report import Report
lazy from streamlog.record import K_co, V_co
lazy from streamlog.testing.drain_run import DrainRun

__all__ = ["assert_records", "drain", "read_records", "settle", "wait_for_records", "wait_until"]


async def settle(
    cluster: Cluster | BlockingCluster, timeout: Seconds = 10.0, groups: str | Iterable[str] | None = None
) -> None:
    """Wait until every consumer group has read and committed all records.

    See `streamlog.testing.settle` for details.

    Args:
        cluster: The cluster to wait for.
        timeout: Maximum time to wait without progress, in seconds.
        groups: The group or groups to wait for. Defaults to all groups.

    Raises:
        NotSettledError: The timeout expired.
    """
    await _in_thread(cluster, lambda core: settling.settle(core, timeout, groups))


async def wait_for_records(
    cluster: Cluster | BlockingCluster,
    topic: str | Handle,
    wanted: int | Callable[[Record], object] = 1,
    timeout: Seconds = 10.0,
) -> list[Record]:
    """Wait until a topic has the wanted committed records, and return them.

    See `streamlog.testing.wait_for_records` for details.

    Args:
        cluster: The cluster that has the topic.
        topic: The topic's name, or a handle, whose formats then apply. It does not have to exist yet.
        wanted: The minimum number of records, or a predicate that at least one record must satisfy.
        timeout: Maximum time to wait, in seconds.

    Returns:
        The records read so far, sorted by partition and offset. With a predicate, only those that match.

    Raises:
        RecordsMissingError: The records did not arrive in time.
    """
    found: list[Record] = await _in_thread(
        cluster, lambda core: records.wait_for_records(core, topic, wanted, timeout)
    )
    return found


async def wait_until[T](
    predicate: Callable[[], Awaitable[T | None] | T | None],
    timeout: Seconds = 10.0,
    *,
    cluster: Cluster | BlockingCluster | None = None,
) -> T:
    """Call a function repeatedly until its result is true, and return that result.

    Args:
        predicate: A plain or async function without arguments. It runs on this event loop.
        timeout: Maximum time to wait, in seconds. A call that is still running a second later is cancelled.
        cluster: The cluster to describe on failure. Defaults to all that are open in this process.

    Returns:
        The first true result.

    Raises:
        AssertionError: The timeout expired. The message shows the last result, and each group's lag.
    """
    __tracebackhide__ = True
    blocking = blocking_of(cluster)
    conditions.check_arguments(predicate, blocking)
    loop = asyncio.get_running_loop()
    timeout_ms = milliseconds("wait_until", timeout, 0)
    deadline = loop.time() + timeout_ms / 1000
    while True:
        result = predicate()
        if isinstance(result, Awaitable):
            call = asyncio.ensure_future(result)
            try:
                result = await asyncio.wait_for(call, max(0, deadline - loop.time()) + 1)
            except TimeoutError:
                if not call.cancelled():
                    raise  # the predicate's own error
                last_result = "the predicate did not return"
                break
        if result:
            return result
        if loop.time() >= deadline:
            last_result = repr(result)
            break
        await asyncio.sleep(records.POLL_MS / 1000)
    raise await asyncio.to_thread(conditions.timeout_error, timeout_ms, last_result, blocking)


async def read_records(cluster: Cluster | BlockingCluster, topic: str | Handle) -> list[Record]:
    """Return all committed records that a topic currently has.

    Args:
        cluster: The cluster that has the topic.
        topic: The topic's name, or a handle, whose formats then apply.

    Returns:
        The records, sorted by partition and offset.

    Raises:
        UnknownTopicOrPartitionError: The topic does not exist.
    """
    found: list[Record] = await _in_thread(cluster, lambda core: records.read_records(core, topic))
    return found


async def assert_records(
    cluster: Cluster | BlockingCluster,
    topic: str | Handle,
    expected: Iterable[Any],
    *,
    ordered: bool = True,
    quiet: bool | Seconds = False,
) -> None:
    """Assert that a topic's committed records are exactly the expected ones.

    See `streamlog.testing.assert_records` for details.

    Args:
        cluster: The cluster that has the topic.
        topic: The topic's name, or a handle, whose formats then apply.
        expected: One item per record: a value, a `(key, value)` tuple, a `Record` or a predicate.
        ordered: Whether the records of each partition must be in the given order.
        quiet: The seconds for which no further record may arrive. `True` means 1.5.

    Raises:
        AssertionError: The records differ.
        UnknownTopicOrPartitionError: The topic does not exist.
    """
    __tracebackhide__ = True
    await _in_thread(
        cluster, lambda core: assertions.assert_records(core, topic, expected, ordered=ordered, quiet=quiet)
    )


@overload
async def drain(
    queue: ShareGroup[K_co, V_co, Any] | BlockingQueue[K_co, V_co, Any],
    handler: Callable[[Job[K_co, V_co]], object],
    retries: int = 0,
    *,
    max_jobs: int = draining.JOBS_MAX,
    on_error: str | Callable[[Job[K_co, V_co], Exception], object] = "raise",
    dead_letters: str | Handle | None = None,
) -> Report: ...
@overload
async def drain(
    queue: ConsumerGroup[K_co, V_co] | BlockingGroup[K_co, V_co],
    handler: Callable[[Record[K_co, V_co]], object],
    retries: int = 0,
    *,
    max_jobs: int = draining.JOBS_MAX,
    on_error: str | Callable[[Record[K_co, V_co], Exception], object] = "raise",
    dead_letters: str | Handle | None = None,
) -> Report: ...
async def drain(
    queue: Any,
    handler: Callable[[Any], object],
    retries: int = 0,
    *,
    max_jobs: int = draining.JOBS_MAX,
    on_error: str | Callable[[Any, Exception], object] = "raise",
    dead_letters: str | Handle | None = None,
) -> Report:
    """Run the handler of a queue or consumer group in this task until nothing is due. It may be async.

    See `streamlog.testing.drain` for the arguments, the result and the errors.
    """
    __tracebackhide__ = True
    # With one thread, closing comes after any call that a cancellation has left running.
    thread = ThreadPoolExecutor(1, "streamlog-drain")
    stack = ExitStack()
    outer = current_worker.set(None)
    call: Callable[..., Awaitable[Any]] = partial(asyncio.get_running_loop().run_in_executor, thread)
    group = getattr(queue, "_blocking", queue)
    base: Any = QueueDrain if isinstance(group, BlockingQueue) else GroupDrain

    class TaskWorker(base):  # type: ignore[misc]
        awaited = (Awaitable,)

        async def _call[T](self, function: Callable[[], T]) -> Any:
            return await call(function)

    try:
        run: DrainRun = await call(
            draining.start_run, group, handler, retries, max_jobs, on_error, dead_letters, stack
        )
        worker = await call(TaskWorker, run, group, stack)
        if (failure := await worker.work()) is not None:
            raise failure
    finally:
        current_worker.reset(outer)
        closing = call(stack.close)
        thread.shutdown(wait=False)
        await asyncio.shield(closing)
    return run.recorder.report()


async def _in_thread(cluster: Cluster | BlockingCluster, work: Callable[[BlockingCluster], Any]) -> Any:
    if isinstance(cluster, BlockingCluster):
        return await asyncio.to_thread(work, cluster)
    return await with_blocking(cluster, work)


class LazyWorkers(Workers):
    """Workers that bind to the first event loop that uses them, so they can be created outside a loop."""

    def __init__(self, *, is_remote: bool = False) -> None:
        """Defer initialization until first use."""
        self._is_remote = is_remote

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__") or "_closed" in self.__dict__:  # `_closed` is set last in `__init__`
            raise AttributeError(name)
        super().__init__(is_remote=self._is_remote)  # raises RuntimeError outside of a loop
        return getattr(self, name)

    def close(self) -> None:
        if "_closed" in self.__dict__:
            super().close()
