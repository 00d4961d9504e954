"""The iterators of the asyncio `Topic.read`."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Generator, Iterator
from contextlib import aclosing, suppress
from contextvars import copy_context
from functools import partial
from inspect import isawaitable
from typing import TYPE_CHECKING, Any, Final

from streamlog.aio.consumer import Consumer, calls_of
from streamlog.client.handles import K, V
from streamlog.client.topics.topic_following import POLL_SECONDS, NewRecords
from streamlog.columns import FIELDS
from streamlog.errors import ClosedError
from streamlog.record import Record

if TYPE_CHECKING:
    from typing_extensions import Self

    from streamlog.aio.waiting import Workers
    from streamlog.client.consuming.consumer import Consumer as BlockingConsumer
    from streamlog.client.topics.topic_reading import Batch, TopicReading

READ_RECORDS: Final = 500
"""The number of records that `Topic.read` gets from a thread together, as many as a consumer's default poll."""
Adopt = Callable[[Callable[[], "BlockingConsumer"]], Consumer]
"""Returns an asyncio consumer that its cluster closes, given the function that creates the blocking one."""


async def read_records(workers: Workers, prepare: Callable[[], TopicReading]) -> AsyncGenerator[Record, None]:
    """Yield the records that a topic has at the first step."""
    # Preparing may look up the key's schema, which can block.
    reading = await workers.submit(partial(copy_context().run, prepare), waits=True)
    async for records in _lists_in(workers, reading, reading.batches(READ_RECORDS)):
        for record in records:
            yield record


async def _lists_in(
    workers: Workers, reading: TopicReading, batches: Iterator[Batch]
) -> AsyncGenerator[list[Record], None]:
    """Yield the lists of records among some batches, and apply the error policy to the others."""
    while (batch := await workers.submit(partial(next, batches, None), waits=True)) is not None:
        if isinstance(batch, list):
            yield batch
        elif isawaitable(result := reading.policy.give_up(batch)):
            await result


class FollowedRecords(AsyncGenerator[Record[K, V], None]):
    """The result of `read(follow=True)`. Awaiting it fixes its start, as its first step otherwise does.

    A cancellation would end a plain generator, and with it a feed that waits for each record with a timeout.
    The records are therefore read in a separate task, which the next step continues to wait for.
    """

    def __init__(self, workers: Workers, prepare: Callable[[], TopicReading], adopt: Adopt) -> None:
        # The generator and the task must not refer to this object, so that dropping it closes the consumer.
        self._source = _Source(workers, prepare, adopt)
        self._lists = self._source.lists()
        self._unread: deque[Record] = deque()
        self._task: asyncio.Task[bool] | None = None

    def __del__(self) -> None:
        self._source.is_stopped = True

    def __await__(self) -> Generator[Any, None, Self]:
        yield from self._source.started().__await__()
        return self

    async def asend(self, value: None) -> Record[K, V]:
        while not self._source.is_ended:
            if self._unread:
                return self._unread.popleft()
            if not await self._read_more():
                break
        await self.aclose()
        raise StopAsyncIteration

    async def _read_more(self) -> bool:
        """Wait for the next list of records, and return whether there was one."""
        if self._task is None:
            self._task = asyncio.create_task(_append_next(self._lists, self._unread))
        task = self._task
        if not task.done():
            await asyncio.wait([task])
        if self._task is task:
            self._task = None
        return not task.cancelled() and task.result()

    async def athrow(self, *exception: Any) -> Record[K, V]:
        await self.aclose()
        return await super().athrow(*exception)

    async def aclose(self) -> None:
        """End the iteration. Any task may call this."""
        self._source.stop()
        task = self._task
        if task is not None and task is not asyncio.current_task():  # `on_error` runs in that task
            await asyncio.wait([task])
        with suppress(RuntimeError):  # another task is inside the generator, and will end it
            await self._lists.aclose()


async def _append_next(lists: AsyncGenerator[list[Record], None], unread: deque[Record]) -> bool:
    """Append the next list of records to `unread`, and return whether there was one."""
    records = await anext(lists, None)
    unread.extend(records or ())
    return records is not None


class _Source:
    """The records of a read that follows. A task waits for them in the event loop, as it does for a consumer's."""

    def __init__(self, workers: Workers, prepare: Callable[[], TopicReading], adopt: Adopt) -> None:
        self._workers = workers
        self._prepare = prepare
        self._adopt = adopt
        self._reading: TopicReading | None = None
        self._consumer: Consumer | None = None
        self.is_stopped = False

    @property
    def is_ended(self) -> bool:
        return self.is_stopped or (self._reading is not None and self._reading.cluster.closed)

    def stop(self) -> None:
        self.is_stopped = True
        if self._consumer is not None:
            self._consumer.wakeup()

    async def started(self) -> TopicReading:
        """Check the arguments and fix the start, unless that has been done."""

        def start() -> TopicReading:
            reading = self._prepare()
            reading.fix_start()
            return reading

        if self._reading is None:
            self._reading = await self._workers.submit(partial(copy_context().run, start), waits=True)
        return self._reading

    async def lists(self) -> AsyncGenerator[list[Record], None]:
        reading = await self.started()
        try:
            async for records in _lists_in(self._workers, reading, reading.batches(READ_RECORDS)):
                yield records
            async with aclosing(self._new_lists(reading)) as lists:
                async for records in lists:
                    yield records
        except ClosedError:
            # A cluster closes its consumers first.
            is_closing = self._consumer is not None and calls_of(self._consumer).is_closed
            if not (is_closing or reading.cluster.closed):
                raise

    async def _new_lists(self, reading: TopicReading) -> AsyncGenerator[list[Record], None]:
        created: list[NewRecords] = []

        def create() -> BlockingConsumer:
            created.append(NewRecords(reading))
            return created[0].consumer

        consumer = self._consumer = self._adopt(create)
        try:
            async for records in self._polled(reading, consumer, lambda: created[0].assign_added()):
                yield records
        finally:
            await consumer.close()

    async def _polled(
        self, reading: TopicReading, consumer: Consumer, assign_added: Callable[[], None]
    ) -> AsyncGenerator[list[Record], None]:
        while not self.is_ended:
            if parts := await consumer.poll_columns(POLL_SECONDS, fields=FIELDS):
                async for records in _lists_in(self._workers, reading, reading.decoded(parts, READ_RECORDS)):
                    yield records
            await calls_of(consumer).run(lambda _: assign_added())
