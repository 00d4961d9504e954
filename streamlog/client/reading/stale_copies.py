"""The rules for when a copy of a partition is stale, such as a table's rows or a sink's. They do no I/O."""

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


class Removals(msgspec.Struct, frozen=True, gc=False):
    """The tombstones that compaction has removed from a directory's partition; see `storage.removed_tombstones`.

    A reader's *harmless end* is the clean end that it found before its first record. No tombstone below that offset
    deletes a row that the reader can have seen.
    """

    end_offset: int
    estimated_end_offset: int
    clean_end_offset: int
    """The offset below which the log has no tombstone that follows a row of its key. It is at least the other two."""

    @property
    def highest_end_offset(self) -> int:
        return max(self.end_offset, self.estimated_end_offset)

    def is_missed(self, offset: int, harmless_end: int = 0) -> bool:
        """Return whether a reader at an offset may have seen a row, and can no longer read its tombstone."""
        return offset > 0 and self.highest_end_offset > max(offset, harmless_end)

    def harmless_end(self, offset: int, earlier: int) -> int:
        """Return the harmless end of a reader that is about to read from an offset.

        It falls if a new leader has been compacted less, and so still has rows that its predecessor had removed.
        """
        return min(earlier, self.clean_end_offset) if offset else self.clean_end_offset


def may_outlast_tombstones(pause_ms: int, tombstone_retention_ms: int) -> bool:
    """Return whether Apache Kafka may have removed tombstones since a copy was last up to date."""
    return pause_ms >= tombstone_retention_ms // 2
