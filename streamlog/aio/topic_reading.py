"""The iterators of the asyncio `Topic.read`."""

from __future__ import annotations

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
    async for record in _records_in(workers, reading, reading.batches(READ_RECORDS)):
        yield record


async def _records_in(
    workers: Workers, reading: TopicReading, batches: Iterator[Batch]
) -> AsyncGenerator[Record, None]:
    while (batch := await workers.submit(partial(next, batches, None), waits=True)) is not None:
        if isinstance(batch, list):
            for record in batch:
                yield record
        elif isawaitable(result := reading.policy.give_up(batch)):
            await result


class FollowedRecords(AsyncGenerator[Record[K, V], None]):
    """The result of `read(follow=True)`. Awaiting it fixes its start, as its first step otherwise does."""

    def __init__(self, workers: Workers, prepare: Callable[[], TopicReading], adopt: Adopt) -> None:
        # The generator must not refer to this object, so that dropping the object closes the consumer.
        self._source = _Source(workers, prepare, adopt)
        self._records = self._source.records()

    def __await__(self) -> Generator[Any, None, Self]:
        yield from self._source.started().__await__()
        return self

    async def asend(self, value: None) -> Record[K, V]:
        if self._source.is_ended:
            await self.aclose()
            raise StopAsyncIteration
        return await anext(self._records)

    async def athrow(self, *exception: Any) -> Record[K, V]:
        return await self._records.athrow(*exception)

    async def aclose(self) -> None:
        """End the iteration. Any task may call this."""
        self._source.stop()
        with suppress(RuntimeError):  # another task is inside the generator, and will end it
            await self._records.aclose()


class _Source:
    """The records of a read that follows. A task waits for them in the event loop, as it does for a consumer's."""

    def __init__(self, workers: Workers, prepare: Callable[[], TopicReading], adopt: Adopt) -> None:
        self._workers = workers
        self._prepare = prepare
        self._adopt = adopt
        self._reading: TopicReading | None = None
        self._consumer: Consumer | None = None
        self._is_stopped = False

    @property
    def is_ended(self) -> bool:
        return self._is_stopped or (self._reading is not None and self._reading.cluster.closed)

    def stop(self) -> None:
        self._is_stopped = True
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

    async def records(self) -> AsyncGenerator[Record, None]:
        reading = await self.started()
        try:
            async for record in _records_in(self._workers, reading, reading.batches(READ_RECORDS)):
                yield record
            async with aclosing(self._new_records(reading)) as records:
                async for record in records:
                    yield record
        except ClosedError:
            # A cluster closes its consumers first.
            is_closing = self._consumer is not None and calls_of(self._consumer).is_closed
            if not (is_closing or reading.cluster.closed):
                raise

    async def _new_records(self, reading: TopicReading) -> AsyncGenerator[Record, None]:
        created: list[NewRecords] = []

        def create() -> BlockingConsumer:
            created.append(NewRecords(reading))
            return created[0].consumer

        consumer = self._consumer = self._adopt(create)
        try:
            while not self.is_ended:
                if parts := await consumer.poll_columns(POLL_SECONDS, fields=FIELDS):
                    async for record in _records_in(
                        self._workers, reading, reading.decoded(parts, READ_RECORDS)
                    ):
                        yield record
                await calls_of(consumer).run(lambda _: created[0].assign_added())
        finally:
            await consumer.close()
