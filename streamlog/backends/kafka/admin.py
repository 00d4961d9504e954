"""Send admin requests to a Kafka cluster without depending on any one broker.

librdkafka sends most admin requests to the broker that the last metadata response named as the controller. In
KRaft mode that is a random broker. If the broker is dead, librdkafka waits for it and does not refresh its
metadata, so the client stays stuck. The same happens with cached partition leaders and group coordinators.

`Admin.ask` therefore repeats an unanswered request on a new client, which discovers the cluster from scratch.
Earlier attempts stay open, so a broker that is merely slow can still respond. The client that responds first
is kept.

Invariants:
 1. Only requests that are safe to repeat are repeated. `Admin.change` sends its request once.
 2. Clients with unanswered requests are dropped when a call ends, so they do not send those requests much
    later.
"""

from collections.abc import Callable, Mapping
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import suppress
from typing import Any, Final

from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import ConfigResource

from streamlog.backends.kafka.failures import kafka_error_of
from streamlog.backends.kafka.handles import AdminClient
from streamlog.errors import StreamlogTimeoutError
lazy from streamlog.backends.kafka.connection import Connection

NEW_CLIENT_MS_MIN: Final = 500
NEW_CLIENT_MS_MAX: Final = 3_000
"""Bounds on the delay before retrying with a new client, which is a quarter of the time waited so far."""
REFRESH_SECONDS: Final = 0.5
RETRY_BACKOFF_MS: Final = 20
WATCH_MS: Final = 100
TRANSIENT: Final = frozenset(
    {
        KafkaError._ALL_BROKERS_DOWN,
        KafkaError._DESTROY_BROKER,
        KafkaError._TIMED_OUT,
        KafkaError._TIMED_OUT_QUEUE,
        KafkaError._TRANSPORT,
        KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
        KafkaError.COORDINATOR_NOT_AVAILABLE,
        KafkaError.FENCED_LEADER_EPOCH,
        KafkaError.NOT_COORDINATOR,
        KafkaError.NOT_LEADER_FOR_PARTITION,
        KafkaError.OFFSET_NOT_AVAILABLE,
        KafkaError.UNKNOWN_LEADER_EPOCH,
    }
)
"""Errors that mean that the request reached no broker, the wrong one, or a leader that is still taking over."""


class Admin:
    """A wrapper that replaces its librdkafka admin client when that is stuck waiting for a dead broker."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._client: AdminClient | None = None

    @property
    def client(self) -> AdminClient:
        """The client that received the last response, or a new one."""
        client = self._client
        if client is None:
            client = self._client = self._new_client()
        return client

    def close(self) -> None:
        """Destroy the client now. Its threads would otherwise keep reconnecting until a full garbage collection."""
        self._client = None

    def _new_client(self) -> AdminClient:
        # Whatever the connection's options say, refreshing a topic's metadata must not create the topic.
        return self._connection.create_client(AdminClient, {}, {"allow.auto.create.topics": False})

    def ask(self, request: Callable[[AdminClient], Future[Any]], context: str, **facts: Any) -> Any:
        """Send a request that is safe to repeat and return its result.

        Args:
            request: Sends the request with the given client. May be called several times.
            context: The beginning of the error message.
            facts: Attributes to set on the error, if one is raised.

        Raises:
            StreamlogError: The request failed, or no broker responded within `request_timeout_ms`.
        """
        [future] = self.ask_all(lambda client: {None: request(client)}, context, **facts).values()
        return self._connection.result(future, context, **facts)

    def ask_all[K](
        self,
        request: Callable[[AdminClient], Mapping[K, Future[Any]]],
        context: str,
        *,
        timeout_ms: int | None = None,
        watch: Callable[[AdminClient], None] | None = None,
        **facts: Any,
    ) -> Mapping[K, Future[Any]]:
        """Like `ask`, for a request with several results. Return its futures, all of them completed.

        Args:
            timeout_ms: Defaults to `request_timeout_ms`.
            watch: Called regularly with each client that has no response yet. May raise to end the wait.
        """
        attempts: list[_Attempt] = []
        try:
            return self._first_response(attempts, request, context, timeout_ms, watch, facts)
        finally:
            # A traceback must not keep the clients alive: the garbage collector could then destroy a client
            # from one of that client's own threads, which librdkafka does not allow.
            for attempt in attempts:
                attempt.client = None
            if self._connection.closed:  # by another thread, during the request
                self.close()

    def _first_response[K](
        self,
        attempts: list[_Attempt],
        request: Callable[[AdminClient], Mapping[K, Future[Any]]],
        context: str,
        timeout_ms: int | None,
        watch: Callable[[AdminClient], None] | None,
        facts: dict[str, Any],
    ) -> Mapping[K, Future[Any]]:
        """Add to `attempts` until one of them gets a final response, and return its futures."""
        connection = self._connection
        clock = connection.runtime.clock
        began_ms = clock.monotonic_ms()
        deadline_ms = began_ms + (connection.request_ms if timeout_ms is None else timeout_ms)
        new_client_ms = began_ms + NEW_CLIENT_MS_MIN
        failed: Mapping[K, Future[Any]] | None = None
        attempts.append(_Attempt(self.client, request))
        while True:
            wait_ms = min(min(deadline_ms, new_client_ms) - clock.monotonic_ms(), WATCH_MS)
            _wait_for_any(attempts, wait_ms)
            for attempt in attempts:
                if attempt.is_done and not attempt.has_transient_error:
                    self._client = attempt.client
                    return attempt.futures
                if watch is not None:
                    watch(attempt.client)
            for attempt in attempts[:]:
                if attempt.is_done and attempt.has_transient_error:
                    failed = attempt.futures
                    if attempt is attempts[-1]:
                        connection.runtime.waiter().wait(RETRY_BACKOFF_MS)
                        attempts.append(_Attempt(attempt.client, request))
                    attempts.remove(attempt)
            now_ms = clock.monotonic_ms()
            if now_ms >= deadline_ms:
                self._client = None
                if failed is not None:
                    return failed
                raise connection.translated(KafkaError(KafkaError._TIMED_OUT), context, **facts)
            if now_ms >= new_client_ms:
                connection.check_usable()
                attempts.append(_Attempt(self._new_client(), request))
                interval_ms = min(max((now_ms - began_ms) // 4, NEW_CLIENT_MS_MIN), NEW_CLIENT_MS_MAX)
                new_client_ms = clock.monotonic_ms() + interval_ms

    def change(
        self, topic: str, request: Callable[[AdminClient], Future[Any]], context: str, /, **facts: Any
    ) -> Any:
        """Send a request that must not be repeated, and return its result.

        The options of `topic` are requested first, to find a client whose controller responds. Unlike a
        metadata request, that does not make librdkafka choose another controller.

        librdkafka's own metadata requests can still select a dead one before the request is sent. The metadata
        is therefore refreshed while there is no response. That redirects an unsent request, and repeats nothing.
        """
        seconds = self._connection.request_seconds
        probe = [ConfigResource(ConfigResource.Type.TOPIC, topic)]
        self.ask_all(lambda client: client.describe_configs(probe, request_timeout=seconds), context, **facts)
        client, clock = self.client, self._connection.runtime.clock
        try:
            future = request(client)
            deadline_ms = clock.monotonic_ms() + self._connection.request_ms
            while not wait([future], REFRESH_SECONDS).done:
                if clock.monotonic_ms() >= deadline_ms:
                    raise self._connection.translated(KafkaError(KafkaError._TIMED_OUT), context, **facts)
                with suppress(KafkaException):  # The request's own result reports any failure.
                    client.list_topics(topic, timeout=REFRESH_SECONDS)
            return self._connection.result(future, context, **facts)
        except StreamlogTimeoutError:
            self._client = None
            raise
        finally:
            del client

    def in_thread[T](self, call: Callable[[], T]) -> Future[T]:
        """Run a blocking call in a new thread and return its future."""
        future: Future[T] = Future()

        def run() -> None:
            try:
                future.set_result(call())
            except Exception as error:
                future.set_exception(error.with_traceback(None))

        try:
            self._connection.runtime.spawn("streamlog-admin", run)
        except RuntimeError:  # no thread can be started while the interpreter shuts down
            run()
        return future


class _Attempt:
    """A request that was sent with one client."""

    def __init__(self, client: Any, request: Callable[[Any], Mapping[Any, Future[Any]]]) -> None:
        self.client = client
        self.futures = request(client)

    @property
    def is_done(self) -> bool:
        return all(future.done() for future in self.futures.values())

    @property
    def has_transient_error(self) -> bool:
        return any(error_code(future) in TRANSIENT for future in self.futures.values())


def _wait_for_any(attempts: list[_Attempt], timeout_ms: int) -> None:
    """Wait until an attempt may have completed."""
    pending = [
        next((future for future in attempt.futures.values() if not future.done()), None)
        for attempt in attempts
    ]
    if None not in pending:
        wait(filter(None, pending), max(timeout_ms, 0) / 1000, FIRST_COMPLETED)


def error_code(future: Future[Any]) -> int | None:
    """Return librdkafka's error code for a completed request, or None if it has none."""
    error = future.exception()
    return int(kafka_error_of(error).code()) if isinstance(error, KafkaException) else None


def only(futures: Mapping[Any, Future[Any]]) -> Future[Any]:
    """Return the future of a request for a single resource."""
    [future] = futures.values()
    return future
