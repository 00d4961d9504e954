"""Share groups as in-process clients and the listener reach them: requests, lookups and the bounds of logs."""

from collections.abc import Iterable
from typing import Any, Final

from msgspec.structs import replace

from streamlog.broker.coordinators.deadlines import LATE_MS_MAX
from streamlog.broker.partitions.reading import end_for, settled_view_of
from streamlog.broker.requests.api import ShareRequest
from streamlog.cluster import coordinator_client
from streamlog.config import ConsumerConfig
from streamlog.config.share_config import ShareGroupConfig
from streamlog.core.cluster.cluster_image import SHARE_STATE_TOPIC
from streamlog.core.coordinator_partition import coordinator_partition
from streamlog.core.share.share_events import LogRange, StartTopics
from streamlog.errors import StreamlogError, StreamlogTimeoutError
from streamlog.record import TopicPartition
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.sharing.guest import Guest
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.core.share.share_state import ShareSettings

type Brokers = BrokerCluster | Guest
REQUEST_MS: Final = 60_000
PAUSES_MAX: Final = 10
EPOCHS_MAX: Final = 64


def call(cluster: Brokers, group_id: str, event: object, timeout_ms: int = REQUEST_MS) -> Any:
    """Send an event of `core.share.share_events` to a group's coordinator, with retries. Return the reply."""

    def send(left_ms: int) -> Any:
        return cluster.call_share(ShareRequest(group_id, event), left_ms)

    for _ in range(PAUSES_MAX):
        deadline_ms = cluster.runtime.clock.monotonic_ms() + timeout_ms
        try:
            return coordinator_client.retry_coordinator(cluster, send, timeout_ms)
        except StreamlogError as error:
            # If this process was paused, or a test has advanced its clock, the coordinator has had no time.
            was_paused = cluster.runtime.clock.monotonic_ms() > deadline_ms + LATE_MS_MAX
            if not (was_paused and (error.retriable or isinstance(error, StreamlogTimeoutError))):
                raise
    return coordinator_client.retry_coordinator(cluster, send, timeout_ms)


def state_partition(cluster: Brokers, group_id: str) -> TopicPartition:
    """Return the partition that changes whenever records of the group are released."""
    count = len(cluster.topic(SHARE_STATE_TOPIC).partitions)
    return TopicPartition(SHARE_STATE_TOPIC, coordinator_partition(group_id, count))


def log_range(partition: Partition, view: ReplicaState, isolation_level: str) -> LogRange:
    """Return the offsets that a group may read from a leader."""
    epochs: tuple[tuple[int, int], ...] = ()
    if view.leader_epoch:
        epochs = tuple(
            entry for entry in partition.epochs.entries[-EPOCHS_MAX:] if entry[0] <= view.leader_epoch
        )
        if not epochs or epochs[-1][0] < view.leader_epoch:
            epochs += ((view.leader_epoch, view.log_end_offset),)
    tp = TopicPartition(partition.topic, partition.number)
    return LogRange(tp, partition.topic_id, view.log_start_offset, end_for(view, isolation_level), epochs)


def start_event(cluster: Brokers, settings: ShareSettings, topics: Iterable[str]) -> StartTopics | None:
    """Return the event that applies `auto_offset_reset` to the topics that are new to a group, if there are any."""
    new = tuple(topic for topic in topics if topic not in settings.topics)
    if not new:
        return None
    config, ranges = ShareGroupConfig().with_stored(settings.options), []
    back_ms = ConsumerConfig(auto_offset_reset=config.auto_offset_reset).auto_offset_reset_ms
    for image in filter(None, map(cluster.topics.get, new)):
        for number in range(len(image.partitions)):
            partition = cluster.partition(image.name, number)
            log = log_range(partition, settled_view_of(partition), config.isolation_level)
            if config.auto_offset_reset == "earliest":
                log = replace(log, end=log.start)
            elif back_ms is not None:
                since_ms = max(0, cluster.runtime.clock.wall_ms() - back_ms)
                found = cluster.leader_of(partition).reader.offset_for_timestamp(partition, since_ms)
                log = log if found is None else replace(log, end=found.offset)
            ranges.append(log)
    return StartTopics(new, ranges)


def group_names(cluster: BrokerCluster) -> list[str]:
    """Return the sorted names of all share groups. Raises a retriable error if a coordinator is missing."""
    image = cluster.topics.get(SHARE_STATE_TOPIC)
    names = []
    for number in range(0 if image is None else len(image.partitions)):
        broker = cluster.leader(SHARE_STATE_TOPIC, number)
        shard = broker.coordinators.of(ShareRequest).load(broker.partition(SHARE_STATE_TOPIC, number))
        names += [
            name for name, hosted in shard.machines.copy().items() if hosted.machine.state.settings.topics
        ]
    return sorted(names)
