"""The interface between the consumer engine and a cluster.

    Consumer --> ConsumerEngine --> ConsumerBackend   backends/local/consumer.py   reads the logs directly
    (arguments)  (polls, delivers)                    backends/kafka/consumer.py   uses librdkafka

The engine decides where reading starts, what is committed and when, and where an aborted transaction rewinds
to, so these behave the same with both backends.
"""

from collections.abc import Callable, Collection, Mapping
from re import Pattern
from typing import Any, Protocol

lazy from streamlog.client.consuming.assigned_partition import AssignedPartition
lazy from streamlog.client.consuming.assignment import Assignment
lazy from streamlog.client.metrics import MemberCounts
lazy from streamlog.columns import Fields
lazy from streamlog.errors import StreamlogError
lazy from streamlog.record import OffsetAndMetadata, TopicPartition
lazy from streamlog.runtime import Waiter

type Offsets = Mapping[TopicPartition, OffsetAndMetadata]
type Errors = Mapping[TopicPartition, StreamlogError | None]


class ConsumerBackend(Protocol):
    """Backend that fetches records, joins a group and commits offsets for one consumer."""

    # -- partitions ------------------------------------------------------------------------------------------

    def open_partition(self, tp: TopicPartition) -> AssignedPartition:
        """Start reading a partition. Raises UnknownTopicOrPartitionError."""

    def close_partition(self, assigned: AssignedPartition) -> None:
        """Stop reading a partition."""

    def seek(self, assigned: AssignedPartition, offset: int) -> None:
        """Continue reading a partition from `offset`."""

    def pause(self, partitions: Collection[AssignedPartition]) -> None:
        """Note that these partitions are paused and need not be fetched."""

    def resume(self, partitions: Collection[AssignedPartition]) -> None: ...

    def topics_matching(self, pattern: Pattern[str]) -> tuple[str, ...]:
        """Return the sorted names of the topics that match a subscription pattern."""

    # -- records ---------------------------------------------------------------------------------------------

    fetched_bytes: int
    """The number of bytes read by the current fetch so far."""

    def fetch(self, fields: Fields | None, is_first: bool) -> AssignedPartition | None:
        """Decode records from the next partition that has any and return it, or return None.

        Args:
            fields: If given, decode these columns instead of records.
            is_first: Whether this call starts a new fetch. All calls of one fetch share `fetch_max_bytes`.
        """

    def fetch_again(self, assigned: AssignedPartition | None) -> None:
        """Mark a partition as having more to fetch.

        With None, the next fetch starts with the partition that just failed, so the error is raised again.
        """

    @property
    def waiting(self) -> Any:
        """A list with one entry for each thread that is blocked in `wait`."""

    def wait(self, timeout_ms: int | None) -> None:
        """Wait for records, a group change or `wake`. May return spuriously."""

    def wait_with(self, waiter: Waiter) -> None:
        """Use `waiter`, which belongs to an event loop, for all future waits."""

    def wake(self) -> None:
        """End a wait. May be called from any thread."""

    # -- the group -------------------------------------------------------------------------------------------

    def join(self, assignment: Assignment) -> GroupMember:
        """Create a group member that updates `assignment`. It starts joining when `advance` is called."""

    def commit(self, offsets: Offsets, timeout_ms: int) -> Errors:
        """Commit offsets and return each partition's error, or None if it succeeded.

        Return an empty mapping if the backend commits asynchronously and does not wait for the result.
        """

    def commit_last(self, offsets: Offsets, timeout_ms: int, rebalance_timeout_ms: int) -> Errors:
        """Commit offsets before giving up partitions, waiting up to `rebalance_timeout_ms` for the group."""

    def offset_commit(self, offsets: Offsets) -> Any:
        """Return the offsets and group metadata in the form that this cluster's transactions commit."""

    # -- closing -------------------------------------------------------------------------------------------

    def after_own_turn(self, call: Callable[[], None]) -> bool:
        """Defer `call` and return True if a signal handler has interrupted a commit in this thread."""

    def note_alive(self) -> None:
        """Note that the application is still processing records."""

    def close(self) -> None: ...


class GroupMember(Protocol):
    """A consumer's membership in its group."""

    counts: "MemberCounts"
    generation: int
    """The group generation, or -1 if the consumer is not a member."""
    last_poll_ms: int
    is_waiting: bool
    """Whether the consumer is blocked in `poll`, which does not count toward `max_poll_interval_ms`."""
    is_expelled: bool
    """Whether the member was removed from the group for exceeding `max_poll_interval_ms`."""
    changes: Any
    """A value that is truthy once the group's state has changed."""

    @property
    def is_stable(self) -> bool:
        """Whether the member has received its assignment."""

    @property
    def is_settled(self) -> bool:
        """Whether the member is stable and no subscribed partition is moving between members."""

    @property
    def must_rejoin(self) -> bool:
        """Whether a rebalance is known to be waiting for this member's next poll."""

    @property
    def is_syncing(self) -> bool:
        """Whether the member has joined the next generation but has not received its assignment."""

    @property
    def is_advancing(self) -> bool:
        """Whether `advance` is running, as it is during a rebalance listener."""

    def advance(self) -> None:
        """Advance the group protocol as far as possible without blocking, and run rebalance listeners."""

    def recheck_subscription(self) -> None:
        """Note that the subscription may have changed."""

    def is_answered(self) -> bool:
        """Return whether the coordinator has answered this member's latest request.

        This returns True only once per request.
        """

    def request_rejoin(self) -> None:
        """Rejoin the group because part of the assignment could not be read."""

    def wake_with(self, waiter: Waiter) -> None:
        """Set `waiter` whenever the group's state changes."""

    def leave(self) -> None:
        """Leave the group and shut down."""
