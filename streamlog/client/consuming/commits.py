"""Offset commits for a group, both explicit and automatic (from inside `poll`).

Auto-commit runs at the start of a poll and covers the records that earlier polls returned. As long as records
are processed between polls, a crash causes redelivery but never loss.

Invariants:
 1. A committed offset never exceeds the position, so an undelivered record is never committed.
 2. A commit carries the member ID and generation, and the coordinator rejects commits from stale members.
 3. An unchanged position is not committed again, except to keep the committed offset from expiring.
 4. A commit carries the leader epoch of the record before its offset, by which the next member detects that an
    unclean election has truncated the log (KIP-320).

Source: Kafka ConsumerCoordinator (maybeAutoCommitOffsetsAsync, commitOffsetsSync).
"""

from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, Protocol

from streamlog.client.consuming.assigned_partition import UNKNOWN_OFFSET, AssignedPartition
from streamlog.client.retrying import COORDINATOR_MOVES
from streamlog.errors import (
    CommitFailedError,
    ConfigError,
    FencedInstanceIdError,
    IllegalGenerationError,
    InvalidGroupIdError,
    RebalanceInProgressError,
    StreamlogError,
    StreamlogTimeoutError,
    UnknownMemberIdError,
    UnknownTopicOrPartitionError,
)
from streamlog.errors.protocol import STALE_MEMBER_ERRORS
from streamlog.record import NO_LEADER_EPOCH, OffsetAndMetadata, TopicPartition
from streamlog.runtime import WARNING, Logger
lazy from streamlog.client.consuming.backend import Errors, GroupMember, Offsets
lazy from streamlog.client.consuming.engine import ConsumerEngine
lazy from streamlog.client.consuming.offsets import checked_partitions
lazy from streamlog.runtime import Waiter

RETRY_MS: Final = 20
LAST_COMMIT_MS: Final = 1_000
"""The least time that a poll waits for the final commit of revoked partitions, because that commit is never retried."""
KAFKA_RETENTION_MINUTES: Final = 10_080
"""Apache Kafka's default for `offsets.retention.minutes`."""


class Undecided(Protocol):
    """A transaction whose outcome has not been applied to the consumer's positions yet."""

    def learn(self) -> None:
        """Update the consumer's positions according to whether the transaction committed or aborted.

        If the outcome is not known yet, do nothing.
        """


class Commits:
    """The commit logic of one consumer."""

    def __init__(self, engine: ConsumerEngine) -> None:
        self._engine = engine
        config = engine.config
        self._config = config
        self._clock = engine.clock
        self._assigned = engine.assigned
        self._automatic = config.enable_auto_commit and config.group_id is not None
        self._due_ms = self._clock.monotonic_ms() + config.auto_commit_interval_ms
        self._renew_ms = self._clock.monotonic_ms() + self._renew_every_ms
        self.counts = engine.traffic.member
        self.lost: set[TopicPartition] = set()
        """Partitions that the consumer lost while it had uncommitted records from them.

        Only the losses since its last transaction ended are included.
        """
        self.undecided: Undecided | None = None
        """The consumer's last transaction, until its outcome has been applied to the positions."""
        self.sought_from: dict[AssignedPartition, int] | None = None
        """The position to restore on abort, for each partition that had a seek in this transaction.

        None until the consumer's first transaction.
        """
        # The offsets that an explicit commit still has to store while it completes a rebalance. Nothing else
        # is committed meanwhile, because other delivered records may not have been processed yet.
        self._pending_commit: dict[TopicPartition, OffsetAndMetadata] | None = None
        # Partitions that were lost during that commit. It must skip them even if this member gets them back,
        # because other members may have owned them in between.
        self._forfeited: list[TopicPartition] = []
        # The latch that a commit waits on during a rebalance. Created on first use.
        self.waiter: Waiter | None = None
        self.finished_offsets: Callable[[], Mapping[TopicPartition, int]] | None = None
        """A callback that returns the offsets after the records that `run` has finished.

        `run` sets it while its handler works on a poll.
        """

    # -- auto-commit ---------------------------------------------------------------------------------------

    def is_due(self, now_ms: int) -> bool:
        """Return whether `maybe_auto_commit` has work to do."""
        return self.undecided is not None or (self._automatic and now_ms >= self._due_ms)

    def due_in_ms(self) -> int | None:
        """Return the time until auto-commit next has work to do, or None if it has none."""
        if not self._automatic:
            return None
        now_ms = self._clock.monotonic_ms()
        if self._positions():
            return max(1, self._due_ms - now_ms)
        return None if self._engine.membership is not None else max(1, self._renew_ms - now_ms)

    @property
    def deadline_ms(self) -> int | None:
        """The deadline of the current poll, if any, which also limits the commits made during it."""
        return None if self._engine.caller is None else self._engine.deadline_ms

    @property
    def _renew_every_ms(self) -> int:
        minutes = min(self._engine.cluster.config.offsets_retention_minutes, KAFKA_RETENTION_MINUTES)
        return minutes * 60_000 // 4

    def _renew(self) -> None:
        """Periodically mark all positions as uncommitted, so that the next commit stores them again.

        This applies only to manual assignment, where committed offsets expire even while they are in use.
        """
        if self._engine.membership is None and self._clock.monotonic_ms() >= self._renew_ms:
            self._renew_ms = self._clock.monotonic_ms() + self._renew_every_ms
            for assigned in self._assigned.values():
                assigned.committed_position = UNKNOWN_OFFSET

    def make_due(self) -> None:
        """Make auto-commit due at the next poll, or immediately if the consumer is waiting for records."""
        self._due_ms = self._clock.monotonic_ms()

    def maybe_auto_commit(self, *, force: bool = False, leaving: bool = False) -> None:
        """Commit the positions if auto-commit is due.

        Errors caused by a rebalance or lost membership are not raised; the next poll rejoins the group.

        With `force`, commit regardless of the interval, because the positions are about to be discarded.
        """
        if self.undecided is not None and not leaving:
            self.undecided.learn()
        now_ms = self._clock.monotonic_ms()
        if self._pending_commit is not None or not self._automatic or not (force or now_ms >= self._due_ms):
            return
        self._due_ms = now_ms + self._config.auto_commit_interval_ms
        self._renew()
        positions = self._positions()
        if not positions:
            return
        timeout_ms = self._config.default_api_timeout_ms
        deadline_ms = self.deadline_ms
        if deadline_ms is not None:
            timeout_ms = min(timeout_ms, max(deadline_ms - now_ms, LAST_COMMIT_MS if force else 0))
        try:
            if force:
                self._store_last(positions, timeout_ms, LAST_COMMIT_MS)
            else:
                self._store(positions, timeout_ms)
        except (StreamlogTimeoutError, *COORDINATOR_MOVES) as error:
            self._due_ms = self._clock.monotonic_ms()  # the outcome is unknown, so the next poll retries
            if force:
                _log_lost_commit(self._config.group_id, error)
        except UnknownTopicOrPartitionError:
            pass  # a topic was deleted; the other topics' offsets were stored
        except (RebalanceInProgressError, *STALE_MEMBER_ERRORS) as error:
            if force or isinstance(error, UnknownMemberIdError):  # a removed member cannot commit later
                _log_lost_commit(self._config.group_id, error)

    def commit_finished(self) -> None:
        """Commit the records that a `run` has finished.

        This applies if the consumer is closed while the run's handler works on later records.
        """
        finished_offsets = self.finished_offsets
        if finished_offsets is not None and (offsets := self.checked(finished_offsets())):
            try:
                self._store_last(offsets, self._config.default_api_timeout_ms, LAST_COMMIT_MS)
            except StreamlogError as error:
                _log_lost_commit(self._config.group_id, error)

    @property
    def has_moved(self) -> bool:
        """Whether any position has changed since the last commit, so that `commit()` would store something."""
        return bool(self.uncommitted())

    def uncommitted(self) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return the offsets that an explicit commit of the positions would store."""
        return self._positions(True)

    def never_committed(self) -> dict[TopicPartition, int]:
        """Return the position in each partition that has no committed offset."""
        return {
            tp: assigned.position
            for tp, assigned in self._assigned.items()
            if assigned.committed_position == UNKNOWN_OFFSET != assigned.position
        }

    def pending_auto_commit(self) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return the offsets that an auto-commit would store now."""
        return self._positions() if self._automatic else {}

    def before_revocation(self) -> None:
        """Commit before partitions are revoked: a pending explicit commit if any, otherwise auto-commit."""
        if not self._pending_commit:
            self.maybe_auto_commit(force=True, leaving=True)
            return
        owned = {tp: where for tp, where in self._pending_commit.items() if tp in self._assigned}
        try:
            if owned:
                self._store_last(owned, LAST_COMMIT_MS, LAST_COMMIT_MS)
        except UnknownTopicOrPartitionError:
            existing = self._engine.cluster.topics
            owned = {tp: where for tp, where in owned.items() if tp.topic in existing}  # these were stored
        except StreamlogError:
            return  # `commit` retries the partitions that remain and reports the others
        for tp in owned:
            del self._pending_commit[tp]

    def forfeit(self, partitions: Collection[TopicPartition]) -> None:
        """Drop lost partitions from a `commit()` call that is waiting for a rebalance.

        That call then reports them as failed.
        """
        if self._pending_commit is not None:
            self._forfeited += [tp for tp in partitions if self._pending_commit.pop(tp, None) is not None]

    def _positions(self, skips_start: bool = False) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return the offsets to commit: the position of each partition that has changed since its last commit.

        With `skips_start`, omit the partitions that "earliest" has started at offset 0 and that were not read,
        because committing them adds no information. Any other starting offset is included. With "earliest", it
        tells `Gaps` which records the group was never meant to read. With another policy, the next member would
        otherwise skip the records written in between.
        """
        skips_start = skips_start and self._config.auto_offset_reset == "earliest"
        found: dict[TopicPartition, OffsetAndMetadata] = {}
        limits = self._engine.last_poll.uncommittable()
        for tp, assigned in self._assigned.items():
            position = assigned.position
            if limits and tp in limits:
                position = min(position, max(limits[tp], assigned.committed_position))
            if position == assigned.committed_position or position == UNKNOWN_OFFSET:
                continue
            if not skips_start or not position == assigned.reset_position == 0:
                found[tp] = OffsetAndMetadata(position, leader_epoch=assigned.epoch_before(position))
        return found | self._unnamed_topics(found) if skips_start else found

    def _unnamed_topics(self, moved: Collection[TopicPartition]) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return commits of offset 0 for the unread topics that have no committed offset.

        This applies only if another assigned topic has a committed offset. A stopped group's topics are known only
        from its commits, so its lag would otherwise omit those topics.
        """
        starts = {tp for tp, position in self.never_committed().items() if not position and tp not in moved}
        named = {tp.topic for tp in self._assigned.keys() - starts}
        return {tp: OffsetAndMetadata(0) for tp in starts if named and tp.topic not in named}

    # -- explicit commits ----------------------------------------------------------------------------------

    def checked(self, offsets: Mapping[TopicPartition, Any]) -> dict[TopicPartition, OffsetAndMetadata]:
        """Validate explicit offsets, and add the leader epochs that they lack."""
        checked = checked_offsets(offsets)
        for tp, given in checked.items():
            self._engine.last_poll.decide(tp, given.offset)
            if given.leader_epoch == NO_LEADER_EPOCH and (assigned := self._assigned.get(tp)) is not None:
                checked[tp] = OffsetAndMetadata(
                    given.offset, given.metadata, assigned.epoch_before(given.offset)
                )
        return checked

    def commit(self, offsets: Mapping[TopicPartition, Any] | None, timeout_ms: int) -> None:
        """Commit the given offsets, or the current positions if None, and wait.

        If a rebalance blocks the commit, it is completed first.
        """
        group_id = self._config.group_id
        if group_id is None:
            raise InvalidGroupIdError(
                "cannot commit offsets because this consumer has no group; use cluster.consumer_group(...) "
                "or pass group_id=..."
            )
        if self.undecided is not None:
            self.undecided.learn()  # otherwise this could commit the offsets of an aborted transaction
        engine = self._engine
        membership = engine.membership
        if membership is None:
            self._renew()
        wanted = self._positions(True) if offsets is None else self.checked(offsets)
        if not wanted:
            return
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        left_ms = timeout_ms
        reassigned: list[TopicPartition] = []
        while wanted:
            if left_ms <= 0:
                raise StreamlogTimeoutError(
                    f"offsets of group {group_id!r} could not be committed within {timeout_ms} ms because "
                    "the group is rebalancing",
                    group_id=group_id,
                    timeout_ms=timeout_ms,
                )
            try:
                if engine.assignment.is_leaving:
                    self._store_last(wanted, left_ms, left_ms)
                    break
                if membership is not None and membership.is_syncing and not membership.is_advancing:
                    # This member has joined a new generation but does not know its assignment yet.
                    raise RebalanceInProgressError(f"group {group_id!r} is rebalancing")
                self._store(wanted, left_ms)
                break
            except UnknownTopicOrPartitionError:
                if offsets is not None:
                    raise
                break  # a topic was deleted; the other topics' offsets were stored
            except (RebalanceInProgressError, IllegalGenerationError) as error:
                wanted = self._after_rebalance(wanted, reassigned, left_ms, error)
            except (UnknownMemberIdError, FencedInstanceIdError) as error:
                raise self._stale() from error
            except COORDINATOR_MOVES:
                self._pause(left_ms)
            left_ms = deadline_ms - self._clock.monotonic_ms()
        self.check_not_reassigned(reassigned)

    def _after_rebalance(
        self,
        wanted: dict[TopicPartition, OffsetAndMetadata],
        reassigned: list[TopicPartition],
        left_ms: int,
        error: StreamlogError,
    ) -> dict[TopicPartition, OffsetAndMetadata]:
        """Handle a commit that the coordinator rejected because of a rebalance, by advancing that rebalance.

        Return the offsets that still have to be committed. Partitions that went to other members are added to
        `reassigned`.
        """
        membership = self._engine.membership
        is_stale = isinstance(error, IllegalGenerationError)
        if membership is None or (membership.is_stable and is_stale):
            raise self._stale() from error
        if self._engine.assignment.is_leaving:
            if is_stale:
                raise self._stale() from error
            return wanted  # the timeout has expired
        if membership.is_advancing:
            raise error  # in a rebalance listener, only the enclosing poll can continue the rebalance
        wanted = dict(wanted)
        self._pending_commit = wanted
        try:
            self._engine.run_step(membership.advance)
            self._engine.in_step = False
            if not membership.is_stable:
                self._wait_for_others(membership, left_ms)
        finally:
            reassigned += self._forfeited
            self._forfeited = []
            self._pending_commit = None
        if membership.is_stable:
            reassigned += [tp for tp in wanted if tp not in self._assigned]
            wanted = {tp: where for tp, where in wanted.items() if tp in self._assigned}
        return wanted

    def _wait_for_others(self, membership: GroupMember, left_ms: int) -> None:
        membership.is_waiting = True
        try:
            self._pause(left_ms)
        finally:
            membership.is_waiting = False

    def check_not_reassigned(self, reassigned: Collection[TopicPartition]) -> None:
        """Raise CommitFailedError if any partitions were reassigned before their offsets were committed."""
        if reassigned:
            raise CommitFailedError(
                f"cannot commit offsets for {', '.join(map(str, sorted(reassigned)))}: reassigned to another "
                f"member of group {self._config.group_id!r}; the uncommitted records will be redelivered",
                group_id=self._config.group_id,
                partitions=sorted(reassigned),
            )

    def _pause(self, left_ms: int) -> None:
        if self.waiter is None:
            self.waiter = self._engine.runtime.waiter()
        self.waiter.wait(min(RETRY_MS, left_ms))

    def _stale(self) -> CommitFailedError:
        return CommitFailedError(
            f"this consumer is no longer a member of group {self._config.group_id!r} because it timed out "
            "or was replaced, so its uncommitted records will be redelivered; process fewer records per "
            "poll or increase max_poll_interval_ms",
            group_id=self._config.group_id,
        )

    def _store(self, offsets: Offsets, timeout_ms: int) -> None:
        begun_us = self._clock.monotonic_us()
        self._apply_result(offsets, self._engine.backend.commit(offsets, timeout_ms), begun_us)

    def _store_last(self, offsets: Offsets, timeout_ms: int, rebalance_timeout_ms: int) -> None:
        """Make the final commit for partitions that are being given up.

        Wait up to `rebalance_timeout_ms` for a rebalance.
        """
        begun_us = self._clock.monotonic_us()
        errors = self._engine.backend.commit_last(offsets, timeout_ms, rebalance_timeout_ms)
        self._apply_result(offsets, errors, begun_us)

    def _apply_result(self, offsets: Offsets, errors: Errors, begun_us: int) -> None:
        if not errors:
            return  # the backend did not wait for the result
        self.counts.commits += 1
        self.counts.commit_ms.append((self._clock.monotonic_us() - begun_us) / 1_000)
        failure: StreamlogError | None = None
        for tp, error in errors.items():
            assigned = self._assigned.get(tp)
            if error is not None:
                failure = failure or error
            elif assigned is not None:
                assigned.committed(offsets[tp].offset)
        if failure is not None:
            raise failure

    # -- in a transaction ------------------------------------------------------------------------------------

    def positions(self) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return the offsets for a transaction to commit: the positions after all uncommitted records.

        Raise CommitFailedError if partitions were lost while their records were being processed. Each loss is
        reported only once.
        """
        lost = sorted(self.lost)
        self.lost.clear()
        if lost:
            raise CommitFailedError(
                f"cannot commit offsets for {', '.join(map(str, lost))}: reassigned to another member while "
                "records were being processed; the transaction is aborted, and the new owner will process "
                "those records",
                partitions=lost,
            )
        return self._positions(True)

    def offset_commit(self, offsets: Offsets) -> Any:
        """Return the offsets and group metadata in the form that a transaction commits."""
        return self._engine.backend.offset_commit(self.checked(offsets))

    def enter_transaction(self) -> None:
        """Prepare the consumer for a new transaction: start recording its seeks, so that an abort can undo them."""
        if self.undecided is not None:
            self.undecided.learn()
        if self.sought_from != {}:
            self.sought_from = {}

    def before_seek(self, assigned: AssignedPartition) -> None:
        """Remember a partition's position before the application seeks, in case of an abort."""
        if self.undecided is not None:
            self.undecided.learn()
        if self.sought_from is not None:
            where = assigned.uncommitted_from if assigned.has_uncommitted else assigned.position
            self.sought_from.setdefault(assigned, where)

    def stored(self, positions: Offsets) -> None:
        """Record that a transaction has committed these offsets."""
        for tp, where in positions.items():
            assigned = self._assigned.get(tp)
            if assigned is not None:
                assigned.committed(where.offset)

    def rewind(self) -> None:
        """Rewind the consumer after an aborted transaction. Idempotent."""
        engine = self._engine
        if engine.is_closed:
            return
        self.lost.clear()  # the new owners of those partitions read the records again
        sought_from = self.sought_from or {}
        for assigned in list(self._assigned.values()):
            if assigned in sought_from or assigned.has_uncommitted:
                engine.last_poll.decide(assigned.tp)
                engine.backend.seek(assigned, sought_from.get(assigned, assigned.uncommitted_from))


def checked_offsets(offsets: Mapping[TopicPartition, Any]) -> dict[TopicPartition, OffsetAndMetadata]:
    converted: dict[TopicPartition, OffsetAndMetadata] = {}
    if type(offsets) is dict:
        for tp, given in offsets.items():
            if type(tp) is not TopicPartition or type(tp[0]) is not str or type(tp[1]) is not int:
                break
            if type(given) is not int or given < 0:
                break
            converted[tp] = OffsetAndMetadata(given)
        else:
            return converted
    if not isinstance(offsets, Mapping):
        raise ConfigError(
            f"invalid offsets={offsets!r:.80} for commit(): expected a mapping of partitions to next "
            f"offsets, such as {{(record.topic, record.partition): record.offset + 1}}, or None to commit "
            "all returned records",
            option="offsets",
            value=offsets,
            allowed="a mapping of partitions to next offsets",
        )
    checked: dict[TopicPartition, OffsetAndMetadata] = {}
    for key, tp in zip(offsets, checked_partitions(offsets), strict=True):
        given = offsets[key]
        if isinstance(given, OffsetAndMetadata):
            checked[tp] = given
        elif isinstance(given, int) and not isinstance(given, bool) and given >= 0:
            checked[tp] = OffsetAndMetadata(given)
        else:
            raise ConfigError(
                f"invalid offset {given!r} for {tp}: expected the next offset to read, as an integer >= 0 "
                "or an OffsetAndMetadata",
                option="offsets",
                value=given,
                allowed="an int >= 0 or OffsetAndMetadata",
            )
    return checked


def _log_lost_commit(group_id: str | None, error: StreamlogError) -> None:
    Logger("streamlog.consumer").log(
        WARNING,
        "group %s: the final offset commit failed, so the uncommitted records will be redelivered: %s",
        group_id,
        error,
    )
