"""The effects of a fault on a trial: which records its topics have lost or repeated, and the longest pause."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from streamlog.backends.local.admin import brokers_of
from streamlog.errors import StreamlogError
from streamlog.record import TopicPartition
lazy from streamlog.benchmarking.driver import Load
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.partition import Partition
lazy from streamlog.record import Record

NUMBER_HEADER: Final = "streamlog.benchmark.number"
READ_RECORDS: Final = 10_000


def crash_input_leader(cluster: Cluster, topic: str = "") -> None:
    """Crash the leader of the input's first partition. The harness supplies `topic`, which may be inferred."""
    cluster.brokers[cluster.topic(topic)[0].leader].crash()


def end_faults(cluster: Cluster) -> None:
    """Bring every broker back, so that all topics can be read and the pipeline can stop."""
    cluster.network.heal()
    for broker in cluster.brokers:
        with suppress(StreamlogError):  # a fault that has timed out may still be changing the broker
            if broker.state == "down":
                broker.start()
            elif broker.state == "paused":
                broker.resume()
            broker.slow_disk(0)
            broker.fill_disk(False)


def numbered(records: Sequence[Record]) -> list[Record]:
    """Add each record's number as a header, because its offset no longer identifies it after a loss or a retry."""
    return [
        replace(record, headers=(*(record.headers or ()), (NUMBER_HEADER, b"%d" % number)))
        for number, record in enumerate(records)
    ]


def unsettled(cluster: Cluster, topics: Sequence[str]) -> str | None:
    """Describe a partition whose last records could still be lost, if there is one."""
    for partition in (partition for name in topics for partition in cluster.topic(name)):
        try:
            if partition.high_watermark < partition.log_end_offset:
                return f"{partition.topic_partition} has records that are not replicated"
        except StreamlogError as error:
            if not error.retriable:
                raise
            return str(error)
    return None


def follow_input(cluster: Cluster, load: Load, markers: int) -> None:
    """Make the load describe the records that its settled topic has, rather than those that were sent."""
    for partition, numbers in zip(cluster.topic(load.topic), load.numbers, strict=True):
        if (end := partition.high_watermark) != len(numbers) + markers:
            tags = [dict(record.headers or ()).get(NUMBER_HEADER) for record in _stored(partition)]
            # A backlog has no such headers. It was written before the fault, so only its end can be missing.
            stored = [int(tag) for tag in tags if tag] or numbers[:end]
            load.lost |= set(numbers).difference(stored)
            numbers[:] = stored


def uncommitted(cluster: Cluster, load: Load, groups: Iterable[str]) -> set[int]:
    """Return the numbers of the stored inputs that some group has yet to commit. Without a group, that is all."""
    commits = [cluster.consumer_group(group).offsets() for group in groups] or [{}]
    return {
        number
        for partition, numbers in enumerate(load.numbers)
        for number in numbers[
            min(offsets.get(TopicPartition(load.topic, partition), 0) for offsets in commits) :
        ]
    }


def vanished(cluster: Cluster, topic: str) -> int:
    """Return the number of a topic's records that were acknowledged and are no longer stored."""
    written = written_counts(cluster)[topic]
    return max(0, written - stored_counts(cluster, [topic]).get(topic, written))


def written_counts(cluster: Cluster) -> Counter[str]:
    """Return the number of records whose sends have succeeded, by topic."""
    written: Counter[str] = Counter()
    for _, topic, count in brokers_of(cluster).metrics.produced.totals():
        written[topic] += count
    return written


def stored_counts(cluster: Cluster, topics: Sequence[str]) -> dict[str, int]:
    """Return the number of records in each topic, including aborted ones. Trimmed topics are omitted."""
    return {
        topic.name: sum(1 for partition in topic for _ in _stored(partition))
        for topic in map(cluster.topic, topics)
        if not any(partition.log_start_offset for partition in topic)
    }


def _stored(partition: Partition) -> Iterator[Record]:
    offset = 0
    while records := partition.read(offset, READ_RECORDS, isolation_level="read_uncommitted"):
        yield from records
        offset = records[-1].offset + 1


def longest_pause(
    partitions: Sequence[Sequence[int]], finished: Mapping[int, float], rate: float | None, since: float
) -> float:
    """Return the longest time after `since` in which a partition had records waiting and none was finished.

    `partitions` has the numbers of each partition's records. Times are in seconds since the first one was due.
    """
    longest = 0.0
    for numbers in partitions:
        last = since
        for time, number in sorted((finished[number], number) for number in numbers if number in finished):
            longest = max(longest, time - max(last, number / rate if rate else 0))
            last = max(last, time)
    return longest
