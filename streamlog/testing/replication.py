"""Wait for the records that a leader has acknowledged with `acks=1`, and that are not readable yet."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final, cast

from streamlog.backends.local.kinds import is_broker_cluster, shared_directory_of
from streamlog.client.services.internals import backend_of, is_reader, runtime_of
from streamlog.cluster.replica_logs import Copying, copies_in_progress
from streamlog.errors import ClosedError, StreamlogTimeoutError
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.cluster.readonly.reader import ClusterReader

POLL_MS: Final = 2
WAIT_MS_MAX: Final = 10_000
OWNER_WAIT_MS: Final = 2_000


def unreplicated(cluster: Cluster, topics: Iterable[str]) -> list[Copying]:
    """Return the partitions that healthy followers are still copying. Kafka does not report them."""
    backend = backend_of(cluster)
    if is_broker_cluster(backend):
        return copies_in_progress(backend, topics)
    # The owner may be unreachable or stopped. Reading still works then.
    with suppress(ClosedError, StreamlogTimeoutError):
        if (shared := shared_directory_of(cluster)) is not None and shared.has_replicas:
            found: list[Copying] = shared.connect().call(
                "copies_in_progress", list(topics), returns=list[Copying], timeout_ms=OWNER_WAIT_MS
            )
            return found
        if is_reader(cluster):
            return copies_in_progress(cast("ClusterReader", backend).owner_here(), topics)
    return []


def wait_for_followers(cluster: Cluster, topics: list[str]) -> None:
    """Wait until healthy followers have the records that the leaders have now."""
    copies = unreplicated(cluster, topics)
    ends = {copy.partition: copy.log_end_offset for copy in copies}
    for _ in range(WAIT_MS_MAX // POLL_MS):  # not a deadline, because the test may move the clock
        if all(copy.high_watermark >= ends.get(copy.partition, 0) for copy in copies):
            return
        runtime_of(cluster).waiter().wait(POLL_MS)
        copies = unreplicated(cluster, topics)
