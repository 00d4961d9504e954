"""Keep each key's records in order when a topic has gained partitions, which moves keys between all of them.

A growth consists of the end offsets that the older partitions had. No record that was written after it may be
delivered before all those that precede it. For consumer groups, see `backends/local/key_order.py`.
"""

from collections.abc import Mapping, Sequence

from streamlog.client.cluster_core import backend_of, is_remote
lazy from streamlog.client.cluster_core import ClusterCore
lazy from streamlog.core.replica.replica import ReplicaState

type Ends = tuple[int, ...]


def growths_of(cluster: ClusterCore, topic: str) -> Sequence[Ends]:
    """Return a topic's growths, oldest first. Call this after reading its offsets or records, so that none is missed."""
    image = None if is_remote(cluster) else backend_of(cluster).topics.get(topic)
    return () if image is None else image.growths


def first_after(ends: Ends, number: int) -> int:
    """Return a partition's first offset after a growth."""
    return ends[number] if number < len(ends) else 0


def is_decided(ends: Ends, views: Sequence[ReplicaState]) -> bool:
    """Return whether all records before a growth can be read. An unclean election may have shortened a log."""
    return all(
        view.last_stable_offset >= min(end, view.log_end_offset)
        for end, view in zip(ends, views, strict=False)
    )


def stages(ranges: Mapping[int, range], growths: Sequence[Ends]) -> list[dict[int, range]]:
    """Divide the partitions' ranges into those before each growth, and those after the last."""
    rest, found = dict(ranges), []
    for ends in growths:
        counts = {
            number: max(0, first_after(ends, number) - offsets.start) for number, offsets in rest.items()
        }
        found.append({number: offsets[: counts[number]] for number, offsets in rest.items()})
        rest = {number: offsets[counts[number] :] for number, offsets in rest.items()}
    return [{number: offsets for number, offsets in stage.items() if offsets} for stage in (*found, rest)]
