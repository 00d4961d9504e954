"""The cluster image: the state computed by replaying the metadata log (sans-I/O).

    metadata log   [BrokerRegistered, TopicCreated, PartitionsChanged, ...]  --apply each-->  ClusterImage

The image is the cluster metadata that all brokers and clients share: the live brokers, the topics, and each
partition's replicas, leader and ISR. Decisions (`topic_changes`, `broker_states`, `elections`, `isr_changes`,
`reassignment`) never modify it. They return records, which are appended to the metadata log by
compare-and-swap. Only `ClusterImage.apply` changes the image. In Kafka, the KRaft quorum (formerly ZooKeeper)
keeps this metadata. Records carry new values rather than deltas, so applying them is idempotent.

Invariants (`ClusterImage.check_invariants` checks them after each change if there are fewer than 64 topics):
 1. A log id belongs to at most one partition, is at least `FIRST_LOG_ID` and is below `next_log_id`. Ids are
    never reused.
 2. A topic's partitions are numbered consecutively from 0.
 3. The replica list and the ISR contain no duplicates. The ISR, the ELR, `adding` and `removing` are subsets
    of the replicas. No replica is in both the ISR and the ELR.
 4. The leader is an active member of the ISR. It is -1 if and only if no electable replica is active.
 5. A broker that is fenced or shutting down stays in an ISR only if it is the sole member.
 6. The ISR is empty if and only if there is a last known leader, which is one of the replicas.

Between one image and the next, `partition_changes` guarantees that the partition epoch increases with each
change to a partition, and that the leader epoch increases whenever the leader changes, including to -1.

Sources: Kafka `TopicsImage`, `PartitionRegistration`, `BrokerRegistration`; KIP-516 (topic ids), KIP-455
(adding, removing), KIP-704 (recovering leaders), KIP-841 (fenced and shutting down), KIP-966 (the ELR).
Not implemented: racks, directories.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final, Union

import msgspec

from streamlog.core.cluster.access_records import (
    Acl,
    AclsChanged,
    ClientQuotas,
    ClientQuotasChanged,
    ScramCredential,
    ScramCredentialsChanged,
    fold_credentials,
    fold_quotas,
)
from streamlog.errors import UnknownTopicOrPartitionError
lazy from streamlog.config import ClusterConfig

FIRST_LOG_ID: Final = 16
"""The first log id for partitions. Lower ids are reserved for values that apply to the whole store."""

NO_LEADER: Final = -1
CLUSTER_DEFAULT: Final = ""
"""The key in `ClusterImage.broker_configs` for cluster-wide defaults (Kafka's empty resource name)."""
OPEN_OPTIONS: Final = "open"
"""The key in `ClusterImage.broker_configs` for the options of `open` that the directory remembers."""

CONSUMER_OFFSETS_TOPIC: Final = "__consumer_offsets"
TRANSACTION_STATE_TOPIC: Final = "__transaction_state"
SHARE_STATE_TOPIC: Final = "__share_group_state"
INTERNAL_TOPICS: Final = frozenset(
    {CONSUMER_OFFSETS_TOPIC, TRANSACTION_STATE_TOPIC, SHARE_STATE_TOPIC, "__cluster_metadata"}
)
INTERNAL_FACTOR_MAX: Final = 3
"""The replication factor of internal topics, if there are enough brokers."""
SCHEDULE_PREFIX: Final = "_streamlog_scheduled-"
"""The prefix of the topics of scheduled jobs, and of the consumer groups that elect their movers."""
FLOW_TOPIC: Final = "_streamlog_flow"
"""The topic behind `Cluster.flow`. Clients create and write it, but it is hidden like an internal topic."""


# -- parts of the image --------------------------------------------------------------------------------------
# These structs are stored in records, so add new fields only at the end and with a default.


def is_own_topic(name: str) -> bool:
    """Return whether a topic is one of the hidden ones that Kafka does not have. The metrics' totals omit them."""
    return name == FLOW_TOPIC or name.startswith(SCHEDULE_PREFIX)


class BrokerImage(msgspec.Struct, frozen=True, array_like=True):
    """A broker's registration with the controller."""

    incarnation: str
    broker_epoch: int = 0
    """Incremented each time the broker registers. Requests with an older epoch get STALE_BROKER_EPOCH."""
    fenced: bool = False
    """Whether the broker has no session. It then leads nothing, and is in an ISR only as the sole member."""
    shutting_down: bool = False
    """Whether the broker is in controlled shutdown. It is treated as fenced until it registers again."""

    @property
    def is_active(self) -> bool:
        return not (self.fenced or self.shutting_down)


class PartitionImage(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A partition's metadata. `leader` is -1 if it has no leader."""

    log_id: int
    replicas: tuple[int, ...]
    """The replicas in assignment order, starting with the preferred leader.

    During a reassignment, the target replicas come first, followed by those being removed.
    """
    isr: tuple[int, ...]
    leader: int
    leader_epoch: int
    partition_epoch: int
    adding: tuple[int, ...] = ()
    removing: tuple[int, ...] = ()
    is_recovering: bool = False
    """Whether the leader was elected uncleanly and has not yet reported that it has recovered."""
    elr: tuple[int, ...] = ()
    """The eligible leader replicas: those that are outside the ISR but have every committed record."""
    last_known_leader: int = NO_LEADER
    """The broker that led before the ISR became empty, or -1 if the ISR is not empty."""

    @property
    def electable(self) -> tuple[int, ...]:
        """The replicas that can lead without enabling unclean elections, in order of preference. Never empty.

        These are the ISR, followed by the ELR. If both are empty, only the last known leader remains.
        """
        if self.isr:
            return self.isr + self.elr
        if not self.elr:
            return (self.last_known_leader,)
        # The last leader also has the records that were not committed yet.
        return tuple(sorted(self.elr, key=lambda broker_id: broker_id != self.last_known_leader))

    @property
    def is_reassigning(self) -> bool:
        return bool(self.adding or self.removing)

    @property
    def targets(self) -> tuple[int, ...]:
        """The replicas that the partition will have after any reassignment in progress completes."""
        return tuple(broker for broker in self.replicas if broker not in self.removing)


class TopicSettings(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The properties of a topic that `create_topic` declares."""

    partitions: int
    replication_factor: int
    config: dict[str, str]


class TopicImage(msgspec.Struct, frozen=True, gc=False):
    """A topic's metadata. It is immutable and is replaced as a whole on each change."""

    name: str
    topic_id: str
    config: dict[str, str]
    partitions: tuple[PartitionImage, ...]
    original: TopicSettings | None = None
    """The settings that the topic was created with, if it has been altered since. Kafka does not keep them."""
    growths: tuple[tuple[int, ...], ...] = ()
    """For each time that partitions were added, the end offsets that the earlier partitions had. Kafka has none."""

    @property
    def settings(self) -> TopicSettings:
        return TopicSettings(len(self.partitions), len(self.partitions[0].targets), self.config)

    def overrides(self, cluster: ClusterConfig) -> dict[str, str]:
        """Return the options that replace the defaults for topics. The transaction log has its own minimum ISR."""
        if self.name != TRANSACTION_STATE_TOPIC:
            return self.config
        return {"min.insync.replicas": str(cluster.transaction_state_log_min_isr), **self.config}

    def partition(self, number: int) -> PartitionImage:
        """Return a partition's metadata. Raises UnknownTopicOrPartitionError."""
        count = len(self.partitions)
        if not 0 <= number < count:
            raise UnknownTopicOrPartitionError(
                f"topic {self.name!r} has no partition {number}; valid partitions: 0 to {count - 1}",
                topic=self.name,
                partition=number,
            )
        return self.partitions[number]

    def altered(self, **changes: Any) -> TopicImage:
        """Return a copy with some fields changed, which keeps the original settings."""
        topic, original = msgspec.structs.replace(self, **changes), self.original or self.settings
        return msgspec.structs.replace(topic, original=None if original == topic.settings else original)

    @property
    def internal(self) -> bool:
        return self.name in INTERNAL_TOPICS

    @property
    def is_hidden(self) -> bool:
        """Whether lists of topics and subscription patterns leave the topic out."""
        return self.internal or is_own_topic(self.name)


# -- metadata records ----------------------------------------------------------------------------------------


class BrokerRegistered(msgspec.Struct, frozen=True, tag="broker", array_like=True):
    """A broker joined the cluster or restarted. This also ends a controlled shutdown."""

    broker_id: int
    incarnation: str
    broker_epoch: int = 0
    fenced: bool = False


class BrokerFenced(msgspec.Struct, frozen=True, tag="fenced", array_like=True):
    """The broker's session has expired."""

    broker_id: int
    broker_epoch: int


class BrokerUnfenced(msgspec.Struct, frozen=True, tag="unfenced", array_like=True):
    """The broker has a session again and can be a leader."""

    broker_id: int
    broker_epoch: int


class BrokerShuttingDown(msgspec.Struct, frozen=True, tag="shutting-down", array_like=True):
    """The broker requested a controlled shutdown."""

    broker_id: int
    broker_epoch: int


class ControllerElected(msgspec.Struct, frozen=True, tag="controller", array_like=True):
    """A broker became the active controller; later appends carry its epoch."""

    broker_id: int
    controller_epoch: int


class TopicCreated(msgspec.Struct, frozen=True, tag="topic", array_like=True):
    """A topic was created. Partition `n` has log id `first_log_id + n`."""

    name: str
    topic_id: str
    first_log_id: int
    assignments: list[list[int]]
    config: dict[str, str]
    inactive: list[int] = []
    """The brokers that were fenced or shutting down. Their replicas start outside the ISR."""


class PartitionsAdded(msgspec.Struct, frozen=True, tag="partitions", array_like=True):
    """Partitions were added to a topic, after the existing ones."""

    topic_id: str
    name: str
    first_log_id: int
    assignments: list[list[int]]
    inactive: list[int] = []
    end_offsets: tuple[int, ...] = ()
    """The end of each existing partition, if that is known."""


class PartitionChange(msgspec.Struct, frozen=True, array_like=True):
    """The new state of one partition."""

    name: str
    topic_id: str
    number: int
    partition: PartitionImage


class PartitionsChanged(msgspec.Struct, frozen=True, tag="changed", array_like=True):
    """One decision changed the leaders, ISRs or assignments of these partitions."""

    changes: list[PartitionChange]


class TopicDeleted(msgspec.Struct, frozen=True, tag="deleted", array_like=True):
    """A topic was deleted. Its log ids are never reused."""

    topic_id: str
    name: str


class TopicConfigChanged(msgspec.Struct, frozen=True, tag="config", array_like=True):
    """The complete set of a topic's config overrides, which replaces the previous set."""

    topic_id: str
    name: str
    config: dict[str, str]


class ConfigChanged(msgspec.Struct, frozen=True, tag="broker-config", array_like=True):
    """The complete set of dynamic options for a broker, or for `CLUSTER_DEFAULT` or `OPEN_OPTIONS`."""

    broker_id: str
    config: dict[str, str]


class ProducerIdsAllocated(msgspec.Struct, frozen=True, tag="producer-ids", array_like=True):
    """All producer ids below `next_producer_id` have been allocated (KIP-730)."""

    next_producer_id: int


class ImageCheckpoint(msgspec.Struct, frozen=True, tag="image", array_like=True):
    """A snapshot of the whole image at one offset, from which a replay can start."""

    controller_id: int
    controller_epoch: int
    next_log_id: int
    brokers: dict[int, str | BrokerImage]
    """The brokers by id. Older checkpoints store only the incarnation string."""
    topics: list[tuple[str, str, dict[str, str], list[PartitionImage]]]
    broker_configs: dict[str, dict[str, str]] = {}
    next_producer_id: int = 0
    acls: list[Acl] = []
    client_quotas: list[ClientQuotas] = []
    scram_credentials: list[ScramCredential] = []
    originals: dict[str, TopicSettings] | None = None
    """The original settings of altered topics, by name. Older checkpoints lack the field."""
    growths: dict[str, tuple[tuple[int, ...], ...]] = {}
    """The `growths` of the topics that have any, by name."""


MetadataRecord = Union[  # noqa: UP007
    BrokerRegistered,
    BrokerFenced,
    BrokerUnfenced,
    BrokerShuttingDown,
    ControllerElected,
    TopicCreated,
    PartitionsAdded,
    PartitionsChanged,
    TopicDeleted,
    TopicConfigChanged,
    ConfigChanged,
    ProducerIdsAllocated,
    AclsChanged,
    ClientQuotasChanged,
    ScramCredentialsChanged,
    ImageCheckpoint,
]


# -- the image -----------------------------------------------------------------------------------------------


class ClusterImage:
    """The current cluster metadata. Only `apply` changes it; the values inside are immutable."""

    def __init__(self) -> None:
        self.brokers: dict[int, BrokerImage] = {}
        self.topics: dict[str, TopicImage] = {}
        self.topic_names: dict[str, str] = {}  # by topic id
        self.broker_configs: dict[str, dict[str, str]] = {}
        self.controller_id = -1
        self.controller_epoch = 0
        self.next_log_id = FIRST_LOG_ID
        self.next_producer_id = 0
        self.acls: frozenset[Acl] = frozenset()
        self.client_quotas: dict[
            tuple[str | None, str | None], dict[str, float]
        ] = {}  # by user and client id
        self.scram_credentials: dict[tuple[str, str], ScramCredential] = {}  # by user and mechanism

    def __repr__(self) -> str:
        return f"ClusterImage(brokers={sorted(self.brokers)}, topics={len(self.topics)}, controller={self.controller_id})"

    # -- queries ---------------------------------------------------------------------------------------------

    def topic(self, name: str) -> TopicImage:
        """Return a topic's metadata. Raises UnknownTopicOrPartitionError."""
        image = self.topics.get(name)
        if image is None:
            raise UnknownTopicOrPartitionError(
                f"unknown topic {name!r}; create it with cluster.create_topic({name!r}) "
                "or open the cluster with auto_create_topics=True",
                topic=name,
            )
        return image

    def partition(self, name: str, number: int) -> PartitionImage:
        """Return a partition's metadata. Raises UnknownTopicOrPartitionError."""
        topic = self.topics.get(name) or self.topic(name)
        return topic.partition(number)

    def partitions(self) -> Iterator[tuple[TopicImage, int, PartitionImage]]:
        """Yield all partitions, with topics in creation order."""
        for topic in list(self.topics.values()):
            for number, partition in enumerate(topic.partitions):
                yield topic, number, partition

    def log_ids(self, broker_id: int | None = None) -> Iterator[int]:
        """Yield the ids of all logs, or only of those with a replica on `broker_id`."""
        for _, _, partition in self.partitions():
            if broker_id is None or broker_id in partition.replicas:
                yield partition.log_id

    def is_active(self, broker_id: int) -> bool:
        """Return whether the broker can lead and join ISRs: it is registered, unfenced and not stopping."""
        broker = self.brokers.get(broker_id)
        return broker is not None and broker.is_active

    def active_brokers(self) -> list[int]:
        return sorted(broker_id for broker_id, broker in list(self.brokers.items()) if broker.is_active)

    def inactive_brokers(self) -> list[int]:
        return sorted(broker_id for broker_id, broker in list(self.brokers.items()) if not broker.is_active)

    # -- folding ---------------------------------------------------------------------------------------------

    def apply(self, record: MetadataRecord) -> None:
        """Apply one record to the image. This method is idempotent."""
        match record:
            case PartitionsChanged():
                self._apply_partitions_changed(record)
            case TopicCreated():
                partitions = _new_partitions(record.first_log_id, record.assignments, record.inactive)
                self._put_topic(TopicImage(record.name, record.topic_id, record.config, partitions))
                self.next_log_id = max(self.next_log_id, record.first_log_id + len(record.assignments))
            case PartitionsAdded():
                self._apply_partitions_added(record)
            case TopicDeleted():
                if self._topic_of(record.name, record.topic_id) is not None:
                    del self.topics[record.name]
                    del self.topic_names[record.topic_id]
            case TopicConfigChanged():
                image = self._topic_of(record.name, record.topic_id)
                if image is not None:
                    self.topics[record.name] = image.altered(config=record.config)
            case ConfigChanged():
                if record.config:
                    self.broker_configs[record.broker_id] = record.config
                else:
                    self.broker_configs.pop(record.broker_id, None)
            case ControllerElected():
                self.controller_id, self.controller_epoch = record.broker_id, record.controller_epoch
            case ProducerIdsAllocated():
                self.next_producer_id = max(self.next_producer_id, record.next_producer_id)
            case AclsChanged():
                self.acls = self.acls.difference(record.deleted).union(record.created)
            case ClientQuotasChanged():
                self.client_quotas = fold_quotas(record.changed, self.client_quotas)
            case ScramCredentialsChanged():
                self.scram_credentials = fold_credentials(record, self.scram_credentials)
            case ImageCheckpoint():
                self._apply_checkpoint(record)
            case _:
                self._apply_broker(record)

    def _topic_of(self, name: str, topic_id: str) -> TopicImage | None:
        """Return the topic with this name and id, or None if it was deleted or recreated."""
        image = self.topics.get(name)
        return image if image is not None and image.topic_id == topic_id else None

    def _put_topic(self, topic: TopicImage) -> None:
        self.topics[topic.name] = topic
        self.topic_names[topic.topic_id] = topic.name

    def _apply_broker(
        self, record: BrokerRegistered | BrokerFenced | BrokerUnfenced | BrokerShuttingDown
    ) -> None:
        if isinstance(record, BrokerRegistered):
            self.brokers[record.broker_id] = BrokerImage(
                record.incarnation, record.broker_epoch, record.fenced
            )
            return
        broker = self.brokers.get(record.broker_id)
        if broker is None or broker.broker_epoch != record.broker_epoch:
            return  # the record belongs to an earlier registration
        match record:
            case BrokerFenced():
                broker = msgspec.structs.replace(broker, fenced=True)
            case BrokerUnfenced():
                broker = msgspec.structs.replace(broker, fenced=False)
            case BrokerShuttingDown():
                broker = msgspec.structs.replace(broker, shutting_down=True)
        self.brokers[record.broker_id] = broker

    def _apply_partitions_added(self, record: PartitionsAdded) -> None:
        image = self._topic_of(record.name, record.topic_id)
        if image is None or any(p.log_id == record.first_log_id for p in image.partitions):
            return
        grown = image.partitions + _new_partitions(record.first_log_id, record.assignments, record.inactive)
        growths = (*image.growths, record.end_offsets) if any(record.end_offsets) else image.growths
        self.topics[record.name] = image.altered(partitions=grown, growths=growths)
        self.next_log_id = max(self.next_log_id, record.first_log_id + len(record.assignments))

    def _apply_partitions_changed(self, record: PartitionsChanged) -> None:
        # A decision may change every partition of a topic, so rebuild each topic only once.
        changed: dict[str, tuple[TopicImage, list[PartitionImage]]] = {}
        for change in record.changes:
            if change.name not in changed:
                image = self._topic_of(change.name, change.topic_id)
                if image is None:
                    continue
                changed[change.name] = image, list(image.partitions)
            partitions = changed[change.name][1]
            if change.number < len(partitions):
                partitions[change.number] = change.partition
        for name, (image, partitions) in changed.items():
            self.topics[name] = image.altered(partitions=tuple(partitions))

    # -- the checkpoint --------------------------------------------------------------------------------------

    def _apply_checkpoint(self, record: ImageCheckpoint) -> None:
        self.controller_id, self.controller_epoch = record.controller_id, record.controller_epoch
        self.next_log_id = record.next_log_id
        self.brokers = {
            broker_id: BrokerImage(broker) if isinstance(broker, str) else broker
            for broker_id, broker in record.brokers.items()
        }
        self.broker_configs = dict(record.broker_configs)
        self.next_producer_id = record.next_producer_id
        self.acls = frozenset(record.acls)
        self.client_quotas = fold_quotas(record.client_quotas, {})
        self.scram_credentials = fold_credentials(ScramCredentialsChanged(record.scram_credentials), {})
        self.topics, self.topic_names = {}, {}
        originals = record.originals or {}
        for name, topic_id, config, partitions in record.topics:
            growths = record.growths.get(name, ())
            self._put_topic(
                TopicImage(name, topic_id, config, tuple(partitions), originals.get(name), growths)
            )

    def checkpoint(self) -> ImageCheckpoint:
        """Return the image as one record that reproduces it when applied to an empty image."""
        return ImageCheckpoint(
            self.controller_id,
            self.controller_epoch,
            self.next_log_id,
            dict(self.brokers),
            [
                (topic.name, topic.topic_id, topic.config, list(topic.partitions))
                for topic in self.topics.values()
            ],
            dict(self.broker_configs),
            self.next_producer_id,
            sorted(self.acls),
            [ClientQuotas(*entity, limits) for entity, limits in self.client_quotas.items()],
            list(self.scram_credentials.values()),
            {name: topic.original for name, topic in self.topics.items() if topic.original is not None},
            {name: topic.growths for name, topic in self.topics.items() if topic.growths},
        )

    # -- checking --------------------------------------------------------------------------------------------

    def check_invariants(self) -> None:
        seen: set[int] = set()
        assert {topic.topic_id: name for name, topic in self.topics.items()} == self.topic_names
        for topic, number, partition in self.partitions():
            where = (topic.name, number, partition)
            assert FIRST_LOG_ID <= partition.log_id < self.next_log_id, (where, self.next_log_id)
            assert partition.log_id not in seen, where
            seen.add(partition.log_id)
            replicas = set(partition.replicas)
            assert bool(partition.isr) == (partition.last_known_leader == NO_LEADER), where
            assert partition.isr or partition.last_known_leader in replicas, where
            assert len(replicas) == len(partition.replicas), where
            electable = partition.electable
            assert len(set(electable)) == len(electable), where
            assert replicas.issuperset(electable), where
            assert replicas.issuperset(partition.adding), where
            assert replicas.issuperset(partition.removing), where
            active = [broker_id for broker_id in partition.isr if self.is_active(broker_id)]
            if partition.leader == NO_LEADER:
                assert not any(map(self.is_active, electable)), where
            else:
                assert partition.leader in active, (where, active)
            assert len(partition.isr) in (1, len(active)), (where, active)


def _new_partitions(
    first_log_id: int, assignments: Sequence[Sequence[int]], inactive: Sequence[int]
) -> tuple[PartitionImage, ...]:
    partitions = []
    for number, replicas in enumerate(assignments):
        isr = (
            tuple(broker_id for broker_id in replicas if broker_id not in inactive)
            if inactive
            else tuple(replicas)
        )
        partitions.append(PartitionImage(first_log_id + number, tuple(replicas), isr, isr[0], 0, 0))
    return tuple(partitions)
