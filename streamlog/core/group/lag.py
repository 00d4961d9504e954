"""The lag of a consumer group. The API, the command line, the console, SQL and the metrics all compute it here."""

from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from streamlog.record import TopicPartition


class PartitionLag(NamedTuple):
    """How far a group is behind in one partition. Both figures are differences of offsets."""

    lag: int
    """The records that it has yet to read."""
    missed: int
    """The records after its committed offset that have been deleted."""


def partitions_read(
    topics: Iterable[str], committed: Mapping[TopicPartition, object], count_of: Callable[[str], int]
) -> list[TopicPartition]:
    """Return every partition of `topics` and of the topics in which a group has committed an offset.

    `count_of` returns the number of partitions of a topic, which is 0 if it has been deleted.
    """
    names = sorted({*topics, *(tp.topic for tp in committed)})
    return [TopicPartition(name, number) for name in names for number in range(count_of(name))]


def partition_lag(
    position: int | None, log_start_offset: int, end_offset: int, has_read_topic: bool = False
) -> PartitionLag:
    """Return the lag from the committed offset, or from the start of the log if there is none.

    If the group has committed in another partition of the topic, this one was empty then, or was added later.
    """
    if position is None:
        position = 0 if has_read_topic else log_start_offset
    return PartitionLag(
        max(0, end_offset - max(position, log_start_offset)), max(0, log_start_offset - position)
    )
