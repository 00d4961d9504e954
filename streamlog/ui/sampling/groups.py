"""Sample consumer groups: members, lag in records and in time, and whether the lag is shrinking."""

from collections.abc import Hashable, Iterable
from typing import Final

import msgspec

from streamlog import TopicPartition
from streamlog.client.recording import total_of
from streamlog.core.group.lag import partition_lag, partitions_read
from streamlog.errors import StreamlogError
from streamlog.runtime import Runtime
from streamlog.ui.sampling.probe import Budget, Probe
lazy from streamlog import Cluster
lazy from streamlog.client.cluster.partition_states import PartitionState
lazy from streamlog.client.groups.consumer_group import GroupMember

COMMIT_SPAN_MS: Final = 10_000
"""The span over which consumption is averaged. It covers two automatic commits."""
TREND_SPAN_MS: Final = 20_000
TIMEOUT_MS: Final = 300
SKEW_MS: Final = 60_000
"""A timestamp that is at most this far ahead of the local clock counts as the present."""
READS_MAX: Final = 200
"""The number of records that one sample reads for their timestamps. The ages of any others are unknown."""


class PartitionLag(msgspec.Struct, frozen=True, gc=False):
    """A group's progress in one partition. `age_ms` is the age of the oldest uncommitted record."""

    topic: str
    partition: int
    committed: int | None
    end: int | None
    lag: int | None
    age_ms: int | None
    missed: int = 0
    """The number of records after the committed offset that have been deleted."""


class LagEstimate(msgspec.Struct, frozen=True):
    """A group's progress in one topic or in all of them."""

    lag: int | None = None
    age_ms: int | None = None
    rate: float | None = None
    trend: str = "Unknown"
    """"Keeping up", "Catching up", "Falling behind", "Stalled", "Behind", "Inactive" or "Unknown"."""
    caught_up_in_ms: int | None = None


class GroupSample(msgspec.Struct, frozen=True):
    """The state of one group. If it could not be read, `error` is the reason."""

    name: str
    state: str | None = None
    members: "list[GroupMember]" = []
    partitions: list[PartitionLag] = []
    topics: dict[str, LagEstimate] = {}
    progress: LagEstimate = LagEstimate()
    error: str | None = None


def assess(
    lag: int | None, age_ms: int | None, rate: float | None, slope: float | None, has_members: bool
) -> LagEstimate:
    """Classify a group's progress. `rate` is its consumption and `slope` the change of its lag, per second."""
    caught_up_in_ms = None
    is_recent = lag == 0 or (age_ms is not None and age_ms < COMMIT_SPAN_MS)
    is_draining = slope is not None and slope < -0.1 * (rate or 0)
    if lag is None:
        trend = "Unknown"
    elif not has_members and not rate:
        trend = "Inactive"
    elif is_recent or (lag <= (rate or 0) * 6 and not is_draining):
        trend = "Keeping up"  # this much lag builds up between two automatic commits
    elif rate is None or slope is None:
        trend = "Behind"
    elif rate == 0:
        trend = "Stalled"
    elif slope < 0:
        trend, caught_up_in_ms = "Catching up", round(lag / -slope * 1000)
    else:
        trend = "Falling behind"
    return LagEstimate(lag, age_ms, rate, trend, caught_up_in_ms)


def _oldest(partitions: Iterable[PartitionLag]) -> int | None:
    ages = [partition.age_ms for partition in partitions]
    return None if None in ages or not ages else max(age or 0 for age in ages)


class GroupsProbe(Probe[dict[str, GroupSample]]):
    """Samples all consumer groups.

    History keys: ("lag", group), ("age", group) and ("lag", group, topic); and the running totals of
    committed records "out", ("out", group) and ("out", group, topic).
    """

    name = "groups"
    share = 0.2

    def __init__(self, cluster: Cluster, runtime: Runtime, budget: Budget) -> None:
        super().__init__(cluster, runtime, budget, {})
        self._totals: dict[Hashable, float | None] = {}
        self._timestamps: dict[tuple[str, int, int, int], int | None] = {}
        """The timestamp of the first record at or after an offset, by topic, partition, offset and end."""
        self._used: dict[tuple[str, int, int, int], int | None] = {}
        self._reads = 0

    def sample(self, now_ms: int) -> dict[str, GroupSample]:
        read = [self._read(name) for name in self.cluster.groups]
        # The ends are read after the commits, so that no commit is past its end.
        states = self.cluster.describe_partitions({tp.topic for _, offsets in read for tp in offsets})
        self._reads, self._used = 0, {}
        groups = [
            msgspec.structs.replace(group, partitions=self._lags(offsets, states, now_ms))
            for group, offsets in read
        ]
        self._timestamps = self._used
        self._record(groups, now_ms)
        return {group.name: self._assessed(group) for group in groups}

    def _read(self, name: str) -> tuple[GroupSample, dict[TopicPartition, int | None]]:
        """Return a group's members, and the committed offset of each partition that it reads."""
        try:
            group = self.cluster.consumer_group(name, default_api_timeout_ms=TIMEOUT_MS)
            members = group.members()
            offsets: dict[TopicPartition, int | None] = {
                tp: None for member in members for tp in member.assignment
            }
            return GroupSample(name, group.state, members), {**offsets, **group.offsets()}
        except StreamlogError as error:
            return GroupSample(name, error=str(error)), {}

    def _lags(
        self,
        offsets: dict[TopicPartition, int | None],
        states: dict[str, tuple[PartitionState, ...]],
        now_ms: int,
    ) -> list[PartitionLag]:
        lags, read = [], {tp.topic for tp, offset in offsets.items() if offset is not None}
        for tp in partitions_read((), offsets, lambda name: len(states.get(name, ()))):
            (topic, number), committed = tp, offsets.get(tp)
            state = states[topic][number]
            end, lag, missed, age_ms = state.high_watermark, None, 0, None
            if end is not None:
                lag, missed = partition_lag(committed, state.log_start_offset or 0, end, topic in read)
                age_ms = self._age_ms(topic, number, end - lag, end, now_ms) if lag else 0
            lags.append(PartitionLag(topic, number, committed, end, lag, age_ms, missed))
        return lags

    def _age_ms(self, topic: str, number: int, offset: int, end: int, now_ms: int) -> int | None:
        # Without a record, there are only transaction markers. That result holds until the end moves.
        with_record, without = (topic, number, offset, -1), (topic, number, offset, end)
        key = with_record if with_record in self._timestamps else without
        if key not in self._timestamps:
            if self._reads >= READS_MAX:
                return None
            self._reads += 1
            try:
                records = self.cluster.topic(topic)[number].read(offset, 1)
            except StreamlogError:
                return None
            key = with_record if records else without
            self._timestamps[key] = records[0].timestamp if records else None
        written_ms = self._used[key] = self._timestamps[key]
        if written_ms is None:
            return 0
        return None if not 0 <= written_ms <= now_ms + SKEW_MS else max(0, now_ms - written_ms)

    def _record(self, groups: list[GroupSample], now_ms: int) -> None:
        before = self._totals
        values: dict[Hashable, float | None] = {}
        totals: dict[Hashable, float | None] = {"out": before.get("out", 0)}
        for group in groups:
            old = self.result.get(group.name, group)
            commits = {
                (partition.topic, partition.partition): partition.committed for partition in old.partitions
            }
            for partition in group.partitions:
                earlier = commits.get((partition.topic, partition.partition))
                count = (
                    0
                    if earlier is None or partition.committed is None
                    else max(0, partition.committed - earlier)
                )
                for key in ("out", ("out", group.name), ("out", group.name, partition.topic)):
                    totals[key] = (totals.get(key, before.get(key)) or 0) + count
                lag_key = "lag", group.name, partition.topic
                so_far = values.get(lag_key, 0)
                values[lag_key] = None if so_far is None or partition.lag is None else so_far + partition.lag
            values["lag", group.name] = (
                total_of(partition.lag for partition in group.partitions) if group.partitions else None
            )
            values["age", group.name] = _oldest(group.partitions)
        self._totals = totals
        self.history.add(now_ms, values | totals)

    def _assessed(self, group: GroupSample) -> GroupSample:
        def progress(partitions: list[PartitionLag], *key: str) -> LagEstimate:
            lag = total_of(partition.lag for partition in partitions) if partitions else None
            rate = self.history.rate(("out", *key), COMMIT_SPAN_MS)
            slope = self.history.slope(("lag", *key), TREND_SPAN_MS) if lag else None
            return assess(lag, _oldest(partitions), rate, slope, bool(group.members))

        by_topic: dict[str, list[PartitionLag]] = {}
        for partition in group.partitions:
            by_topic.setdefault(partition.topic, []).append(partition)
        topics = {topic: progress(lags, group.name, topic) for topic, lags in by_topic.items()}
        return msgspec.structs.replace(group, topics=topics, progress=progress(group.partitions, group.name))
