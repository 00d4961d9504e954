"""Deliberate bugs in transactions and groups, which `mutations` runs along with the replication bugs."""

from typing import Any

import msgspec

from streamlog.backends.local import transaction_manager
from streamlog.broker.coordinators.marker_sender import DecidedTransaction
from streamlog.broker.partitions import producer_states
from streamlog.broker.partitions.producer_states import ProducerTable
from streamlog.client.consuming import assigned_partition
from streamlog.core.group import assignor, consumer_members, group_offsets, held_records
from streamlog.core.group.group_offsets import _validate_commit
from streamlog.core.transaction import transaction as rules
from streamlog.errors import IllegalGenerationError, UnknownMemberIdError

Patch = tuple[Any, str, Any]
_current = rules._current
_take = ProducerTable.take
_end = held_records.HeldRecords.end


def marker_before_the_decision_is_replicated() -> list[Patch]:
    """Send markers as soon as the decision is in the coordinator's own log."""
    return [(DecidedTransaction, "is_replicated", property(lambda self: True))]


def stable_before_the_marker_is_replicated() -> list[Patch]:
    """Advance the last stable offset past a transaction as soon as the leader has its marker."""

    def mutated(self: Any, *arguments: Any) -> None:
        _take(self, *arguments)
        self.decided = []

    return [(ProducerTable, "take", mutated)]


def no_fencing() -> list[Patch]:
    """Skip the producer epoch checks in the coordinator and the partitions."""

    def current(state: Any, transactional_id: str, producer_id: int, producer_epoch: int) -> Any:
        if state is not None and state.producer_id == producer_id:
            return state
        return _current(state, transactional_id, producer_id, producer_epoch)

    def admit(state: Any, header: Any, *_: Any) -> Any:
        return None if state is None else state.duplicate_of(header)

    return [
        (rules, "_current", current),
        (producer_states, "admit", admit),
        (rules, "_check_retried", lambda *_: None),
    ]


def commit_of_an_old_generation() -> list[Patch]:
    """Accept offset commits from any sender, regardless of membership and generation."""

    def mutated(*arguments: Any) -> Any:
        error = _validate_commit(*arguments)
        return None if isinstance(error, (IllegalGenerationError, UnknownMemberIdError)) else error

    return [(group_offsets, "_validate_commit", mutated)]


def offsets_outside_of_the_transaction() -> list[Patch]:
    """Commit consumed offsets immediately, regardless of the transaction's outcome."""

    def mutated(commit: Any, *_: Any) -> Any:
        return commit

    return [(transaction_manager, "transactional", mutated)]


def apply_offsets_of_aborted_transactions() -> list[Patch]:
    """Apply the offsets of aborted transactions."""
    return [(held_records.HeldRecords, "end", lambda self, producer_id, _: _end(self, producer_id, True))]


def read_aborted_records() -> list[Patch]:
    """Hide the list of aborted transactions from `read_committed` consumers."""
    return [
        (assigned_partition, "aborted_in_read", lambda partition, snapshot, offset, end, bytes_max: ([], end))
    ]


def forget_to_hold_offsets() -> list[Patch]:
    """Let a partition's new owner read an offset that an open transaction will change, as before KIP-447."""
    from streamlog.broker.coordinators import group_coordinator

    return [(group_coordinator, "check_stable", lambda *_: None)]


def partitions_not_added_to_the_transaction() -> list[Patch]:
    """Send batches without adding their partitions to the transaction, so that they never get a marker."""
    from streamlog.cluster import dispatching

    return [(dispatching, "not_in_transaction", lambda *_: None)]


def new_coordinator_reverses_a_commit() -> list[Patch]:
    """Make a new coordinator abort a transaction that was already decided as committed."""

    def mutated(value: bytes) -> Any:
        state = _decode(value)
        if state.state is rules.State.PREPARE_COMMIT:
            return msgspec.structs.replace(state, state=rules.State.PREPARE_ABORT)
        return state

    return [(rules, "decode_value", mutated)]


def two_owners_while_a_partition_moves() -> list[Patch]:
    """Assign a moving partition to its new owner before the old one releases it (cooperative protocol)."""

    def mutated(partitions: Any, subscriptions: Any) -> Any:
        claims = {member_id: (member.owned, member.generation) for member_id, member in subscriptions.items()}
        return assignor._StickyBalance(partitions, subscriptions, claims).run()

    hasty = assignor.Assignor("cooperative-sticky", assignor.RebalanceProtocol.COOPERATIVE, mutated)
    return [(assignor, "ASSIGNORS", {**assignor.ASSIGNORS, "cooperative-sticky": hasty})]


def assign_before_the_revocation_is_confirmed() -> list[Patch]:
    """Treat a partition as free as soon as its owner is requested to release it (consumer protocol)."""
    return [(consumer_members.ConsumerMember, "held", property(lambda self: self.assigned))]


_decode = rules.decode_value

TRANSACTION_MUTATIONS = (
    marker_before_the_decision_is_replicated,
    stable_before_the_marker_is_replicated,
    no_fencing,
    commit_of_an_old_generation,
    offsets_outside_of_the_transaction,
    apply_offsets_of_aborted_transactions,
    read_aborted_records,
    forget_to_hold_offsets,
    partitions_not_added_to_the_transaction,
    new_coordinator_reverses_a_commit,
    two_owners_while_a_partition_moves,
    assign_before_the_revocation_is_confirmed,
)
