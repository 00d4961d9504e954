"""The interfaces between share groups and a cluster, which `streamlog.backends` implements."""

from typing import Protocol
lazy from collections.abc import Collection, Iterator, Mapping

import msgspec

from streamlog.core.share.share_state import Span as Span
lazy from streamlog.client.queues.job import Job, QueueStatus
lazy from streamlog.config.share_config import ShareConsumerConfig, ShareGroupConfig
lazy from streamlog.core.share.share_events import Loss
lazy from streamlog.errors import StreamlogError
lazy from streamlog.record import Record, TopicPartition

type Outcome = tuple[Job, int, int]
"""A job, one of the outcomes of `core.share.share_events`, and the delay of a release or return in milliseconds."""
type Place = tuple[str, int, int]
"""The topic, partition and offset of a job."""


class Delivery(msgspec.Struct):
    """The result of an exchange with the group. Keys and values are as stored."""

    jobs: "list[Job]" = []
    dead: "list[tuple[Job, str]]" = []
    """Jobs with the cause of their death. The member must write their letters, and then accept them."""
    rejected: "list[TopicPartition]" = []
    """The partitions whose acknowledgements came too late."""
    missed: int = 0
    compacted: int = 0
    """The number of jobs that were delivered before, and are no longer in their log."""
    losses: "list[Loss]" = []
    error: "StreamlogError | None" = None
    """Why other jobs could not be read."""
    uncounted_retries: dict[Place, int] = {}
    """The number of retries that have used no attempt, for each of `jobs` that has had any."""

    @property
    def needs_handling(self) -> bool:
        """Whether the consumer has something to handle or to raise."""
        return bool(self.jobs or self.dead or self.rejected or self.losses or self.error)


class EnqueuedJob(msgspec.Struct, frozen=True):
    """An unfinished job in a listing: its stored record, the span that has its history, and its holder."""

    record: "Record"
    span: Span
    pid: int | None = None
    client: str | None = None


class QueueProgress(msgspec.Struct, frozen=True):
    """A group's progress in one partition: the offsets before `end` are finished, except for `unfinished`."""

    end: int = 0
    unfinished: tuple[Span, ...] = ()
    unlocated: int = 0
    """The number of further finished offsets, for which the cluster reveals no position."""

    @property
    def start(self) -> int:
        """The first unfinished offset."""
        return min((span.first for span in self.unfinished), default=self.end)


class ShareMembership(Protocol):
    """One consumer's connection to its group. Calls other than `wait` and `wake` never overlap."""

    @property
    def group_config(self) -> ShareGroupConfig:
        """The group's options as of the last exchange."""

    @property
    def at_end(self) -> bool:
        """Whether `stop_at_end` is set, and the group has finished all records that existed at the first fetch."""

    def exchange(
        self, outcomes: list[Outcome], records_max: int, *, renews: bool = False, timeout_ms: int = 0
    ) -> Delivery:
        """Store outcomes, and acquire up to `records_max` jobs that are available now.

        With `renews`, also renew the locks of all other jobs that the member holds. `timeout_ms` is the time for
        which the caller is about to `wait` if it gets no jobs. The member may spend some of it here, until `wake`.
        """

    def accept_released(self, job: Job) -> bool:
        """Finish a job that this member has released. Return False if it does not wait for its retry."""

    def wait(self, timeout_ms: int) -> None:
        """Wait until jobs may have become available since the last exchange, or until `wake`."""

    def wake(self) -> None: ...

    def close(self) -> None:
        """Release the remaining jobs and leave the group."""


class ShareGroups(Protocol):
    """The share groups of a cluster."""

    @property
    def members_take_turns(self) -> bool:
        """Whether any member can get any job, so that only one idle worker of a run needs to poll."""

    def names(self) -> list[str]:
        """Return the sorted names of the groups."""

    def declare(
        self,
        group_id: str,
        topics: tuple[str, ...],
        changes: Mapping[str, str | None],
        defaults: Mapping[str, str],
    ) -> None:
        """Change a group's options, set `defaults` for those without a value, and start the new topics."""

    def allow_attempts(self, group_id: str, count: int) -> None:
        """Raise the delivery limit for the workers that join afterwards."""

    def config(self, group_id: str) -> ShareGroupConfig: ...

    def topics(self, group_id: str) -> list[str]:
        """Return the topics that a group has read or is subscribed to."""

    def offsets(self, group_id: str) -> dict[TopicPartition, int]:
        """Return the first unfinished offset of each partition."""

    def options(self, group_id: str) -> dict[str, str]:
        """Return the options that are set on a group, in the form that `declare` takes."""

    def progress(self, group_id: str) -> dict[TopicPartition, QueueProgress]:
        """Return the finished offsets of each partition."""

    def replace_progress(self, group_id: str, progress: Mapping[TopicPartition, QueueProgress]) -> None:
        """Set the progress of a group that has no members. Kafka stores only each `start`."""

    def status(self, group_id: str, topics: tuple[str, ...] | None) -> QueueStatus:
        """Count the jobs in some or all of a group's topics. Scheduled jobs are not in them yet."""

    def jobs(self, group_id: str, topics: tuple[str, ...] | None, state: str) -> Iterator[EnqueuedJob]:
        """Iterate over the jobs that `status` counts in a state. Raises UnsupportedOperationError if they are unknown."""

    def subscriptions(self, group_id: str) -> set[str]:
        """Return the topics that the group's current members read."""

    def states(self, group_id: str, places: Collection[Place]) -> dict[Place, str]:
        """Return the state of each place that the group's topics have had, which can be "finished".

        Raises UnsupportedOperationError on Kafka.
        """

    def discard(self, group_id: str, places: Collection[Place]) -> int:
        """Finish the chosen jobs that are not running, and return their number. Raises UnsupportedOperationError."""

    def purge(self, group_id: str) -> int:
        """Finish the jobs that wait for a consumer or a retry without running them, and return their number."""

    def delete(self, group_id: str) -> None: ...

    def join(
        self, group_id: str, topics: tuple[str, ...], config: ShareConsumerConfig, *, is_worker: bool
    ) -> ShareMembership:
        """Create a member. The locks of a worker are renewed by a thread."""
