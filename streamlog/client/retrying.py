"""Retry lookups during a failover, until a new leader or coordinator responds or the timeout expires.

Source: Kafka's `default.api.timeout.ms`, which limits consumer calls that have no timeout argument.
"""

from collections.abc import Callable
from functools import partial, wraps
from typing import Any, Final, cast

from streamlog.errors import (
    CoordinatorLoadInProgressError,
    CoordinatorNotAvailableError,
    LeaderNotAvailableError,
    NetworkError,
    NotCoordinatorError,
    NotLeaderOrFollowerError,
    OffsetNotAvailableError,
    UnknownLeaderEpochError,
    UnknownTopicOrPartitionError,
    UnstableOffsetCommitError,
)
lazy from streamlog.client.backend import Backend

COORDINATOR_MOVES: Final = (
    CoordinatorLoadInProgressError,
    CoordinatorNotAvailableError,
    NotCoordinatorError,
    NetworkError,
)
"""Errors raised while a group's coordinator moves to another broker. Retry with the new coordinator."""

TRANSIENT_ERRORS: Final = (
    NotLeaderOrFollowerError,
    LeaderNotAvailableError,
    OffsetNotAvailableError,
    UnknownLeaderEpochError,
    UnstableOffsetCommitError,
    *COORDINATOR_MOVES,
)
"""Errors that clear once a leader is elected or a transaction ends. Consumers keep their position."""

_ELECTED: Final = (NotLeaderOrFollowerError, OffsetNotAvailableError)
FAILING_OVER: Final = (NetworkError, *_ELECTED)
"""Errors raised during a leader change. LeaderNotAvailableError is excluded: it means no replica can lead."""

UNAVAILABLE_ERRORS: Final = (UnknownTopicOrPartitionError, *TRANSIENT_ERRORS)
"""Errors that an assigned partition can raise until it is available again, recreated or revoked."""

BACKOFF_MS: Final = 10
"""The initial backoff. It doubles up to BACKOFF_MS_MAX."""
BACKOFF_MS_MAX: Final = 80
DEFAULT_TIMEOUT_MS: Final = 60_000
PROPERTY_TIMEOUT_MS: Final = 1_000
"""The retry timeout for properties. It is short because callers do not expect a property to block."""


def retried[MethodT: Callable[..., Any]](method: MethodT) -> MethodT:
    """Decorate a method to retry on TRANSIENT_ERRORS for up to `default_api_timeout_ms`.

    After that, the last error is raised. The method's object must have a `_backend` and may have a `config`.
    There are no retries on a single broker.
    """

    @wraps(method)
    def waiting(self: Any, *arguments: Any, **options: Any) -> Any:
        timeout_ms = getattr(getattr(self, "config", None), "default_api_timeout_ms", DEFAULT_TIMEOUT_MS)
        return retry(self._backend, lambda: method(self, *arguments, **options), TRANSIENT_ERRORS, timeout_ms)

    return cast(MethodT, waiting)


def through_failover[MethodT: Callable[..., Any]](method: MethodT) -> MethodT:
    """Decorate a property getter to wait briefly for a new leader, but not if no replica can lead.

    It waits longer for a leader that has crashed, which the controller replaces when its session expires.
    """

    @wraps(method)
    def waiting(self: Any) -> Any:
        backend = self._backend
        if not backend.is_replicated:
            return method(self)
        if backend.kind == "kafka":
            return retry(backend, partial(method, self), FAILING_OVER, PROPERTY_TIMEOUT_MS)
        # The new leader's time starts when the crashed one is replaced.
        briefly = partial(retry, backend, partial(method, self), _ELECTED, PROPERTY_TIMEOUT_MS)
        return retry(backend, briefly, (NetworkError,), DEFAULT_TIMEOUT_MS)

    return cast(MethodT, waiting)


def retry(
    backend: Backend, call: Callable[[], Any], retriable: tuple[type[Exception], ...], timeout_ms: int
) -> Any:
    """Return the result of `call`, repeating it after the `retriable` errors until the timeout expires."""
    if not backend.is_replicated:
        return call()
    clock, waiter = backend.runtime.clock, None
    deadline_ms = clock.monotonic_ms() + timeout_ms
    pause_ms = BACKOFF_MS
    while True:
        try:
            return call()
        except retriable:
            if clock.monotonic_ms() >= deadline_ms:
                raise
        waiter = waiter or backend.runtime.waiter()
        waiter.wait(pause_ms)
        pause_ms = min(2 * pause_ms, BACKOFF_MS_MAX)


def call_any_coordinator(backend: Backend, group_id: str, event: Any, timeout_ms: int) -> Any:
    """Call `call_group` and retry while the coordinator moves, for callers that cannot retry later.

    Raise the last error when the timeout expires, or immediately if no broker can take over the group.
    """
    clock, waiter = backend.runtime.clock, None
    deadline_ms = clock.monotonic_ms() + timeout_ms
    while True:
        try:
            return backend.call_group(group_id, event, max(0, deadline_ms - clock.monotonic_ms()))
        except COORDINATOR_MOVES as error:
            if isinstance(error.__cause__, LeaderNotAvailableError) or clock.monotonic_ms() >= deadline_ms:
                raise
        waiter = waiter or backend.runtime.waiter()
        waiter.wait(BACKOFF_MS)
