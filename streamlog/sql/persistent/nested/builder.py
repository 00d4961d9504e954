"""Add the steps for a tree of relations to a `streams` application.

Each relation computes only the columns that later ones use. A relation that occurs several times, such as a source
that is read twice, is computed once with the columns of all its uses.

Stores and repartition topics are named `join-1`, `groups-2` and so on, in the order in which they are built.
That order is part of the stored state of persistent queries, so it must not change.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Final

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.columns.scan import ROW_ORDER
from streamlog.sql.parsing.tree_transforms import conjunction
from streamlog.sql.persistent.common.flows import GRACE_MS, RankSpec, RowFlow, StepContext
from streamlog.sql.persistent.common.inputs import flow_of
from streamlog.sql.persistent.common.volatility import check_repeatable
from streamlog.sql.persistent.nested import stateless_steps
from streamlog.sql.persistent.nested.group_strategy import grouped, grouped_by_window, windows_of
from streamlog.sql.persistent.nested.join_strategy import joined, respell_uuid_keys
from streamlog.sql.persistent.nested.over import over
from streamlog.sql.persistent.nested.relations import (
    Distinct,
    Filter,
    Group,
    Join,
    Over,
    Project,
    Relation,
    Scan,
    Union,
    Windows,
    is_processing_time,
    names_in,
    relations_in,
    signature,
)
from streamlog.sql.persistent.nested.time_ranges import closing, range_of
from streamlog.sql.persistent.nested.top_n import distinct, rank
from streamlog.sql.typedefs import Fingerprint
from streamlog.streams.for_sql.programs import SourceNode
lazy from streamlog.streams.for_sql.programs import Streams

CLOCK_GRACE_MS: Final = 5_000
"""The default grace period of processing time. It allows for clocks that differ or are adjusted."""


class FlowBuilder:
    """Builds the flow of one relation in one application.

    Attributes:
        windowed: The signatures of the groups that need no time column, because the records' timestamps equal it.
        is_unbounded: Whether a step keeps rows of a stream indefinitely.
    """

    def __init__(
        self, app: Streams, step: StepContext, grace_ms: int | None, windowed: Collection[Fingerprint] = ()
    ) -> None:
        """Prepare to build.

        Args:
            app: The application.
            step: The context of the statement.
            grace_ms: The statement's grace period, which replaces those of its sources.
            windowed: That attribute of an earlier builder of the same relation.
        """
        self._app = app
        self._step = step
        self._grace_ms = grace_ms
        self.windowed = set(windowed)
        self.is_unbounded = False
        self._signatures: dict[int, Fingerprint] = {}
        self._needs: dict[Fingerprint, set[str]] = {}
        self._flows: dict[Fingerprint, RowFlow] = {}
        self._counts: Counter[str] = Counter()

    def build(self, relation: Relation, names: Collection[str]) -> RowFlow:
        """Return the flow of a relation, which has at least the named columns.

        Raises:
            SqlError: The relation cannot be computed continuously.
        """
        for part in relations_in(relation):
            if isinstance(part, Join):
                respell_uuid_keys(part)
        signature(relation, self._signatures)
        self._require(relation, set(names))
        return self._flow(relation)

    # -- columns -----------------------------------------------------------------------------------------

    def _require(self, relation: Relation, names: set[str]) -> None:
        """Record that some columns of a relation are used, and with them the input columns that they need."""
        key = self._signatures[id(relation)]
        if isinstance(relation, Project):
            names = names | relation.exploded.keys()  # Each of them affects the number of rows.
        elif isinstance(relation, Distinct):
            names = set(relation.columns)
        if key in self._needs and names <= self._needs[key]:
            return
        names = self._needs[key] = self._needs.get(key, set()) | names
        inputs = relation.inputs
        used = names | names_in(*relation.expressions)
        if isinstance(relation, Project):
            used = names_in(*(relation.values[name] for name in names))
        elif isinstance(relation, Group):
            arguments = [
                argument
                for name, call in relation.calls.items()
                if name in names
                for argument in call.arguments
            ]
            used = names_in(*relation.keys.values(), *arguments)
            if key in self.windowed:
                inputs = inputs[0].inputs
        elif isinstance(relation, Over):
            used = names | names_in(*_calls(relation, names).values())
        for child in inputs:
            self._require(child, used.intersection(child.columns))

    # -- flows -------------------------------------------------------------------------------------------

    def _flow(self, relation: Relation) -> RowFlow:
        key = self._signatures[id(relation)]
        if key not in self._flows:
            self._flows[key] = getattr(self, f"_{type(relation).__name__.lower()}")(
                relation, self._needs[key]
            )
        return self._flows[key]

    def _input(
        self, relation: Relation, expressions: Sequence[syntax.Expression], number: int = 0
    ) -> RowFlow:
        """Return the flow of an input that some expressions are evaluated on."""
        flow = self._flow(relation.inputs[number])
        if flow.is_table:
            check_repeatable(self._step.text, expressions)
        return flow

    def _named(self, kind: str) -> StepContext:
        self._counts[kind] += 1
        return replace(self._step, name=f"{kind}-{self._counts[kind]}")

    def _scan(self, scan: Scan, names: set[str]) -> RowFlow:
        side = scan.side
        if not side.is_table:  # A record without a value is a row of NULLs, as in a pull query.
            side = replace(side, has_values=False)
        columns = {scan.column(name): name for name in side.source.columns if scan.column(name) in names}
        key = scan.column(str(side.key))
        flow = flow_of(self._app, side, columns, key=key, ignores_key=key not in columns)
        if side.is_table:
            spread = tuple(frozenset([name]) for name in scan.key) or None
            return replace(flow, key_columns=scan.key, spread=spread, grace_ms=0)
        node = flow.of.node
        while node.parents:
            node = node.parents[0]
        assert isinstance(node, SourceNode)
        node.drives_time = True
        if scan.column(ROW_ORDER) in names:
            flow = stateless_steps.with_order(flow, scan.column(ROW_ORDER), side.source.name)
        grace_ms = next(
            candidate for candidate in (self._grace_ms, side.grace_ms, GRACE_MS) if candidate is not None
        )
        return replace(flow, times=dict.fromkeys(scan.times, (0, 0)), grace_ms=grace_ms)

    def _filter(self, relation: Filter, names: set[str]) -> RowFlow:
        condition = conjunction(relation.conditions)
        assert condition is not None
        return stateless_steps.where(self._step, self._input(relation, [condition]), condition)

    def _project(self, relation: Project, names: set[str]) -> RowFlow:
        flow = self._input(relation, [relation.values[name] for name in names])
        if relation.exploded and flow.is_table:
            raise self._step.error(
                relation.node, "EXPLODE is not supported on rows that change; apply it to a stream"
            )
        columns = {name: type for name, type in relation.columns.items() if name in names}
        return stateless_steps.project(
            self._step, flow, columns, relation.values, relation.copies, relation.exploded
        )

    def _timed(self, windows: Windows) -> tuple[RowFlow, tuple[int, int] | None]:
        """Return the input of some windows, and how their time relates to its timestamps."""
        step = self._step
        flow = self._input(windows, ())
        if flow.is_table:
            message = (
                "windows require a stream, but these rows can change. GROUP BY the bounds that they already have, "
                "or add EMIT FINAL so that earlier windows are emitted only once"
            )
            raise step.error(windows.window, message)
        if is_processing_time(windows.inputs[0], windows.time) and isinstance(windows.time, syntax.Name):
            grace_ms = CLOCK_GRACE_MS if self._grace_ms is None else self._grace_ms
            return stateless_steps.in_processing_time(step, flow, windows.time, grace_ms), (0, 0)
        known = range_of(windows.time, flow, step.expressions(flow.schema))
        if known is None and (step.is_final or windows.window.kind == "SESSION"):
            message = (
                f"{'EMIT FINAL' if step.is_final else 'SESSION'} requires windows of event time. Declare the column "
                "with WATERMARK FOR or WITH (timestamp='...'), and limit any join before the windows by time"
            )
            raise step.error(windows.time, message)
        return flow, known

    def _windows(self, windows: Windows, names: set[str]) -> RowFlow:
        flow, _ = self._timed(windows)
        if windows.window.kind == "SESSION":
            message = (
                "in a persistent or push query, SESSION must be followed directly by GROUP BY its PARTITION BY "
                "columns, window_start and window_end. Put a WHERE condition in a subquery inside SESSION"
            )
            raise self._step.error(windows.window, message)
        return stateless_steps.with_windows(self._step, flow, windows.time, windows.window, names)

    def _group(self, relation: Group, names: set[str]) -> RowFlow:
        windows = windows_of(relation)
        key = self._signatures[id(relation)]
        if windows is not None and key in self.windowed:
            return grouped_by_window(
                self._named("groups"), relation, windows, self._input(windows, ()), names
            )
        if windows is not None:
            flow, known = self._timed(windows)
            if known is not None:
                timed = stateless_steps.retimed(self._step, flow, windows.time, known, 0)
                if timed is self._input(windows, ()):
                    self.windowed.add(key)
                return grouped_by_window(self._named("groups"), relation, windows, timed, names)
        flow = self._input(relation, relation.expressions)
        return grouped(self._named("groups"), relation, flow, names)

    def _join(self, relation: Join, names: set[str]) -> RowFlow:
        left, right = (self._input(relation, relation.conditions, number) for number in (0, 1))
        flow, is_unbounded = joined(self._named("join"), relation, left, right, names)
        self.is_unbounded |= is_unbounded
        return flow

    def _over(self, relation: Over, names: set[str]) -> RowFlow:
        calls = _calls(relation, names)
        flow = self._input(relation, list(calls.values()))
        if not calls:
            return flow
        columns = [name for name in relation.inputs[0].columns if name in names]
        flow = stateless_steps.compact(self._step, flow, {*columns, *names_in(*calls.values())})
        scope = self._step.expressions(flow.schema)
        until = closing(relation.partition_by, flow, scope)
        if relation.limit is None:
            result = over(self._named("over"), flow, calls, columns, until, relation.is_by_arrival)
        else:
            ((name, call),) = calls.items()
            number = name if name in names else None
            spec = RankSpec(
                call=call,
                limit=relation.limit,
                number=number,
                columns=columns,
                until=until,
                is_by_arrival=relation.is_by_arrival,
            )
            result = rank(self._named("rank"), flow, spec)
            if self._step.is_final and until is not None and not flow.is_table:
                return _with_final_times(
                    result, flow, until.expression, range_of(until.expression, flow, scope)
                )
        return _with_times_of(result, flow, relation.partition_by)

    def _distinct(self, relation: Distinct, names: set[str]) -> RowFlow:
        flow = stateless_steps.compact(self._step, self._input(relation, ()), names)
        keys = [syntax.Name(name) for name in flow.schema.columns]
        until = closing(keys, flow, self._step.expressions(flow.schema))
        return _with_times_of(distinct(self._named("distinct"), flow, until), flow, keys)

    def _union(self, relation: Union, names: set[str]) -> RowFlow:
        columns = {name: type for name, type in relation.columns.items() if name in names}
        return stateless_steps.union(self._step, list(map(self._flow, relation.inputs)), columns)


def _calls(relation: Over, names: Collection[str]) -> dict[str, syntax.Over]:
    """Return the window functions that must be computed for the named columns."""
    return {
        name: call for name, call in relation.calls.items() if name in names or relation.limit is not None
    }


def _with_times_of(result: RowFlow, flow: RowFlow, keys: Sequence[syntax.Expression]) -> RowFlow:
    """Describe the event time of rows that keep their timestamps, or change along with others with the same keys."""
    times = flow.times
    bounds = flow.bounds
    if result.is_table:
        bounds = bounds.intersection(key.name for key in keys if isinstance(key, syntax.Name))
        times = {name: times[name] for name in bounds}
    return replace(
        result, times=times, grace_ms=flow.grace_ms, bounds=bounds, has_missing_times=flow.has_missing_times
    )


def _with_final_times(
    result: RowFlow, flow: RowFlow, bound: syntax.Expression, known: tuple[int, int] | None
) -> RowFlow:
    """Describe the event time of rows that have the last timestamp of their window, and appear when it closes."""
    assert known is not None
    low, high = known
    times = {name: (first - (high - low), other) for name, (first, other) in flow.times.items()}
    if isinstance(bound, syntax.Name):
        times[bound.name] = low, low
    return replace(
        result, times=times, grace_ms=0, bounds=flow.bounds, has_missing_times=flow.has_missing_times
    )
