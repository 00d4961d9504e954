"""The `ShareGroups` of a Kafka cluster.

Invariant: the delivery limit that is stored for a group is one more than `delivery_count_limit`. The extra
delivery lets a member log, and write the letter of, a job whose last lock expired. Kafka's own dead letters
(KIP-1191) are not used, because by default their topic's name must start with "dlq.".

Kafka stores only the options that it knows, and its brokers cap the limit. `delete_finished`, and a limit that
`retries` has raised, therefore belong to this connection. Attempts beyond the brokers' limit are made by copies.
"""

from contextlib import closing
from functools import partial
from typing import Any, Final
lazy from collections.abc import Collection, Iterator, Mapping

from msgspec.structs import replace

from streamlog.backends.kafka.connection import GROUP_SOURCE, LOGGER, Connection
from streamlog.backends.kafka.direct_requests import NEEDED_VERSION, DirectRequests
from streamlog.backends.kafka.share_copies import check_permissions, retries_of
from streamlog.backends.kafka.share_membership import KafkaShareMembership
from streamlog.backends.kafka.share_pool import SharePool
from streamlog.backends.kafka.share_progress import ShareProgress
from streamlog.client.queues.job import Job, QueueStatus
from streamlog.client.services.derived_topics import missing_brokers
from streamlog.config.share_config import ShareConsumerConfig, ShareGroupConfig
from streamlog.core.group.group_events import DeleteGroup
from streamlog.core.share.share_events import ACCEPT
from streamlog.errors import (
    ConfigError,
    GroupIdNotFoundError,
    InvalidRequestError,
    NonEmptyGroupError,
    UnsupportedOperationError,
)
from streamlog.errors.wording import plural
from streamlog.runtime import WARNING, Logger, new_process_lock
lazy from streamlog.backends.kafka.forking import CurrentConnection
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.queues.backend import EnqueuedJob, Place, QueueProgress
lazy from streamlog.record import TopicPartition

LIMIT: Final = ShareGroupConfig.DOTTED["delivery_count_limit"]
DEAD_LETTERS: Final = ShareGroupConfig.DOTTED["dead_letters"]
DELETE_FINISHED: Final = ShareGroupConfig.DOTTED["delete_finished"]
STATE_TOPIC: Final = "__share_group_state"
STATE_OPTIONS: Final = "share.coordinator.state.topic"
WORKER_RECORDS_MAX: Final = 32
"""The size of a worker's fetch, which the broker rounds up to whole batches."""


class KafkaShareGroups:
    """Implements `ShareGroups`."""

    members_take_turns = True

    def __init__(self, cluster: Cluster, current: CurrentConnection) -> None:
        self._cluster, self._current = cluster, current
        self._lock = new_process_lock()
        self._pools: dict[object, SharePool] = {}
        self._declared: set[str] = set()
        """Kafka does not list a group until its first member joins."""
        self._delete_finished: dict[str, str] = {}
        self._attempts: dict[str, int] = {}
        self._is_supported = False

    @property
    def _connection(self) -> Connection:
        return self._current.get()

    def _progress(self, group_id: str) -> ShareProgress:
        return ShareProgress(self._cluster, self._connection, group_id)

    def names(self) -> list[str]:
        responses = DirectRequests(self._connection).ask_brokers("ListGroups", 5, types_filter=["share"])
        listed = {group["group_id"] for response in responses for group in response["groups"]}
        return sorted([*listed, *filter(self._own_options, self._declared - listed)])

    def _options(self, group_id: str) -> dict[str, Any]:
        try:
            return self._connection.configs("GROUP", group_id)
        except InvalidRequestError as error:  # groups have no options before Kafka 4.0
            raise UnsupportedOperationError(f"the brokers are too old; {NEEDED_VERSION}") from error

    def _own_options(self, group_id: str) -> dict[str, str]:
        return {
            name: entry.value
            for name, entry in self._options(group_id).items()
            if entry.source == GROUP_SOURCE
        }

    def config(self, group_id: str) -> ShareGroupConfig:
        options = self._options(group_id)
        names = options.keys() & ShareGroupConfig.DOTTED.values()
        config = ShareGroupConfig().with_stored(
            {name: options[name].value for name in names if options[name].value}
        )
        if group_id in self._delete_finished:
            config = config.with_stored({DELETE_FINISHED: self._delete_finished[group_id]})
        has_extra = bool(config.dead_letters) or (LIMIT in options and options[LIMIT].source == GROUP_SOURCE)
        return replace(config, delivery_count_limit=max(1, config.delivery_count_limit - has_extra))

    def declare(
        self,
        group_id: str,
        topics: tuple[str, ...],
        changes: Mapping[str, str | None],
        defaults: Mapping[str, str],
        *,
        validate_only: bool = False,
    ) -> None:
        if group_id in self._connection.coordinator.names():
            raise GroupIdNotFoundError(
                f"{group_id!r} is a consumer group, and on Kafka a share group needs another name",
                group_id=group_id,
            )
        before = self.config(group_id)
        own = self._own_options(group_id)
        if not validate_only:
            self._declared.add(group_id)
            if DELETE_FINISHED in changes:
                self._delete_finished[group_id] = changes[DELETE_FINISHED] or "false"
        wanted = {**own, **{name: value for name, value in changes.items() if name != DELETE_FINISHED}}
        wanted |= {name: value for name, value in defaults.items() if wanted.get(name) is None}
        if LIMIT in changes or DEAD_LETTERS in changes or (wanted != own and LIMIT not in own):
            limit = changes.get(LIMIT, before.delivery_count_limit) or ShareGroupConfig().delivery_count_limit
            wanted[LIMIT] = str(int(limit) + 1)
        different = {name: value for name, value in wanted.items() if value != own.get(name)}
        try:
            self._connection.alter_configs("GROUP", group_id, different, validate_only=validate_only)
        except ConfigError as error:
            if (name := next((name for name in different if name in str(error)), None)) is None:
                raise
            raise self._rejection(group_id, name, changes.get(name), error) from error

    def _rejection(self, group_id: str, name: str, value: str | None, error: ConfigError) -> ConfigError:
        """Add the Kafka version or the brokers' settings that a rejected option needs to its error."""
        message, bounded = str(error).rstrip("."), name.removeprefix("share.")
        if name not in self._options(group_id):
            message += f"; {NEEDED_VERSION}"
        elif name == LIMIT or (value or "").isdecimal():
            needed = "delivery_count_limit + 1" if name == LIMIT else "it"
            message += f". The brokers must allow {needed} with group.share.min.{bounded} and group.share.max.{bounded}"
        option = next((option for option, dotted in ShareGroupConfig.DOTTED.items() if dotted == name), name)
        return ConfigError(message, option=option, value=value)

    def check_support(self) -> None:
        """Raise UnsupportedOperationError with the version or setting that the brokers need for share groups."""
        if not self._is_supported:
            DirectRequests(self._connection).require_share_groups()
            if problem := missing_brokers(self._cluster, STATE_TOPIC, STATE_OPTIONS):
                raise UnsupportedOperationError(problem)
            self._is_supported = True

    def allow_attempts(self, group_id: str, count: int) -> None:
        self._attempts[group_id] = count

    def topics(self, group_id: str) -> list[str]:
        return sorted({tp.topic for tp in self._progress(group_id).stored()})

    def offsets(self, group_id: str) -> dict[TopicPartition, int]:
        backlogs = self._progress(group_id).backlogs(self.topics(group_id))
        return {tp: backlog.start for tp, backlog in backlogs.items()}

    def options(self, group_id: str) -> dict[str, str]:
        own = self._own_options(group_id)
        if LIMIT in own:
            own[LIMIT] = str(self.config(group_id).delivery_count_limit)
        return own

    def progress(self, group_id: str) -> dict[TopicPartition, QueueProgress]:
        reader = self._progress(group_id)
        return {
            tp: reader.progress(tp, backlog) for tp, backlog in reader.backlogs(self.topics(group_id)).items()
        }

    def replace_progress(self, group_id: str, progress: Mapping[TopicPartition, QueueProgress]) -> None:
        starts: dict[str, list[dict[str, int]]] = {}
        for (topic, number), own in progress.items():
            starts.setdefault(topic, []).append({"partition_index": number, "start_offset": own.start})
        topics = [{"topic_name": topic, "partitions": partitions} for topic, partitions in starts.items()]
        DirectRequests(self._connection).ask_coordinator(
            group_id, "AlterShareGroupOffsets", 0, group_id=group_id, topics=topics
        )

    def status(self, group_id: str, topics: tuple[str, ...] | None) -> QueueStatus:
        progress, retries = self._progress(group_id), retries_of(self._cluster, group_id).status()
        backlogs = progress.backlogs(topics or self.topics(group_id))
        return QueueStatus(
            waiting=sum(backlog.lag for backlog in backlogs.values()) + retries.due_count,
            running=None,
            delayed=retries.count - retries.due_count,
            dead=None,
            oldest_age=progress.oldest_age(backlogs),
            members=len(progress.members()),
        )

    def jobs(self, group_id: str, topics: tuple[str, ...] | None, state: str) -> Iterator[EnqueuedJob]:
        raise UnsupportedOperationError(
            f"{state} jobs cannot be listed on Apache Kafka, which does not report the state of single jobs; "
            "only the scheduled and the failed ones can"
        )

    def subscriptions(self, group_id: str) -> set[str]:
        members = self._progress(group_id).members()
        return {topic for member in members for topic in member["subscribed_topic_names"]}

    def states(self, group_id: str, places: Collection[Place]) -> dict[Place, str]:
        raise _unchoosable_error()

    def discard(self, group_id: str, places: Collection[Place]) -> int:
        raise _unchoosable_error()

    def purge(self, group_id: str) -> int:
        """Accept the jobs as the group's only member. The request that resets offsets also needs an empty group."""
        if members := len(self._progress(group_id).members()):
            raise NonEmptyGroupError(
                f"share group {group_id!r} has {plural(members, 'live member')}; on Kafka, close them first",
                group_id=group_id,
                members=members,
            )
        retries = retries_of(self._cluster, group_id)
        count = retries.status().count
        retries.delete()
        if not (topics := tuple(self.topics(group_id))):
            raise UnsupportedOperationError(
                f"Kafka does not know the topics of share group {group_id!r} until a consumer has joined it"
            )
        config = ShareConsumerConfig(stop_at_end=True)
        with closing(self.join(group_id, topics, config, is_worker=False)) as member:
            return count + _accept_all(member, config.max_poll_records)

    def delete(self, group_id: str) -> None:
        own = self._own_options(group_id)
        if group_id in self._connection.coordinator.names():
            raise GroupIdNotFoundError(
                f"{group_id!r} is a consumer group, not a share group", group_id=group_id
            )
        topics = self.topics(group_id)
        try:
            self._connection.call_group(group_id, DeleteGroup(token=0))
        except GroupIdNotFoundError:
            if not own:  # until its first member joins, a group consists only of options
                raise
        self._connection.alter_configs("GROUP", group_id, dict.fromkeys(own))
        self._delete_finished.pop(group_id, None)
        self._attempts.pop(group_id, None)
        retries_of(self._cluster, group_id).delete()
        if topics:
            message = (
                "any copies of jobs that share group %r wrote remain in %s, and a new group of that name would "
                "run both the originals and the copies; use another name to run each job once"
            )
            Logger(LOGGER).log(WARNING, message, group_id, topics)

    def join(
        self, group_id: str, topics: tuple[str, ...], config: ShareConsumerConfig, *, is_worker: bool
    ) -> KafkaShareMembership:
        # Workers share a pool, but not one that a forked child has inherited with its parent's connection.
        key = (self._connection, group_id, topics) if is_worker else object()
        group_config = self.config(group_id)
        if is_worker and key not in self._pools:
            check_permissions(self._connection, group_id, topics)
        with self._lock:
            if key not in self._pools:
                self._pools[key] = SharePool(self._cluster, self._connection, group_id, topics, group_config)
            pool = self._pools[key]
            pool.members += 1
            is_first = pool.members == 1
        try:
            if is_first:
                self._warn_of_missing_brokers(pool)
            with pool.lock:
                pool.deliveries_max, records_max = group_config.delivery_count_limit, config.max_poll_records
                attempts = max(pool.deliveries_max, self._attempts.get(group_id, 0))
                pool.config = replace(group_config, delivery_count_limit=attempts)
                pool.connect(min(records_max, WORKER_RECORDS_MAX) if is_worker else records_max)
        except BaseException:
            self._leave(key)
            raise
        is_empty = partial(self._progress(group_id).is_empty, pool) if config.stop_at_end else None
        return KafkaShareMembership(pool, is_worker, is_empty, partial(self._leave, key))

    def _warn_of_missing_brokers(self, pool: SharePool) -> None:
        if problem := missing_brokers(self._cluster, STATE_TOPIC, STATE_OPTIONS):
            pool.log.warn("missing brokers", "no job can be delivered: %s", problem)

    def _leave(self, key: object) -> None:
        with self._lock:
            pool = self._pools[key]
            pool.members -= 1
            if pool.members:
                return
            del self._pools[key]
        pool.close()


def _unchoosable_error() -> UnsupportedOperationError:
    return UnsupportedOperationError(
        "no job was discarded, because only scheduled and failed jobs can be chosen on Apache Kafka"
    )


def _accept_all(member: KafkaShareMembership, max_poll_records: int) -> int:
    """Acknowledge every remaining job, and return their number."""
    jobs: list[Job] = []
    count = 0
    while not member.at_end:
        delivery = member.exchange([(job, ACCEPT, 0) for job in jobs], max_poll_records)
        if delivery.error is not None:
            raise delivery.error
        jobs = [*delivery.jobs, *(job for job, _ in delivery.dead)]
        count += len(jobs)
        if not jobs:
            member.wait(1_000)
    return count
