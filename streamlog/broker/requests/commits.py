"""The `Commit` request, which stores some batches and a group's offsets together if its conditions hold.

Kafka has no such request. `write`, `append`, `update`, `transact` and `process` send it through
`client.producing.committer`, and `broker.partitions.committing` decides it.
"""

from typing import Final, Literal
lazy from collections.abc import Sequence

import msgspec

lazy from streamlog.core.group.group_events import OffsetCommit
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.format.batch import Batch

COMMIT_BYTES_MAX: Final = 8 << 20
"""The most that a client puts into a commit of several batches, which holds up all other requests."""
type Entry = tuple[str, int, Batch]
"""A topic, a partition and a sealed batch."""
type ExpectedVersion = tuple[bytes, int | None]
"""A key of an event store and the version that it must have, or None for any (KAFKA-2260)."""


class FieldValue(msgspec.Struct, array_like=True, gc=False):
    """The value that a row must have in a top-level field to match a `find`."""

    format: str
    """The format of the rows, "json" or "msgpack"."""
    name: str
    type_name: str
    """A key of `values.stored_fields.EXACT_TYPES`, unless the value is None."""
    value: str | int | bool | None
    may_be_missing: bool
    """Whether a row without the field may match."""


class TableRead(msgspec.Struct, array_like=True, gc=False):
    """The rows of one topic on which a commit depends."""

    topic: str
    topic_id: str
    partitions: int
    ends: list[tuple[int, int, int]]
    """The partitions to check: each one's number and leader epoch, and the offset up to which it has been read."""
    keys: list[bytes] | None
    """The stored spellings of the rows' keys, or None for the whole table."""
    values: list[FieldValue] | None = None
    """If set, a record with another key is a change too, unless it clearly lacks one of these values."""


class RowConditions(msgspec.Struct, array_like=True, gc=False):
    """The rows that must be unchanged, and the caller's place among those who compete for them."""

    reads: list[TableRead]
    written: list[tuple[str, bytes | None]]
    """The topic and key of each row that the caller wants to change. An earlier caller's claim on one delays it."""
    ticket: tuple[int, int]
    """This and the next two fields are the arguments of `core.replica.key_claims`."""
    claim_ms: int = 0
    waited_ms: int = 0
    is_outdated: bool = False
    """Whether the commit must be refused, because the caller only wants to claim the rows or to wait for them."""


class Commit(msgspec.Struct, gc=False):
    """A request to store all of its batches and offsets, or none.

    The reply has a `Produced` for each entry. If the commit is refused, the reply is one `Produced` with the error.

    A commit that may be resent has a producer ID and a sequence number in its first batch. All batches share one LMDB
    transaction, so that is enough to recognize a duplicate, whose reply has only the first result.
    """

    entries: list[Entry]
    versions: list[ExpectedVersion] | None = None
    """Set for an append to an event store. Each key of the only batch is listed, and other keys may be."""
    rows: RowConditions | None = None
    offsets: "tuple[str, OffsetCommit] | None" = None
    """A group and a member's offsets, which only a broker without replicas accepts."""
    partition: tuple[str, int] | None = None
    """The partition whose leader decides a commit without entries. A sole broker needs none."""
    acks: Literal[-1, 1] = -1
    timeout_ms: int = 30_000
    """The time for which the leader waits for its followers."""


def table_read(
    topic: str,
    topic_id: str,
    views: Sequence[ReplicaState],
    keys: list[bytes] | None,
    only: int | None = None,
) -> TableRead:
    """Return the condition that some rows have not changed since `views`, in one partition or else in any."""
    numbers = range(len(views)) if only is None else (only,)
    ends = [(number, views[number].leader_epoch, views[number].high_watermark) for number in numbers]
    return TableRead(topic, topic_id, len(views), ends, keys)


def deciding_partition(commit: Commit) -> tuple[str, int] | None:
    """Return the partition whose leader must get a commit, or None if only a sole broker can decide it."""
    return commit.entries[0][:2] if commit.entries else commit.partition
