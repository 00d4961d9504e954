"""Turns, which let many threads share one request handler that has no thread of its own.

    caller --post--> inbox     the thread that gets the turn lock (the runner) runs a turn for all callers:
                               drain -> decide -> commit -> apply -> publish -> reply

A request handler is a broker or the metadata log. A turn is one round in which it processes the requests in
its inbox, in one LMDB transaction.

An uncontended caller runs its own turn, so there is no thread hand-off. Under contention, one caller's turn
also processes the requests of the others, which gives group commit. Timers (a `Tick` in the inbox) and
simulations use the same turns. To decide a request is to validate it and stage its changes and its reply. To
park a request is to keep it outside the inbox and reply later, for example after replication.

Invariants:
 1. A thread runs at most one turn at a time. A request posted from inside a turn (by a logging handler,
    `__del__` or a signal handler) is only enqueued, and waiting for it there raises ReentrantCallError.
 2. State changes only in `_apply`, after the commit. The turn holds new values rather than deltas, so
    applying it is idempotent.
 3. A request stays in the inbox until its turn has finished. `taken` means that a turn has replied to it or
    parked it.
 4. If a turn is interrupted at any point, the next runner finishes it. The turn is applied if its transaction
    was committed, and decided again otherwise. LMDB's transaction id shows which is the case.
 5. The runner checks the inbox again after releasing the lock, so no request is stranded.
 6. Every wait ends: with a reply from a turn, with an error from `_stop` (the handler is closed or broken),
    or with a timeout.
 7. An error in deciding a request fails only that request. A storage error fails all requests that wanted to
    write. An error in applying a committed turn stops the handler, because its state is then uncertain.
 8. An exception that a signal handler raises inside a turn, whether KeyboardInterrupt or an ordinary
    exception such as a timeout, propagates from the interrupted call. To distinguish it from a bug, the turn
    is rerun immediately: only a bug raises again.
 9. A turn is applied only once the journal is as durable as the sync mode promises, unless
    `_may_defer_sync`. One sync then covers the commits of a leader and its followers.
10. No thread sleeps for an injected slow commit, because it may have work to do for other brokers. The turn
    stays unfinished, as after an interrupt, and the first runner after `commit_due_ms` finishes it.

User code never runs inside a turn. Replies only wake waiters. Callbacks are queued in `outbox` and run after
the turn.
"""

import sys
from collections import defaultdict, deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final, cast
lazy from types import FrameType

from streamlog.broker.turns.pending import DEFER, Pending, Tick, Turn, chain
from streamlog.errors import (
    ClosedError,
    DiskFullError,
    IllegalStateError,
    ReentrantCallError,
    StorageError,
    StreamlogError,
    StreamlogTimeoutError,
)
from streamlog.runtime import Runtime, call_in_thread, holds_lock, interrupts_lock_holder, is_own_thread
from streamlog.storage.env import Environment
from streamlog.storage.env_transactions import WriteTransaction
lazy from streamlog.broker.metrics.counters import RequestTimes
lazy from streamlog.metrics import Timer

__all__ = ("DEFER", "Pending", "RequestHandler", "Tick", "Turn")
type Decide = Callable[[Turn, Pending, Any], object]
TURN_BYTES_MAX: Final = 8 * 1024 * 1024
TURN_REQUESTS_MAX: Final = 512
TURN_MS_MAX: Final = 5
TURNS_FOR_OTHERS_MAX: Final = 4
STRANDED_WAIT_MS: Final = 50  # how often a waiter polls, in case the runner was interrupted
ATTEMPTS_MAX: Final = 3  # this many failures in a row indicate a bug rather than an interrupt
FULL_INBOX_POLL_MS: Final = 1  # polling interval for a caller that finds the inbox full
FINISHING_POLL_MS: Final = 1  # polling interval for a reader that waits for a committed turn


class RequestHandler:
    """The base class of a broker and of the metadata log: an inbox of requests that callers' threads process in turns.

    A turn handles the queued requests in one LMDB transaction, and only turns change the handler's state.
    Subclasses define how each request is validated and applied.
    """

    # With these in its `__dict__` too, a broker would exceed the 30 attributes that CPython accesses quickly.
    __slots__ = (
        "_broken", "_lock", "busy", "clock", "closed", "commit_delay_ms", "commit_times", "deciders",
        "disk_is_full", "environment", "inbox", "journal", "monotonic_ns", "name", "on_checkpoint_due",
        "outbox", "paused", "request_times", "requests_max", "runtime", "stopped", "turn_lock",
        "turns_total", "unfinished", "wall_ns",
    )  # fmt: skip

    def __init__(self, name: str, environment: Environment, runtime: Runtime, requests_max: int) -> None:
        self.name = name
        self.environment = environment
        self.journal = None if environment.journaled is None else environment.journal
        self.runtime = runtime
        self.requests_max = requests_max
        self.turns_total = 0
        self.request_times: RequestTimes | None = None
        self.commit_times: Timer | None = None  # set if commits sync to disk
        self.clock = runtime.clock
        self.monotonic_ns = runtime.clock.monotonic_ns
        self.wall_ns = runtime.clock.wall_ns
        self.inbox: deque[Pending] = deque()
        self.outbox: deque[Callable[[], None]] = deque()
        self._lock = runtime.turn_lock()
        self.turn_lock = self._lock
        self.unfinished: Turn | None = None
        self.closed = False  # accepts no more requests
        self.stopped = False  # closed, and the requests still in the inbox fail with `_refusal`
        self._broken: BaseException | None = None
        self.on_checkpoint_due: Callable[[], object] = _do_nothing
        """The callback that wakes the thread which saves checkpoints. The cluster sets it."""
        self.paused = False  # runs no turns and sends no replies, so callers time out
        # Injected faults: failing or slow commits.
        self.disk_is_full = False
        self.commit_delay_ms = 0
        self.busy: dict[RequestHandler, bool] = {}
        """The handlers that are running a turn right now.

        Handlers whose turns must not be nested in each other share this dict. The value is True for a turn in the C
        extension, which has no Python frame.
        """

        self.deciders: dict[type, Decide] = defaultdict(lambda: self._decide)
        """For each type of request, the function that validates it and stages its changes and reply.

        The default is `_decide`.
        """

    # -- hooks for subclasses --------------------------------------------------------------------------------

    def _decide(self, turn: Turn, pending: Pending, request: Any) -> object:
        """Process one request in a turn.

        Validate the request, stage its changes, and either stage its reply or keep the request to answer it later.

        Writes go to `self.transaction(turn)`, and errors may be raised only before the first one. Return DEFER to
        postpone the request to a later turn. Other return values are ignored.
        """
        raise NotImplementedError

    def _frees(self, request: object) -> bool:
        """Return whether a request may free disk space, as a deletion does.

        When a storage error fails a turn, such a request stays queued for a retry instead of failing with the
        others.
        """
        return False

    def _on_dropped(self, turn: Turn) -> None:
        """Clean up after a turn that is discarded without being committed."""

    def _on_stop(self, refusal: StreamlogError) -> None:
        """Fail with `refusal` the requests that are waiting for a later reply, because the handler is stopping."""

    def _before_commit(self, turn: Turn) -> None:
        """Write the turn's remaining staged changes, such as checkpoints, to its transaction.

        This is called just before the transaction is committed.
        """

    def _may_defer_sync(self, turn: Turn) -> bool:
        """Return whether a turn's disk sync can be left to a later turn.

        That is possible if the turn neither acknowledges nor publishes anything.
        """
        return False

    def _on_slow_commit(self) -> None:
        """Schedule a call of `advance` for `commit_due_ms`.

        That call finishes the turn that an injected slow-disk fault is delaying.
        """

    def _apply(self, turn: Turn) -> None:
        """Apply a committed turn's changes to the state in memory, and make them visible to readers.

        This method must be idempotent.
        """

    # -- callers ---------------------------------------------------------------------------------------------

    def post(
        self, request: object, cost_bytes: int = 0, on_done: Callable[[Pending], None] | None = None
    ) -> Pending:
        """Enqueue a request and process the inbox in this thread, unless another thread is doing so.

        This does not wait for the reply.
        """
        pending = self.enqueue(request, cost_bytes, on_done)
        self.advance()
        return pending

    def enqueue(
        self, request: object, cost_bytes: int = 0, on_done: Callable[[Pending], None] | None = None
    ) -> Pending:
        """Add a request to the inbox without processing it.

        If the inbox is full, first make space. Raises ClosedError.
        """
        if self.closed or len(self.inbox) >= self.requests_max:
            self.admit()
        pending = Pending(request, cost_bytes, on_done)
        self.put(pending)
        return pending

    def admit(self) -> None:
        """Make sure that the inbox has space for `put`, by processing requests while it is full. Raises ClosedError."""
        if self.closed:
            raise self._refusal()
        if len(self.inbox) >= self.requests_max:
            self._wait_for_inbox_space()

    def put(self, pending: Pending) -> None:
        """Add a request to the inbox atomically. Idempotent, so it is safe to repeat after an interrupt."""
        now_us = self.monotonic_ns() // 1_000 or 1  # 0 is reserved for "not enqueued"
        if not pending.posted_us:
            # CPython handles no signal or thread switch between these lines: the first makes no call.
            pending.posted_us = now_us
            self.inbox.append(pending)

    def offer(self, request: object) -> Pending | None:
        """Post a request from another broker without blocking.

        Return None if the handler is closed or its inbox is full: the request is dropped, as on a network.
        """
        if self.closed or len(self.inbox) >= self.requests_max:
            return None
        pending = Pending(request)
        self.inbox.append(pending)
        self.advance()
        return pending

    def force_enqueue(self, request: object) -> Pending:
        """Enqueue a request for a later turn, even if the inbox is full.

        This is for the handler's own requests, and for callers that hold a lock that turns need.
        """
        pending = Pending(request)
        self.inbox.append(pending)
        return pending

    def call(self, request: object, timeout_ms: int | None = None, cost_bytes: int = 0) -> Any:
        """Post a request and return its reply or raise its error.

        Raises StreamlogTimeoutError after `timeout_ms`.
        """
        pending = self.post(request, cost_bytes)
        if not pending.done:
            self.wait(pending, timeout_ms)
        return pending.result()

    def wait(self, pending: Pending, timeout_ms: int | None = None) -> None:
        """Block until `pending` is done, running turns whenever no other thread does."""
        deadline_ms = None if timeout_ms is None else self.clock.monotonic_ms() + timeout_ms
        try:
            if not pending.done:
                self.check_may_wait(pending)
            waiter = pending.waiter or self.runtime.waiter()
            pending.waiter = waiter
            while True:
                if not pending.done:
                    self.advance()
                # Check after registering the waiter, since the reply may have arrived before that.
                if pending.done:
                    break
                is_forgotten = self.stopped and self.unfinished is None and pending not in list(self.inbox)
                if is_forgotten and not pending.done:
                    raise self._refusal()
                left_ms = STRANDED_WAIT_MS
                if deadline_ms is not None:
                    left_ms = min(left_ms, deadline_ms - self.clock.monotonic_ms())
                    if left_ms <= 0:
                        raise StreamlogTimeoutError(
                            f"{self.name} did not respond to {type(pending.request).__name__} within "
                            f"{timeout_ms} ms",
                            timeout_ms=timeout_ms,
                        )
                waiter.wait(left_ms)
            if pending.following is not None:
                pending.following.set()
            waiter.set()  # another thread may be waiting for the same request
        except BaseException:
            # The runner may have just woken this thread to run the next turn. Unregister the waiter first,
            # then check the inbox, so that the turn is still run.
            pending.waiter = None
            if pending.following is not None:
                pending.following.set()
            self.advance()
            raise

    def wait_until_finished(self, turn: Turn) -> None:
        """Block until a turn that has been committed to LMDB has also made its changes visible to readers.

        Return immediately if waiting could deadlock: if this thread is itself in a turn or holds a lock, or the
        handler is paused.
        """
        if self.is_runner or interrupts_lock_holder():
            return
        waiter = self.runtime.waiter()
        while self.unfinished is turn and not self.paused:
            waiter.wait(FINISHING_POLL_MS)
            if self.unfinished is turn:
                self.advance()  # in case the runner was interrupted

    # -- running turns ---------------------------------------------------------------------------------------

    def advance(self) -> None:
        """Process the inbox in the calling thread, one turn after another.

        If another thread is already processing the inbox, leave the work to that thread.
        """
        if self.paused and not self.has_slow_commit():
            return
        if self.busy and (runner := self._own_turn(sys._getframe(1))) is not None:
            if runner is not self and self.inbox:
                runner.outbox.append(self.advance)  # after its turn, that handler checks only its own inbox
            return  # turns do not nest, so the request waits for the next one
        if (journal := self.environment.journal) is not None and journal.is_held():
            call_in_thread(self.runtime, self.advance)
            return
        lock = self._lock
        busy = self.busy
        turns = 0
        while self.inbox or self.unfinished is not None:
            try:
                if not lock.acquire(False):
                    break
                busy[self] = False
                self._run_turn()
                del busy[self]
                lock.release()
            except BaseException as exc:
                environment = self.environment
                try:
                    if not lock._is_owned() or self._run_again(exc):
                        raise
                finally:
                    # LMDB lets only the thread that began a transaction end it, so abort it here. No Python
                    # code is called until the lock is released, so a second interrupt cannot intervene.
                    if lock._is_owned():
                        if environment.newest_write is not None:
                            environment.newest_write.abort()
                        # Remove the entry before releasing the lock, or it might be another thread's.
                        if self in busy:
                            del busy[self]
                        lock.release()
                    self._hand_over()
                    self._empty_outbox()
            if not self.inbox or self.paused or self.commit_due_ms() is not None:
                break
            turns += 1
            if turns > TURNS_FOR_OTHERS_MAX and self._hand_over():
                break
        if self.outbox:
            self._empty_outbox()

    def commit_due_ms(self) -> int | None:
        """Return the time until which an injected slow-disk fault delays the current turn.

        Return None if no turn is being delayed.
        """
        turn = self.unfinished
        if turn is None or turn.slow_commit_ms is None or self.paused:
            return None
        due_ms = turn.slow_commit_ms + self.commit_delay_ms
        return due_ms if due_ms > self.clock.monotonic_ms() else None

    def has_slow_commit(self) -> bool:
        """Return whether an injected slow-disk fault has left a committed turn unfinished.

        Such a turn counts even if its delay has passed.
        """
        turn = self.unfinished
        return turn is not None and turn.slow_commit_ms is not None

    def pause(self) -> None:
        """Stop starting turns, and return when the current one has finished.

        An injected commit delay is ended early.
        """
        self.paused = True
        with self._lock:
            pass
        if self.has_slow_commit():
            self.advance()
            with self._lock:  # another thread may be finishing the turn
                pass

    def _run_again(self, exc: BaseException) -> bool:
        """Rerun a turn that raised `exc`, and return whether the caller must re-raise `exc`.

        If a rerun succeeds, `exc` normally came from a signal handler, such as Ctrl-C, and must be re-raised. A
        failure that recurs on every attempt is a bug, and `_blame` handles it.
        """
        self.busy[self] = False  # the interrupt may have come before this was set
        failure = exc
        for _ in range(ATTEMPTS_MAX - 1):
            try:
                if self.inbox or self.unfinished is not None:
                    self._run_turn()
                return not _is_transient_internal(exc)
            except Exception as error:
                failure = error
        if self.unfinished is None:
            return True
        self._blame(self.unfinished, cast(Exception, failure))
        return type(failure) is not type(exc)

    def _blame(self, turn: Turn, failure: Exception) -> None:
        """Handle a turn that raises an exception on every attempt.

        If it is not committed, fail the request that raised, or all its requests if that is unknown. If it is
        committed, stop the handler, whose state in memory is then uncertain.
        """
        if self._is_committed(turn):
            self._break(turn, failure)
        else:
            at_fault = turn.requests if turn.suspect is None else [turn.suspect]
            self.finish(self._refuse(turn, at_fault, failure))

    def stop(self, action: Callable[[], None], *, abruptly: bool = False) -> None:
        """Stop accepting requests, finish the accepted ones, run `action`, and fail those still waiting.

        `action` runs under the turn lock, after the last turn. This method may be called again after an
        interrupt.

        Args:
            abruptly: Also reject the accepted requests, as a broken connection would. A turn in progress
                finishes first, unless a slow disk delays it. Its requests then fail, although it is stored.

        Raises:
            ReentrantCallError: The calling thread is inside a turn.
        """
        if self._own_turn(sys._getframe(1)) is not None:
            raise ReentrantCallError(
                f"{self.name} cannot be closed while this thread is processing broker requests"
            )
        self.closed = True
        with self._lock:
            try:
                self.busy[self] = False
                if not self.stopped:
                    if not abruptly:
                        self._finish_taken()
                    elif self.has_slow_commit():
                        self.unfinished = None
                    action()
                self._stop()
            except BaseException:
                if self.environment.newest_write is not None:
                    self.environment.newest_write.abort()  # see `advance`
                raise
            finally:
                self.busy.pop(self, None)
        self._empty_outbox()

    def _finish_taken(self) -> None:
        while self.inbox or self.unfinished is not None:
            try:
                self._run_turn()
            except BaseException as exc:
                if self._run_again(exc):
                    raise

    def transaction(self, turn: Turn, reclaiming: bool = False) -> WriteTransaction:
        """Return the turn's write transaction, beginning it on first use.

        Pass `reclaiming=True` for a transaction that frees space, which may begin even if the store is full.
        """
        transaction = turn.transaction
        if transaction is None:
            if self.disk_is_full:
                raise DiskFullError(f"{self.name}: the disk is full (injected fault)")
            transaction = self.environment.write(reclaiming=reclaiming)
            turn.transaction = transaction
            if reclaiming:
                turn.reclaiming = True
        return transaction

    @property
    def is_runner(self) -> bool:
        """Whether the current thread is inside a turn of this handler or of one that shares `busy`."""
        return self._own_turn(sys._getframe(1)) is not None

    def check_may_wait(self, pending: Pending) -> None:
        """Raise ReentrantCallError if this thread is inside a turn, where waiting would deadlock."""
        journal = self.environment.journal
        is_in_turn = self.busy and self._own_turn(sys._getframe(1)) is not None
        if is_in_turn or (journal is not None and journal.is_held()):
            raise ReentrantCallError(
                f"cannot wait for the response to {type(pending.request).__name__} while this thread is "
                "processing broker requests, for example in a logging handler, __del__ or a signal "
                "handler; send without waiting instead"
            )

    def after_own_turn(self, call: Callable[[], None]) -> bool:
        """Postpone a blocking call from a finalizer or signal handler if this thread must not block.

        Inside a turn, the call runs after the turn. While the thread holds any other lock, it runs in a new
        thread.

        Returns:
            True if the call was postponed. False if it is safe to block, so the caller must make the call.
        """
        runner = self._own_turn(sys._getframe(1))
        if runner is not None:
            runner.outbox.append(partial(self._call_without_locks, call))
        elif interrupts_lock_holder():
            call_in_thread(self.runtime, call)
        else:
            return False
        return True

    def _call_without_locks(self, call: Callable[[], None]) -> None:
        # A replica fetcher, for example, holds a lock. The threads of two producers hold none, but they would
        # wait for each other if each closed the other's producer.
        if holds_lock() or is_own_thread():
            call_in_thread(self.runtime, call)
        else:
            call()

    def _own_turn(self, frame: FrameType) -> RequestHandler | None:
        """Return the handler for which the calling thread is in the middle of a turn, or None.

        `frame` is the caller's frame.
        """
        for handler in list(self.busy):
            if handler._lock._is_owned() and (self.busy.get(handler) or handler._is_inside(frame)):
                return handler
        return None

    def _is_inside(self, frame: FrameType | None) -> bool:
        """Return whether the call stack from `frame` outward shows this thread running a turn of this handler.

        The thread must hold the turn lock. If no turn is on the stack, an interrupt has leaked the lock, and this
        method releases it.
        """
        inside = (RequestHandler.advance.__code__, RequestHandler.stop.__code__)
        while frame is not None:
            if frame.f_code in inside and frame.f_locals.get("self") is self:
                return True
            frame = frame.f_back
        while self._lock._is_owned():
            self._lock.release()
        return False

    def _wait_for_inbox_space(self) -> None:
        """Block until the inbox has space, processing requests in this thread unless another thread is doing so.

        Do not wait inside a turn or while the handler is paused, since the inbox would never drain.
        """
        while len(self.inbox) >= self.requests_max and not self.paused and not self.is_runner:
            self.advance()
            if len(self.inbox) >= self.requests_max:
                self.runtime.waiter().wait(FULL_INBOX_POLL_MS)
        if self.closed:
            raise self._refusal()

    def _refusal(self) -> StreamlogError:
        if self._broken is None:
            return ClosedError(f"{self.name} is closed")
        refusal = IllegalStateError(
            f"{self.name} stopped because a committed change could not be applied ({self._broken!r}); no "
            "acknowledged data is lost; close and reopen the cluster"
        )
        refusal.__cause__ = self._broken
        return refusal

    def _stop(self) -> None:
        """Mark the handler as stopped, and fail all its unanswered requests. Idempotent.

        The caller holds the turn lock, and no turn is unfinished.
        """
        self.closed = True
        self.stopped = True
        refusal = self._refusal()
        self._on_stop(refusal)
        while self.inbox:
            self.answer(self.inbox[0], None, refusal)
            self.inbox.popleft()  # last, so that an interrupt repeats the reply instead of losing it

    def _hand_over(self) -> bool:
        """Wake the first thread that waits for a queued request, so that it runs the next turn.

        Return whether there was such a thread.
        """
        for pending in list(self.inbox):
            if pending.waiter is not None and not pending.taken:
                pending.waiter.set()
                return True
        return False

    def _run_turn(self) -> None:
        turn = self.unfinished
        if turn is None or not self._is_committed(turn):
            turn = Turn(self.monotonic_ns() // 1_000_000, self.wall_ns() // 1_000_000)
            self.unfinished = turn
            try:
                self._decide_all(turn)
                self._before_commit(turn)
                transaction = turn.transaction
                if transaction is not None:
                    if self.commit_times is None and not self.commit_delay_ms:
                        transaction.commit()
                    else:
                        self._commit(turn, transaction)
                turn.committed = True
            except StorageError as error:
                if self._has_released_pages(turn, error):
                    return self._run_turn()
                turn = self.after_storage_error(turn, error)
        if turn.slow_commit_ms is not None and self.commit_due_ms() is not None:
            return
        if turn.transaction is None or not turn.transaction.may_defer_sync:
            journal = self.journal
            if journal is not None and journal.is_unsettled and not self._may_defer_sync(turn):
                self._time_sync(journal.settle)  # if this fails, the outcome is unknown, so the handler stops
        self.finish(turn)

    def _has_released_pages(self, turn: Turn, error: StorageError) -> bool:
        """After a DiskFullError, abort the turn and free the LMDB pages that the journal was retaining.

        Return whether any were freed, in which case the turn is worth running again.
        """
        if self.journal is None or not isinstance(error, DiskFullError) or turn.transaction is None:
            return False
        turn.transaction.abort()
        return self.journal.release_pages()

    def _is_committed(self, turn: Turn) -> bool:
        """Return whether the transaction of an interrupted turn was committed.

        If it was not, abort the transaction and discard the turn.
        """
        if turn.committed:
            return True
        transaction = turn.transaction
        if transaction is not None:
            transaction.abort()  # a no-op in the LMDB binding if the transaction was committed
            turn.committed = self.environment.last_transaction_id() >= transaction.id
        if not turn.committed:
            self._on_dropped(turn)
        return turn.committed

    def _decide_all(self, turn: Turn) -> None:
        """Validate the queued requests and stage their changes and replies.

        Stop when the turn reaches its limit on size, request count or time.
        """
        requests = turn.requests
        bytes_taken = 0
        for pending in list(self.inbox):
            if pending.taken:
                continue
            if requests:
                bytes_taken += requests[-1].cost_bytes
                if (
                    bytes_taken >= TURN_BYTES_MAX
                    or len(requests) >= TURN_REQUESTS_MAX
                    or (not len(requests) & 31 and self.clock.monotonic_ms() - turn.now_ms >= TURN_MS_MAX)
                ):
                    break
            requests.append(pending)
            if self.stopped:
                turn.fail(pending, self._refusal())
                continue
            try:
                request = pending.request
                if self.deciders[type(request)](turn, pending, request) is DEFER:
                    requests.pop()
                    continue
            except StorageError as error:
                if turn.transaction is not None:
                    raise
                turn.fail(pending, error)  # nothing has been written, so the other requests can proceed
            except StreamlogError as error:
                turn.fail(pending, error)
            except Exception:
                turn.suspect = pending
                raise

    def _commit(self, turn: Turn, transaction: WriteTransaction) -> None:
        """Commit a turn's transaction and record how long its disk sync took.

        If a slow-disk fault is injected, start its delay instead of timing the sync.
        """
        transaction.may_defer_sync = self.journal is not None and self._may_defer_sync(turn)
        if self.commit_delay_ms:
            transaction.commit()
            turn.slow_commit_ms = self.clock.monotonic_ms()
            self._on_slow_commit()
        elif transaction.may_defer_sync:
            transaction.commit()
        else:
            self._time_sync(transaction.commit)

    def _time_sync(self, sync: Callable[[], None]) -> None:
        begun_ns = self.monotonic_ns()
        sync()
        if self.commit_times is not None:
            self.commit_times.update((self.monotonic_ns() - begun_ns) // 1_000 / 1_000)

    def after_storage_error(self, turn: Turn, error: StorageError) -> Turn:
        """Handle a storage error (disk full, map full, I/O) by failing the requests of the turn.

        Requests that free space stay in the inbox for a retry. If the turn had only such requests, they fail.
        """
        if self._is_committed(turn):
            return turn
        at_fault = [pending for pending in turn.requests if not self._frees(pending.request)]
        return self._refuse(turn, at_fault or turn.requests, error)

    def _refuse(self, turn: Turn, requests: list[Pending], error: Exception) -> Turn:
        """Return a replacement for a failed turn, which writes nothing and answers `requests` with `error`.

        The failed turn's other requests stay in the inbox, and are processed again.
        """
        failed_turn = Turn(turn.now_ms, turn.wall_ms, requests)
        for pending in requests:
            failed_turn.fail(pending, error)
        failed_turn.committed = True
        self.unfinished = failed_turn
        return failed_turn

    def finish(self, turn: Turn) -> None:
        """Apply a committed turn and deliver its replies. Idempotent."""
        for effect in turn.effects:
            effect()
        self._apply(turn)
        self.turns_total += 1  # after publishing: a thread that sees the new count sees the new views
        if turn.counts:
            # Cleared first, so that an interrupt loses counts instead of doubling them.
            counts = turn.counts
            turn.counts = []
            for count in counts:
                count()
        for pending in turn.requests:
            pending.taken = True
        replies = turn.replies
        times = self.request_times
        if len(replies) > 1:
            chain(replies)
        for pending, value, error in replies:
            if not pending.done:
                pending.reply = value
                if error is not None:
                    pending.error = error
                pending.done = True
                if times is not None and pending.posted_us:
                    times.count(pending)
            if pending.waiter is not None or pending.on_done is not None:
                self._notify(pending)
        inbox = self.inbox
        while inbox and inbox[0].taken:
            inbox.popleft()
        self.unfinished = None

    def answer(self, pending: Pending, value: object, error: BaseException | None = None) -> None:
        """Give a request its reply or error outside the normal end of a turn.

        An example is a request that waited for replication. This method is idempotent.
        """
        if not pending.done:
            pending.reply = value
            pending.error = error
            pending.taken = True
            pending.done = True
            if self.request_times is not None and pending.posted_us:
                self.request_times.count(pending)
        self._notify(pending)

    def _notify(self, pending: Pending) -> None:
        """Wake the thread that waits for a finished request, and queue the request's `on_done` callback.

        The callback runs after the turn. This method is idempotent.
        """
        if pending.waiter is not None and not pending.is_chained:
            pending.waiter.set()
        on_done = pending.on_done
        if on_done is not None:
            self.outbox.append(partial(on_done, pending))
            pending.on_done = None  # last, so that an interrupt repeats the callback instead of losing it

    def _break(self, turn: Turn, error: Exception) -> None:
        """Stop the handler and fail its requests.

        This is called when a committed turn could not be applied to the handler's state in memory.
        """
        self._broken = error
        for pending in turn.requests:
            self.answer(pending, None, self._refusal())
        self.unfinished = None
        self._stop()

    def _empty_outbox(self) -> None:
        outbox = self.outbox
        while outbox:
            try:
                callback = outbox[0]
                del outbox[0]  # not a call, so no signal or thread switch separates these two lines
            except IndexError:
                return  # another thread emptied the outbox
            try:
                callback()
            except BaseException as exc:
                if not self._fails_on_retry(callback, exc):
                    self._empty_outbox()
                    raise
                # The callback keeps failing (for example, there is no memory to start a thread). It is only a
                # best-effort wake-up and is unrelated to this caller, so ignore the error.

    def _fails_on_retry(self, callback: Callable[[], None], exc: BaseException) -> bool:
        """Call a callback again after it raised `exc`, to find the cause of the exception.

        The cause is either the callback itself or a signal handler. Return True if the callback keeps
        failing, so that the error is ignored. Return False if `exc` was an interrupt, such as Ctrl-C,
        which the caller must re-raise.
        """
        for _ in range(ATTEMPTS_MAX - 1):
            try:
                callback()
                return False
            except Exception:
                continue
            except BaseException:
                self.outbox.appendleft(callback)  # a second interrupt: leave it for the next caller
                raise
        return isinstance(exc, Exception)


def _do_nothing() -> None:
    pass


def _is_transient_internal(error: BaseException) -> bool:
    """Return whether an error is a transient internal one that rerunning the turn resolves.

    That is a MemoryError, or a collection that another thread changed during iteration.
    """
    return isinstance(error, MemoryError) or (
        type(error) is RuntimeError and str(error).endswith("during iteration")
    )
