"""The cluster and topic options, which the brokers read. `streamlog.config` re-exports them.

1. A topic option's effective value is the topic's override, or else the cluster's default for topics, or else
   Kafka's default, except that only the topics of Kafka clients have its retention. Only
   `TopicConfig.with_overrides` implements this rule, and only `TOPIC_DEFAULTS` maps topic options to cluster options.
2. Kafka leaves some queue and disk limits to the operating system. Here they are options, with names that end
   in `_max`.
3. -1 means "no limit" for exactly the same options as in Kafka.

Sources: Kafka's TopicConfig, ServerConfigs, ReplicationConfigs, GroupCoordinatorConfig, TransactionLogConfig.
Not implemented: tiered storage, and the `segment.*` and file options, because retention works on batches.

Listeners and client quotas are configured with `cluster.listen` and `cluster.alter_client_quotas`.
`listeners`, `quota.*` and the other names in `WITHOUT_EFFECT` are accepted and ignored.
"""

from collections.abc import Iterable, Mapping
from typing import Annotated, ClassVar, Self

import msgspec

from streamlog.config.option_rules import (
    INT32_MAX,
    INT64_MAX,
    Choice,
    Flag,
    Integer,
    Limit,
    Maybe,
    Name,
    Real,
    Words,
)
from streamlog.config.options import Role, kafka_text
from streamlog.errors import ConfigError

_MS = Integer(0, INT32_MAX)
_MS_LONG = Integer(0)
_MS_OR_NEVER = Integer(-1)
_COUNT = Integer(1, INT32_MAX)
_FACTOR = Integer(1, 32_767)
_BYTES = Integer(0, INT32_MAX)
_NEEDS_CRAMJAM = {"snappy": "cramjam", "lz4": "cramjam"}

_CLEANUP_POLICY = Words(Choice(("delete", "compact")), or_empty=True)
_TIMESTAMP_TYPE = Choice(
    ("CreateTime", "LogAppendTime"),
    suggestions={
        "createtime": "CreateTime",
        "create_time": "CreateTime",
        "logappendtime": "LogAppendTime",
        "log_append_time": "LogAppendTime",
    },
)
_COMPRESSION = Choice(
    ("producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"),
    suggestions={"none": "uncompressed"},
    needs=_NEEDS_CRAMJAM,
)

# Maps each topic option to the cluster option that provides its default.
TOPIC_DEFAULTS: Mapping[str, str] = {
    "cleanup_policy": "log_cleanup_policy",
    "retention_ms": "log_retention_ms",
    "retention_bytes": "log_retention_bytes",
    "delete_retention_ms": "log_cleaner_delete_retention_ms",
    "min_compaction_lag_ms": "log_cleaner_min_compaction_lag_ms",
    "max_compaction_lag_ms": "log_cleaner_max_compaction_lag_ms",
    "min_cleanable_dirty_ratio": "log_cleaner_min_cleanable_ratio",
    "max_message_bytes": "message_max_bytes",
    "message_timestamp_type": "log_message_timestamp_type",
    "message_timestamp_before_max_ms": "log_message_timestamp_before_max_ms",
    "message_timestamp_after_max_ms": "log_message_timestamp_after_max_ms",
    "min_insync_replicas": "min_insync_replicas",
    "unclean_leader_election_enable": "unclean_leader_election_enable",
    "compression_type": "compression_type",
    "flush_ms": "log_flush_interval_ms",
    "flush_messages": "log_flush_interval_messages",
}

REMEMBERED_OPTIONS = frozenset(
    {
        "log_cleanup_policy",
        "log_retention_ms",
        "log_retention_bytes",
        "log_retention_check_interval_ms",
        "log_cleaner_enable",
        "log_cleaner_backoff_ms",
        "log_cleaner_delete_retention_ms",
        "log_cleaner_min_compaction_lag_ms",
        "log_cleaner_max_compaction_lag_ms",
        "log_cleaner_min_cleanable_ratio",
        "offsets_retention_minutes",
        "offsets_retention_check_interval_ms",
        "transactional_id_expiration_ms",
    }
)
"""The options of `open` that decide what is deleted. A directory stores them for later programs and commands."""

OFFSETS_KEPT_MINUTES = 2**31 - 1
"""The highest `offsets.retention.minutes`, about 4,000 years."""
KAFKA_RETENTION_MS = 604_800_000
FROM_KAFKA_CLIENT = "internal.kafka.retention"
"""An entry in the stored options of a topic that a Kafka client has created. It gives KAFKA_RETENTION_MS as a default."""


def own_options(stored: Mapping[str, str]) -> dict[str, str]:
    """Return those of a topic's stored options that a user has set."""
    return {name: value for name, value in stored.items() if name != FROM_KAFKA_CLIENT}


class ClusterConfig(Role, frozen=True, kw_only=True):
    """The options of a cluster, as passed to `streamlog.open`: Kafka's broker options and storage limits.

    Each option is a read-only attribute. `describe("cluster")` lists them with their descriptions.
    """

    ROLE: ClassVar[str] = "cluster"
    DOTTED: ClassVar[Mapping[str, str]] = {"auto_create_topics": "auto.create.topics.enable"}
    ALIASES: ClassVar[Mapping[str, tuple[str, int]]] = {
        "log.retention.minutes": ("log_retention_ms", 60_000),
        "log.retention.hours": ("log_retention_ms", 3_600_000),
        "auto.create.topics": ("auto_create_topics", 1),
    }
    ARGUMENTS: ClassVar[tuple[str, ...]] = ("brokers", "sync", "mode", "runtime")
    HINTS: ClassVar[Mapping[str, str]] = {
        "bootstrap_servers": 'to connect to a Kafka cluster, use streamlog.connect("kafka://host:9092")',
        "sync": "sync is a keyword of streamlog.open, set on each open and not stored",
        "brokers": "brokers is a keyword of streamlog.open",
        "broker_id": "brokers are numbered from 0 by streamlog",
        "zookeeper_connect": "there is no ZooKeeper: the metadata log replaces it",
        "retention_ms": 'this is a topic option; the default for all topics is "log.retention.ms"',
        "retention_bytes": 'this is a topic option; the default for all topics is "log.retention.bytes"',
        "cleanup_policy": 'this is a topic option; the default for all topics is "log.cleanup.policy"',
        "max_message_bytes": 'this is a topic option; the default for all topics is "message.max.bytes"',
    }
    WITHOUT_EFFECT: ClassVar[tuple[str, ...]] = (
        *(
            "ssl.",
            "sasl.",
            "socket.",
            "security.",
            "metrics.",
            "metric.",
            "listener.",
            "quota.",
            "remote.log.",
        ),
        *(
            "log.segment.",
            "log.index.",
            "log.roll.",
            "log.dir",
            "log.dirs",
            "log.local.",
            "log.preallocate",
            "node.id",
        ),
        *(
            "listeners",
            "advertised.listeners",
            "control.plane.listener.name",
            "inter.broker.listener.name",
        ),
        *(
            "process.roles",
            "controller.",
            "num.network.threads",
            "num.io.threads",
            "background.threads",
            "metadata.log.",
        ),
        *(
            "num.recovery.threads.per.data.dir",
            "log.cleaner.threads",
            "connections.",
        ),
        *(
            "log.cleaner.io.",
            "log.flush.scheduler.interval.ms",
            "log.flush.offset.checkpoint.interval.ms",
            "max.connections",
        ),
        *(
            "log.flush.start.offset.checkpoint.interval.ms",
            "replica.socket.timeout.ms",
        ),
        *(
            "replica.socket.receive.buffer.bytes",
            "offsets.topic.segment.bytes",
            "offsets.topic.compression.codec",
        ),
        *(
            "transaction.state.log.segment.bytes",
            "offsets.load.buffer.size",
            "queued.max.requests",
            "request.timeout.ms",
        ),
        *("log.segment.delete.delay.ms", "authorizer.class.name", "super.users"),
        # Options that Kafka can change at run time. Its tools set some of them automatically.
        *("compression.gzip.level", "compression.lz4.level", "compression.zstd.level"),
        *(
            "leader.replication.",
            "follower.replication.",
            "replica.alter.log.dirs.",
            "remote.",
            "log.remote.",
        ),
        *("group.consumer.", "group.share.", "group.streams.", "group.coordinator.", "share.coordinator."),
        *("max.connections.per.ip", "max.connections.per.ip.overrides", "max.connection.creation.rate"),
        *("config.providers", "cordoned.log.dirs", "errors.deadletterqueue.", "principal.builder.class"),
        *("follower.fetch.last.tiered.offset.enable", "transaction.partition.verification.enable"),
        "max.decompressed.message.bytes",
    )

    # Topics.
    num_partitions: Annotated[int, _COUNT, "Default number of partitions for new topics."] = 1
    default_replication_factor: Annotated[int, _FACTOR, "Default replication factor for new topics."] = 1
    auto_create_topics: Annotated[
        bool,
        Flag(),
        "Create topics on first use. Kafka enables this by default; streamlog does not, so that a typo "
        "does not create a topic.",
    ] = False
    delete_topic_enable: Annotated[bool, Flag(), "Allow deleting topics."] = True

    # Defaults of topic options.
    log_cleanup_policy: Annotated[
        tuple[str, ...], _CLEANUP_POLICY, "Default for the topic option `cleanup.policy`."
    ] = ("delete",)
    log_retention_ms: Annotated[
        int | None,
        _MS_OR_NEVER,
        "Default for the topic option `retention.ms`; -1 means no limit. Without it, only the topics that Kafka "
        "clients create have a limit, of seven days.",
    ] = None
    log_retention_bytes: Annotated[
        int, Limit(), "Default for the topic option `retention.bytes`; -1 means no limit."
    ] = -1
    log_cleaner_delete_retention_ms: Annotated[
        int, _MS_LONG, "Default for the topic option `delete.retention.ms`."
    ] = 86_400_000
    log_cleaner_min_compaction_lag_ms: Annotated[
        int, _MS_LONG, "Default for the topic option `min.compaction.lag.ms`."
    ] = 0
    log_cleaner_max_compaction_lag_ms: Annotated[
        int, Integer(1), "Default for the topic option `max.compaction.lag.ms`."
    ] = INT64_MAX
    log_cleaner_min_cleanable_ratio: Annotated[
        float, Real(0, 1), "Default for the topic option `min.cleanable.dirty.ratio`."
    ] = 0.5
    message_max_bytes: Annotated[int, _BYTES, "Default for the topic option `max.message.bytes`."] = 1_048_588
    log_message_timestamp_type: Annotated[
        str, _TIMESTAMP_TYPE, "Default for the topic option `message.timestamp.type`."
    ] = "CreateTime"
    log_message_timestamp_before_max_ms: Annotated[
        int, _MS_LONG, "Default for the topic option `message.timestamp.before.max.ms`."
    ] = INT64_MAX
    log_message_timestamp_after_max_ms: Annotated[
        int, _MS_LONG, "Default for the topic option `message.timestamp.after.max.ms`."
    ] = 3_600_000
    min_insync_replicas: Annotated[int, _COUNT, "Default for the topic option `min.insync.replicas`."] = 1
    unclean_leader_election_enable: Annotated[
        bool, Flag(), "Default for the topic option `unclean.leader.election.enable`."
    ] = False
    compression_type: Annotated[str, _COMPRESSION, "Default for the topic option `compression.type`."] = (
        "producer"
    )
    log_flush_interval_ms: Annotated[int, _MS_LONG, "Default for the topic option `flush.ms`."] = INT64_MAX
    log_flush_interval_messages: Annotated[
        int, Integer(1), "Default for the topic option `flush.messages`."
    ] = INT64_MAX

    # Retention and compaction.
    log_retention_check_interval_ms: Annotated[int, Integer(1), "Interval between retention checks."] = (
        300_000
    )
    log_cleaner_enable: Annotated[bool, Flag(), "Run the log cleaner, which compacts topics."] = True
    log_cleaner_backoff_ms: Annotated[
        int, _MS_LONG, "How long the cleaner sleeps when there is nothing to compact."
    ] = 15_000
    log_cleaner_dedupe_buffer_size: Annotated[
        int,
        Integer(1),
        "Memory for the keys of a log being compacted, at 128 bytes per key. A log with more keys takes "
        "several passes.",
    ] = 134_217_728

    # Groups and their offsets.
    offsets_topic_num_partitions: Annotated[
        int, _COUNT, "Number of partitions of `__consumer_offsets`. Fixed once that topic exists."
    ] = 50
    offsets_topic_replication_factor: Annotated[
        int, _FACTOR, "Ignored. `__consumer_offsets` has one replica per broker, up to three."
    ] = 3
    offsets_retention_minutes: Annotated[
        int, _COUNT, "How long the offsets of an empty group are kept. By default they do not expire."
    ] = OFFSETS_KEPT_MINUTES
    offsets_retention_check_interval_ms: Annotated[
        int, Integer(1), "Interval between checks for expired offsets."
    ] = 600_000
    offset_metadata_max_bytes: Annotated[
        int, _BYTES, "Ignored. The metadata committed with an offset is limited to 4,096 characters."
    ] = 4_096
    group_initial_rebalance_delay_ms: Annotated[
        int,
        _MS,
        "How long a new group waits for more members before its first rebalance. Kafka's default is 3000,"
        " but in-process members join without network delay.",
    ] = 0
    group_min_session_timeout_ms: Annotated[
        int, _MS, "Minimum `session_timeout_ms` that a member may request."
    ] = 6_000
    group_max_session_timeout_ms: Annotated[
        int, _MS, "Maximum `session_timeout_ms` that a member may request."
    ] = 1_800_000
    group_max_size: Annotated[int, _COUNT, "Maximum number of members in a group."] = INT32_MAX
    group_consumer_session_timeout_ms: Annotated[
        int, _COUNT, "Session timeout of Kafka clients with `group.protocol=consumer`."
    ] = 45_000
    group_consumer_heartbeat_interval_ms: Annotated[
        int,
        _COUNT,
        "Heartbeat interval of Kafka clients with `group.protocol=consumer`. Kafka's default is 5000, but a"
        " rebalance takes up to two intervals. librdkafka reconnects if a heartbeat takes longer than this.",
    ] = 500

    # Transactions and idempotent producers.
    transaction_state_log_num_partitions: Annotated[
        int, _COUNT, "Number of partitions of `__transaction_state`."
    ] = 50
    transaction_state_log_replication_factor: Annotated[
        int, _FACTOR, "Ignored. `__transaction_state` has one replica per broker, up to three."
    ] = 3
    transaction_state_log_min_isr: Annotated[
        int,
        _COUNT,
        "`min.insync.replicas` for `__transaction_state`, at most its number of replicas. Below it, transactions wait.",
    ] = 2
    transaction_max_timeout_ms: Annotated[
        int, Integer(1, INT32_MAX), "Maximum `transaction_timeout_ms` that a producer may request."
    ] = 900_000
    transaction_abort_timed_out_transaction_cleanup_interval_ms: Annotated[
        int,
        Integer(1, INT32_MAX),
        "Ignored. In Kafka, the interval between checks for timed-out transactions.",
    ] = 10_000
    transactional_id_expiration_ms: Annotated[
        int, Integer(1, INT32_MAX), "How long an inactive transactional ID is kept."
    ] = 604_800_000
    producer_id_expiration_ms: Annotated[
        int, Integer(1, INT32_MAX), "How long a partition keeps the state of an inactive idempotent producer."
    ] = 86_400_000

    # Replication.
    replica_lag_time_max_ms: Annotated[
        int, Integer(1), "A follower that has not caught up for this long is removed from the ISR."
    ] = 30_000
    replica_lag_max_messages: Annotated[
        int | None,
        Maybe(Integer(0)),
        "Also remove a follower from the ISR if it lags by more than this many records, as Kafka 0.8 did."
        " None disables the rule; setting it causes a warning.",
    ] = None
    replica_fetch_wait_max_ms: Annotated[
        int,
        _MS,
        "Maximum time that a follower waits for `replica_fetch_min_bytes`, or delays a fetch that would only"
        " update its high watermark.",
    ] = 500
    replica_fetch_min_bytes: Annotated[
        int, _BYTES, "Minimum number of bytes that a follower waits for before it fetches."
    ] = 1
    replica_fetch_max_bytes: Annotated[int, _BYTES, "Maximum bytes per partition in a follower's fetch."] = (
        1_048_576
    )
    replica_fetch_response_max_bytes: Annotated[int, _BYTES, "Maximum total bytes in a follower's fetch."] = (
        10_485_760
    )
    num_replica_fetchers: Annotated[
        int, Integer(1, 64), "Number of threads that a broker uses to replicate from each other broker."
    ] = 1
    replica_fetch_backoff_ms: Annotated[int, _MS, "How long a follower waits after a failed fetch."] = 1_000
    replica_high_watermark_checkpoint_interval_ms: Annotated[
        int,
        Integer(1),
        "Maximum delay before a high watermark is written to disk. Kafka's default of 5000 is too long "
        "for readers in other processes.",
    ] = 100
    broker_rack: Annotated[
        str | None,
        Maybe(Name()),
        "The broker's rack. Set it per broker with `cluster.brokers[1].rack = ...`. See "
        "`replica_selector_class`.",
    ] = None
    replica_selector_class: Annotated[
        str | None,
        Maybe(
            Choice(
                ("rack-aware",),
                suggestions={"org.apache.kafka.common.replica.rackawarereplicaselector": "rack-aware"},
            )
        ),
        'The replica that consumers read from. None selects the leader, and "rack-aware" a replica in the'
        " consumer's `client_rack` (KIP-392).",
    ] = None

    # Brokers and the controller.
    broker_heartbeat_interval_ms: Annotated[
        int, Integer(1, INT32_MAX), "Interval at which a broker renews its lease."
    ] = 2_000
    broker_session_timeout_ms: Annotated[
        int, Integer(1, INT32_MAX), "Time without a heartbeat after which a broker is fenced."
    ] = 9_000
    eligible_leader_replicas: Annotated[
        bool,
        Flag(),
        "Let replicas that left an ISR below `min.insync.replicas` become leader, and prefer them to a broker"
        " that has crashed (KIP-966). False gives the elections of Kafka before 4.1.",
    ] = True
    auto_leader_rebalance_enable: Annotated[
        bool, Flag(), "Move leadership back to the preferred replicas automatically."
    ] = True
    leader_imbalance_check_interval_seconds: Annotated[
        int, _COUNT, "Interval between checks for leader imbalance."
    ] = 300
    leader_imbalance_per_broker_percentage: Annotated[
        int,
        Integer(0, 100),
        "Percentage of a broker's preferred partitions that others may lead before leadership is moved back.",
    ] = 10

    # Storage and request queue limits, specific to streamlog.
    disk_bytes_max: Annotated[
        int | None,
        Maybe(Integer(1_048_576)),
        "Maximum size of each broker's store. With None, only the disk limits it.",
    ] = None
    map_bytes: Annotated[
        int | None,
        Maybe(Integer(1_048_576)),
        "Size of LMDB's memory map. None uses the largest size that works, up to 1 TiB.",
    ] = None
    max_readers: Annotated[
        int,
        Integer(1, 65_536),
        "Maximum number of threads that can read a store concurrently (LMDB reader slots).",
    ] = 1_024
    flush_ms: Annotated[
        int, Integer(1, INT32_MAX), 'Unless sync="full", the maximum delay before a write is synced to disk.'
    ] = 500
    inbox_requests_max: Annotated[
        int, _COUNT, "Maximum number of requests queued at a broker before callers block."
    ] = 10_000
    allow_network_fs: Annotated[
        bool, Flag(), "Allow opening a directory on a network file system, at your own risk."
    ] = False
    unix_group: Annotated[
        str | None,
        Maybe(Name()),
        "The name or ID of a Unix group whose members may use the directory. By default, only its owner can.",
    ] = None

    @property
    def has_retention(self) -> bool:
        """Whether the user has set `log_retention_ms`, even to -1."""
        return self.log_retention_ms is not None

    def remembered(self, given: Iterable[str]) -> dict[str, str]:
        """Return the options among those named in `given` that a directory stores, under Kafka's names."""
        names = {dotted: dotted.replace(".", "_") for dotted in self.dotted_names(given)}
        return {
            dotted: kafka_text(getattr(self, name))
            for dotted, name in names.items()
            if name in REMEMBERED_OPTIONS
        }

    def _checked(self, given: frozenset[str]) -> Self:
        if self.group_min_session_timeout_ms > self.group_max_session_timeout_ms:
            option = "group_min_session_timeout_ms"
            allowed = f"<= group.max.session.timeout.ms = {self.group_max_session_timeout_ms}"
            raise self.conflict(option, allowed, "decrease it or increase the maximum")
        if self.group_consumer_heartbeat_interval_ms >= self.group_consumer_session_timeout_ms:
            option = "group_consumer_heartbeat_interval_ms"
            allowed = f"< group.consumer.session.timeout.ms = {self.group_consumer_session_timeout_ms}"
            raise self.conflict(option, allowed, "otherwise healthy members are removed")
        if self.replica_fetch_wait_max_ms > self.replica_lag_time_max_ms:
            option = "replica_fetch_wait_max_ms"
            allowed = f"<= replica.lag.time.max.ms = {self.replica_lag_time_max_ms}"
            raise self.conflict(
                option, allowed, "otherwise idle followers are removed from the in-sync replicas"
            )
        if self.broker_heartbeat_interval_ms >= self.broker_session_timeout_ms:
            option = "broker_heartbeat_interval_ms"
            allowed = f"< broker.session.timeout.ms = {self.broker_session_timeout_ms}"
            raise self.conflict(option, allowed, "otherwise healthy brokers are fenced")
        if self.log_cleaner_min_compaction_lag_ms > self.log_cleaner_max_compaction_lag_ms:
            option = "log_cleaner_min_compaction_lag_ms"
            allowed = f"<= log.cleaner.max.compaction.lag.ms = {self.log_cleaner_max_compaction_lag_ms}"
            raise self.conflict(option, allowed, "decrease it or increase the maximum")
        return self

    def _resolve_conflicts(self, stored: frozenset[str]) -> Self:
        if self.replica_fetch_wait_max_ms <= self.replica_lag_time_max_ms:
            return self
        return msgspec.structs.replace(self, replica_fetch_wait_max_ms=self.replica_lag_time_max_ms)


class TopicConfig(Role, frozen=True, kw_only=True):
    """The options of a topic, as passed to `Cluster.create_topic` or `Topic.alter_config`.

    Each option is a read-only attribute. `describe("topic")` lists them with their descriptions.
    """

    ROLE: ClassVar[str] = "topic"
    HINTS: ClassVar[Mapping[str, str]] = {
        "partitions": "partitions is an argument of create_topic, not an option",
        "num_partitions": "partitions is an argument of create_topic, not an option",
        "replication_factor": "replication_factor is an argument of create_topic, not an option",
        "message_max_bytes": 'for a topic it is called "max.message.bytes"',
        "log_retention_ms": 'for a topic it is called "retention.ms"',
    }
    WITHOUT_EFFECT: ClassVar[tuple[str, ...]] = (
        *("segment.", "index.", "preallocate", "file.delete.delay.ms", "message.downconversion.enable"),
        *(
            "remote.",
            "local.retention.",
            "leader.replication.",
            "follower.replication.",
            "message.format.version",
        ),
        *(
            FROM_KAFKA_CLIENT,  # `with_overrides` applies it
            "internal.segment.bytes",
            "errors.deadletterqueue.",
            "max.decompressed.message.bytes",
            "compression.gzip.level",
            "compression.lz4.level",
            "compression.zstd.level",
        ),
    )

    cleanup_policy: Annotated[
        tuple[str, ...],
        _CLEANUP_POLICY,
        '"delete" removes old records, and "compact" keeps the latest record per key. Give both, or an '
        "empty list for neither.",
    ] = ("delete",)
    retention_ms: Annotated[
        int, _MS_OR_NEVER, "Age after which records are deleted, in whole batches; -1 means no limit."
    ] = -1
    retention_bytes: Annotated[
        int,
        Limit(),
        "Partition size above which the oldest batches are deleted, without shrinking it below this size;"
        " -1 means no limit.",
    ] = -1
    delete_retention_ms: Annotated[int, _MS_LONG, "How long compaction keeps tombstones."] = 86_400_000
    min_compaction_lag_ms: Annotated[int, _MS_LONG, "Minimum age of a record before it can be compacted."] = 0
    max_compaction_lag_ms: Annotated[
        int, Integer(1), "Age of an uncompacted record at which its log becomes eligible for compaction."
    ] = INT64_MAX
    min_cleanable_dirty_ratio: Annotated[
        float, Real(0, 1), "Fraction of uncompacted bytes above which a log is compacted."
    ] = 0.5
    max_message_bytes: Annotated[int, _BYTES, "Maximum size of a batch, after compression."] = 1_048_588
    message_timestamp_type: Annotated[
        str,
        _TIMESTAMP_TYPE,
        '"CreateTime" keeps the producer\'s timestamps, and "LogAppendTime" uses the leader\'s clock.',
    ] = "CreateTime"
    message_timestamp_before_max_ms: Annotated[
        int, _MS_LONG, "How far in the past a record's timestamp may be."
    ] = INT64_MAX
    message_timestamp_after_max_ms: Annotated[
        int, _MS_LONG, "How far in the future a record's timestamp may be."
    ] = 3_600_000
    min_insync_replicas: Annotated[
        int,
        _COUNT,
        'Minimum number of in-sync replicas. With fewer, acks="all" writes are rejected and the high '
        "watermark does not advance.",
    ] = 1
    unclean_leader_election_enable: Annotated[
        bool,
        Flag(),
        "Allow an out-of-sync replica to become leader. This restores availability but can lose "
        "acknowledged records.",
    ] = False
    compression_type: Annotated[
        str, _COMPRESSION, 'Compression codec for stored batches. "producer" keeps the producer\'s codec.'
    ] = "producer"
    flush_ms: Annotated[int, _MS_LONG, "Maximum delay before a write is synced to disk."] = INT64_MAX
    flush_messages: Annotated[
        int, Integer(1), "Number of records after which a partition is synced to disk."
    ] = INT64_MAX
    event_store: Annotated[
        bool | None,
        Maybe(Flag()),
        "Index the records by key and keep all of them, whatever the cluster's defaults are. "
        "`cluster.event_store` sets this, and it cannot be unset.",
    ] = None
    index: Annotated[
        bool | None,
        Maybe(Flag()),
        "Index the records by key, so that a lookup takes the same time in a topic of any size. Writes are "
        "slower and take more space. It has no effect on Apache Kafka.",
    ] = None

    @classmethod
    def with_overrides(cls, overrides: Mapping[str, str], defaults: ClusterConfig) -> TopicConfig:
        """Compute the effective options of a topic.

        Args:
            overrides: The options stored for the topic, under Kafka's names.
            defaults: The cluster options, which provide the remaining values.

        Returns:
            The effective options.
        """
        if FROM_KAFKA_CLIENT in overrides and not defaults.has_retention:
            overrides = {"retention.ms": str(KAFKA_RETENTION_MS), **overrides}
        return cls.inherited(defaults).with_stored(overrides)

    @classmethod
    def inherited(cls, defaults: ClusterConfig) -> TopicConfig:
        """Compute the effective options of a topic that has no overrides.

        Args:
            defaults: The cluster options.

        Returns:
            The effective options.
        """
        values = {name: getattr(defaults, source) for name, source in TOPIC_DEFAULTS.items()}
        return cls(**{name: value for name, value in values.items() if value is not None})

    @property
    def compacts(self) -> bool:
        """Whether the topic is compacted, in which case its records must have keys."""
        return "compact" in self.cleanup_policy

    @property
    def deletes(self) -> bool:
        """Whether retention deletes old records from the topic."""
        return "delete" in self.cleanup_policy

    def _checked(self, given: frozenset[str]) -> Self:
        if self.event_store:
            self._check_keeps_events(given)
        if self.min_compaction_lag_ms > self.max_compaction_lag_ms:
            option = "min_compaction_lag_ms"
            allowed = f"<= max.compaction.lag.ms = {self.max_compaction_lag_ms}"
            raise self.conflict(option, allowed, "decrease it or increase the maximum")
        return self

    def _check_keeps_events(self, given: frozenset[str]) -> None:
        for option, loses_events in (
            ("retention_ms", self.retention_ms >= 0),
            ("retention_bytes", self.retention_bytes >= 0),
            ("cleanup_policy", self.compacts),
        ):
            if loses_events and option in given:
                value = kafka_text(getattr(self, option))
                raise ConfigError(
                    f"a topic with {option}={value} cannot be an event store: an event store keeps every record, "
                    "because reads and versions depend on each key's whole history; omit the option, or reset "
                    f"it with alter_config({option}=None)",
                    option=option,
                    value=value,
                    allowed="no retention limit and no compaction",
                )

    def _resolve_conflicts(self, stored: frozenset[str]) -> Self:
        if self.event_store and (self.compacts or (self.retention_ms, self.retention_bytes) != (-1, -1)):
            kept = msgspec.structs.replace(
                self, cleanup_policy=("delete",), retention_ms=-1, retention_bytes=-1
            )
            return kept._resolve_conflicts(stored)  # the cluster's defaults do not apply
        shortest_ms, longest_ms = self.min_compaction_lag_ms, self.max_compaction_lag_ms
        if shortest_ms <= longest_ms:
            return self
        if "min_compaction_lag_ms" not in stored and "max_compaction_lag_ms" in stored:
            return msgspec.structs.replace(self, min_compaction_lag_ms=longest_ms)  # the override wins
        return msgspec.structs.replace(self, max_compaction_lag_ms=shortest_ms)
