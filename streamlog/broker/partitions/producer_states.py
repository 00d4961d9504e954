"""A partition's producer states and their checkpoints: the storage side of `core.transaction.producer_state`.

    appending   each batch header --observed--> ProducerTable, in the turn that appends the batch
    loading     PRODUCER_STATE checkpoint + the headers after it --load--> ProducerTable

Saving the states with every batch would add a third LMDB put to each acknowledged write. Instead, a
checkpoint is written periodically, and loading replays the headers after it.

Invariants:
 1. The first batch with a producer id is written together with a checkpoint, so a log without a producer
    checkpoint has never held such a batch.
 2. A checkpoint never extends past the log end offset, because truncation (`cut`) removes any that would.
    When a new checkpoint is written, the previous one is kept as a fallback, unless it extends past the high
    watermark. A truncation above the high watermark therefore finds a usable checkpoint.
 3. A checkpoint covers at least everything below the log start offset and everything that compaction has
    touched, because deleted batches cannot be replayed. A transaction whose marker was deleted would
    otherwise appear open again.
 4. Until they are committed, changed producer states are kept in the `PartitionDraft`, by producer id. None
    removes the producer.
"""

from collections.abc import Iterable, Iterator
from typing import ClassVar, Final

import msgspec

from streamlog.core.transaction.producer_state import NO_OFFSET, ProducerState, ended, observed
from streamlog.core.transaction.producer_state import admit as admit
from streamlog.errors import CorruptRecordError, InvalidTxnStateError, StreamlogError
from streamlog.format.batch import ControlType
from streamlog.storage import log
from streamlog.storage.checkpoints import Reader
from streamlog.storage.env_transactions import WriteTransaction
from streamlog.storage.keys import CheckpointKind, checkpoint_key
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.drafts import PartitionDraft
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.broker.turns.pending import Turn
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.format.batch import Batch, BatchHeader
lazy from streamlog.storage.aborted import delete_aborted, put_aborted
lazy from streamlog.storage.cleaned_transactions import AbortedTransaction

_KINDS: Final = (CheckpointKind.PRODUCER_STATE, CheckpointKind.PRODUCER_STATE_BEFORE)


class ProducerCheckpoint(msgspec.Struct, frozen=True, array_like=True):
    """The producer states of a log up to `end_offset`."""

    end_offset: int
    states: dict[int, ProducerState]
    written_ms: dict[int, int]
    """The time of each producer's last write (see `ProducerTable.written_ms`)."""
    decided: list[tuple[int, int]] = []
    """The transactions whose markers were not yet replicated (see `ProducerTable.decided`)."""


_encode: Final = msgspec.msgpack.Encoder().encode
decode: Final = msgspec.msgpack.Decoder(ProducerCheckpoint).decode


SAVE_BATCHES: Final = 256
"""The number of batches between checkpoints. It grows by one for every four producers in the table."""


class ProducerTable:
    """The producer states of one partition. They change only when a turn is applied."""

    __slots__ = ("decided", "open_offsets", "saved_offset", "states", "unsaved_batches", "written_ms")

    unsaved_min: ClassVar = SAVE_BATCHES
    """No checkpoint is due while there are fewer unsaved batches than this."""

    def __init__(
        self,
        states: dict[int, ProducerState],
        saved_offset: int,
        written_ms: dict[int, int] | None = None,
        unsaved_batches: int = 0,
        decided: Iterable[tuple[int, int]] = (),
    ) -> None:
        self.states = states
        self.written_ms = {} if written_ms is None else written_ms
        """The time of each producer's last write, by the broker's clock.

        Record timestamps are not used because they can be arbitrary. A producer that was just replayed from
        the log has no entry.
        """
        self.saved_offset = saved_offset
        """The end offset of the newest checkpoint."""
        self.unsaved_batches = unsaved_batches
        """The approximate number of batches after that checkpoint."""
        self.open_offsets = {
            producer_id: state.open_offset for producer_id, state in states.items() if state.open_offset >= 0
        }
        """The first offset of each open transaction, by producer id."""
        self.decided = list(decided)
        """The (first offset, offset after the marker) of transactions whose markers may be unreplicated."""

    def __repr__(self) -> str:
        return f"ProducerTable({len(self.states)} producers, saved up to {self.saved_offset})"

    @property
    def is_due(self) -> bool:
        """Whether enough batches have been appended to write another checkpoint."""
        return self.unsaved_batches >= SAVE_BATCHES + len(self.states) // 4

    def cover(self, offset: int) -> None:
        """Make the current turn save a checkpoint, unless the newest one already covers `offset`."""
        if self.saved_offset <= offset:
            self.unsaved_batches += SAVE_BATCHES + len(self.states) // 4

    def stabilized(self, state: ReplicaState) -> ReplicaState:
        """Return `state` with its first unstable offset updated, ready to be published."""
        mark = state.high_watermark
        if self.decided:
            self.decided = [(first, end) for first, end in self.decided if end > mark]
        first = min(self.open_offsets.values(), default=-1)
        for decided, _ in self.decided:
            first = decided if first < 0 else min(first, decided)
        if first == state.first_unstable_offset:
            return state
        return msgspec.structs.replace(state, first_unstable_offset=first)

    def take(self, draft: PartitionDraft, wall_ms: int) -> None:
        """Apply the producer states that a turn staged. Idempotent."""
        if draft.ended:
            self.decided += [transaction for transaction in draft.ended if transaction not in self.decided]
        for producer_id, state in draft.producers.items():
            if state is None:
                self.states.pop(producer_id, None)
                self.written_ms.pop(producer_id, None)
                self.open_offsets.pop(producer_id, None)
                continue
            self.states[producer_id] = state
            self.written_ms[producer_id] = wall_ms
            if state.open_offset >= 0:
                self.open_offsets[producer_id] = state.open_offset
            elif self.open_offsets:
                self.open_offsets.pop(producer_id, None)


def state_of(turn: Turn, partition: Partition, producer_id: int) -> ProducerState | None:
    """Return a producer's state, including the changes staged in `turn`."""
    return known_in(partition.draft(turn), producer_id)


def known_in(draft: PartitionDraft, producer_id: int) -> ProducerState | None:
    """Return a producer's state, including the changes staged in `draft`."""
    if producer_id in draft.producers:
        return draft.producers[producer_id]
    table = draft.partition.producers
    return None if table is None else table.states.get(producer_id)


def known_to(broker: Broker, topic: str, number: int, producer_id: int) -> ProducerState | None:
    """Return a producer's current state, to be passed to `check_verified` later. Thread-safe.

    Call this before verifying the transaction with the coordinator.
    """
    try:
        # Avoid `Broker.partition`, which may block until the replica has become leader or follower.
        partition = broker.partitions.get((topic, number)) or broker.load_partition(topic, number)
    except StreamlogError:
        return None  # the write itself reports the error
    return None if partition.producers is None else partition.producers.states.get(producer_id)


def check_verified(known: ProducerState | None, partition: Partition, verified: ProducerState | None) -> None:
    """Check that a pre-KIP-890 client's transaction has not ended since `verified` was read.

    This is called before the transaction's first batch is appended to this partition. The states are compared
    by identity, because a marker can leave an equal state if the partition had no open transaction.

    Raises InvalidTxnStateError if the transaction has ended, since no marker would follow the batch.

    Source: KIP-890, Kafka VerificationGuard.
    """
    if known is not None and known.open_offset < 0 and known is not verified:
        raise InvalidTxnStateError(
            f"cannot write to {partition.name}: the transaction has already ended",
            topic=partition.topic,
            partition=partition.number,
        )


def observe_marker(
    turn: Turn,
    draft: PartitionDraft,
    batch: Batch,
    base_offset: int,
    kind: ControlType,
    coordinator_epoch: int,
) -> None:
    """Stage the producer state that results from appending a marker at `base_offset`."""
    producer_id = batch.producer_id
    table = draft.partition.producers
    before = known_in(draft, producer_id)
    draft.producers[producer_id] = ended(before, batch, coordinator_epoch)
    if before is not None and before.open_offset >= 0:
        draft.ended.append((before.open_offset, base_offset + 1))
        if kind is ControlType.ABORT:
            aborted = AbortedTransaction(producer_id, before.open_offset, base_offset)
            put_aborted(draft.partition.home.transaction(turn), draft.partition.log_id, aborted)
    if table is not None:
        table.unsaved_batches += 1  # approximate: discarded turns are counted too


def observe_data(draft: PartitionDraft, batch: Batch, base_offset: int) -> None:
    """Stage the producer state that results from appending a data batch at `base_offset`."""
    producer_id = batch.producer_id
    producers = draft.producers
    table = draft.partition.producers
    if table is None:
        producers[producer_id] = observed(producers.get(producer_id), batch, base_offset)
        return
    table.unsaved_batches += 1
    before = producers[producer_id] if producer_id in producers else table.states.get(producer_id)
    producers[producer_id] = observed(before, batch, base_offset)


def load(reader: Reader, log_id: int, start_offset: int, end_offset: int) -> ProducerTable | None:
    """Load the producer states of a log that ends at `end_offset`. Return None if it never had any.

    A corrupt batch is skipped, so its producer is expected to continue from the batch before it.
    """
    found = [_checkpoint(reader, log_id, kind, end_offset) for kind in _KINDS]
    if all(checkpoint is None and not exists for checkpoint, exists in found):
        return None
    saved = next((checkpoint for checkpoint, _ in found if checkpoint is not None), None)
    if saved is None:
        saved = ProducerCheckpoint(start_offset, {}, {})
    states = dict(saved.states)
    written_ms = dict(saved.written_ms)
    decided = list(saved.decided)
    if saved.end_offset < start_offset:
        # The batches after the checkpoint were deleted, including any markers. Treat a transaction as open
        # only if one of its records remains.
        states = {
            producer_id: msgspec.structs.replace(state, open_offset=NO_OFFSET)
            for producer_id, state in states.items()
        }
    batches = 0
    for header in intact_headers(reader, log_id, saved.end_offset):
        if header.base_offset >= end_offset:
            break
        batches += 1
        if header.producer_id >= 0:
            known = states.get(header.producer_id)
            if header.is_control and known is not None and known.open_offset >= 0:
                decided.append((known.open_offset, header.next_offset))
            try:
                fold(reader, log_id, states, header)
            except CorruptRecordError:
                # The marker is unreadable, but it still ends the transaction.
                states[header.producer_id] = ended(known, header, -1)
            written_ms.pop(header.producer_id, None)
    return ProducerTable(states, saved.end_offset, written_ms, batches, decided)


def intact_headers(reader: Reader, log_id: int, offset: int) -> Iterator[BatchHeader]:
    """Yield the batch headers from `offset` on, skipping corrupt batches."""
    while True:
        try:
            for stored in log.iterate_headers(reader, log_id, offset):
                yield stored.header
            return
        except CorruptRecordError as error:
            offset = int(str(error.facts["last_offset"])) + 1


def fold(reader: Reader, log_id: int, states: dict[int, ProducerState], header: BatchHeader) -> None:
    """Update `states` with one batch of the log."""
    if header.producer_id < 0:
        return
    known = states.get(header.producer_id)
    if header.is_control:
        [marker] = log.read(reader, log_id, header.last_offset, header.next_offset, 1)
        states[header.producer_id] = ended(known, header, marker.control_record().coordinator_epoch)
    else:
        states[header.producer_id] = observed(known, header, header.base_offset)


def _checkpoint(
    reader: Reader, log_id: int, kind: CheckpointKind, end_offset: int
) -> tuple[ProducerCheckpoint | None, bool]:
    """Return a checkpoint (None if it is missing or unusable) and whether it exists."""
    value = log.get_extra(reader, log_id, kind)
    if value is None:
        return None, False
    try:
        checkpoint = decode(value)
    except msgspec.MsgspecError:
        return None, True  # it is only a cache, so the log is replayed instead
    return (checkpoint if checkpoint.end_offset <= end_offset else None), True


def save_producers(
    transaction: WriteTransaction, turn: Turn, draft: PartitionDraft, expiration_ms: int
) -> None:
    """Write a checkpoint of the producer states as of this turn's commit, removing expired producers."""
    partition = draft.partition
    state = draft.state
    table = partition.producers
    staged = draft.producers
    written_ms: dict[int, int] = {}
    if table is not None:
        written_ms = {
            producer_id: table.written_ms.get(producer_id, turn.wall_ms) for producer_id in table.states
        }
        for producer_id, last_ms in written_ms.items():
            is_open = producer_id in table.open_offsets
            if producer_id not in staged and not is_open and turn.wall_ms - last_ms >= expiration_ms:
                staged[producer_id] = None
    states: dict[int, ProducerState | None] = {**(table.states if table is not None else {}), **staged}
    kept = {producer_id: known for producer_id, known in states.items() if known is not None}
    written_ms = {
        producer_id: turn.wall_ms if producer_id in staged else written_ms[producer_id]
        for producer_id in kept
    }
    log_id = partition.log_id
    end_offset = state.log_end_offset
    if table is not None and table.saved_offset <= state.high_watermark:
        newest = log.get_extra(transaction, log_id, CheckpointKind.PRODUCER_STATE)
        if newest is not None:
            log.put_extra(transaction, log_id, CheckpointKind.PRODUCER_STATE_BEFORE, newest)
    decided = [*(table.decided if table is not None else ()), *draft.ended]
    decided = [(first, end) for first, end in decided if end > state.high_watermark]
    _put(transaction, log_id, ProducerCheckpoint(end_offset, kept, written_ms, decided))

    def note() -> None:
        if partition.producers is None:
            partition.producers = ProducerTable({}, end_offset)
        partition.producers.saved_offset = end_offset
        partition.producers.unsaved_batches = 0
        for producer_id, last_ms in written_ms.items():
            partition.producers.written_ms.setdefault(producer_id, last_ms)

    turn.effects.append(note)


def _put(transaction: WriteTransaction, log_id: int, checkpoint: ProducerCheckpoint) -> None:
    log.put_extra(transaction, log_id, CheckpointKind.PRODUCER_STATE, _encode(checkpoint))


def stage_cut(transaction: WriteTransaction, turn: Turn, draft: PartitionDraft) -> None:
    """Stage the producer states that remain after this turn has truncated the log.

    The states are reloaded from the log. If the log is now empty, all of them are removed.

    Source: Kafka ProducerStateManager.truncateFullyAndStartAt.
    """
    partition = draft.partition
    state = draft.state
    table = cut(transaction, partition.log_id, state.log_start_offset, state.log_end_offset)
    if table is not None and state.log_start_offset == state.log_end_offset:
        table = ProducerTable({}, state.log_end_offset)
        _put(transaction, partition.log_id, ProducerCheckpoint(state.log_end_offset, {}, {}))
    if table is None:
        return
    known: dict[int, ProducerState | None] = dict(table.states)
    before = partition.producers.states if partition.producers is not None else {}
    for producer_id in (*before, *draft.producers):
        known.setdefault(producer_id, None)
    draft.producers = known
    turn.effects.append(lambda: setattr(partition, "producers", table))


def cut(
    transaction: WriteTransaction, log_id: int, start_offset: int, end_offset: int
) -> ProducerTable | None:
    """Remove the checkpoints and aborted-transaction entries that extend past the new `end_offset`.

    Return the remaining producer states, or None if the log never had any.
    """
    table = load(transaction, log_id, start_offset, end_offset)
    if table is None:
        return None
    delete_aborted(transaction, log_id, end_offset)
    usable = [_checkpoint(transaction, log_id, kind, end_offset)[0] for kind in _KINDS]
    newest = next((checkpoint for checkpoint in usable if checkpoint is not None), None)
    if newest is None:
        newest = ProducerCheckpoint(start_offset, {}, {})
    _put(transaction, log_id, newest)
    if usable[0] is None or usable[1] is None:
        transaction.delete(checkpoint_key(log_id, CheckpointKind.PRODUCER_STATE_BEFORE))
    return table
