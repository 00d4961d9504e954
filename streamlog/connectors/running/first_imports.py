"""Record until when a topic got the rows of its first import, which lookups then find for events of any earlier time.

A first import begins in an empty topic, and ends when its source has nothing more to copy or yields a change.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from streamlog.client.declarations.descriptions import FirstImport, first_import_of, store_first_import
from streamlog.client.services.internals import runtime_of
lazy from streamlog.client.cluster.cluster import Cluster


class FirstImports:
    """The first imports of one source's topics."""

    def __init__(self, cluster: Cluster, connector: str) -> None:
        self._cluster, self._connector = cluster, connector
        self._seen: set[str] = set()
        self._running: dict[str, FirstImport] = {}

    def before_write(self, topic: str, may_begin: bool) -> None:
        """Begin a topic's first import, or continue one that was interrupted."""
        if topic in self._seen:
            return
        self._seen.add(topic)
        first = first_import_of(self._cluster, topic)
        if (
            first is None
            and may_begin
            and not any(part.high_watermark for part in self._cluster.topic(topic))
        ):
            first = FirstImport(self._connector, -1)
            store_first_import(self._cluster, topic, first)
        if first is not None and first.connector == self._connector and not first.is_complete:
            self._running[topic] = first

    def after_write(self, topics: Iterable[str]) -> None:
        """Extend the imports of some topics to the rows that have just been committed."""
        for topic in self._running.keys() & topics:
            first = replace(self._running[topic], until_ms=runtime_of(self._cluster).clock.wall_ms())
            store_first_import(self._cluster, topic, first)
            self._running[topic] = first

    def finish(self) -> None:
        """End the imports that are running."""
        while self._running:
            topic, first = self._running.popitem()
            store_first_import(self._cluster, topic, replace(first, is_complete=True))
