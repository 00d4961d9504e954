"""Replication and controller metrics, for replicated clusters.

    counted    ISR changes, follower fetches, elections: incremented per event; each counter has one writer
    computed   lag, broker states: read from the brokers and the cluster image when a snapshot is taken

Counters outlive their broker or fetcher, so one that restarts continues from its previous count. Per-broker
values have the tag `broker`, and the same metric without the tag is their sum.

Sources: Kafka ReplicaManager, AbstractFetcherManager, FetcherStats, FetcherLagStats, QuorumControllerMetrics,
ControllerMetadataMetrics, BrokerRegistrationState (KIP-1131). `IsrChangeTimeMs` is specific to streamlog.
Not implemented: Raft election latency (there is no quorum).
"""

from collections.abc import Iterator
from typing import Final

from streamlog.broker.metrics.counters import BrokerCounts, ControllerCounts, FetcherCounts
from streamlog.core.cluster.cluster_image import (
    BrokerImage,
)
from streamlog.metrics import Histogram, Meter, Reading
lazy from streamlog.broker.broker import Broker
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.runtime.clock import Clock

REPLICA_MANAGER: Final = "kafka.server:type=ReplicaManager,name="
TOPIC: Final = "kafka.server:type=BrokerTopicMetrics,name="
FETCHERS: Final = "kafka.server:type=ReplicaFetcherManager,name="
FETCHER: Final = "kafka.server:type=FetcherStats,name="
LAG: Final = "kafka.server:type=FetcherLagMetrics,name=ConsumerLag,clientId="
CONTROLLER: Final = "kafka.controller:type=KafkaController,name="
EVENTS: Final = "kafka.controller:type=ControllerEventManager,name="
ELECTIONS: Final = "kafka.controller:type=ControllerStats,name="
RAFT: Final = "kafka.server:type=raft-metrics"

_ISR_METERS: Final = {
    "IsrShrinksPerSec": "isr_shrinks",
    "IsrExpandsPerSec": "isr_expands",
    "FailedIsrUpdatesPerSec": "isr_failures",
}
FENCED, SHUTTING_DOWN, ACTIVE = 10, 20, 30


def read_controller_counts(
    counts: ControllerCounts, cluster: BrokerCluster, now_ms: int
) -> Iterator[Reading]:
    """Yield the controller's counters and the registration state of each broker."""
    metadata = cluster.metadata
    image, state = metadata.image, metadata.state
    yield f"{ELECTIONS}LeaderElectionRateAndTimeMs", counts.elections.read(now_ms)
    yield f"{ELECTIONS}UncleanLeaderElectionsPerSec", counts.unclean_elections.read(now_ms)
    yield f"{ELECTIONS}ElectionFromEligibleLeaderReplicasPerSec", counts.elr_elections.read(now_ms)
    yield f"{EVENTS}EventQueueTimeMs", counts.queue_times.read(now_ms)
    yield f"{EVENTS}EventQueueProcessingTimeMs", counts.processing_times.read(now_ms)
    yield f"{CONTROLLER}NewActiveControllersCount", {"Value": counts.controllers}
    yield f"{CONTROLLER}TimedOutBrokerHeartbeatCount", {"Value": counts.timeouts}
    yield f"{CONTROLLER}LastAppliedRecordOffset", {"Value": state.log_end_offset - 1}
    yield f"{CONTROLLER}LastAppliedRecordTimestamp", {"Value": state.max_timestamp}
    for broker_id, broker in sorted(image.brokers.items()):
        yield (
            f"{CONTROLLER}BrokerRegistrationState,broker={broker_id}",
            {"Value": registration_state(broker)},
        )
    yield RAFT, {"current-leader": image.controller_id, "current-epoch": image.controller_epoch}


def registration_state(broker: BrokerImage) -> int:
    """Return a broker's registration state: 10 fenced, 20 in controlled shutdown, 30 active (KIP-1131)."""
    return FENCED if broker.fenced else SHUTTING_DOWN if broker.shutting_down else ACTIVE


class ReplicationCounts:
    """All replication and controller counters of one cluster."""

    def __init__(self, clock: Clock) -> None:
        self._begun_ms = clock.monotonic_ms()
        self._brokers: dict[int, BrokerCounts] = {}
        self._fetchers: dict[tuple[int, int, int], FetcherCounts] = {}
        self._meters: dict[str, Meter] = {}
        self.controller = ControllerCounts(clock)
        self.isr_change_times = Histogram()

    def broker(self, broker_id: int) -> BrokerCounts:
        return self._brokers.setdefault(broker_id, BrokerCounts())

    def fetcher(self, follower_id: int, source_id: int, index: int) -> FetcherCounts:
        return self._fetchers.setdefault((follower_id, source_id, index), FetcherCounts())

    def read(self, cluster: BrokerCluster, now_ms: int) -> Iterator[Reading]:
        yield from read_controller_counts(self.controller, cluster, now_ms)
        yield from self._read_isr(now_ms)
        fetch_rates = []
        fetchers = sorted(self._fetchers.copy().items())
        for (follower, source, index), counts in fetchers:
            tags = f"clientId=ReplicaFetcherThread-{index}-{source},broker={follower}"
            rates = self._meter(f"{FETCHER}RequestsPerSec,{tags}", counts.requests, now_ms)
            yield rates
            yield self._meter(f"{FETCHER}BytesPerSec,{tags}", counts.bytes, now_ms)
            if cluster.peers.running(follower) is not None:
                fetch_rates.append(rates[1]["OneMinuteRate"])
        for name, index_in_key in (("ReplicationBytesInPerSec", 0), ("ReplicationBytesOutPerSec", 1)):
            by_broker: dict[int, int] = {}
            for key, counts in fetchers:
                by_broker[key[index_in_key]] = by_broker.get(key[index_in_key], 0) + counts.bytes
            yield self._meter(TOPIC + name, sum(by_broker.values()), now_ms)
            for broker_id, total in sorted(by_broker.items()):
                yield self._meter(f"{TOPIC}{name},broker={broker_id}", total, now_ms)
        lag_max = 0
        for name, lag in _lags(cluster):
            lag_max = max(lag_max, lag)
            yield name, {"Value": lag}
        failed = sum([len(fetcher.failed) for fetcher in cluster.peers.fetchers()])
        yield f"{FETCHERS}MaxLag,clientId=Replica", {"Value": lag_max}
        yield f"{FETCHERS}MinFetchRate,clientId=Replica", {"Value": min(fetch_rates, default=0.0)}
        yield f"{FETCHERS}FailedPartitionsCount,clientId=Replica", {"Value": failed}

    def _read_isr(self, now_ms: int) -> Iterator[Reading]:
        brokers = sorted(self._brokers.copy().items())
        for name, field in _ISR_METERS.items():
            counts = {broker_id: getattr(broker, field) for broker_id, broker in brokers}
            yield self._meter(REPLICA_MANAGER + name, sum(counts.values()), now_ms)
            for broker_id, count in counts.items():
                yield self._meter(f"{REPLICA_MANAGER}{name},broker={broker_id}", count, now_ms)
        yield f"{REPLICA_MANAGER}IsrChangeTimeMs", self.isr_change_times.read(now_ms)

    def _meter(self, name: str, count: int, now_ms: int) -> Reading:
        """Report a total as a meter, which is created when it is first read."""
        meter = self._meters.get(name)
        if meter is None:
            meter = self._meters.setdefault(name, Meter(self._begun_ms))
        meter.count = count
        return name, meter.read(now_ms)


def _lags(cluster: BrokerCluster) -> Iterator[tuple[str, int]]:
    """Yield the Kafka metric name and the lag, in records, of each loaded follower replica."""
    peers = cluster.peers
    running: dict[int, Broker] = {broker.id: broker for broker in peers.brokers()}
    for follower_id, follower in running.items():
        heads: dict[int, str] = {}
        for (topic, number), replica in follower.partitions.copy().items():
            source = running.get(replica.leader_id)
            if replica.leadership is not None or source is None or source is follower:
                continue
            leader_replica = source.partitions.get((topic, number))
            if leader_replica is None:
                continue
            index = peers.fetcher_index(follower, (topic, number))
            head = heads.get(source.id) if not index else None
            if head is None:
                head = f"{LAG}ReplicaFetcherThread-{index}-{source.id},broker={follower_id},topic="
                if not index:
                    heads[source.id] = head
            lag = leader_replica.state.log_end_offset - replica.state.log_end_offset
            yield f"{head}{topic},partition={number}", max(0, lag)
