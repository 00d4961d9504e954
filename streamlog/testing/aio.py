"""Asyncio versions of `settle`, `wait_for_records`, `read_records` and `assert_records`.

They wait in a worker thread, so the event loop keeps running the code under test. They accept a blocking
cluster too, such as the `streamlog_cluster` fixture.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any

from streamlog.aio.cluster import with_blocking
from streamlog.aio.waiting import Workers
from streamlog.client.cluster.cluster import Cluster as BlockingCluster
from streamlog.config.durations import Seconds
from streamlog.record import Record
from streamlog.testing import assertions, records, settling

if TYPE_CHECKING:
    from streamlog.aio import Cluster

__all__ = ["assert_records", "read_records", "settle", "wait_for_records"]


async def settle(
    cluster: Cluster | BlockingCluster, timeout: Seconds = 10.0, groups: str | Iterable[str] | None = None
) -> None:
    """Wait until every consumer group has read and committed all records.

    See `streamlog.testing.settle` for details.

    Args:
        cluster: The cluster to wait for.
        timeout: Maximum time to wait, in seconds.
        groups: The group or groups to wait for. Defaults to all groups.

    Raises:
        NotSettledError: The timeout expired.
    """
    await _in_thread(cluster, lambda core: settling.settle(core, timeout, groups))


async def wait_for_records(
    cluster: Cluster | BlockingCluster,
    topic: str,
    wanted: int | Callable[[Record], object] = 1,
    timeout: Seconds = 10.0,
) -> list[Record]:
    """Wait until a topic has the wanted committed records, and return them.

    See `streamlog.testing.wait_for_records` for details.

    Args:
        cluster: The cluster that has the topic.
        topic: The name of the topic. It does not have to exist yet.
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


async def read_records(cluster: Cluster | BlockingCluster, topic: str) -> list[Record]:
    """Return all committed records that a topic currently has.

    Args:
        cluster: The cluster that has the topic.
        topic: The name of the topic.

    Returns:
        The records, sorted by partition and offset.

    Raises:
        UnknownTopicOrPartitionError: The topic does not exist.
    """
    found: list[Record] = await _in_thread(cluster, lambda core: records.read_records(core, topic))
    return found


async def assert_records(
    cluster: Cluster | BlockingCluster, topic: str, expected: Iterable[Any], *, ordered: bool = True
) -> None:
    """Assert that a topic's committed records are exactly the expected ones.

    See `streamlog.testing.assert_records` for details.

    Args:
        cluster: The cluster that has the topic.
        topic: The name of the topic.
        expected: One item per record: a value, a `(key, value)` tuple, a `Record` or a predicate.
        ordered: Whether the records of each partition must be in the given order.

    Raises:
        AssertionError: The records differ.
        UnknownTopicOrPartitionError: The topic does not exist.
    """
    __tracebackhide__ = True
    await _in_thread(cluster, lambda core: assertions.assert_records(core, topic, expected, ordered=ordered))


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
