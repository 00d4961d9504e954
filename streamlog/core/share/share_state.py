"""The state of a share group. All of it is immutable, so a decision is simply the next state.

    log  |...finished, except for the spans...|next_offset...never delivered...|

Finished records, whether accepted or archived, take no space.
"""

from typing import ClassVar

import msgspec

from streamlog.record import TopicPartition


class Span(msgspec.Struct, frozen=True, order=True, array_like=True, gc=False):
    """Consecutive unfinished records with the same history. Spans sort in the order of their next delivery."""

    due_ms: int
    """The wall-clock time from which the records may be delivered.

    Records that need not wait have a time in the past that only gives their order. It is 0 if they go with the
    new records, for example because their last holder did not start them.
    """
    first: int
    end: int
    deliveries: int
    is_suspect: bool = False
    """Whether the last delivery ended with the death of the holder's process."""
    cause: str = ""
    """Why the records are dead. If set, they only wait for their dead letters to be written."""
    member_id: str = ""
    sequence: int = 0
    """The sequence number of the member's request that acquired the records."""
    expires_ms: int = 0
    """The end of the lock. For a waiting suspect, the wall-clock time until which it waits for a free process."""
    has_grace: bool = False
    """Whether the holder gets one more chance to renew the lock when it expires, and after each pause."""
    is_in_grace: bool = False
    released_ms: int = 0
    """The wall-clock time at which the last delivery failed, or 0."""
    uncounted_retries: int | None = None
    """The number of retries that have used no attempt. None in a span that was stored without this field."""
    acquired_ms: int = 0
    """The wall-clock time at which the holder got the records. 0 in a span that was stored without it."""

    def __len__(self) -> int:
        return self.end - self.first

    def between(self, first: int, end: int) -> Span:
        return msgspec.structs.replace(self, first=first, end=end)


def job_name(topic: str, partition: int, offset: int) -> str:
    """Return the name of a job in log messages, listings and commands."""
    return f"{topic}-{partition}@{offset}"


class SharePartition(msgspec.Struct, frozen=True, array_like=True):
    """A group's progress in one partition."""

    topic_id: str
    leader_epoch: int
    log_start_offset: int
    next_offset: int
    dead: int = 0
    """The number of records that were rejected or reached the delivery limit."""
    held: tuple[Span, ...] = ()
    waiting: tuple[Span, ...] = ()
    """The released records, sorted."""
    dying: tuple[Span, ...] = ()
    """The dead records whose letters no member is writing."""
    new_turn: int = 0
    """The number of the last delivery that began with this partition's new records. See `share_delivery`."""
    retry_turn: int = 0
    """The number of the last delivery that began with this partition's retries."""

    @property
    def last_turn(self) -> int:
        return max(self.new_turn, self.retry_turn)

    @property
    def unfinished(self) -> tuple[tuple[Span, ...], ...]:
        return self.held, self.waiting, self.dying


class ShareMember(msgspec.Struct, frozen=True, array_like=True):
    """A member of a share group."""

    is_static: ClassVar[bool] = False

    topics: tuple[str, ...]
    incarnation: str = ""
    """The opening of the directory that an in-process member belongs to, or "" for a Kafka client."""
    client_id: str = ""
    sequence: int = 0
    """The sequence number of its last answered request. It is stored only if that request changed a partition."""
    rejected: tuple[TopicPartition, ...] = ()
    """The partitions whose acknowledgements in that request were rejected."""
    client_host: str = ""
    rack: str | None = None
    epoch: int = 0
    expires_ms: int | None = None
    """The end of a Kafka client's session, in real time. An in-process member stays until it leaves or exits."""


class ShareSettings(msgspec.Struct, frozen=True, array_like=True):
    """The options that were set, under Kafka's names, and the topics that the group has started to read."""

    options: dict[str, str] = {}
    topics: tuple[str, ...] = ()


class ShareState(msgspec.Struct, frozen=True):
    """A whole group."""

    settings: ShareSettings = ShareSettings()
    members: dict[str, ShareMember] = {}
    partitions: dict[TopicPartition, SharePartition] = {}
    epoch: int = 0
    deadline_ms: int | None = None
    """No lock or session expires before this time."""
