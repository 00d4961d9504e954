"""The iterators of the asyncio `Topic.read`."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from inspect import isawaitable
from typing import Any, Final, Self

from streamlog.client.timeouts import milliseconds
from streamlog.client.topics.feed import Feed, ended_error
from streamlog.errors import ClosedError
from streamlog.record import Record
from streamlog.runtime import new_lock
lazy from streamlog.aio.waiting import Workers
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.client.topics.topic_reading import TopicReading
lazy from streamlog.config.durations import Seconds

READ_RECORDS: Final = 500
"""The number of records that `Topic.read` gets from a thread together, as many as a consumer's default poll."""


async def read_records(workers: Workers, prepare: Callable[[], TopicReading]) -> AsyncGenerator[Record]:
    """Yield the records that a topic has at the first step."""
    # Preparing may look up the key's schema, which can block.
    reading = await workers.submit(partial(copy_context().run, prepare), waits=True)
    batches = reading.batches(READ_RECORDS)
    while (batch := await workers.submit(partial(next, batches, None), waits=True)) is not None:
        if isinstance(batch, list):
            for record in batch:
                yield record
        elif isawaitable(result := reading.policy.give_up(batch)):
            await result


class FollowedRecords[K = Any, V = Any](AsyncGenerator[Record[K, V]]):
    """The result of `read(follow=True)`. Awaiting it fixes its start, as its first use otherwise does.

    A cancellation would end a plain generator, and with it a feed that waits for each record with a timeout.
    The records are therefore read in a separate task, which the next step continues to wait for.
    """

    def __init__(self, workers: Workers, prepare: Callable[[], TopicReading]) -> None:
        # The task must not refer to this object, so that dropping it ends the feed.
        self._source = _Source(workers, prepare)

    def __del__(self) -> None:
        self._source.stop()

    def __await__(self) -> Generator[Any, None, Self]:
        yield from self._source.start().__await__()
        return self

    @property
    def cursor(self) -> str:
        """The position after the records that were returned or passed over, for `read(after=...)`."""
        return self._source.started().cursor

    async def poll(self, timeout: Seconds = 0) -> list[Record[K, V]]:
        """Return up to 1,000 records that are ready, or an empty list after the timeout. Cancelling it loses none."""
        source = self._source
        deadline = source.loop.time() + milliseconds("poll", timeout, 0) / 1000
        if source.is_ended:
            raise ended_error()
        while True:
            is_last = source.loop.time() >= deadline
            if (
                not await source.run(partial(source.fill, is_poll=True, is_last=is_last))
                and not source.has_record
            ):
                continue
            if source.has_record:
                return source.started().take_records()
            if source.is_ended or is_last:
                return []
            timer = source.loop.call_at(deadline, source.changed.set)
            try:
                await source.changed.wait()
            finally:
                timer.cancel()

    async def asend(self, value: None) -> Record[K, V]:
        source = self._source
        while not source.has_record:
            if source.is_ended:
                await self.aclose()
                raise StopAsyncIteration
            if await source.run(source.fill) and not (source.has_record or source.is_ended):
                await source.changed.wait()
        record: Record[K, V] = source.started().take()
        return record

    async def athrow(self, *exception: Any) -> Record[K, V]:
        await self.aclose()
        return await super().athrow(*exception)

    async def aclose(self) -> None:
        """End the iteration. Any task may call this."""
        await self._source.close()


class _Source:
    """A `Feed`, whose blocking calls run in a thread, one at a time."""

    def __init__(self, workers: Workers, prepare: Callable[[], TopicReading]) -> None:
        self._workers = workers
        self._prepare = prepare
        self._context = copy_context()
        self._feed: Feed | None = None
        self._cluster: ClusterClients | None = None
        self._task: asyncio.Task[None] | None = None
        self._is_stopped = False
        self._starting = new_lock()
        self.loop = workers.loop
        self.changed = asyncio.Event()

    @property
    def is_ended(self) -> bool:
        feed, cluster = self._feed, self._cluster
        return self._is_stopped or (
            feed is not None and cluster is not None and (feed.is_ended or cluster.closed)
        )

    @property
    def has_record(self) -> bool:
        feed = self._feed
        if feed is None or self._task is not None or not feed.unread or self.is_ended:
            return False
        return isinstance(feed.unread[0], Record)

    def started(self) -> Feed:
        """Return the feed. The first call checks the arguments and fixes the start, which may block."""
        if self._feed is None:
            with self._starting:
                if self._feed is None:
                    reading = self._context.run(self._prepare)
                    self._cluster = reading.cluster
                    self._feed = Feed(reading, partial(_set_soon, self.loop, self.changed))
        return self._feed

    async def run(self, work: Callable[[], Coroutine[Any, Any, None]]) -> bool:
        """Do some work in a task. If a cancelled caller has left one, only wait for that, and return False."""
        is_own = self._task is None
        task = self._task = self._task or asyncio.create_task(work())
        if not task.done():
            await asyncio.wait([task])
        if self._task is task:
            self._task = None
            task.result()
        return is_own

    async def start(self) -> None:
        if self._feed is None:
            await self._workers.submit(self.started, waits=True)

    async def fill(self, is_poll: bool = False, is_last: bool = False) -> None:
        """Read what is ready, and apply the error policy until a record is next."""
        await self.start()
        feed = self.started()
        while not self.is_ended:
            self.changed.clear()
            await self._workers.submit(partial(feed.fill, is_poll, is_last), waits=True)
            if not feed.unread:
                break
            while feed.unread and not self.is_ended:
                if isinstance(item := feed.unread[0], Record):
                    return
                try:
                    if isawaitable(result := feed.policy.give_up(item)):
                        await result
                except BaseException:
                    self.stop()
                    raise
                feed.take()

    def stop(self) -> None:
        self._is_stopped = True
        if self._feed is not None:
            self._feed.stop()

    async def close(self) -> None:
        self._is_stopped = True
        self.changed.set()
        if (feed := self._feed) is not None:
            try:
                await self._workers.submit(feed.close, waits=True)
            except ClosedError:
                feed.stop()


def _set_soon(loop: asyncio.AbstractEventLoop, event: asyncio.Event) -> None:
    with suppress(RuntimeError):  # the loop is closed
        loop.call_soon_threadsafe(event.set)
