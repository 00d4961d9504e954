"""The state machine of one share group: its options, its members and its progress in every partition.

Kafka keeps each partition's locks on its leader. Here the group's coordinator has them all, so one commit
stores a member's acknowledgements together with its next delivery. Storing deliveries matters in an embedded
cluster: a job that kills its worker also kills the broker, and would otherwise never reach the limit.

Source: KIP-932.
"""

from collections.abc import Callable
from copy import copy
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from streamlog.config.share_config import ShareGroupConfig
from streamlog.core.cluster.cluster_image import INTERNAL_TOPICS
from streamlog.core.cluster.topic_changes import validate_topic_name
from streamlog.core.machine import IMMEDIATE_TOKEN, Decision, Machine
from streamlog.core.share import share_events as events
from streamlog.core.share.share_delivery import acquire
from streamlog.core.share.share_draft import ShareDraft, returned
from streamlog.core.share.share_records import state_of
from streamlog.core.share.share_state import ShareMember, SharePartition, ShareSettings, ShareState
from streamlog.errors import (
    FencedMemberEpochError,
    GroupIdNotFoundError,
    GroupMaxSizeReachedError,
    NonEmptyGroupError,
    StreamlogError,
    UnknownMemberIdError,
)
from streamlog.errors.wording import plural
from streamlog.record import TopicPartition

KAFKA_MEMBERS_MAX: Final = 10_000


class ShareChange(msgspec.Struct, frozen=True):
    """The next state, and the messages to log once it is stored."""

    state: ShareState
    config: ShareGroupConfig
    warnings: list[tuple[str, str]]
    losses: list[events.Loss]


class ShareMachine(Machine):
    """One share group. Any thread may read `state` and `config`."""

    def __init__(self, group_id: str) -> None:
        self.group_id = group_id
        self.state = ShareState()
        self.config = ShareGroupConfig()
        self.skipped_ms: Callable[[], int] = int
        """Returns the time that a test has skipped, which is 0 by default."""
        self._replayed: dict[bytes, bytes] = {}
        self._recovery: events.RecoverShareGroup | None = None

    @property
    def is_vacant(self) -> bool:
        state = self.state
        return not (state.members or state.partitions or state.settings.topics or state.settings.options)

    def unfinished_ranges(self, ranges: list[events.LogRange]) -> list[events.LogRange]:
        """Return the ranges without those that the group has finished exactly, in which a fetch would find nothing."""
        partitions = self.state.partitions
        return [
            log
            for log in ranges
            if (own := partitions.get(log.partition)) is None
            or (own.topic_id, own.next_offset) != (log.topic_id, log.end)
            or own.held
            or own.waiting
            or own.dying
        ]

    def replay(self, key: bytes, value: bytes | None, now_ms: int) -> None:
        if value is None:
            self._replayed.pop(key, None)
        else:
            self._replayed[key] = value

    def finish_loading(
        self, now_ms: int, incarnation: str, survives: Callable[[ShareMember], bool] | None
    ) -> None:
        """Build the state. The next decision releases the locks of those members that did not survive.

        Args:
            incarnation: That of the brokers. Its members are alive, but their broker has failed.
        """
        self.state, self._replayed = replace(state_of(self._replayed), deadline_ms=now_ms), {}
        self.config = ShareGroupConfig().with_stored(self.state.settings.options)
        others = {member.incarnation: member for member in self.state.members.values()}
        others.pop(incarnation, None)
        surviving = tuple(
            name for name, member in others.items() if survives is not None and survives(member)
        )
        self._recovery = events.RecoverShareGroup(
            tuple(name for name in others if name not in surviving), surviving
        )

    def fork(self) -> ShareMachine:
        return copy(self)

    def next_deadline_ms(self) -> int | None:
        return self.state.deadline_ms

    def on_deadline(self, now_ms: int, wall_ms: int) -> Decision[ShareChange]:
        return _decision(self._draft(now_ms, wall_ms), [])

    def handle(self, event: Any, now_ms: int, wall_ms: int) -> Decision[ShareChange]:
        draft = self._draft(now_ms, wall_ms)
        try:
            reply = _RULES[type(event)](draft, event)
        except StreamlogError as error:
            return Decision([], [], [(IMMEDIATE_TOKEN, error)])
        if type(event) is events.DescribeShareGroup:  # it stores no expiry, and so works on a full disk
            return Decision([], [], [(IMMEDIATE_TOKEN, reply)])
        return _decision(draft, [(IMMEDIATE_TOKEN, reply)])

    def apply(self, decision: Decision[ShareChange]) -> None:
        for change in decision.changes:
            self.state, self.config, self._recovery = change.state, change.config, None

    def _draft(self, now_ms: int, wall_ms: int) -> ShareDraft:
        draft = ShareDraft(self.group_id, self.state, self.config, now_ms, wall_ms, self.skipped_ms())
        if self._recovery is not None:
            _recover(draft, self._recovery)
        if draft.deadline_ms is not None and draft.deadline_ms <= now_ms:
            draft.expire()
        return draft


def _decision(draft: ShareDraft, replies: list[Any]) -> Decision[ShareChange]:
    change = ShareChange(draft.state(), draft.config, draft.warnings, draft.losses)
    return Decision(draft.encoded_records(), [change], replies, uses_reserve=True)


def _recover(draft: ShareDraft, event: events.RecoverShareGroup) -> None:
    for incarnation in event.dead:
        draft.end_process(incarnation)
    kept = {name for name, member in draft.members.items() if member.incarnation in event.surviving}
    draft.change_held(
        lambda span: draft.renewed(span, span.has_grace) if span.member_id in kept else returned(span)
    )


def _fetch(draft: ShareDraft, request: events.ShareFetch) -> events.ShareFetchReply:
    member_id = request.member_id
    known = draft.members.get(request.member_id)
    if request.member is None:
        request = replace(request, sequence=1 + max([0, *_sequences(draft, member_id)]))
    elif known is not None and request.sequence <= known.sequence:
        return events.ShareFetchReply(_acquired(draft, request), known.rejected, draft.settings.options)
    by_partition: dict[TopicPartition, list[events.Acknowledgement]] = {}
    for given in request.acknowledgements:
        by_partition.setdefault(given.partition, []).append(given)
    earlier = len(draft.losses)
    rejected = tuple([tp for tp, own in by_partition.items() if not draft.acknowledge(request, own)])
    losses: list[events.Loss] = []
    if request.member is not None and draft.losses:
        losses, draft.losses = draft.losses[earlier:], draft.losses[:earlier]
    if request.leaves:
        draft.release_member(request)
        if request.member is not None:
            draft.set_member(member_id, None)
        return events.ShareFetchReply([], rejected, draft.settings.options, losses=losses)
    if request.renews:
        draft.change_held(
            lambda span: draft.renewed(span, request.has_grace) if span.member_id == member_id else span
        )
    ranges = [log for log in request.ranges if draft.follow_log(log)]
    acquire(draft, request, ranges)
    if request.member is not None:
        if known is None:
            draft.set_member(member_id, request.member)
        draft.note_answered(member_id, request.sequence, rejected)
    acquired = _acquired(draft, request)
    next_due_ms = None
    is_finished = False
    if not acquired:
        ends = [(draft.partitions[log.partition], log.end) for log in ranges]
        times_ms = [partition.waiting[0].due_ms for partition, _ in ends if partition.waiting]
        next_due_ms = min([due_ms for due_ms in times_ms if due_ms > draft.wall_ms], default=None)
        is_finished = len(ranges) == len(request.ranges) and all(_is_finished(*pair) for pair in ends)
    may_sleep_next = request.wait_ms if request.follows_logs else request.member is not None and by_partition
    finished_ends = _finished_ends(draft) if may_sleep_next and not acquired else []
    return events.ShareFetchReply(
        acquired,
        rejected,
        draft.settings.options,
        next_due_ms,
        is_finished,
        draft.missed,
        losses,
        finished_ends,
    )


def _end_wait(draft: ShareDraft, event: events.EndWait) -> None:
    known = draft.members.get(event.member_id)
    if known is not None and known.sequence < event.sequence:
        draft.note_answered(event.member_id, event.sequence)


def _finished_ends(draft: ShareDraft) -> list[tuple[TopicPartition, str, int]]:
    return [
        (tp, partition.topic_id, partition.next_offset)
        for tp, partition in draft.partitions.items()
        if not any(partition.unfinished)
    ]


def _sequences(draft: ShareDraft, member_id: str) -> list[int]:
    held = (span for partition in draft.partitions.values() for span in partition.held)
    return [span.sequence for span in held if span.member_id == member_id]


def _acquired(draft: ShareDraft, request: events.ShareFetch) -> list[events.Acquired]:
    """Return the records that a request has locked, starting with the partition whose turn it was."""
    acquired = [
        events.Acquired(tp, span.first, span.end, span.deliveries, span.cause, span.uncounted_retries or 0)
        for tp, partition in draft.partitions.items()
        for span in partition.held
        if span.sequence == request.sequence and span.member_id == request.member_id
    ]
    if len(acquired) > 1:
        acquired.sort(key=lambda own: -draft.partitions[own.partition].last_turn)
    return acquired


def _is_finished(partition: SharePartition, end: int) -> bool:
    return partition.next_offset >= end and all(
        span.first >= end for spans in partition.unfinished for span in spans
    )


def _heartbeat(draft: ShareDraft, event: events.ShareGroupHeartbeat) -> ShareMember:
    member = draft.members.get(event.member_id)
    if (member is None and event.epoch) or (member is not None and member.incarnation):
        raise UnknownMemberIdError(f"{event.member_id!r} is not a member of share group {draft.group_id!r}")
    if member is None and len(draft.members) >= KAFKA_MEMBERS_MAX:
        raise GroupMaxSizeReachedError(f"share group {draft.group_id!r} has {KAFKA_MEMBERS_MAX} members")
    if member is None or not event.epoch:
        draft.epoch += 1
        member = ShareMember(
            (), "", event.client_id, client_host=event.client_host, rack=event.rack, epoch=draft.epoch
        )
    elif event.epoch < 0:
        draft.epoch += 1
        draft.set_member(event.member_id, None)  # its locks last until its share sessions close
        return replace(member, epoch=event.epoch)
    elif event.epoch != member.epoch:
        raise FencedMemberEpochError(f"the epoch of {event.member_id!r} is {member.epoch}, not {event.epoch}")
    topics = member.topics if event.topics is None else event.topics
    expires_ms = draft.deadline_in(draft.config.session_timeout_ms) - draft.skipped_ms
    member = replace(member, topics=topics, expires_ms=expires_ms)
    draft.set_member(event.member_id, member)
    return member


def _configure(draft: ShareDraft, event: events.ConfigureShareGroup) -> ShareSettings:
    changed = {**draft.settings.options, **ShareGroupConfig.stored_changes(event.changes)}
    options = event.defaults | {name: value for name, value in changed.items() if value is not None}
    draft.config = ShareGroupConfig.from_options({}, options)
    _set_checked(draft, replace(draft.settings, options=options))
    return draft.settings


def _set_checked(draft: ShareDraft, settings: ShareSettings) -> None:
    if (topic := draft.config.dead_letters) is not None:
        validate_topic_name(topic)
        if topic in settings.topics or topic in INTERNAL_TOPICS:
            raise draft.config.conflict(
                "dead_letters", "an ordinary topic that the group does not read", "choose another topic"
            )
    draft.set_settings(settings)


def _start_topics(draft: ShareDraft, event: events.StartTopics) -> None:
    for log in event.ranges:
        if log.partition.topic not in draft.settings.topics and log.partition not in draft.partitions:
            epoch = log.epochs[-1][0] if log.epochs else 0
            draft.set_partition(log.partition, SharePartition(log.topic_id, epoch, log.start, log.end))
    _set_checked(
        draft, replace(draft.settings, topics=tuple(sorted({*draft.settings.topics, *event.topics})))
    )


def _skip_jobs(draft: ShareDraft, event: events.SkipJobs) -> None:
    for log in event.ranges:
        if draft.follow_log(log):
            draft.skip(log)


def _discard_jobs(draft: ShareDraft, event: events.DiscardJobs) -> int:
    chosen = {
        log.partition: sorted({offset for offset in offsets if log.start <= offset < log.end})
        for log, offsets in event.partitions
        if draft.follow_log(log)
    }
    return sum(draft.discard(tp, offsets) for tp, offsets in chosen.items() if offsets)


def _replace_progress(draft: ShareDraft, event: events.ReplaceProgress) -> None:
    _require_no_members(draft)
    for log, spans in event.partitions:
        if log.partition in draft.partitions:
            draft.drop_partition(log.partition)
        epoch = log.epochs[-1][0] if log.epochs else 0
        draft.set_partition(
            log.partition, SharePartition(log.topic_id, epoch, log.start, max(log.start, log.end))
        )
        draft.place(log.partition, spans)
    _start_topics(draft, events.StartTopics(tuple(log.partition.topic for log, _ in event.partitions), []))


def _drop_topic(draft: ShareDraft, event: events.DropTopic) -> None:
    for tp, partition in list(draft.partitions.items()):
        if tp.topic == event.topic and partition.topic_id != event.kept_id:
            draft.drop_partition(tp)


def _require_no_members(draft: ShareDraft) -> None:
    if draft.members:
        raise NonEmptyGroupError(
            f"share group {draft.group_id!r} has {plural(len(draft.members), 'live member')}; close them first",
            group_id=draft.group_id,
            members=len(draft.members),
        )


def _delete(draft: ShareDraft, event: events.DeleteShareGroup) -> None:
    _require_no_members(draft)
    if not draft.partitions and draft.settings == ShareSettings():
        raise GroupIdNotFoundError(f"share group {draft.group_id!r} does not exist", group_id=draft.group_id)
    for tp in list(draft.partitions):
        draft.drop_partition(tp)
    draft.set_settings(ShareSettings())
    draft.config = ShareGroupConfig()


def _describe(draft: ShareDraft, event: events.DescribeShareGroup) -> events.ShareGroupView:
    partitions = {}
    for tp, partition in sorted(draft.partitions.items()):
        held, waiting, dying = (sum(map(len, spans)) for spans in partition.unfinished)
        delayed = sum([len(span) for span in partition.waiting if span.due_ms > draft.wall_ms])
        start = min(
            [span.first for spans in partition.unfinished for span in spans], default=partition.next_offset
        )
        partitions[tp] = events.SharePartitionView(
            partition.topic_id,
            start,
            partition.next_offset,
            waiting + dying - delayed,
            held,
            delayed,
            partition.dead,
            partition.waiting[0].due_ms if partition.waiting else None,
            sum(partition.unfinished, ()) if event.with_spans else (),
        )
    return events.ShareGroupView(draft.settings, draft.epoch, draft.members, partitions)


_RULES: Final[dict[type, Callable[[ShareDraft, Any], object]]] = {
    events.ShareFetch: _fetch,
    events.EndWait: _end_wait,
    events.ShareGroupHeartbeat: _heartbeat,
    events.ConfigureShareGroup: _configure,
    events.StartTopics: _start_topics,
    events.SkipJobs: _skip_jobs,
    events.DiscardJobs: _discard_jobs,
    events.AcceptReleased: ShareDraft.accept_released,
    events.ReplaceProgress: _replace_progress,
    events.DropTopic: _drop_topic,
    events.EndProcess: lambda draft, event: draft.end_process(event.incarnation),
    events.DeleteShareGroup: _delete,
    events.DescribeShareGroup: _describe,
}
