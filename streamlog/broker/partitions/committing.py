"""Decide `Commit` requests.

    admit the batches --> duplicate? --> versions and rows --> the group's generation --> append --> reply

Invariants:
 1. Everything is checked before the first append, so a refused commit leaves nothing in any log.
 2. A conflict is a promise that the commit is not in the log and never will be, because the caller then computes
    another. So a resent commit is recognized before its conditions are checked, and a conflict is reported only once
    the records that caused it cannot be lost in a failover.
 3. Partitions replicate separately, and a failover could keep half of a commit. With several brokers, a commit
    therefore concerns one partition. Offsets need a broker without replication.
"""

from streamlog.broker.partitions.producing import append_admitted, count_failure, duplicate_of, result_of
from streamlog.broker.requests.api import GroupRequest, Produced
from streamlog.broker.turns.pending import DEFER
from streamlog.errors import StreamlogError, UnsupportedOperationError, VersionConflictError
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.drafts import PartitionDraft
lazy from streamlog.broker.partitions.event_stores import append_rejection
lazy from streamlog.broker.partitions.row_conditions import check_rows
lazy from streamlog.broker.requests.commits import Commit
lazy from streamlog.broker.turns.pending import Pending, Turn
lazy from streamlog.format.batch import Batch

type _Admitted = list[tuple[PartitionDraft, Batch]]


def several_brokers_error() -> UnsupportedOperationError:
    return UnsupportedOperationError(
        "transact() needs a cluster with one broker, because a failover could keep only some of its records; "
        "change one row with update(), or several with cluster.process()"
    )


def decide(broker: Broker, turn: Turn, pending: Pending, commit: Commit) -> object:
    """Handle a Commit in a turn: store all of it or record its error, and reply or wait for replication."""
    if turn.reclaiming:
        return DEFER  # this turn may use the space reserved for deletions, which a Commit must not
    draft = None
    try:
        admitted: _Admitted = []
        if commit.entries:
            draft, batch = first = _admit(broker, turn, commit, *commit.entries[0])
            if batch.producer_id >= 0 and (known := duplicate_of(draft, batch)) is not None:
                result = result_of(turn, draft, batch, known)
                return _reply(broker, turn, pending, commit, [result], draft, known.last_offset + 1)
            admitted.append(first)
        elif commit.partition is not None:
            draft = _led_draft(broker, turn, commit, *commit.partition)
        if broker.replication is not None:
            _check_replicable(broker, commit)
        for entry in commit.entries[1:]:
            admitted.append(_admit(broker, turn, commit, *entry))
        if commit.rows is not None:
            check_rows(broker, turn, commit.rows)
        if commit.offsets is not None:
            groups = broker.coordinators.of(GroupRequest)
            staged, decision = groups.consider(turn, *commit.offsets)
    except StreamlogError as error:
        return _refuse(broker, turn, pending, commit, error, draft)
    # The remaining steps write, so a StorageError must fail the whole turn.
    if commit.versions is not None and draft is not None:
        rejection = append_rejection(turn, draft, commit.versions)
        if rejection is not None:
            return _refuse(broker, turn, pending, commit, rejection, draft)
    results = [append_admitted(turn, *one) for one in admitted]
    if commit.offsets is not None:
        groups.stage(turn, staged, decision, None)
    end_offset = draft.state.log_end_offset if draft is not None and results else 0
    return _reply(broker, turn, pending, commit, results, draft, end_offset)


def _admit(
    broker: Broker, turn: Turn, commit: Commit, topic: str, number: int, batch: Batch
) -> tuple[PartitionDraft, Batch]:
    draft = _led_draft(broker, turn, commit, topic, number)
    return draft, draft.partition.admit(batch, turn.wall_ms, is_placed=commit.versions is not None)


def _led_draft(broker: Broker, turn: Turn, commit: Commit, topic: str, number: int) -> PartitionDraft:
    draft = broker.partition(topic, number).draft(turn)
    if broker.replication is not None:
        broker.replication.check_leads(turn, draft, commit.acks)
    return draft


def _check_replicable(broker: Broker, commit: Commit) -> None:
    """Raise UnsupportedOperationError if a failover could keep only a part of a commit (invariant 3)."""
    if commit.offsets is not None:
        raise UnsupportedOperationError("the cluster has replicas now, so offsets need a transaction")
    if len(broker.metadata.image.brokers) > 1:  # an injected fault makes a sole broker replicate too
        reads = () if commit.rows is None else commit.rows.reads
        partitions = {(read.topic, number) for read in reads for number, _, _ in read.ends}
        partitions.update(entry[:2] for entry in commit.entries)
        if len(commit.entries) > 1 or len(partitions) > 1:
            raise several_brokers_error()


def _refuse(
    broker: Broker,
    turn: Turn,
    pending: Pending,
    commit: Commit,
    error: StreamlogError,
    draft: PartitionDraft | None,
) -> object:
    end_offset = 0
    if type(error) is not VersionConflictError:
        count_failure(broker, turn, commit.entries, error)
    elif draft is not None:
        end_offset = draft.state.log_end_offset  # invariant 2
    return _reply(broker, turn, pending, commit, [Produced(-1, -1, -1, error)], draft, end_offset)


def _reply(
    broker: Broker,
    turn: Turn,
    pending: Pending,
    commit: Commit,
    results: list[Produced],
    draft: PartitionDraft | None,
    end_offset: int,
) -> object:
    """Reply once the deciding partition is replicated up to `end_offset`."""
    replication = broker.replication
    if replication is None or draft is None or commit.acks != -1 or draft.state.high_watermark >= end_offset:
        turn.replies.append((pending, results, None))
    else:
        waiting = [(draft.partition, end_offset, 0)]
        replication.acknowledgements.park(turn, pending, results, waiting, commit.timeout_ms)
    return None
