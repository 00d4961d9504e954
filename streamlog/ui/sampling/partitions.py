"""Sample topics, partitions and brokers. Rates come from offset differences, so they work in every mode."""

import os
from collections import Counter
from collections.abc import Hashable, Iterable
from typing import Final, cast

import msgspec

from streamlog.client.recording import total_of
from streamlog.client.services.internals import is_reader
from streamlog.client.services.staleness import topic_ids
from streamlog.errors import StreamlogError
from streamlog.runtime import Runtime
from streamlog.ui.sampling.probe import Budget, Probe
lazy from streamlog import Cluster
lazy from streamlog.backends.local.reader_cluster import ReaderCluster
lazy from streamlog.client.cluster.partition_states import PartitionState

OPTIONS_MS: Final = 60_000
"""The time for which a topic's `min.insync.replicas` is cached."""


class TopicSample(msgspec.Struct, frozen=True, gc=False):
    """The state of one topic. `records` counts offsets, which include transaction markers."""

    name: str
    topic_id: str
    """Empty in the samples of a Kafka cluster."""
    partitions: "tuple[PartitionState, ...]"
    records: int | None
    size_bytes: int | None
    under_replicated: int
    offline: int


class BrokerSample(msgspec.Struct, frozen=True):
    """The state of one broker.

    `state` is "running", "paused", "cut off" or "down" in the process that runs the broker. On Kafka, it is
    "registered" or "down". For a directory, it is "stopped" if there is no owner, and otherwise None.
    """

    id: int
    state: str | None
    since_ms: int | None
    """When the state changed, if the console saw it."""
    is_controller: bool
    leads: int
    in_sync: int
    replicas: int

    @property
    def is_faulty(self) -> bool:
        return self.state in ("paused", "cut off", "down")


class ClusterSample(msgspec.Struct, frozen=True):
    """The state of all topics and brokers."""

    topics: dict[str, TopicSample] = {}
    brokers: list[BrokerSample] = []
    partitions: int | None = None
    under_replicated: int | None = None
    offline: int | None = None
    below_min_isr: int | None = None
    role: str = ""
    """This process's relation to the cluster, for display."""


def topic_sample(name: str, topic_id: str, partitions: tuple[PartitionState, ...]) -> TopicSample:
    records: int | None = 0
    under_replicated = offline = 0
    for partition in partitions:
        if partition.high_watermark is None or partition.log_start_offset is None:
            records = None
        elif records is not None:
            records += partition.high_watermark - partition.log_start_offset
        if partition.leader is None:
            offline += 1
        elif len(partition.isr) < len(partition.replicas):
            under_replicated += 1
    size_bytes = total_of([partition.size_bytes for partition in partitions])
    return TopicSample(name, topic_id, partitions, records, size_bytes, under_replicated, offline)


class PartitionsProbe(Probe[ClusterSample]):
    """Samples partitions and brokers. It never waits for a failover.

    History keys: "in", ("in", topic) and ("broker in", id) are running totals of appended records. The others
    are "under-replicated", ("leads", id) and ("faulty", id).
    """

    name = "partitions"
    share = 0.4

    def __init__(self, cluster: Cluster, runtime: Runtime, budget: Budget, is_kafka: bool) -> None:
        super().__init__(cluster, runtime, budget, ClusterSample())
        self._is_kafka = is_kafka
        self._ends: dict[str, dict[int, int]] = {}
        self._totals: dict[Hashable, float | None] = {}
        self._appended = 0
        self._by_leader: Counter[int | None] = Counter()
        self._isr_min: dict[str, tuple[int, int]] = {}
        self.previous_leaders: dict[tuple[str, int], int] = {}
        """The former leader of each partition whose leader has changed."""

    def sample(self, now_ms: int) -> ClusterSample:
        before = self.result.topics
        topics, ids = {}, {} if self._is_kafka else topic_ids(self.cluster)
        for name, partitions in self.cluster.describe_partitions().items():
            old, topic_id = before.get(name), ids.get(name, "")
            if old is not None and old.topic_id != topic_id:
                if old.topic_id:  # otherwise it was created during the previous sample
                    self._ends.pop(name, None)
                old = None
            if old is not None and old.partitions == partitions:
                topics[name] = old
            else:
                topics[name] = topic_sample(name, topic_id, partitions)
                self._count(name, partitions, () if old is None else old.partitions)
        if len(self._ends) > len(topics):
            self._remove_deleted(topics)
        role, is_idle = self._role()
        brokers = self._brokers(topics.values(), is_idle, now_ms)
        degraded = [topic for topic in topics.values() if topic.under_replicated]
        under_replicated = sum(topic.under_replicated for topic in degraded)
        values = {**self._totals, "in": self._appended, "under-replicated": under_replicated}
        for broker in brokers:
            values["broker in", broker.id] = self._by_leader[broker.id]
            values["leads", broker.id] = broker.leads
            values["faulty", broker.id] = broker.is_faulty
        self.history.add(now_ms, values)
        return ClusterSample(
            topics,
            brokers,
            sum([len(topic.partitions) for topic in topics.values()]),
            under_replicated,
            sum([topic.offline for topic in topics.values()]),
            total_of(self._below_min_isr(topic, now_ms) for topic in degraded),
            role,
        )

    def _count(
        self, name: str, partitions: tuple[PartitionState, ...], before: tuple[PartitionState, ...]
    ) -> None:
        """Add the records that were appended to a topic since its last sample to the running totals."""
        is_new = name not in self._ends and self.sampled_ms is not None
        ends, appended = self._ends.setdefault(name, {}), 0
        for partition in partitions:
            if partition.high_watermark is not None:
                count = max(
                    0,
                    partition.high_watermark
                    - ends.get(partition.number, 0 if is_new else partition.high_watermark),
                )
                ends[partition.number] = partition.high_watermark
                appended += count
                self._by_leader[partition.leader] += count
        self._appended += appended
        self._totals["in", name] = (self._totals.get(("in", name)) or 0) + appended
        for old, new in zip(before, partitions, strict=False):
            if old.leader != new.leader and old.leader is not None:
                self.previous_leaders[name, new.number] = old.leader

    def _remove_deleted(self, topics: dict[str, TopicSample]) -> None:
        for name in self._ends.keys() - topics.keys():
            del self._ends[name], self._totals["in", name]
            self._isr_min.pop(name, None)
        self.previous_leaders = {
            key: leader for key, leader in self.previous_leaders.items() if key[0] in topics
        }

    def _below_min_isr(self, topic: TopicSample, now_ms: int) -> int | None:
        read_ms, least = self._isr_min.get(topic.name, (0, 0))
        if now_ms - read_ms > OPTIONS_MS:
            try:
                least = int(self.cluster.topic(topic.name).config["min.insync.replicas"])
            except StreamlogError, KeyError:
                return None
            self._isr_min[topic.name] = now_ms, least
        led = [partition for partition in topic.partitions if partition.leader is not None]
        return sum(len(partition.isr) < min(least, len(partition.replicas)) for partition in led)

    def _role(self) -> tuple[str, bool]:
        """Describe this process's relation to the cluster, and return whether no brokers are running."""
        if self._is_kafka:
            return "Kafka client", False
        if self.cluster.is_owner:
            return f"Owner, pid {os.getpid()}", False
        if not is_reader(self.cluster):
            return "Shared with its owner", False
        owner = cast("ReaderCluster", self.cluster).owner
        if owner is None:
            return "No program has it open", True
        return "Open in another process" if owner.pid is None else f"Open in process {owner.pid}", False

    def _brokers(self, topics: Iterable[TopicSample], is_idle: bool, now_ms: int) -> list[BrokerSample]:
        leads: Counter[int | None] = Counter()
        in_sync: Counter[int] = Counter()
        replicas: Counter[int] = Counter()
        layouts = Counter(
            [
                (partition.leader, partition.isr, partition.replicas)
                for topic in topics
                for partition in topic.partitions
            ]
        )
        for (leader, isr, assigned), count in layouts.items():
            leads[leader] += count
            in_sync.update(dict.fromkeys(isr, count))
            replicas.update(dict.fromkeys(assigned, count))
        handles = {broker.id: broker for broker in self.cluster.brokers}
        before = {broker.id: broker for broker in self.result.brokers}
        brokers = []
        for id_ in sorted(handles.keys() | replicas.keys()):
            handle, old = handles.get(id_), before.get(id_)
            state = "down" if handle is None else self._state(id_, handle.state, len(handles), is_idle)
            since_ms = None if old is None else old.since_ms if old.state == state else now_ms
            is_controller = handle is not None and handle.is_controller and state != "down"
            brokers.append(
                BrokerSample(id_, state, since_ms, is_controller, leads[id_], in_sync[id_], replicas[id_])
            )
        return brokers

    def _state(self, broker: int, reported: str, brokers: int, is_idle: bool) -> str | None:
        if self._is_kafka:
            return "registered"  # Kafka lists a crashed broker until its session expires
        if reported == "elsewhere":
            return "stopped" if is_idle else None
        # A single broker has no network, and requesting it would take the broker off its fast path.
        if reported == "running" and brokers > 1 and self.cluster.network.is_cut(broker, "metadata"):
            return "cut off"
        return reported
