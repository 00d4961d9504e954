"""Record up to which input offsets a store has accepted records that its current grace period would drop.

That is so after a rebuild with `include_late`, and after its grace period was shortened. A later rebuild must accept
the same records, which `running/time_lags.py` arranges.
"""

from collections.abc import Collection, Mapping

import msgspec
from msgspec.structs import replace

from streamlog.streams.deployment.changes import grace_period_ms
from streamlog.streams.deployment.manifest import BACKFILLS, Backfill, Offsets, write_recorded
from streamlog.streams.rows.lateness import ENDLESS_MS
from streamlog.streams.tasks.store_signatures import stored_entries
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.record import TopicPartition
lazy from streamlog.streams.deployment.changes import StoreChange
lazy from streamlog.streams.deployment.parts import Parts


class Backfills:
    """The backfills of one application. Changes take effect with `save`."""

    def __init__(
        self, cluster: Cluster, application: str, parts: Parts, offsets: Mapping[TopicPartition, int]
    ) -> None:
        """Read the recorded backfills. New ones end at `offsets`."""
        self._cluster = cluster
        self._application = application
        self._parts = parts
        text = stored_entries(cluster, application).get(BACKFILLS, "[]")
        self._recorded = msgspec.json.decode(text, type=list[Backfill])
        self.entries = list(self._recorded)
        self._ends: Offsets = {}
        for topic in parts.inputs:
            ends = {tp.partition: offset for tp, offset in offsets.items() if tp.topic == topic and offset}
            if ends:
                self._ends[cluster.topic(topic).topic_id] = ends

    def follow(self, changes: Mapping[str, StoreChange]) -> None:
        """Account for stores that have another name or a shorter grace period."""
        for name, change in changes.items():
            self.entries = [
                replace(entry, store=name) if entry.store == change.was else entry for entry in self.entries
            ]
            if change.earlier_grace_ms > grace_period_ms(name, self._parts.stores[name]):
                self.add(name, change.earlier_grace_ms)

    def choose(self, stores: Collection[str], include_late: bool) -> None:
        """Make some stores accept all records so far, or only those within their current grace periods."""
        is_for_all = self._parts.hooks.rebuilds_whole
        self.entries = [entry for entry in self.entries if not is_for_all and entry.store not in stores]
        if include_late:
            for store in [None] if is_for_all else sorted(stores):
                self.add(store, ENDLESS_MS)

    def add(self, store: str | None, grace_ms: int) -> None:
        """Note that a grace period has applied so far, to one store or to all."""
        if self._ends:
            others = [entry for entry in self.entries if entry.store != store or entry.grace_ms > grace_ms]
            self.entries = [*others, Backfill(store, grace_ms, self._ends)]

    def extra_grace_ms(self, entry: Backfill) -> dict[str, int]:
        """Return by how much an entry exceeds the current grace period of each store that it applies to."""
        extras = {
            name: entry.grace_ms - grace_period_ms(name, store)
            for name, store in self._parts.stores.items()
            if entry.store in (None, name)
        }
        return {name: extra_ms for name, extra_ms in extras.items() if extra_ms > 0}

    def save(self) -> None:
        if self.entries != self._recorded:
            write_recorded(self._cluster, self._application, {BACKFILLS: self.entries or None})
