"""The rule for when the copy of a partition must be rebuilt, for tables and for streams stores. It does no I/O."""

from __future__ import annotations

import msgspec


class LogPosition(msgspec.Struct, frozen=True, gc=False):
    """An offset, and the version of the partition's log to which it refers."""

    topic_id: str
    leader_epoch: int
    offset: int


def may_have_diverged(copy: LogPosition, end: LogPosition) -> bool:
    """Return whether a copy may have records that its log has lost.

    A new leader may have truncated the log, and then have written other records at the same offsets.
    """
    return copy.topic_id != end.topic_id or copy.leader_epoch != end.leader_epoch or copy.offset > end.offset


def may_lack_tombstones(pause_ms: int, tombstone_retention_ms: int) -> bool:
    """Return whether compaction may have removed tombstones since a copy was last up to date."""
    return pause_ms >= tombstone_retention_ms // 2
