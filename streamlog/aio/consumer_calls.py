"""Execution of an asyncio consumer's calls, which work in a thread and wait in the event loop.

    poll:  attempt (in a thread: join, listeners, auto-commit, fetch, decode) --WouldBlock--> wait in the loop
           --notification--> next attempt ...

Each attempt calls the blocking consumer's `poll`, with the object that it waits on replaced by a
`LoopWaiter`, which raises WouldBlock instead of blocking. A waiting consumer is therefore only a future in
the loop, and a thousand consumers need no more threads than one. The exception is a consumer of an Apache
Kafka cluster, which waits in its own thread because librdkafka offers no alternative. That wait ends as soon
as another call needs the consumer.

Invariants:
 1. Only one call at a time uses the blocking consumer, and the others queue. Calls made by a rebalance
    listener count as part of the call that runs the listener.
 2. A cancelled poll loses no records. They are put back before any other call runs, so neither the next poll
    nor a commit skips them.
 3. Between attempts, iteration returns decoded records without leaving the loop's thread.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextvars import copy_context
from typing import Any, Final

from streamlog.aio.waiting import ListenerThread, Workers, WouldBlock, listener_thread
from streamlog.client.consuming.consumer import Consumer, engine_of
from streamlog.errors import ClosedError, IllegalStateError
from streamlog.record import OffsetAndMetadata, Record, TopicPartition
from streamlog.runtime.clock import monotonic_seconds
from streamlog.runtime.hooks.pollers import current_poller

type Handler = Callable[[list[TopicPartition]], Any]

ITERATION_RECORDS_MAX: Final = 500
ITERATION_SECONDS_MAX: Final = 0.05
"""After this many records or seconds, iteration makes a new attempt, which checks the group and timers."""
ATTEMPT_SECONDS_MAX: Final = 60
"""Limit on the timeout of one attempt, since the blocking consumer warns about very long timeouts."""


class SerialCalls[ConsumerT](ABC):
    """Runs the calls that tasks make on one consumer of either kind, one call at a time."""

    def __init__(self, workers: Workers, make: Callable[[], ConsumerT]) -> None:
        """Store `make`, which is called in a thread on first use because subscribing may create a topic."""
        self.workers = workers.of_consumer()
        self.make = make
        self.blocking: ConsumerT | None = None
        self.waiter = workers.waiter()
        self.call_lock = asyncio.Lock()
        self.is_closed = False
        self._is_polling = False
        self._closing: list[asyncio.Future[None]] = []  # the event loop does not keep its tasks alive
        self._thread: ListenerThread | None = None  # set while one of this consumer's listeners is running

    @property
    def is_finished(self) -> bool:
        """Whether there is nothing to close, because the consumer is closed or this is a forked child."""
        return self.is_closed or self.workers.is_foreign

    # -- serializing calls ---------------------------------------------------------------------------------

    async def run[ResultT](
        self,
        work: Callable[[ConsumerT], ResultT],
        undo: Callable[[ResultT], None] | None = None,
        *,
        waits: bool = False,
    ) -> ResultT:
        """Run `work` in a thread, with exclusive access to the consumer.

        If the caller is cancelled, pass the result to `undo` before the next call runs. Set `waits` if `work`
        may wait for longer than one broker turn.
        """
        self._check_open()
        thread = listener_thread()
        if thread is not None and thread is self._thread and self.blocking is not None:
            blocking = self.blocking
            return await thread.submit(lambda: work(blocking))  # part of the call that runs the listener
        if self.call_lock.locked():
            self._wake_running_call()
        await self.call_lock.acquire()
        try:
            self._check_open()
            future = self.workers.submit(lambda: work(self._get_or_create()), waits=waits)
        except BaseException:
            self.call_lock.release()
            raise
        try:
            result = await asyncio.shield(future)
        except asyncio.CancelledError:
            self._wake_running_call()
            future.add_done_callback(lambda done: self._after_cancel(done, undo))
            raise
        except BaseException:
            self.call_lock.release()
            raise
        self.call_lock.release()
        return result

    def _check_open(self) -> None:
        if self.is_closed:
            raise ClosedError(
                "this consumer is closed; create a new one with group.consumer() or cluster.consumer()"
            )

    @abstractmethod
    def _wake_running_call(self) -> None:
        """Wake the running call if it is waiting for records, so that it releases the consumer."""

    def _after_cancel[ResultT](
        self, done: asyncio.Future[ResultT], undo: Callable[[ResultT], None] | None
    ) -> None:
        if undo is None or done.cancelled() or done.exception() is not None:
            self.call_lock.release()
            return

        def undone(undoing: asyncio.Future[None]) -> None:
            self.call_lock.release()
            undoing.exception()

        result = done.result()
        try:  # use a thread, because on Apache Kafka this makes librdkafka seek
            self.workers.submit(lambda: undo(result)).add_done_callback(undone)
        except ClosedError:
            self.call_lock.release()

    @abstractmethod
    def _get_or_create(self) -> ConsumerT:
        """Return the blocking consumer. This runs in a thread, before each call."""

    def note_loop(self) -> None:  # noqa: B027 (optional)
        """Note that the task which called the last poll has begun a loop over its list."""

    def _begin_polling(self) -> None:
        if self._is_polling:
            raise IllegalStateError(
                "another task is already polling this consumer; poll from one task at a time, or use one "
                "consumer per task"
            )
        self._is_polling = True

    async def close_with(self, close: Callable[[ConsumerT], None]) -> None:
        """Close the consumer in a task of its own, because an anyio scope cancels every wait of the caller."""
        context = copy_context()  # it identifies the caller, which decides whether closing commits
        self._closing.append(
            asyncio.ensure_future(self._close(lambda blocking: context.run(close, blocking)))
        )
        await asyncio.shield(self._closing[-1])

    async def _close(self, close: Callable[[ConsumerT], None]) -> None:
        try:
            # A cancelled first call may still be creating the consumer.
            if self.blocking is not None or self.call_lock.locked():
                await self.run(close)
        except ClosedError:
            if not self.is_closed:
                raise  # otherwise another task has closed it in the meantime
        finally:
            self.is_closed = True
            self.waiter.set()
            self.workers.end_consumer()


class ConsumerCalls(SerialCalls[Consumer]):
    """The calls of a `Consumer`."""

    def __init__(self, workers: Workers, make: Callable[[], Consumer]) -> None:
        super().__init__(workers, make)
        self.commit_waiter = workers.waiter()
        self.next_attempt_at = 0.0
        """The time at which iteration must make its next attempt."""
        self._records_until_attempt = 0

    def _wake_running_call(self) -> None:
        if self.blocking is not None:
            engine_of(self.blocking).backend.wake()

    def _get_or_create(self) -> Consumer:
        blocking = self.blocking
        if blocking is None:
            blocking = self.make()
            engine_of(blocking).wait_with(self.waiter, self.commit_waiter)
            self.blocking = blocking
        return blocking

    # -- reading ---------------------------------------------------------------------------------------------

    async def poll[ResultT](
        self, wait_ms: int, poll: Callable[[Consumer, float], list[ResultT]]
    ) -> list[ResultT]:
        """Call `poll(consumer, seconds_left)` until it returns a result, waiting in the loop in between."""
        self._begin_polling()
        try:
            deadline = monotonic_seconds() + wait_ms / 1000
            while True:
                left = max(0.0, deadline - monotonic_seconds())

                def attempt(blocking: Consumer, left: float = left) -> list[ResultT] | WouldBlock:
                    clock = engine_of(blocking).clock
                    limit_ms = clock.monotonic_ms() + ATTEMPT_SECONDS_MAX * 1000
                    try:
                        found = poll(blocking, min(left, ATTEMPT_SECONDS_MAX))
                    except WouldBlock as parked:
                        return parked
                    if not found and left > ATTEMPT_SECONDS_MAX and clock.monotonic_ms() >= limit_ms:
                        return WouldBlock(0)  # only the attempt has timed out, not the poll
                    return found

                found = await self.run(attempt, self._put_back)
                if not isinstance(found, WouldBlock):
                    return self._received(found)
                await self._park(found, deadline - monotonic_seconds())
        finally:
            self._is_polling = False

    async def next(self) -> Record | None:
        """Return the next record, or None at the end."""
        self._begin_polling()
        try:
            while True:
                found = await self.run(_try_next_record, self._put_back)
                if not isinstance(found, WouldBlock):
                    break
                await self._park(found, None)
        finally:
            self._is_polling = False
        self._records_until_attempt = ITERATION_RECORDS_MAX
        self.next_attempt_at = monotonic_seconds() + ITERATION_SECONDS_MAX
        return self._received(found)[0] if found else None

    def _received[ResultT](self, found: list[ResultT]) -> list[ResultT]:
        """Note that the current task has the records of a poll, and return them."""
        if found and self.blocking is not None:
            engine_of(self.blocking).poller = current_poller()
        return found

    def note_loop(self) -> None:
        """Note that the task which called the last poll has got its records, even if another task has run that call."""
        assert self.blocking is not None
        engine_of(self.blocking).poller = current_poller()

    def next_decoded(self) -> Record | None:
        """Return an already decoded record, or None if there is none or a full attempt is due."""
        blocking = self.blocking
        if blocking is None or self.call_lock.locked() or self._closing:
            return None
        if self._records_until_attempt <= 0 or monotonic_seconds() >= self.next_attempt_at:
            return None
        self._records_until_attempt -= 1
        engine = engine_of(blocking)
        if engine.poller is None or engine.poller.source() is not asyncio.current_task(self.workers.loop):
            engine.poller = current_poller()
        return engine.next_record()

    def _begin_polling(self) -> None:
        super()._begin_polling()
        self._records_until_attempt = 0  # if this poll is cancelled, the next record requires a full attempt

    async def _park(self, parked: WouldBlock, left: float | None) -> None:
        """Wait in the loop for a notification, the consumer's next scheduled check, or the timeout."""
        next_check = None if parked.timeout_ms is None else parked.timeout_ms / 1000
        bounds = [seconds for seconds in (next_check, left) if seconds is not None]
        blocking = self.blocking
        assert blocking is not None  # WouldBlock was raised inside it
        engine = engine_of(blocking)
        membership = engine.membership
        waiting = engine.backend.waiting
        if membership is not None:
            membership.is_waiting = True
        waiting.append(None)
        try:
            await self.waiter.park(min(bounds) if bounds else None)
        finally:
            waiting.pop()
            if membership is not None:
                membership.is_waiting = False

    def _put_back(self, found: object) -> None:
        """Rewind the consumer, so that the records of a cancelled call are returned again."""
        if self.blocking is not None and isinstance(found, list):
            engine_of(self.blocking).put_back(found)

    # -- the group -------------------------------------------------------------------------------------------

    async def commit(
        self, given: dict[TopicPartition, OffsetAndMetadata] | None, timeout_ms: int | None
    ) -> None:
        """Implement `Consumer.commit`, waiting in the loop for any rebalance that blocks it."""
        deadline = None if timeout_ms is None else monotonic_seconds() + timeout_ms / 1000
        lost_before: frozenset[TopicPartition] | None = None
        moved: dict[TopicPartition, int] = {}

        def attempt(blocking: Consumer) -> WouldBlock | None:
            nonlocal deadline, lost_before
            commits = engine_of(blocking).commits
            if deadline is None:
                deadline = monotonic_seconds() + blocking.config.default_api_timeout_ms / 1000
            if lost_before is None:
                lost_before = frozenset(commits.lost)
            owned = blocking.assignment
            try:
                blocking.commit(given, min(max(0.0, deadline - monotonic_seconds()), ATTEMPT_SECONDS_MAX))
            except WouldBlock as parked:
                if given is not None:
                    moved.update(
                        {tp: given.pop(tp).offset for tp in owned - blocking.assignment if tp in given}
                    )
                return parked
            # An earlier attempt may have had to give up partitions.
            if given is None:
                commits.check_not_reassigned(commits.lost - lost_before)
            else:
                commits.check_not_reassigned(
                    [tp for tp, offset in moved.items() if (blocking.committed(tp) or 0) < offset]
                )
            return None

        while (parked := await self.run(attempt)) is not None:
            await self.commit_waiter.park(None if parked.timeout_ms is None else parked.timeout_ms / 1000)

    def listeners(self, **handlers: Handler | None) -> dict[str, Any]:
        """Wrap rebalance listeners to run in the loop. The polling thread executes the calls they make."""
        return {name: self._listener(handler) for name, handler in handlers.items()}

    def _listener(self, handler: Handler | None) -> Callable[..., None] | None:
        if handler is None:
            return None

        def listen(partitions: list[TopicPartition]) -> None:
            thread = self._thread = ListenerThread(self.workers.loop)
            try:
                thread.run(handler, (partitions,))
            finally:
                self._thread = None

        return listen

    # -- closing ---------------------------------------------------------------------------------------------

    async def close(self, exit_exception: BaseException | None) -> None:
        """Close the consumer. `ConsumerEngine.close` describes the arguments."""
        await self.close_with(lambda blocking: engine_of(blocking).close(exit_exception=exit_exception))


def _try_next_record(blocking: Consumer) -> list[Record] | WouldBlock:
    """Return a list of one record, or an empty list at the end. Other decoded records stay buffered."""
    try:
        for record in blocking:
            return [record]
    except WouldBlock as parked:
        return parked
    return []
