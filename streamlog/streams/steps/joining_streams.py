"""Stream-stream joins, which pair records that have equal keys and timestamps close to each other.

    left    --A@3----------B@5---------E@40-->      within 15 s: each pair is emitted once
    right   -------a@4-----------b@6--------->      left join: (E, None) once no match for E can arrive

A record is buffered for `before + after + grace` of stream time. It is finally unmatched when stream time
has passed the end of its join window plus the grace period.

A pair has the later of the two timestamps, and the headers of the record that arrived second. An unmatched
record keeps its own timestamp and headers.

Invariant: the output depends only on the order of the records, not on how they are split into batches.

Source: Kafka KStreamKStreamJoin.
"""

from __future__ import annotations

from operator import itemgetter
from typing import TYPE_CHECKING, Any

from streamlog.client.cancellation import check_cancelled
from streamlog.config.durations import duration_ms, format_duration
from streamlog.errors import ConfigError
from streamlog.streams.rows.rows import Rows
from streamlog.streams.rows.topology import EACH, VALUES, Node, Operate, StoreSpec, plain_name
from streamlog.streams.steps.joining_tables import SIDES, Joiner, checked_joiner
from streamlog.streams.steps.moving import settled
from streamlog.streams.tasks.join_buffer import LEFT, JoinBuffer

if TYPE_CHECKING:
    from streamlog.record import Headers
    from streamlog.streams.stream import Stream
    from streamlog.streams.tasks.task import Task


class StreamJoin:
    """The operator of one stream-stream join in one task."""

    def __init__(
        self,
        buffer: JoinBuffer,
        task: Task,
        node: Node,
        joiner: Joiner,
        span_ms: tuple[int, int],
        emits_unmatched: tuple[bool, bool],
    ) -> None:
        self._buffer, self._task, self._node, self._joiner = buffer, task, node, joiner
        self._spans_ms = (span_ms, span_ms[::-1])
        self._emits_unmatched = emits_unmatched
        self._output: list[tuple[bytes | None, Any, int, int, Headers]] = []

    def __call__(self, left: Rows | None, right: Rows | None) -> Rows | None:
        records = []
        for side, rows in enumerate((left, right)):
            if rows is not None and len(rows):
                all_headers = rows.headers or [()] * len(rows)
                records += [
                    (position, side, key, timestamp, value, headers)
                    for position, key, timestamp, value, headers in zip(
                        rows.order, rows.keys, rows.timestamps, rows.shown, all_headers, strict=True
                    )
                    if value is not None
                ]
        records.sort(key=itemgetter(0))  # stable, so the left side comes first at equal positions
        for record in records:
            self._process(*record)
        self._buffer.catch_up()
        self._emit_overdue(self._task.last_order)
        self._buffer.write()
        output, self._output = self._output, []
        if not output:
            return None
        keys, values, timestamps, order, all_headers = (list(column) for column in zip(*output, strict=True))
        return Rows(keys, values, None, timestamps, order, headers=all_headers if any(all_headers) else None)

    def _process(
        self, position: int, side: int, key: bytes | None, timestamp: int, value: Any, headers: Headers
    ) -> None:
        buffer = self._buffer
        if key is None:  # it is not buffered, so a stream time that it advanced could not be restored
            if self._emits_unmatched[side]:
                self._emit(position, side, key, value, None, timestamp, headers)
            else:
                self._task.faults.drop(1)
            return
        if timestamp > buffer.next_now_ms:
            buffer.observe(timestamp)
            self._emit_overdue(position)
        before_ms, after_ms = self._spans_ms[side]
        matches = buffer.between(1 - side, key, timestamp - before_ms, timestamp + after_ms)
        if matches:
            check_cancelled()  # the number of pairs in a batch can be quadratic
        for match in matches:
            self._emit(position, side, key, value, match.value, max(timestamp, match.timestamp), headers)
            buffer.settle(match)
        is_unmatched = self._emits_unmatched[side] and not matches
        if is_unmatched and not buffer.can_match(side, timestamp):
            self._emit(position, side, key, value, None, timestamp, headers)
            is_unmatched = False
        buffer.add(side, key, timestamp, value, is_unmatched, headers)

    def _emit_overdue(self, position: int) -> None:
        """Emit the records of a left or outer join that can no longer find a match."""
        for one in self._buffer.overdue():
            self._emit(position, one.side, one.key, one.value, None, one.timestamp, one.headers)

    def _emit(
        self,
        position: int,
        side: int,
        key: bytes | None,
        value: Any,
        other: Any,
        timestamp: int,
        headers: Headers,
    ) -> None:
        try:
            result = self._joiner(value, other) if side == LEFT else self._joiner(other, value)
        except Exception as error:
            self._task.judge(position, error, self._node)
            return
        self._output.append((key, result, timestamp, position, headers))


def join_streams(
    left: Stream[Any, Any],
    word: str,
    right: Stream[Any, Any],
    function: object,
    value: object,
    within: object,
    before: object,
    after: object,
    grace: object,
    store: str | None,
) -> Stream[Any, Any]:
    """Add a `join`, `left_join` or `outer_join` of two streams to the topology, as `word` specifies."""
    joiner = checked_joiner(function, word)
    if within is None and before is None and after is None:
        raise ConfigError(
            f"{word} of two streams requires a join window: pass within='15m', or before=... and after=...",
            option="within",
            value=None,
            allowed="a duration such as '15m'",
        )
    around = 0 if within is None else duration_ms(within, "within")
    span_ms = (
        around if before is None else duration_ms(before, "before"),
        around if after is None else duration_ms(after, "after"),
    )
    grace_ms = 0 if grace is None else duration_ms(grace, "grace")
    left, right = settled(left), settled(right)
    program = left.program
    formats = [side.value_format or program.format("msgpack", "value") for side in (left, right)]
    reach_ms = (span_ms[1] + grace_ms, span_ms[0] + grace_ms)
    keep_ms = sum(span_ms) + grace_ms
    needs_left, needs_right = SIDES[word]
    text = f"{format_duration(span_ms[0])} before to {format_duration(span_ms[1])} after"

    def open(task: Task) -> Operate:
        assert node.store is not None
        buffer = task.store(node.store)
        return StreamJoin(buffer, task, node, joiner, span_ms, (not needs_right, not needs_left))

    spec = StoreSpec(
        store or _default_name(left, word, right),
        formats[0],
        left.key_format,
        make=lambda: JoinBuffer(formats, keep_ms, reach_ms),
        join_ms=keep_ms,
    )
    node = program.add(
        Node(
            word,
            [left.node, right.node],
            open,
            detail=f"{getattr(joiner, '__name__', joiner)}, {text}",
            asks=[VALUES, EACH],
            store=spec,
            meets=True,
            ticks=True,
            delay_ms=0 if needs_left and needs_right else max(reach_ms) + 1,
        )
    )
    format = None if value is None else program.format(value, "value")
    return program.stream(node, left.key_format, format)


def _default_name(left: Stream[Any, Any], word: str, right: Stream[Any, Any]) -> str:
    return plain_name(f"{left.node.meaning}-{word}-{right.node.meaning}")
