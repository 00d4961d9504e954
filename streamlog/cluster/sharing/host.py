"""The owner's side of a shared directory: one thread reads the requests of all guests and runs their turn.

    guests --frames--> inboxes of the brokers --one turn--> status, replies, changed groups and partitions

Calls that may wait, such as creating a topic, run in threads of their own.

Invariants:

 1. A guest has at most one session. A new one replaces the old one, whose unread requests are dropped.
 2. A reply to a group request follows a view of the group that is at least as new as the reply.
 3. A guest that does not read gets only the replies to what it has already sent.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, Final

from streamlog.broker.requests import api
from streamlog.cluster.sharing import calls, frames, routing
from streamlog.cluster.sharing.commit_delay import CommitDelay, Writer
from streamlog.cluster.sharing.departures import Departures, load_transactions
from streamlog.cluster.sharing.direct_produce import write_directly
from streamlog.cluster.sharing.handlers import Handler, Workers, answers
from streamlog.cluster.sharing.host_watches import HostWatches
from streamlog.cluster.sharing.server import Server, Session
from streamlog.cluster.sharing.terms import (
    check_brokers,
    check_remembered,
    check_terms,
    check_version,
    remembered_of,
    terms_of,
    without_remembered,
)
from streamlog.core.cluster.cluster_image import TRANSACTION_STATE_TOPIC
from streamlog.errors import ConfigError, InvalidRequestError, NetworkError, StreamlogError
from streamlog.format.batch import parse_batch
from streamlog.runtime.activity import PROCESS
from streamlog.runtime.hooks import switch_interval
from streamlog.storage import guests

if TYPE_CHECKING:
    from streamlog.broker.turns.pending import Pending
    from streamlog.cluster.cluster import BrokerCluster
    from streamlog.cluster.sharing.transport import Listener, Transport

ACTIVE_MS: Final = 1_000
"""The time for which Python's thread switch interval stays shortened after another process's last request."""
CALLS_MAX: Final = 256
REFRESH_MS: Final = 50
RELAY_POLL_MS: Final = 20
RESTORE_MS: Final = 1_000
"""The interval at which the host checks that its socket has not been deleted."""


class _Guest:
    """The state that the host keeps for one connected guest."""

    def __init__(self, visitor: frames.Visitor, watches: HostWatches, status: frames.Status) -> None:
        self.incarnation = visitor.incarnation
        self.pid, self.terms = visitor.pid, visitor.terms
        self.producer_name = f"{PROCESS}{visitor.pid}"
        self.watches = watches
        self.status = status
        """The last `Status` frame that was sent to this guest."""
        self.group_requests: dict[int, Pending] = {}
        self.writer = Writer()


class Host(Server):
    """The server in the owner's process, which executes the requests of all guests of a shared directory."""

    def __init__(
        self,
        brokers: BrokerCluster,
        transport: Transport,
        listener: Listener,
        plugin: Callable[[str], Handler],
        hand_over: Callable[[int], bool],
        adopts: bool,
        restart_for: Callable[[frames.Terms], bool],
    ) -> None:
        """Create the host.

        Args:
            plugin: Returns the handler that a module provides.
            hand_over: Called with a visitor's priority. Returns whether the brokers are being closed for it.
            adopts: Whether this process accepts the options of the next owner.
            restart_for: Called with the first program's terms if they differ. Returns whether the brokers will close.
        """
        super().__init__(brokers.runtime, transport, listener, brokers.directory.location, [])
        self.workers = Workers(brokers.runtime, "streamlog-host-call")
        self._brokers = brokers
        self._terms = without_remembered(terms_of(brokers.sync, brokers.given_config))
        self._plugin = plugin
        self._hand_over, self._adopts, self._restart_for = hand_over, adopts, restart_for
        self._guests: dict[str, Session] = {}
        self._departures = Departures(brokers, self.workers.spawn)
        self._status = self._current_status()
        self._has_requests = False
        self._delay = CommitDelay()
        self._active_until_ms: int | None = None
        self._refresh_ms: int | None = None
        self._restore_ms, self._is_deleted = 0, False
        self._relay_numbers = count(1)
        self._relayed: dict[int, Callable[[frames.Answers], None]] = {}

    def start(self) -> None:
        self._brokers.metadata.on_change = self.wake
        if TRANSACTION_STATE_TOPIC in self._brokers.topics:
            self.workers.spawn(partial(load_transactions, self._brokers))
        super().start()

    # -- the loop --------------------------------------------------------------------------------------------

    def _run(self) -> None:
        try:
            super()._run()
        finally:
            switch_interval.restore(self)

    def _timeout_ms(self) -> int | None:
        timeout_ms = self._departures.timeout_ms()
        limit_ms = RESTORE_MS if self._refresh_ms is None else REFRESH_MS
        return limit_ms if timeout_ms is None else min(timeout_ms, limit_ms)

    def _after_reading(self) -> None:
        if self._has_requests:
            while (wait_ms := self._delay_ms()) and self._receive(wait_ms):
                pass
            routing.advance(self._brokers)

    def _delay_ms(self) -> int:
        return self._delay.wait_ms(self.runtime.clock.monotonic_us())

    def _note_request(self, guest: _Guest) -> None:
        """Record that a guest has sent a request that may write, so that the brokers run after this round of reading.

        A request from another process also shortens the thread switch interval, so that this thread gets the GIL
        sooner.
        """
        self._has_requests = True
        self._delay.arrived(guest.writer)
        if guest.incarnation != self._brokers.own_name and self.runtime.wakes_cost:
            if self._active_until_ms is None:
                switch_interval.shorten(self)
            self._active_until_ms = self.runtime.clock.monotonic_ms() + ACTIVE_MS

    def _current_status(self) -> frames.Status:
        brokers = self._brokers
        return frames.Status(brokers.is_replicated, brokers.leaders_version, brokers.metadata_version)

    def _before_replying(self) -> None:
        status = self._current_status()
        if status != self._status:
            self._status = status
            for session in self._guests.values():
                session.guest.watches.refresh()

    def _after_replying(self) -> None:
        now_us, journal = self.runtime.clock.monotonic_us(), self._brokers.journal
        now_ms = now_us // 1_000
        if self._has_requests:
            self._has_requests = False
            self._delay.committed(now_us, 0 if journal is None else journal.commit_sync_us)
        if self._active_until_ms is not None and now_ms >= self._active_until_ms:
            self._active_until_ms = None
            switch_interval.restore(self)
        is_due = self._refresh_ms is not None and now_ms >= self._refresh_ms
        if is_due:
            self._refresh_ms = None
        for session in self._guests.values():
            watches = session.guest.watches
            if is_due and watches.is_incomplete:
                watches.refresh()
            if not session.connection.is_blocked:
                self._send_status(session)
                watches.send_changes()
            if self._refresh_ms is None and watches.is_incomplete:
                self._refresh_ms = now_ms + REFRESH_MS
        self._departures.check()
        if now_ms >= self._restore_ms:
            self._restore_ms = now_ms + RESTORE_MS
            self._restore_socket()

    def _restore_socket(self) -> None:
        # Wait for a second check, because the whole directory may be in the middle of its deletion.
        was_deleted, self._is_deleted = self._is_deleted, self._listener.is_deleted()
        if was_deleted and self._is_deleted and self._brokers.directory.is_in_place():
            listener = self._transport.listen(self.location)
            self._poller.remove(self._listener)
            self._listener.close()
            self._listener, self._accepts_from_ms = listener, None
            self._poller.add(listener)

    def _send_status(self, session: Session) -> None:
        if session.guest.status is not self._status:
            session.guest.status = self._status
            self.send(session, self._status)

    def _drop(self, session: Session) -> None:
        super()._drop(session)
        guest = session.guest
        if guest is not None and self._guests.get(guest.incarnation) is session:
            del self._guests[guest.incarnation]
            guest.watches.close()
            self._departures.disconnected(guest.incarnation)

    def _handle(self, session: Session, frame: frames.Frame) -> None:
        if session.guest is None:
            if type(frame) is frames.Hello:
                self._greet(session, frame)
            else:
                super()._handle(session, frame)
        elif type(frame) is frames.Produce:
            self._produce(session, frame)
        elif type(frame) is frames.Coordinate:
            self._coordinate(session, frame)
        elif type(frame) is frames.Call:
            self._call(session, frame)
        elif type(frame) is frames.AwaitAccepted:
            self.later(partial(self._await_accepted, session, frame))  # after this round's turn
        elif type(frame) is frames.Answers:
            self._relayed.get(frame.number, bool)(frame)
        else:
            session.guest.watches.handle(frame)

    # -- admitting guests ------------------------------------------------------------------------------------

    def _greet(self, session: Session, hello: frames.Hello) -> None:
        brokers, pid = self._brokers, os.getpid()
        try:
            check_version(self.location, pid, hello.protocol, hello.version)
            visitor = frames.decode_value(hello.visitor, frames.Visitor)
            check_brokers(self.location, visitor.terms, len(brokers.metadata.image.brokers))
            if not self._adopts:
                check_terms(self.location, pid, visitor.terms, self._terms)
            self._check_remembered(visitor)
            if visitor.incarnation != brokers.own_name and self._hand_over(visitor.priority):
                raise EOFError  # the visitor tries again until there is a new owner
            self._check_terms(visitor.terms)
            brokers.record_opening(remembered_of(visitor.terms), cleans_on_close=not visitor.terms.adopts)
        except StreamlogError as error:
            self.send(session, frames.Rejected(error))
            session.connection.flush()
            raise EOFError from None
        if visitor.incarnation in self._guests:
            self._drop(self._guests[visitor.incarnation])
        producer_ids: list[int] = []
        with suppress(StreamlogError):  # on a full disk, a guest must still be able to delete topics
            producer_ids = calls.producer_ids(brokers, count=visitor.producer_ids_wanted)
        watches = HostWatches(brokers, self.wake, partial(self.send, session))
        session.guest = _Guest(visitor, watches, self._status)
        session.connection.frame_bytes_max = frames.FRAME_BYTES_MAX
        self._guests[visitor.incarnation] = session
        self._departures.connected(visitor.incarnation)
        self.send(session, frames.Welcome(pid, self._terms, self._status, producer_ids))

    def _check_terms(self, terms: frames.Terms) -> None:
        """Check that a connecting process has opened the directory with the same options as this owner.

        If they differ, raise ConfigError. If the owner will instead restart with the new options, raise EOFError,
        which closes the connection so that the process tries again.
        """
        try:
            check_terms(self.location, os.getpid(), terms, self._terms)
        except ConfigError:
            has_programs = any(not session.guest.terms.adopts for session in self._guests.values())
            if terms.adopts or has_programs or not self._restart_for(terms):
                raise
            raise EOFError from None

    def _check_remembered(self, visitor: frames.Visitor) -> None:
        """Raise ConfigError if a connecting process and a running one pass different values for a remembered option.

        A remembered option is one that the directory stores, so that later processes may omit it.
        """
        if not remembered_of(visitor.terms):
            return
        # A guest writes its file only after its admission, and may still be reconnecting after a takeover.
        others = [(session.guest.pid, session.guest.terms.options) for session in self._guests.values()]
        others += [(other.pid, other.terms[1]) for other in guests.live_guests(self.location) if other.terms]
        for pid, options in others:
            check_remembered(self.location, pid, visitor.terms, options)

    # -- requests --------------------------------------------------------------------------------------------

    def _produce(self, session: Session, frame: frames.Produce) -> None:
        try:
            entries = [
                (
                    entry.topic,
                    entry.partition,
                    parse_batch(entry.batch),
                    entry.transactional_id,
                    entry.joins_transaction,
                )
                for entry in frame.entries
            ]
        except StreamlogError as error:
            raise frames.MalformedFrameError(str(error)) from None

        is_first = not self._has_requests
        self._note_request(session.guest)
        is_alone = is_first and self._has_one_frame and not self._delay_ms()
        if is_alone and len(entries) == 1 and frame.acks and frame.end is None:
            written = write_directly(self._brokers, frame.entries[0], entries[0][2])
            if written is not None:
                self._before_replying()
                self._send_results(session, frame.number, entries, list(written))
                self._flush()
                return

        def on_results(results: list[api.Produced]) -> None:
            self.later(partial(self._send_results, session, frame.number, entries, results))

        produces = routing.produce(self._brokers, entries, frame.acks, frame.timeout_ms, on_results)
        if frame.end is not None:
            on_reply = partial(self._reply_later, session, frame.end.number, None)
            try:
                routing.end_transaction(self._brokers, frames.request_of(frame.end), produces, on_reply)
            except InvalidRequestError as error:
                on_reply(None, error)

    def _send_results(
        self, session: Session, number: int, entries: list[routing.Entry], results: list[api.Produced]
    ) -> None:
        name = session.guest.producer_name
        for entry, produced in zip(entries, results, strict=True):
            if produced.error is None:
                self._brokers.metrics.produced.add(name, entry[0], entry[2].record_count)
        self._send_status(session)
        self.send(session, frames.Results(number, results))

    def _coordinate(self, session: Session, frame: frames.Coordinate) -> None:
        try:
            request = frames.request_of(frame)
        except InvalidRequestError as error:
            return self._reply(session, frame.number, None, None, error)
        if type(request.event) is api.InitProducerId:
            self._brokers.metadata.transactional_ids[request.name] = session.guest.incarnation
        group_id = request.name if type(request) is api.GroupRequest else None
        self._note_request(session.guest)
        on_reply = partial(self._reply_later, session, frame.number, group_id)
        pending = routing.coordinate(self._brokers, request, on_reply)
        if pending is not None and group_id is not None:
            session.guest.group_requests[frame.number] = pending
        return None

    def _call(self, session: Session, frame: frames.Call) -> None:
        run = partial(
            self._run_call, session, frame.number, None, partial(calls.execute, self._brokers, frame)
        )
        if calls.is_quick(self._brokers, frame):
            run()
        elif self.workers.count() < CALLS_MAX:
            self.workers.spawn(run)
        else:
            error = NetworkError(f"the directory's owner is already executing {CALLS_MAX} calls")
            self._reply(session, frame.number, None, None, error)

    def _await_accepted(self, session: Session, frame: frames.AwaitAccepted) -> None:
        pending: Any = session.guest.group_requests.get(frame.request_number)
        if pending is None or self.workers.count() >= CALLS_MAX:
            return self._reply(session, frame.number, None, pending is None, None)
        group_id = pending.request.name

        def wait() -> bool:
            return self._brokers.coordinator.wait_until_accepted(group_id, pending)

        return self.workers.spawn(partial(self._run_call, session, frame.number, group_id, wait))

    def _run_call(self, session: Session, number: int, group_id: str | None, call: Callable[[], Any]) -> None:
        try:
            value = call()
        except Exception as error:
            self._reply_later(session, number, group_id, None, routing.for_guest(error))
        else:
            self._reply_later(session, number, group_id, value, None)

    def _reply_later(
        self, session: Session, number: int, group_id: str | None, value: Any, error: StreamlogError | None
    ) -> None:
        self.later(partial(self._reply, session, number, group_id, value, error))

    def _reply(
        self, session: Session, number: int, group_id: str | None, value: Any, error: StreamlogError | None
    ) -> None:
        self._send_status(session)
        if group_id is not None:
            session.guest.group_requests.pop(number, None)
            session.guest.watches.send_view(group_id)
        try:
            self.send(session, frames.Reply(number, frames.encode_value(value), error))
        except InvalidRequestError as failure:
            self.send(session, frames.Reply(number, b"", failure))

    # -- the thread of a relayed request ---------------------------------------------------------------------

    def _collect(self, ask: frames.Ask) -> frames.Answers | None:
        if ask.plugin is not None:
            name = ask.plugin
            return answers(0, [lambda request: self._plugin(name)(request)], ask.request)
        deadline_ms = self.runtime.clock.monotonic_ms() + ask.timeout_ms
        found: list[frames.Answers] = []
        own_name = self._brokers.own_name
        for guest in sorted(
            guests.live_guests(self.location), key=lambda guest: guest.incarnation != own_name
        ):
            if guest.has_handlers:
                answer = self._relay(guest, ask.request, deadline_ms)
                if answer is None:
                    return None
                found.append(answer)
        failed = [result for result in found if result.failure is not None]
        return (
            failed[0] if failed else frames.Answers(0, [value for result in found for value in result.values])
        )

    def _relay(
        self, guest: guests.GuestFile, request: dict[str, Any], deadline_ms: int
    ) -> frames.Answers | None:
        """Forward a request to one guest's handlers and wait for the answers, resending it if the guest reconnects.

        Return None if the host closes first.
        """
        number, waiter = next(self._relay_numbers), self.runtime.waiter()
        received: list[frames.Answers] = []

        def on_answers(frame: frames.Answers) -> None:
            received.append(frame)
            waiter.set()

        def ask() -> frames.Answers | None:
            asked = None
            while not received:
                session = self._guests.get(guest.incarnation)
                if self.closed:
                    return None
                if session is None and not guests.is_alive(self.location, guest.incarnation):
                    return received[0] if received else frames.Answers(0, [])
                if self.runtime.clock.monotonic_ms() >= deadline_ms:
                    return frames.Answers(0, [], f"process {guest.pid} is not responding", is_timeout=True)
                if session is not None and session is not asked and not session.connection.is_blocked:
                    asked = session
                    self.later(partial(self.send, session, frames.Relayed(number, request)))
                waiter.wait(RELAY_POLL_MS)
            return received[0]

        self._relayed[number] = on_answers
        try:
            return ask()
        finally:
            del self._relayed[number]
