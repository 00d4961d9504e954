"""`wait_until`, which waits for an effect that no broker can see, such as a row in a database."""

from collections.abc import Awaitable, Callable, Coroutine

from streamlog.client.cluster.registry import registry
from streamlog.client.services.internals import runtime_of
from streamlog.client.timeouts import milliseconds
from streamlog.config.durations import Seconds
from streamlog.errors import ConfigError
from streamlog.errors.wording import invalid_argument
from streamlog.runtime import ThreadedRuntime
from streamlog.testing.fixtures import describe_state
from streamlog.testing.observing import check_cluster, check_may_wait
from streamlog.testing.records import POLL_MS
lazy from streamlog.client.cluster.cluster import Cluster


def wait_until[T](
    predicate: Callable[[], T | None], timeout: Seconds = 10.0, *, cluster: Cluster | None = None
) -> T:
    """Call a function repeatedly until its result is true, and return that result.

    Args:
        predicate: A function without arguments. It runs in this thread, and its exceptions propagate.
        timeout: Maximum time to wait, in seconds.
        cluster: The cluster to describe on failure. Defaults to all that are open in this process. Pass it
            in a simulation, so that the call waits in virtual time.

    Returns:
        The first true result.

    Raises:
        AssertionError: The timeout expired. The message shows the last result, and each group's lag.
        ConfigError: An argument is invalid.
        IllegalStateError: The call would block a running event loop. Use `streamlog.testing.aio` there.

    Example:
        ```python
        row = wait_until(lambda: database.execute("SELECT total FROM bills").fetchone())
        ```
    """
    __tracebackhide__ = True
    check_may_wait("wait_until")
    check_arguments(predicate, cluster)
    runtime = ThreadedRuntime() if cluster is None else runtime_of(cluster)
    timeout_ms = milliseconds("wait_until", timeout, 0)
    deadline_ms = runtime.clock.monotonic_ms() + timeout_ms
    while not (result := predicate()):
        if runtime.clock.monotonic_ms() >= deadline_ms:
            raise timeout_error(timeout_ms, repr(result), cluster)
        runtime.waiter().wait(POLL_MS)
    if isinstance(result, Awaitable):  # it is true, whatever its result would be
        if isinstance(result, Coroutine):
            result.close()
        message = "the predicate is asynchronous; use `await streamlog.testing.aio.wait_until(...)`"
        raise ConfigError(message, option="predicate")
    return result


def check_arguments(predicate: object, cluster: object) -> None:
    """Raise ConfigError if an argument of `wait_until` is invalid."""
    if not callable(predicate):
        raise invalid_argument("predicate", predicate, "a function, as in wait_until(lambda: len(rows) == 3)")
    if cluster is not None:
        check_cluster("wait_until", cluster)


def timeout_error(timeout_ms: int, last_result: str, cluster: Cluster | None) -> AssertionError:
    """Build the error of `wait_until`."""
    lines = [f"the condition was not met within {timeout_ms / 1000:g} s; last result: {last_result:.200}"]
    # A cluster stays registered until closing it has finished.
    usable = [opened for opened in list(registry.clusters.values()) if not opened.backend.closed]
    all_open = [handle for opened in usable for handle in list(opened.handles)[:1]]
    for shown in all_open if cluster is None else [cluster]:
        lines += [f"{shown!r}:", describe_state(shown)]
    return AssertionError("\n".join(lines))
