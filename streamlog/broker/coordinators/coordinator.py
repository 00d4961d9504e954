"""The base class of coordinators, which run state machines stored in the partitions that a broker leads.

    partition led here --first use--> latest value of each key --grouped by name--> machines
    leadership lost --> machines are dropped, parked requests fail

    request --name hash--> shard --> machine decides --> records appended --commit--> applied --> reply
    expired deadline --------------------^

Invariants:
 1. A partition's log is replayed once, by one thread, before any decision is made on it.
 2. All of a machine's requests in the inbox are decided in one turn, and each sees the effects of the earlier
    ones.
 3. A decision is staged before it is written, and only the last value of each key is written. If the
    partition has followers, the decision is written immediately, because the broker's role can change within
    the turn.

A machine is the state machine of one group or transactional id, and a shard holds the machines of one
partition. A turn is one round in which a broker processes its queued requests in one LMDB transaction. A
turn's decisions are kept in a `ShardDraft` until they are committed.

Source: Kafka CoordinatorRuntime.
"""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain, count, islice
from operator import attrgetter
from typing import Any, ClassVar, Final

import msgspec

from streamlog.broker.coordinators.coordinator_shard import (
    CoordinatorShard,
    HostedMachine,
    MachineDraft,
    ShardDraft,
)
from streamlog.broker.coordinators.deadlines import LATE_MS_MAX
from streamlog.broker.partitions.checkpointing import save_fold
from streamlog.broker.turns.barrier import without_turns
from streamlog.core.machine import IMMEDIATE_TOKEN, Decision, TransactionEnded
from streamlog.errors import (
    CoordinatorLoadInProgressError,
    CoordinatorNotAvailableError,
    NotCoordinatorError,
    ReentrantCallError,
    StorageError,
    StreamlogError,
)
from streamlog.format.batch import seal_entries, seal_v2_columns
from streamlog.runtime.clock import connection_clock
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.coordinators.host import Answer
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.broker.partitions.producer_states import observe_data
lazy from streamlog.broker.turns.pending import Pending, Turn
lazy from streamlog.core.coordinator_partition import coordinator_partition
lazy from streamlog.core.replica.leadership import is_readable

REPLICATED_WITHIN_MS: Final = 5_000
"""The time allowed for replicating a record before the client must retry (offsets.commit.timeout.ms)."""


class Coordinator:
    """One kind of coordinator on one broker. Everything except lookups and loading runs inside a turn."""

    topic: ClassVar[str]
    """The internal topic whose partitions store the machines."""
    due_per_turn_max: ClassVar[int] = 256
    """The maximum number of machines whose deadlines one turn handles. The rest wait for the next turn."""
    responses_await_replication: ClassVar[bool] = False
    """Whether responses that write nothing also wait for replication, since they reveal earlier writes."""

    has_only_sessions: ClassVar[bool] = False
    """Whether all deadlines of its machines concern connections, and therefore use `connection_clock`."""

    count: Callable[[ShardDraft], None] | None = None
    """A hook that updates the metrics after a turn's decisions are applied."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._clock = clock = connection_clock(broker.clock) if self.has_only_sessions else broker.clock
        """The clock of the machines."""
        self._time_of: Callable[[Turn], int] = (
            attrgetter("now_ms") if clock is broker.clock else lambda _: clock.monotonic_ms()
        )
        """Returns the time of a turn on that clock."""
        self._shards: dict[int, CoordinatorShard] = {}
        """The loaded shards, by partition number."""
        self._leaving: dict[int, CoordinatorShard] = {}
        self._cached: dict[str, HostedMachine] = {}
        """A cache of the loaded machines that turns have used, by name."""
        self._load_lock = broker.runtime.turn_lock()
        self._next_token = count(1).__next__

    def __repr__(self) -> str:
        return f"{type(self).__name__}({len(self._shards)} partitions)"

    # -- hooks for subclasses --------------------------------------------------------------------------------

    def new_machine(self, name: str) -> Any:
        """Create an empty `core.machine.Machine` for `name`."""
        raise NotImplementedError

    def name_of(self, key: bytes) -> str | None:
        """Return the name of the machine that a record key belongs to, or None for an unknown record type."""
        raise NotImplementedError

    def encode(self, value: Any) -> bytes | None:
        """Encode a record value for writing. Only the last staged value of each key is encoded."""
        encoded: bytes | None = value
        return encoded

    def host(self, name: str, shard: CoordinatorShard) -> HostedMachine:
        """Create a machine and wrap it in a `HostedMachine`, which adds the coordinator's bookkeeping."""
        return HostedMachine(name, self.new_machine(name), shard)

    def on_loaded(self, shard: CoordinatorShard) -> None:
        """Finish loading a shard after its records are replayed and before other threads can see it."""

    def on_unloaded(self, shard: CoordinatorShard) -> None:
        """Clean up after another broker has become the shard's leader. Must be idempotent."""

    def event_when_late(self, late_ms: int) -> object:
        """Return the event that tells a machine that its coordinator was paused, or None if not needed."""
        return None

    def expire(self) -> None:
        """Start expiring unused state, without waiting for the result. Called periodically."""

    def forget_topic(self, topic: str) -> None:
        """Remove the machines' state for a deleted topic, and wait until that is done."""

    # -- lookups, from any thread ----------------------------------------------------------------------------

    def home_of(self, name: str) -> Partition:
        """Return the partition that stores a machine. Raises CoordinatorNotAvailableError."""
        image = self._broker.metadata.image.topics.get(self.topic)
        if image is None:
            raise CoordinatorNotAvailableError(
                f"no coordinator for {name!r}: topic {self.topic} does not exist yet"
            )
        return self._broker.partition(self.topic, coordinator_partition(name, len(image.partitions)))

    def find(self, name: str) -> Any:
        """Return the `HostedMachine` for `name`, or None. Raises NotCoordinatorError."""
        partition = self.home_of(name)
        shard = self.load(partition)
        found = shard.machines.get(name)
        if self._shards.get(partition.number) is not shard:  # unloaded in the meantime
            raise not_coordinator(name, partition)
        return found

    def all(self) -> Iterator[Any]:
        """Iterate over the `HostedMachine` objects of all loaded shards."""
        return chain.from_iterable([list(shard.machines.values()) for shard in list(self._shards.values())])

    @property
    def loaded_count(self) -> int:
        """The number of partitions whose machines are loaded."""
        return len(self._shards)

    @property
    def waiting_count(self) -> int:
        """The number of parked requests, which a later decision will answer."""
        return sum([len(shard.waiting) for shard in list(self._shards.values())])

    def is_waiting(self, pending: Pending) -> bool:
        """Return whether a request is parked until a later decision."""
        return any(pending.token in shard.waiting for shard in list(self._shards.values()))

    def next_deadline_ms(self) -> int | None:
        found = [shard.deadlines.next_ms for shard in list(self._shards.values())]
        first_ms = min([due_ms for due_ms in found if due_ms is not None], default=None)
        if first_ms is None or self._clock is self._broker.clock:
            return first_ms
        return first_ms - self._clock.monotonic_ms() + self._broker.clock.monotonic_ms()

    def check_readable(self, partition: Partition) -> None:
        """Raise CoordinatorLoadInProgressError if a new leader's high watermark is still stale (KIP-207)."""
        leadership = partition.leadership
        if (
            not partition.has_one_replica
            and leadership is not None
            and not is_readable(leadership, partition.state)
        ):
            raise CoordinatorLoadInProgressError(
                f"the new leader of {partition.name} has not determined the high watermark yet; try again"
            )

    # -- loading ---------------------------------------------------------------------------------------------

    def load_all(self) -> None:
        """Load all partitions that this broker leads. Raise the first error only after trying them all."""
        errors: list[StreamlogError] = []
        image = self._broker.image.topics.get(self.topic)
        for number, partition in enumerate(() if image is None else image.partitions):
            if partition.leader == self._broker.id:
                try:
                    self.take_over(self._broker.partition(self.topic, number))
                except StreamlogError as error:
                    errors.append(error)
        if errors:
            raise errors[0]

    def take_over(self, partition: Partition) -> None:
        """Load a partition that this broker leads, and schedule its deadlines."""
        if partition.serves:
            try:
                self.load(partition)
            except NotCoordinatorError:
                return  # leadership was lost again
            if self.next_deadline_ms() is not None:
                self._broker.plan_service()

    def load(self, partition: Partition, leads: bool = False) -> CoordinatorShard:
        """Return a partition's shard, replaying its log on the first call.

        Raises NotCoordinatorError if another broker leads the partition. Pass `leads=True` if the caller has
        already checked that.
        """
        shard = self._shards.get(partition.number)
        if shard is not None:
            return shard
        if self._load_lock._is_owned():
            raise ReentrantCallError(
                "a signal handler or __del__ interrupted this thread while it was loading "
                f"{partition.name}; make the call outside the handler or finalizer"
            )
        # Keep this thread from running turns during the load. A turn run by a finalizer would also process
        # other threads' requests, and they would fail with the error above.
        return without_turns(self._broker, self._load_lock, partial(self._fold, partition, leads))

    def _fold(self, partition: Partition, leads: bool) -> CoordinatorShard:
        shard = self._shards.get(partition.number)
        if shard is None:
            if not (leads or partition.serves):
                raise not_coordinator(self.topic, partition)
            shard = CoordinatorShard(partition, self)
            shard.replay(self._broker.environment, self._clock.monotonic_ms())
            self.on_loaded(shard)
            self._shards[partition.number] = shard
            if len(shard.deadlines):
                self._broker.has_earlier_deadline = True
        return shard

    def unload(self, partition: Partition) -> None:
        """Drop a partition's shard after leadership has moved. Idempotent; called under the turn lock."""
        number = partition.number
        with self._load_lock:  # wait for a load in progress, or its shard would never be dropped
            if number in self._shards:
                self._leaving[number] = self._shards[number]
                del self._shards[number]  # first, so that concurrent lookups notice the unload
                self._cached = {}
            shard = self._leaving.get(number)
            if shard is None:
                return
            shard.refuse_waiting(self._broker.answer, lambda name: not_coordinator(name, partition))
            for hosted in shard.machines.values():
                hosted.is_gone = True
                hosted.notify()
            self.on_unloaded(shard)
            del self._leaving[number]  # last, so that an interrupted call can be repeated

    def make(self, name: str, shard: CoordinatorShard) -> Any:
        """Create and host a machine, or return the existing one if another thread created it first."""
        return shard.machines.setdefault(name, self.host(name, shard))

    def close(self, refusal: StreamlogError, answer: Answer) -> None:
        """Fail all parked requests with `refusal`, because no more turns will run."""
        for shard in self._shards.values():
            shard.refuse_waiting(answer, lambda name: refusal)
            shard.deadlines.clear()

    # -- deciding --------------------------------------------------------------------------------------------

    def decide(self, turn: Turn, pending: Pending, request: Any) -> object:
        """Pass a request to its machine. May return DEFER."""
        try:
            staged = self.staged(turn, request.name)
        except StorageError as error:  # an unreadable shard fails only this request, not the turn
            turn.fail(pending, error)
            return None
        return self.decide_event(turn, staged, pending, request.event)

    def decide_event(self, turn: Turn, staged: MachineDraft, pending: Pending, event: Any) -> object:
        """Have the machine handle an event, and stage the decision. May return DEFER."""
        decision = staged.machine.handle(self.with_token(pending, event), self._time_of(turn), turn.wall_ms)
        self.stage(turn, staged, decision, pending)
        return None

    def with_token(self, pending: Pending, event: Any, **changes: Any) -> Any:
        """If the event has a token field, fill it in. The token matches a later reply to its request."""
        if not hasattr(event, "token"):
            return event
        if not pending.token:
            pending.token = self._next_token()
        return msgspec.structs.replace(event, token=pending.token, **changes)

    def staged(self, turn: Turn, name: str) -> MachineDraft:
        """Return a machine with this turn's decisions applied. Raises NotCoordinatorError, StorageError."""
        hosted = self._cached.get(name)
        if hosted is None or self._broker.replication is not None:
            hosted = self._led(turn, name)
        shard = hosted.shard
        return (turn.shard_drafts.get(shard) or self._begin(turn, shard)).staged(hosted)

    def _led(self, turn: Turn, name: str) -> HostedMachine:
        """Check that this broker coordinates `name` in this turn, and return or create its machine."""
        partition = self.home_of(name)
        if self._broker.replication is not None:
            self._broker.replication.check_coordinates(turn, partition)
        shard = self.load(partition, leads=True)
        hosted: HostedMachine = shard.machines.get(name) or self.make(name, shard)
        self._cached[name] = hosted
        return hosted

    def drop(self, hosted: HostedMachine) -> None:
        """Remove an unused machine, and notify its watchers so that they look it up again."""
        self._cached.pop(hosted.name, None)
        hosted.shard.machines.pop(hosted.name, None)
        hosted.is_gone = True
        hosted.notify()

    def _draft(self, turn: Turn, shard: CoordinatorShard) -> ShardDraft:
        return turn.shard_drafts.get(shard) or self._begin(turn, shard)

    def _begin(self, turn: Turn, shard: CoordinatorShard) -> ShardDraft:
        draft = ShardDraft(shard)
        turn.shard_drafts[shard] = draft
        turn.effects.append(draft.apply)
        if self.count is not None:
            turn.counts.append(partial(self.count, draft))
        return draft

    def ask(self, turn: Turn, name: str, event: Any) -> None:
        """Decide and stage an event that another request in this turn depends on. Raises if rejected."""
        staged, decision = self.consider(turn, name, event)
        self.stage(turn, staged, decision, None)

    def consider(self, turn: Turn, name: str, event: Any) -> tuple[MachineDraft, Decision[Any]]:
        """Return the decision on an event that is part of another request, but do not stage it.

        Raises the machine's error if it rejects the event.
        """
        staged = self.staged(turn, name)
        decision = staged.machine.handle(event, self._time_of(turn), turn.wall_ms)
        for _, answer in decision.replies:
            if isinstance(answer, StreamlogError):
                raise answer
        return staged, decision

    def stage(
        self, turn: Turn, staged: MachineDraft, decision: Decision[Any], requester: Pending | None
    ) -> None:
        """Stage a decision in this turn, and queue its replies.

        `requester` is the request that caused the decision. It is parked if the decision does not answer it.
        """
        broker = self._broker
        shard = staged.hosted.shard
        draft = turn.shard_drafts[shard]
        if decision.records:
            if turn.transaction is None:
                if decision.uses_reserve:
                    broker.begin_with_reserve(turn)
                else:
                    broker.transaction(turn)
            if decision.producer is None:
                draft.records.update(decision.records)
            else:
                self.write(turn, draft)
                draft.records.update(decision.records)
                self.write(turn, draft, decision.producer)
        staged.decisions.append(decision)
        end_offset = -1 if broker.replication is None else self._write_immediately(turn, draft, decision)
        for token, answer in decision.replies:
            if token == IMMEDIATE_TOKEN or (requester is not None and token == requester.token):
                pending = requester
                requester = None
            else:
                pending = draft.release(token)
            if pending is None:
                continue
            if isinstance(answer, BaseException):
                turn.replies.append((pending, None, answer))
            elif end_offset < 0:
                turn.replies.append((pending, answer, None))
            else:
                self._answer_replicated(turn, pending, answer, shard.partition, end_offset)
        if requester is not None:
            if requester.token:
                draft.waiting[requester.token] = requester
            else:
                turn.reply(requester, None)  # this event has no reply

    def _write_immediately(self, turn: Turn, draft: ShardDraft, decision: Decision[Any]) -> int:
        """Write the staged records now. Return the offset that replies must wait for, or -1 if none."""
        self.write(turn, draft)
        partition = draft.shard.partition
        state = turn.partition_drafts.get(partition) or partition.state
        waits = (
            decision.records or decision.awaits_replication or self.responses_await_replication
        ) and state.high_watermark < state.log_end_offset
        return state.log_end_offset if waits else -1

    def _answer_replicated(
        self, turn: Turn, pending: Pending, answer: object, partition: Partition, end_offset: int
    ) -> None:
        assert self._broker.replication is not None
        waiting = [(partition, end_offset, -1)]
        acknowledgements = self._broker.replication.acknowledgements
        acknowledgements.park(turn, pending, answer, waiting, REPLICATED_WITHIN_MS)

    def write(self, turn: Turn, draft: ShardDraft, producer: tuple[int, int] | None = None) -> None:
        """Append the staged records to the partition.

        If `producer` is given, they are part of its transaction and take effect with its marker (KIP-447).
        """
        records = draft.records
        if not records:
            return
        draft.records = {}
        partition = draft.shard.partition
        keys = list(records)
        values = list(map(self.encode, records.values()))
        if producer is None:
            partition.draft(turn).append(turn, seal_entries(keys, values, turn.wall_ms))
        else:
            # The coordinator writes on the client's behalf, so, as in Kafka, sequences are not checked.
            batch = seal_v2_columns(
                keys,
                values,
                timestamps=turn.wall_ms,
                producer_id=producer[0],
                producer_epoch=producer[1],
                base_sequence=0,
                transactional=True,
            )
            written = partition.draft(turn)
            observe_data(written, batch, written.append(turn, batch))
        draft.record_count += len(keys)
        if not partition.has_one_replica:
            draft.unreplicated_end = turn.partition_drafts[partition].log_end_offset

    def end_transaction(self, turn: Turn, partition: Partition, producer_id: int, is_commit: bool) -> None:
        """Commit or discard a transaction's pending records, just before its marker is staged here."""
        draft = self._draft(turn, self.load(partition, leads=True))
        self.write(turn, draft)  # staged records must precede the marker
        if not partition.has_one_replica:
            draft.unreplicated_end = (
                turn.partition_drafts.get(partition) or partition.state
            ).log_end_offset + 1
        ended: Decision[Any] = Decision([], [TransactionEnded(producer_id, is_commit)], [])
        for name in [*draft.shard.machines]:
            staged = draft.machines.get(name)
            if staged is not None:
                staged.catch_up()
            machine = draft.shard.machines[name].machine if staged is None else staged.machine
            if machine.holds(producer_id):
                draft.staged(draft.shard.machines[name]).decisions.append(ended)

    # -- time ------------------------------------------------------------------------------------------------

    def on_tick(self, turn: Turn) -> None:
        """Handle the machines whose deadlines have passed.

        Decisions without records go first, so that a full disk cannot block them. The others follow in the
        next tick.
        """
        now_ms = self._time_of(turn)
        shards = self._shards.values()
        due = [
            shard for shard in shards if (due_ms := shard.deadlines.next_ms) is not None and due_ms <= now_ms
        ]
        if not due:
            return
        late_ms = now_ms - min([shard.deadlines.next_ms or now_ms for shard in due])
        late = self.event_when_late(late_ms) if late_ms > LATE_MS_MAX else None
        if late is not None:
            for staged in self._may_decide(
                turn, [(shard, list(shard.machines)) for shard in self._shards.values()]
            ):
                self.stage(turn, staged, staged.machine.handle(late, now_ms, turn.wall_ms), None)
        else:
            found = list(islice(self._decided(turn, due, now_ms), self.due_per_turn_max))
            for staged, decision in [entry for entry in found if not entry[1].records] or found:
                self.stage_due(turn, staged, decision)
        for shard in self._shards.values() if late is not None else due:
            turn.effects.append(partial(shard.deadlines.reschedule, now_ms, shard.machines))

    def stage_due(self, turn: Turn, staged: MachineDraft, decision: Decision[Any]) -> None:
        """Stage a decision that was triggered by a deadline."""
        self.stage(turn, staged, decision, None)

    def _decided(
        self, turn: Turn, due: list[CoordinatorShard], now_ms: int
    ) -> Iterator[tuple[MachineDraft, Decision[Any]]]:
        """Yield the non-empty decisions of the machines whose deadlines have passed."""
        for staged in self._may_decide(turn, [(shard, shard.deadlines.due(now_ms)) for shard in due]):
            decision = staged.machine.on_deadline(now_ms, turn.wall_ms)
            if not decision.is_empty:
                yield staged, decision

    def _may_decide(self, turn: Turn, names: list[tuple[CoordinatorShard, Any]]) -> Iterator[MachineDraft]:
        """Yield the machines with no decision in this turn, skipping shards this broker no longer leads."""
        for shard, some in names:
            partition = shard.partition
            if not partition.has_one_replica and partition.draft(turn).leadership is None:
                continue
            draft = self._draft(turn, shard)
            for name in some:
                staged = draft.machines.get(name)
                is_untouched = staged is None or not (staged.decisions or staged.postponed)
                if is_untouched and name in shard.machines:
                    yield draft.staged(shard.machines[name])

    # -- checkpoints -----------------------------------------------------------------------------------------

    def save_overdue(self) -> int:
        """Write the checkpoints that are due, and return how many were written.

        Call this outside of turns, from one thread at a time.
        """
        saved = 0
        for shard in [shard for shard in list(self._shards.values()) if shard.is_overdue]:
            shard.is_overdue = False
            keys = save_fold(self._broker, self.topic, shard.partition.number)
            if keys is not None:
                shard.keys_saved = keys
                saved += 1
        return saved


def not_coordinator(name: str, partition: Partition) -> NotCoordinatorError:
    message = (
        f"not the coordinator for {name!r}: the coordinator is broker {partition.leader_id}, the leader of "
        f"{partition.name}"
    )
    return NotCoordinatorError(message, group_id=name, leader=partition.leader_id)
