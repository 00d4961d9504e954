"""The asyncio version of `EventStore`, which runs each call in a worker thread."""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextvars import copy_context
from functools import partial
from typing import Any, Final
from weakref import WeakKeyDictionary

from streamlog.aio.call_hooks import methods_outside_transact
from streamlog.aio.waiting import WAITING_THREADS_MAX, Workers
from streamlog.client.handles import Handle, formats_of
lazy from streamlog.client.events import event_store
lazy from streamlog.config.durations import Seconds
lazy from streamlog.record import Record

_appending: Final[WeakKeyDictionary[Workers, asyncio.Semaphore]] = WeakKeyDictionary()
"""The limit on each cluster's appends. They may wait for a transaction, which needs a thread of the same pool to end."""


@methods_outside_transact
class EventStore[K = Any, V = Any](Handle[K, V]):
    """The asyncio version of `streamlog.EventStore`, with the same arguments and errors.

    Get one with `await cluster.event_store(...)`.

    Attributes:
        name: The topic name.
    """

    def __init__(self, workers: Workers, blocking: event_store.EventStore[K, V]) -> None:
        super().__init__(blocking.name, formats_of(blocking))
        self._workers, self._blocking = workers, blocking
        self._appending = _appending.setdefault(workers, asyncio.Semaphore(WAITING_THREADS_MAX // 2))

    def __repr__(self) -> str:
        return f"<aio {repr(self._blocking)[1:]}"

    async def read(
        self, key: K, *, after: int = 0, timeout: Seconds | None = None
    ) -> event_store.History[K, V]:
        """Read a key's events, oldest first, and its current `version`."""
        return await self._call(partial(self._blocking.read, key, after=after, timeout=timeout))

    async def last(self, key: K, *, timeout: Seconds | None = None) -> Record[K, V] | None:
        """Read a key's latest event, or return `None` if it has none."""
        return await self._call(partial(self._blocking.last, key, timeout=timeout))

    async def append(
        self,
        key: K,
        events: Iterable[V | Record[Any, V]],
        *,
        expected: int | None = None,
        timeout: Seconds | None = None,
    ) -> int:
        """Store all of the events or none, and return the key's new version.

        If the task is cancelled, the events may still be stored.
        """
        async with self._appending:
            return await self._call(
                partial(self._blocking.append, key, events, expected=expected, timeout=timeout)
            )

    async def append_many(
        self,
        events: Mapping[K, Iterable[V | Record[Any, V]]],
        *,
        expected: Mapping[K, int] | None = None,
        timeout: Seconds | None = None,
    ) -> dict[K, int]:
        """Store the events of several keys, all or none, and return their new versions.

        If the task is cancelled, the events may still be stored.
        """
        async with self._appending:
            return await self._call(
                partial(self._blocking.append_many, events, expected=expected, timeout=timeout)
            )

    async def _call[ResultT](self, call: Callable[[], ResultT]) -> ResultT:
        """Make a call in the task's context, which identifies its transaction and its `process` worker."""
        return await self._workers.submit(partial(copy_context().run, call), waits=True)
