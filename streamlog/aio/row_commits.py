"""The asyncio `update`, `update_all` and `transact`. An `update` or `transact` waits for its turn without a thread."""

from collections.abc import Callable
from contextvars import copy_context
from functools import cache, partial
from inspect import isawaitable
from typing import Any

from streamlog.aio.waiting import Workers, WouldBlock
from streamlog.client.cluster.transacting import transacting
from streamlog.client.services.conflict_lines import Place
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.topics.topic_records import TopicRecords


class _Steps:
    """Runs the blocking steps of one call in threads, and their waits in the event loop."""

    def __init__(self, workers: Workers, *, transacts: bool) -> None:
        self._submit = partial(workers.submit, waits=True, transacts=transacts)
        self._context = copy_context()  # it identifies the task's transaction and its `process` worker
        self._waiter = workers.waiter()
        self.place = Place(self._waiter)

    async def run[ResultT](self, step: Callable[[], ResultT]) -> ResultT:
        """Call a step until it finishes without having to wait."""
        while True:
            try:
                return await self._submit(partial(self._context.run, step))
            except WouldBlock as blocked:
                timeout_ms = blocked.timeout_ms or 0
            await self._waiter.park(timeout_ms / 1000)


async def update_row(
    workers: Workers,
    records: TopicRecords,
    key: Any,
    function: Callable[[Any], Any],
    default: Any,
    renew: bool | None,
) -> Any:
    """Call the function in the event loop until its result is stored, and return that."""
    steps = _Steps(workers, transacts=False)
    prepared = cache(partial(records.updating, key, function, default, renew, steps.place))  # it may block
    try:
        while not await steps.run(lambda: prepared().advance()):
            update = prepared()
            result = function(update.value)
            update.propose(await result if isawaitable(result) else result)
        return prepared().value
    finally:
        steps.place.leave()


async def update_rows(workers: Workers, records: TopicRecords, function: Callable[[Any, Any], Any]) -> int:
    """Call the function in the event loop for each row of a table, and return the number of changed rows."""
    steps = _Steps(workers, transacts=False)
    update = await steps.run(partial(records.updating_all, function))
    try:
        while items := await steps.run(update.next_rows):
            for key, row in items:
                try:
                    result = function(key, row)
                    result = await result if isawaitable(result) else result
                except Exception as error:
                    update.name_row(error, key)
                    raise
                update.propose(key, result)
        return update.count
    finally:
        update.close()


async def transact(workers: Workers, cluster: Cluster, function: Callable[[Any], Any]) -> Any:
    """Call the function in a thread until its writes are stored, and return its result."""
    steps = _Steps(workers, transacts=True)
    prepared = cache(partial(transacting, cluster, function, steps.place))  # it may block
    try:
        return await steps.run(lambda: prepared()())
    finally:
        steps.place.leave()
