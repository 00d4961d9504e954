"""Migrate query state from the legacy format, which stores the grouping value before the aggregates.

    Legacy                Current       Aggregates
    ["/cart",2,[20,2]]    [2,[20,2]]    COUNT(*), AVG(ms)
    ["/cart",2]           2             COUNT(*)

The states are rewritten once, in the same transaction that updates the store's signature.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec

from streamlog.client.services.internals import internal_producer
from streamlog.client.services.record_sizes import any_size
from streamlog.sql.columns.plan import WINDOW_COLUMNS
from streamlog.sql.persistent.planner import query_of
from streamlog.sql.persistent.simple.query import SimpleQuery
from streamlog.streams.for_sql.deployment import changelog_topic, meanings_of, recorded, stores_topic

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from streamlog.client.cluster.cluster import Cluster
    from streamlog.sql.persistent.catalogue.entries import Catalogue, CatalogueEntry
    from streamlog.sql.persistent.planner import Planner

STORE = "groups"
FIRST_KIND = "g0=last(col.g0)"
"""The part of a store signature that identifies the legacy format."""


def migrate(cluster: Cluster, catalogue: Catalogue, planner: Planner, entry: CatalogueEntry) -> None:
    """Convert a query's state to the current format if it is in the legacy format."""
    if FIRST_KIND not in recorded(cluster, entry.name).get(STORE, ""):
        return
    persistent = _flat_query(planner, entry)
    if _selects_window(entry, persistent.plan.names):
        catalogue.put(entry.name, entry)
        persistent = _flat_query(planner, entry)
    window = persistent.query.window
    app = persistent.application(cluster, entry.name, entry.declared)
    assert persistent.groups is not None
    convert: Callable[[Any], Any] = persistent.groups.state_of_before
    if window is not None and window.kind == "SESSION":
        convert = _each_session(convert)
    changelog = changelog_topic(entry.name, STORE)
    latest: dict[tuple[int, bytes | None], bytes | None] = {}
    with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as consumer:
        consumer.assign([(changelog, number) for number in range(len(cluster.topic(changelog)))])
        consumer.seek_to_beginning()
        for record in consumer:
            latest[record.partition, record.key] = record.value
    with (
        internal_producer(
            cluster, transactional_id=f"{entry.name}-migration", **any_size(cluster)
        ) as producer,
        producer.transaction(),
    ):
        for (partition, key), value in latest.items():
            if value is not None:
                state = msgspec.json.encode(convert(msgspec.json.decode(value)))
                producer.send(changelog, state, key=key, partition=partition)
        producer.send(stores_topic(entry.name), meanings_of(app.program)[STORE].encode(), key=STORE.encode())


def _flat_query(planner: Planner, entry: CatalogueEntry) -> SimpleQuery:
    persistent = planner.query(entry)
    assert isinstance(persistent, SimpleQuery)  # the legacy format is older than nested queries
    return persistent


def _selects_window(entry: CatalogueEntry, names: Sequence[str]) -> bool:
    """Add the window bounds to the query's SELECT list if needed, and return whether the entry changed.

    Legacy windowed tables have these columns even if their query does not select them.
    """
    selected = {name.lower() for name in names}
    missing = [
        name for name in WINDOW_COLUMNS if name in (entry.declared.columns or {}) and name not in selected
    ]
    if missing:
        text, source = entry.query or "", query_of(entry).source
        end = text.upper().rindex("FROM", 0, source.at)
        entry.query = f"{text[:end].rstrip()}, {', '.join(missing)} {text[end:]}"
    return bool(missing)


def _each_session(convert: Callable[[Any], Any]) -> Callable[[Any], Any]:
    return lambda sessions: [[start, last, convert(state)] for start, last, state in sessions]
