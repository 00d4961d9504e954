"""The records that a read may lack although its caller expects them: a stopped query's, and its own worker's."""

from collections.abc import Collection
from contextlib import suppress

from streamlog.client.cluster_core import backend_of, is_remote, runtime_of
from streamlog.client.groups.processing import handling_worker
from streamlog.client.reading.log_follower import LogFollower
from streamlog.client.reading.record_decoder import AS_STORED, Spelling
from streamlog.client.services.sql_exports import CATALOGUE, SqlExport, sql_export
from streamlog.client.topics.table_replica import replica_of
from streamlog.errors import IllegalStateError, StreamlogError
from streamlog.record import NO_TIMESTAMP, Record
from streamlog.runtime.nonblocking import check_may_block
lazy from streamlog.client.groups.row_claims import wait_until
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.client.services.staleness import CHECK_SECONDS


class QueryCheck:
    """The check that the persistent queries of a topic run. It takes far longer than a lookup, so it is periodic."""

    def __init__(self, cluster: ClusterClients, topic: str) -> None:
        self._cluster = cluster
        self._topic = topic
        self._clock = runtime_of(cluster).clock
        self._due_ms = self._clock.monotonic_ms()

    def run_if_due(self) -> None:
        """Start the queries that no process runs, and wait until they have caught up. Warn if that is impossible."""
        if self._clock.monotonic_ms() >= self._due_ms:
            check_may_block()
            with suppress(StreamlogError):  # the table may still be readable
                if export := _export_of(self._cluster, self._topic):
                    export.start_stopped_queries()
            # The check stays due until here, so that the reads of other threads also wait for the queries.
            self._due_ms = self._clock.monotonic_ms() + CHECK_SECONDS * 1000


def caught_up_export(cluster: ClusterClients, topic: str) -> SqlExport | None:
    """Wait for a topic's queries, even the running ones, as a SELECT does. Return its SQL support, if it has any."""
    check_may_block()
    export = None
    with suppress(StreamlogError):  # the topic may still be readable
        if export := _export_of(cluster, topic):
            export.start_stopped_queries()
            export.catch_up()
    return export


def _export_of(cluster: ClusterClients, topic: str) -> SqlExport | None:
    """Return the SQL support if the catalogue mentions a topic. Other topics are spared the slow import of SQL."""
    if CATALOGUE not in backend_of(cluster).topics:
        return None
    name = topic.lower().encode()
    entries = replica_of(cluster, CATALOGUE).find_all().records
    is_mentioned = any(name in entry.value.lower() for entry in entries if entry.value)
    return sql_export(cluster, [topic]) if is_mentioned else None


def await_own_outputs(
    cluster: ClusterClients,
    topic: str,
    keys: Collection[bytes | None] | None = None,
    spelling: Spelling = AS_STORED,
    since_ms: int = 0,
    *,
    is_lookup: bool = False,
) -> None:
    """Ensure that a `process` handler's read of a log finds its worker's outputs with some canonical keys, or any.

    If some are still pending, this interrupts the handler, which is called again after they have been committed.
    With `is_lookup`, the caller reads a table's current rows, which no open transaction hides in a directory.
    """
    backend = backend_of(cluster)
    if (worker := handling_worker(backend)) is None:
        return

    def is_read(output: object) -> bool:
        time_ms = output.timestamp if isinstance(output, Record) else NO_TIMESTAMP
        return time_ms == NO_TIMESTAMP or time_ms >= since_ms

    if keys is None:
        is_pending = any(map(is_read, worker.pending_outputs(backend, topic, None)))
    else:
        rows = worker.earlier_rows(topic, spelling)
        is_pending = any(key in rows for key in keys)
    yielded = worker.yielded_rows(topic, spelling)
    if any(is_read(row) for key, row in yielded.items() if keys is None or key in keys):
        raise IllegalStateError(
            f"this call cannot see what the process() handler has just yielded to {topic!r}, which is stored only "
            "after the handler has finished; make the call before that yield, or use a table's get() or items()",
            topic=topic,
            is_mistake=True,
        )
    if is_pending:
        worker.rerun()
    if topic in worker.written_topics and not (is_lookup and not is_remote(cluster)):
        # The committed outputs may follow a transaction that is still open, such as another worker's.
        follower = LogFollower(cluster, topic)
        ends = [view.high_watermark for view in follower.views()[1]]

        def is_stable() -> bool:
            views = zip(follower.views()[1], ends, strict=False)
            return all(view.last_stable_offset >= end for view, end in views)

        if not is_stable():
            worker.row_changes.claims.release()  # other writers must not wait for this wait
            timeout_ms = worker.consumer.config.default_api_timeout_ms
            wait_until(runtime_of(cluster), lambda: worker.is_stopping or is_stable(), timeout_ms)
            if not is_stable():
                worker.rerun()
        worker.written_topics.discard(topic)
