"""Warn if a new query looks up existing records in a view that never had the rows of their time.

The join cannot notice this, because the view's topic has no gap. Either its input was compacted before the view read it,
or the view wrote only one update of a row per batch, as it does until it is looked up. A view without aggregates keeps
the timestamps of its input, so comparing those shows which versions it has.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.client.reading.compacted_offsets import GapFinder
from streamlog.record import TopicPartition
from streamlog.sql.persistent.common.lookups import combines_rows
from streamlog.sql.persistent.common.volatility import is_clock
from streamlog.sql.persistent.planner import Planner, query_of, sources_of
from streamlog.streams.for_sql.deployment import read_committed
from streamlog.streams.for_sql.running import all_partitions

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.sql.persistent.catalogue.entries import CatalogueEntry

_REMEDY: Final = (
    "To use the view's current rows, create a table that joins `(SELECT * FROM name)`. For earlier rows, look up the "
    "table that the view reads, and keep its versions with `min_compaction_lag_ms`"
)


def check_view_versions(cluster: Cluster, planner: Planner, entry: CatalogueEntry) -> None:
    """Check the lookups of a query that has not run yet."""
    query = query_of(entry)
    tables = [source for source in sources_of(query) if planner.is_table(entry, source)]
    timed = {table.name for table in tables if table.as_of is None or not is_clock(table.as_of)}
    streams = {planner.topic_of(source.name) for source in sources_of(query) if source not in tables}
    for name in sorted(timed & planner.lookups(entry)):
        writers = planner.feeding([name])
        if not writers or any(combines_rows(query_of(writer)) for writer in writers):
            continue  # `CatchUp` reports the lookups in aggregates
        first_ms = _first_time(cluster, streams)
        if first_ms is not None and any(
            first_ms < until_ms
            for writer in writers
            for topic in planner.inputs(writer)
            for until_ms in _ends_of_lost_versions(cluster, writer.name, topic, planner.output(writer))
        ):
            message = (
                "the view lacks earlier versions of its rows, because of compaction or because it wrote only the "
                "latest ones until now. Existing records may find another row or none"
            )
            pitfalls.warn(
                "rows-newer-than-events", f"query {entry.name}, view {name}", message, count=0, remedy=_REMEDY
            )


def _first_time(cluster: Cluster, topics: Collection[str]) -> int | None:
    """Return the lowest timestamp among the first records of some topics."""
    partitions = [partition for topic in topics for partition in cluster.topic(topic)]
    return min(
        (record.timestamp for partition in partitions for record in partition.read(0, 1)), default=None
    )


def _timestamps(cluster: Cluster, topic: str) -> Counter[int]:
    parts = read_committed(cluster, topic, {}, ("timestamp",))
    return Counter(timestamp for columns in parts for timestamp in columns.timestamps or ())


def _ends_of_lost_versions(cluster: Cluster, writer: str, topic: str, output: str) -> Iterator[int]:
    """Yield the time of each input record that may replace a version which the output lacks."""
    given = _timestamps(cluster, topic)
    written = _timestamps(cluster, output)
    has_read_gaps = bool(written - given)
    committed = cluster.consumer_group(writer).offsets()
    finders = {tp: GapFinder(cluster, tp, 0) for tp in all_partitions(cluster, [topic])}
    gaps: dict[TopicPartition, int] = {}
    previous_ms: dict[bytes | None, int] = {}
    for columns in read_committed(cluster, topic, {}, ("key", "value", "timestamp")):
        tp = TopicPartition(topic, columns.partition)
        if not has_read_gaps and tp not in gaps and (gap := finders[tp].advance(columns.offsets)) is not None:
            gaps[tp] = gap
        records = zip(
            columns.offsets, columns.keys or (), columns.values or (), columns.timestamps or (), strict=True
        )
        for offset, key, value, timestamp in records:
            if key in previous_ms:
                # If neither version was written, the view's condition has probably excluded both.
                is_included = offset < committed.get(tp, 0) and (value is None or timestamp in written)
                if is_included and written[previous_ms[key]] < given[previous_ms[key]]:
                    yield timestamp
            elif offset > gaps.get(tp, offset):
                yield timestamp
            previous_ms[key] = timestamp
