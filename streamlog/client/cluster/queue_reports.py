"""Inspect share groups within a time limit, for the metrics, the command line, the console and `settle`.

`ShareGroup.status` waits up to a minute for a broker that is down. Each call therefore runs in its own thread,
and one that is overdue is not repeated until it has ended.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec

from streamlog import pitfalls
from streamlog.client.services.internals import backend_of, component_of, is_remote, runtime_of
from streamlog.core.cluster.cluster_image import SHARE_STATE_TOPIC
from streamlog.errors import AuthorizationError, StreamlogError, StreamlogTimeoutError
from streamlog.metrics import Reading, full_name
from streamlog.runtime import WARNING, Logger

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.runtime import Waiter

T = TypeVar("T")
NAMES_TIMEOUT_MS: Final = 5_000
MBEAN: Final = "kafka.coordinator.group:type=Queue"
METRICS_TIMEOUT_MS: Final = 2_000
COUNTS: Final = ("waiting", "running", "delayed", "dead", "members")
OPERATIONS: Final = "streamlog.client.queues.operations"
"""It builds on this package, so it is imported by name."""


class QueueReport(msgspec.Struct, frozen=True):
    """A queue with the fields of its `QueueStatus`, or with the `error` that prevented reading them."""

    queue: str
    topics: list[str] = []
    dead_letters: str | None = None
    waiting: int | None = None
    running: int | None = None
    delayed: int | None = None
    dead: int | None = None
    oldest_age: float | None = None
    members: int | None = None
    error: str | None = None
    failed: int | None = None
    """The number of dead letters that have been neither retried nor purged, if the queue keeps any."""
    oldest_wait: float | None = None


def queue_names(cluster: Cluster, timeout_ms: int) -> list[str]:
    """Return `Cluster.share_groups`. A directory that has never had one needs no request."""
    if not is_remote(cluster) and SHARE_STATE_TOPIC not in backend_of(cluster).topics:
        return []
    names = call_within(cluster, {"": lambda: cluster.share_groups}, timeout_ms)[""]
    if isinstance(names, StreamlogError):
        raise names
    return names


def warn_of_queue_reset(cluster: Cluster, group_id: str) -> None:
    """Warn if a consumer group whose offsets are about to be reset has the name of a queue."""
    with suppress(StreamlogError):  # an older Kafka cluster, or no permission
        if group_id in queue_names(cluster, NAMES_TIMEOUT_MS):
            message = "a job queue has this name too, and the reset does not change which jobs it runs"
            pitfalls.warn("reset-misses-queue", f"consumer group {group_id!r}", message, count=0)


def queue_reports(cluster: Cluster, names: Iterable[str], timeout_ms: int) -> list[QueueReport]:
    """Report on each queue. One that is unavailable does not hide the others."""

    def report(name: str) -> QueueReport:
        group = cluster.share_group(name)
        status = msgspec.structs.asdict(group.status())
        if (letters := group.config.dead_letters) is not None:
            with suppress(AuthorizationError):
                status["failed"] = len(import_module(OPERATIONS).failed_positions(cluster, name, letters))
        return QueueReport(name, group.topics, letters, **status)

    results = call_within(cluster, {name: partial(report, name) for name in names}, timeout_ms)
    return [
        QueueReport(name, error=str(result)) if isinstance(result, StreamlogError) else result
        for name, result in results.items()
    ]


def queue_readings(cluster: Cluster) -> Iterator[Reading]:
    """Yield the metrics of the available queues. On Kafka, `Cluster.metrics` covers only the clients."""
    with suppress(StreamlogError):
        names = queue_names(cluster, METRICS_TIMEOUT_MS) if not is_remote(cluster) else []
        for report in queue_reports(cluster, names, METRICS_TIMEOUT_MS):
            if report.error is None:
                values = {name: getattr(report, name) for name in COUNTS}
                values["failed"] = report.failed or 0
                values["oldest-age-seconds"] = report.oldest_age or 0.0
                values["oldest-wait-seconds"] = report.oldest_wait or 0.0
                yield full_name(MBEAN, {"group": report.queue}), values
            else:
                Logger().log(WARNING, "the metrics lack share group %r: %s", report.queue, report.error)


class _Overdue:
    """The results, by queue, of the calls that have exceeded their time limit. Each is empty until it ends."""

    def __init__(self, cluster: Cluster) -> None:
        self.calls: dict[str, list[Any]] = {}

    def close(self) -> None:
        """Do nothing, since closing the cluster ends the calls with an error."""


def call_within(
    cluster: Cluster, calls: Mapping[str, Callable[[], T]], timeout_ms: int
) -> dict[str, T | StreamlogError]:
    """Make a call for each queue concurrently, and return their results or errors."""
    if not calls:
        return {}
    runtime, overdue = runtime_of(cluster), component_of(cluster, _Overdue, _Overdue).calls
    deadline_ms = runtime.clock.monotonic_ms() + timeout_ms
    started: dict[str, tuple[list[Any], Waiter]] = {}
    for name, call in calls.items():
        if overdue.get(name) != []:
            overdue.pop(name, None)
            started[name] = [], runtime.waiter()
            runtime.spawn("streamlog-queue-status", partial(_run, call, *started[name]))
    late = StreamlogTimeoutError("reading the state of share groups timed out; a broker may be down")
    results: dict[str, T | StreamlogError] = dict.fromkeys(calls, late)
    for name, (result, waiter) in started.items():
        waiter.wait(max(0, deadline_ms - runtime.clock.monotonic_ms()))
        if not result:
            overdue[name] = result
        elif isinstance(result[0], Exception) and not isinstance(result[0], StreamlogError):
            raise result[0]
        else:
            results[name] = result[0]
    return results


def _run(call: Callable[[], object], result: list[Any], waiter: Waiter) -> None:
    try:
        result.append(call())
    except Exception as error:
        result.append(error)
    waiter.set()
