"""The leader's side of a follower's fetch: check epochs, compare the logs and record the progress.

    FollowerFetch --> check topic, epoch, replica --> diverging | out of range | progress recorded
                                                                                 --> high watermark, ISR

No records are read here. The response tells the fetching thread how far it may read the leader's store.

Source: KIP-320, KIP-595; Kafka Partition.fetchRecords, updateFollowerFetchState.
"""

from streamlog.broker.partitions.partition import Partition
from streamlog.broker.requests.replica_requests import FetchAnswer, FetchPosition, FollowerFetch
from streamlog.broker.turns.turn import Pending, Turn
from streamlog.core.replica import leadership as rules
from streamlog.core.replica.leader_epochs import diverging_end
from streamlog.core.replica.replica import ReplicaState
from streamlog.errors import (
    FencedLeaderEpochError,
    NotLeaderOrFollowerError,
    OffsetOutOfRangeError,
    ReplicaNotAvailableError,
    StreamlogError,
    UnknownLeaderEpochError,
    UnknownTopicIdError,
)
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.drafts import PartitionDraft
lazy from streamlog.broker.replication.replication import Replication
lazy from streamlog.core.replica.leadership import Leadership


def serve_follower(
    broker: Broker, replication: Replication, turn: Turn, pending: Pending, request: FollowerFetch
) -> None:
    """Record the followers' progress, and reply with how far each may read."""
    answers = []
    for position in request.positions:
        try:
            answers.append(_fetch_one(broker, replication, turn, position))
        except StreamlogError as error:
            answers.append(FetchAnswer(None, error=error))
    turn.replies.append((pending, answers, None))


def _fetch_one(broker: Broker, replication: Replication, turn: Turn, position: FetchPosition) -> FetchAnswer:
    follower = position.follower_id
    broker_epoch = position.broker_epoch
    known = broker.metadata.image.brokers.get(follower)
    if known is None or -1 < broker_epoch < known.broker_epoch:
        raise _stale(position)  # sent before the follower restarted, when its log may have differed
    partition = broker.partitions.get((position.topic, position.number))
    if partition is None or partition.view is None or partition.topic_id != position.topic_id:
        partition = broker.partition(position.topic, position.number)
        if partition.topic_id != position.topic_id:
            raise UnknownTopicIdError(
                f"topic {position.topic!r} was deleted and recreated", topic=position.topic
            )
    draft = partition.draft(turn)
    leadership = draft.leadership
    if leadership is None or leadership.leader_epoch != position.leader_epoch:
        leadership = _leadership_for_epoch(broker, replication, turn, draft, position.leader_epoch)
    if follower not in leadership.followers:
        raise ReplicaNotAvailableError(
            f"broker {follower} is not a replica of {partition.name}; the replicas are "
            f"{list(leadership.replicas)}",
            topic=partition.topic,
            partition=partition.number,
        )
    state = draft.state
    offset = position.fetch_offset
    if position.last_fetched_epoch != leadership.leader_epoch or offset > state.log_end_offset:
        diverging = diverging_end(draft.epochs, state.log_end_offset, position.last_fetched_epoch, offset)
        if diverging is not None and diverging.end_offset >= 0:
            return FetchAnswer(
                partition, state.log_start_offset, state.high_watermark, state.log_end_offset, diverging
            )
        if diverging is not None or offset > state.log_end_offset:
            raise out_of_range(partition, state, follower, offset)
    if offset < state.log_start_offset:
        raise out_of_range(partition, state, follower, offset)
    noted = rules.fetched(
        leadership=leadership,
        follower=follower,
        fetch_offset=offset,
        follower_start_offset=position.log_start_offset,
        leader_end_offset=state.log_end_offset,
        now_ms=turn.now_ms,
        broker_epoch=broker_epoch,
    )
    draft.leadership = noted
    replication.move_high_watermark(turn, draft)
    state = draft.state
    if follower not in noted.isr and rules.may_join(noted, state, follower):
        replication.isr_proposals.propose(turn, draft, noted, (*noted.isr, follower))
    return FetchAnswer(partition, state.log_start_offset, state.high_watermark, state.log_end_offset)


def _leadership_for_epoch(
    broker: Broker, replication: Replication, turn: Turn, draft: PartitionDraft, follower_epoch: int
) -> Leadership:
    """Return the leadership state for the follower's epoch, first becoming the leader if necessary."""
    if draft.leadership is None or draft.leadership.leader_epoch < follower_epoch:
        replication.take_role(turn, draft.partition)
    leadership = draft.leadership
    if leadership is None:
        raise not_leader(draft.partition, broker.id)
    if leadership.leader_epoch != follower_epoch:
        _check_epoch(draft.partition, leadership.leader_epoch, follower_epoch)
    return leadership


def out_of_range(
    partition: Partition, state: ReplicaState, follower: int, fetch_offset: int
) -> OffsetOutOfRangeError:
    """Build the error for a follower that requests an offset outside the leader's log."""
    return OffsetOutOfRangeError(
        f"broker {follower} requested offset {fetch_offset} of {partition.name}, which is out of range; "
        f"valid offsets: {state.log_start_offset} to {state.log_end_offset}",
        topic=partition.topic,
        partition=partition.number,
        offset=fetch_offset,
        log_start_offset=state.log_start_offset,
        log_end_offset=state.log_end_offset,
    )


def _check_epoch(partition: Partition, current_epoch: int, follower_epoch: int) -> None:
    """Raise if the follower's epoch is older (fenced) or newer (not yet known) than the leader's."""
    if follower_epoch < current_epoch:
        raise FencedLeaderEpochError(
            f"stale leader epoch {follower_epoch} for {partition.name}: the current epoch is {current_epoch}",
            topic=partition.topic,
            partition=partition.number,
            leader_epoch=current_epoch,
        )
    if follower_epoch > current_epoch:
        raise UnknownLeaderEpochError(
            f"unknown leader epoch {follower_epoch} for {partition.name}: this broker is still in epoch {current_epoch}",
            topic=partition.topic,
            partition=partition.number,
            leader_epoch=current_epoch,
        )


def _stale(position: FetchPosition) -> NotLeaderOrFollowerError:
    return NotLeaderOrFollowerError(
        f"broker {position.follower_id} has restarted since it sent this fetch for "
        f"{position.topic}-{position.number}",
        topic=position.topic,
        partition=position.number,
        broker_id=position.follower_id,
    )


def not_leader(partition: Partition, broker_id: int) -> NotLeaderOrFollowerError:
    return NotLeaderOrFollowerError(
        f"broker {broker_id} is not the leader of {partition.name}; the last known leader is broker "
        f"{partition.leader_id} in epoch {partition.role_epoch}",
        topic=partition.topic,
        partition=partition.number,
        broker_id=broker_id,
        leader=partition.leader_id,
    )
