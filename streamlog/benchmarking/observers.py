"""Observe when a pipeline finishes records, from its committed offsets or from its output topic."""

from collections import Counter, defaultdict, deque
from contextlib import suppress
from math import inf
from typing import Final

from streamlog.backends.local.admin import brokers_of
from streamlog.benchmarking.completion import History
from streamlog.benchmarking.settings import ACKS
from streamlog.broker.turns.watching import Watcher
from streamlog.client.listings import describe_listed
from streamlog.errors import BenchmarkError, OffsetOutOfRangeError, StreamlogError
from streamlog.errors.wording import plural
from streamlog.runtime.clock import monotonic_seconds
lazy from streamlog.benchmarking.driver import Load
lazy from streamlog.benchmarking.pipelines import Pipeline
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.groups.consumer_group import ConsumerGroup
lazy from streamlog.client.partition import Partition
lazy from streamlog.client.queues.share_group import ShareGroup
lazy from streamlog.record import TopicPartition

POLL_MS: Final = 10
POLL_RECORDS: Final = 10_000
_PAIRING: Final = (
    "with output, the command must write exactly one record for each input, with the same key; otherwise omit "
    "output to measure up to its commits"
)


def high_watermarks(cluster: Cluster) -> dict[TopicPartition, int]:
    """Return the high watermark of every partition of every topic."""

    def of_topic(name: str) -> dict[TopicPartition, int]:
        return {partition.topic_partition: partition.high_watermark for partition in cluster.topic(name)}

    return {
        tp: end for ends in describe_listed(cluster, cluster.topics, of_topic) for tp, end in ends.items()
    }


class CommitObserver:
    """Records the offsets that `completion.py` needs. Each commit wakes it."""

    def __init__(self, cluster: Cluster, pipeline: Pipeline, load: Load, acks: str) -> None:
        self._cluster, self._pipeline, self._load = cluster, pipeline, load
        self._acks = acks
        self._brokers = brokers_of(cluster)
        self._watcher = Watcher(self._brokers.runtime, self._brokers.watch_lock)
        self._history = History(load.topic)
        self._groups: list[ConsumerGroup | ShareGroup] = []
        self._between: list[Partition] = []
        """The partitions of the intermediate topics."""
        self._watermarks: dict[TopicPartition, int] = {}
        self._preloaded: dict[TopicPartition, int] = {}
        self._commit_counts: Counter[str] = Counter()
        self._leaders_version = -1
        self.discover()

    def discover(self) -> bool:
        """Add the pipeline's new stages, and return whether there are any."""
        stages, cluster = self._history.stages, self._cluster
        if (current := self._pipeline.stages()) <= stages:
            return False
        stages |= current
        names = sorted({stage.group for stage in stages})
        self._groups = [self._pipeline.group(cluster, name) for name in names]
        topics = {stage.topic for stage in stages} - {self._load.topic}
        self._between = [partition for topic in topics for partition in cluster.topic(topic)]
        return True

    def _watch_coordinators(self) -> None:
        self._leaders_version = self._brokers.leaders_version
        offsets_topic = self._pipeline.offsets_topic
        for number in range(len(self._brokers.topics[offsets_topic].partitions)):
            with suppress(StreamlogError):  # it has no leader
                self._watcher.watch(self._brokers.partition(offsets_topic, number), None)

    def exempt_existing_records(self) -> None:
        """Require no commit of the records that precede the load, because a lookup table is read without any."""
        self._preloaded = high_watermarks(self._cluster)

    def observe(self) -> None:
        """Wait briefly for a commit. Read the end offsets last, so that they cover all committed work."""
        if self._groups and self._leaders_version != self._brokers.leaders_version:
            self._watch_coordinators()
        self._watcher.wait(POLL_MS)
        self._watcher.ready.clear()
        if not self._has_reader():
            self.discover()
        committed = [(group.group_id, group.offsets()) for group in self._groups]
        # With `acks` 0 or 1, a stage commits before its output is replicated. The high watermark would then miss
        # records that the next stage has yet to process.
        watermarks = [
            partition.high_watermark if self._acks == ACKS else partition.log_end_offset
            for partition in self._between
        ]
        now, history = monotonic_seconds(), self._history
        for group, offsets in committed:
            for tp, offset in offsets.items():
                self._commit_counts[group] += history.commits[group, tp].add(now, offset)
        for partition, watermark in zip(self._between, watermarks, strict=True):
            tp = partition.topic_partition
            if watermark == self._preloaded.get(tp) and not any(tp in offsets for _, offsets in committed):
                continue
            if watermark > (known := self._watermarks.get(tp, 0)):
                watermark = self._readable_end(partition, watermark)
                history.ends[tp].add(now, _records_end(partition, known, watermark))
                self._watermarks[tp] = watermark

    def _readable_end(self, partition: Partition, end: int) -> int:
        """Wait until the records below `end` are readable. Return `end`, or less if a failover has lost some."""
        while partition.high_watermark < (end := min(end, partition.log_end_offset)):
            self._pipeline.check()
            self._brokers.runtime.waiter().wait(1)
        return end

    def finished(self, partition: int, end: int) -> float:
        """Return when the records of an input partition below an offset were finished, or infinity."""
        return self._history.finished(partition, end)

    def has_finished(self, count: int) -> bool:
        """Return whether the first `count` records are finished."""
        ends = [(partition, end) for partition, end in enumerate(self._load.ends(count)) if end]
        return self._has_reader() and all(self.finished(*place) < inf for place in ends)

    def progress(self, count: int) -> object:
        """Return a value that changes whenever the first group with waiting records commits."""
        group = next((group for group, *_ in self._history.lagging(self._load.ends(count))), "")
        return group, self._commit_counts[group]

    def waiting(self, count: int) -> str | None:
        """Describe where records are waiting, if any are."""
        if not self._has_reader():
            return (
                f"no consumer group reads {self._load.topic!r}; set output to measure up to an output topic"
            )
        for group, tp, offset, end in self._history.lagging(self._load.ends(count)):
            return f"group {group!r} has committed offset {offset:,} of {end:,} in {tp}"
        return None

    def times(self) -> list[float]:
        """Return the monotonic time at which each record was finished, or infinity."""
        times = [inf] * len(self._load.records)
        for partition, numbers in enumerate(self._load.numbers):
            for number, time in zip(numbers, self._history.times(partition, len(numbers)), strict=True):
                times[number] = min(time, times[number])
        return times

    def _has_reader(self) -> bool:
        return any(stage.topic == self._load.topic for stage in self._history.stages)


def _records_end(partition: Partition, start: int, end: int) -> int:
    """Return the offset after the last record in a range, or 0. Consumers need not commit transaction markers."""
    for offset in reversed(range(start, end)):
        try:
            if any(
                record.offset == offset
                for record in partition.read(offset, 1, isolation_level="read_uncommitted")
            ):
                return offset + 1
        except OffsetOutOfRangeError:  # a repartition topic is trimmed once it has been processed
            return 0
    return 0


class OutputObserver:
    """Pairs the records of an output topic with the inputs that have the same key, in order.

    Attributes:
        repeated: The number of extra outputs for the keys of the inputs. While it is None, one is an error.
    """

    def __init__(self, reader: Consumer, load: Load) -> None:
        self._reader, self._load = reader, load
        self.repeated: int | None = None
        self._times = [inf] * len(load.records)
        self._count = 0
        self._unpaired: dict[bytes | None, deque[int]] = defaultdict(deque)
        for number, record in enumerate(load.records):
            self._unpaired[record.key].append(number)

    def discover(self) -> bool:
        return False

    def observe(self) -> None:
        records = self._reader.poll(POLL_MS / 1_000, POLL_RECORDS)
        now = monotonic_seconds()
        for record in records:
            if numbers := self._unpaired.get(record.key):
                self._times[numbers.popleft()] = now
                self._count += 1
            elif numbers is not None and self.repeated is not None:
                self.repeated += 1
            else:
                raise BenchmarkError(
                    f"an output with the key {record.key!r:.80} matches no input; {_PAIRING}"
                )

    def has_finished(self, count: int) -> bool:
        return self._count + len(self._load.lost) >= count

    def progress(self, count: int) -> object:
        return self._count

    def waiting(self, count: int) -> str | None:
        if self.has_finished(count):
            return None
        return f"it wrote {plural(self._count, 'output')} for {plural(count, 'input')}; {_PAIRING}"

    def times(self) -> list[float]:
        return self._times

    def missing(self) -> set[int]:
        """Return the numbers of the inputs that have no output."""
        return {number for numbers in self._unpaired.values() for number in numbers}
