"""The changes that one event makes to a share group, and the rules for records that stop being held.

    held --accept, gap-----------------------------------> finished
         --release, expiry, death of its process--> waiting, or at the delivery limit:
         --reject---------------------------------> dead --its letter is written, if there is a topic--> finished

Source: KIP-932.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable
from typing import Any, Final

from msgspec.structs import replace

from streamlog.core.share import share_events as events
from streamlog.core.share.share_records import MEMBER, PARTITION, SETTINGS, SPAN, encode
from streamlog.core.share.share_state import (
    ShareMember,
    SharePartition,
    ShareSettings,
    ShareState,
    Span,
    job_name,
)
from streamlog.errors.wording import plural
lazy from streamlog.config.share_config import ShareGroupConfig
lazy from streamlog.record import TopicPartition

GRACE_MS: Final = 2_000
DRAIN_MS: Final = 5_000
"""A busy process gets no jobs for this long, so that it becomes free for the last attempt of a suspect."""
SUSPECT_DUE_MS: Final = -1
"""Sorts suspects before all other waiting records."""
NAMES_MAX: Final = 10
"""The number of spans that a log message names."""


class ShareDraft:
    """A mutable copy of a group's state, with the records that store its changes."""

    def __init__(
        self,
        group_id: str,
        state: ShareState,
        config: ShareGroupConfig,
        now_ms: int,
        wall_ms: int,
        skipped_ms: int,
    ) -> None:
        self.group_id = group_id
        self.config = config
        self.now_ms = now_ms
        self.wall_ms = wall_ms
        self.skipped_ms = skipped_ms
        """The part of `now_ms` that a test has skipped. It counts against locks, but not against sessions."""
        self.settings = state.settings
        self.members = state.members
        self.epoch = state.epoch
        self.partitions = state.partitions.copy()
        self.deadline_ms = state.deadline_ms
        self.records: dict[tuple[int, str, str, int, int], Any] = {}
        self.warnings: list[tuple[str, str]] = []
        """The kind and the text of each message for the log."""
        self.losses: list[events.Loss] = []
        self.missed = 0

    def state(self) -> ShareState:
        return ShareState(self.settings, self.members, self.partitions, self.epoch, self.deadline_ms)

    def encoded_records(self) -> list[tuple[bytes, bytes | None]]:
        return [
            (encode(key), None if value is None else encode(value)) for key, value in self.records.items()
        ]

    # -- storing ---------------------------------------------------------------------------------------------

    def set_settings(self, settings: ShareSettings) -> None:
        if settings != self.settings:
            self.settings = settings
            self.records[SETTINGS, self.group_id, "", 0, 0] = (
                None if settings == ShareSettings() else settings
            )

    def set_member(self, member_id: str, member: ShareMember | None) -> None:
        """Add, change or remove a member. Kafka clients are not stored: they rejoin a new coordinator."""
        self.members = self.members.copy()
        either = member or self.members.pop(member_id, None)
        if member is not None:
            self.members[member_id] = member
        if either is not None and either.incarnation:
            self.records[MEMBER, self.group_id, member_id, 0, 0] = member

    def note_answered(self, member_id: str, sequence: int, rejected: tuple[TopicPartition, ...] = ()) -> None:
        """Make any later copy of a member's request a repeat. This is stored only together with other changes."""
        member = replace(self.members[member_id], sequence=sequence, rejected=rejected)
        if self.records:
            self.set_member(member_id, member)
        else:
            self.members = self.members | {member_id: member}

    def set_partition(self, tp: TopicPartition, partition: SharePartition) -> None:
        self.partitions[tp] = partition
        self.records[PARTITION, self.group_id, tp[0], tp[1], 0] = replace(partition, waiting=(), dying=())

    def store_span(self, tp: TopicPartition, first: int, span: Span | None) -> None:
        self.records[SPAN, self.group_id, tp[0], tp[1], first] = span

    def drop_partition(self, tp: TopicPartition) -> None:
        partition = self.partitions.pop(tp)
        self.records[PARTITION, self.group_id, tp[0], tp[1], 0] = None
        for span in partition.waiting + partition.dying:
            self.store_span(tp, span.first, None)

    def deadline_in(self, duration_ms: int) -> int:
        """Return the end of a lock or session that starts now, and make sure that it is checked."""
        end_ms = self.now_ms + duration_ms
        if self.deadline_ms is None or end_ms < self.deadline_ms:
            self.deadline_ms = end_ms
        return end_ms

    # -- the log ---------------------------------------------------------------------------------------------

    def follow_log(self, log: events.LogRange) -> bool:
        """Adapt to recreation, truncation, retention and gaps. Return False if the range is out of date."""
        tp = log.partition
        epoch = log.epochs[-1][0] if log.epochs else 0
        partition = self.partitions.get(tp)
        if partition is None or partition.topic_id != log.topic_id:
            if partition is not None:
                self.drop_partition(tp)
            self.set_partition(tp, partition := SharePartition(log.topic_id, epoch, 0, 0))
        if epoch < partition.leader_epoch:
            return False
        if epoch > partition.leader_epoch or log.start > partition.log_start_offset:
            later = [offset for number, offset in log.epochs if number > partition.leader_epoch]
            self._cut(
                tp, epoch, max(log.start, partition.log_start_offset), min([partition.next_offset, *later])
            )
            partition = self.partitions[tp]
        if log.gap[0] <= partition.next_offset < log.gap[1]:
            self.set_partition(tp, replace(partition, next_offset=log.gap[1]))
        return True

    def _cut(self, tp: TopicPartition, epoch: int, start: int, end: int) -> None:
        """Limit a partition's spans to a range. Held records before it stay, as their holder has read them."""
        partition = self.partitions[tp]
        if end < partition.next_offset:
            self.warnings.append(
                ("truncations", f"{tp} lost its records from offset {end} on in an election")
            )
        outside = {
            span for span in partition.waiting + partition.dying if span.first < start or span.end > end
        }
        for span in sorted(outside):
            self.store_span(tp, span.first, None)
        waiting, dying = (
            tuple(span for span in spans if span not in outside) for spans in partition.unfinished[1:]
        )
        self.partitions[tp] = replace(
            partition,
            leader_epoch=epoch,
            log_start_offset=start,
            next_offset=max(start, end),
            held=(),
            waiting=waiting,
            dying=dying,
        )
        self.place(tp, _before(end, [*partition.held, *sorted(outside)]), missed=max(0, start - end))

    def skip(self, log: events.LogRange) -> None:
        """Finish the records of a range that wait for a delivery."""
        partition = self.partitions[log.partition]
        skipped = {span for span in partition.waiting if span.first < log.end}
        for span in sorted(skipped):
            self.store_span(log.partition, span.first, None)
        waiting = tuple(span for span in partition.waiting if span not in skipped)
        next_offset = max(partition.next_offset, log.end)
        self.set_partition(log.partition, replace(partition, waiting=waiting, next_offset=next_offset))

    def accept_released(self, event: events.AcceptReleased) -> bool:
        """Finish a record that waits for a retry, and return whether it was waiting."""
        partition = self.partitions.get(event.partition)
        if partition is None or partition.topic_id != event.topic_id:
            return False
        if not any(span.first <= event.offset < span.end for span in partition.waiting):
            return False
        self.discard(event.partition, [event.offset])
        return True

    def discard(self, tp: TopicPartition, offsets: list[int]) -> int:
        """Finish the records at some sorted offsets, unless they are held. Return how many were unfinished.

        Only unfinished records take space. To finish a record that was never delivered, `next_offset` therefore
        moves past it, and the new records before it become a waiting span.
        """
        partition = self.partitions[tp]
        next_offset = max(partition.next_offset, offsets[-1] + 1)
        passed = Span(0, partition.next_offset, next_offset, 0)
        affected = {span for span in (*partition.waiting, *partition.dying) if offsets_in(span, offsets)}
        self.partitions[tp] = replace(
            partition,
            next_offset=next_offset,
            waiting=tuple(span for span in partition.waiting if span not in affected),
            dying=tuple(span for span in partition.dying if span not in affected),
        )
        for span in sorted(affected):
            self.store_span(tp, span.first, None)
        count = 0
        pieces = []
        for span in (*sorted(affected), passed):
            chosen = offsets_in(span, offsets)
            count += len(chosen)
            pieces += _without(span, chosen)
        self.place(tp, [*partition.held, *pieces])
        return count

    # -- held records ----------------------------------------------------------------------------------------

    def place(self, tp: TopicPartition, spans: Iterable[Span], dead: int = 0, missed: int = 0) -> None:
        """Replace a partition's held spans. Those without a member go back to wait."""
        partition = self.partitions[tp]
        start = partition.log_start_offset
        held = []
        waiting = None
        dying = []
        for span in spans:
            if span.member_id:
                held.append(span)
                continue
            if span.first < start:
                missed += min(start, span.end) - span.first
                if span.end <= start:
                    continue
                span = span.between(start, span.end)
            self.store_span(tp, span.first, span)
            if span.cause:
                dying.append(span)
            else:
                waiting = waiting or list(partition.waiting)
                insort(waiting, span)
        if waiting or dying:
            partition = replace(
                partition, waiting=tuple(waiting or partition.waiting), dying=(*partition.dying, *dying)
            )
        self.set_partition(tp, replace(partition, held=tuple(held), dead=partition.dead + dead))
        if missed:
            self.missed += missed
            text = f"up to {plural(missed, 'record')} of {tp} were deleted before they were acknowledged"
            remedy = "Set retention_ms=-1 on the topic, and pass delete_finished=True to share_group() to limit its size"
            self.losses.append(events.Loss(text, missed, remedy))

    def _settle(self, tp: TopicPartition, outcomes: list[tuple[Span, Span]]) -> None:
        """Replace the held spans, given each one before and after. Count those that have died."""
        spans = []
        dead = 0
        for before, span in outcomes:
            if span.cause and not before.cause:
                dead += len(span)
                # If a worker did not see its record die, another gets it for `on_error`.
                is_unseen = before.has_grace and not span.member_id
                if self.config.dead_letters is None and not is_unseen:
                    if not before.has_grace:  # a worker logs its own failures
                        what = f"{plural(len(span), 'job')} ({_names_of(tp, span)})"
                        self.warnings.append(
                            ("dropped jobs", f"dropped {what} without a dead letter: {span.cause}")
                        )
                    continue
            spans.append(span)
        self.place(tp, spans, dead)

    def change_held(self, change: Callable[[Span], Span]) -> None:
        """Apply a function to every held span. It returns the span itself to leave it unchanged."""
        for tp, partition in self.partitions.items():
            outcomes = [(span, change(span)) for span in partition.held]
            if any(before is not after for before, after in outcomes):
                self._settle(tp, outcomes)

    def acknowledge(self, request: events.ShareFetch, ranges: list[events.Acknowledgement]) -> bool:
        """Apply the acknowledgements of one partition. If an offset is not held, change nothing and return False."""
        tp = ranges[0].partition
        member_id = request.member_id
        partition = self.partitions.get(tp)
        if partition is None:
            return False
        outcomes = [(span, span) for span in partition.held if span.member_id != member_id]
        own = sorted([span for span in partition.held if span.member_id == member_id], key=_first)
        # Transaction markers split a fetch into many short ranges, so only the final pieces become spans.
        firsts = [span.first for span in own]
        ends = [span.end for span in own]
        for given in ranges:
            offset = given.first
            while offset < given.end:
                index = bisect_right(firsts, offset) - 1
                if index < 0 or ends[index] <= offset or given.topic_id != partition.topic_id:
                    return False
                span = own[index]
                end = ends[index]
                ends[index] = offset
                if given.end < end:
                    own.insert(index + 1, span)
                    firsts.insert(index + 1, given.end)
                    ends.insert(index + 1, end)
                    end = given.end
                if given.outcome > events.ACCEPT:
                    outcomes.append((span, self._after(request, given, span.between(offset, end))))
                offset = end
        for span, first, end in zip(own, firsts, ends, strict=True):
            if first < end:
                outcomes.append((span, span.between(first, end)))
        self._settle(tp, outcomes)
        return True

    def _after(self, request: events.ShareFetch, given: events.Acknowledgement, span: Span) -> Span:
        if given.outcome == events.RENEW:
            return self.renewed(span, request.has_grace)
        if given.outcome == events.RETURN and given.delay_ms and not span.cause:
            return replace(
                returned(span),
                due_ms=self.wall_ms + given.delay_ms,
                is_suspect=False,
                released_ms=self.wall_ms,
                uncounted_retries=(span.uncounted_retries or 0) + 1,
            )
        if given.outcome == events.RETURN or span.cause:
            return returned(span)
        if given.outcome == events.REJECT:
            after = Span(0, span.first, span.end, span.deliveries, False, "rejected by a consumer")
        else:
            after = self.released(span, "released", self._retry_due_ms(request, given))
        # An in-process member writes the letters of its own records, because it knows their errors.
        return self.held_by(request, after) if after.cause and request.member is not None else after

    def _retry_due_ms(self, request: events.ShareFetch, given: events.Acknowledgement) -> int:
        """Return the due time of a released record. Without a delay, it follows the retries that are already due.

        The current time would do that too, but then the record would have to wait if the clock is set back.
        """
        if given.delay_ms:
            return self.wall_ms + given.delay_ms
        if not request.takes_turns:
            return 0
        waiting = self.partitions[given.partition].waiting
        due_count = count_due(waiting, self.wall_ms)
        last_due_ms = max(0, waiting[due_count - 1].due_ms) if due_count else 0
        return min(last_due_ms + 1, self.wall_ms)

    def held_by(self, request: events.ShareFetch, span: Span) -> Span:
        """Lock a span. That counts as a delivery unless its records are dead."""
        return replace(
            span,
            deliveries=span.deliveries + (not span.cause),
            member_id=request.member_id,
            sequence=request.sequence,
            expires_ms=self.deadline_in(self.config.record_lock_duration_ms),
            has_grace=request.has_grace,
            uncounted_retries=span.uncounted_retries or 0,
            acquired_ms=self.wall_ms,
        )

    def renewed(self, span: Span, has_grace: bool) -> Span:
        return replace(
            span,
            expires_ms=self.deadline_in(self.config.record_lock_duration_ms),
            has_grace=has_grace,
            is_in_grace=False,
        )

    def released(self, span: Span, reason: str, due_ms: int = 0) -> Span:
        """Return a span after a delivery that failed."""
        cause = span.cause
        if not cause and span.deliveries >= self.config.delivery_count_limit:
            cause = f"{reason} {events.AT_LIMIT} {self.config.delivery_count_limit}"
        return Span(
            due_ms,
            span.first,
            span.end,
            span.deliveries,
            cause=cause,
            released_ms=self.wall_ms,
            uncounted_retries=span.uncounted_retries,
        )

    def release_member(self, request: events.ShareFetch) -> None:
        """Release the records of a member that leaves. A worker has some only if its cluster is being closed."""

        def change(span: Span) -> Span:
            if span.member_id != request.member_id:
                return span
            return returned(span) if request.has_grace else self.released(span, "its consumer closed")

        self.change_held(change)

    def held_in_process(self, incarnation: str) -> list[Span]:
        """Return the spans that a process is working on."""
        own = {name for name, member in self.members.items() if member.incarnation == incarnation}
        every = (span for partition in self.partitions.values() for span in partition.held)
        return [span for span in every if span.member_id in own and not span.cause]

    def end_process(self, incarnation: str) -> None:
        """Remove the members of a dead process. A record dies with it only if it was the process's only one."""
        own = [name for name, member in self.members.items() if member.incarnation == incarnation]
        count = sum(map(len, self.held_in_process(incarnation)))
        was_alone = count == 1
        if count:
            names = [
                _names_of(tp, span)
                for tp, partition in self.partitions.items()
                for span in partition.held
                if span.member_id in own and not span.cause
            ]
            text = f"a process died while it held {plural(count, 'job')}, which may run again: "
            text += ", ".join(names[:NAMES_MAX]) + (", ..." if len(names) > NAMES_MAX else "")
            self.warnings.append(("dead processes", text))
        limit = self.config.delivery_count_limit

        def change(span: Span) -> Span:
            if span.member_id not in own:
                return span
            if events.needs_on_error(span.cause) and (span.is_suspect or not count):
                span = replace(span, cause=span.cause + events.DIED_AGAIN)
            elif span.cause:  # one of the other records may have killed the process
                return replace(returned(span), is_suspect=True)
            if span.cause or (was_alone and span.deliveries >= limit):
                return self.released(span, "its worker's process died")
            return Span(
                SUSPECT_DUE_MS,
                span.first,
                span.end,
                min(span.deliveries, limit - 1),
                True,
                expires_ms=self.wall_ms + DRAIN_MS,
                released_ms=self.wall_ms,
                uncounted_retries=span.uncounted_retries,
            )

        self.change_held(change)
        for member_id in own:
            self.set_member(member_id, None)

    def expire(self) -> None:
        """End the locks and sessions that have expired, and compute the next deadline."""

        def change(span: Span) -> Span:
            if span.expires_ms > self.now_ms:
                return span
            was_paused = self.now_ms - span.expires_ms > GRACE_MS
            if span.has_grace and (was_paused or not span.is_in_grace):
                return replace(span, expires_ms=self.now_ms + GRACE_MS, is_in_grace=True)
            return self.released(span, "its lock expired")

        self.change_held(change)
        deadlines = [span.expires_ms for partition in self.partitions.values() for span in partition.held]
        for member_id, member in self.members.items():
            if member.expires_ms is None:
                continue
            if (end_ms := member.expires_ms + self.skipped_ms) <= self.now_ms:
                self.set_member(member_id, None)
                self.epoch += 1
            else:
                deadlines.append(end_ms)
        self.deadline_ms = min(deadlines, default=None)


def returned(span: Span) -> Span:
    """Return a held span as it was before its delivery."""
    deliveries = span.deliveries - (not span.cause)
    return Span(
        span.due_ms,
        span.first,
        span.end,
        deliveries,
        span.is_suspect,
        span.cause,
        released_ms=span.released_ms,
        uncounted_retries=span.uncounted_retries,
    )


def count_due(waiting: tuple[Span, ...], due_ms: int) -> int:
    """Return the number of spans at the start of `waiting` that are due at a time."""
    return bisect_right(waiting, due_ms, key=_due_ms)


def offsets_in(span: Span, offsets: list[int]) -> list[int]:
    """Return those of the sorted offsets that are in a span."""
    return offsets[bisect_left(offsets, span.first) : bisect_left(offsets, span.end)]


def _without(span: Span, offsets: list[int]) -> list[Span]:
    """Return the pieces of a span that remain without some of its offsets, which are sorted."""
    firsts = [span.first, *(offset + 1 for offset in offsets)]
    ends = [*offsets, span.end]
    return [span.between(first, end) for first, end in zip(firsts, ends, strict=True) if first < end]


def _names_of(tp: TopicPartition, span: Span) -> str:
    first = job_name(*tp, span.first)
    return first if len(span) == 1 else f"{first} to {job_name(*tp, span.end - 1)}"


def _due_ms(span: Span) -> int:
    return span.due_ms


def _first(span: Span) -> int:
    return span.first


def _before(end: int, spans: list[Span]) -> list[Span]:
    return [span.between(span.first, min(span.end, end)) for span in spans if span.first < end]
