"""The state shared by a cluster's SQL statements: the catalogue, the planner and the running queries."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from streamlog.backends.local.reader_cluster import ReaderCluster
from streamlog.runtime import new_lock
from streamlog.sql.persistent.catalogue import Catalogue, Entry
from streamlog.sql.persistent.migration import migrate
from streamlog.sql.persistent.planner import Planner
from streamlog.sql.persistent.workers import Workers
from streamlog.sql.pull.materialised import Stores
from streamlog.sql.statements.assertions import Asserted

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.streams.app import Streams


class Context:
    """The shared SQL state of a cluster. Each cluster has one instance."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.catalogue = Catalogue(cluster)
        self.planner = Planner(cluster, self.catalogue)
        self.workers = Workers(cluster, self._application, self.catalogue.find)
        self.stores = Stores(self)
        self.asserted = Asserted()
        self.changing = new_lock()
        """The lock that a statement holds while it reads and then modifies the catalogue."""

    def _application(self, entry: Entry) -> Streams:
        """Migrate a persistent query if necessary, and build the application that runs it."""
        migrate(self.cluster, self.catalogue, self.planner, entry)
        return self.planner.application(entry)

    def queries_behind(self, names: Sequence[str] | None) -> list[Entry]:
        """Return the unpaused queries that feed the given streams and tables, upstream queries first.

        Args:
            names: The names of the streams and tables, or None for all of them.
        """
        if isinstance(self.cluster, ReaderCluster):
            return []
        if names is None:
            names = [entry.into or entry.name for entry in self.catalogue.entries().values() if entry.query]
        return [entry for entry in self.planner.feeding(names) if not entry.is_paused]

    def end(self, entry: Entry) -> None:
        """Terminate a query and delete its state.

        The query is paused first so that no other caller restarts it in the meantime.
        """
        self.catalogue.put(entry.name, replace(entry, is_paused=True))
        self.workers.stop([entry.name])
        self.planner.reset(entry)

    def catch_up(self, names: Sequence[str]) -> None:
        """Bring the given tables up to date with their sources."""
        self.workers.catch_up(self.queries_behind(names))
