"""The coordinator's state transitions for one transactional id (sans-I/O).

    InitProducerId --> Empty --first record--> Ongoing
    Ongoing --EndTxn(commit)------------------------------> PrepareCommit --markers written--> CompleteCommit
    Ongoing --EndTxn(abort), timeout, new InitProducerId--> PrepareAbort  --markers written--> CompleteAbort
    CompleteCommit, CompleteAbort --next record--> Ongoing

Each rule takes a state and either returns the next state or raises. Nothing is modified in place. Every state
is stored as a record in `__transaction_state`, and the latest record of an id is its current state. Once a
Prepare state is in the log, the outcome is final.

The producer epoch increases with every transaction (KIP-890), so any delayed request from an earlier
transaction has a stale epoch. Older clients keep their epoch (`keeps_epoch`), as in Kafka's transaction
version 1.

Invariants (`TransactionState.check_invariants` checks the first):
 1. `partitions` is empty except in the Ongoing and Prepare states. An open transaction has a start time.
 2. The producer epoch never decreases while the producer id stays the same.

Sources: KIP-98, KIP-360, KIP-890; Kafka TransactionMetadata, TransactionCoordinator.
Not implemented: two-phase commit (KIP-939).
"""

from collections.abc import Iterable
from enum import IntEnum
from functools import lru_cache
from struct import Struct
from typing import Final

import msgspec

from streamlog.core.kafka_types import TypesReader, TypesWriter
from streamlog.core.machine import check_transition
from streamlog.errors import (
    ConcurrentTransactionsError,
    CorruptRecordError,
    InvalidProducerIdMappingError,
    InvalidTxnStateError,
    ProducerFencedError,
    TransactionAbortableError,
)
from streamlog.record import TopicPartition

PRODUCER_EPOCH_MAX: Final = 32_766
"""The last epoch in which a transaction can begin.

That transaction's markers use the next epoch, and the producer then gets a new producer id.
"""
_VALUE_VERSION: Final = 0
_BARE_VALUE: Final = Struct(">hqhibiqq")
"""A value without partitions: version, id, epoch, timeout, state, -1 (null array), updated, started."""
_CLIENT_BEFORE_KIP_890: Final = 1
"""An int16 appended to the stored value if `keeps_epoch` is set (Kafka's ClientTransactionVersion)."""
_REMOTE_CLIENT: Final = 3
"""An int16 appended to the stored value if `is_remote` is set. If both are present, this one is last."""
KEY_CACHE_SIZE: Final = 1024
replace: Final = msgspec.structs.replace


class State(IntEnum):
    """Kafka's TransactionState. Each value is the byte that is stored."""

    EMPTY = 0
    ONGOING = 1
    PREPARE_COMMIT = 2
    PREPARE_ABORT = 3
    COMPLETE_COMMIT = 4
    COMPLETE_ABORT = 5


STATE_NAMES: Final = {state: state.name.title().replace("_", "") for state in State}
"""The state names as Kafka spells them: Ongoing, PrepareCommit and so on."""
VALID_PREVIOUS: Final[dict[State, frozenset[State]]] = {
    State.EMPTY: frozenset({State.EMPTY, State.COMPLETE_COMMIT, State.COMPLETE_ABORT}),
    State.ONGOING: frozenset({State.ONGOING, State.EMPTY, State.COMPLETE_COMMIT, State.COMPLETE_ABORT}),
    State.PREPARE_COMMIT: frozenset({State.ONGOING}),
    # Aborting from a state other than ONGOING ends a transaction without records. It still bumps the epoch.
    State.PREPARE_ABORT: frozenset({State.ONGOING, State.EMPTY, State.COMPLETE_COMMIT, State.COMPLETE_ABORT}),
    State.COMPLETE_COMMIT: frozenset({State.PREPARE_COMMIT}),
    State.COMPLETE_ABORT: frozenset({State.PREPARE_ABORT}),
}
PREPARED: Final = (State.PREPARE_COMMIT, State.PREPARE_ABORT)
_COMPLETE_OF: Final = {
    State.PREPARE_COMMIT: State.COMPLETE_COMMIT,
    State.PREPARE_ABORT: State.COMPLETE_ABORT,
}


class TransactionState(msgspec.Struct, frozen=True):
    """The state of a transactional id. Times are wall-clock milliseconds, and -1 means never."""

    producer_id: int
    producer_epoch: int
    timeout_ms: int
    state: State = State.EMPTY
    partitions: tuple[TopicPartition, ...] = ()
    started_ms: int = -1
    updated_ms: int = -1
    keeps_epoch: bool = False
    """Whether the prepared transaction's markers use the records' epoch (clients before KIP-890)."""
    previous_epoch: int | None = None
    """The producer's previous epoch, kept because the producer may not have received the current one.

    As in Kafka, it is not stored. None if it is unknown or belonged to another producer.
    """
    renewed: tuple[int, int, State] | None = None
    """The producer's old id, last epoch and last transaction outcome, if it ran out of epochs.

    They are kept to recognize retries, because the producer may not have received its new id or the outcome.
    The outcome is EMPTY if that epoch had no transaction. This field is not stored.
    """
    is_remote: bool = False
    """Whether the producer connected through a listener, and so can outlive the brokers' process."""

    @property
    def is_decided(self) -> bool:
        """Whether the transaction is prepared, so that its markers must eventually be written."""
        return self.state in PREPARED

    def deadline_ms(self) -> int | None:
        """Return the time at which the open transaction times out, or None if none is open."""
        return self.started_ms + self.timeout_ms if self.state is State.ONGOING else None

    def check_invariants(self) -> None:
        assert not self.partitions or self.state is State.ONGOING or self.is_decided, self
        assert self.state is not State.ONGOING or self.started_ms >= 0, self
        assert 0 <= self.producer_epoch <= PRODUCER_EPOCH_MAX + 1, self
        assert not self.keeps_epoch or self.is_decided, self


def initialized(
    state: TransactionState | None,
    new_producer_id: int,
    timeout_ms: int,
    wall_ms: int,
    expected: tuple[int, int] | None = None,
    is_remote: bool = False,
) -> TransactionState:
    """Handle InitProducerId: give the producer the next epoch, which fences the previous producer.

    Args:
        new_producer_id: The id to use if the transactional id is new or has run out of epochs.
        expected: The id and epoch of a producer that is resuming (see `check_expected`). If it retries, it
            gets the same result.

    Raises:
        ConcurrentTransactionsError: An open or prepared transaction must complete first (see `aborting`).
    """
    if state is None:
        return TransactionState(new_producer_id, 0, timeout_ms, updated_ms=wall_ms, is_remote=is_remote)
    if state.state is State.ONGOING or state.is_decided:
        raise _concurrent(state)
    if expected is not None and state.state is State.EMPTY:
        is_retry = expected[1] == state.previous_epoch or _is_renewed(state, expected)
        if is_retry:
            return state
    if state.producer_epoch >= PRODUCER_EPOCH_MAX:
        after = TransactionState(new_producer_id, 0, timeout_ms, updated_ms=wall_ms, is_remote=is_remote)
        if expected is not None:
            epoch = min(expected[1], PRODUCER_EPOCH_MAX)
            ended = state.state if state.producer_epoch == epoch + 1 else State.EMPTY
            after = replace(after, renewed=(state.producer_id, epoch, ended))
    else:
        after = TransactionState(
            state.producer_id,
            state.producer_epoch + 1,
            timeout_ms,
            updated_ms=wall_ms,
            previous_epoch=None if expected is None else expected[1],
            is_remote=is_remote,
        )
    check_transition(VALID_PREVIOUS, state.state, after.state)
    return after


def check_expected(state: TransactionState | None, transactional_id: str, expected: tuple[int, int]) -> None:
    """Raise ProducerFencedError if a resuming producer (KIP-360) no longer owns the transactional id.

    The previous epoch is also accepted, because a response may have been lost or the coordinator may have
    aborted the producer's transaction.

    Source: Kafka TransactionCoordinator.prepareInitProducerIdTransit, TransactionMetadata.lastProducerEpoch.
    """
    if state is None or _is_renewed(state, expected):
        return
    if expected[0] != state.producer_id or expected[1] not in (state.producer_epoch, state.previous_epoch):
        raise fencing_error(transactional_id, state.timeout_ms, state.producer_epoch)


def _is_renewed(state: TransactionState, stamp: tuple[int, int]) -> bool:
    """Return whether `stamp` is a producer's (id, epoch) from before it ran out of epochs and got a new id.

    This is true only until the producer uses its new id.
    """
    return state.renewed is not None and state.state is State.EMPTY and state.renewed[:2] == stamp


def check_partitions(
    state: TransactionState | None,
    transactional_id: str,
    producer_id: int,
    producer_epoch: int,
    partitions: Iterable[tuple[str, int]],
) -> None:
    """Verify that the partitions are part of the producer's open transaction (KIP-890, part 1).

    Raises InvalidTxnStateError, InvalidProducerIdMappingError or ProducerFencedError.
    """
    known = _current(state, transactional_id, producer_id, producer_epoch)
    missing = [partition for partition in partitions if partition not in known.partitions]
    if known.state is not State.ONGOING or missing:
        raise InvalidTxnStateError(
            f"transactional_id {transactional_id!r} is in state {known.state.name} (partitions not in its "
            f"transaction: {missing}): the record arrived late, or the client did not add its partition",
            transactional_id=transactional_id,
            state=known.state.name,
        )


def writing(
    state: TransactionState | None, transactional_id: str, producer_id: int, producer_epoch: int
) -> TransactionState:
    """Check that the producer may write, and return the current state.

    Raises InvalidProducerIdMappingError, ProducerFencedError or ConcurrentTransactionsError. Raises
    TransactionAbortableError if the coordinator aborted this transaction, in which case the producer can
    begin a new one.
    """
    if (
        state is not None
        and state.producer_epoch != producer_epoch
        and state.state in (State.PREPARE_ABORT, State.COMPLETE_ABORT)
        and (state.producer_id, state.producer_epoch - 1) == (producer_id, producer_epoch)
    ):
        raise TransactionAbortableError(
            f"{_abort_message(state, transactional_id)}; retry in a new transaction",
            timeout_ms=state.timeout_ms,
        )
    known = _current(state, transactional_id, producer_id, producer_epoch)
    if known.state in PREPARED:
        raise _concurrent(known)
    return known


def with_partitions(
    state: TransactionState | None,
    transactional_id: str,
    producer_id: int,
    producer_epoch: int,
    partitions: Iterable[tuple[str, int]],
    wall_ms: int,
) -> TransactionState:
    """Add partitions to the producer's transaction. Return the same object if it already has them all.

    Raises the same errors as `writing`.
    """
    return joined(writing(state, transactional_id, producer_id, producer_epoch), partitions, wall_ms)


def joined(known: TransactionState, partitions: Iterable[tuple[str, int]], wall_ms: int) -> TransactionState:
    """Add partitions like `with_partitions`, for a producer that `writing` has already checked."""
    missing = [TopicPartition(*partition) for partition in partitions if partition not in known.partitions]
    started_ms = known.started_ms
    if known.state is not State.ONGOING:
        check_transition(VALID_PREVIOUS, known.state, State.ONGOING)
        started_ms = wall_ms
    elif not missing:
        return known
    return replace(
        known,
        state=State.ONGOING,
        partitions=(*known.partitions, *missing),
        started_ms=started_ms,
        updated_ms=wall_ms,
    )


def ending(
    state: TransactionState | None,
    transactional_id: str,
    producer_id: int,
    producer_epoch: int,
    is_commit: bool,
    wall_ms: int,
    keeps_epoch: bool = False,
) -> TransactionState | None:
    """Handle EndTxn: return the prepared state, or None if the transaction already ended that way.

    A retry carries the previous epoch, or the current one if `keeps_epoch` is true (clients before KIP-890).

    Raises InvalidProducerIdMappingError, ProducerFencedError, InvalidTxnStateError or
    ConcurrentTransactionsError.

    Source: the table in Kafka's TransactionCoordinator.endTransaction.
    """
    if (
        state is not None
        and state.state is State.ONGOING
        and state.producer_epoch == producer_epoch
        and state.producer_id == producer_id
    ):
        return _prepared(state, is_commit, wall_ms, keeps_epoch)
    if keeps_epoch:
        known = _current(state, transactional_id, producer_id, producer_epoch)
        _check_retried_before_kip_890(known, transactional_id, is_commit)
        return None
    if state is not None and producer_id == state.producer_id and producer_epoch == state.producer_epoch - 1:
        _check_retried(state, transactional_id, is_commit)
        return None
    if state is not None and state.renewed is not None and state.state is State.EMPTY:
        ended = State.COMPLETE_COMMIT if is_commit else State.COMPLETE_ABORT
        if state.renewed == (producer_id, producer_epoch, ended):
            return None
    known = _current(state, transactional_id, producer_id, producer_epoch)
    if known.state in PREPARED:
        raise _concurrent(known)
    if is_commit and known.state is not State.ONGOING:
        raise _wrong_state(known, transactional_id, is_commit)
    return _prepared(known, is_commit, wall_ms)


def _check_retried_before_kip_890(state: TransactionState, transactional_id: str, is_commit: bool) -> None:
    """Check EndTxn from a client before KIP-890, whose retries can be recognized only by the state."""
    if state.state is (State.PREPARE_COMMIT if is_commit else State.PREPARE_ABORT):
        raise _concurrent(state)
    if state.state is not (State.COMPLETE_COMMIT if is_commit else State.COMPLETE_ABORT):
        raise _wrong_state(state, transactional_id, is_commit)


def _check_retried(state: TransactionState, transactional_id: str, is_commit: bool) -> None:
    ended = State.COMPLETE_COMMIT if is_commit else State.COMPLETE_ABORT
    prepared = State.PREPARE_COMMIT if is_commit else State.PREPARE_ABORT
    if state.state is ended:
        return
    if state.state is prepared:
        raise _concurrent(state)
    if state.state in (State.EMPTY, State.ONGOING):
        raise fencing_error(transactional_id, state.timeout_ms, state.producer_epoch)
    if is_commit:
        raise InvalidTxnStateError(
            _abort_message(state, transactional_id),
            transactional_id=transactional_id,
            state=state.state.name,
        )
    raise _wrong_state(state, transactional_id, is_commit)


def without_partitions(state: TransactionState) -> TransactionState:
    """Clear the partitions of an offsets-only transaction. It commits in one step and needs no markers."""
    return replace(state, partitions=())


def aborting(state: TransactionState, wall_ms: int) -> TransactionState:
    """Abort an open transaction because it timed out or a new producer has taken over the id."""
    assert state.state is State.ONGOING, state
    return _prepared(state, False, wall_ms)


def is_expired(state: TransactionState, expiration_ms: int, wall_ms: int) -> bool:
    """Return whether the id has been idle for longer than `transactional.id.expiration.ms` allows."""
    is_idle = state.state is not State.ONGOING and not state.is_decided
    return is_idle and wall_ms - state.updated_ms >= expiration_ms


def completed(state: TransactionState, wall_ms: int) -> TransactionState:
    """Return the state after all markers have been written."""
    return replace(
        state, state=_COMPLETE_OF[state.state], partitions=(), updated_ms=wall_ms, keeps_epoch=False
    )


def _prepared(
    state: TransactionState, is_commit: bool, wall_ms: int, keeps_epoch: bool = False
) -> TransactionState:
    after = State.PREPARE_COMMIT if is_commit else State.PREPARE_ABORT
    check_transition(VALID_PREVIOUS, state.state, after)
    return replace(
        state,
        state=after,
        producer_epoch=state.producer_epoch + (not keeps_epoch),
        updated_ms=wall_ms,
        keeps_epoch=keeps_epoch,
        previous_epoch=state.previous_epoch if keeps_epoch else state.producer_epoch,
    )


def _current(
    state: TransactionState | None, transactional_id: str, producer_id: int, producer_epoch: int
) -> TransactionState:
    if state is None or state.producer_id != producer_id or producer_epoch > PRODUCER_EPOCH_MAX:
        raise InvalidProducerIdMappingError(
            f"transactional_id {transactional_id!r} does not belong to producer {producer_id}: it expired, or its "
            "producer id was replaced; create a new producer",
            transactional_id=transactional_id,
            producer_id=producer_id,
        )
    if state.producer_epoch != producer_epoch:
        raise fencing_error(transactional_id, state.timeout_ms, state.producer_epoch)
    return state


def fencing_error(transactional_id: str, timeout_ms: int, producer_epoch: int) -> ProducerFencedError:
    """Build the error for a producer with a stale epoch. `producer_epoch` is the current epoch."""
    return ProducerFencedError(
        f"a newer producer is using transactional_id {transactional_id!r}, or the transaction took longer than "
        f"transaction_timeout_ms={timeout_ms} and was aborted; close this producer. Processes that run at the same "
        "time, such as web workers, each need their own transactional_id",
        transactional_id=transactional_id,
        producer_epoch=producer_epoch,
    )


def _abort_message(state: TransactionState, transactional_id: str) -> str:
    """Describe why the coordinator aborted the producer's transaction (see `aborting`)."""
    why = "another producer took over its transactional_id"
    if state.updated_ms - state.started_ms >= state.timeout_ms:
        why = f"it took longer than transaction_timeout_ms={state.timeout_ms}"
    return f"this transaction of {transactional_id!r} was aborted: {why}"


def _concurrent(state: TransactionState) -> ConcurrentTransactionsError:
    return ConcurrentTransactionsError(
        f"the previous transaction has not completed yet (state {state.state.name})", state=state.state.name
    )


def _wrong_state(state: TransactionState, transactional_id: str, is_commit: bool) -> InvalidTxnStateError:
    return InvalidTxnStateError(
        f"transactional_id {transactional_id!r} is in state {state.state.name}: there is nothing to "
        f"{'commit' if is_commit else 'abort'}",
        transactional_id=transactional_id,
        state=state.state.name,
    )


# -- stored format: Kafka's TransactionLogKey and TransactionLogValue, version 0 -----------------------------


@lru_cache(KEY_CACHE_SIZE)
def encode_key(transactional_id: str) -> bytes:
    writer = TypesWriter()
    writer.int16(0)
    writer.string(transactional_id)
    return writer.finish()


def decode_key(key: bytes | None) -> str | None:
    """Return the transactional id in a key, or None for an unknown record type."""
    reader = TypesReader(key or b"")
    try:
        return reader.string() if reader.int16() == 0 else None
    except (ValueError, UnicodeDecodeError) as error:
        raise CorruptRecordError(f"cannot decode the key of a __transaction_state record: {error}") from error


def encode_value(state: TransactionState) -> bytes:
    if not state.partitions and not state.keeps_epoch:  # the common case: a completed transaction
        bare = _BARE_VALUE.pack(
            _VALUE_VERSION,
            state.producer_id,
            state.producer_epoch,
            state.timeout_ms,
            state.state,
            -1,
            state.updated_ms,
            state.started_ms,
        )
        return bare + _REMOTE_CLIENT.to_bytes(2, "big") if state.is_remote else bare
    writer = TypesWriter()
    writer.int16(_VALUE_VERSION)
    writer.int64(state.producer_id)
    writer.int16(state.producer_epoch)
    writer.int32(state.timeout_ms)
    writer.int8(state.state)
    writer.partitions(state.partitions)
    writer.int64(state.updated_ms)
    writer.int64(state.started_ms)
    if state.keeps_epoch:
        writer.int16(_CLIENT_BEFORE_KIP_890)
    if state.is_remote:
        writer.int16(_REMOTE_CLIENT)
    return writer.finish()


def decode_value(value: bytes) -> TransactionState:
    """Decode a stored state. Raises CorruptRecordError if it is invalid or has an unknown version."""
    reader = TypesReader(value)
    try:
        version = reader.int16()
        if version != _VALUE_VERSION:
            raise ValueError(f"unsupported version {version}")
        producer_id, producer_epoch = reader.int64(), reader.int16()
        timeout_ms, state = reader.int32(), State(reader.int8())
        partitions = reader.partitions()
        updated_ms, started_ms = reader.int64(), reader.int64()
        marks = [reader.int16() for _ in range(reader.remaining_bytes // 2)]
    except (ValueError, UnicodeDecodeError) as error:
        raise CorruptRecordError(
            f"cannot decode the value of a __transaction_state record: {error}"
        ) from error
    return TransactionState(
        producer_id,
        producer_epoch,
        timeout_ms,
        state,
        partitions,
        started_ms,
        updated_ms,
        keeps_epoch=_CLIENT_BEFORE_KIP_890 in marks,
        is_remote=_REMOTE_CLIENT in marks,
    )
