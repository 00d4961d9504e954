"""The `ConsumerGroup` class: members, lag, committed offsets and `run`."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from datetime import timedelta
from re import Pattern
from typing import Any, Final, Generic
from weakref import WeakKeyDictionary

import msgspec

from streamlog import pitfalls
from streamlog.broker.coordinators.read_history import history_of
from streamlog.client import signatures
from streamlog.client.consuming.assignment import Topics, checked_topics
from streamlog.client.consuming.consumer import Consumer
from streamlog.client.groups.error_policy import BACKOFF, ErrorPolicy, reject_argument
from streamlog.client.groups.group_offsets import GroupOffsets
from streamlog.client.handles import (
    OMITTED,
    Handle,
    TopicList,
    listed,
    name_of,
)
from streamlog.client.report import Report
from streamlog.client.retrying import retried
from streamlog.client.signatures import typed_as
from streamlog.config import ConsumerConfig
from streamlog.core.group import consumer_protocol
from streamlog.core.group import group_events as events
from streamlog.dates import datetime
from streamlog.errors import ConfigError, GroupIdNotFoundError, IllegalStateError, NonEmptyGroupError
from streamlog.errors.wording import plural
from streamlog.record import K_co, OffsetAndMetadata, Record, TopicPartition, V_co
lazy from streamlog.client.active_runs import ActiveRuns
lazy from streamlog.client.backend import Backend
lazy from streamlog.client.groups.handling import GroupRun
lazy from streamlog.client.groups.worker import Run
lazy from streamlog.client.notebook_tables import group_html
lazy from streamlog.client.recording import HandlerRecorder
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.client.services.letters import DeadLetters
lazy from streamlog.runtime.hooks.signals import ended_by_sigterm

type Position = str | int | Mapping[TopicPartition, int]
SINK_PREFIX: Final = "connect-"
RESET: Final = "streamlog.reset"
"""The metadata of a sink's offsets after `reset_offsets`. A sink that stores its own positions adopts those."""
_runs: WeakKeyDictionary[Backend, dict[tuple[type, str], dict[Run, None]]] = WeakKeyDictionary()
"""The active runs by kind of group and id, so that `stop` also ends those started through another object."""


class GroupMember(msgspec.Struct, frozen=True):
    """A live member of a consumer group.

    Attributes:
        member_id: The id that the group coordinator assigned to the member.
        client_id: The member's client id.
        group_instance_id: The id for static membership, or `None` for a dynamic member.
        assignment: The partitions assigned to the member.
    """

    member_id: str
    client_id: str
    group_instance_id: str | None
    assignment: tuple[TopicPartition, ...]


class HandlerGroup:
    """The base of the groups that can run a handler."""

    def __init__(
        self, backend: Backend, group_id: str, cluster_runs: Callable[[], ActiveRuns] | None
    ) -> None:
        self._cluster_runs = cluster_runs
        self.group_id = group_id
        self._backend = backend
        self._runs = _runs.setdefault(backend, {}).setdefault((type(self), group_id), {})
        self._recorder: HandlerRecorder | None = None

    def report(self) -> Report:
        """Report the performance of the current or most recent `run` or `process` with this object.

        The report covers the committed work, even if the run ended with Ctrl-C or an error.

        Returns:
            The throughput and latency of the run.

        Raises:
            IllegalStateError: No run has been started.
        """
        if self._recorder is None:
            raise IllegalStateError(
                f"group {self.group_id!r} has no report because it has not been run; call report() on the "
                "object that was used for run() or process()"
            )
        return self._recorder.report()

    def stop(self) -> None:
        """Stop all active `run` and `Cluster.process` calls of this group in this process.

        Any thread may call this. Records that are being handled are completed and committed.

        Runs that start later are not affected.
        """
        for run in list(self._runs):
            run.stop()


class ConsumerGroup(HandlerGroup, Generic[K_co, V_co]):
    """A named group of consumers that share the partitions of its topics.

    Get one from `Cluster.consumer_group`. Use it to create members, run a handler, monitor lag or reset
    offsets.

    Attributes:
        group_id (str): The name of the group.
        config (ConsumerConfig): The default options of the members created through this object.

    Example:
        ```python
        group = cluster.consumer_group("billing", ["orders"])
        with group.consumer(stop_at_end=True) as consumer:
            for record in consumer:
                print(record.value)
        print(group.lag())
        ```
    """

    def __init__(
        self,
        backend: Backend,
        group_id: str,
        topics: Topics | None,
        config: ConsumerConfig,
        make_consumer: Callable[[ConsumerConfig], Consumer],
        on_reset: Callable[[str], None] = lambda group_id: None,
        open_outputs: Callable[[str, list[str], str | None, str | None], DeadLetters | None] | None = None,
        on_delete: Callable[[], bool] = lambda: False,
        cluster_runs: Callable[[], ActiveRuns] | None = None,
        before_reset: Callable[[str], None] = lambda group_id: None,
        cluster: ClusterClients | None = None,
        supersede_copies: Callable[[Mapping[TopicPartition, int]], None] = lambda starts: None,
    ) -> None:
        super().__init__(backend, group_id, cluster_runs)
        self._supersede_copies = supersede_copies
        self._cluster = cluster
        self._before_reset = before_reset
        self._on_delete = on_delete
        self._open_outputs = open_outputs
        self._on_reset = on_reset
        self.config = config
        self._topics = None if topics is None else checked_topics(topics)
        self._subscription = tuple(topics) if isinstance(topics, Iterable) else topics
        """The same topics, with the handles that bring their formats."""
        self._make_consumer = make_consumer
        self._offsets = GroupOffsets(backend, group_id, config)

    def __repr__(self) -> str:
        if self._backend.closed:
            return f"<ConsumerGroup {self.group_id!r} of a closed cluster>"
        count = len(self.members())
        return f"<ConsumerGroup {self.group_id!r} {self.state}, {plural(count, 'member')}>"

    def _repr_html_(self) -> str | None:
        """Return a table of the group's partitions for notebooks."""
        return group_html(self)

    # -- members ---------------------------------------------------------------------------------------------

    @typed_as(signatures.group_consumer)
    def consumer(
        self,
        *,
        config: Mapping[str, Any] | None = None,
        on_assigned: Any = None,
        on_revoked: Any = None,
        on_lost: Any = None,
        **options: Any,
    ) -> Consumer:
        """Create a consumer that is subscribed to the group's topics. It joins the group on its first poll.

        Args:
            config: Consumer options under Kafka's names, which override the group's for this member.
            on_assigned: A rebalance listener for newly assigned partitions. See `Consumer.subscribe`.
            on_revoked: A rebalance listener for partitions that are being revoked.
            on_lost: A rebalance listener for partitions that were lost without being revoked.
            **options: Consumer options as keywords. They take precedence over `config`.

        Returns:
            The consumer. Close it, or use it as a context manager.

        Raises:
            ConfigError: No topics were passed to `Cluster.consumer_group`, or an option is invalid.
        """
        topics = self._subscription
        if topics is None:
            raise ConfigError(
                f"no topics were specified for group {self.group_id!r}; pass them with "
                f"cluster.consumer_group({self.group_id!r}, [...])",
                option="topics",
                value=None,
                allowed="topic names or a pattern",
            )
        merged = self.config if not options and not config else self.config.replaced(options, config)
        consumer = self._make_consumer(merged)
        try:
            consumer.subscribe(topics, on_assigned=on_assigned, on_revoked=on_revoked, on_lost=on_lost)
        except BaseException:
            consumer.close()
            raise
        return consumer

    @property
    def topics(self) -> list[str]:
        """The sorted names of the topics passed to `Cluster.consumer_group` or assigned to live members."""
        return sorted(
            set(self._own_topics()) | {tp.topic for member in self.members() for tp in member.assignment}
        )

    def _own_topics(self) -> list[str]:
        topics = self._topics
        if topics is None:
            return []
        if isinstance(topics, tuple):
            return list(topics)
        return [
            topic.name
            for topic in list(self._backend.topics.values())
            if not topic.is_hidden and topics.match(topic.name)
        ]

    @property
    @retried
    def state(self) -> str:
        """The state of the group, as named by Kafka.

        It is one of `"Empty"`, `"PreparingRebalance"`, `"CompletingRebalance"`, `"Stable"` and `"Dead"`.
        A group with `group.protocol=consumer` is `"Assigning"` or `"Reconciling"` during a rebalance.
        """
        self._backend.check_usable()
        hosted = self._backend.coordinator.group(self.group_id)
        return "Empty" if hosted is None else hosted.view.state.value

    @retried
    def members(self) -> list[GroupMember]:
        """List the live members of the group.

        Returns:
            The members, each with its assigned partitions.
        """
        self._backend.check_usable()
        hosted = self._backend.coordinator.group(self.group_id)
        if hosted is None:
            return []
        return [
            GroupMember(
                member.member_id,
                member.client_id,
                member.group_instance_id,
                consumer_protocol.decode_assignment(member.assignment).partitions,
            )
            for member in hosted.view.members
        ]

    # -- offsets ---------------------------------------------------------------------------------------------

    @retried
    def offsets(self) -> dict[TopicPartition, int]:
        """Fetch the group's committed offsets.

        Returns:
            The next offset to read, for each partition that has a committed offset.
        """
        self._backend.check_usable()
        return self._offsets.committed()

    @retried
    def _committed(
        self, partitions: Sequence[TopicPartition] | None
    ) -> Mapping[TopicPartition, OffsetAndMetadata]:
        return self._backend.coordinator.committed(self.group_id, partitions)

    @retried
    def lag(self) -> dict[TopicPartition, int]:
        """Compute the consumer lag of each partition.

        The lag is the end offset minus the committed offset. If nothing is committed, it is measured from the
        position that `auto_offset_reset` selects.

        Returns:
            The lag of every partition of `topics`, and of the topics in which the group has committed an
            offset. It is empty if no topics were specified and the group has neither commits nor members.
        """
        self._backend.check_usable()
        with self._backend.together():
            return self._offsets.lag(self.topics)

    def reset_offsets(
        self,
        to: str | int | datetime | Mapping[TopicPartition, int] = "earliest",
        *,
        topics: TopicList = OMITTED,
        dry_run: bool = False,
    ) -> dict[TopicPartition, int]:
        """Change the committed offsets. The group must have no live members.

        New offsets are clamped to the range between the log start offset and the high watermark.

        Args:
            to: `"earliest"`, `"latest"`, an aware `datetime`, `"timestamp:MS"` (milliseconds since the
                epoch), `"shift:N"` (relative to the committed offset; a negative N rewinds), one offset for all
                partitions, or a mapping from partition to offset.
            topics: The topics to reset. Defaults to the group's topics and all topics in which it has
                committed offsets. Ignored if `to` is a mapping.
            dry_run: Return the new offsets without committing them. This is allowed with live members.

        Returns:
            The new offset of each partition.

        Raises:
            NonEmptyGroupError: The group has live members.
            GroupIdNotFoundError: A job queue has this name, and no consumer group does.
            ConfigError: `to` or `topics` is invalid.
        """
        self._backend.check_usable()
        if topics is None:
            reject_argument("topics", topics, "one or several topics", "; to reset all, omit the argument")
        self._before_reset(self.group_id)
        return self._reset(
            to, None if topics is OMITTED else {name_of(topic) for topic in listed(topics)}, dry_run
        )

    @retried
    def _reset(
        self, to: Position | datetime, chosen: set[str] | None, dry_run: bool
    ) -> dict[TopicPartition, int]:
        if not dry_run:
            self._backend.check_may_write("resetting the offsets of a group")
        with self._backend.together():
            members = self.members()
            if members and not dry_run:
                raise NonEmptyGroupError(
                    f"group {self.group_id!r} has {plural(len(members), 'live member')}; close all members "
                    "before resetting its offsets",
                    group_id=self.group_id,
                    members=len(members),
                )
            target = self._offsets.target(to, self.topics, chosen)
            if target and not dry_run:
                self._supersede_copies(target)
                self._offsets.store(target, RESET if self.group_id.startswith(SINK_PREFIX) else "")
                self._on_reset(self.group_id)
            return target

    def delete(self) -> None:
        """Delete the group and its committed offsets.

        Raises:
            NonEmptyGroupError: The group has live members.
            GroupIdNotFoundError: The group does not exist.
        """
        self._backend.check_usable()
        try:
            self._backend.call_group(self.group_id, events.DeleteGroup(token=0))
        except GroupIdNotFoundError:
            if not self._on_delete():  # else its offsets have expired, and their copy has now been deleted
                raise
        else:
            self._on_delete()
        self._on_reset(self.group_id)
        history_of(self._backend).remove(self.group_id)

    # -- running a handler -----------------------------------------------------------------------------------

    @typed_as(signatures.group_run)
    def run(
        self,
        handler: Callable[[Record], Any],
        *,
        workers: int = 1,
        on_error: str | Callable[[Record, Exception], Any] = "raise",
        retries: int = 0,
        backoff: float | str | timedelta = BACKOFF,
        max_backoff: float | str | timedelta | None = None,
        dead_letters: str | Handle | None = None,
        stop_at_end: bool = False,
        **options: Any,
    ) -> Report:
        """Call `handler(record)` for every record, and commit offsets after the records are handled.

        Records are handled at least once, and in order within each partition. Block until `stop()`, Ctrl-C,
        SIGTERM or an error, or, with `stop_at_end`, until all records that existed at the start have been
        handled. After a signal, the current records are finished and committed, and KeyboardInterrupt or
        SystemExit is raised. The handler runs in worker threads, with a copy of the caller's context variables.

        Args:
            handler: A function that takes a `Record`. For coroutine functions, use `streamlog.aio`.
            workers: The number of group members to run, each in its own thread.
            on_error: The policy for exceptions from the handler. `"raise"` stops all workers, commits the
                completed records and re-raises the exception. `"skip"` continues with the next record. A
                function is called as `on_error(record, exception)` and may raise to stop the run. The policy
                also applies to records that cannot be deserialized, which are passed with key and value as
                bytes.
            retries: How many more times to call the handler for a record after it raises an exception. The
                later records of its partition wait meanwhile.
            backoff: The delay before the first retry, as seconds, a `timedelta` or a string such as `"2s"`.
                It doubles with each retry, up to `max_backoff`.
            max_backoff: The longest delay. Defaults to one minute.
            dead_letters: A topic for the records that still fail or cannot be deserialized, after which the
                run continues. It is created if necessary. Each dead letter has the original bytes, and
                headers that describe the error. An `on_error` function is called first.
            stop_at_end: Return after handling the records that existed at the start.
            **options: Consumer options for the members. See `ConsumerConfig`.

        Returns:
            The throughput and latency of the run. After Ctrl-C or an error, get them from `report()`.

        Raises:
            ConfigError: An argument is invalid, or the group has no topics.
            UnknownTopicOrPartitionError: `stop_at_end` is set, and a topic does not exist.
            CommitFailedError: One record took longer than `max_poll_interval_ms`, and `on_error` is
                `"raise"`.

        Example:
            ```python
            group = cluster.consumer_group("billing", ["orders"])
            group.run(print, workers=4, retries=3, dead_letters="orders.dead", stop_at_end=True)
            ```
        """
        options["stop_at_end"] = stop_at_end
        policy = ErrorPolicy(on_error, retries, backoff, dead_letters, max_backoff)
        return execute_run(self, GroupRun(self._backend, self, handler, workers, policy, options))

    @typed_as(signatures.group_run_batches)
    def run_batches(
        self,
        handler: Callable[[list[Record]], Any],
        *,
        workers: int = 1,
        on_error: str | Callable[[Record, Exception], Any] = "raise",
        retries: int = 0,
        backoff: float | str | timedelta = BACKOFF,
        max_backoff: float | str | timedelta | None = None,
        dead_letters: str | Handle | None = None,
        stop_at_end: bool = False,
        **options: Any,
    ) -> Report:
        """Call `handler(records)` with lists of records, and commit offsets after each list, as for bulk inserts.

        A list has the records of one poll: from 1 to `max_poll_records`, possibly from several partitions, and
        in order within each. The other arguments, the result and the errors are those of `run`.

        `retries` applies to the whole list. If the list still fails, the run ends by default, and none of it is
        committed. With `dead_letters` or another `on_error`, the handler is called with each half of the list,
        and so on, until only single records fail. The policy then applies to those. A call that raises should
        therefore have no effect, as in a database transaction.

        Args:
            handler: A function that takes a list of `Record` objects. Each call has to return within
                `max_poll_interval_ms`.

        Example:
            ```python
            group = cluster.consumer_group("archive", ["orders"])
            group.run_batches(lambda records: print(len(records)), max_poll_records=1000, stop_at_end=True)
            ```
        """
        policy = ErrorPolicy(on_error, retries, backoff, dead_letters, max_backoff)
        run = GroupRun(self._backend, self, handler, workers, policy, {**options, "stop_at_end": stop_at_end})
        run.takes_batches = True
        return execute_run(self, run)


def execute_run(group: ConsumerGroup, run: GroupRun) -> Report:
    """Execute a blocking run."""
    with ended_by_sigterm(run.stop), stoppable(run):
        run.run(prepare_outputs(group, run.to, run.policy.dead_letters))
    return run.report()


@contextmanager
def stoppable(run: Run) -> Iterator[None]:
    """Let its cluster's `close` end a run, as well as `stop` on any handle of its group. Keep its report."""
    run.group._recorder = run.recorder
    run.group._runs[run] = None
    cluster_runs = run.group._cluster_runs
    try:
        with nullcontext() if cluster_runs is None else cluster_runs().including(run):
            yield
        run.check_not_interrupted()
    finally:
        run.group._runs.pop(run, None)
        run.recorder.close()
        pitfalls.log_totals()


def is_same_group(one: HandlerGroup, other: HandlerGroup) -> bool:
    """Return whether `stop` on either handle ends the runs of both."""
    return one._runs is other._runs


def prepare_outputs(group: ConsumerGroup, to: str | None, dead_letters: str | None) -> DeadLetters | None:
    """Create a run's dead-letter topic, if it has one, and record its outputs for `Cluster.flow`.

    Raises:
        ConfigError: The group would consume its own dead letters.
    """
    topics = group._topics
    if group._open_outputs is None or topics is None:
        return None
    check_letters_unread(f"group {group.group_id!r}", topics, dead_letters)
    return group._open_outputs(group.group_id, group._own_topics() if dead_letters else [], to, dead_letters)


def check_letters_unread(
    reader: str, topics: tuple[str, ...] | Pattern[str], dead_letters: str | None
) -> None:
    """Raise ConfigError if a group or sink would consume its own dead letters."""
    if dead_letters and (dead_letters in topics if isinstance(topics, tuple) else topics.match(dead_letters)):
        raise ConfigError(
            f"invalid dead_letters={dead_letters!r}: {reader} reads that topic, so it would process its own "
            "dead letters forever",
            option="dead_letters",
            value=dead_letters,
            allowed="a topic that the group does not read",
        )


def copy_offsets(
    group: ConsumerGroup, offsets: Mapping[TopicPartition, int], dry_run: bool
) -> dict[TopicPartition, int]:
    """Reset the offsets of a group that exists in another cluster, even if only a queue has its name in this one."""
    return group._reset(offsets, None, dry_run)


def committed_with_metadata(
    group: ConsumerGroup, partitions: Sequence[TopicPartition] | None
) -> Mapping[TopicPartition, OffsetAndMetadata]:
    """Return a group's committed offsets with their metadata, from one lookup. None selects all partitions."""
    return group._committed(partitions)
