"""Describe metadata changes and truncations as events for `Cluster.events`.

One decision can change thousands of partitions, so its changes are grouped into one event per broker and kind.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from streamlog.core.cluster import cluster_image
from streamlog.record import TopicPartition
lazy from streamlog.core.cluster.cluster_image import ClusterImage, PartitionChange
lazy from streamlog.runtime.activity import EventLog

NAMES_MAX: Final = 3
_ELECTED: Final = "broker {broker} became the leader of {partitions}"
_UNCLEAN: Final = "broker {broker} became the leader of {partitions} in an unclean election"
_OFFLINE: Final = "no leader is available for {partitions}"
_JOINED: Final = "broker {broker} joined the ISR of {partitions}"
_LEFT: Final = "broker {broker} left the ISR of {partitions}"

type IsUnclean = Callable[[cluster_image.PartitionImage, int], bool]
"""Tells from a partition and its new leader whether that election may lose committed records."""


def record_changes(
    events: EventLog, image: ClusterImage, records: Sequence[Any], is_unclean: IsUnclean
) -> None:
    """Add the events for records that are about to change the image. Applied records add nothing."""
    for record in records:
        match record:
            case cluster_image.PartitionsChanged(changes):
                _record_partitions(events, image, changes, is_unclean)
            case cluster_image.ControllerElected(broker, epoch) if epoch > image.controller_epoch:
                events.add("controller", f"broker {broker} became the controller", broker=broker)
            case cluster_image.BrokerFenced(broker) if not _is_fenced(image, broker):
                events.add("broker", f"broker {broker} was fenced", broker=broker)
            case cluster_image.BrokerUnfenced(broker) if _is_fenced(image, broker):
                events.add("broker", f"broker {broker} was unfenced", broker=broker)
            case cluster_image.TopicCreated(name) if name not in image.topics:
                events.add("topic", f"topic {name} was created", name=name)
            case cluster_image.TopicDeleted(_, name) if name in image.topics:
                events.add("topic", f"topic {name} was deleted", name=name)


def record_truncation(
    events: EventLog, broker: int, key: tuple[str, int], removed: range, cause: str
) -> None:
    """Add an event if a replica has removed offsets from the end of its log."""
    if removed:
        partition = TopicPartition(*key)
        start = removed.start
        end = removed.stop
        lost = f"offset {start}" if len(removed) == 1 else f"offsets {start} to {end - 1}"
        message = f"broker {broker} truncated {partition} and lost {lost}, which {cause}"
        events.add("truncation", message, broker=broker, partitions=(partition,), offsets=(start, end))


def _is_fenced(image: ClusterImage, broker: int) -> bool:
    return broker not in image.brokers or image.brokers[broker].fenced


def _record_partitions(
    events: EventLog, image: ClusterImage, changes: Sequence[PartitionChange], is_unclean: IsUnclean
) -> None:
    found: dict[tuple[str, str, int | None], list[TopicPartition]] = {}
    for change in changes:
        topic = image.topics.get(change.name)
        if topic is None or change.number >= len(topic.partitions):
            continue
        before = topic.partitions[change.number]
        after = change.partition
        keys: list[tuple[str, str, int | None]] = []
        if after.leader != before.leader:
            message = (
                _OFFLINE if after.leader < 0 else _UNCLEAN if is_unclean(before, after.leader) else _ELECTED
            )
            keys.append(("election", message, None if after.leader < 0 else after.leader))
        keys += [("isr", _LEFT, broker) for broker in before.isr if broker not in after.isr]
        keys += [("isr", _JOINED, broker) for broker in after.isr if broker not in before.isr]
        for key in keys:
            found.setdefault(key, []).append(TopicPartition(change.name, change.number))
    for (kind, message, broker), partitions in found.items():
        text = message.format(broker=broker, partitions=_listed(partitions))
        events.add(kind, text, broker=broker, partitions=tuple(partitions))


def _listed(partitions: list[TopicPartition]) -> str:
    """Name the first few partitions, preferring those of user topics."""
    first = sorted(partitions, key=lambda partition: partition.topic.startswith("_"))[:NAMES_MAX]
    more = len(partitions) - len(first)
    return ", ".join(map(str, first)) + (f" and {more:,} more" if more else "")
