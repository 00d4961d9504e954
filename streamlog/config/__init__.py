"""The options of clusters, topics, producers and consumers.

Options can be passed as keywords (`linger_ms=20`) or in a `config` mapping under Kafka's dotted names
(`{"linger.ms": 20}`). To get the dotted name, replace the keyword's underscores with dots. The few exceptions
are in each class's `DOTTED` mapping. `describe` lists all options with their defaults and allowed values.

1. Defaults are those of Kafka 4, except for `auto_offset_reset`, `batch_size`, `partitioner`,
   `auto_create_topics`, `group_initial_rebalance_delay_ms`, `group_consumer_heartbeat_interval_ms` and
   `replica_high_watermark_checkpoint_interval_ms`. The description of each gives the reason.
2. Every queue, cache and retry loop that can grow is bounded by an option.
3. `from_options` checks each value, and also the constraints between options.

The options follow Kafka's ProducerConfig, ConsumerConfig, TopicConfig and ServerConfigs. Interceptors are not
implemented.
"""

from collections.abc import Callable, Mapping
from typing import Annotated, Any, ClassVar, Self
lazy import re

import msgspec

from streamlog.config.cluster_config import ClusterConfig, TopicConfig
from streamlog.config.option_rules import (
    INT32_MAX,
    Acks,
    Choice,
    Flag,
    Integer,
    Maybe,
    Name,
    SerdeRule,
    Words,
)
from streamlog.config.options import Option, Role
from streamlog.errors import ConfigError
from streamlog.errors.wording import closest
lazy from streamlog.config.share_config import ShareConsumerConfig, ShareGroupConfig

__all__ = ["ClusterConfig", "ConsumerConfig", "Option", "ProducerConfig", "TopicConfig", "describe"]

_MS = Integer(0, INT32_MAX)
_MS_LONG = Integer(0)
_COUNT = Integer(1, INT32_MAX)
_BYTES = Integer(0, INT32_MAX)
OFFSET_RESET = Choice(
    ("earliest", "latest", "none"),
    suggestions={
        "beginning": "earliest",
        "smallest": "earliest",
        "end": "latest",
        "largest": "latest",
        "": "none",
    },
    pattern=r"by_duration:P(?=\d|T\d)(\d+D)?(T(?=\d)(\d+H)?(\d+M)?(\d+(\.\d+)?S)?)?",
    pattern_shown='"by_duration:PT1H"',
)
ISOLATION_LEVEL = Choice(
    ("read_uncommitted", "read_committed"),
    suggestions={"0": "read_uncommitted", "1": "read_committed"},
)

_CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
_LEVELS = {"gzip": (-1, 9), "lz4": (-1, 22)}  # zstd accepts the full range; other codecs ignore the level
_NEEDS_CRAMJAM = {"snappy": "cramjam", "lz4": "cramjam"}
_NO_SERVER = (
    "there is no server to bootstrap from: streamlog.open(path) is the cluster, and"
    ' streamlog.connect("kafka://host:9092") connects to a Kafka cluster'
)

# Options that ported client code may pass, and that have no effect within one process.
_CLIENT_WITHOUT_EFFECT = (
    *(
        "ssl.",
        "sasl.",
        "socket.",
        "security.",
        "metrics.",
        "metric.",
        "reconnect.backoff.",
        "broker.address.",
    ),
    *(
        "client.id",
        "client.dns.lookup",
        "connections.max.idle.ms",
        "metadata.max.age.ms",
        "metadata.recovery.strategy",
    ),
    *(
        "metadata.recovery.rebootstrap.trigger.ms",
        "receive.buffer.bytes",
        "send.buffer.bytes",
        "interceptor.classes",
    ),
    *(
        "socket.connection.setup.timeout.ms",
        "enable.metrics.push",
        "allow.auto.create.topics",
        "group.protocol",
    ),
    *(
        "log.connection.close",
        "statistics.interval.ms",
        "debug",
        "api.version.request",
        "api.version",
        "error.cb",
    ),
    *(
        "stats.cb",
        "log.level",
        "queued.min.messages",
        "queued.max.messages.kbytes",
        "exclude.internal.topics",
    ),
    *(
        "partitioner.adaptive.partitioning.enable",
        "partitioner.availability.timeout.ms",
        "metadata.max.idle.ms",
    ),
)


class ProducerConfig(Role, frozen=True, kw_only=True):
    """The options of a producer, as passed to `Cluster.producer`.

    Each option is a read-only attribute. `describe("producer")` lists them with their descriptions.
    """

    ROLE: ClassVar[str] = "producer"
    DOTTED: ClassVar[Mapping[str, str]] = {
        "compression": "compression.type",
        "compression_level": "compression.zstd.level",
        "partitioner": "partitioner.class",
    }
    ALIASES: ClassVar[Mapping[str, tuple[str, int]]] = {
        "compression.codec": ("compression", 1),
        "compression.level": ("compression_level", 1),
        "queue.buffering.max.kbytes": ("buffer_memory", 1024),
        "queue.buffering.max.ms": ("linger_ms", 1),
        "message.timeout.ms": ("delivery_timeout_ms", 1),
        "message.send.max.retries": ("retries", 1),
        "request.required.acks": ("acks", 1),
        "max.in.flight": ("max_in_flight_requests_per_connection", 1),
    }
    HINTS: ClassVar[Mapping[str, str]] = {
        "bootstrap_servers": _NO_SERVER,
        "metadata_broker_list": _NO_SERVER,
        "on_delivery": "set a callback per record with send(...).add_done_callback(...)",
    }
    # Limits on record counts are also ignored, because streamlog limits bytes instead.
    WITHOUT_EFFECT: ClassVar[tuple[str, ...]] = (
        *_CLIENT_WITHOUT_EFFECT,
        *("queue.buffering.max.messages", "batch.num.messages"),
    )

    acks: Annotated[
        int,
        Acks(),
        'Acknowledgements required for a send to succeed: "all" in-sync replicas, the leader only (1), or'
        " none (0).",
    ] = -1
    linger_ms: Annotated[int, _MS, "How long a batch waits for more records before it is sent."] = 5
    batch_size: Annotated[
        int,
        _BYTES,
        "Size in bytes at which a batch is sent immediately. Kafka's default is 16384, but LMDB is faster"
        " with larger batches.",
    ] = 131_072
    buffer_memory: Annotated[int, _MS_LONG, "Bytes of unsent records to buffer before `send` blocks."] = (
        33_554_432
    )
    max_block_ms: Annotated[
        int,
        _MS_LONG,
        "How long `send` blocks on a full buffer before it raises BufferExhaustedError. Also limits the "
        "waits for the transaction coordinator and for the transactions of other threads.",
    ] = 60_000
    max_request_size: Annotated[int, _BYTES, "Maximum size of a record, in bytes before compression."] = (
        1_048_576
    )
    compression: Annotated[
        str,
        Choice(_CODECS, needs=_NEEDS_CRAMJAM),
        "Compression codec for batches. snappy and lz4 require the `kafka` extra.",
    ] = "none"
    compression_level: Annotated[
        int | None,
        Maybe(Integer(-131_072, 22)),
        "Compression level (at most 9 for gzip). None uses the codec's default.",
    ] = None
    partitioner: Annotated[
        str | Callable[..., int],
        Choice(
            ("crc32", "murmur2", "round_robin", "sticky"),
            suggestions={
                "consistent": "crc32",
                "consistent_random": "crc32",
                "murmur2_random": "murmur2",
                "default": "murmur2",
                "roundrobin": "round_robin",
                "random": "sticky",
            },
            or_callable=True,
        ),
        'How to choose a partition if none is given. "crc32" hashes keys like librdkafka, and "murmur2" '
        "like the Java client. Both send records without a key to the same partition until the batch is "
        "complete.",
    ] = "crc32"
    partitioner_ignore_keys: Annotated[bool, Flag(), "Ignore record keys when choosing a partition."] = False
    key_serializer: Annotated[
        Any, SerdeRule("serialize"), "Serializer for keys. With None, keys must be bytes."
    ] = None
    value_serializer: Annotated[
        Any, SerdeRule("serialize"), "Serializer for values. With None, values must be bytes."
    ] = None
    transactional_id: Annotated[
        str | None,
        Maybe(Name()),
        "Enables transactions. A newer producer with the same ID fences the older one.",
    ] = None
    transaction_timeout_ms: Annotated[
        int, Integer(1, INT32_MAX), "Time after which the coordinator aborts an open transaction."
    ] = 60_000
    enable_idempotence: Annotated[
        bool,
        Flag(),
        "Prevent retries from duplicating or reordering records. Unless set explicitly, it is disabled if"
        ' `acks` is not "all" or `retries` is 0.',
    ] = True
    retries: Annotated[
        int, _BYTES, "Maximum number of retries after retriable errors, within `delivery_timeout_ms`."
    ] = INT32_MAX
    retry_backoff_ms: Annotated[
        int, _MS_LONG, "Delay before the first retry. It doubles with each further retry."
    ] = 100
    retry_backoff_max_ms: Annotated[int, _MS_LONG, "Maximum delay before a retry."] = 1_000
    delivery_timeout_ms: Annotated[
        int,
        _MS,
        "Maximum time from `send` to success or failure. Must be at least `linger_ms` + "
        "`request_timeout_ms`.",
    ] = 120_000
    request_timeout_ms: Annotated[
        int, _MS, "Maximum time to wait for a broker's response to one request."
    ] = 30_000
    max_in_flight_requests_per_connection: Annotated[
        int, _COUNT, "Ignored by embedded clusters. Must be at most 5 with idempotence."
    ] = 5

    def _checked(self, given: frozenset[str]) -> Self:
        config = self
        if self.max_in_flight_requests_per_connection > 5 and self.enable_idempotence:
            raise self.conflict(
                "max_in_flight_requests_per_connection",
                "1 to 5",
                "to allow more, set enable_idempotence=False",
            )
        # As in Kafka's ProducerConfig.postProcessAndValidateIdempotenceConfigs, a conflict disables
        # idempotence if it is only on by default, and is an error if it was requested.
        obstacle = "acks" if self.acks != -1 else "retries" if self.retries == 0 else None
        if self.enable_idempotence and obstacle:
            allowed = '"all"' if obstacle == "acks" else "1 or more"
            if self.transactional_id is not None:
                raise self.conflict(
                    obstacle,
                    allowed,
                    "transactions require idempotence, so change this option or omit transactional_id",
                )
            if "enable_idempotence" in given:
                raise self.conflict(
                    obstacle,
                    allowed,
                    "idempotence requires it, so change this option or omit enable_idempotence=True",
                )
            config = msgspec.structs.replace(config, enable_idempotence=False)
        if self.transactional_id is not None and not self.enable_idempotence:
            raise self.conflict("enable_idempotence", "True", "transactional_id requires idempotence")
        least, most = _LEVELS.get(self.compression, (-131_072, 22))
        if self.compression_level is not None and not least <= self.compression_level <= most:
            raise self.conflict(
                "compression_level", f"{least} to {most}", f"{self.compression} supports only these levels"
            )
        least_ms = min(self.linger_ms + self.request_timeout_ms, INT32_MAX)
        if self.delivery_timeout_ms < least_ms:
            if "delivery_timeout_ms" in given:
                raise self.conflict(
                    "delivery_timeout_ms",
                    f">= linger_ms + request_timeout_ms = {least_ms}",
                    "increase it or decrease request_timeout_ms",
                )
            config = msgspec.structs.replace(config, delivery_timeout_ms=least_ms)
        return config


class DefaultValue(str):
    """An option's default, which can be distinguished from the same string given by the user."""

    __slots__ = ()


class ConsumerConfig(Role, frozen=True, kw_only=True):
    """The options of a consumer, as passed to `Cluster.consumer` or `Cluster.consumer_group`.

    `ConsumerGroup.consumer` accepts them too. Each option is a read-only attribute. `describe("consumer")`
    lists them with their descriptions.
    """

    ROLE: ClassVar[str] = "consumer"
    ALIASES: ClassVar[Mapping[str, tuple[str, int]]] = {
        "fetch.wait.max.ms": ("fetch_max_wait_ms", 1),
        "fetch.message.max.bytes": ("max_partition_fetch_bytes", 1),
    }
    HINTS: ClassVar[Mapping[str, str]] = {
        "bootstrap_servers": _NO_SERVER,
        "metadata_broker_list": _NO_SERVER,
        "from_beginning": 'use auto_offset_reset="earliest"',
        "topics": "pass topics to cluster.consumer_group(name, topics), or partitions to consumer.assign([...])",
        "consumer_timeout_ms": "use poll(timeout=...), or stop_at_end=True to stop at the end of the log",
        "enable_partition_eof": "use stop_at_end=True",
        "enable_auto_offset_store": "iterate over the consumer; its position never advances past the current record",
        "on_assign": "rebalance listeners are arguments of group.consumer and subscribe: on_assigned",
        "on_revoke": "rebalance listeners are arguments of group.consumer and subscribe: on_revoked",
        **dict.fromkeys(
            ("threads", "num_threads", "max_workers", "num_workers", "concurrency", "workers"),
            "pass workers=... to group.run or cluster.process; each worker is a member with its own thread",
        ),
    }
    ARGUMENTS: ClassVar[tuple[str, ...]] = ("workers", "on_error")  # parameters of `ConsumerGroup.run`
    WITHOUT_EFFECT: ClassVar[tuple[str, ...]] = _CLIENT_WITHOUT_EFFECT

    group_id: Annotated[
        str | None,
        Maybe(Name()),
        "The consumer group to join and commit offsets for. With None, partitions must be assigned manually.",
    ] = None
    group_instance_id: Annotated[
        str | None,
        Maybe(Name()),
        "Enables static membership: a member that restarts within the session timeout keeps its partitions.",
    ] = None
    auto_offset_reset: Annotated[
        str,
        OFFSET_RESET,
        "Where to start if there is no committed offset or it is out of range: at the start of the log, "
        'at its end, or a given duration ago. "none" raises an error. Kafka\'s default is "latest", which '
        "would skip records that the program has just written. Unless this option is given, a position past the "
        "end raises an error.",
    ] = DefaultValue("earliest")
    enable_auto_commit: Annotated[
        bool, Flag(), "Commit offsets automatically during `poll` and on `close`."
    ] = True
    auto_commit_interval_ms: Annotated[int, _MS, "Interval between automatic commits."] = 5_000
    max_poll_records: Annotated[int, _COUNT, "Maximum number of records that one `poll` returns."] = 500
    max_poll_interval_ms: Annotated[
        int, Integer(1, INT32_MAX), "Maximum time between polls before the member leaves its group."
    ] = 300_000
    session_timeout_ms: Annotated[
        int, Integer(1, INT32_MAX), "Time without a heartbeat after which the coordinator removes the member."
    ] = 45_000
    heartbeat_interval_ms: Annotated[
        int, Integer(1, INT32_MAX), "Interval between heartbeats to the coordinator."
    ] = 3_000
    fetch_min_bytes: Annotated[int, _BYTES, "Minimum number of bytes that a fetch waits for."] = 1
    fetch_max_bytes: Annotated[
        int, _BYTES, "Maximum bytes per fetch. The first batch is returned even if it is larger."
    ] = 52_428_800
    fetch_max_wait_ms: Annotated[int, _MS, "Maximum time that a fetch waits for `fetch_min_bytes`."] = 500
    max_partition_fetch_bytes: Annotated[int, _BYTES, "Maximum bytes per partition in one fetch."] = 1_048_576
    check_crcs: Annotated[bool, Flag(), "Verify each batch's CRC-32C before decoding it."] = True
    isolation_level: Annotated[
        str,
        ISOLATION_LEVEL,
        '"read_committed" hides the records of open and aborted transactions. Kafka\'s default is "read_uncommitted".',
    ] = "read_committed"
    partition_assignment_strategy: Annotated[
        tuple[str, ...],
        Words(
            Choice(
                ("range", "roundrobin", "sticky", "cooperative-sticky"),
                suggestions={"round_robin": "roundrobin"},
            ),
            long_names={
                "org.apache.kafka.clients.consumer.RangeAssignor": "range",
                "org.apache.kafka.clients.consumer.RoundRobinAssignor": "roundrobin",
                "org.apache.kafka.clients.consumer.StickyAssignor": "sticky",
                "org.apache.kafka.clients.consumer.CooperativeStickyAssignor": "cooperative-sticky",
            },
        ),
        "Assignors that the member supports, in order of preference. The group uses one that all members "
        "support.",
    ] = ("range", "cooperative-sticky")
    key_deserializer: Annotated[
        Any, SerdeRule("deserialize"), "Deserializer for keys. With None, keys are returned as bytes."
    ] = None
    value_deserializer: Annotated[
        Any, SerdeRule("deserialize"), "Deserializer for values. With None, values are returned as bytes."
    ] = None
    stop_at_end: Annotated[
        bool, Flag(), "Stop iterating at the end offset that each partition had when it was first assigned."
    ] = False
    client_rack: Annotated[
        str | None,
        Maybe(Name()),
        "The consumer's rack, for reading from a replica in the same rack (KIP-392).",
    ] = None
    default_api_timeout_ms: Annotated[int, _MS, "Timeout for blocking calls that are not given one."] = 60_000
    request_timeout_ms: Annotated[
        int, _MS, "Maximum time to wait for a broker's response to one request."
    ] = 30_000
    retry_backoff_ms: Annotated[
        int, _MS_LONG, "Delay before the first retry. It doubles with each further retry."
    ] = 100
    retry_backoff_max_ms: Annotated[int, _MS_LONG, "Maximum delay before a retry."] = 1_000

    @property
    def auto_offset_reset_ms(self) -> int | None:
        """The duration of `auto_offset_reset="by_duration:..."` in milliseconds, or else `None`."""
        if not self.auto_offset_reset.startswith("by_duration:"):
            return None
        total_ms = 0.0
        for number, unit in re.findall(r"(\d+(?:\.\d+)?)([DHMS])", self.auto_offset_reset.partition(":")[2]):
            total_ms += float(number) * {"D": 86_400_000, "H": 3_600_000, "M": 60_000, "S": 1_000}[unit]
        return int(total_ms)

    def _checked(self, given: frozenset[str]) -> Self:
        if self.heartbeat_interval_ms >= self.session_timeout_ms:
            if "heartbeat_interval_ms" not in given:  # a third of the session timeout, as Kafka advises
                return msgspec.structs.replace(
                    self, heartbeat_interval_ms=max(1, self.session_timeout_ms // 3)
                )
            raise self.conflict(
                "heartbeat_interval_ms",
                f"< session_timeout_ms = {self.session_timeout_ms}",
                "a third of the session timeout is typical",
            )
        return self


def describe(role: str) -> list[Option]:
    """List the available options.

    Args:
        role: `"cluster"`, `"topic"`, `"producer"`, `"consumer"`, `"share group"` or `"share consumer"`.

    Returns:
        The options, in order of declaration.

    Raises:
        ConfigError: The role is unknown.

    Example:
        ```python
        for option in streamlog.config.describe("producer"):
            print(option.name, option.default, option.doc)
        ```
    """
    kinds = ClusterConfig, TopicConfig, ProducerConfig, ConsumerConfig, ShareGroupConfig, ShareConsumerConfig
    roles: dict[str, type[Role]] = {kind.ROLE: kind for kind in kinds}
    if role not in roles:
        near = closest(role, roles)
        raise ConfigError(
            f"unknown role {role!r}; valid roles: {', '.join(roles)}"
            + (f"; did you mean {near!r}?" if near else ""),
            option="role",
            value=role,
            allowed=", ".join(roles),
            suggestion=near,
        )
    return roles[role].options()
