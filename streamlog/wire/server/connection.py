"""A client connection, which reads requests and sends their responses in the same order.

    socket --> FrameReader --> queued frames --> requests in progress (`Exchange`) --> responses --> socket

As in Kafka, a connection handles one request at a time, so a JoinGroup that waits for other members delays
the requests after it. There are two exceptions:

- Consecutive Produce requests run concurrently. A client has up to five in flight, and the broker should
  write them in one LMDB transaction (group commit). If a Produce must first add partitions to its
  transaction, later requests wait for it, because overtaking it would reorder records.
- If a small response is ready immediately, the next request starts before it is sent, and the responses are
  sent together. This helps librdkafka, which requests metadata twice from a new broker and abandons the
  connection after the first response. If the second arrives too late, librdkafka reconnects 50 ms later.

Invariants:
 1. Responses are sent in request order.
 2. The socket is not read while more than WAITING_BYTES_MAX of requests await a response, or more than
    SENDING_BYTES_MAX of responses are unsent, so TCP applies backpressure to the client. In the second case
    no request is started either. The first limit includes Produce requests that wait for replication.
 3. A connection's buffers count towards the memory limit of all clients. While that limit is reached, the
    connection may have to wait (see `memory`).
 4. A client that exceeds a quota gets its response immediately. No request is then read or started until
    the throttle time in that response has passed (KIP-219).
 5. A closed connection sends nothing and holds no references, but the effects of its requests remain. If the
    client closes it, all received requests are started first, because with acks=0 a client does not wait for
    responses.
"""

from collections import deque
from selectors import EVENT_READ, EVENT_WRITE
from typing import Any, Final
lazy import socket

from streamlog.errors import IllegalSaslStateError, StreamlogError, UnsupportedVersionError
from streamlog.runtime import DEBUG, ERROR, Logger
from streamlog.runtime.platform.sockets import buffer_sender
from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.handlers.requests import PRODUCE
from streamlog.wire.protocol.frames import FrameReader
from streamlog.wire.security.security import (
    ANONYMOUS,
    FAILED_AUTHENTICATION_DELAY_MS,
    UNAUTHENTICATED_FRAME_BYTES_MAX,
)
lazy from streamlog.wire.server.endpoint import Endpoint
lazy from streamlog.wire.server.listener import Listener
lazy from streamlog.wire.server.reactor import Timer

_LOGGER = Logger()
WAITING_BYTES_MAX: Final = 16 * 1024 * 1024
SENDING_BYTES_MAX: Final = 1024 * 1024
MAPPED: Final = "::ffff:"
"""The prefix with which a dual-stack socket reports IPv4 addresses."""
BATCHED_RESPONSES_MAX: Final = 8
"""The maximum number of small responses that are held back and sent together after an event loop pass."""
BUFFERS_MAX: Final = 512
"""The maximum number of buffers per `sendmsg` call (IOV_MAX is 1,024)."""


class Connection:
    """A client connection. It belongs to the reactor thread."""

    def __init__(self, endpoint: Endpoint, sock: socket.socket, host: str) -> None:
        self.endpoint = endpoint
        self.listener: Listener = endpoint.listener
        self.host = host
        self.client_id = ""
        """The client ID of the most recent request."""
        self.closed = False
        self.used_us: int = self.listener.traffic.clock_us()
        """The time of the most recent request."""
        self.watches: Any = None
        """The partitions that this connection's fetches watch (see `fetching`)."""
        self.blocks_later_requests = False
        """Whether the last Produce has not reached its broker yet, in which case later requests must wait."""
        self._socket, self._send_buffers = sock, buffer_sender(sock)
        self.authentication = self.listener.security.authentication()
        """The SASL state, or None if the listener does not require SASL."""
        self._reader = FrameReader(self.listener.options.frame_bytes_max)
        self._waiting_bytes_max = WAITING_BYTES_MAX
        if self.authentication is not None:
            self._reader.frame_bytes_max = min(self._reader.frame_bytes_max, UNAUTHENTICATED_FRAME_BYTES_MAX)
            self._waiting_bytes_max = UNAUTHENTICATED_FRAME_BYTES_MAX
        self._frames: deque[memoryview] = deque()
        self._waiting_bytes = 0
        self._exchanges: deque[Exchange] = deque()
        self._sending: deque[memoryview] = deque()
        self._sending_bytes = 0
        self.built_response_bytes = 0
        """The size of a finished response with records that is not in `_sending` yet."""
        self.held_bytes = 0
        """The memory usage last reported to `memory`."""
        self._events = 0
        self._is_ignored = False
        self._is_disconnected = False
        """Whether the client has disconnected while some of its requests have not started yet."""
        self._muted: Timer | None = None
        self.watch()

    def __repr__(self) -> str:
        return (
            f"<Connection {self.host} of broker {self.endpoint.broker_id}{' closed' if self.closed else ''}>"
        )

    @property
    def is_idle(self) -> bool:
        """Whether no request is in progress.

        Requests queued on a throttled connection do not count. Its socket is not read, so only the idle
        timeout can close it if the client has disconnected.
        """
        return not (self._exchanges or self._sending or (self._frames and self._muted is None))

    @property
    def unfinished_bytes(self) -> int:
        """The number of bytes received so far for an incomplete request."""
        return self._reader.buffered_bytes

    @property
    def is_reading(self) -> bool:
        """Whether the socket is currently being read."""
        return bool(self._events & EVENT_READ)

    @property
    def own_host(self) -> str:
        """The local address that the client connected to."""
        try:
            address: str = self._socket.getsockname()[0]
        except OSError:
            return ""  # the socket was just closed, so the response is never sent
        return address.removeprefix(MAPPED)

    @property
    def principal(self) -> str:
        """The client's principal as ACLs name it, such as "User:alice"."""
        if self.authentication is not None:
            return self.authentication.principal or ANONYMOUS
        return getattr(self._socket, "principal", "") or ANONYMOUS  # from a client certificate

    @property
    def is_trusted(self) -> bool:
        """Whether the client has completed the required TLS handshake and SASL authentication."""
        return getattr(self._socket, "is_ready", True) and (
            self.authentication is None or self.authentication.is_done
        )

    def trust(self) -> None:
        """Lift the limits on request size and queued bytes that apply before authentication."""
        self._waiting_bytes_max = WAITING_BYTES_MAX
        self._reader.frame_bytes_max = self.listener.options.frame_bytes_max

    # -- receiving -------------------------------------------------------------------------------------------

    def on_event(self, events: int) -> None:
        """Handle a socket that has become readable or writable."""
        if events & EVENT_WRITE and not self.closed:
            self._send()
            self.handle_waiting()
            self.watch()
        if events & EVENT_READ and not self.closed:
            self._receive()

    def _receive(self) -> None:
        size_bytes = self.listener.memory.may_receive(self)
        if not size_bytes:
            return self.watch()
        try:
            data = self._socket.recv(size_bytes)
        except BlockingIOError, InterruptedError:
            return
        except OSError as error:
            return self._on_disconnect(f"socket error: {error}")
        if not data:
            return self._on_disconnect("closed by the client")
        self.listener.traffic.bytes_received += len(data)
        try:
            frames = self._reader.feed(data)
        except StreamlogError as error:
            return self.end(str(error), is_client_error=True)
        if frames:
            self._frames.extend(frames)
            self._waiting_bytes += sum([len(frame) for frame in frames])
            self.handle_waiting()
            if self._waiting_bytes >= self._waiting_bytes_max:
                self.watch()
        self._count_memory()

    def handle_waiting(self) -> None:
        """Start the queued requests that are allowed to run now."""
        frames, exchanges = self._frames, self._exchanges
        while frames and not self.closed and self._muted is None and self._sending_bytes < SENDING_BYTES_MAX:
            frame = frames[0]
            if exchanges and (self.blocks_later_requests or not _may_follow(frame, exchanges)):
                return
            broker = self.endpoint.broker()
            if broker is None:
                return self.close("the broker is down")
            if broker.paused:
                return self.endpoint.hold(self)
            frames.popleft()
            self.used_us = self.listener.traffic.clock_us()
            try:
                exchange = self.listener.requests.read(self, broker, frame)
            except IllegalSaslStateError as error:
                return self._reject(str(error))
            except StreamlogError as error:
                if isinstance(error, UnsupportedVersionError):
                    self.listener.rejections.add_unsupported(self, str(error))
                return self.end(str(error), is_client_error=True)
            except Exception as error:  # a server error; without this the client would wait forever
                _LOGGER.log(ERROR, "%r: failed to start a request", self, exc_info=error)
                return self.end("failed to start a request")
            exchange.size_bytes = len(frame)
            exchanges.append(exchange)
            self.listener.requests.handle(exchange)
        if self._is_disconnected and not frames:
            self.close("closed by the client")

    def _on_disconnect(self, reason: str) -> None:
        """Handle a disconnect. Close the connection once all received requests have started."""
        if not self._frames:
            return self.close(reason)
        self._is_disconnected = self._is_ignored = True
        self._sending.clear()
        self._sending_bytes = 0
        if self.watches is not None:
            self.watches.finish_now()
        self.watch()
        return self.handle_waiting()

    def _reject(self, reason: str) -> None:
        """Stop reading, and close after a delay that keeps the client from reconnecting in a tight loop."""
        self._is_ignored = True
        self._frames.clear()
        self.watch()
        self.listener.reactor.later(
            FAILED_AUTHENTICATION_DELAY_MS, lambda: self.close(reason, is_client_error=True)
        )

    # -- sending ---------------------------------------------------------------------------------------------

    def send_responses(self) -> None:
        """Send the finished responses that are next in order, then start the requests waiting for them."""
        if self._queue_responses():
            self._send()
        if self.closed:
            return
        if self._frames:
            self.handle_waiting()
        self.watch()

    def _queue_responses(self) -> bool:
        """Move finished responses to the send queue, and return whether any data was added."""
        exchanges = self._exchanges
        has_more = False
        while exchanges and exchanges[0].is_answered:
            answered = exchanges.popleft()
            if len(answered.buffers) > 1:
                self.built_response_bytes = 0
            self._waiting_bytes -= answered.size_bytes
            if answered.throttle_ms:
                self._mute(answered.throttle_ms)
            for buffer in answered.buffers if not self._is_disconnected else ():
                # A response that ends with records has an empty last buffer, which would never leave the
                # queue.
                if buffer:
                    self._sending.append(memoryview(buffer))
                    self._sending_bytes += len(buffer)
                    has_more = True
        return has_more

    def _mute(self, throttle_ms: int) -> None:
        """Pause the connection. The latest throttle time wins, because it includes earlier usage."""
        if self._muted is not None:
            self._muted.cancel()
        self._muted = self.listener.reactor.later(throttle_ms, self._unmute)

    def _unmute(self) -> None:
        self._muted = None
        self.handle_waiting()
        self.watch()

    def _send(self) -> None:
        sending = self._sending
        while sending:
            try:
                if len(sending) == 1:
                    sent = self._socket.send(sending[0])
                else:
                    sent = self._send_buffers([sending[i] for i in range(min(len(sending), BUFFERS_MAX))])
            except BlockingIOError, InterruptedError:
                break
            except OSError as error:
                return self.close(f"socket error: {error}")
            self._sending_bytes -= sent
            self.listener.traffic.bytes_sent += sent
            if not self._sending_bytes:
                return sending.clear()
            while sent:
                first = sending[0]
                if len(first) > sent:
                    sending[0] = first[sent:]
                    break
                sent -= len(first)
                sending.popleft()

    def watch(self) -> None:
        """Update the socket events that the reactor watches for this connection."""
        if self.closed:
            return
        self._count_memory()
        events = EVENT_WRITE if self._sending else 0
        if self._is_ignored or self._muted is not None or self.listener.memory.is_waiting(self):
            pass
        elif self._waiting_bytes < self._waiting_bytes_max and self._sending_bytes < SENDING_BYTES_MAX:
            events |= EVENT_READ
        if events != self._events:
            self._events = events
            if not events & EVENT_READ:
                self.listener.memory.stopped_reading(self)
            if events:
                self.listener.reactor.watch(self._socket, events, self.on_event)
            else:
                self.listener.reactor.unwatch(self._socket)

    def count_response(self, size_bytes: int) -> None:
        """Count a Fetch response towards the memory limit now, so that the next one fits in the remainder."""
        self.built_response_bytes = size_bytes
        self._count_memory()

    def _count_memory(self) -> None:
        held_bytes = (
            self._reader.buffered_bytes
            + self._waiting_bytes
            + self._sending_bytes
            + self.built_response_bytes
        )
        if held_bytes != self.held_bytes and not self.closed:
            self.listener.memory.hold(self, held_bytes)

    def end(self, reason: str, *, is_client_error: bool = False) -> None:
        """Close the connection after a failed request. First send the finished responses to earlier ones."""
        if self._queue_responses():
            self._send()
        self.close(reason, is_client_error=is_client_error)

    def close(self, reason: str, *, is_client_error: bool = False) -> None:
        """Close the connection. If `is_client_error` is true, log that the client sent invalid data."""
        if self.closed:
            return
        self.closed = True
        _LOGGER.log(DEBUG, "%r: %s", self, reason)
        if is_client_error:
            self.listener.rejections.add(self, reason)
        self.listener.reactor.unwatch(self._socket)
        self._socket.close()
        self._reader.discard()
        self._frames.clear()
        self._sending.clear()
        self._exchanges.clear()
        if self._muted is not None:
            self._muted.cancel()
        if self.watches is not None:
            self.watches.close()
        self.listener.memory.hold(self, 0)
        self.endpoint.on_closed(self)


def _may_follow(frame: memoryview, exchanges: deque[Exchange]) -> bool:
    """Return whether a request may start before the responses to earlier ones have been sent."""
    last = exchanges[-1]
    if last.api_key == PRODUCE:
        return len(frame) > 1 and frame[0] == 0 and frame[1] == PRODUCE
    is_small = last.is_answered and len(last.buffers) == 1  # a response without records
    return is_small and not last.throttle_ms and len(exchanges) < BATCHED_RESPONSES_MAX
