"""Follow the progress of the applications that write an application's input topics. See `rows/links.py`.

A writer's progress is read from the committed offsets of its group, wherever it runs and even if it is stopped.
Its topology is not needed, because the metadata of each offset names the topics that the partition feeds.
"""

from collections.abc import Iterable, Mapping
from contextlib import ExitStack, suppress
from typing import Final

from streamlog import pitfalls
from streamlog.client.services.internals import backend_of
from streamlog.errors import AuthorizationError, UnknownTopicOrPartitionError
from streamlog.record import TopicPartition
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.groups.consumer_group import committed_with_metadata
lazy from streamlog.streams.rows.links import Feed, Links
lazy from streamlog.streams.rows.time_analysis import Lineage
lazy from streamlog.streams.tasks.progress import TimeProgress, decode_progress
lazy from streamlog.streams.tasks.stream_time import UNLIMITED
lazy from streamlog.streams.tasks.watermarks import PartitionState, Upstream, WatermarkInput

STALL_MS: Final = 60_000
"""A writer that holds a watermark back for this long without advancing is logged."""
TABLE_STALL_MS: Final = 15_000
"""A writer that lookups wait for is logged after this long without advancing. A killed process is replaced sooner."""
type Committed = Mapping[TopicPartition, tuple[int, TimeProgress]]


class Writers:
    """The applications upstream of one application.

    Attributes:
        committed: The offsets and progress of each writer, as of the last call to `refresh`.
    """

    def __init__(self, cluster: Cluster, name: str, links: Links) -> None:
        self._cluster, self._name, self._links = cluster, name, links
        self._groups = {writer: cluster.consumer_group(writer) for writer in links.writers}
        self._resources = ExitStack()
        self._consumer: Consumer | None = None
        self.committed: dict[str, Committed] = {}
        self._states: dict[str, dict[TopicPartition, PartitionState]] = {}
        self._channels: dict[tuple[str, str], list[WatermarkInput]] = {}
        self._table_bounds: dict[str, tuple[int, int]] = {}
        """The bound of each writer that lookups wait for, and since when."""
        self._stalls: dict[str, tuple[int, int, int]] = {}
        """The limit of each writer that holds a watermark back, since when, and the reader's time then."""

    def close(self) -> None:
        self._resources.close()

    def refresh(self) -> None:
        """Read the progress of all writers. Their output is below any high watermark that is read later."""
        self.committed, self._states, self._channels = {}, {}, {}
        for writer in self._groups:
            try:
                commits = committed_with_metadata(self._groups[writer], None)
                committed = {
                    tp: (commit.offset, decode_progress(commit.metadata, False))
                    for tp, commit in commits.items()
                }
                self._states[writer] = self._states_of(writer, committed)
                self.committed[writer] = committed
            except AuthorizationError as error:
                error.args = (
                    f"query {self._name} must wait for query {writer}, which writes its input, but may not see its "
                    f"progress. Allow Describe on that query's group and topics: {error}",
                )
                raise

    def channels(self, feed: Feed) -> list[WatermarkInput]:
        """Return the inputs of a topic's watermark, one for each task that writes to it."""
        return [channel for writer in feed.writers for channel in self._channels_of(writer, feed.clock)]

    def table_bound(self, wall_ms: int) -> int:
        """Return a time before which the writers' existing input will add no row to the tables that are looked up."""
        links = self._links
        bounds: dict[str, tuple[int, int]] = {}
        feeds = [links.feeds[topic] for topic in links.tables]
        for feed in feeds:
            for writer in (self._states.keys() & feed.writers) - links.paused - bounds.keys():
                feeds += filter(None, links.writers[writer].values())
                states = self._states[writer]
                upstream = Upstream(_senders(states, feed.clock), (), states, {})
                bound_ms = upstream.bound(feed.clock) if states else UNLIMITED
                known = self._table_bounds.get(writer)
                bounds[writer] = known if known is not None and known[0] == bound_ms else (bound_ms, wall_ms)
        self._table_bounds, lowest_ms = bounds, UNLIMITED
        for writer, (bound_ms, since_ms) in bounds.items():
            lowest_ms = min(lowest_ms, bound_ms)
            if bound_ms < UNLIMITED and wall_ms - since_ms >= TABLE_STALL_MS:
                message = (
                    f"its lookups wait for query {writer}, which has a backlog and has not advanced for "
                    f"{TABLE_STALL_MS // 1000} s"
                )
                self._warn(writer, message)
        return lowest_ms

    def holding_back(self) -> list[str]:
        """Return the writers, direct or not, that can still write results for their existing input."""
        found = {
            writer
            for inputs in (self._links.feeds, *self._links.writers.values())
            for feed in filter(None, inputs.values())
            for writer in feed.writers
            if any(channel.ceiling_ms < UNLIMITED for channel in self._channels_of(writer, feed.clock))
        }
        return [writer for writer in self._groups if writer in found]

    def log_stalls(self, topics: Iterable[str], time_ms: int, wall_ms: int) -> None:
        """Log the writers that have long held a watermark back. `time_ms` is the highest time that was read."""
        stalls = {}
        for topic in topics:
            feed = self._links.feeds[topic]
            for writer in feed.writers:
                channels = self._channels_of(writer, feed.clock)
                limit_ms = min(
                    (max(channel.time_ms, channel.ceiling_ms) for channel in channels), default=UNLIMITED
                )
                if limit_ms >= time_ms:
                    continue
                stall = self._stalls.get(writer)
                if stall is None or stall[0] != limit_ms:
                    stall = limit_ms, wall_ms, time_ms
                is_overtaken = time_ms > stall[2] or any(channel.is_lagging for channel in channels)
                if is_overtaken and wall_ms - stall[1] >= STALL_MS:
                    message = (
                        f"it keeps its windows open for query {writer}, which writes to {topic} and has not "
                        f"advanced for {STALL_MS // 1000} s"
                    )
                    self._warn(writer, message)
                    stall = limit_ms, UNLIMITED, time_ms
                stalls[writer] = stall
        self._stalls = stalls

    def _warn(self, writer: str, message: str) -> None:
        pitfalls.warn("upstream-query-stalled", f"query {self._name!r}, writer {writer!r}", message, count=0)

    def _states_of(self, writer: str, committed: Committed) -> dict[TopicPartition, PartitionState]:
        """Return the state of each partition that a writer reads. Those upstream must have been read before."""
        inputs = self._links.writers[writer]
        topics = {*inputs, *(tp.topic for tp in committed)}
        topics.update(name for _, progress in committed.values() for name in progress.routes or ())
        ends: dict[TopicPartition, int] = {}
        with backend_of(self._cluster).together():
            for topic in sorted(filter(_is_topic, topics)):
                with suppress(UnknownTopicOrPartitionError):
                    ends |= high_watermarks(self._cluster, topic)
        # An open transaction in a source is not a backlog. That of a writer may be in its progress already.
        sources = [
            tp
            for tp, end in ends.items()
            if tp.topic in inputs and inputs[tp.topic] is None and end > committed.get(tp, (0,))[0]
        ]
        if sources:
            if self._consumer is None:
                consumer = self._cluster.consumer(isolation_level="read_committed")
                self._consumer = self._resources.enter_context(consumer)
            with suppress(UnknownTopicOrPartitionError):
                ends |= self._consumer.end_offsets(sources)
        states = {}
        for tp, end in ends.items():
            offset, progress = committed.get(tp, (0, TimeProgress()))
            states[tp] = PartitionState(progress, max(0, end - offset - progress.passed))
        return states

    def _channels_of(self, writer: str, clock: str) -> list[WatermarkInput]:
        if writer not in self._states:
            return []
        if (writer, clock) not in self._channels:
            states = self._states[writer]
            feeds = {topic: feed for topic, feed in self._links.writers[writer].items() if feed is not None}
            senders = _senders(states, clock)
            watermarked = {*senders, *(topic for topic, feed in feeds.items() if not feed.is_ordered)}
            others = {topic: self.channels(feed) for topic, feed in feeds.items()}
            upstream = Upstream(senders, watermarked, states, others, is_other=True)
            self._channels[writer, clock] = upstream.channels(clock)
        return self._channels[writer, clock]


def high_watermarks(cluster: Cluster, topic: str) -> dict[TopicPartition, int]:
    """Return the high watermark of each partition of a topic."""
    with backend_of(cluster).together():  # On Kafka, one request covers all partitions.
        return {partition.topic_partition: partition.high_watermark for partition in cluster.topic(topic)}


def _is_topic(name: str) -> bool:
    """Return whether the name of a route is that of a repartition topic. The name of a clock has a space."""
    return " " not in name


def _senders(states: Mapping[TopicPartition, PartitionState], clock: str) -> dict[str, Lineage]:
    """Rebuild the lineages of a writer's repartition topics and output from the routes that it has committed.

    A topic without committed routes is assumed to feed the output, with records of any time.
    """
    senders: dict[str, Lineage] = {}
    for tp, state in states.items():
        for name, route in (state.progress.routes or {}).items():
            topics = senders[name].topics if name in senders else frozenset()
            senders[name] = Lineage(
                topics | {tp.topic},
                delay_ms=route.delay_ms,
                is_retimed=route.is_retimed,
                holds_results=route.holds_results or route.delay_ms > 0,
            )
    unknown = {tp.topic for tp in states}
    if clock in senders:
        unknown -= {tp.topic for tp, state in states.items() if state.progress.routes is not None}
    if unknown or clock not in senders:
        known = senders.get(clock, Lineage(frozenset()))
        senders[clock] = known._replace(topics=known.topics | unknown, is_retimed=True)
    return senders
