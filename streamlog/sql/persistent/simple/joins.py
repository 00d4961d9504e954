"""Joins for persistent and push queries, built on the joins of `streams` and applied from left to right.

    FROM orders o JOIN users u ON o.user_id = u.id LEFT JOIN cities c ON u.city = c.name

Invariant: only the columns that the query refers to are repartitioned and stored.
"""

from collections.abc import Callable, Iterator, Sequence
from datetime import timedelta
from typing import Any, Final

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.sql_text import written
from streamlog.sql.persistent.catalogue.keys import contains_null, is_null
from streamlog.sql.persistent.common.flows import GRACE_MS, RowFlow
from streamlog.sql.persistent.common.inputs import flow_of
from streamlog.sql.persistent.common.json_rows import JsonRows
from streamlog.sql.persistent.common.row_expressions import RowExpressions, RowSchema, StreamExpression
from streamlog.sql.persistent.simple.join_plan import JoinOperand, JoinPlan
from streamlog.sql.typedefs import Block, Parameters
from streamlog.streams.for_sql.programs import Streams, plain_name
from streamlog.streams.for_sql.rows import read_only
from streamlog.streams.for_sql.steps import join_foreign, join_tables

_WORDS: Final = {"INNER": "join", "LEFT": "left_join", "FULL": "outer_join"}


class JoinedSources:
    """The input of a query that joins several sources."""

    def __init__(self, text: str, plan: JoinPlan, parameters: Parameters) -> None:
        """Prepare the joins of a plan that has no obstacle."""
        self._text = text
        self._plan = plan
        self._parameters = parameters
        self._joins = plan.joins
        self.sides = plan.sides
        self._expressions = plan.expressions
        self.table = self
        self.named = plan.named
        self.columns = plan.columns
        self.partitions = max(side.source.joined_partitions for side in plan.sides)
        self.topics = list(dict.fromkeys(side.source.name for side in plan.sides))
        self.is_table = all(side.is_table for side in plan.sides)
        self.in_keys: Sequence[str] = ()

    # -- the Table interface ---------------------------------------------------------------------------------

    @property
    def shown(self) -> Sequence[str]:
        return [f"{number}.{name}" for number, side in enumerate(self.sides) for name in side.source.shown]

    def blocks(self, names: Sequence[str], follows: bool = False) -> Iterator[tuple[int, Block]]:
        join = self._joins[0]
        message = "this JOIN requires a persistent query: CREATE STREAM ... AS SELECT"
        raise error_at(self._text, join.at, join.width, message)

    # -- the Input interface ---------------------------------------------------------------------------------

    def flow(self, app: Streams, names: Sequence[str], keeps: bool) -> RowFlow:
        """Return the joined rows with the given columns."""
        needed = [list(names)]
        """The columns needed after each join, last join first."""
        for step in reversed(self._plan.steps):
            computed = [part for half in (step.first, step.second) if not half.is_key for part in half.by]
            needed.append(list(dict.fromkeys([*needed[-1], *sorted(self._expressions.used(computed))])))
        wanted = needed.pop()
        flow = self._source(app, 0, wanted, None)
        for number in range(1, len(self.sides)):
            flow = self._join(app, flow, number, wanted, needed.pop())
        return flow

    def _source(self, app: Streams, number: int, names: Sequence[str], partitions: int | None) -> RowFlow:
        own = {name: name.partition(".")[2] for name in names if name.startswith(f"{number}.")}
        side = self.sides[number]
        return flow_of(app, side, own, partitions=partitions, key=f"{number}.{side.key}")

    def _join(
        self, app: Streams, flow: RowFlow, number: int, wanted: Sequence[str], needed: Sequence[str]
    ) -> RowFlow:
        """Join the flow so far with the next source, keeping the `needed` columns."""
        join = self._joins[number - 1]
        step = self._plan.steps[number - 1]
        side = self.sides[number]
        first = step.first
        second = step.second
        meeting = flow.partitions if first.is_key and second.is_key else None
        # Repartition the stream instead of the table, so that lookups come after the table's updates.
        if side.is_table and not flow.is_table and meeting is not None:
            if meeting != (count := side.source.joined_partitions):
                flow = replace(flow, of=flow.stream.repartition(count), partitions=count)
            meeting = None
        left = flow
        right = self._source(app, number, wanted, meeting)
        before_ms = join.before_ms
        after_ms = join.after_ms
        if step.is_swapped:
            left, right, before_ms, after_ms = right, left, after_ms, before_ms
        columns = {**left.schema.columns, **right.schema.columns}
        kept = {name: columns[name] for name in columns if name in needed}
        called = {name: ".".join(map(str, self.named[name])) for name in kept}
        schema = RowSchema(kept, called, left.schema.unsure | right.schema.unsure, is_decoded=True)
        format = JsonRows(app.program, schema)
        options: dict[str, Any] = {"value": format}
        if not right.is_table:
            grace_ms = GRACE_MS if join.grace_ms is None else join.grace_ms
            options |= {
                "before": timedelta(milliseconds=before_ms or 0),
                "after": timedelta(milliseconds=after_ms or 0),
                "grace": timedelta(milliseconds=grace_ms),
                "store": plain_name(f"pairs-with-{side.name.lower()}"),
            }
        moving = [self._key(half, of) for half, of in ((first, left), (second, right)) if not half.is_key]
        of: Any = left.of if left.is_table or first.is_key else left.stream.rekey(moving[0])
        other: Any = right.of if second.is_key else right.stream.rekey(moving[-1])
        joiner = _joiner(left.schema, right.schema, schema, written(join.on, self._parameters))
        word = _WORDS[step.kind]
        is_foreign = left.is_table and not first.is_key
        if is_foreign:
            name = plain_name(f"{word}-with-{side.name.lower()}")
            of = join_foreign(of, word, other, joiner, moving[0], format, name)
        elif left.is_table:
            of = join_tables(of, word, other, joiner, format, self._null_test(second.by))
        else:
            of = getattr(of, word)(other, joiner, **options)
            if right.is_table:
                of.node.rule = (self.sides[0] if step.is_swapped else side).lookup_rule
        partitions = (
            (first.is_key and left.partitions)
            or (second.is_key and right.partitions)
            or max(side.source.joined_partitions for side in self.sides[: number + 1])
        )
        is_table = left.is_table and right.is_table
        keys = self._plan.keys_after(step)
        return RowFlow(of, schema, is_table, keys, None if is_foreign else partitions)

    def _null_test(self, key: Sequence[syntax.Expression]) -> Callable[[bytes], bool] | None:
        """Return the function that finds the record keys with a NULL, which equal no other key."""
        if len(key) > 1:
            return contains_null
        return None if self._expressions.check(key[0]).type.name == "BYTES" else is_null

    def _key(self, half: JoinOperand, flow: RowFlow) -> StreamExpression:
        """Return the expression that computes the join key of one side."""
        forms = self.sides[0].key_forms
        rows = RowExpressions(self._text, self._expressions, flow.schema, self._parameters, forms)
        return rows.key(half.by, is_of_join=True)


def _joiner(left: RowSchema, right: RowSchema, made: RowSchema, text: str) -> Any:
    """Compile a function that merges two rows into one. Either row may be None."""

    def fields(has_left: bool, has_right: bool) -> str:
        values = []
        for name in made.columns:
            side, has_row, schema = ("a", has_left, left) if name in left.columns else ("b", has_right, right)
            values.append(f"{side}.{schema.fields[name]}" if has_row else "None")
        return f"Row({', '.join(values)})"

    source = (
        f"lambda a, b: {fields(True, True)} if a is not None is not b else "
        f"{fields(True, False)} if b is None else {fields(False, True)}"
    )
    joiner = eval(source, {"Row": made.type})
    joiner.__name__ = text
    return read_only(joiner)
