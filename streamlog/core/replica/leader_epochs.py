"""The leader epoch history of a log, which replicas use to find where their logs diverge (sans-I/O).

    epoch   0         3              4                7
    offsets [0 ... 12)[12 ... 30)    (none)[30 ... 41)[41 ... log end)
    entries (0, 0)    (3, 12)              (4, 30)    (7, 41)

Each replica keeps the history of its own log. A new leader adds its epoch at its log end immediately, before
it writes anything. A follower adds epochs as they appear in the batches that it copies. The entry of an epoch
without records is removed when the next epoch starts at the same offset.

Invariants (checked by `check_invariants`):
 1. Epochs and start offsets both increase strictly.

Sources: KIP-101, KIP-279; Kafka LeaderEpochFileCache, OffsetsForLeaderEpochUtils.
"""

from typing import Final, NamedTuple

UNDEFINED: Final = -1
"""An unknown epoch or offset."""


class EpochEntry(NamedTuple):
    """A leader epoch and the first offset written in it."""

    epoch: int
    start_offset: int


class EpochEnd(NamedTuple):
    """A leader epoch and the offset after its last record."""

    epoch: int
    end_offset: int


UNDEFINED_END: Final = EpochEnd(UNDEFINED, UNDEFINED)


class EpochHistory:
    """The leader epochs of one log, oldest first. It is immutable: each command returns a new history."""

    __slots__ = ("entries", "latest_epoch", "latest_start_offset")

    def __init__(self, entries: tuple[EpochEntry, ...] = ()) -> None:
        self.entries = entries
        self.latest_epoch, self.latest_start_offset = entries[-1] if entries else (UNDEFINED, 0)
        """The latest epoch (UNDEFINED if the log has never had a leader) and its start offset."""

    def __repr__(self) -> str:
        return f"EpochHistory({' '.join(f'{epoch}@{start}' for epoch, start in self.entries)})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, EpochHistory) and self.entries == other.entries

    def __hash__(self) -> int:
        return self.entries.__hash__()

    # -- queries ---------------------------------------------------------------------------------------------

    def epoch_of(self, offset: int) -> int:
        """Return the epoch in which `offset` was written, or UNDEFINED if it precedes the first entry."""
        if offset >= self.latest_start_offset:
            return self.latest_epoch
        for entry in reversed(self.entries):
            if entry.start_offset <= offset:
                return entry.epoch
        return UNDEFINED

    def is_in(self, epoch: int, log_end_offset: int) -> bool:
        """Return whether `epoch` is the log's latest leader epoch and already has records.

        If so, an append adds no new entry to the history.
        """
        return epoch == self.latest_epoch and self.latest_start_offset < log_end_offset

    def end_of(self, epoch: int, log_end_offset: int) -> EpochEnd:
        """Return where `epoch` ended in this log.

        The latest epoch ends at the log end. An earlier epoch, even one that this log does not contain, ends
        where the next higher epoch starts. The result then names the largest known epoch that does not exceed
        `epoch`, or `epoch` itself if there is none. An epoch above all entries gives UNDEFINED_END.
        """
        if epoch == UNDEFINED or not self.entries:
            return UNDEFINED_END
        if epoch == self.entries[-1].epoch:
            return EpochEnd(epoch, log_end_offset)
        floor = UNDEFINED
        for entry in self.entries:
            if entry.epoch > epoch:
                return EpochEnd(epoch if floor == UNDEFINED else floor, entry.start_offset)
            floor = entry.epoch
        return UNDEFINED_END

    # -- commands --------------------------------------------------------------------------------------------

    def entered(self, epoch: int, start_offset: int) -> EpochHistory:
        """Return the history with a new leader epoch that starts at `start_offset`.

        An epoch that is not newer than the latest one is ignored.
        """
        if epoch <= self.latest_epoch:
            return self
        # Entries that start at or after `start_offset` have no records left in the log.
        kept = tuple(entry for entry in self.entries if entry.start_offset < start_offset)
        return EpochHistory((*kept, EpochEntry(epoch, start_offset)))

    def truncated(self, log_end_offset: int) -> EpochHistory:
        """Return the history after the log is truncated to `log_end_offset`."""
        if not self.entries or self.entries[-1].start_offset < log_end_offset:
            return self
        return EpochHistory(tuple(entry for entry in self.entries if entry.start_offset < log_end_offset))

    def head_deleted(self, log_start_offset: int) -> EpochHistory:
        """Return the history after the records before `log_start_offset` are deleted.

        The epochs that end at or before that offset are left out.
        """
        if len(self.entries) < 2 or self.entries[1].start_offset > log_start_offset:
            return self
        gone = [entry for entry in self.entries if entry.start_offset <= log_start_offset]
        rest = self.entries[len(gone) :]
        return EpochHistory((EpochEntry(gone[-1].epoch, log_start_offset), *rest))

    def check_invariants(self) -> None:
        for before, after in zip(self.entries, self.entries[1:]):  # noqa: B905 (one shorter on purpose)
            assert before.epoch < after.epoch, (before, after)
            assert before.start_offset < after.start_offset, (before, after)


def diverging_end(
    history: EpochHistory, log_end_offset: int, last_fetched_epoch: int, fetch_offset: int
) -> EpochEnd | None:
    """Check on the leader whether a follower's log has diverged.

    The follower has the offsets below `fetch_offset`, and its last record is from `last_fetched_epoch`.
    Return None if its log is a prefix of the leader's, and otherwise the epoch end that it must truncate to.
    UNDEFINED_END means that the leader does not know that epoch, so the follower is out of range.

    Source: KIP-595 "truncate on fetch"; Kafka UnifiedLog.readRecords in Partition.fetchRecords.
    """
    if last_fetched_epoch == UNDEFINED:
        return None  # the follower has no records that could diverge
    end = history.end_of(last_fetched_epoch, log_end_offset)
    if end.end_offset == UNDEFINED:
        return UNDEFINED_END
    if end.epoch < last_fetched_epoch or end.end_offset < fetch_offset:
        return end
    return None


def truncation_target(history: EpochHistory, log_end_offset: int, leader_end: EpochEnd) -> int:
    """Return the offset that a follower truncates to when the leader reports divergence at `leader_end`.

    If the follower does not have the leader's epoch, it truncates to the end of its own largest earlier
    epoch. Its next fetch carries that epoch and repeats the check (KIP-279).

    Source: Kafka AbstractFetcherThread.getOffsetTruncationState.
    """
    own = history.end_of(leader_end.epoch, log_end_offset)
    if own.end_offset == UNDEFINED:
        return min(leader_end.end_offset, log_end_offset)
    if own.epoch != leader_end.epoch:
        return min(own.end_offset, log_end_offset)
    return min(own.end_offset, leader_end.end_offset, log_end_offset)
