"""The wait that lets a cluster with `mode="r"` see the latest records of a replicated topic.

The directory's owner acknowledges a record first, and stores the new high watermark up to 100 ms later.
"""

from typing import cast
lazy from collections.abc import Iterable

lazy from streamlog.client.backend import Backend, ReaderBackend


def wait_for_stored_ends(backend: Backend, partitions: Iterable[tuple[str, int]]) -> None:
    """Wait until the high watermarks of some partitions include all committed records. Other backends never lag."""
    if backend.kind == "reader":
        cast("ReaderBackend", backend).wait_for_high_watermarks(partitions)
