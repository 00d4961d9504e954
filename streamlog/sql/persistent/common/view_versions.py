"""Find the versions that a view never had, so that a new query does not join existing records with other rows.

The join cannot notice this, because the view's topic has no gap. Either its input was compacted before the view read it,
or the view wrote only one update of a row per batch, as it does until it is looked up. A view without aggregates keeps
the timestamps of its input, so comparing those shows which versions it has.
"""

from collections import Counter
from collections.abc import Iterator

from streamlog.client.reading.compacted_offsets import GapFinder
from streamlog.record import TopicPartition
from streamlog.streams.for_sql.deployment import read_committed
from streamlog.streams.for_sql.running import all_partitions
lazy from streamlog.client.cluster.cluster import Cluster


def timestamps_of(cluster: Cluster, topic: str) -> Counter[int]:
    """Count the committed records of a topic by their timestamp."""
    parts = read_committed(cluster, topic, {}, ("timestamp",))
    return Counter(timestamp for columns in parts for timestamp in columns.timestamps or ())


def ends_of_lost_versions(cluster: Cluster, writer: str, topic: str, output: str) -> Iterator[int]:
    """Yield the time of each input record that may replace a version which the output lacks."""
    given = timestamps_of(cluster, topic)
    written = timestamps_of(cluster, output)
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
