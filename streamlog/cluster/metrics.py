"""Broker metrics, under Kafka's names.

    counted    requests and their latencies, topic traffic, flushes, rebalances: one addition per event
    computed   partitions, replicas, controller, groups, purgatories, disk I/O: read when a snapshot is taken

Ten thousand partitions therefore cost nothing until the metrics are read, and a deleted topic leaves no
metrics behind.

Invariants:
 1. Replies are counted once, after the broker's turn (round of request processing) is applied. Metrics never
    cause a turn to fail or to write.
 2. Reading metrics does not run a turn, and never creates a topic or a coordinator that was not needed.

The counters are in `broker.metrics.counters`. Replication metrics are in `metrics_replication`.

Sources: Kafka RequestMetrics, BrokerTopicMetrics, ReplicaManager, UnifiedLog, Partition,
ControllerMetadataMetrics, GroupCoordinatorMetrics, LinuxIoMetricsCollector (KIP-551).
Not implemented: the breakdown of request times, except for the time that a Produce waits for followers.
Within one process the other phases are not separate.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

from streamlog.broker.metrics.counters import GROUPS, GroupCounters, RequestTimes
from streamlog.cluster.metrics_transactions import read_transactions
from streamlog.core.cluster.cluster_image import (
    CONSUMER_OFFSETS_TOPIC,
    ClusterImage,
    PartitionImage,
    TopicImage,
    is_own_topic,
)
from streamlog.errors import ClosedError, StreamlogError
from streamlog.metrics import Reading, full_name
from streamlog.runtime import platform
from streamlog.storage import log
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.coordinators.hosted_group import HostedGroup
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.core.group.lag import partition_lag, partitions_read
lazy from streamlog.metrics import MetricsRegistry

TOPIC: Final = "kafka.server:type=BrokerTopicMetrics,name="
REPLICA_MANAGER: Final = "kafka.server:type=ReplicaManager,name="
CONTROLLER: Final = "kafka.controller:type=KafkaController,name="
LOG: Final = "kafka.log:type=Log,name="
LOG_MANAGER: Final = "kafka.log:type=LogManager,name="
PARTITION: Final = "kafka.cluster:type=Partition,name="
PURGATORY: Final = "kafka.server:type=DelayedOperationPurgatory,name=PurgatorySize,delayedOperation="
GROUP_METADATA: Final = "kafka.coordinator.group:type=GroupMetadataManager,name="
GROUP_LAG: Final = "kafka.coordinator.group:type=ConsumerLag"
FLUSHES: Final = "kafka.log:type=LogFlushStats,name=LogFlushRateAndTimeMs"
DISK: Final = "kafka.server:type=KafkaServer,name=linux-"

PROCESS_IO: Final = platform.proc_file("self/io")
_DISK_METRICS: Final = {
    "read_bytes": "disk-read-bytes",
    "write_bytes": "disk-write-bytes",
    "rchar": "disk-rchar",
    "wchar": "disk-wchar",
    "syscr": "disk-syscr",
    "syscw": "disk-syscw",
    "cancelled_write_bytes": "disk-cancelled-write-bytes",
}


COUNTED: Final = (
    *("PartitionCount", "LeaderCount", "OfflineReplicaCount", "ReassigningPartitions"),
    *("UnderReplicatedPartitions", "UnderMinIsrPartitionCount", "AtMinIsrPartitionCount"),
)


def read_partitions(cluster: BrokerCluster, now_ms: int) -> Iterator[Reading]:
    """Yield the metrics of every partition in the cluster image, loaded or not, and per-broker totals."""
    image = cluster.metadata.image
    counts = {broker_id: dict.fromkeys(COUNTED, 0) for broker_id in sorted(image.brokers)}
    with _snapshots(cluster) as snapshots:
        for topic in _counted_topics(image):
            config = cluster.config
            isr_min = int(topic.overrides(config).get("min.insync.replicas", config.min_insync_replicas))
            for number, partition in enumerate(topic.partitions):
                facts = _replica_facts(partition, isr_min)
                _count_partition(counts, snapshots, partition, facts)
                tags = full_name("", {"topic": topic.name, "partition": str(number)})[1:]
                for name, fact in facts.items():
                    yield f"{PARTITION}{name},{tags}", {"Value": fact}
                host = _host(partition, snapshots)
                if host is None:
                    continue  # no log metrics if all of the partition's brokers are down
                yield from _log_facts(host[0], topic, number, partition, tags, host[1])
    for name in COUNTED:
        yield REPLICA_MANAGER + name, {"Value": sum([of_one[name] for of_one in counts.values()])}
        if len(counts) > 1:
            for broker_id, of_one in counts.items():
                yield f"{REPLICA_MANAGER}{name},broker={broker_id}", {"Value": of_one[name]}


def _counted_topics(image: ClusterImage) -> list[TopicImage]:
    return [topic for topic in list(image.topics.values()) if not is_own_topic(topic.name)]


@contextmanager
def _snapshots(cluster: BrokerCluster) -> Iterator[dict[int, tuple[Broker, Any]]]:
    """Open a snapshot of each running broker's store."""
    snapshots: dict[int, tuple[Broker, Any]] = {}
    try:
        _open_snapshots(cluster, snapshots)
        yield snapshots
    finally:
        for _, snapshot in snapshots.values():
            snapshot.close()


def _open_snapshots(cluster: BrokerCluster, snapshots: dict[int, tuple[Broker, Any]]) -> None:
    for broker in cluster.brokers:
        try:
            snapshots[broker.id] = broker, broker.environment.snapshot()
        except ClosedError:
            continue  # the broker has just stopped


def _host(partition: Any, snapshots: dict[int, tuple[Broker, Any]]) -> tuple[Broker, Any] | None:
    """Return a running broker that has the partition, and its snapshot. Prefer the leader, then the ISR."""
    hosts = (partition.leader, *partition.isr, *partition.replicas)
    return next((snapshots[broker_id] for broker_id in hosts if broker_id in snapshots), None)


def _count_partition(
    counts: dict[int, dict[str, int]],
    running: Mapping[int, object],
    partition: PartitionImage,
    facts: dict[str, int],
) -> None:
    """Add a partition to the broker totals. As in Kafka, only the replica counts include followers."""
    for broker_id in partition.replicas:
        counts[broker_id]["PartitionCount" if broker_id in running else "OfflineReplicaCount"] += 1
    if partition.leader >= 0:
        led = counts[partition.leader]
        led["LeaderCount"] += 1
        led["UnderReplicatedPartitions"] += facts["UnderReplicated"]
        led["UnderMinIsrPartitionCount"] += facts["UnderMinIsr"]
        led["AtMinIsrPartitionCount"] += facts["AtMinIsr"]
        led["ReassigningPartitions"] += partition.is_reassigning


def _replica_facts(image: PartitionImage, isr_min: int) -> dict[str, int]:
    isr, replicas = len(image.isr), len(image.replicas)
    effective_min = min(isr_min, replicas)
    is_led = image.leader >= 0  # leaderless partitions are reported only in OfflinePartitionsCount
    return {
        "InSyncReplicasCount": isr if is_led else 0,
        "ReplicasCount": replicas if is_led else 0,
        "UnderReplicated": int(is_led and isr < replicas - len(image.adding)),
        "UnderMinIsr": int(is_led and isr < effective_min),
        "AtMinIsr": int(is_led and isr == effective_min),
    }


def _log_state(broker: Broker, snapshot: Any, tp: tuple[str, int], image: PartitionImage) -> Any:
    """Return a partition's offsets without loading it, or None if it has never been written."""
    partition = broker.partitions.get(tp)
    state = None if partition is None else partition.view
    return log.load_checkpoint(snapshot, image.log_id) if state is None else state


def _log_facts(
    broker: Broker, topic: TopicImage, number: int, image: PartitionImage, tags: str, snapshot: Any
) -> Iterator[Reading]:
    state = _log_state(broker, snapshot, (topic.name, number), image)
    size = start = end = unstable = 0
    if state is not None:
        size, start, end = state.size_bytes, state.log_start_offset, state.log_end_offset
        unstable = state.high_watermark - getattr(state, "last_stable_offset", state.high_watermark)
    yield f"{LOG}Size,{tags}", {"Value": size}
    yield f"{LOG}NumLogSegments,{tags}", {"Value": 1}
    yield f"{LOG}LogStartOffset,{tags}", {"Value": start}
    yield f"{LOG}LogEndOffset,{tags}", {"Value": end}
    yield f"{PARTITION}LastStableOffsetLag,{tags}", {"Value": unstable}


def read_controller(cluster: BrokerCluster, now_ms: int) -> Iterator[Reading]:
    image = cluster.metadata.image
    topics = _counted_topics(image)
    partitions = [partition for topic in topics for partition in topic.partitions]
    active = not cluster.closed and any(
        broker.id == image.controller_id and not broker.paused for broker in cluster.brokers
    )
    fenced = sum([broker.fenced for broker in list(image.brokers.values())])
    for name, value in (
        ("ActiveControllerCount", int(active)),
        ("ActiveBrokerCount", len(image.brokers) - fenced),
        ("FencedBrokerCount", fenced),
        ("GlobalTopicCount", len(topics)),
        ("GlobalPartitionCount", len(partitions)),
        ("OfflinePartitionsCount", sum([partition.leader < 0 for partition in partitions])),
        (
            "PreferredReplicaImbalanceCount",
            sum([partition.leader != partition.replicas[0] for partition in partitions]),
        ),
    ):
        yield CONTROLLER + name, {"Value": value}


def read_groups(cluster: BrokerCluster, now_ms: int) -> Iterator[Reading]:
    hosted = []
    parked = loaded = 0
    if CONSUMER_OFFSETS_TOPIC in cluster.topics:
        for broker in cluster.brokers:
            try:
                groups = broker.coordinators.groups.groups()
            except StreamlogError:
                continue  # the broker has just stopped
            hosted += [group for group in groups if not group.machine.is_vacant]
            parked += broker.coordinators.groups.waiting_count
            loaded += broker.coordinators.groups.loaded_count
    states = [group.view.state.value for group in hosted]
    types = [group.view.group_type for group in hosted]
    for group_type in ("classic", "consumer"):
        yield f"{GROUPS},protocol={group_type}", {"group-count": types.count(group_type)}
    yield f"{GROUPS},state=active", {"num-partitions": loaded}
    yield f"{GROUP_METADATA}NumGroups", {"Value": len(hosted)}
    for state in ("PreparingRebalance", "CompletingRebalance", "Stable", "Dead", "Empty"):
        yield f"{GROUP_METADATA}NumGroups{state}", {"Value": states.count(state)}
    yield (
        f"{GROUP_METADATA}NumOffsets",
        {"Value": sum([len(group.machine.all_committed()) for group in hosted])},
    )
    yield f"{PURGATORY}Rebalance", {"Value": parked}
    yield from _read_lag(cluster, hosted)


def _read_lag(cluster: BrokerCluster, groups: list[HostedGroup]) -> Iterator[Reading]:
    """Yield the lag of each group, running or not, in every partition of its topics that has a running broker."""
    topics = dict(cluster.topics)
    stopped_marks = cluster.peers.stopped_marks if cluster.is_replicated else {}
    with _snapshots(cluster) as snapshots:
        for group in groups:
            committed = group.machine.all_committed()
            view, read = group.view, {tp.topic for tp in committed}
            assigned = {tp.topic for tp in view.owners()} if view.protocol_type == "consumer" else ()
            for tp in partitions_read(
                assigned, committed, lambda name: len(topics[name].partitions) if name in topics else 0
            ):
                image = topics[tp.topic].partitions[tp.partition]
                if (host := _host(image, snapshots)) is None:
                    continue
                state = _log_state(*host, tp, image)
                start, end = (0, 0) if state is None else (state.log_start_offset, state.high_watermark)
                if state is not None and (mark := stopped_marks.get(image.log_id)):
                    # The running replicas may not know it yet. After an unclean election, the leader has less.
                    is_led = host[0].id == image.leader
                    end = max(end, min(mark.end_offset, state.log_end_offset) if is_led else mark.end_offset)
                lag, missed = partition_lag(
                    committed[tp].offset if tp in committed else None, start, end, tp.topic in read
                )
                tags = {"group": group.name, "topic": tp.topic, "partition": str(tp.partition)}
                yield full_name(GROUP_LAG, tags), {"lag": lag, "missed": missed}


def read_purgatories(cluster: BrokerCluster, now_ms: int) -> Iterator[Reading]:
    # Without replication a leader acknowledges in the turn that writes, so no Produce is ever parked.
    replicated = [broker.replication for broker in cluster.brokers if broker.replication is not None]
    yield f"{PURGATORY}Produce", {"Value": sum([each.acknowledgements.count for each in replicated])}
    yield f"{PURGATORY}DeleteRecords", {"Value": sum([each.deletes.count for each in replicated])}
    yield f"{PURGATORY}Fetch", {"Value": len(cluster.waiting_fetches)}


def read_replication(cluster: BrokerCluster, now_ms: int) -> Iterator[Reading]:
    """Yield the replication metrics. A cluster without replication has none."""
    if cluster.is_replicated:
        yield from cluster.peers.counts.read(cluster, now_ms)


def read_stores(cluster: BrokerCluster, now_ms: int) -> Iterator[Reading]:
    """Yield each store's size, and how many commits its oldest reader is behind.

    An old reader makes a store grow, because it keeps freed pages from being reused.
    """
    sizes, ages = {}, {}
    for broker in cluster.brokers:
        try:
            stats = broker.environment.stats()
        except ClosedError:
            continue  # the broker has just stopped
        sizes[broker.id], ages[broker.id] = stats.file_bytes, stats.oldest_reader_transactions
    yield f"{LOG_MANAGER}StoreBytes", {"Value": sum(sizes.values())}
    yield f"{LOG_MANAGER}OldestReaderCommits", {"Value": max(ages.values(), default=0)}
    if len(cluster.metadata.image.brokers) > 1:
        for broker_id, size_bytes in sizes.items():
            yield f"{LOG_MANAGER}StoreBytes,broker={broker_id}", {"Value": size_bytes}
            yield f"{LOG_MANAGER}OldestReaderCommits,broker={broker_id}", {"Value": ages[broker_id]}


def read_disk(cluster: BrokerCluster, now_ms: int) -> Iterator[Reading]:
    """Yield the process's disk I/O metrics. As in Kafka, they exist only on Linux."""
    try:
        with open(PROCESS_IO, encoding="ascii") as file:
            lines = file.read().splitlines()
    except OSError:
        return
    for line in lines:
        field, _, number = line.partition(": ")
        if field in _DISK_METRICS:
            yield DISK + _DISK_METRICS[field], {"Value": int(number)}


def measure_broker(
    cluster: BrokerCluster, broker: Broker, times: RequestTimes, groups: GroupCounters
) -> None:
    """Connect a broker to the cluster's shared request, group and flush metrics."""
    broker.request_times = times
    broker.group_counters = groups
    broker.flushing.times = cluster.metrics.timer(FLUSHES)
    if not broker.flushing.is_needed:
        broker.commit_times = broker.flushing.times


def measure(cluster: BrokerCluster) -> tuple[RequestTimes, GroupCounters]:
    """Set up a cluster's metrics. Called once, after the cluster is opened."""
    registry: MetricsRegistry = cluster.metrics
    times = RequestTimes(cluster.runtime.clock)
    cluster.metadata.request_times, cluster.metadata.events = times, registry.events
    groups = GroupCounters(cluster.runtime.clock.monotonic_ms(), registry.events)
    for broker in cluster.brokers:
        measure_broker(cluster, broker, times, groups)
    registry.collect(times.read)
    registry.collect(groups.read)
    for reader in (
        read_partitions,
        read_controller,
        read_groups,
        read_transactions,
        read_purgatories,
        read_replication,
        read_stores,
        read_disk,
    ):
        registry.collect(_collector(cluster, reader))
    return times, groups


def _collector(
    cluster: BrokerCluster, reader: Callable[[BrokerCluster, int], Iterator[Reading]]
) -> Callable[[int], list[Reading]]:
    def ask(now_ms: int) -> list[Reading]:
        try:
            return list(reader(cluster, now_ms))
        except ClosedError:
            return []  # another thread closed the cluster in the meantime

    return ask
