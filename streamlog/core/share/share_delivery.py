"""The rules for which records a member acquires.

1. Each partition has two lines: its new records, and its retries in the order in which they became due. A
   delivery begins with the line that has waited longest for its turn, and is filled up from the others. A
   worker always starts the first record that it gets, so no line can starve another.
2. From half the delivery limit on, records are delivered in ever smaller groups, and alone on the last attempt.
3. A suspect, whose holder's process died, is delivered alone. On its last attempt, it is the only record of
   the group in its process, so that a crash identifies it. If no process becomes free in time, it runs
   alongside older records, and a crash does not count.
4. Records that wait for a retry hold no lock, and so delay no others until there are `WAITING_SPANS_MAX`.

Rule 1 does not apply to Kafka clients and `drain`, which get a partition's released records before its new ones.
"""

from enum import Enum, auto
from typing import Final

from msgspec.structs import replace

from streamlog.core.share.share_draft import count_due
from streamlog.core.share.share_state import Span
lazy from streamlog.core.share.share_draft import ShareDraft
lazy from streamlog.core.share.share_events import LogRange, ShareFetch
lazy from streamlog.record import TopicPartition

WAITING_SPANS_MAX: Final = 100_000
"""A partition with this many waiting spans delivers no new records, which bounds its memory."""
LETTERS_MAX: Final = 100
"""The number of dead records of a partition that a member takes at a time."""


class _Line(Enum):
    """The records of a partition that are delivered in one order. Each line begins with the suspects."""

    NEW = auto()
    """The waiting records without a due time, and then those that were never delivered."""
    RETRIES = auto()
    BOTH = auto()
    """The waiting records that are due, and then those that were never delivered."""


def acquire(draft: ShareDraft, request: ShareFetch, ranges: list[LogRange]) -> None:
    """Lock records for a member."""
    if request.member is not None:
        for log in ranges:
            if draft.partitions[log.partition].dying:
                _acquire_dying(draft, request, log.partition)
    left = request.records_max
    ranges = [
        log for log in ranges if (own := draft.partitions[log.partition]).waiting or own.next_offset < log.end
    ]
    if left <= 0 or not ranges:
        return
    if request.member is not None:
        ranges = _isolating_suspects(draft, request.member.incarnation, ranges)
    if request.takes_turns and _lines_compete(draft, ranges):
        _acquire_in_turns(draft, request, ranges)
        return
    for log in ranges:
        if left > 0:
            left = _acquire_from(draft, request, log, _Line.BOTH, left)


def _lines_compete(draft: ShareDraft, ranges: list[LogRange]) -> bool:
    """Return whether more than one line may have records. A single line needs no turns."""
    return len(ranges) > 1 or any(draft.partitions[log.partition].waiting for log in ranges)


def _acquire_in_turns(draft: ShareDraft, request: ShareFetch, ranges: list[LogRange]) -> None:
    """Lock records under rule 1. The turns are stored, so that it also holds for workers that restart often."""
    lines = []
    for log in ranges:
        partition = draft.partitions[log.partition]
        if partition.waiting:
            lines.append((partition.retry_turn, log, _Line.RETRIES))
        lines.append((partition.new_turn, log, _Line.NEW))
    left = request.records_max
    for _, log, line in sorted(lines, key=lambda entry: entry[0]):
        is_first = left == request.records_max
        left = _acquire_from(draft, request, log, line, left)
        if is_first and left < request.records_max:
            _note_turn(draft, log.partition, line)
        if left <= 0:
            return


def _note_turn(draft: ShareDraft, tp: TopicPartition, line: _Line) -> None:
    turn = 1 + max(partition.last_turn for partition in draft.partitions.values())
    partition = draft.partitions[tp]
    draft.set_partition(
        tp, replace(partition, new_turn=turn) if line is _Line.NEW else replace(partition, retry_turn=turn)
    )


def _isolating_suspects(draft: ShareDraft, incarnation: str, ranges: list[LogRange]) -> list[LogRange]:
    """Return the ranges from which a process may acquire under rule 3."""
    limit = draft.config.delivery_count_limit
    held = draft.held_in_process(incarnation)
    if any(span.is_suspect and span.deliveries >= limit for span in held):
        return []
    for log in ranges:
        waiting = draft.partitions[log.partition].waiting
        if waiting and waiting[0].is_suspect and waiting[0].deliveries >= limit - 1:
            return [] if held and draft.wall_ms < waiting[0].expires_ms else [log]
    return ranges


def _group_size(span: Span, limit: int) -> int | None:
    """Return how many records of a span may be delivered together, and with no others, or None for any."""
    if span.is_suspect or span.deliveries >= limit - 1:
        return 1
    excess = span.deliveries - max(2, (limit + 1) // 2)
    return None if excess < 0 else max(1, len(span) >> excess + 1)


def _due_spans(waiting: tuple[Span, ...], line: _Line, wall_ms: int) -> range:
    """Return the indexes of the waiting spans that a line can deliver now."""
    if line is _Line.BOTH or (waiting and waiting[0].is_suspect):
        return range(count_due(waiting, wall_ms))
    new_count = count_due(waiting, 0)
    return range(new_count) if line is _Line.NEW else range(new_count, count_due(waiting, wall_ms))


def _acquire_from(draft: ShareDraft, request: ShareFetch, log: LogRange, line: _Line, left: int) -> int:
    """Lock up to `left` records of one line, and return how many more the request may get."""
    tp, config = log.partition, draft.config
    partition = draft.partitions[tp]
    waiting, next_offset = partition.waiting, partition.next_offset
    due = _due_spans(waiting, line, draft.wall_ms)
    locks_left = config.partition_max_record_locks - sum(map(len, partition.held))
    taken: list[Span] = []
    index = due.start
    rest: tuple[Span, ...] = ()
    while left > 0 and locks_left > 0:
        is_waiting = index < due.stop
        if not is_waiting and (line is _Line.RETRIES or next_offset >= log.end):
            break
        if not is_waiting and len(waiting) >= WAITING_SPANS_MAX:
            text = f"{tp} delivers no new jobs while {WAITING_SPANS_MAX:,} of its jobs wait for a retry"
            draft.warnings.append(("full partitions", text))
            break
        span = waiting[index] if is_waiting else Span(0, next_offset, log.end, 0)
        size = _group_size(span, config.delivery_count_limit)
        if size is not None and left < request.records_max:
            break
        count = min(size or len(span), left, left if log.may_exceed_locks else locks_left)
        end = span.first + count
        taken.append(draft.held_by(request, span.between(span.first, end)))
        left, locks_left = left - count if size is None else 0, locks_left - count
        if not is_waiting:
            next_offset = end
            continue
        index += 1
        rest = _remove_front(draft, tp, span, end)
    if taken:
        held = (*partition.held, *taken)
        waiting = waiting[: due.start] + rest + waiting[index:]
        draft.set_partition(tp, replace(partition, next_offset=next_offset, held=held, waiting=waiting))
    return left


def _acquire_dying(draft: ShareDraft, request: ShareFetch, tp: TopicPartition) -> None:
    partition = draft.partitions[tp]
    held, dying, left = partition.held, partition.dying, LETTERS_MAX
    while dying and left:
        span = dying[0].between(dying[0].first, min(dying[0].end, dying[0].first + left))
        held, left = (*held, draft.held_by(request, span)), left - len(span)
        dying = _remove_front(draft, tp, dying[0], span.end) + dying[1:]
    draft.set_partition(tp, replace(partition, held=held, dying=dying))


def _remove_front(draft: ShareDraft, tp: TopicPartition, span: Span, end: int) -> tuple[Span, ...]:
    """Store a span without its records before `end`, and return what is left of it."""
    draft.store_span(tp, span.first, None)
    if end == span.end:
        return ()
    draft.store_span(tp, end, rest := span.between(end, span.end))
    return (rest,)
