"""Handlers for OffsetCommit and OffsetFetch."""

from typing import Final
lazy from collections.abc import Callable, Mapping

from streamlog.broker.requests.api import GroupRequest
from streamlog.broker.requests.coordinator_api import (
    AwaitReplication,
    OffsetCommit,
    OffsetCommitReply,
    check_fetch,
)
from streamlog.errors import (
    NotCoordinatorError,
    StreamlogError,
    UnknownTopicIdError,
    UnstableOffsetCommitError,
)
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.handlers.membership import submit_group_event
from streamlog.wire.handlers.topic_ids import UNKNOWN
from streamlog.wire.protocol.codec import Message
lazy from streamlog.broker.turns.pending import Pending

NO_OFFSET: Final = -1


def offset_commit(exchange: Exchange) -> None:
    """Handle OffsetCommit v2-10.

    Members of the current generation may commit. While the group has no members, any client may.

    Versions: v5 removes the retention time, v6 adds leader epochs, v7 adds static members, v8 is flexible, v9
    adds member epochs (KIP-848) and returns GROUP_ID_NOT_FOUND for a missing group. v10 uses topic IDs.
    """
    request = exchange.message
    exchange.listener.topic_ids.name(request["topics"])
    offsets = offsets_of(request)
    event = OffsetCommit(
        token=0,
        offsets=offsets,
        member_id=request["member_id"],
        generation=request["generation_id_or_member_epoch"],
        group_instance_id=request["group_instance_id"],
        reports_missing_group=exchange.version >= 9,
        supports_member_epoch=exchange.version >= 9,
    )

    def done(reply: OffsetCommitReply) -> Message:
        return committed(request, reply.errors)

    def failed(error: StreamlogError) -> Message:
        return committed(request, dict.fromkeys(offsets, error))

    # Clients older than Kafka 2.2 that have no group ID commit for the group "".
    submit_group_event(exchange, request["group_id"], event, done, failed, allow_empty_id=True)


def offsets_of(request: Message) -> dict[TopicPartition, OffsetAndMetadata]:
    """Extract the offsets from an OffsetCommit or TxnOffsetCommit request."""
    return {
        TopicPartition(topic["name"], partition["partition_index"]): OffsetAndMetadata(
            partition["committed_offset"],
            partition["committed_metadata"] or "",
            partition["committed_leader_epoch"],
        )
        for topic in request["topics"]
        for partition in topic["partitions"]
    }


def committed(request: Message, errors: Mapping[TopicPartition, StreamlogError | None]) -> Message:
    """Build an OffsetCommit or TxnOffsetCommit response from the result of each partition."""

    def code(topic: str, index: int) -> int:
        error = errors.get(TopicPartition(topic, index))
        if error is not None and topic.startswith(UNKNOWN):
            return UnknownTopicIdError.code
        return 0 if error is None else error.code

    return partition_codes(request, code)


def partition_codes(request: Message, code: Callable[[str, int], int]) -> Message:
    """Build a response that has only an error code for each partition of the request."""
    return {
        "topics": [
            {
                **{field: topic[field] for field in ("name", "topic_id") if field in topic},
                "partitions": [
                    {
                        "partition_index": partition["partition_index"],
                        "error_code": code(topic["name"], partition["partition_index"]),
                    }
                    for partition in topic["partitions"]
                ],
            }
            for topic in request["topics"]
        ]
    }


def offset_fetch(exchange: Exchange) -> None:
    """Handle OffsetFetch v1-10.

    Returns the committed offsets of the requested partitions, or all of them if the topic list is null. A
    partition without a committed offset gets -1.

    Versions: v2 can request all partitions, v5 adds leader epochs, and v6 is flexible. v7 adds
    `require_stable`, which returns UNSTABLE_OFFSET_COMMIT while a transactional commit is pending (KIP-447).
    v8 takes several groups, v9 adds member epochs (KIP-848), and v10 uses topic IDs.
    """
    request = exchange.message
    exchange.cluster.ensure_offsets_topic()
    groups = request["groups"] if exchange.version >= 8 else [request]
    _answer_when_stable(exchange, [group["group_id"] for group in groups if request["require_stable"]], set())


def _answer_when_stable(exchange: Exchange, waiting: list[str], timed_out: set[str]) -> None:
    """Respond when the earlier commits of the `waiting` groups are replicated, since they replace the offsets."""

    def resume(pending: Pending) -> None:
        if pending.error is not None:
            timed_out.add(group_id)
        _answer_when_stable(exchange, waiting, timed_out)

    while waiting:
        group_id = waiting.pop()
        try:
            must_wait = exchange.broker.coordinators.groups.has_unreplicated_writes(group_id)
        except StreamlogError:
            continue  # `_group` reports it
        if must_wait:
            return exchange.put(GroupRequest(group_id, AwaitReplication()), resume)
    return exchange.answer(_fetched(exchange, timed_out))


def _fetched(exchange: Exchange, timed_out: set[str]) -> Message:
    request = exchange.message
    if exchange.version >= 8:
        return {"groups": [_group(exchange, group, timed_out) for group in request["groups"]]}
    found = _group(exchange, request, timed_out)
    del found["group_id"]
    if found["error_code"] and exchange.version == 1:  # v1 only has per-partition error codes
        found["topics"] = [
            {
                "name": topic["name"],
                "partitions": [
                    {
                        "partition_index": index,
                        "committed_offset": NO_OFFSET,
                        "metadata": "",
                        "error_code": found["error_code"],
                    }
                    for index in topic["partition_indexes"]
                ],
            }
            for topic in request["topics"]
        ]
    return found


def _group(exchange: Exchange, request: Message, timed_out: set[str]) -> Message:
    group_id, topics = request["group_id"], request["topics"]
    if group_id in timed_out:  # Kafka sends this code, because old clients do not retry the others
        return {"group_id": group_id, "topics": [], "error_code": NotCoordinatorError.code}
    topic_ids = exchange.listener.topic_ids
    coordinator = exchange.broker.coordinators.groups
    unstable: set[TopicPartition] = set()
    try:
        group = coordinator.group(group_id)
        if group is not None and exchange.message["require_stable"]:
            # Read these first. Otherwise a commit in between would make the offsets that it replaced look stable.
            unstable = group.machine.unstable_partitions()
            # An offset also stays pending until its transaction's marker is replicated.
            unstable |= group.replicated(lambda machine: machine.unstable_partitions())
        found = coordinator.committed(group_id, None)
        if group is not None and exchange.version >= 9:
            check_fetch(group.machine.group, request["member_id"], request["member_epoch"])
    except StreamlogError as error:
        return {"group_id": group_id, "topics": [], "error_code": error.code}
    if topics is None:
        wanted = sorted(found)
    else:
        named = [(topic["name"], topic["partition_indexes"]) for topic in topic_ids.name(topics)]
        wanted = [TopicPartition(name, index) for name, indexes in named for index in indexes]
    by_topic: dict[str, list[Message]] = {}
    for key in wanted:
        code = 0
        if key.topic.startswith(UNKNOWN):
            code = UnknownTopicIdError.code
        elif key in unstable:
            code = UnstableOffsetCommitError.code
        committed = None if code else found.get(key)
        by_topic.setdefault(key.topic, []).append(
            {
                "partition_index": key.partition,
                "committed_offset": NO_OFFSET if committed is None else committed.offset,
                "committed_leader_epoch": -1 if committed is None else committed.leader_epoch,
                "metadata": "" if committed is None else committed.metadata,
                "error_code": code,
            }
        )
    responses: list[Message] = [{"name": name, "partitions": found} for name, found in by_topic.items()]
    if exchange.version >= 10:
        requested_ids = {topic["name"]: topic["topic_id"] for topic in topics or ()}
        for response in responses:
            response["topic_id"] = requested_ids.get(response["name"]) or topic_ids.of(response["name"])
    return {"group_id": group_id, "topics": responses, "error_code": 0}
