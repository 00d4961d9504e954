"""Observe the processes that run a persistent query, through the query's consumer group.

The members of the group are the processes that run it, and its committed offsets are their progress. Neither
requires joining the group, write access, or the functions that the query calls.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

from streamlog.backends.local.reader_cluster import ReaderCluster
from streamlog.client.cancellation import check_cancelled
from streamlog.client.reading.log_follower import LogFollower
from streamlog.client.services.internals import runtime_of
from streamlog.errors import StreamlogTimeoutError, UnknownTopicOrPartitionError
from streamlog.record import TopicPartition
from streamlog.streams.for_sql.running import high_watermarks
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.groups.consumer_group import GroupMember
lazy from streamlog.streams.for_sql.running import REBUILD_SUFFIX, claimant

PAUSE_MS_MAX: Final = 100
PROBE_SECONDS: Final = 0.005
PROBE_MS_MAX: Final = 5_000
SESSION_MS: Final = 10_000
"""The time after which a process that was killed during a statement no longer blocks other statements."""
START_MS_MAX: Final = 10_000
STOP_MS_MAX: Final = 60_000
"""Several times the session timeout, after which a process that was killed leaves the group."""


def polling(cluster: Cluster) -> Iterator[int]:
    """Yield the time waited so far in milliseconds, endlessly and with growing pauses in between."""
    waiter, waited_ms = runtime_of(cluster).waiter(), 0
    while True:
        check_cancelled()
        yield waited_ms
        pause_ms = min(1 + waited_ms // 4, PAUSE_MS_MAX)
        waiter.wait(pause_ms)
        waited_ms += pause_ms


def edit_group(name: str) -> str:
    """Return the group whose members execute, or wait to execute, a statement that changes a query."""
    return f"{name}-__edit-lock"


def is_claimed(name: str, cluster: Cluster) -> bool:
    """Return whether a query has a worker in this process, through any `Cluster` object for its directory."""
    program = claimant(name, cluster)
    return program is not None and program.hooks.kind == "query"


class QueryGroup:
    """The consumer group of a query, and the topics that the query reads and writes."""

    def __init__(self, cluster: Cluster, name: str, inputs: Sequence[str], output: str) -> None:
        self.cluster, self.name, self.inputs, self.output = cluster, name, inputs, output

    def runners(self) -> list[GroupMember]:
        """Return the members that run the query, omitting consumers of other topics that use its name."""
        if isinstance(self.cluster, ReaderCluster) and self.cluster.owner is None:
            return []  # The log still lists the Kafka clients of an owner that was killed.
        return [
            member
            for member in self.cluster.consumer_group(self.name).members()
            if not member.assignment
            or any(tp.topic in self.inputs or self.is_repartitioned(tp.topic) for tp in member.assignment)
        ]

    def is_repartitioned(self, topic: str) -> bool:
        is_own = topic.startswith(f"{self.name}-") and not topic.startswith(self.name + REBUILD_SUFFIX)
        return is_own and topic.endswith("-repartition")

    def offsets(self) -> dict[TopicPartition, int]:
        return self.cluster.consumer_group(self.name).offsets()

    def high_watermarks(self, topics: Sequence[str]) -> dict[TopicPartition, int]:
        """Return the high watermark of each partition of those topics that exist."""
        ends: dict[TopicPartition, int] = {}
        for name in topics:
            with suppress(UnknownTopicOrPartitionError):
                ends |= high_watermarks(self.cluster, name)
        return ends

    def input_ends(self) -> list[tuple[str, list[int]]]:
        """Return a value that changes whenever an input gets a record or is recreated."""
        ends = []
        for name in self.inputs:
            with suppress(UnknownTopicOrPartitionError):
                topic_id, views = LogFollower(self.cluster, name).views()
                ends.append((topic_id, [view.high_watermark for view in views]))
        return ends

    def lag(self) -> int:
        """Return the number of offsets in the inputs, including transaction markers, that are not committed."""
        lags = self.cluster.consumer_group(self.name, self.inputs).lag()
        return sum(lag for tp, lag in lags.items() if tp.topic in self.inputs)

    def wait_until_started(self) -> bool:
        """Wait briefly until a process runs the query, and return whether one does."""
        waits = polling(self.cluster)
        while not self.runners():
            if next(waits) >= START_MS_MAX:
                return False
        return True

    def wait_until_stopped(self, unless: Callable[[], bool]) -> None:
        """Wait until no process runs the query, or until `unless` returns true.

        Raises:
            StreamlogTimeoutError: A process is still running the query after `STOP_MS_MAX`.
        """
        waits = polling(self.cluster)
        while (runners := self.runners()) and not unless():
            if next(waits) >= STOP_MS_MAX:
                raise StreamlogTimeoutError(
                    f"query {self.name} is paused, but client {runners[0].client_id!r} has not stopped it "
                    f"within {STOP_MS_MAX // 1000} s; stop that process and repeat the statement"
                )

    def wait_until_released(self) -> None:
        """Wait for a local worker that has not joined the group yet, and so could still create topics."""
        waits = polling(self.cluster)
        while is_claimed(self.name, self.cluster) and next(waits) < START_MS_MAX:
            pass


class Backlog:
    """The records that a query must process to be up to date with its inputs as they were at the start.

    Once the inputs are processed, their results may still wait in a repartition topic. Its end offsets then
    become the next target, and so on for as many rounds as the query has such topics.

    Attributes:
        committed: The group's offsets at the last check.
    """

    def __init__(self, group: QueryGroup, consumer: Consumer) -> None:
        """Determine the end of the inputs. `consumer` must be unassigned and read only committed records."""
        self._group, self._consumer = group, consumer
        partitions = list(group.high_watermarks(group.inputs))
        self._ends: Mapping[TopicPartition, int] = consumer.end_offsets(partitions) if partitions else {}
        self._round = 0
        self._next: dict[TopicPartition, int | None] = {}
        """The offset of the next record in each partition that is probed, or None while it is being read."""
        self.committed: dict[TopicPartition, int] = {}

    def is_processed(self) -> bool:
        """Return whether the query has committed the results of all the records."""
        group = self._group
        while True:
            self.committed = group.offsets()
            self._ends = {tp: end for tp, end in self._ends.items() if self.committed.get(tp, 0) < end}
            if self._ends and self._has_records():
                return False
            runners = group.runners()
            assigned = [tp for member in runners for tp in member.assignment]
            if runners and not any(tp.topic in group.inputs for tp in assigned):
                return False  # During a rebalance, the repartition topics are unknown.
            known = [tp.topic for tp in assigned] if runners else group.cluster.topics
            topics = set(filter(group.is_repartitioned, known))
            if self._round >= len(topics):
                return True
            self._round += 1
            self._ends, self._next = group.high_watermarks(sorted(topics)), {}

    def is_behind(self) -> bool:
        """Return whether records are unprocessed. Unlike `is_processed`, wait for reads that have not finished."""
        waits = polling(self._group.cluster)
        while not self.is_processed():
            if any(self._next.get(tp) is not None for tp in self._ends) or next(waits) >= PROBE_MS_MAX:
                return True
        return False

    def recheck_repartitioned(self) -> None:
        """Include the records that have been written to the repartition topics since they were checked."""
        self._round = 0

    def _has_records(self) -> bool:
        """Return whether there may be records between the committed offsets and the ends.

        The offsets alone are not enough, because they can stay before trailing transaction markers and
        aborted records. A read that has not finished is continued by the next call.
        """
        consumer = self._consumer
        if not self._next:
            consumer.assign(list(self._ends))
        passed = [tp for tp in self._ends if self._needs_probe(tp)]
        for tp, first in (consumer.beginning_offsets(passed) if passed else {}).items():
            consumer.seek(tp, max(first, self.committed.get(tp, 0)))
            consumer.resume(tp)
            self._next[tp] = None
        if any(self._next[tp] is None for tp in self._ends):
            for part in consumer.poll_columns(PROBE_SECONDS, fields=("timestamp",)):
                tp = TopicPartition(part.topic, part.partition)
                if self._next[tp] is None:
                    self._next[tp] = part.offsets[0]
                    consumer.pause(tp)
        return any(
            (consumer.position(tp) if (found := self._next[tp]) is None else found) < end
            for tp, end in self._ends.items()
        )

    def _needs_probe(self, tp: TopicPartition) -> bool:
        """Return whether a partition has not been probed since the group processed its next record."""
        found = self._next.get(tp, -1)
        return found is not None and found < self.committed.get(tp, 0)
