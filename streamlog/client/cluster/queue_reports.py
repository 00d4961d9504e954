"""Inspect share groups within a time limit, for the metrics, the command line, the console and `settle`.

`ShareGroup.status` waits up to a minute for a broker that is down. Each call therefore runs in its own thread,
and one that is overdue is not repeated until it has ended.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec

from streamlog.client.cluster_core import is_remote
from streamlog.client.services.cluster_clients import admin_of
from streamlog.client.services.queue_names import call_within, queue_names, topic_if_kept
from streamlog.errors import StreamlogError
from streamlog.metrics import Reading, full_name
from streamlog.runtime import WARNING, Logger
lazy from streamlog.client.cluster.cluster import Cluster

MBEAN: Final = "kafka.coordinator.group:type=Queue"
METRICS_TIMEOUT_MS: Final = 2_000
COUNTS: Final = ("waiting", "running", "delayed", "dead", "members")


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
    oldest_wait: float | None = None


def queue_reports(cluster: Cluster, names: Iterable[str], timeout_ms: int) -> list[QueueReport]:
    """Report on each queue. One that is unavailable does not hide the others."""

    def report(name: str) -> QueueReport:
        group = cluster.share_group(name)
        status = msgspec.structs.asdict(group.status())
        letters = topic_if_kept(admin_of(cluster).share_groups().options(name), name)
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
                # Otherwise the number is unknown.
                if report.failed is not None or report.dead_letters is None:
                    values["failed"] = report.failed or 0
                values["oldest-age-seconds"] = report.oldest_age or 0.0
                values["oldest-wait-seconds"] = report.oldest_wait or 0.0
                yield full_name(MBEAN, {"group": report.queue}), values
            else:
                Logger().log(WARNING, "the metrics lack share group %r: %s", report.queue, report.error)
