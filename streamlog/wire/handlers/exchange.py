r"""A client request and its response.

    Connection --frame--> Exchange --handler--> answer(message)      now or later, from any thread
                                            \-> answer(None)         acks=0: nothing is sent

A connection sends responses in request order, regardless of the order in which they become ready.
"""

from functools import partial
from typing import Any, Final
lazy from collections.abc import Callable

from streamlog.broker.turns.pending import Pending
from streamlog.errors import (
    ClosedError,
    InvalidRegularExpressionError,
    NetworkError,
    StreamlogError,
    UnsupportedAssignorError,
    UnsupportedSaslMechanismError,
    UnsupportedVersionError,
    error_class,
)
from streamlog.runtime import ERROR, INFO, Logger
from streamlog.wire.protocol.codec import APIS, Message, encode_response
lazy from streamlog.broker.broker import Broker
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.wire.server.connection import Connection
lazy from streamlog.wire.server.listener import Listener

_LOGGER = Logger()
API_VERSIONS: Final = 18
UNSUPPORTED_CODES: Final = frozenset(
    kind.code
    for kind in (
        UnsupportedVersionError,
        UnsupportedSaslMechanismError,
        UnsupportedAssignorError,
        InvalidRegularExpressionError,
    )
)


class Exchange:
    """The argument of a handler: the request, its connection and the methods for responding."""

    __slots__ = ("connection", "broker", "api_key", "version", "correlation_id", "client_id", "message",
                 "buffers", "is_answered", "begun_us", "size_bytes", "amend", "throttle_ms")  # fmt: skip

    def __init__(
        self,
        connection: Connection,
        broker: Broker,
        api_key: int,
        version: int,
        correlation_id: int,
        client_id: str | None,
        message: Message,
    ) -> None:
        self.connection = connection
        self.broker = broker
        self.api_key = api_key
        self.version = version
        self.correlation_id = correlation_id
        self.client_id = client_id or ""
        self.message = message
        self.buffers: list[Any] = []
        self.is_answered = False
        self.begun_us = connection.used_us
        self.size_bytes = 0
        self.amend: Callable[[Message], None] | None = None
        """A function that adds the denied parts of the request to the response (see `authorization`)."""
        self.throttle_ms = 0
        """The time for which the connection is paused after this response."""

    def __repr__(self) -> str:
        state = "answered" if self.is_answered else "open"
        return f"<Exchange api={self.api_key} v{self.version} of {self.connection!r} {state}>"

    @property
    def listener(self) -> Listener:
        return self.connection.listener

    @property
    def cluster(self) -> BrokerCluster:
        return self.connection.listener.cluster

    def answer(self, message: Message | None) -> None:
        """Queue the response, or send nothing if `message` is None. Call this once, from any thread."""
        assert not self.is_answered, self
        if message is not None:
            if self.amend is not None:
                self.amend(message)
            code = message.get("error_code", 0)
            if code in UNSUPPORTED_CODES and self.api_key != API_VERSIONS:  # there it is part of negotiation
                self._note_unsupported(message.get("error_message") or error_class(code).__name__)
            self.buffers = encode_response(self.api_key, self.version, self.correlation_id, message)
            # Only a Fetch response with records has several buffers, and those are always built in the
            # reactor thread.
            if len(self.buffers) > 1:
                self.connection.count_response(sum(map(len, self.buffers)))
        listener = self.connection.listener
        if listener.cluster.metadata.image.client_quotas:
            listener.throttle.answered(self, message)
        listener.traffic.answered(self, message)
        self.is_answered = True
        listener.schedule_responses(self.connection)

    def _note_unsupported(self, reason: str) -> None:
        request = f"{APIS[self.api_key].name} version {self.version}"
        self.listener.rejections.add_unsupported(self.connection, f"{request}: {reason}")

    def drop(self, reason: str) -> None:
        """Close the connection instead of responding. Can be called from any thread."""
        connection = self.connection
        connection.listener.reactor.soon(lambda: connection.end(reason))

    def fail(self, error: Exception) -> None:
        """Close the connection after a handler raised, so that the client does not wait. Thread-safe."""
        if isinstance(error, (ClosedError, NetworkError)):  # the broker is down
            return self.drop(f"the broker is down: {error}")
        level = INFO if isinstance(error, StreamlogError) else ERROR
        _LOGGER.log(level, "%r failed", self, exc_info=error)
        return self.drop("a request failed")

    def answering(
        self, done: Callable[[Any], Message], failed: Callable[[StreamlogError], Message]
    ) -> Callable[[Pending], None]:
        """Return an `on_done` callback for `put` that responds with the request's result or error."""

        def answered(pending: Pending) -> None:
            error = pending.error
            if error is None:
                self.answer(done(pending.reply))
            elif isinstance(error, StreamlogError):
                if error.facts.get("is_unsupported"):  # the response has no top-level code that shows this
                    self._note_unsupported(str(error))
                self.answer(failed(error))
            else:
                self.drop(f"the broker failed to process a request: {error!r}")

        return answered

    def put(
        self,
        request: object,
        on_done: Callable[[Pending], None],
        cost_bytes: int = 0,
        broker: Broker | None = None,
    ) -> None:
        """Submit a request to a broker, which processes it at the end of this iteration of the event loop.

        If the broker goes down in the meantime, the connection is closed, as it would be by a killed broker,
        and the client retries.

        Args:
            on_done: The completion callback. It always runs in the reactor thread, even if an application
                thread processed the request. In an application thread, an exception from a signal handler
                could interrupt the callback and affect the client.
            broker: Defaults to the broker that received the request.

        Raises:
            ClosedError, NetworkError: The broker is already down.
        """
        listener = self.connection.listener
        reactor = listener.reactor
        is_notified = False

        def notify(pending: Pending) -> None:
            nonlocal is_notified
            if is_notified:
                return None  # a duplicate call, because the thread that processed the request was interrupted
            is_notified = True
            if isinstance(pending.error, (ClosedError, NetworkError)):
                return self.fail(pending.error)
            try:
                return on_done(pending)
            except Exception as error:
                return self.fail(error)

        def done(pending: Pending) -> None:
            if reactor.is_here:
                notify(pending)
            else:
                reactor.soon(partial(notify, pending))

        target = broker or self.broker
        pending = Pending(request, cost_bytes, done)
        target.admit()
        target.put(pending)
        if reactor.is_here:
            listener.schedule_turns(target)
        else:
            target.advance()
