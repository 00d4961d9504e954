"""The transaction coordinator, which runs `core.transaction` and stores its state in `__transaction_state`.

    AddPartitions (dispatcher or Produce) --+
    InitProducerId, EndTxn -----------------+--> TransactionMachine --> prepared --markers--> complete

The shared logic is in `coordinator`. This module adds the completion of transactions, which involves every
partition that a transaction wrote to. If those partitions and the coordinator's own exist only on this
broker, one LMDB commit writes the markers, the offsets and the transactional id's final state. No Prepare
record is written, so a crash cannot leave the transaction half completed. Otherwise the Prepare record is
replicated first, and `marker_sender` does the rest.

A transaction left open by a process that died blocks read_committed consumers. It is aborted as soon as its
`__transaction_state` partition is loaded, which `housekeeping` does at startup.

Sources: Kafka TransactionCoordinator, TransactionStateManager.
"""

from functools import partial
from typing import Any, Final

import msgspec

from streamlog.broker.coordinators.coordinator import Coordinator
from streamlog.broker.coordinators.marker_sender import DecidedTransaction, MarkerSender
from streamlog.broker.requests.api import GroupRequest, TransactionRequest
from streamlog.broker.turns.pending import DEFER, Pending, Turn
from streamlog.core.cluster.cluster_image import TRANSACTION_STATE_TOPIC
from streamlog.core.transaction import transaction as rules
from streamlog.core.transaction.transaction import State, TransactionState
from streamlog.core.transaction.transaction_machine import TransactionMachine
from streamlog.errors import (
    ConcurrentTransactionsError,
    CoordinatorNotAvailableError,
    InvalidTransactionTimeoutError,
    NotCoordinatorError,
    NotEnoughReplicasError,
    StreamlogError,
    TransactionAbortableError,
    UnknownTopicOrPartitionError,
)
from streamlog.format.batch import ControlType, control_batch
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.coordinators.coordinator_shard import (
    CoordinatorShard,
    HostedMachine,
    MachineDraft,
    ShardDraft,
)
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.broker.partitions.transaction_markers import append_marker
lazy from streamlog.core.coordinator_partition import coordinator_partition
lazy from streamlog.core.machine import Decision
lazy from streamlog.core.transaction.transaction_events import (
    AddPartitions,
    EndTxn,
    ExpireTransactionalId,
    InitProducerId,
    MarkersWritten,
)

EXPIRED_PER_CHECK_MAX: Final = 1_000
ABORT_RETRY_MS: Final = 10_000
"""The retry interval for a transaction that cannot be aborted, because a partition is corrupt or the ISR too small."""


class TransactionCoordinator(Coordinator):
    """The transactional ids that one broker coordinates. Everything except lookups runs inside a turn."""

    topic = TRANSACTION_STATE_TOPIC
    due_per_turn_max = 64
    responses_await_replication = True

    def __init__(self, broker: Broker) -> None:
        super().__init__(broker)
        self.marker_sender = MarkerSender(broker)

    # -- lookups, from any thread ----------------------------------------------------------------------------

    def states(self) -> dict[str, TransactionState]:
        """Return the latest state of each loaded id. It may be unreplicated, so clients must not see it."""
        return {
            transaction.name: transaction.machine.state
            for transaction in self.all()
            if transaction.machine.state is not None
        }

    def replicated_states(self) -> dict[str, TransactionState]:
        """Return the replicated state of every transactional id that this broker coordinates.

        Raises CoordinatorLoadInProgressError if a new leader does not yet know which records are replicated.
        """
        self.load_all()
        for shard in list(self._shards.values()):
            self.check_readable(shard.partition)
        found = {
            transaction.name: transaction.replicated(lambda machine: machine.state)
            for transaction in self.all()
        }
        return {name: state for name, state in sorted(found.items()) if state is not None}

    def check_coordinates(self, transactional_id: str) -> None:
        """Raise NotCoordinatorError unless this broker coordinates the transactional id."""
        broker = self._broker
        image = broker.image.topics.get(self.topic)
        if image is not None:
            number = coordinator_partition(transactional_id, len(image.partitions))
            if image.partitions[number].leader == broker.id and broker.partition(self.topic, number).serves:
                return self.check_readable(broker.partition(self.topic, number))
        raise NotCoordinatorError(
            f"broker {broker.id} is not the coordinator for transactional_id {transactional_id!r}; use "
            "FindCoordinator to locate it",
            transactional_id=transactional_id,
        )

    def expire(self) -> None:
        """Start deleting the transactional ids that have been idle for too long."""
        wall_ms = self._broker.runtime.clock.wall_ms()
        expiration_ms = self._broker.config.transactional_id_expiration_ms
        found = [
            transaction.name
            for transaction in self.all()
            if transaction.machine.state is None
            or rules.is_expired(transaction.machine.state, expiration_ms, wall_ms)
        ]
        for transactional_id in found[:EXPIRED_PER_CHECK_MAX]:
            self._broker.post(TransactionRequest(transactional_id, ExpireTransactionalId(expiration_ms)))

    # -- deciding --------------------------------------------------------------------------------------------

    def new_machine(self, name: str) -> TransactionMachine:
        return TransactionMachine(name)

    def name_of(self, key: bytes) -> str | None:
        return rules.decode_key(key)

    def encode(self, value: Any) -> bytes | None:
        if value is None:
            return None
        if value.partitions:  # an open or prepared transaction
            value.check_invariants()
        return rules.encode_value(value)

    def decide_event(self, turn: Turn, staged: MachineDraft, pending: Pending, event: Any) -> object:
        kind = type(event)
        if kind is EndTxn:
            return self._end(turn, staged, pending, event)
        if staged.postponed:
            self._decide_postponed(turn, staged)
            staged.catch_up()  # An abort must include the partition that was added last.
        if kind is MarkersWritten:
            self._note_markers(turn, staged, pending, event)
        elif kind is not InitProducerId or self._abort_previous(turn, staged, pending, event):
            decision = staged.machine.handle(event, turn.now_ms, turn.wall_ms)
            if decision.records:
                self._check_min_isr(turn, staged)
            self.stage(turn, staged, decision, pending)
            if kind is ExpireTransactionalId:
                turn.effects.append(partial(self._forget, staged.hosted))
        return None

    def _check_min_isr(self, turn: Turn, staged: MachineDraft) -> None:
        """Reject a change that cannot be replicated now, so that it does not take effect after its request has failed."""
        if self._broker.replication is not None:
            try:
                self._broker.replication.check_leads(turn, staged.hosted.partition.draft(turn), -1)
            except NotEnoughReplicasError as error:
                raise CoordinatorNotAvailableError(
                    f"transactions are unavailable, because {staged.hosted.partition.name} has too few in-sync "
                    "replicas; start another broker, or open the cluster with a lower transaction_state_log_min_isr",
                    transactional_id=staged.hosted.name,
                ) from error

    def ask(self, turn: Turn, name: str, event: AddPartitions) -> None:
        """Add the partition of a Produce request to its transaction.

        Without replication, the event is validated now but staged later in the turn. If the transaction ends
        in the same turn, its Ongoing state is then never written.
        """
        if self._broker.replication is not None:
            return super().ask(turn, name, event)
        staged = self.staged(turn, name)
        rules.writing(staged.machine.state, name, event.producer_id, event.producer_epoch)
        staged.postponed.append(event)
        return None

    def _decide_postponed(self, turn: Turn, staged: MachineDraft) -> None:
        events = staged.postponed
        staged.postponed = []
        for event in events:
            staged.catch_up()
            self.stage(turn, staged, staged.machine.handle(event, turn.now_ms, turn.wall_ms), None)

    def write(self, turn: Turn, draft: ShardDraft, producer: tuple[int, int] | None = None) -> None:
        for staged in draft.machines.values():
            if staged.postponed:
                self._decide_postponed(turn, staged)
        Coordinator.write(self, turn, draft, producer)

    def _forget(self, hosted: HostedMachine) -> None:
        if hosted.machine.state is None:
            self.drop(hosted)

    def _abort_previous(
        self, turn: Turn, staged: MachineDraft, pending: Pending, event: InitProducerId
    ) -> bool:
        """Abort the previous producer's open transaction. Return False if the new producer must retry."""
        allowed_ms = self._broker.config.transaction_max_timeout_ms
        if not 0 < event.timeout_ms <= allowed_ms:
            message = (
                f"invalid transaction_timeout_ms={event.timeout_ms}: expected 1 to {allowed_ms} "
                "(transaction.max.timeout.ms)"
            )
            raise InvalidTransactionTimeoutError(message, timeout_ms=event.timeout_ms, allowed_ms=allowed_ms)
        machine = staged.machine
        name = staged.hosted.name
        if event.expected is not None:
            rules.check_expected(machine.state, name, event.expected)
        if machine.state is None or machine.state.state is not State.ONGOING:
            return True
        self._check_min_isr(turn, staged)
        self._complete_prepared(turn, staged, rules.aborting(machine.state, turn.wall_ms), None)
        staged.catch_up()
        if not staged.machine.state.is_decided:
            return True
        turn.fail(
            pending,
            ConcurrentTransactionsError(f"the previous transaction of {name!r} is still being aborted"),
        )
        return False

    def _commit_offsets(self, turn: Turn, transactional_id: str, event: EndTxn) -> None:
        """Commit a consumer's offsets together with the transaction.

        If the group rejects them (unknown member, stale generation), its error is raised and nothing is
        written.
        """
        if self._broker.replication is not None:
            raise TransactionAbortableError(
                f"the transaction of {transactional_id!r} is aborted because replication was started, for "
                "example by adding a broker, while it was open"
            )
        groups = self._broker.coordinators.of(GroupRequest)
        decided = [groups.consider(turn, group_id, commit) for group_id, commit in event.offsets]
        for staged, decision in decided:
            groups.stage(turn, staged, decision, None)

    # -- ending a transaction --------------------------------------------------------------------------------

    def _end(self, turn: Turn, staged: MachineDraft, pending: Pending, event: EndTxn) -> object:
        """Handle a producer's EndTxn request. May return DEFER."""
        machine = staged.machine
        prepared = machine.ending(event, turn.wall_ms, staged.postponed)
        if prepared is machine.state:
            answer = prepared.producer_id, prepared.producer_epoch
            self.stage(turn, staged, machine.unchanged(answer), pending)
            return None
        self._check_min_isr(turn, staged)
        if event.is_commit:
            if not are_written(turn, event.after):
                return DEFER
            if event.offsets:
                self._commit_offsets(turn, staged.hosted.name, event)
        staged.postponed = []
        self._complete_prepared(turn, staged, prepared, pending)
        return None

    def _complete_prepared(
        self, turn: Turn, staged: MachineDraft, prepared: TransactionState, requester: Pending | None
    ) -> None:
        """Complete a prepared transaction, within this turn if no other broker is involved."""
        home = staged.hosted.shard.partition
        written = self._written_here(turn, home, prepared)
        if written is None:
            return self._begin_completing(turn, staged, prepared, requester)
        kind = ControlType.COMMIT if prepared.state is State.PREPARE_COMMIT else ControlType.ABORT
        coordinator_epoch = home.state.leader_epoch
        marker = control_batch(
            kind,
            producer_id=prepared.producer_id,
            producer_epoch=prepared.producer_epoch,
            timestamp=turn.wall_ms,
            coordinator_epoch=coordinator_epoch,
        )
        for partition in written:
            append_marker(turn, partition, marker, kind, coordinator_epoch)
        after = rules.completed(prepared, turn.wall_ms)
        return self.stage(turn, staged, staged.machine.changed(after, turn.now_ms, turn.wall_ms), requester)

    def _written_here(self, turn: Turn, home: Partition, state: TransactionState) -> list[Partition] | None:
        """Return the transaction's partitions that still exist, if this broker has their only replicas.

        Returns None if any of them, or the coordinator's partition `home`, involves another broker.
        If a partition fails to load, its error is raised and nothing is written.
        """
        broker = self._broker
        found = []
        for topic, number in state.partitions:
            if broker.replication is not None and not self._is_sole_replica(topic, number):
                return None
            try:
                found.append(broker.partition(topic, number))
            except UnknownTopicOrPartitionError:
                continue  # deleted in the meantime
        if broker.replication is not None:
            for partition in (home, *found):
                if not (partition.serves and partition.draft(turn).has_one_replica):
                    return None
        return found

    def _is_sole_replica(self, topic: str, number: int) -> bool:
        """Return whether no other broker has a replica of the partition."""
        image = self._broker.metadata.image.topics.get(topic)
        is_gone = image is None or number >= len(image.partitions)
        return is_gone or image.partitions[number].replicas == (self._broker.id,)  # type: ignore[union-attr]

    def _begin_completing(
        self, turn: Turn, staged: MachineDraft, prepared: TransactionState, requester: Pending | None
    ) -> None:
        """Write the Prepare record and start sending markers.

        `requester` gets a response when the transaction is complete or its wait times out.
        """
        if requester is not None and not requester.token:
            requester.token = self._next_token()
        decision = staged.machine.changed(prepared, turn.now_ms, turn.wall_ms)
        self.stage(turn, staged, msgspec.structs.replace(decision, replies=[]), requester)
        home = staged.hosted.partition
        end_offset = turn.partition_drafts[home].log_end_offset
        completing = DecidedTransaction(staged.hosted.name, prepared, home, end_offset, turn.now_ms)
        if requester is not None:
            completing.hold(requester, requester.request.event.wait_ms, turn.now_ms)  # type: ignore[attr-defined]
        self.marker_sender.begin(turn, completing)

    def _note_markers(
        self, turn: Turn, staged: MachineDraft, pending: Pending, event: MarkersWritten
    ) -> None:
        """Record confirmed markers, and complete the transaction after the last one."""
        completing = self.marker_sender.written(turn, staged.hosted.name, event)
        if completing is not None:
            decision = staged.machine.handle(event, turn.now_ms, turn.wall_ms)
            self.stage(turn, staged, decision, None)
            self._answer(turn, completing)
            turn.effects.append(partial(self.marker_sender.forget, completing))
        turn.reply(pending, None)

    def _answer(self, turn: Turn, completing: DecidedTransaction) -> None:
        """Answer the transaction's EndTxn request, if one is waiting."""
        requester = completing.requester
        if requester is not None:
            turn.reply(requester, completing.answer)
            turn.effects.append(partial(self._unpark, completing, requester.token))

    def _unpark(self, completing: DecidedTransaction, token: int) -> None:
        shard = self._shards.get(completing.partition.number)
        if shard is not None:
            shard.waiting.pop(token, None)
        completing.requester = None

    # -- time ------------------------------------------------------------------------------------------------

    def next_deadline_ms(self) -> int | None:
        found = super().next_deadline_ms(), self.marker_sender.next_deadline_ms()
        return min([due_ms for due_ms in found if due_ms is not None], default=None)

    def on_tick(self, turn: Turn) -> None:
        """Abort transactions that timed out or whose process has exited, and resend markers."""
        super().on_tick(turn)
        for completing in self.marker_sender.on_tick(turn):
            self._answer(turn, completing)

    def stage_due(self, turn: Turn, staged: MachineDraft, decision: Decision[Any]) -> None:
        aborted = decision.changes[-1][0]
        try:
            self._check_min_isr(turn, staged)
            self._written_here(turn, staged.hosted.partition, aborted)
        except StreamlogError:
            postponed = staged.machine.state, turn.now_ms + ABORT_RETRY_MS
            self.stage(turn, staged, msgspec.structs.replace(decision, records=[], changes=[postponed]), None)
        else:
            self._complete_prepared(turn, staged, aborted, None)

    # -- loading ---------------------------------------------------------------------------------------------

    def on_loaded(self, shard: CoordinatorShard) -> None:
        clock = self._broker.runtime.clock
        metadata = self._broker.metadata
        now_ms = clock.monotonic_ms()
        wall_ms = clock.wall_ms()
        end_offset = shard.partition.state.log_end_offset
        for name, hosted in shard.machines.items():
            state = hosted.machine.state
            # The producer can still end its transaction only if it is a network client or has used the id
            # since the cluster was opened. Otherwise its process has exited, and the transaction is aborted.
            hosted.machine.finish_loading(
                now_ms, wall_ms, state.is_remote or name in metadata.transactional_ids
            )
            hosted.publish()
            if state.is_decided:
                self.marker_sender.resume(
                    DecidedTransaction(name, state, shard.partition, end_offset, now_ms)
                )

    def on_unloaded(self, shard: CoordinatorShard) -> None:
        self.marker_sender.unload(shard.partition)


def are_written(turn: Turn, produces: tuple[Pending, ...]) -> bool:
    """Return whether all these Produce requests have a reply. Raises TransactionAbortableError on failure."""
    for produce in produces:
        if produce.done:
            results = produce.reply
            error = produce.error
        else:
            for request, results, error in turn.replies:  # noqa: B007
                if request is produce:
                    break
            else:
                return False
        if error is None:
            for produced in results:
                error = error or produced.error
        if error is not None:
            raise TransactionAbortableError(
                "records of this transaction could not be written, so it is aborted"
            )
    return True
