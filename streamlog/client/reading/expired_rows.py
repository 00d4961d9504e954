"""Warn of a program that keeps the rows of a table after they have expired.

A row expires without a tombstone, so a reader that follows the table's changes never learns of it.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from streamlog import pitfalls
from streamlog.client.reading.retention_limits import RetentionLimits
from streamlog.client.services.derived_topics import readable_config
from streamlog.config.durations import format_duration
from streamlog.errors import AuthorizationError, UnknownTopicOrPartitionError

if TYPE_CHECKING:
    from streamlog.client.services.cluster_clients import ClusterClients


def warn_if_rows_expire(cluster: ClusterClients, topic: str, reader: str) -> None:
    """Warn if a topic is a table with a retention. `reader` names the program that keeps its rows."""
    with suppress(AuthorizationError, UnknownTopicOrPartitionError):
        if "compact" not in readable_config(cluster, topic).get("cleanup.policy", ""):
            return
        row_ms = RetentionLimits(cluster, topic).current().row_ms
        if row_ms is not None:
            message = (
                f"the table's rows expire after {format_duration(row_ms)} (retention.ms), but no tombstone is "
                "written, so its results keep the expired rows"
            )
            pitfalls.warn("expired-rows-kept", f"{reader}, table {topic!r}", message, count=0)
