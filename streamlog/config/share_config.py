"""The options of share groups and their consumers."""

from collections.abc import Mapping
from typing import Annotated, Any, ClassVar, Self

from msgspec.structs import replace

from streamlog.config import ISOLATION_LEVEL, OFFSET_RESET, ConsumerConfig
from streamlog.config.option_rules import INT32_MAX, Choice, Flag, Integer, Maybe, Name, SerdeRule
from streamlog.config.options import Role

ATTEMPTS_MAX = 10_000
_POSITIVE = Integer(1, INT32_MAX)


class _LetterTopic(Maybe, frozen=True):
    """A topic or none. As in Kafka, the empty string stores the choice of none."""

    def parse(self, value: object) -> object:
        return "" if value == "" else super().parse(value)


class ShareGroupConfig(Role, frozen=True, kw_only=True):
    """The options of a share group. They are stored in the cluster, and apply to all of its consumers."""

    ROLE: ClassVar[str] = "share group"
    DOTTED: ClassVar[Mapping[str, str]] = {
        "auto_offset_reset": "share.auto.offset.reset",
        "dead_letters": "errors.deadletterqueue.topic.name",
        "delete_finished": "streamlog.delete.finished",
        "delivery_count_limit": "share.delivery.count.limit",
        "heartbeat_interval_ms": "share.heartbeat.interval.ms",
        "isolation_level": "share.isolation.level",
        "partition_max_record_locks": "share.partition.max.record.locks",
        "record_lock_duration_ms": "share.record.lock.duration.ms",
        "session_timeout_ms": "share.session.timeout.ms",
    }
    WITHOUT_EFFECT: ClassVar[tuple[str, ...]] = ("errors.deadletterqueue.copy.record.enable",)

    delivery_count_limit: Annotated[
        int, Integer(1, ATTEMPTS_MAX), "Maximum number of attempts for a job."
    ] = 5
    dead_letters: Annotated[
        str | None,
        _LetterTopic(Name()),
        "The topic for jobs that are rejected or reach the delivery limit. Unless it is given, streamlog's consumers "
        "set it to `NAME.failed`. An explicit `None` drops those jobs.",
    ] = None
    record_lock_duration_ms: Annotated[
        int, Integer(100, INT32_MAX), "Time after which an unacknowledged job is delivered again."
    ] = 30_000
    partition_max_record_locks: Annotated[
        int, Integer(1, 100_000), "Maximum number of jobs of one partition that consumers hold at a time."
    ] = 2_000
    auto_offset_reset: Annotated[
        str,
        OFFSET_RESET,
        'Where the group starts in a topic that is new to it. Kafka\'s default is "latest". "none" is rejected.',
    ] = "earliest"
    isolation_level: Annotated[
        str,
        ISOLATION_LEVEL,
        '"read_committed" hides the jobs of open and aborted transactions. `Cluster.share_group` stores that '
        "value unless the option is set.",
    ] = "read_uncommitted"
    session_timeout_ms: Annotated[
        int, _POSITIVE, "Time without a heartbeat after which a Kafka client is removed from the group."
    ] = 45_000
    heartbeat_interval_ms: Annotated[int, _POSITIVE, "Interval between the heartbeats of Kafka clients."] = (
        1_000
    )

    delete_finished: Annotated[
        bool,
        Flag(),
        "Delete the finished start of each partition, except records that another group has yet to read.",
    ] = False

    def _resolve_conflicts(self, stored: frozenset[str]) -> Self:
        return replace(self, dead_letters=None) if self.dead_letters == "" else self

    def _checked(self, given: frozenset[str]) -> Self:
        if self.auto_offset_reset == "none":
            raise self.conflict(
                "auto_offset_reset", '"earliest", "latest" or a duration', "a share consumer cannot seek"
            )
        if self.heartbeat_interval_ms >= self.session_timeout_ms:
            raise self.conflict(
                "heartbeat_interval_ms", f"< session_timeout_ms = {self.session_timeout_ms}", "decrease it"
            )
        return self._resolve_conflicts(given)


class ShareConsumerConfig(Role, frozen=True, kw_only=True):
    """The options of one consumer of a share group."""

    ROLE: ClassVar[str] = "share consumer"
    DOTTED: ClassVar[Mapping[str, str]] = {"acknowledgement_mode": "share.acknowledgement.mode"}
    HINTS: ClassVar[Mapping[str, str]] = dict.fromkeys(
        (*ShareGroupConfig.DOTTED, *(name.replace(".", "_") for name in ShareGroupConfig.DOTTED.values())),
        "it applies to the whole group, so pass it to cluster.share_group",
    )
    ARGUMENTS: ClassVar[tuple[str, ...]] = (
        "workers",
        "on_error",
        "backoff",
        "max_backoff",
        "timeout",
        *ShareGroupConfig.DOTTED,
    )
    WITHOUT_EFFECT: ClassVar[tuple[str, ...]] = ConsumerConfig.WITHOUT_EFFECT

    acknowledgement_mode: Annotated[
        str,
        Choice(("implicit", "explicit")),
        'With "implicit", the next poll accepts the jobs that were not acknowledged. With "explicit", it raises.',
    ] = "implicit"
    max_poll_records: Annotated[int, _POSITIVE, "Maximum number of jobs that one `poll` returns."] = 500
    key_deserializer: Annotated[
        Any, SerdeRule("deserialize"), "Deserializer for keys. With None, keys are returned as bytes."
    ] = None
    value_deserializer: Annotated[
        Any, SerdeRule("deserialize"), "Deserializer for values. With None, values are returned as bytes."
    ] = None
    stop_at_end: Annotated[
        bool, Flag(), "Stop iterating once the group has finished the jobs that existed at the first poll."
    ] = False
    default_api_timeout_ms: Annotated[int, _POSITIVE, "Maximum time to wait for the coordinator."] = 60_000
