"""The `ShareGroup` class: a job queue with its options, consumers, scheduled jobs and `run`."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import tzinfo
from functools import partial
from typing import Any, Final, Generic, cast

from msgspec.structs import replace

from streamlog.client import signatures
from streamlog.client.cluster.missed_deletions import check_changes
from streamlog.client.cluster_core import backend_of, check_open, components_of, is_remote, runtime_of
from streamlog.client.consuming.assignment import check_missing, checked_topics
from streamlog.client.groups.consumer_group import HandlerGroup, check_letters_unread, stoppable
from streamlog.client.groups.error_policy import BACKOFF, ErrorPolicy, reject_argument
from streamlog.client.handles import (
    OMITTED,
    Handle,
    TopicList,
    listed,
    name_of,
)
from streamlog.client.queues import failed_jobs, moved_topics, purging
from streamlog.client.queues.engine import ShareEngine
from streamlog.client.queues.job import FailedJob, QueuedJob, ScheduledJob, register_with_fastapi
from streamlog.client.queues.listings import STATES, JobDecoder, JobState, queued_jobs
from streamlog.client.queues.share_consumer import ShareConsumer, share_engine_of
from streamlog.client.queues.time_limit import timeout_ms_of
from streamlog.client.queues.trimming import delete_handled_letters, start_trimming
from streamlog.client.queues.worker import QueueRun
from streamlog.client.record_serdes import declared_deserializers
from streamlog.client.running_function import WRITE_ADVICE, check_outside_function
from streamlog.client.scheduling.index import find_topic
from streamlog.client.scheduling.schedule import schedule_of
from streamlog.client.services import queue_topics
from streamlog.client.services.cluster_clients import admin_of, runs_of
from streamlog.client.services.letters import make_topic
from streamlog.client.services.queue_names import DEAD_LETTERS
from streamlog.client.signatures import typed_as
from streamlog.client.transactions.queue import check_outside_transaction
from streamlog.config import ProducerConfig
from streamlog.config.option_rules import INT32_MAX
from streamlog.config.share_config import ATTEMPTS_MAX, ShareConsumerConfig, ShareGroupConfig
from streamlog.core.kafka_types import is_storable
from streamlog.dates import datetime
from streamlog.errors import (
    ConfigError,
    DiskFullError,
    GroupIdNotFoundError,
    InvalidGroupIdError,
    ReadOnlyError,
    StoreFullError,
    StreamlogError,
    UnsupportedOperationError,
)
from streamlog.record import K_co, V_co, V_contra
from streamlog.runtime.hooks.signals import ended_by_sigterm
lazy from streamlog.client.queues.backend import ShareGroups
lazy from streamlog.client.queues.job import Job, QueueStatus
lazy from streamlog.client.report import Report
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.config.durations import Seconds
lazy from streamlog.record import HeadersLike, TopicPartition

DEFAULTS: Final = {"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}
"""Scheduled jobs are enqueued in transactions, so only `read_committed` sees each of them once."""
OFFSET_RESET: Final = ShareGroupConfig.DOTTED["auto_offset_reset"]
PRODUCER_OPTIONS: Final = ("key_serializer", "value_serializer", "partitioner", "max_request_size")
type ChosenJob = str | QueuedJob[Any, Any] | ScheduledJob[Any, Any] | FailedJob[Any, Any]


class ShareGroup(HandlerGroup, Generic[K_co, V_co, V_contra]):
    """A job queue: any number of consumers take single records from its topics, and acknowledge each one.

    Get one from `Cluster.share_group`. Enqueue jobs with any producer, or for later with `schedule`.
    The type parameters are those of the jobs' keys and values, and of the values that `schedule` accepts.

    Attributes:
        group_id (str): The name of the group.

    Example:
        ```python
        jobs = cluster.share_group("mailers", ["emails"], dead_letters="emails.dead")
        jobs.run(print, workers=8, backoff=2.0, stop_at_end=True)
        ```
    """

    def __init__(
        self,
        cluster: ClusterClients,
        group_id: str,
        topics: TopicList | None,
        config: Mapping[str, Any] | None,
        options: Mapping[str, Any],
    ) -> None:
        if not isinstance(group_id, str) or not group_id.strip() or not is_storable(group_id):
            raise InvalidGroupIdError(
                f"invalid group_id={group_id!r:.80}: expected a non-empty string", group_id=group_id
            )
        topics = listed(topics)
        names = None if topics is None else checked_topics(topics)
        if names is not None and not (isinstance(names, tuple) and names):
            reject_argument("topics", topics, "one or more topic names; share groups do not support patterns")
        if config is not None and not isinstance(config, Mapping):
            raise ShareGroupConfig.not_a_mapping_error(config)
        super().__init__(backend_of(cluster), group_id, partial(runs_of, cluster))
        self._cluster = cluster
        self._topics = names and tuple(dict.fromkeys(names))
        self._changes: dict[str, str | None] = {}
        self._is_declared = False
        self._producer_options: dict[str, Any] = {}
        self._consumer_config = ShareConsumerConfig.from_options(
            declared_deserializers(listed(topics or ()), cluster)
        )
        for key, value in [*(config or {}).items(), *options.items()]:
            name = str(key).replace(".", "_")
            if name in ShareConsumerConfig.HINTS:
                self._changes |= ShareGroupConfig.stored_changes({key: name_of(value)})
                if self._changes.get(DEAD_LETTERS) == "":
                    reject_argument("dead_letters", value, "the name of a topic, or None to drop failed jobs")
            elif name in PRODUCER_OPTIONS:
                self._producer_options[name] = value
            else:
                self._consumer_config = self._consumer_config.replaced({key: value})
        if DEAD_LETTERS in self._changes:  # store the choice of none, or a worker would apply the default
            self._changes[DEAD_LETTERS] = self._changes[DEAD_LETTERS] or ""
        ProducerConfig.from_options(self._producer_options)

    def __repr__(self) -> str:
        return f"<ShareGroup {self.group_id!r}>"

    @property
    def _groups(self) -> ShareGroups:
        check_open(self._cluster)
        return admin_of(self._cluster).share_groups()

    # -- inspecting and managing -----------------------------------------------------------------------------

    @property
    def config(self) -> ShareGroupConfig:
        """The group's stored options. The default `dead_letters` is None until a failed job creates that topic."""
        config = self._groups.config(self.group_id)
        letters = config.dead_letters
        if failed_jobs.is_default_topic(self.group_id, letters) and letters not in self._cluster.topics:
            return replace(config, dead_letters=None)
        return config

    @property
    def topics(self) -> list[str]:
        """The sorted topics passed to `Cluster.share_group` or, without any, all that the group has read."""
        return sorted(self._topics or self._groups.topics(self.group_id))

    def offsets(self) -> dict[TopicPartition, int]:
        """Fetch the group's start offsets.

        Returns:
            The offset of each partition before which all jobs are finished.
        """
        return self._groups.offsets(self.group_id)

    def status(self) -> QueueStatus:
        """Count the jobs of `topics`, and the group's scheduled and failed jobs.

        Returns:
            The numbers of waiting, running, delayed and failed jobs, and the age of the oldest.
        """
        register_with_fastapi()
        status = unfinished_status(self)
        return replace(status, failed=failed_jobs.count_failed(self._cluster, self.group_id))

    def delete(self) -> None:
        """Delete the group with its progress, its options and its scheduled jobs.

        The topics keep their records, so a new group runs the finished jobs again.

        Raises:
            NonEmptyGroupError: The group has live members.
            GroupIdNotFoundError: The group does not exist.
        """
        self._groups.delete(self.group_id)
        self._is_declared = False
        schedule_of(self._cluster, self.group_id).delete()
        queue_topics.note_deletion(self._cluster, self.group_id)

    # -- jobs ------------------------------------------------------------------------------------------------

    def schedule(
        self,
        topic: str | Handle,
        value: V_contra | None,
        key: Any = None,
        *,
        id: str | None = None,
        delay: Seconds | None = None,
        at: datetime | None = None,
        cron: str | None = None,
        timezone: str | tzinfo | None = None,
        every: Seconds | None = None,
        headers: HeadersLike | None = None,
        partition: int | None = None,
        skip_if_unfinished: bool = False,
    ) -> str:
        """Store a job that is to be enqueued later or periodically, exactly once and never early.

        The job is stored when the call returns. Any open consumer of the group enqueues the jobs that are due.
        Scheduling a periodic job again with the same times keeps its next occurrence. The occurrences that
        are missed while no consumer is open become one.

        Args:
            topic: The topic to write the job to.
            value: The job's value, for the declared topic's format or the group's `value_serializer`.
            key: Its key.
            id: Its ID, of up to 255 bytes. It replaces a scheduled job of the group that has this ID.
                Periodic jobs require one. Defaults to a new, unique ID.
            delay: The time until the job is due, as seconds, a `timedelta` or a string such as `"1h"` or
                `"1.5"`. A negative one means now.
            at: The time at which it is due.
            cron: A cron expression for a periodic job, such as `"0 3 * * *"` or `"@daily"`.
            timezone: The time zone of `cron`, such as `"Europe/Berlin"`. Defaults to UTC.
            every: The interval of a periodic job, which is first due one interval from now.
            headers: Its headers, as for `Producer.send`.
            partition: Its partition. By default, the partitioner chooses one.
            skip_if_unfinished: Skip an occurrence of a periodic job while the last one is waiting, running or
                being retried. Not available on Apache Kafka.

        Returns:
            The job's ID.

        Raises:
            ConfigError: Not exactly one of `delay`, `at`, `cron` and `every` is given, or an argument is invalid.
            SerializationError: The job cannot be serialized, or a declared topic could not read it.
            UnknownTopicOrPartitionError: The topic or the partition does not exist.
        """
        check_outside_transaction("schedule()", name_of(topic))
        producer_options = prepare_scheduling(self)
        if skip_if_unfinished and is_remote(self._cluster):
            raise UnsupportedOperationError(
                "skip_if_unfinished is not available on Apache Kafka, where a job that waits for a retry counts as "
                "finished; omit it"
            )
        if skip_if_unfinished and name_of(topic) not in self._groups.topics(self.group_id):
            reject_argument(
                "topic", topic, "a topic that this group reads, because skip_if_unfinished is set"
            )
        return schedule_of(self._cluster, self.group_id).add(
            topic,
            value,
            key,
            headers=headers,
            partition=partition,
            delay=delay,
            at=at,
            job_id=id,
            cron=cron,
            timezone=timezone,
            every=every,
            skip_if_unfinished=skip_if_unfinished,
            producer_options=producer_options,
        )

    def cancel(self, id: str) -> bool:
        """Cancel a scheduled job, or all further occurrences of a periodic one.

        Args:
            id: The ID that `schedule` returned.

        Returns:
            Whether the call prevented the job. False if it is unknown, or was already enqueued or cancelled.
        """
        check_outside_function("cancel()", WRITE_ADVICE)
        return schedule_of(self._cluster, self.group_id).cancel(id)

    def jobs(self, state: JobState) -> Iterator[QueuedJob[K_co, V_co]]:
        """Iterate over the jobs that `status` counts in a state. This changes nothing, and reads them as needed.

        Args:
            state: `"running"` lists the longest-running job first. `"waiting"` and `"delayed"` list the jobs of
                each partition in the order of their offsets, and then the scheduled ones, earliest first.

        Yields:
            Each job with its name, key, value and attempts. One that cannot be decoded has a `decode_error`.

        Raises:
            ConfigError: `state` is invalid.
            GroupIdNotFoundError: The group does not exist.
            UnsupportedOperationError: The cluster is Apache Kafka, or a directory whose owner is too old to
                know when the running jobs started.
        """
        if state not in STATES:
            hint = f"; use {state}() for those" if state in ("failed", "scheduled") else ""
            reject_argument("state", state, "'running', 'waiting' or 'delayed'", hint)
        return self._jobs(state)

    def _jobs(self, state: str) -> Iterator[QueuedJob[K_co, V_co]]:
        self._check_exists()
        decoder = JobDecoder(self._cluster, self._consumer_config)
        yield from queued_jobs(self._cluster, self.group_id, self._topics, state, decoder)

    def scheduled(self) -> Iterator[ScheduledJob[K_co, V_co]]:
        """Iterate over the scheduled jobs that are not enqueued yet, earliest first.

        Yields:
            Each job with its ID and due time. One that cannot be decoded has a `decode_error`.
        """
        decoder = JobDecoder(self._cluster, self._consumer_config)
        yield from map(decoder.scheduled, schedule_of(self._cluster, self.group_id).entries())

    def failed(self) -> Iterator[FailedJob[K_co, V_co]]:
        """Iterate over the failed jobs that have been neither retried nor purged.

        Yields:
            Each job with its name and its error. One that cannot be decoded has a `decode_error`.

        Raises:
            ConfigError: The group drops its failed jobs.
            GroupIdNotFoundError: The group does not exist.
        """
        self._check_exists()
        decoder = JobDecoder(self._cluster, self._consumer_config)
        topic = failed_jobs.letter_topic(self._cluster, self.group_id)
        yield from map(decoder.failed, failed_jobs.failed_jobs(self._cluster, self.group_id, topic))

    def retry_failed(
        self, jobs: str | FailedJob[Any, Any] | Iterable[str | FailedJob[Any, Any]] = OMITTED
    ) -> int:
        """Enqueue failed jobs again, each exactly once and with all its attempts.

        A job stays among the failed ones, with a warning, if the queue is now declared without its topic, or if
        it would replace a later record in a compacted topic.

        Args:
            jobs: One or several items of `failed()`, their names or their IDs. Defaults to all.

        Returns:
            The number of jobs that were enqueued.

        Raises:
            ConfigError: The group drops its failed jobs, or one of `jobs` is not among its failed ones or
                cannot be resent. Nothing is enqueued then.
            GroupIdNotFoundError: The group does not exist.
        """
        self._check_exists()
        backend_of(self._cluster).check_may_write("retrying jobs")
        chosen = None if jobs is OMITTED else [str(getattr(job, "id", job)) for job in _one_or_several(jobs)]
        enqueued, _ = failed_jobs.retry_failed(self._cluster, self.group_id, chosen, self._topics or ())
        self._delete_handled()
        return enqueued

    def purge(
        self,
        *,
        waiting: bool = OMITTED,
        scheduled: bool = False,
        failed: bool = False,
        jobs: ChosenJob | Iterable[ChosenJob] = OMITTED,
    ) -> int:
        """Discard jobs without running them, in all topics that the group has read. Running jobs continue.

        Args:
            waiting: Discard the jobs that wait for a worker or a retry. This is the default, unless another
                kind or `jobs` is chosen.
            scheduled: Discard the scheduled and periodic jobs.
            failed: Discard the failed jobs. Their dead letters stay in their topic, unless `delete_finished` is set.
            jobs: Discard only these: one or several names, or items of `jobs()`, `scheduled()` or `failed()`.
                They can be of any kind, unless kinds are chosen too. Those that have started or finished
                since they were listed are skipped. An empty selection discards nothing, and a periodic job is
                cancelled with all its occurrences.

        Returns:
            The number of jobs that were discarded.

        Raises:
            ConfigError: `failed` is set, but the group drops its failed jobs. Or `jobs` is None or has a name
                that is unknown to the queue, in which case nothing is discarded.
            GroupIdNotFoundError: The group does not exist.
            UnsupportedOperationError: One of `jobs` waits for a worker or a retry, and the cluster is Apache
                Kafka. Nothing is discarded then.
        """
        flags = {"waiting": waiting, "scheduled": scheduled, "failed": failed}
        if waiting is OMITTED:
            flags["waiting"] = not (scheduled or failed)
        for kind, flag in flags.items():
            if not isinstance(flag, bool):
                reject_argument(kind, flag, "True or False")
        self._check_exists()
        backend_of(self._cluster).check_may_write("purging jobs")
        kinds = [kind for kind, flag in flags.items() if flag]
        if jobs is OMITTED:
            counts = purging.purge(self._cluster, self.group_id, kinds)
        else:
            if waiting is not True and not (scheduled or failed):
                kinds += ["scheduled", "failed"]
            counts = purging.purge_chosen(self._cluster, self.group_id, _one_or_several(jobs), kinds)
        if counts.get("failed"):
            self._delete_handled()
        return sum(counts.values())

    def _delete_handled(self) -> None:
        with suppress(StreamlogError):  # the workers try again, and report the error
            delete_handled_letters(self._cluster, self.group_id)

    def _check_exists(self) -> None:
        if self.group_id not in self._groups.names():
            raise GroupIdNotFoundError(
                f"share group {self.group_id!r} does not exist", group_id=self.group_id
            )

    @typed_as(signatures.share_group_consumer)
    def consumer(self, *, config: Mapping[str, Any] | None = None, **options: Any) -> ShareConsumer:
        """Create a consumer of the group's topics.

        Args:
            config: Consumer options under Kafka's names.
            **options: Consumer options as keywords. See `ShareConsumerConfig`.

        Returns:
            The consumer. Close it, or use it as a context manager.

        Raises:
            ConfigError: No topics were passed to `Cluster.share_group`, or an option is invalid.
        """
        parsed = self._consumer_config.replaced(options, config)
        _prepare_reading(self, parsed)
        return self._member(parsed, is_worker=False)

    def _subscription(self) -> tuple[str, ...]:
        if not self._topics:
            raise ConfigError(
                f"no topics were specified for share group {self.group_id!r}; pass them with "
                f"cluster.share_group({self.group_id!r}, [...])",
                option="topics",
                value=None,
                allowed="topic names",
            )
        return self._topics

    def _member(self, config: ShareConsumerConfig, *, is_worker: bool) -> ShareConsumer:
        cluster = self._cluster
        schedule = schedule_of(self._cluster, self.group_id)
        join = partial(self._groups.join, self.group_id, self._subscription(), config, is_worker=is_worker)
        on_close: list[Callable[[], None]] = []
        consumer = ShareConsumer(ShareEngine(cluster, self.group_id, config, join), on_close)
        on_close.append(components_of(cluster).add(consumer))
        try:
            on_close.append(schedule.start())
            if share_engine_of(consumer).membership.group_config.delete_finished:
                on_close.append(start_trimming(cluster, self.group_id))
            if config.stop_at_end:
                schedule.move_due(config.default_api_timeout_ms)
        except (DiskFullError, StoreFullError) as error:  # the jobs in the topics can still run
            share_engine_of(consumer).log.warn("failures", "due scheduled jobs were not enqueued: %s", error)
        except BaseException:
            consumer.close()
            raise
        return consumer

    @typed_as(signatures.share_group_run)
    def run(
        self,
        handler: Callable[[Job], Any],
        *,
        workers: int = 1,
        on_error: str | Callable[[Job, Exception], Any] = "skip",
        retries: int | None = None,
        backoff: Seconds = BACKOFF,
        max_backoff: Seconds | None = None,
        timeout: Seconds | None = None,
        dead_letters: str | Handle | None = None,
        stop_at_end: bool = False,
        **options: Any,
    ) -> Report:
        """Call `handler(job)` for every job, at least once and in no particular order.

        A job is accepted when the handler returns. If it raises an exception, the job is released for a later
        attempt, and other jobs continue. It can raise `Retry` to choose the delay, or `Reject` to give up.
        Locks are renewed while the handler runs. Block until `stop()`, Ctrl-C, SIGTERM or an error, and finish
        the current jobs first, as `ConsumerGroup.run` does.

        Args:
            handler: A function that takes a `Job`. For coroutine functions, use `streamlog.aio`.
            workers: The number of consumers to run, each in its own thread.
            on_error: The policy for a job whose last attempt fails, or that cannot be deserialized. `"skip"`
                fails the job. So does `"raise"` if you have chosen a `dead_letters` topic; otherwise it ends the
                run, and the job stays in the queue. A function is called as `on_error(job, exception)` before the
                job fails, and may raise to end the run instead. For a job that has ended its process up to the
                delivery limit, the exception is a `JobFailedError`.
            retries: The number of attempts after the first. It defaults to all that `delivery_count_limit`
                allows. A higher number raises that limit, unless you have passed it to `Cluster.share_group`.
            backoff: The delay before the first retry, as seconds, a `timedelta` or a string such as `"2s"`.
                It doubles with each retry, up to `max_backoff`.
            max_backoff: The longest delay. Defaults to one minute.
            timeout: The time after which a job counts as failed with `TimeoutError`, and is logged with the
                handler's stack. A thread cannot be stopped, so that call continues in the background. If it
                succeeds before the retry starts, the job is accepted.
            dead_letters: Set the group's `dead_letters` option. By default, failed jobs are kept in `NAME.failed`.
            stop_at_end: Return once the jobs that were enqueued or due at the start are accepted or failed,
                which includes waiting for their retries.
            **options: Consumer options. See `ShareConsumerConfig`.

        Returns:
            The throughput and latency of the run. It counts each finished job once, and failed ones as skipped.

        Raises:
            ConfigError: An argument is invalid, the group has no topics, or it would repeat the jobs of a
                topic's former queue.
            UnknownTopicOrPartitionError: `stop_at_end` is set, and a topic does not exist.
        """
        policy = queue_policy(on_error, retries, backoff, dead_letters, max_backoff)
        timeout_ms = timeout_ms_of(timeout)
        run = QueueRun(backend_of(self._cluster), cast(Any, self), cast(Any, handler), workers, policy, {})
        with ended_by_sigterm(run.stop), stoppable(run):
            make_member = prepare_run(self, policy, {**options, "stop_at_end": stop_at_end})
            run.execute(runtime_of(self._cluster), make_member, self._groups.members_take_turns, timeout_ms)
        return run.report()


def _one_or_several(jobs: object) -> list[object]:
    if jobs is None:
        reject_argument("jobs", jobs, "one or several jobs", "; to choose all, omit the argument")
    return list(jobs) if isinstance(jobs, Iterable) and not isinstance(jobs, (str, bytes)) else [jobs]


def unfinished_status(group: ShareGroup) -> QueueStatus:
    """Return a group's status without `failed`, for which the dead letters have to be read."""
    # In this order, a job that is moved in between is counted twice rather than not at all.
    scheduled = schedule_of(group._cluster, group.group_id).status()
    status = group._groups.status(group.group_id, group._topics)
    later = scheduled.count - scheduled.due_count
    if scheduled.due_count and scheduled.next_due_ms is not None:
        overdue = (runtime_of(group._cluster).clock.wall_ms() - scheduled.next_due_ms) / 1000
        status = replace(status, oldest_age=max(overdue, status.oldest_age or 0.0))
        if status.running is not None:  # Kafka does not report which of the other jobs wait
            status = replace(status, oldest_wait=max(overdue, status.oldest_wait or 0.0))
    return replace(status, waiting=status.waiting + scheduled.due_count, delayed=status.delayed + later)


def open_group(cluster: ClusterClients, *arguments: Any) -> ShareGroup:
    """Implement `Cluster.share_group`."""
    return opened(ShareGroup(cluster, *arguments))


def opened(group: ShareGroup) -> ShareGroup:
    """Declare a group, unless it is only inspected."""
    if group._changes:
        declare(group)
    elif group._topics:
        with suppress(ReadOnlyError):
            declare(group)
    return group


def cluster_of(group: ShareGroup) -> ClusterClients:
    """Return the cluster that created a group."""
    return group._cluster


def prepare_scheduling(group: ShareGroup) -> Mapping[str, Any]:
    """Declare a group that is about to get a scheduled job, and return the options with which to serialize it."""
    group._subscription()
    if not group._is_declared:
        declare(group)
    return group._producer_options


def declare(group: ShareGroup) -> None:
    """Store a group's options and topics, and create its dead-letter topic."""
    cluster = group._cluster
    topics = group._topics or ()
    backend_of(cluster).check_may_write("using a share group")
    if group._is_declared and group.group_id in group._groups.names():
        return  # the options may have been changed since
    dead_letters = group._changes.get(DEAD_LETTERS) or None
    if dead_letters is not None:
        check_letters_unread(f"share group {group.group_id!r}", topics, dead_letters)
        make_topic(cluster, dead_letters, sorted(set(topics).intersection(cluster.topics)))
    if DEAD_LETTERS in group._changes:
        failed_jobs.warn_if_left_behind(cluster, group.group_id, dead_letters)
    if group._changes.get(OFFSET_RESET) == "latest":
        moved_topics.skip_finished_jobs(cluster, group.group_id, topics)
    group._groups.declare(group.group_id, topics, group._changes, DEFAULTS)
    group._is_declared = True
    if topics:
        queue_topics.note_declaration(cluster, group.group_id, topics)


def _prepare_reading(group: ShareGroup, config: ShareConsumerConfig) -> None:
    """Declare a group that is about to get members, check where it starts, and make it keep its failed jobs."""
    cluster = group._cluster
    topics = group._subscription()
    missing = [topic for topic in topics if find_topic(cluster, topic) is None]
    check_missing(f"share group {group.group_id!r}", missing, config.stop_at_end)
    declare(group)
    for topic in () if is_remote(cluster) else topics:
        check_changes(cluster, "queue", group.group_id, topic, group.offsets)
    if group._changes.get(OFFSET_RESET) is None:
        moved_topics.reject_finished_jobs(cluster, group.group_id, topics)
    if DEAD_LETTERS not in group._groups.options(group.group_id):
        inputs = {*topics, *group._groups.topics(group.group_id)}
        default = failed_jobs.default_topic(cluster, group.group_id, inputs)
        group._groups.declare(group.group_id, (), {}, {DEAD_LETTERS: default})


def consumer_config_of(group: ShareGroup) -> ShareConsumerConfig:
    """Return the default options of a group's consumers."""
    return group._consumer_config


def members_take_turns(group: ShareGroup) -> bool:
    """Return whether only one idle worker of a run needs to poll."""
    return group._groups.members_take_turns


def queue_policy(
    on_error: Any,
    retries: int | None,
    backoff: object,
    dead_letters: str | Handle | None,
    max_backoff: object,
) -> ErrorPolicy:
    """Validate the error-handling arguments of a run. Without `retries`, only the delivery limit applies."""
    return ErrorPolicy(
        on_error, INT32_MAX if retries is None else retries, backoff, dead_letters, max_backoff
    )


def prepare_run(
    group: ShareGroup, policy: ErrorPolicy, options: dict[str, Any], *, is_endless: bool = False
) -> Callable[[], ShareConsumer]:
    """Declare the group, reconcile the policy with its options, and return a function that creates a worker."""
    dotted = options.pop("config", None)
    if not is_endless:
        options["stop_at_end"] = options["stop_at_end"] or group._consumer_config.stop_at_end
    parsed = group._consumer_config.replaced(options, dotted)
    _prepare_reading(group, parsed)
    if policy.dead_letters is not None:
        open_group(group._cluster, group.group_id, group._topics, None, {"dead_letters": policy.dead_letters})
    config = group._groups.config(group.group_id)
    # `on_error="raise"` gives way only to a topic that the user has chosen.
    if DEAD_LETTERS in group._changes or not failed_jobs.is_default_topic(
        group.group_id, config.dead_letters
    ):
        policy.dead_letters = config.dead_letters
    limit = config.delivery_count_limit
    if limit <= policy.retries < INT32_MAX:
        if group._changes.get(ShareGroupConfig.DOTTED["delivery_count_limit"]) is not None:
            reject_argument(
                "retries", policy.retries, f"less than the group's delivery_count_limit of {limit}"
            )
        if policy.retries >= ATTEMPTS_MAX:
            reject_argument("retries", policy.retries, f"less than {ATTEMPTS_MAX}")
        group._groups.allow_attempts(group.group_id, policy.retries + 1)
    return partial(group._member, parsed, is_worker=True)


def write_dead_letters(cluster: ClusterClients, group_id: str) -> None:
    """Write the letters of a group's failed jobs on behalf of the listener's clients, which cannot."""
    groups = admin_of(cluster).share_groups()
    config = ShareConsumerConfig()
    join = partial(groups.join, group_id, tuple(groups.topics(group_id)), config, is_worker=False)
    engine = ShareEngine(cluster, group_id, config, join)
    try:
        engine.write_waiting_letters()
    finally:
        engine.close()


schedule_untraced: Final[Callable[..., str]] = ShareGroup.schedule
"""The method as it is without tracing, which must see each job once."""
