"""The state machine of one transactional id: the rules of `transaction` as a `Machine` (sans-I/O).

    event --handle--> next state, as a record for `__transaction_state` --apply--> current state

The coordinator that runs the machine (its host) is responsible for completing a prepared transaction. It
sends markers to partitions on any number of brokers, and reports with `MarkersWritten` when they are written.
A rejected event raises an exception.

Source: Kafka TransactionCoordinator.
"""

from collections.abc import Sequence
from typing import Any

from streamlog.core.machine import IMMEDIATE_TOKEN, Decision, Key, Machine, Value
from streamlog.core.transaction import transaction as rules
from streamlog.core.transaction.transaction import State, TransactionState
lazy from streamlog.core.transaction.transaction_events import (
    AddPartitions,
    EndTxn,
    ExpireTransactionalId,
    InitProducerId,
    TransactionEvent,
)

type Change = tuple[TransactionState | None, int | None]
"""The new state (None if the id was deleted), and its open transaction's deadline on the monotonic clock."""


class TransactionMachine(Machine):
    """The state machine of one transactional id."""

    __slots__ = ("deadline_ms", "state", "transactional_id")

    def __init__(self, transactional_id: str) -> None:
        self.transactional_id = transactional_id
        self.state: TransactionState | None = None
        self.deadline_ms: int | None = None

    # -- decisions: these methods do not modify the machine --------------------------------------------------

    def handle(self, event: TransactionEvent, now_ms: int, wall_ms: int) -> Decision[Change]:
        """Return the decision for any event except EndTxn, which `ending` handles."""
        known, name = self.state, self.transactional_id
        kind = type(event)
        if kind is AddPartitions:
            producer_id, producer_epoch = event.producer_id, event.producer_epoch  # type: ignore[union-attr]
            if event.verify_only:  # type: ignore[union-attr]
                rules.check_partitions(known, name, producer_id, producer_epoch, event.partitions)  # type: ignore[union-attr]
                return self.unchanged((producer_id, producer_epoch))
            after = rules.with_partitions(known, name, producer_id, producer_epoch, event.partitions, wall_ms)  # type: ignore[union-attr]
        elif isinstance(event, InitProducerId):
            after = rules.initialized(
                known, event.new_producer_id, event.timeout_ms, wall_ms, event.expected, event.is_remote
            )
        elif isinstance(event, ExpireTransactionalId):
            if known is None or not rules.is_expired(known, event.expiration_ms, wall_ms):
                return self.unchanged(None)  # the id was used again in the meantime
            return Decision([(rules.encode_key(name), None)], [(None, None)], [(IMMEDIATE_TOKEN, None)])
        elif known is None or not known.is_decided:
            return self.unchanged(None)  # MarkersWritten for a completed transaction
        else:
            after = rules.completed(known, wall_ms)
        if after is known:
            return self.unchanged((after.producer_id, after.producer_epoch))
        return self.changed(after, now_ms, wall_ms)

    def unchanged(self, response: object) -> Decision[Change]:
        """Return a decision that only sends a response."""
        return Decision([], [], [(IMMEDIATE_TOKEN, response)])

    def changed(self, after: TransactionState, now_ms: int, wall_ms: int) -> Decision[Change]:
        """Return a decision that stores `after` and responds with its producer id and epoch."""
        state, deadline_ms = after.state, None
        if state is State.ONGOING:
            deadline_ms = now_ms + after.started_ms + after.timeout_ms - wall_ms
        return Decision(
            [(rules.encode_key(self.transactional_id), after)],
            [(after, deadline_ms)],
            [(IMMEDIATE_TOKEN, (after.producer_id, after.producer_epoch))],
            None,
            # Set `uses_reserve` when the transaction is ending, because read_committed consumers are waiting
            # for that.
            state > State.ONGOING,
        )

    def ending(self, event: EndTxn, wall_ms: int, joining: Sequence[AddPartitions] = ()) -> TransactionState:
        """Return the prepared state for an EndTxn, or the current state if it already ended that way.

        The host completes a prepared transaction. `joining` lists the partitions that the producer wrote to
        in the same round of request processing (turn). Those writes have already been validated.
        """
        known, name = self.state, self.transactional_id
        producer_id, epoch = event.producer_id, event.producer_epoch
        for request in joining:
            assert known is not None, name
            known = rules.joined(known, request.partitions, wall_ms)
        if event.offsets and (known is None or known.state is not State.ONGOING):
            is_retry = known is not None and known.producer_epoch - 1 == epoch
            if not is_retry:
                # The transaction has only offsets and no records. Its producer must still be the current one.
                partitions = [("__consumer_offsets", 0)]
                known = rules.with_partitions(known, name, producer_id, epoch, partitions, wall_ms)
                known = rules.without_partitions(known)
        prepared = rules.ending(known, name, producer_id, epoch, event.is_commit, wall_ms, event.keeps_epoch)
        if prepared is None:
            assert known is not None
            return known
        return prepared

    def next_deadline_ms(self) -> int | None:
        return self.deadline_ms

    def on_deadline(self, now_ms: int, wall_ms: int) -> Decision[Change]:
        """Abort the open transaction if it has timed out."""
        if self.deadline_ms is None or self.deadline_ms > now_ms:
            return Decision([], [], [])
        assert self.state is not None, self.transactional_id
        return self.changed(rules.aborting(self.state, wall_ms), now_ms, wall_ms)

    # -- mutators --------------------------------------------------------------------------------------------

    def apply(self, decision: Decision[Change]) -> None:
        if decision.changes:
            self.state, self.deadline_ms = decision.changes[-1]

    def replay(self, key: Key, value: Value, now_ms: int) -> None:
        self.state = None if value is None else rules.decode_value(value)

    def finish_loading(self, now_ms: int, wall_ms: int, can_end: bool) -> None:
        """Set the open transaction's deadline after loading.

        `can_end` means that its producer may still be alive. If not, the transaction times out immediately.
        """
        state = self.state
        if state is not None and state.state is State.ONGOING:
            # The wall clock may have been set back.
            left_ms = min(state.started_ms + state.timeout_ms - wall_ms, state.timeout_ms)
            self.deadline_ms = now_ms + (left_ms if can_end else 0)

    def fork(self) -> Any:
        other = TransactionMachine(self.transactional_id)
        other.state, other.deadline_ms = self.state, self.deadline_ms
        return other
