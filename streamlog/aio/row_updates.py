"""The implementation of the asyncio `Topic.update`. The function and all waiting are in the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from inspect import isawaitable
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakValueDictionary

if TYPE_CHECKING:
    from streamlog.aio.waiting import Workers
    from streamlog.client.topics.topic_records import TopicRecords

_queues: Final[WeakValueDictionary[tuple[Workers, str, bytes], asyncio.Lock]] = WeakValueDictionary()
"""Tasks that have had a conflict on a row take turns. Otherwise each success would make all the others try again."""


async def update_row(
    workers: Workers,
    records: TopicRecords,
    key: Any,
    function: Callable[[Any], Any],
    default: Any,
    renew: bool | None,
) -> Any:
    """Update a row, and return its new value."""
    context = copy_context()  # it identifies the task's transaction and its `process` worker

    async def advance() -> bool:
        if update.needs_call:
            result = function(update.value)
            update.propose(await result if isawaitable(result) else result)
        elif update.pause_ms:
            await asyncio.sleep(update.pause_ms / 1000)
        return await workers.submit(partial(context.run, update.step), waits=True)

    async def finish() -> None:
        update.restart()
        while not await advance():
            pass

    update = await workers.submit(
        partial(context.run, records.updating, key, function, default, renew), waits=True
    )
    while not update.attempts.conflicts:
        if await advance():
            return update.value
    async with _queues.setdefault((workers, records.rows.topic, update.key), asyncio.Lock()):
        await finish()
    return update.value
