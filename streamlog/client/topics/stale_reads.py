"""Warn if a read lacks records that its caller expects: those of a stopped query, or of its own `process` worker."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from streamlog import pitfalls
from streamlog.client.cluster_core import backend_of, runtime_of
from streamlog.client.groups.processing import ProcessWorker
from streamlog.client.groups.worker import current_worker
from streamlog.client.services.sql_exports import CATALOGUE, sql_export
from streamlog.client.services.staleness import CHECK_SECONDS
from streamlog.client.topics.table_replica import replica_of
from streamlog.errors import StreamlogError
from streamlog.record import NO_TIMESTAMP, Record
from streamlog.runtime.nonblocking import check_may_block

if TYPE_CHECKING:
    from streamlog.client.reading.record_decoder import Spelling
    from streamlog.client.services.cluster_clients import ClusterClients


class QueryCheck:
    """The check that the persistent queries of a table run. It takes far longer than a lookup, so it is periodic."""

    def __init__(self, cluster: ClusterClients, topic: str) -> None:
        self._cluster = cluster
        self._topic = topic
        self._clock = runtime_of(cluster).clock
        self._due_ms = self._clock.monotonic_ms()

    def run_if_due(self) -> None:
        """Warn of a query that has unprocessed input, and that no process runs."""
        if (now_ms := self._clock.monotonic_ms()) >= self._due_ms:
            check_may_block()
            self._due_ms = now_ms + CHECK_SECONDS * 1000
            with suppress(StreamlogError):  # the table may still be readable
                if self._is_in_catalogue() and (export := sql_export(self._cluster, [self._topic])):
                    export.check_queries()

    def _is_in_catalogue(self) -> bool:
        """Return whether SQL's catalogue mentions the topic. Other tables are spared the slow import of SQL."""
        if CATALOGUE not in backend_of(self._cluster).topics:
            return False
        name = self._topic.lower().encode()
        parts = replica_of(self._cluster, CATALOGUE).snapshot()[0]
        return any(name in value.lower() for part in parts for value in part.values or () if value)


def check_pending_outputs(
    cluster: ClusterClients,
    topic: str,
    keys: Iterable[bytes | None] | None,
    spelling: Spelling,
    since_ms: int = 0,
) -> None:
    """Warn if the calling worker has outputs with these canonical keys, or with any key if `keys` is None."""
    if not isinstance(worker := current_worker.get(), ProcessWorker):
        return
    if keys is None:
        outputs = worker.pending_outputs(backend_of(cluster), topic, None)
    else:
        rows = worker.pending_rows(backend_of(cluster), topic, spelling)
        outputs = [rows[key] for key in keys if key is not None and key in rows]
    times_ms = (output.timestamp if isinstance(output, Record) else NO_TIMESTAMP for output in outputs)
    if any(time_ms == NO_TIMESTAMP or time_ms >= since_ms for time_ms in times_ms):
        message = (
            "SQL or read() omits records that this process() handler has returned, which are not stored yet"
        )
        pitfalls.warn("read-omits-pending-outputs", f"topic {topic!r}", message)
