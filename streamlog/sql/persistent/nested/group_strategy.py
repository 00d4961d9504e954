"""Choose how a GROUP BY of a nested query runs, and describe the event time of its result.

over windows of event time        a windowed aggregation, without a row for each window of each record
by the bound of an earlier window the same, with windows of one millisecond at a time derived from that bound
anything else                     a plain aggregation
"""

from collections.abc import Collection, Mapping

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.columns.plan import WINDOW_COLUMNS
from streamlog.sql.columns.window_tables import BOUNDS, bound_offset_ms
from streamlog.sql.functions.types import BIGINT
from streamlog.sql.parsing.tree_transforms import fingerprint
from streamlog.sql.persistent.common.flows import GroupSpec, RowFlow, StepContext
from streamlog.sql.persistent.nested.group_by import group
from streamlog.sql.persistent.nested.relations import WINDOW, WINDOW_TYPES, Group, Windows, names_in
from streamlog.sql.persistent.nested.stateless_steps import project, retimed
from streamlog.sql.persistent.nested.time_ranges import closing, range_of


def _bounds(relation: Group) -> dict[str, str]:
    """Map the keys that are bounds of the input's windows to the names of those bounds."""
    keys = {name: key.name for name, key in relation.keys.items() if isinstance(key, syntax.Name)}
    return {name: key.removeprefix(WINDOW) for name, key in keys.items() if key in WINDOW_TYPES}


def windows_of(relation: Group) -> Windows | None:
    """Return the windows that a relation aggregates, if only its keys depend on them."""
    windows, bounds = relation.inputs[0], _bounds(relation)
    if not isinstance(windows, Windows) or not bounds:
        return None
    keys = [key for name, key in relation.keys.items() if name not in bounds]
    arguments = [argument for call in relation.calls.values() for argument in call.arguments]
    if not names_in(*keys, *arguments).isdisjoint(WINDOW_TYPES):
        return None
    is_same = set(map(fingerprint, keys)) == set(map(fingerprint, windows.partition_by))
    return windows if is_same or windows.window.kind != "SESSION" else None


def grouped(step: StepContext, relation: Group, flow: RowFlow, names: Collection[str]) -> RowFlow:
    """Aggregate a flow, and return the named columns."""
    scope = step.expressions(flow.schema)
    until = closing(list(relation.keys.values()), flow, scope)
    window = None
    if until is not None and not flow.is_table:
        known = range_of(until.expression, flow, scope)
        assert known is not None
        flow = retimed(step, flow, until.expression, known, known[1])
        window, until = syntax.Window("TUMBLING", 1, grace_ms=flow.grace_ms), None
    spec = GroupSpec(keys=(), calls=(), columns={}, window=window, until=until)
    result = _aggregated(step, relation, flow, spec, {}, names)
    keys = {name: key.name for name, key in relation.keys.items() if isinstance(key, syntax.Name)}
    times = {name: flow.times[key] for name, key in keys.items() if key in flow.bounds}
    return replace(
        result, times=times, bounds=frozenset(times), grace_ms=flow.grace_ms if result.is_table else 0
    )


def grouped_by_window(
    step: StepContext, relation: Group, windows: Windows, flow: RowFlow, names: Collection[str]
) -> RowFlow:
    """Aggregate the windows of a stream whose timestamps are the time of those windows."""
    window, bounds = windows.window, _bounds(relation)
    window = replace(window, grace_ms=flow.grace_ms if window.grace_ms is None else window.grace_ms)
    values: dict[str, syntax.Expression] = {}
    for name, bound in bounds.items():
        is_last = window.kind == "SESSION" and bound not in (BOUNDS[0], WINDOW_COLUMNS[0])
        value: syntax.Expression = syntax.Name(WINDOW_COLUMNS[is_last])
        if window.calendar is not None:
            value = syntax.Name(bound)
        elif offset_ms := bound_offset_ms(bound, window):
            value = syntax.Binary("+", value, syntax.Literal(offset_ms))
        values[name] = syntax.Call("FROM_UNIXTIME", (value,)) if bound in BOUNDS else value
    spec = GroupSpec(keys=(), calls=(), columns={}, window=window)
    result = _aggregated(step, relation, flow, spec, values, names)
    times = {}
    for name, bound in bounds.items() if window.kind != "SESSION" else ():
        offset_ms = bound_offset_ms(bound, window)
        low_ms = offset_ms - window.size_ms + 1
        # A final result has the last millisecond of its window, whose length can vary with the calendar.
        times[name] = low_ms, offset_ms if result.is_table or (window.calendar and not offset_ms) else low_ms
    grace_ms = (window.grace_ms or 0) if result.is_table else 0
    return replace(result, times=times, bounds=frozenset(times), grace_ms=grace_ms)


def _aggregated(
    step: StepContext,
    relation: Group,
    flow: RowFlow,
    spec: GroupSpec,
    bounds: Mapping[str, syntax.Expression],
    names: Collection[str],
) -> RowFlow:
    """Add the keys and aggregates to `spec` and run it. `bounds` computes the keys that are window bounds."""
    keys = [name for name in relation.keys if name not in bounds]
    calls = [name for name in relation.calls if name in names]
    copies = {name: f"group {number}" for number, name in enumerate(keys)}
    copies |= {name: f"aggregate {number}" for number, name in enumerate(calls)}
    columns = {own: relation.columns[name] for name, own in copies.items() if name in names}
    values = {name: syntax.Name(own) for name, own in copies.items()} | dict(bounds)
    used = names_in(*(bounds[name] for name in bounds if name in names))
    columns |= {name: BIGINT for name in WINDOW_COLUMNS if name in used}
    spec = replace(
        spec,
        keys=tuple(relation.keys[name] for name in keys),
        calls=tuple(relation.calls[name] for name in calls),
        columns=columns,
    )
    copies |= {name: bound.name for name, bound in bounds.items() if isinstance(bound, syntax.Name)}
    wanted = {name: type for name, type in relation.columns.items() if name in names}
    return project(step, group(step, flow, spec), wanted, values, copies, {})
