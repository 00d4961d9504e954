"""Invariants of transactions and consumer groups, checked after every step like those in `checkers`.

Sources: the anomalies that Adya's read committed rules out (G1a aborted reads, G1b intermediate reads).
"""

from collections import Counter
from collections.abc import Iterable
from typing import Any, Final

from streamlog.backends.local.membership import Membership
from streamlog.client.consuming.consumer import engine_of
from streamlog.core.cluster.cluster_image import TRANSACTION_STATE_TOPIC
from streamlog.core.transaction.transaction import State, decode_value
from streamlog.format.batch import ControlType, parse_batch
from streamlog.testing.checkers import Checker, CommittedBatch, ReplicaChange
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.record import Record


class ExactlyOnce(Checker):
    """The output of the transactional pipeline has no lost, duplicate or aborted records.

    Transactions are atomic, and each input record appears at one output offset. The check covers values of
    the form `<partition>.<offset>=<transaction>`.
    """

    def __init__(self) -> None:
        self.copied: dict[tuple[int, int], tuple[int, int]] = {}
        """A map from each source record's (partition, offset) to that of its copy."""
        self._outcomes: dict[int, tuple[int, str]] = {}
        """By transaction number: its record count, and the outcome that its worker saw."""

    def on_transaction(self, number: int, records: int, outcome: str) -> None:
        """Record the outcome that a worker saw: committed, aborted, fenced or in doubt."""
        self._outcomes[number] = (records, outcome)

    def on_copies(self, records: Iterable[Record]) -> None:
        """Check output records that were returned to a `read_committed` consumer.

        The pipeline under test copies records from the topic `orders`. The value of each copy holds the
        partition and offset of its source record, and the number of the transaction that wrote it.
        """
        for record in records:
            source, _, number = (record.value or b"").partition(b"=")
            count, outcome = self._outcomes.get(int(number), (0, "open"))
            if outcome == "aborted":
                self.fail(f"{record} was read, but transaction {int(number)} ({count} records) was aborted")
            partition, _, offset = source.partition(b".")
            position = record.partition, record.offset
            known = self.copied.setdefault((int(partition), int(offset)), position)
            if known != position:
                self.fail(
                    f"orders-{int(partition)} offset {int(offset)} was copied to {known} and to {position}"
                )

    def on_all_copies(self, records: Iterable[Record]) -> None:
        """Check the complete output, at the end of a run, for missing or partial transactions."""
        found = Counter(int((record.value or b"").partition(b"=")[2]) for record in records)
        for number, (count, outcome) in self._outcomes.items():
            if found[number] not in (0, count) or (outcome == "committed" and found[number] != count):
                self.fail(
                    f"transaction {number} is {outcome}, but {found[number]} of its {count} records were found"
                )

    def on_sources(self, partition: int, offsets: Iterable[int]) -> None:
        """Check that these source offsets were all copied, to catch offsets committed without output."""
        for offset in offsets:
            if (partition, offset) not in self.copied:
                self.fail(f"orders-{partition} offset {offset} was never copied")


class StableOffset(Checker):
    """The last stable offset never passes a transaction that has no marker below the high watermark."""

    def __init__(self) -> None:
        # Tracked per replica, because a deposed leader that is still serving is behind its successor.
        self._open: dict[Partition, dict[int, int]] = {}

    def on_batches(self, change: ReplicaChange, batches: list[CommittedBatch], from_offset: int) -> None:
        if not change.is_leader or change.log.is_exempt or change.log.is_compacted:
            return
        if from_offset <= change.after.log_start_offset:
            self._open[change.partition] = {}  # the log is being read from the beginning
        opened = self._open.setdefault(change.partition, {})
        for batch in batches:
            if batch.is_control:
                opened.pop(batch.producer_id, None)
            elif batch.is_transactional:
                opened.setdefault(batch.producer_id, batch.base_offset)
        first, stable = (
            min(opened.values(), default=change.after.high_watermark),
            change.after.last_stable_offset,
        )
        if stable > max(first, change.after.log_start_offset):
            self.fail(f"{change}: last stable offset {stable} is past the open transaction at offset {first}")


class MarkersFollowDecisions(Checker):
    """A transaction marker is replicated only after its decision is replicated in the coordinator's log."""

    def __init__(self) -> None:
        self._decided: set[tuple[int, int, bool | None]] = set()
        self._markers: list[tuple[ReplicaChange, tuple[int, int, bool | None]]] = []
        self._takeover_epochs: dict[int, int] = {}
        """By producer id: the epoch at which a new producer took over, aborting any open transaction."""

    def on_batches(self, change: ReplicaChange, batches: list[CommittedBatch], from_offset: int) -> None:
        is_coordinator_log = change.log.topic == TRANSACTION_STATE_TOPIC
        for batch in batches if change.is_leader else ():
            if is_coordinator_log:
                self._decided.update(batch.decided)
                self._takeover_epochs.update(
                    {decision[0]: decision[1] for decision in batch.decided if decision[2] is None}
                )
            else:
                self._markers += [(change, marker) for marker in batch.decided]

    def on_step(self) -> None:
        markers, self._markers = self._markers, []
        for change, marker in markers:
            producer_id, epoch, is_commit = marker
            # A single broker aborts the old transaction and initializes the new producer in one commit. Only
            # the final state is stored, so the log has no record of the abort decision.
            is_fenced = not is_commit and epoch < self._takeover_epochs.get(producer_id, 0)
            if marker not in self._decided and not is_fenced:
                kind = "commit" if is_commit else "abort"
                self.fail(
                    f"{change}: the {kind} marker for producer {producer_id}, epoch {epoch} has no "
                    "matching decision in the coordinator's log"
                )


def decisions(topic: str, data: bytes) -> tuple[tuple[int, int, bool | None], ...]:
    """Return the transaction decisions in a marker, or in a batch of `__transaction_state`.

    Each is (producer id, epoch, is_commit). `is_commit` is None if a new producer starts with this epoch.
    """
    batch = parse_batch(data)
    if batch.is_control:
        kind = batch.control_record().kind
        if kind not in (ControlType.COMMIT, ControlType.ABORT):
            return ()
        return ((batch.producer_id, batch.producer_epoch, kind is ControlType.COMMIT),)
    if topic != TRANSACTION_STATE_TOPIC:
        return ()
    states = [decode_value(record.value) for record in batch.records(topic, 0, 0) if record.value is not None]
    return tuple(
        (state.producer_id, state.producer_epoch, _DECISION_OF_STATE[state.state])
        for state in states
        if state.state in _DECISION_OF_STATE
    )


_DECISION_OF_STATE: Final = {
    State.EMPTY: None,
    State.PREPARE_COMMIT: True,
    State.COMPLETE_COMMIT: True,
    State.PREPARE_ABORT: False,
    State.COMPLETE_ABORT: False,
}


class OneOwner(Checker):
    """Each partition is owned by at most one of a group's current members."""

    def __init__(self) -> None:
        self.members: dict[Any, None] = {}
        self._seen: list[tuple[Any, ...]] = []
        self._claims: dict[str, tuple[frozenset[Any], int]] = {}

    def on_owned(self, member_id: str, partitions: frozenset[Any], now_ms: int, until_ms: int) -> None:
        """Check the partitions of a member of the consumer protocol, which stays a member until `until_ms`."""
        self._claims[member_id] = partitions, until_ms
        for other, (claimed, other_until_ms) in self._claims.items():
            if other != member_id and now_ms < min(until_ms, other_until_ms) and partitions & claimed:
                self.fail(f"{min(partitions & claimed)} is assigned to both {other} and {member_id}")

    def on_step(self) -> None:
        seen = [
            (consumer, member, member.hosted, member.hosted.view, tuple(engine_of(consumer).assigned))
            for consumer in self.members
            if isinstance(member := engine_of(consumer).membership, Membership)
            and member.hosted is not None
            and not member.hosted.is_gone
        ]
        if seen != self._seen:  # most steps change none of this
            self._seen = seen
            self._check_owners()

    def _check_owners(self) -> None:
        owners: dict[tuple[Any, Any], Any] = {}
        for consumer, membership, hosted, view, assigned in self._seen:
            if not any(member.member_id == membership.member_id for member in view.members):
                continue  # evicted from the group, but not yet aware of it
            for tp in assigned:
                other = owners.setdefault((hosted, tp), consumer)
                if other is not consumer:
                    self.fail(f"{tp} is assigned to both {engine_of(other).membership} and {membership}")


class CommitsMonotonic(Checker):
    """A group's committed offset for a partition never decreases unless it is explicitly reset."""

    def __init__(self) -> None:
        self._committed: dict[tuple[str, Any], int] = {}

    def on_offsets(self, group_id: str, offsets: dict[Any, int]) -> None:
        """Check committed offsets that were reported to a client."""
        for tp, offset in offsets.items():
            before = self._committed.get((group_id, tp), -1)
            if offset < before:
                self.fail(f"group {group_id}: the committed offset of {tp} fell from {before} to {offset}")
            self._committed[group_id, tp] = offset
