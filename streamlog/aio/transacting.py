"""The implementation of the asyncio `Cluster.transact`. A call that waits for its turn occupies no thread."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import copy_context
from functools import cache, partial
from typing import TYPE_CHECKING, Any

from streamlog.aio.waiting import Workers, WouldBlock
from streamlog.client.cluster.transacting import transacting
from streamlog.client.services.conflict_lines import Place

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster


async def transact(workers: Workers, cluster: Cluster, function: Callable[[Any], Any]) -> Any:
    """Call the function in a thread until its writes are stored, and return its result."""
    context = copy_context()  # it identifies the task's transaction and its `process` worker
    waiter = workers.waiter()
    place = Place(waiter)
    prepared = cache(partial(transacting, cluster, function, place))  # in the thread, since it may block
    try:
        while True:
            try:
                return await workers.submit(lambda: context.run(lambda: prepared()()), transacts=True)
            except WouldBlock as blocked:
                timeout_ms = blocked.timeout_ms or 0
            await waiter.park(timeout_ms / 1000)
    finally:
        place.leave()
