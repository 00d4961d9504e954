"""The SQL support for readers of topics. SQL is a higher layer, so it is imported by name on first use."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, Protocol

if TYPE_CHECKING:
    from streamlog.client.cluster_core import ClusterCore
    from streamlog.record import Record

CATALOGUE: Final = "_sql"
EXPORTS: Final = "streamlog.sql.exports"


class SqlExport(Protocol):
    """The SQL declarations of some topics, and the persistent queries that feed them."""

    def start_queries(self) -> None:
        """Run the queries in this process whenever no other process does, as a push query would."""

    def catch_up(self) -> None:
        """Block until the queries have processed their existing input. Warn of those that cannot."""

    def check_queries(self) -> None:
        """Warn of queries that have unprocessed input and that no process runs. This writes nothing."""

    def has_table(self) -> bool:
        """Return whether SQL declares one of the topics as a table."""

    def with_types(self, records: list[Record]) -> list[Record]:
        """Add the declared column types to records, in a header of `files.column_types`."""


def sql_export(cluster: ClusterCore, topics: Sequence[str]) -> SqlExport | None:
    """Return the SQL support for reading topics, or None without importing SQL if there is no catalogue."""
    if CATALOGUE not in cluster.topics:
        return None
    from importlib import import_module

    export: SqlExport = import_module(EXPORTS).Export(cluster, topics)
    return export
