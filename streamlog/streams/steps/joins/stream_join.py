"""Stream-stream joins, which pair records that have equal keys and, usually, timestamps close to each other.

    left    --A@3----------B@5---------E@40-->      within 15 s: each pair is emitted once
    right   -------a@4-----------b@6--------->      left join: (E, None) once no match for E can arrive

`join(within=..., grace=...)` buffers a record for `before + after + grace` of stream time. The record is finally
unmatched when stream time has passed the end of its join window plus the grace period. A record that has expired when it
arrives, and finds no match, is reported as late. Without `grace`, a record either finds all its matches or is set aside:
it may be `before + after + DEFAULT_DELAY_MS` late, and others are buffered for as long as it can need them. SQL joins
set these limits for each side separately; see `JoinSide`.

A pair has the later of the two timestamps, and the headers of the record that arrived second. An unmatched
record keeps its own timestamp and headers.

One loop over a batch finds the candidate pairs. Conditions, results and serialization then work on columns.

With SQL's RETENTION, a late record is buffered as long as a punctual one, and the records' own times decide whether
they match. A late record can also match one that has expired, until the buffer drops that record's block.

Invariant: apart from that, the output depends only on the order of the records, not on how they are split into batches.

Source: Kafka KStreamKStreamJoin.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import compress, filterfalse
from operator import itemgetter, not_
from typing import Any, Final, NamedTuple

from streamlog.client.cancellation import check_cancelled
from streamlog.config.durations import duration_ms, format_duration
from streamlog.errors import ConfigError
from streamlog.record import Headers
from streamlog.streams.rows.arguments import Buffering, described
from streamlog.streams.rows.batch import RowBatch, has_none, joined
from streamlog.streams.rows.formats import Format
from streamlog.streams.rows.topology import EACH, VALUES, Node, Operate, StoreSpec
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.steps.joins.candidates import CandidateRule, NewSearch, join_candidates
from streamlog.streams.steps.joins.searched_keys import SearchedKeys
from streamlog.streams.steps.joins.table_join import SIDES, ValueJoiner, checked_condition, checked_joiner
from streamlog.streams.steps.keyed_state import Lifetime
from streamlog.streams.steps.late_records import report_late_rows
from streamlog.streams.steps.repartition import settled
from streamlog.streams.steps.typedefs import AnyStream
from streamlog.streams.tasks.deadlines import FOREVER
from streamlog.streams.tasks.join_buffer import (
    BufferedRecord,
    JoinBuffer,
    UnmatchedRecord,
    keys_in,
    timestamp_of,
)
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.tasks.task import Task

CHUNK_RECORDS: Final = 1_000
DEFAULT_DELAY_MS: Final = 60_000
PAIRS_MAX: Final = 2_000
"""The number of candidate pairs whose condition is tested at a time."""
type Added = tuple[int, list[bytes], list[BufferedRecord], list[int]]
"""The arguments of `JoinBuffer.keep`."""
type Result = tuple[bytes | None, Value, Value, int, int, Headers]
"""The key, left value, right value, timestamp, position in the batch and headers of a result."""


class JoinSide(NamedTuple):
    """One input of a join. All durations are in stream time.

    Attributes:
        node: The step that produces the records, with their join keys, in the partitions of those keys.
        format: The format in which the records are stored.
        lifetime: How long a record is retained.
        span_ms: How much earlier and how much later than a record its matches can be.
        reach_ms: If unmatched records are emitted, how long after its timestamp a record waits for a match.
        late_ms: Records that are more than this older than stream time are dropped and reported as late.
        has_retention: Whether `lifetime.keep_ms` only limits the state, instead of following from a join window.
    """

    node: Node
    format: Format
    lifetime: Lifetime
    span_ms: tuple[int, int] = (FOREVER, FOREVER)
    reach_ms: int | None = None
    late_ms: int = FOREVER
    has_retention: bool = False


class JoinBatch(NamedTuple):
    """The records of both sides, in the order in which they are processed."""

    sides: list[int]
    keys: list[Any]
    timestamps: list[int]
    values: list[Any]
    order: list[int]
    headers: list[Any]
    """This is empty if no record has headers."""


class JoinedPairs(NamedTuple):
    """The results of a batch, before the joiner is applied."""

    indexes: list[int]
    """The record of the batch that produced each result."""
    others: list[BufferedRecord]
    lefts: list[Value]
    rights: list[Value]


class StreamJoin:
    """The operator of one stream-stream join in one task."""

    def __init__(
        self,
        task: Task,
        node: Node,
        sides: Sequence[JoinSide],
        joiner: ValueJoiner,
        condition: ValueJoiner | None,
        new_search: NewSearch | None,
    ) -> None:
        assert node.store is not None
        self._buffer: JoinBuffer = task.store(node.store)
        self._task, self._node, self._sides = task, node, sides
        self._joiner, self._condition = joiner, condition
        self._new_search, self._store_name, self._restored_offset = new_search, node.store.name, -1
        self._searched: SearchedKeys | None = None
        if node.holds_results:
            task.next_results[node] = self._buffer.next_overdue_ms, self._buffer.unmatched_count

    def __call__(self, left: RowBatch | None, right: RowBatch | None) -> RowBatch | None:
        buffer = self._buffer
        if self._new_search is not None:
            restored_offset = self._task.folds[self._store_name].until_offset
            if self._searched is None or restored_offset != self._restored_offset:
                self._searched, self._restored_offset = (
                    SearchedKeys(buffer, self._new_search),
                    restored_offset,
                )
            elif self._node.has_stream_time:
                self._searched.drop_outdated()
        buffer.begin()
        added: list[Added] = []
        results = [self._join(batch, added) for batch in _chunks(left, right)]
        buffer.catch_up()
        results.append(self._results(list(self._overdue(self._task.last_order))))
        for records in added:
            buffer.keep(*records)
        buffer.end()
        results = [rows for rows in results if len(rows)]
        return joined(results) if results else None

    def _join(self, batch: JoinBatch, added: list[Added]) -> RowBatch:
        """Return the results of some records, and extend `added` by those that were inserted into the buffer."""
        records = self._buffer.numbered(batch.timestamps, batch.values)
        is_buffered = [True] * len(records)
        pairs = JoinedPairs([], [], [], [])
        for indexes, others in self._candidates(batch, records, is_buffered):
            check_cancelled()  # the number of pairs in a batch can be quadratic
            found = self._matching(batch, *self._retained(batch, indexes, others))
            pairs.indexes.extend(found.indexes)
            pairs.others.extend(found.others)
            pairs.lefts.extend(found.lefts)
            pairs.rights.extend(found.rights)
        added += self._added(batch, records, is_buffered)
        self._report_expired(batch, pairs)
        if self._buffer.evicted_ms >= 0 and not self._node.has_grace:
            self._report_evicted(batch, is_buffered, pairs)
        if any(side.reach_ms is not None for side in self._sides):
            return self._results(self._with_unmatched(batch, records, is_buffered, pairs))
        # A record that is not buffered must not advance stream time, which could then not be restored.
        self._buffer.observe(max(compress(batch.timestamps, is_buffered), default=-1))
        return self._joiner.applied(self._task, _left_rows(batch, pairs), pairs.rights, self._node)

    def _candidates(
        self, batch: JoinBatch, records: list[BufferedRecord], is_buffered: list[bool]
    ) -> Iterator[tuple[list[int], list[BufferedRecord]]]:
        """Insert the records into the buffer. Yield their indexes and the other records that they may match."""
        buffer = self._buffer
        rules = self._rule(0, batch), self._rule(1, batch)
        if self._searched is not None and self._searched.prepare(batch):
            yield from _in_pieces(self._searched.candidates(rules, batch, records, is_buffered))
            return
        start, now_ms = 0, buffer.next_now_ms
        while start < len(records):
            start, now_ms, indexes, candidates, dropped = join_candidates(
                rules, batch.sides, batch.keys, records, start, now_ms, buffer.limit_ms, PAIRS_MAX
            )
            for index in dropped:
                is_buffered[index] = False
            if candidates:
                yield indexes, candidates

    def _rule(self, number: int, batch: JoinBatch) -> CandidateRule:
        """Return the limits within which the records of one side of a batch find their candidates."""
        side = self._sides[number]
        other_side = self._sides[1 - number]
        before_ms, after_ms = side.span_ms
        keep_ms = _keep_ms(other_side)
        if other_side.has_retention and keep_ms < FOREVER:
            before_ms = keep_ms + max(0, max(batch.timestamps, default=0) - self._ceiling_ms)
            keep_ms = FOREVER
        buffered = self._buffer.sides
        return CandidateRule(
            buffered[number], buffered[1 - number], before_ms, after_ms, keep_ms, side.late_ms
        )

    @property
    def _ceiling_ms(self) -> int:
        """The highest stream time that the current batch can reach."""
        return max(self._buffer.limit_ms, self._buffer.next_now_ms)

    def _retained(
        self, batch: JoinBatch, indexes: list[int], others: list[BufferedRecord]
    ) -> list[list[Any]]:
        """Return the candidate pairs that RETENTION allows.

        It counts back from a record's own time, or from the watermark if that is earlier. A `CandidateRule` can
        express only the first, so it is too generous if the batch has records ahead of the watermark.
        """
        ceiling_ms = self._ceiling_ms
        keeps_ms = [_keep_ms(side) if side.has_retention else FOREVER for side in self._sides[::-1]]
        if min(keeps_ms) == FOREVER or max(batch.timestamps) <= ceiling_ms:
            return [indexes, others]
        is_retained = [
            other.timestamp >= min(batch.timestamps[index], ceiling_ms) - keeps_ms[batch.sides[index]]
            for index, other in zip(indexes, others, strict=True)
        ]
        return _selected((indexes, others), is_retained)

    def _matching(self, batch: JoinBatch, indexes: list[int], others: list[BufferedRecord]) -> JoinedPairs:
        """Return the candidate pairs that satisfy the condition."""
        is_right = list(map(batch.sides.__getitem__, indexes))
        is_left = list(map(not_, is_right))
        lefts, rights = list(map(batch.values.__getitem__, indexes)), self._buffer.values(others, is_left)
        is_swapped: Sequence[int] = is_right
        if 2 * sum(is_right) > len(indexes):  # usually one side has far more records
            lefts, rights, is_swapped = rights, lefts, is_left
        for at in compress(range(len(indexes)), is_swapped):
            lefts[at], rights[at] = rights[at], lefts[at]
        pairs = JoinedPairs(indexes, others, lefts, rights)
        if self._condition is None:
            return pairs
        rows = RowBatch([], lefts, None, [], lambda: list(map(batch.order.__getitem__, indexes)))
        is_true, _ = self._condition.results(self._task, rows, rights, self._node)
        return pairs if all(is_true) else JoinedPairs(*_selected(pairs, is_true))

    def _with_unmatched(
        self, batch: JoinBatch, records: list[BufferedRecord], is_buffered: list[bool], pairs: JoinedPairs
    ) -> list[Result]:
        """Return the pairs of an outer join, and the unmatched records at the points where they are final."""
        buffer, at = self._buffer, 0
        output: list[Result] = []
        for index, (side, key, timestamp, value, position) in enumerate(zip(*batch[:-1], strict=True)):
            if key is not None and not is_buffered[index]:
                continue
            if key is not None and timestamp > buffer.next_now_ms:
                buffer.observe(timestamp)
                output += self._overdue(position)
            headers, first = batch.headers[index] if batch.headers else (), at
            while at < len(pairs.indexes) and pairs.indexes[at] == index:
                newest_ms = max(timestamp, pairs.others[at].timestamp)
                output.append((key, pairs.lefts[at], pairs.rights[at], newest_ms, position, headers))
                buffer.settle(pairs.others[at])
                at += 1
            if at > first or self._sides[side].reach_ms is None:
                continue
            if key is not None and buffer.can_match(side, timestamp):
                buffer.await_match(records[index], UnmatchedRecord(side, key, headers))
            else:
                left, right = (None, value) if side else (value, None)
                output.append((key, left, right, timestamp, position, headers))
        return output

    def _overdue(self, position: int) -> Iterator[Result]:
        """Yield the records of an outer join that can no longer find a match."""
        for record, (side, key, headers) in self._buffer.overdue():
            (value,) = self._buffer.values([record], [side])
            yield key, None if side else value, value if side else None, record.timestamp, position, headers

    def _results(self, output: list[Result]) -> RowBatch:
        if not output:
            return RowBatch([], [], None, [], [])
        keys, lefts, rights, timestamps, order, headers = map(list, zip(*output, strict=True))
        rows = RowBatch(keys, lefts, None, timestamps, order, headers=headers if any(headers) else None)
        return self._joiner.applied(self._task, rows, rights, self._node)

    def _added(
        self, batch: JoinBatch, records: list[BufferedRecord], is_buffered: list[bool]
    ) -> Iterator[Added]:
        """Yield the buffered records of each side, and count those that were dropped."""
        is_complete = all(is_buffered)
        for number, side in enumerate(self._sides):
            is_own: list[Any] = batch.sides if number else list(map(not_, batch.sides))
            if not is_complete:
                flags = list(zip(is_own, is_buffered, strict=True))
                self._count(side, batch, [at for at, (own, kept) in enumerate(flags) if own and not kept])
                is_own = [own and kept for own, kept in flags]
            if any(is_own):
                times = (
                    self._buffer.arrival_times(batch.timestamps) if side.has_retention else batch.timestamps
                )
                keys, own, values, times = _selected((batch.keys, records, batch.values, times), is_own)
                yield number, keys, own, side.lifetime.deadlines(keys, values, times)

    def _report_expired(self, batch: JoinBatch, pairs: JoinedPairs) -> None:
        """Count the unmatched records that are too old to be retained. Call this before they are observed."""
        side, times, now_ms = self._sides[0], batch.timestamps, self._buffer.next_now_ms
        if side.late_ms != FOREVER or FOREVER in side.span_ms or not times:
            return
        keep_ms, oldest_ms = _keep_ms(side), min(times)
        if now_ms - oldest_ms <= keep_ms and (max(times) - oldest_ms <= keep_ms or sorted(times) == times):
            return
        late, matched, limit_ms = [], set(pairs.indexes), self._buffer.limit_ms
        for index, (key, timestamp) in enumerate(zip(batch.keys, times, strict=True)):
            if key is not None and timestamp > now_ms:
                now_ms = max(now_ms, min(timestamp, limit_ms))
            elif key is not None and now_ms - timestamp > keep_ms and index not in matched:
                late.append(index)
        self._report_late(batch, late, now_ms)

    def _report_evicted(self, batch: JoinBatch, is_buffered: list[bool], pairs: JoinedPairs) -> None:
        """Report the unmatched records whose match may be among those that were retained only for the join window."""
        times, buffer = batch.timestamps, self._buffer
        if not times or min(times) - max(self._sides[0].span_ms) > buffer.evicted_ms:
            return
        late, matched, nows_ms = [], set(pairs.indexes), buffer.times_at(times)
        for index in filterfalse(matched.__contains__, compress(range(len(times)), is_buffered)):
            before_ms, after_ms = self._sides[batch.sides[index]].span_ms
            if times[index] - before_ms <= buffer.evicted_ms and times[index] + after_ms < nows_ms[index]:
                late.append(index)
        self._report_late(batch, late, nows_ms[-1])

    def _count(self, side: JoinSide, batch: JoinBatch, dropped: list[int]) -> None:
        late = [index for index in dropped if batch.keys[index] is not None]
        if side.reach_ms is None:
            self._task.faults.drop(len(dropped) - len(late))
        self._report_late(batch, late, self._buffer.next_now_ms)

    def _report_late(self, batch: JoinBatch, indexes: list[int], now_ms: int) -> None:
        columns: list[list[Any]] = [[column[at] for at in indexes] for column in batch[1:5]]
        keys, timestamps, values, order = columns
        report_late_rows(self._task, self._node, now_ms, RowBatch(keys, values, None, timestamps, order))


def _in_pieces(
    found: Iterator[tuple[int, list[BufferedRecord]]],
) -> Iterator[tuple[list[int], list[BufferedRecord]]]:
    """Collect the candidates of consecutive records into columns of about `PAIRS_MAX` pairs."""
    indexes: list[int] = []
    candidates: list[BufferedRecord] = []
    for index, others in found:
        indexes += [index] * len(others)
        candidates += others
        if len(candidates) >= PAIRS_MAX:
            yield indexes, candidates
            indexes, candidates = [], []
    if candidates:
        yield indexes, candidates


def _selected(columns: Sequence[list[Any]], is_chosen: list[Any]) -> list[list[Any]]:
    return [list(compress(column, is_chosen)) for column in columns]


def _keep_ms(side: JoinSide) -> int:
    """Return the retention of a side if it is the same for all its records, or else `FOREVER`."""
    until, keep_ms = side.lifetime
    return FOREVER if until is not None or keep_ms is None else keep_ms


def _chunks(left: RowBatch | None, right: RowBatch | None) -> Iterator[JoinBatch]:
    """Divide a batch into chunks, whose values stay in the CPU cache during the many passes over them."""
    orders = [rows.order for rows in (left, right) if rows]
    if sum(map(len, orders)) <= CHUNK_RECORDS:
        yield from [_merged(left, right)] if orders else []
        return
    starts = sorted({0, *(position for order in orders for position in order[CHUNK_RECORDS::CHUNK_RECORDS])})
    for start, end in zip(starts, [*starts[1:], FOREVER], strict=True):
        yield _merged(*(rows and rows.between(start, end) for rows in (left, right)))


def _merged(left: RowBatch | None, right: RowBatch | None) -> JoinBatch:
    """Interleave the records of both sides that have a value. The left side comes first at equal positions."""
    batch = JoinBatch([], [], [], [], [], [])
    has_headers = any(rows is not None and rows.headers is not None for rows in (left, right))
    for side, rows in enumerate((left, right)):
        if rows and has_none(rows.shown):
            rows = rows.where([value is not None for value in rows.shown])
        if rows:
            batch.sides.extend([side] * len(rows))
            batch.keys.extend(rows.keys)
            batch.timestamps.extend(rows.timestamps)
            batch.values.extend(rows.shown)
            batch.order.extend(rows.order)
            if has_headers:
                batch.headers.extend(rows.headers or [()] * len(rows))
    if not left or not right:
        return batch
    indexes = sorted(range(len(batch.order)), key=batch.order.__getitem__)
    pick = itemgetter(*indexes) if len(indexes) > 1 else list
    return JoinBatch(*(column and list(pick(column)) for column in batch))


def _left_rows(batch: JoinBatch, pairs: JoinedPairs) -> RowBatch:
    """Return a row for each pair, with its left value."""

    def picked(column: list[Any]) -> list[Any]:
        return list(map(column.__getitem__, pairs.indexes))

    def timestamps() -> list[int]:
        times = zip(picked(batch.timestamps), map(timestamp_of, pairs.others), strict=True)
        return [own if own > other else other for own, other in times]

    headers = picked(batch.headers) if batch.headers else []
    return RowBatch(
        lambda: picked(batch.keys),
        pairs.lefts,
        None,
        timestamps,
        lambda: picked(batch.order),
        headers=headers if any(headers) else None,
    )


def add_join(
    program: ProgramBuilder,
    word: str,
    sides: Sequence[JoinSide],
    joiner: ValueJoiner,
    condition: ValueJoiner | None,
    store: str,
    detail: str,
    key_format: Format,
    delay_ms: int,
    arguments: str,
    new_search: NewSearch | None = None,
) -> Node:
    """Add the node of a stream-stream join.

    `delay_ms` is how long it can hold an unmatched record back. `new_search` requires sides without a `span_ms`.
    """
    keep_ms = max(map(_keep_ms, sides))
    formats, reach_ms = [side.format for side in sides], [side.reach_ms or 0 for side in sides]

    def open(task: Task) -> Operate:
        return StreamJoin(task, node, sides, joiner, condition, new_search)

    make = partial(JoinBuffer, formats, keep_ms, reach_ms)
    spec = StoreSpec(
        store,
        formats[0],
        key_format,
        make=make,
        make_on_disk=make if keep_ms == FOREVER else None,
        join_ms=None if keep_ms == FOREVER else max(0, keep_ms),
        keys_in=keys_in,
    )
    node = Node(
        word,
        [side.node for side in sides],
        open,
        detail=detail,
        functions=[joiner, condition],
        asks=[VALUES, EACH],
        store=spec,
        meets=True,
        ticks=True,
        delay_ms=delay_ms,
        shares=not joiner.modifies,
        arguments=arguments,
    )
    node.reach_ms = 1 + max(max(side.span_ms) for side in sides)
    node.holds_results = any(side.reach_ms is not None for side in sides)
    node.has_stream_time = any(side.lifetime.is_limited for side in sides)
    return program.add(node)


def join_streams(
    left: AnyStream,
    word: str,
    right: AnyStream,
    function: object,
    value: object,
    where: object,
    buffering: Buffering,
) -> AnyStream:
    """Add a `join`, `left_join` or `outer_join` of two streams to the topology, as `word` specifies."""
    within, before, after, grace, store = buffering
    joiner = checked_joiner(function, word)
    condition = checked_condition(where)
    span_ms = _span_ms(word, within, before, after)
    grace_ms = 0 if grace is None else duration_ms(grace, "grace")
    left, right = settled(left), settled(right)
    program = left.program
    lifetime = Lifetime(keep_ms=None if FOREVER in span_ms else sum(span_ms) + grace_ms)
    late_ms = FOREVER
    if grace is None and FOREVER not in span_ms:
        late_ms = sum(span_ms) + DEFAULT_DELAY_MS
        lifetime = Lifetime(keep_ms=late_ms + max(span_ms))
    sides = [
        JoinSide(
            stream.node,
            stream.value_format or program.format("msgpack", "value"),
            lifetime,
            span,
            None if needs_other else span[1] + grace_ms,
            late_ms,
        )
        for stream, span, needs_other in zip(
            (left, right), (span_ms, span_ms[::-1]), SIDES[word][::-1], strict=True
        )
    ]
    text = "{} before to {} after".format(
        *("any time" if bound_ms == FOREVER else format_duration(bound_ms) for bound_ms in span_ms)
    )
    format = None if value is None else program.format(value, "value")
    name = store or _default_name(left, word, right)
    node = add_join(
        program,
        word,
        sides,
        joiner,
        condition,
        name,
        f"{joiner}, {text}" + ("" if condition is None else f", where {condition}"),
        left.key_format,
        0 if all(SIDES[word]) else max(span_ms) + grace_ms + 1,
        described(store=name, grace_ms=grace_ms, value=format),
    )
    node.has_grace = grace is not None
    return program.stream(node, left.key_format, format)


def _span_ms(word: str, within: object, before: object, after: object) -> tuple[int, int]:
    """Return how much earlier and how much later a right record can be, or raise ConfigError."""
    if within is None and before is None and after is None:
        raise ConfigError(
            f"{word} of two streams requires a join window: pass within='15m', or before=... and after=...",
            option="within",
            value=None,
            allowed="a duration such as '15m', or 'forever'",
        )
    if within == "forever" and word != "join":
        raise ConfigError(
            f"{word}(..., within='forever') could never emit an unmatched record; pass a duration such as '15m'",
            option="within",
            value=within,
            allowed="a duration such as '15m'",
        )
    around = FOREVER if within == "forever" else 0 if within is None else duration_ms(within, "within")
    return (
        around if before is None else duration_ms(before, "before"),
        around if after is None else duration_ms(after, "after"),
    )


def _default_name(left: AnyStream, word: str, right: AnyStream) -> str:
    return left.program.topology.generated_name(f"{left.node.meaning}-{word}-{right.node.meaning}")
