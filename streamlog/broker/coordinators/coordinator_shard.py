"""One partition of a coordinator's topic (a shard), and the uncommitted changes to it (a draft).

    log --replay--> CoordinatorShard: the machines that hash to it, their parked requests and their deadlines
    turn --stage--> ShardDraft: decisions, by machine --commit--> `ShardDraft.apply`

A machine is the state machine of one group or transactional id. A turn is one round in which a broker
processes its queued requests in one LMDB transaction. A parked request is one that waits for a later
decision, such as a JoinGroup.

Invariants:
 1. A machine changes only while its shard is loading or in `ShardDraft.apply`, which is an effect of a
    committed turn. Parked requests, deadlines and counters change with it, so a discarded turn loses none of
    them.
 2. A parked request is answered exactly once, by the later decision that replies to its token.
 3. If a partition has followers, a machine's state becomes visible only after its records are replicated
    (`HostedMachine.replicated`). An isolated leader keeps making decisions, and those will be lost.

Sources: Kafka CoordinatorShard, SnapshottableCoordinator.
"""

from collections.abc import Callable
from typing import Any, Final

import msgspec

from streamlog.broker.coordinators.deadlines import Deadlines
from streamlog.broker.partitions.log_fold import LogFold
from streamlog.broker.turns.watching import Watched
from streamlog.storage.fold_checkpoints import load_fold
lazy from streamlog.broker.coordinators.host import Answer
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.broker.turns.pending import Pending
lazy from streamlog.core.machine import Decision
lazy from streamlog.errors import StreamlogError
lazy from streamlog.storage.env import Environment

CHECKPOINT_EVERY_RECORDS: Final = 4096


class CoordinatorShard:
    """A coordinator's state for one partition. It exists only while this broker leads the partition."""

    __slots__ = (
        "coordinator",
        "deadlines",
        "is_overdue",
        "keys_saved",
        "machines",
        "partition",
        "unsaved_records",
        "waiting",
    )

    def __init__(self, partition: Partition, coordinator: Any) -> None:
        self.coordinator = coordinator
        """The `Coordinator` that owns the shard."""
        self.partition = partition
        self.machines: dict[str, Any] = {}
        """The `HostedMachine` for each name."""
        self.deadlines = Deadlines(partition.home)
        self.waiting: dict[int, Pending] = {}
        """The parked requests, by token."""
        self.keys_saved = 0
        """The number of keys in the checkpoint."""
        self.unsaved_records = 0
        """The number of records written since the checkpoint."""
        self.is_overdue = False
        """Whether a new checkpoint is due."""

    def __repr__(self) -> str:
        return f"CoordinatorShard({self.partition.name}, {len(self.machines)} machines, {len(self.waiting)} waiting)"

    def replay(self, environment: Environment, now_ms: int) -> None:
        """Rebuild the machines from the checkpoint and the log after it. Raises CorruptRecordError."""
        state = self.partition.state
        fold = LogFold(self.partition.log_id)
        with environment.snapshot() as snapshot:
            pieces = load_fold(snapshot, fold.log_id)
        fold.start(pieces)
        self.keys_saved = len(fold.latest)
        begun = max(fold.offset, state.log_start_offset)
        fold.offset = begun
        for _ in fold.follow(environment, state.log_end_offset):
            pass
        self.unsaved_records = fold.offset - begun
        for key, value in fold.latest.items():
            machine = self._machine_of(key)
            if machine is not None:
                machine.replay(key, value, now_ms)
        for producer_id, key, held in fold.held.remaining():
            machine = self._machine_of(key)
            if machine is not None:
                machine.hold(producer_id, [(key, held)])

    def note_written(self, record_count: int) -> None:
        """Count written records, and request a checkpoint when one is due.

        One is due once the count reaches both `CHECKPOINT_EVERY_RECORDS` and the number of keys in the last
        checkpoint.
        """
        self.unsaved_records += record_count
        if self.unsaved_records >= max(CHECKPOINT_EVERY_RECORDS, self.keys_saved):
            self.unsaved_records = 0
            self.is_overdue = True
            self.partition.home.on_checkpoint_due()

    def refuse_waiting(self, answer: Answer, refusal: Callable[[str], StreamlogError]) -> None:
        """Fail all parked requests. `refusal` returns the error for a machine name."""
        while True:
            token, pending = next(iter(self.waiting.items()), (0, None))
            if pending is None:
                return
            answer(pending, None, refusal(pending.request.name))  # type: ignore[attr-defined]
            del self.waiting[token]  # last, so that an interrupted call answers the request again

    def _machine_of(self, key: bytes) -> Any:
        """Return the machine that a record key belongs to, or None for an unknown record type."""
        name = self.coordinator.name_of(key)
        return (
            None if name is None else (self.machines.get(name) or self.coordinator.make(name, self)).machine
        )


class HostedMachine(Watched):
    """A state machine and the coordinator's bookkeeping for it. Watchers are notified of relevant changes."""

    __slots__ = ("_unreplicated", "is_gone", "machine", "name", "scheduled_ms", "shard")

    def __init__(self, name: str, machine: Any, shard: CoordinatorShard) -> None:
        super().__init__()
        self.name = name
        self.machine = machine
        self.shard = shard
        # The time of the machine's entry in `Deadlines`. The actual deadline may be later, which is detected
        # when the entry comes due.
        self.scheduled_ms: int | None = None
        self.is_gone = False
        """Whether the machine was dropped or has moved to another broker."""
        self._unreplicated: list[tuple[int, Any]] = []

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r})"

    @property
    def partition(self) -> Partition:
        return self.shard.partition

    def publish(self) -> None:
        """Update the deadline after the machine has changed. This method is idempotent."""
        self.shard.deadlines.note(self)

    # -- replicated state ------------------------------------------------------------------------------------

    def note_unreplicated(self, end_offset: int) -> None:
        """Keep a copy of the current state until the records up to `end_offset` are replicated."""
        mark = self.partition.state.high_watermark
        kept = [entry for entry in self._unreplicated if entry[0] > mark]
        if not kept or kept[-1][0] != end_offset:
            kept.append((end_offset, self.machine.fork()))
        self._unreplicated = kept

    def replicated[AnswerT](self, question: Callable[[Any], AnswerT]) -> AnswerT:
        """Call `question` with the machine's latest replicated state. Safe to call from any thread."""
        # Read the high watermark first. The result may then miss a change that is replicated in the meantime,
        # but it never includes one that could be rolled back.
        mark = self.partition.state.high_watermark
        newest = question(self.machine)
        for end_offset, before in self._unreplicated:
            if end_offset > mark:
                return question(before)
        return newest


class MachineDraft(msgspec.Struct, eq=False):
    """A turn's decisions about one machine."""

    hosted: Any
    committed: Any
    """The machine as it was before the turn."""
    machine: Any
    """The machine with this turn's decisions applied, which handles the next event."""
    decisions: "list[Decision[Any]]" = []
    applied_count: int = 0
    postponed: list[Any] = []
    """Events that were validated but not staged yet. They are staged before the next event or write."""

    def catch_up(self) -> None:
        if self.decisions and self.machine is self.committed:
            self.machine = self.machine.fork()
        for decision in self.decisions[self.applied_count :]:
            self.machine.apply(decision)
            self.applied_count += 1


class ShardDraft(msgspec.Struct, eq=False):
    """A turn's decisions about the machines of one shard."""

    shard: CoordinatorShard
    machines: dict[str, MachineDraft] = {}
    records: dict[bytes, Any] = {}
    """The staged records that have not been written yet, with only the latest value of each key."""
    record_count: int = 0
    """The number of records written."""
    unreplicated_end: int = -1
    """The end offset of the written records if they must be replicated to take effect, or -1."""
    waiting: "dict[int, Pending]" = {}
    answered: list[int] = []

    def staged(self, hosted: HostedMachine) -> MachineDraft:
        """Return a machine's draft, with all of this turn's decisions so far applied."""
        name = hosted.name
        machines = self.machines
        staged = machines.get(name)
        if staged is None:
            staged = MachineDraft(hosted, hosted.machine, hosted.machine)
            machines[name] = staged
        elif len(staged.decisions) > staged.applied_count:
            staged.catch_up()
        return staged

    def release(self, token: int) -> Pending | None:
        """Unpark and return the request with this token, so that this turn can answer it."""
        pending = self.waiting.pop(token, None)
        if pending is None:
            pending = self.shard.waiting.get(token)
            self.answered.append(token)
        return pending

    def apply(self) -> None:
        """Apply the draft to the shard, as an effect of the committed turn. This method is idempotent."""
        shard = self.shard
        end_offset = self.unreplicated_end
        for staged in self.machines.values():
            decisions = staged.decisions
            if decisions:
                hosted = staged.hosted
                machine = staged.committed
                if end_offset >= 0:
                    hosted.note_unreplicated(end_offset)
                for decision in decisions:
                    machine.apply(decision)
                hosted.publish()
        if self.waiting:
            shard.waiting.update(self.waiting)
        for token in self.answered:
            shard.waiting.pop(token, None)
        if self.record_count:
            shard.note_written(self.record_count)
