"""Stream-table and table-table joins.

    stream  --A-------B--------C-->     Only stream records produce output. Each sees the table as it was at
    table   -----a-------null----->     its position: (A, None), (B, a), (C, None) in a left join.

In a table-table join, a change on either side updates or deletes the joined row. The update has the later
timestamp of the two rows, and the headers of the change. If one input record changes a key on both sides, as in a
self-join, the joined row is updated once, from both old rows to both new rows.

If one input record both changes a table and is joined with it as a stream, the change is applied first.

Source: Kafka KStreamKTableJoinProcessor, KTableKTableInnerJoin.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import compress, starmap
from operator import attrgetter
from typing import Any, Final, cast

import msgspec

from streamlog.errors import ConfigError
from streamlog.record import Headers
from streamlog.streams.rows.arguments import described
from streamlog.streams.rows.async_calls import blocking
from streamlog.streams.rows.batch import RowBatch, has_none
from streamlog.streams.rows.copies import copied, is_read_only, read_only
from streamlog.streams.rows.expressions import Expression
from streamlog.streams.rows.formats import UNNAMED
from streamlog.streams.rows.signatures import check_signature
from streamlog.streams.rows.topology import EACH, OLDS, VALUES, Node, Operate
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.steps.evaluation import filled, kept
from streamlog.streams.steps.joins.as_of import AsOf
from streamlog.streams.steps.joins.lookup_node import DEFAULT_RULE, LookupNode, LookupRule
from streamlog.streams.steps.joins.timed_lookups import TimedLookups
from streamlog.streams.steps.materialize import materialized
from streamlog.streams.steps.repartition import settled
from streamlog.streams.steps.typedefs import AnyStream, AnyTable
lazy from streamlog.streams.steps.joins.lookup_context import LookupContext
lazy from streamlog.streams.tasks.task import Task

type Joiner = Callable[[Value, Value], Value]
type KeyTest = Callable[[bytes], bool]

_UNMATCHED_RIGHT: Final = b"\xff"
"""The suffix that keeps the result of a right row apart from that of a left row with the same key."""
SIDES: Final = {"join": (True, True), "left_join": (True, False), "outer_join": (False, False)}
"""For each kind of join, whether a result requires a left value and whether it requires a right value."""


@read_only
def pair(left: Value, right: Value) -> tuple[Value, Value]:
    """Return both values. This is the default joiner."""
    return left, right


def checked_joiner(function: object, word: str) -> ValueJoiner:
    """Return the joiner for a user's argument. Raises ConfigError unless it is a function of two values."""
    if function is None:
        return ValueJoiner(pair)
    if isinstance(function, (Expression, str)) or not callable(function):
        by = function if isinstance(function, Expression) else "col.field"
        raise ConfigError(
            f"invalid joiner in {word}(..., {function!r:.80}): expected a function of both values, such as "
            f"lambda click, user: ... Records are joined by key. To join by a field, use "
            f"rekey({by}).{word}(...), or {word}(..., key={by}) with app.global_table(topic)",
            option=word,
            value=repr(function)[:80],
            allowed="a function of two values",
        )
    check_signature(function, word, ["left", "right"])
    return ValueJoiner(blocking(function))


class ValueJoiner:
    """A function of a left and a right value that is applied to whole columns of pairs.

    A value can be in a store and in many pairs, so a function that may change its arguments gets copies.
    """

    def __init__(
        self, function: Joiner, loop: Callable[[list[Value], list[Value]], list[Value]] | None = None
    ) -> None:
        """Wrap a function. `loop` does the same for two columns, faster, and is safe to evaluate twice."""
        self._function = function
        self._loop = loop
        self.modifies = loop is None and not is_read_only(function)

    @property
    def given(self) -> Joiner:
        """The function that `repr` names."""
        return self._function

    def __repr__(self) -> str:
        return str(getattr(self._function, "__name__", self._function))

    def __call__(self, left: Value, right: Value) -> Value:
        return self._function(copied(left), copied(right)) if self.modifies else self._function(left, right)

    def of(self, lefts: list[Value], rights: list[Value]) -> list[Value]:
        """Return the result for each pair. Exceptions propagate."""
        return list(map(self, lefts, rights)) if self._loop is None else self._loop(lefts, rights)

    def results(
        self, task: Task, rows: RowBatch, others: list[Value], step: object, owns_rows: bool = False
    ) -> tuple[list[Value], set[int]]:
        """Return the result for each row and its right value, and the indexes of those that were skipped.

        If `owns_rows` is true, the function may change the values of the rows.
        """
        failed: set[int] = set()
        if self._loop is not None:
            with suppress(Exception):  # the loop below finds the pair that failed
                return self._loop(rows.shown, others), failed
        lefts = map(copied, rows.shown) if self.modifies and not owns_rows else rows.shown
        rights = map(copied, others) if self.modifies else others

        def fill(results: list[Any], pairs: Iterator[Any]) -> None:
            results.extend(starmap(self._function, pairs))

        return filled(task, fill, zip(lefts, rights, strict=True), rows, step, failed), failed

    def applied(
        self, task: Task, rows: RowBatch, others: list[Value], step: object, owns_rows: bool = False
    ) -> RowBatch:
        """Return the rows with each value replaced by its result, except the skipped ones."""
        results, failed = self.results(task, rows, others, step, owns_rows)
        (results,), rows = kept([results], rows, failed)
        return rows.with_values(results)


def checked_condition(where: object) -> ValueJoiner | None:
    """Return the condition for a user's argument. Raises ConfigError unless it is a function of two values."""
    if where is None:
        return None
    if isinstance(where, Expression) or not callable(where):
        raise ConfigError(
            f"invalid where={where!r:.80}: expected a function of both values, such as "
            "lambda order, payment: payment['amount'] >= order['total']",
            option="where",
            value=repr(where)[:80],
            allowed="a function of two values",
        )
    check_signature(where, "where", ["left", "right"])
    return ValueJoiner(blocking(where))


def join_table(
    stream: AnyStream,
    word: str,
    table: AnyTable,
    joiner: ValueJoiner,
    value: object,
    condition: ValueJoiner | None = None,
    rule: LookupRule = DEFAULT_RULE,
) -> AnyStream:
    """Add a `join` or `left_join` of a stream and a table to the topology, as `word` specifies."""
    needs_table = SIDES[word][1]
    stream = settled(stream)
    table = materialized(table)
    program = stream.program
    format = None if value is None else program.format(value, "value")

    def open(task: Task) -> Operate:
        as_of = AsOf(table, task, with_timestamps=node.replaced_rows is not None)
        context = cast("LookupContext", task.contexts[node])
        timed = None if node.wants_latest else TimedLookups(context, task, as_of)

        def operate(rows: RowBatch | None, changes: RowBatch | None) -> RowBatch | None:
            if timed is not None:
                timed.on_changes(changes)
            if rows and has_none(rows.shown):
                rows = rows.where([value is not None for value in rows.shown])
            if not rows:
                return None
            others = as_of.values(rows.keys, rows.order, changes)
            if timed is not None:
                rows, others = timed.corrected(rows, others, changes)
            task.faults.note_lookups(node, others)
            if condition is not None:
                others = _satisfying(task, condition, rows, others, node)
            if needs_table and has_none(others):
                task.faults.drop(rows.keys.count(None))
                matched = [other is not None for other in others]
                rows = rows.where(matched)
                others = [other for other in others if other is not None]
            return joiner.applied(task, task.owned(node, rows), others, node, owns_rows=True)

        return operate

    node = LookupNode(
        word,
        [stream.node, table.node],
        open,
        detail=joiner if condition is None else f"{joiner}, where {condition}",
        functions=[joiner, condition],
        asks=[VALUES, EACH, OLDS],
        passes=[EACH],
        meets=True,
        is_by_row=True,
        arguments=described(value=format),
        modifies=joiner.modifies,
        shares=not joiner.modifies,
    )
    node.rule = rule
    node.program = program
    spec = None if table.results else table.node.store
    node.row_format = (program.format(UNNAMED, "value") if spec is None else spec.format).exact
    return program.stream(program.add(node), stream.key_format, format)


def _satisfying(
    task: Task, condition: ValueJoiner, rows: RowBatch, others: list[Value], step: object
) -> list[Value]:
    """Replace the table's rows that do not satisfy a condition with None."""
    is_found = [other is not None for other in others]
    results = iter(condition.results(task, rows.where(is_found), list(compress(others, is_found)), step)[0])
    return [other if other is not None and next(results) else None for other in others]


class _RowsChange(msgspec.Struct, gc=False):
    """The left and the right row of a key, before and after a change."""

    key: bytes | None
    before: tuple[Value, Value]
    after: tuple[Value, Value]
    timestamp: int
    position: int
    headers: Headers


class TableJoin:
    """The operator of one table-table join in one task."""

    def __init__(
        self,
        task: Task,
        node: Node,
        joiner: ValueJoiner,
        needs: tuple[bool, bool],
        tables: tuple[AsOf, AsOf],
        never_matches: KeyTest | None,
    ) -> None:
        self._never_matches = never_matches
        self._task = task
        self._node = node
        self._joiner = joiner
        self._needs = needs
        self._tables = tables

    def __call__(self, left: RowBatch | None, right: RowBatch | None) -> RowBatch | None:
        changes = _combined(self._changes(left, right, 0), self._changes(right, left, 1))
        updates = []
        for change in changes:
            old = new = None
            try:
                old = self._row(*change.before)
            except Exception as error:
                self._task.on_olds(self._task.judge, change.position, error, self._node)
            try:
                new = self._row(*change.after)
            except Exception as error:
                self._task.judge(change.position, error, self._node)
            if old is not None or new is not None:
                updates.append((change.key, new, change.timestamp, change.position, old, change.headers))
        if not updates:
            return None
        keys, values, timestamps, order, olds, headers = (
            list(column) for column in zip(*updates, strict=True)
        )
        return RowBatch(
            keys, values, None, timestamps, order, olds, headers=headers if any(headers) else None
        )

    def _changes(self, own: RowBatch | None, others: RowBatch | None, side: int) -> list[_RowsChange]:
        """Pair each change of one side with the other side's row as it was after that position."""
        if not own:
            return []
        table = self._tables[1 - side]
        changes = []
        never_matches = self._never_matches
        for key, old, new, timestamp, position, headers, other, other_ms in zip(
            own.keys,
            own.olds or [],
            own.shown,
            own.timestamps,
            own.order,
            own.headers or [()] * len(own),
            table.values(own.keys, own.order, others),
            table.timestamps(own.keys, own.order, others),
            strict=True,
        ):
            if never_matches is not None and key is not None and never_matches(key):
                key = key + _UNMATCHED_RIGHT * side
                other = None
            before, after = ((other, old), (other, new)) if side else ((old, other), (new, other))
            updated_ms = timestamp if other is None else max(timestamp, other_ms)
            changes.append(_RowsChange(key, before, after, updated_ms, position, headers))
        return changes

    def _row(self, left: Value, right: Value) -> Value:
        """Return the joined value of two rows, or None if the join has no row for them."""
        if left is None and (self._needs[0] or right is None):
            return None
        if right is None and (self._needs[1] or left is None):
            return None
        return self._joiner(left, right)


def _combined(lefts: list[_RowsChange], rights: list[_RowsChange]) -> list[_RowsChange]:
    """Merge the changes of both sides by position, making one of those that have the same key and position."""
    if not lefts or not rights:
        return lefts or rights
    identity = attrgetter("position", "key")
    on_both_sides = set(map(identity, lefts)).intersection(map(identity, rights))
    if on_both_sides:
        first_lefts, first_rights = (
            {identity(change): change for change in reversed(side)} for side in (lefts, rights)
        )
        last_rights = {identity(change): change for change in rights}
        for both in on_both_sides:
            change = first_lefts[both]
            last = last_rights[both]
            change.before = change.before[0], first_rights[both].before[1]
            change.after = last.after
            change.timestamp = max(change.timestamp, last.timestamp)
        lefts = [
            change
            for change in lefts
            if identity(change) not in on_both_sides or change is first_lefts[identity(change)]
        ]
        rights = [change for change in rights if identity(change) not in on_both_sides]
    return sorted(lefts + rights, key=attrgetter("position"))


def join_tables(
    left: AnyTable,
    word: str,
    right: AnyTable,
    function: object,
    value: object,
    never_matches: KeyTest | None = None,
) -> AnyTable:
    """Add a `join`, `left_join` or `outer_join` of two tables to the topology, as `word` specifies.

    Rows whose key satisfies `never_matches`, such as SQL's NULL, are unmatched even if both tables have that key.
    """
    joiner = checked_joiner(function, word)
    left = materialized(left)
    right = materialized(right)
    program = left.program
    format = None if value is None else program.format(value, "value")

    def open(task: Task) -> Operate:
        tables = AsOf(left, task, with_timestamps=True), AsOf(right, task, with_timestamps=True)
        return TableJoin(task, node, joiner, SIDES[word], tables, never_matches)

    node = program.add(
        Node(
            word,
            [left.node, right.node],
            open,
            detail=joiner,
            asks=[VALUES, OLDS, EACH],
            meets=True,
            is_table=True,
            arguments=described(value=format),
        )
    )
    return program.table(node, left.key_format, format)
