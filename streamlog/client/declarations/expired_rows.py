"""Reject a program that would keep the expired rows of a table on Apache Kafka.

Only a directory's cleaner writes the tombstones from which such a program learns of them (`cluster.holds.expiry`).
"""

import os
from contextlib import suppress
from typing import Final

from streamlog.client.cluster_core import is_remote
from streamlog.client.declarations.tables import is_described_as_table
from streamlog.client.reading.retention_limits import RetentionLimits
from streamlog.config.durations import format_duration
from streamlog.errors import AuthorizationError, UnknownTopicOrPartitionError, UnsupportedOperationError
lazy from streamlog.client.services.cluster_clients import ClusterClients

KEEP_VARIABLE: Final = "STREAMLOG_KEEP_EXPIRED_ROWS"
"""The environment variable that lists the tables whose expired rows the user wants to keep."""


def row_retention_ms(cluster: ClusterClients, topic: str) -> int | None:
    """Return the time after which the rows of a described table expire, or None for any other topic."""
    with suppress(AuthorizationError, UnknownTopicOrPartitionError):
        if (row_ms := RetentionLimits(cluster, topic).current().row_ms) is not None:
            return row_ms if is_described_as_table(cluster, topic) else None
    return None


def check_rows_can_expire(cluster: ClusterClients, topic: str, reader: str) -> None:
    """Raise UnsupportedOperationError if the program `reader`, which keeps a topic's rows, would miss their expiry."""
    if not is_remote(cluster) or topic in os.environ.get(KEEP_VARIABLE, "").replace(",", " ").split():
        return
    if (row_ms := row_retention_ms(cluster, topic)) is not None:
        raise UnsupportedOperationError(
            f"{reader} would keep the rows of table {topic!r} after they expire ({format_duration(row_ms)}), "
            "because Apache Kafka writes no tombstone for them; read the table with get(), items() or a "
            f"SELECT, or keep the expired rows on purpose with the environment variable {KEEP_VARIABLE}={topic}",
            topic=topic,
            is_mistake=True,
        )
