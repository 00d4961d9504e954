"""A guest's connection to the owner, which looks like one broker to the dispatcher.

    put --> unsent --advance--> sent --reply--> done
              ^                  |
              +-- connection lost: find the next owner, or become it

Invariants:

 1. A request is sent again, in order, until it is answered or its sender stops waiting. Every request is safe
    to repeat: batches have sequence numbers, a first join has its member id, and `calls` recognizes repeats.
 2. One thread at a time receives. That is the link's thread or, to save a thread switch, a caller that is
    waiting for a reply.
 3. If an exception, such as Ctrl-C, interrupts receiving, the connection is broken and invariant 1 applies.
 4. While the owner does not read, requests stay in `_unsent`, from which abandoned ones are removed.

If this process runs the brokers, batches go straight into their inboxes.
"""

from collections.abc import Callable, Iterable
from functools import partial
from itertools import count
from typing import Any, Final, Protocol

import msgspec

from streamlog.broker.requests import api
from streamlog.broker.requests.commits import Commit
from streamlog.broker.turns.pending import Pending
from streamlog.cluster.deliveries import in_doubt
from streamlog.cluster.sharing import frames, routing
from streamlog.errors import (
    ClosedError,
    GroupIdNotFoundError,
    InvalidRequestError,
    NetworkError,
    ReentrantCallError,
    StreamlogError,
)
from streamlog.errors.kept_errors import drop_frames, fresh_copy, indefinite_copy
from streamlog.runtime import ERROR, Logger, Runtime, Task, interrupts_lock_holder, prefork
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.sharing.transport import Connection, Poller

WAIT_POLL_MS: Final = 50
"""A waiting thread rechecks its request at this interval, in case an interrupt such as Ctrl-C lost its wake-up."""
TICK_MS: Final = 1_000
SEARCH_MS: Final = 2
SEARCH_MS_MAX: Final = 32
FAILURES_MAX: Final = 3
"""After this many failures in a row to reach or replace the owner, waiting requests fail with the cause."""
FAILURE_PAUSE_MS: Final = 100
UNANSWERED: Final = "the cluster was closed before the directory's owner responded"


class Client(Protocol):
    """The callbacks that a `Link` needs from the guest that it belongs to."""

    def hello(self) -> frames.Hello: ...

    def subscriptions(self) -> Iterable[frames.Frame]:
        """Return the frames that register the guest's watches, which a new connection sends before any request."""

    def on_tick(self) -> None:
        """Do periodic maintenance. The link's thread calls this at most once per `TICK_MS`."""

    def on_frame(self, frame: Any) -> None:
        """Handle a frame that is not a reply."""

    def corrected(self, request: api.Produce, results: list[api.Produced]) -> list[api.Produced]:
        """Return the results to report for a Produce with failed batches, with misleading errors corrected."""


class AttachedEnd(msgspec.Struct, frozen=True):
    """A request to end a transaction that is sent in the same frame as the transaction's last batches.

    Unlike other requests, it fails when the connection is lost, because it cannot be resent without those batches.
    """

    request: api.TransactionRequest


class Link:
    """A guest's connection to the directory's owner. It resends unanswered requests, and its thread reconnects."""

    def __init__(
        self, runtime: Runtime, poller: Poller, client: Client, find_owner: Callable[[], Connection | None]
    ) -> None:
        """Create the link. `find_owner` makes one attempt to connect, taking over if there is no owner."""
        self.closed = False
        self.local: BrokerCluster | None = None
        """The directory's brokers if this process is the owner, or else None."""
        self.stands_by = False
        """Whether the link looks for an owner only rarely while it has no requests, as in a pre-fork server's master.
        """
        self._runtime = runtime
        self._clock = runtime.clock
        self._poller = poller
        self._client = client
        self._find_owner = find_owner
        self._decode = frames.decoder(frames.FromHost)
        self._lock = runtime.turn_lock()
        self._receiving = runtime.turn_lock()
        self._numbers = count(1)
        # A request's `token` counts its transmissions.
        self._requests: dict[int, Pending] = {}
        self._unsent: dict[int, Pending] = {}
        self._ends: dict[int, tuple[int, api.TransactionRequest]] = {}
        """The EndTxn requests that are attached to unsent Produce requests.

        The key is the number of a Produce that also ends a transaction. The value is the number and the
        request of its EndTxn.
        """
        self._connection: Connection | None = None
        """The connection to the host. It is None until the host has admitted this guest, and after a disconnection."""
        self._has_unflushed = False
        """Whether the connection may have queued frames that were not flushed.

        That happens when an exception interrupts sending.
        """
        self._rejection: StreamlogError | None = None
        self._borrower: int | None = None
        self._lent_until_ms = 0
        self._failures = self._upkeep_ms = 0
        self._task: Task | None = None
        self.admission = Pending(None)
        """A request that completes when a host first admits this guest.

        It fails if the guest cannot join the directory.
        """

    def start(self, connection: Connection | None) -> None:
        self._task = self._runtime.spawn("streamlog-link", partial(self._run, connection))

    def close(self) -> None:
        """Disconnect, and fail the unanswered requests. Idempotent."""
        self.closed = True
        self._poller.wake()
        if self._task is None or self._task.join():
            self._poller.close()
        self._fail_all(ClosedError(UNANSWERED))

    def reconnect(self) -> None:
        """Break the current connection, if there is one, so that the link's thread connects again."""
        connection = self._connection
        if connection is not None:
            connection.abort()
        self._poller.wake()

    @property
    def has_requests(self) -> bool:
        return bool(self._requests)

    # -- sending ---------------------------------------------------------------------------------------------

    def admit(self) -> None:
        """Raise ClosedError if the link is closed."""
        if self.closed:
            raise ClosedError("the cluster is closed; open it again with streamlog.open(...)")

    def put(self, pending: Pending) -> None:
        """Queue a request for the next `advance`. Idempotent, because the dispatcher's thread may put it too."""
        if self.stands_by:
            prefork.stop_if_reloading()
        with self._lock:
            number = next(self._numbers)
            if not pending.taken:
                self._requests[number] = self._unsent[number] = pending
                pending.taken = True
        if self.stands_by and self._connection is None:
            self._poller.wake()

    def post(self, request: object, on_done: Callable[[Pending], None] | None = None) -> Pending:
        """Send a request without waiting for the reply."""
        self.admit()
        pending = Pending(request, 0, on_done)
        self.put(pending)
        self.advance()
        return pending

    def attach(self, produce: Pending, request: api.TransactionRequest) -> Pending | None:
        """Make an EndTxn request travel in the same frame as `produce`, which is queued but unsent.

        Return the EndTxn's `Pending`. Return None if `produce` was already sent or has an EndTxn, or if
        there is no connection.
        """
        with self._lock:
            carrier = next((number for number, unsent in self._unsent.items() if unsent is produce), None)
            if carrier is None or carrier in self._ends or self._connection is None:
                return None
            number, pending = next(self._numbers), Pending(AttachedEnd(request))
            self._requests[number] = pending
            self._ends[carrier] = number, request
            return pending

    def number_of(self, pending: Pending) -> int | None:
        """Return the ID that identifies an unanswered request in frames.

        Return None if the request is no longer outstanding.
        """
        return next((number for number, request in self._requests.copy().items() if request is pending), None)

    def cancel(self, pending: Pending) -> None:
        """Forget a request whose caller has stopped waiting, so that it is not sent again.

        The request may already have been executed.
        """
        with self._lock:
            self._forget(self.number_of(pending) or 0)

    def send(self, data: bytearray) -> None:
        """Send an encoded frame that has no reply. It is dropped if there is no connection."""
        with self._lock:
            connection = self._connection
            if connection is not None:
                self._has_unflushed = True
                connection.queue(data)
                connection.flush()
                self._has_unflushed = False

    def advance(self) -> None:
        """Send the queued requests."""
        if self._unsent or self._has_unflushed:
            with self._lock:
                failed = self._send_unsent()
            for number, error in failed:
                self._complete(number, None, error)
        local = self.local
        if local is not None:
            routing.advance(local)

    def _send_unsent(self) -> list[tuple[int, StreamlogError]]:
        connection = self._connection
        failed: list[tuple[int, StreamlogError]] = []
        if connection is None or connection.is_blocked:
            return []
        self._has_unflushed = True
        for number, pending in self._unsent.copy().items():
            if pending.done or (pending.sent_items is not None and _is_abandoned(pending)):
                self._forget(number)
                continue
            pending.token += 1
            try:
                self._send_one(connection, number, pending)
            except InvalidRequestError as error:
                failed.append((number, error))
                if number in self._ends:
                    failed.append((self._ends[number][0], error))
            self._ends.pop(number, None)
            self._unsent.pop(number, None)
        connection.flush()
        self._has_unflushed = False
        return failed

    def _send_one(self, connection: Connection, number: int, pending: Pending) -> None:
        request: Any = pending.request
        frame: frames.Frame
        if type(request) is api.Produce:
            entries, end, local = _entries(pending), self._ends.get(number), self.local
            if local is not None:
                return self._produce_locally(local, number, request, entries, end)
            frame = frames.Produce(
                number,
                request.acks,
                request.timeout_ms,
                [
                    frames.ProduceEntry(entry[0], entry[1], entry[2].encode(), entry[3], entry[4])
                    for entry in entries
                ],
                None if end is None else frames.coordinate(*end),
            )
        elif type(request) is Commit:
            frame = frames.commit_frame(number, request)
        elif type(request) is frames.Call:
            frame = frames.Call(number, request.name, request.arguments, pending.token > 1)
        elif type(request) is frames.AwaitAccepted:
            frame = frames.AwaitAccepted(number, request.request_number)
        else:
            frame = frames.coordinate(number, request)
        return connection.queue(frames.encode(frame))

    def _produce_locally(
        self,
        local: BrokerCluster,
        number: int,
        request: api.Produce,
        entries: list[routing.Entry],
        end: tuple[int, api.TransactionRequest] | None,
    ) -> None:
        def on_results(results: list[api.Produced]) -> None:
            if self.local is local:  # otherwise the brokers are closing, and the request will be sent again
                self._on_results(number, results)

        produces = routing.produce(local, entries, request.acks, request.timeout_ms, on_results)
        if end is not None:
            routing.end_transaction(local, end[1], produces, partial(self._complete, end[0]))

    def _forget(self, number: int) -> None:
        self._requests.pop(number, None)
        self._unsent.pop(number, None)
        end = self._ends.pop(number, None)
        if end is not None:
            self._complete(end[0], None, NetworkError("the transaction's records were not sent in time"))

    # -- waiting ---------------------------------------------------------------------------------------------

    def wait(self, pending: Pending, timeout_ms: int) -> bool:
        """Wait until a request is done, and return whether it is."""
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        if self.local is None or type(pending.request) is not api.Produce:  # otherwise no frame will come
            self.receive_for(pending, timeout_ms)
        if pending.done and pending.waiter is None:
            return True
        waiter = pending.waiter = pending.waiter or self._runtime.waiter()
        while not pending.done:
            left_ms = deadline_ms - self._clock.monotonic_ms()
            if left_ms <= 0:
                return False
            if not waiter.wait(min(left_ms, WAIT_POLL_MS)):
                if self.closed:
                    raise ClosedError(UNANSWERED, indefinite=pending.token > 0)
                if interrupts_lock_holder():
                    raise ReentrantCallError(
                        "cannot wait for the directory's owner in a finalizer or signal handler that "
                        "interrupted streamlog while it held a lock"
                    )
                self.advance()
        waiter.set()  # another thread may be waiting for the same request
        return True

    def receive_for(self, pending: Pending, timeout_ms: int) -> None:
        """Read replies in the calling thread until `pending` is done, which saves a switch to the link's thread.

        This lasts at most `WAIT_POLL_MS`, and does nothing if another caller is already reading. The request may
        therefore still be unanswered afterwards.
        """
        connection, caller, now_ms = self._connection, self._runtime.caller(), self._clock.monotonic_ms()
        if connection is None or pending.done or timeout_ms <= 0 or self._receiving._is_owned():
            return
        if self._borrower not in (None, caller):
            return
        try:
            self._borrower = caller
            self._lent_until_ms = until_ms = now_ms + min(timeout_ms, WAIT_POLL_MS)
            if connection.lend(True):
                self._receive_until(connection, pending, until_ms)
        finally:
            self._borrower = None
            connection.lend(False)

    def _receive_until(self, connection: Connection, pending: Pending, until_ms: int) -> None:
        with self._receiving:
            pass  # the link's thread may be delivering the reply right now
        while not pending.done and not connection.is_broken:
            left_ms = until_ms - self._clock.monotonic_ms()
            if left_ms <= 0 or not connection.await_frames(left_ms):
                return
            with self._receiving:
                self._receive(connection)

    # -- receiving -------------------------------------------------------------------------------------------

    def _receive(self, connection: Connection) -> None:
        try:
            self._deliver(connection, connection.receive(self._decode))
        except EOFError, frames.MalformedFrameError:
            connection.abort()
        except BaseException:
            connection.abort()
            raise

    def _deliver(self, connection: Connection, received: list[Any]) -> None:
        for frame in received:
            kind = type(frame)
            if kind is frames.Results:
                self._on_results(frame.number, frame.results)
            elif kind is frames.Reply:
                self._on_reply(frame)
            elif kind is frames.Rejected:
                self._rejection = frame.error
            elif kind is frames.Welcome:
                self._on_welcome(connection, frame)
            else:
                self._client.on_frame(frame)

    def _on_welcome(self, connection: Connection, welcome: frames.Welcome) -> None:
        with self._lock:
            self._connection, self._failures = connection, 0
            self._client.on_frame(welcome)
            for frame in self._client.subscriptions():
                connection.queue(frames.encode(frame))
            connection.flush()
        self._client.on_frame(welcome.status)
        _finish(self.admission, welcome, None)
        self.advance()

    def _on_results(self, number: int, results: list[api.Produced]) -> None:
        pending = self._requests.get(number)
        if pending is None:
            return
        for produced in results:
            if produced.error is not None:
                if type(pending.request) is api.Produce:
                    results = self._client.corrected(pending.request, results)
                if pending.token > 1:
                    results = [in_doubt(result) for result in results]
                break
        self._complete(number, results, None)

    def _on_reply(self, reply: frames.Reply) -> None:
        pending = self._requests.get(reply.number)
        if pending is None:
            return
        request, error = pending.request, reply.error
        if isinstance(request, AttachedEnd):
            request = request.request
        value: Any = reply.value
        if isinstance(error, GroupIdNotFoundError) and pending.token > 1 and _deletes_group(request):
            value, error = None, None  # the first transmission deleted it
        elif error is None and isinstance(request, api.CoordinatorRequest):
            value = frames.reply_to(request, value)
        self._complete(reply.number, value if error is None else None, error)

    def _complete(self, number: int, value: object, error: StreamlogError | None) -> None:
        pending = self._requests.get(number)
        if pending is not None:
            _finish(pending, value, error)
            self._requests.pop(number, None)  # last, so that an interrupt cannot lose the request

    def _fail_all(self, error: StreamlogError) -> None:
        drop_frames(error)
        with self._lock:
            requests = list(self._requests.copy().items())
            self._unsent.clear()
            self._ends.clear()
        for number, pending in requests:
            self._complete(number, None, indefinite_copy(error) if pending.token else fresh_copy(error))
        _finish(self.admission, None, error)

    # -- the link's thread -----------------------------------------------------------------------------------

    def _run(self, connection: Connection | None) -> None:
        pause_ms = SEARCH_MS
        while not self.closed or connection is not None:
            try:
                connection = connection or self._find_owner()
                begun_ms = self._clock.monotonic_ms()
                if connection is not None and self._use(connection):
                    pause_ms = SEARCH_MS
                    if self._clock.monotonic_ms() - begun_ms >= SEARCH_MS_MAX:
                        continue  # otherwise pause, in case a request makes the host disconnect every time
            except Exception as error:
                if not isinstance(error, StreamlogError) and not self.closed:
                    Logger().log(ERROR, "the connection to a directory's owner failed", exc_info=error)
                self._on_failure(routing.for_guest(error) or NetworkError())
                pause_ms = FAILURE_PAUSE_MS
            finally:
                connection = None
            if not self.closed:
                self._drop_abandoned()
                self._poller.wait(TICK_MS if self.stands_by and not self._requests else pause_ms)
                pause_ms = min(pause_ms + 1, SEARCH_MS_MAX)

    def _on_failure(self, error: StreamlogError) -> None:
        self._failures += 1
        if self._failures >= FAILURES_MAX or not self.admission.done:
            self._fail_all(error)
        if self.admission.error is not None:
            self.closed = True  # the opening has failed

    def _use(self, connection: Connection) -> bool:
        """Greet the host on a new connection, and receive its frames until the connection breaks or the link is closed.

        Return whether the host admitted this guest. If the host rejected it, raise the host's error.
        """
        try:
            self._poller.add(connection)
            connection.queue(frames.encode(self._client.hello()))
            connection.flush()
            self._attend_until_broken(connection)
            rejection, self._rejection = self._rejection, None
            if rejection is not None:
                raise rejection
            return self._connection is connection
        finally:
            self._disconnect(connection)

    def _attend_until_broken(self, connection: Connection) -> None:
        while not (self.closed or connection.is_broken):
            self._attend(connection)

    def _attend(self, connection: Connection) -> None:
        is_ready = bool(self._poller.wait(TICK_MS))
        if self._borrower is not None and self._clock.monotonic_ms() > self._lent_until_ms + TICK_MS:
            self._borrower = None  # repeated interrupts kept the caller from returning the connection
        if connection.is_blocked:
            connection.flush()
            self._drop_abandoned()
        if self._borrower is None:
            if not is_ready:
                connection.lend(False)
            with self._receiving:
                if self._borrower is None:
                    self._receive(connection)
        elif is_ready:
            self._runtime.give_way()
        if self._unsent or not is_ready:
            self.advance()
        if self._clock.monotonic_ms() >= self._upkeep_ms:
            self._upkeep_ms = self._clock.monotonic_ms() + TICK_MS
            self._client.on_tick()

    def _drop_abandoned(self) -> None:
        with self._lock:
            for number in sorted(
                number for number, produce in self._unsent.items() if _is_abandoned(produce)
            ):
                self._forget(number)

    def _disconnect(self, connection: Connection) -> None:
        connection.abort()
        with self._receiving, self._lock:
            self._connection = None
            connection.close()
            ends = self._queue_again()
        for number in ends:
            self._complete(number, None, NetworkError("the connection to the directory's owner was lost"))

    def _queue_again(self) -> list[int]:
        """Queue all unanswered requests for resending after a disconnection.

        Return the IDs of the EndTxn requests that were attached to a Produce. They cannot be resent, so the caller
        fails them.
        """
        requests = self._requests.copy()
        ends = [number for number, request in requests.items() if type(request.request) is AttachedEnd]
        self._unsent = {number: request for number, request in requests.items() if number not in ends}
        self._ends.clear()
        return ends


def _finish(pending: Pending, value: object, error: StreamlogError | None) -> None:
    if not pending.done:
        pending.reply, pending.error = value, error
        pending.done = True
    if pending.waiter is not None:
        pending.waiter.set()
    if pending.on_done is not None:
        pending.on_done(pending)


def _entries(pending: Pending) -> list[routing.Entry]:
    """Return the batches of a Produce request, each with its transactional ID and whether its partition must join it."""
    entries: list[routing.Entry] = []
    request: Any = pending.request
    for (topic, number, batch), item in zip(request.entries, pending.sent_items, strict=True):
        identity = item.delivery.produce.identity
        if identity is not None and identity.is_transactional:
            entries.append(
                (topic, number, batch, identity.transactional_id, item.key not in identity.partitions)
            )
        else:
            entries.append((topic, number, batch, None, False))
    return entries


def _is_abandoned(pending: Pending) -> bool:
    """Return whether a Produce no longer needs to be sent, because the dispatcher has timed it out.

    The dispatcher has then failed its batches, or has put them into a new request.
    """
    for item in pending.sent_items or ():
        if item.request is pending:
            return False
    return pending.sent_items is not None


def _deletes_group(request: object) -> bool:
    return type(getattr(request, "event", None)).__name__ in ("DeleteGroup", "DeleteShareGroup")
