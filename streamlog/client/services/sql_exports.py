"""The SQL support for readers of topics."""

from collections.abc import Sequence
from typing import Any, Final, Protocol, cast

lazy from msgspec import Raw

lazy from streamlog.client.cluster_core import ClusterCore
lazy from streamlog.record import Record
lazy from streamlog.sql.exports import Export

CATALOGUE: Final = "_sql"


class ViewKeys(Protocol):
    """The columns that a view stores in its record keys, such as those of its GROUP BY."""

    names: list[str]
    order: tuple[str, ...]
    """The names of all the view's columns."""
    has_windows: bool

    def fields(self, keys: Sequence[bytes | None]) -> list[dict[str, Raw]]:
        """Return the JSON values of the columns for each stored key."""

    def windows(self, keys: Sequence[bytes | None]) -> list[tuple[int | None, ...]]:
        """Return the start and the end of each stored key's window, in milliseconds."""

    def with_types(self, record: Record) -> Record:
        """Add the types of the columns to a record whose value has been given their fields."""


class SqlExport(Protocol):
    """The SQL declarations of some topics, and the persistent queries that feed them."""

    def start_queries(self) -> None:
        """Run the queries in this process whenever no other process does, as a push query would."""

    def catch_up(self) -> None:
        """Block until the queries have processed their existing input. Warn of those that cannot."""

    def omission(self) -> str | None:
        """Describe the records that a query has set aside, although its user has chosen no error policy."""

    def start_stopped_queries(self) -> None:
        """Let the queries that no process runs catch up, and keep them running. Warn of those that stay behind."""

    def needs_catch_up(self) -> bool:
        """Return whether a writable cluster could bring a stopped query up to date. This writes nothing."""

    def has_table(self) -> bool:
        """Return whether SQL declares one of the topics as a table."""

    def view_keys(self, topic: str) -> ViewKeys | None:
        """Return the key columns of the view that fills a topic, if it has any."""

    def check_header(self, path: str, data: bytes | None, keys: Sequence[str]) -> None:
        """Apply `files.declared_input.check_columns` to the streams and tables that list the columns of a topic."""

    def with_types(self, records: list[Record]) -> list[Record]:
        """Add the declared column types to records, in a header of `files.column_types`."""


def sql_export(cluster: ClusterCore, topics: Sequence[str]) -> SqlExport | None:
    """Return the SQL support for reading topics, or None without importing SQL if there is no catalogue."""
    if CATALOGUE not in cluster.topics:
        return None
    return Export(cast(Any, cluster), topics)
