"""Code that the test helpers share: it exempts their reads from injected faults and checks their arguments.

Reads that a helper makes on behalf of a test are not client requests, so faults do not apply to them. A
helper must not block an event loop, because that would stop the code that it is waiting for.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from threading import get_ident

from streamlog.client.cluster.cluster import Cluster
from streamlog.client.services.internals import AsyncCluster
from streamlog.errors import ConfigError, IllegalStateError

_observers: dict[int, int] = {}


@contextmanager
def observing() -> Iterator[None]:
    """Exempt the current thread's requests from injected faults for the duration of the block."""
    thread = get_ident()
    _observers[thread] = _observers.get(thread, 0) + 1
    try:
        yield
    finally:
        _observers[thread] -= 1
        if not _observers[thread]:
            del _observers[thread]


def is_observing() -> bool:
    """Return whether the current thread is inside `observing()`."""
    return get_ident() in _observers


def check_cluster(call: str, cluster: object) -> None:
    """Raise ConfigError unless the argument is a cluster of the blocking API."""
    if isinstance(cluster, Cluster):
        return
    hint = (
        f"; for a streamlog.aio cluster, use `await streamlog.testing.aio.{call}(...)`"
        if isinstance(cluster, AsyncCluster)
        else ""
    )
    raise ConfigError(
        f"invalid argument {cluster!r:.80} for {call}(): expected a streamlog.Cluster{hint}",
        option="cluster",
        value=cluster,
        allowed="a cluster",
    )


def check_may_wait(call: str) -> None:
    """Raise IllegalStateError if an event loop is running in this thread."""
    asyncio = sys.modules.get("asyncio")
    if asyncio is not None and asyncio._get_running_loop() is not None:
        raise IllegalStateError(
            f"{call}() would block the event loop, and with it the code that it is waiting for; "
            f"use `await streamlog.testing.aio.{call}(...)`"
        )
