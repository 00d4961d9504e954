"""Translate a query and its subqueries to relations, resolving its names and checking its types.

    FROM, JOIN --> WHERE --> WINDOW --> GROUP BY --> HAVING --> OVER --> SELECT --> DISTINCT

Each clause means what it does in a pull query. Not implemented: EXCEPT, INTERSECT, NOT IN with a subquery, and
subqueries as values outside of WHERE.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import reduce
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.columns.cell_text import with_cell_text
from streamlog.sql.columns.held_values import with_uuid_keys
from streamlog.sql.columns.plan import WINDOW_COLUMNS, AggregateCall, ExpressionEvaluator, Named, Plan
from streamlog.sql.columns.precedence import with_precedence
from streamlog.sql.columns.scan import ROW_ORDER, WRITE_ORDER
from streamlog.sql.columns.window_tables import BOUNDS, check_time
from streamlog.sql.functions.aggregates import AGGREGATES
from streamlog.sql.functions.types import ANY, BIGINT, STRING, UNKNOWN, SqlType, either
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import (
    changed,
    conditions_of,
    conjunction,
    fingerprint,
    own_parts_of,
)
from streamlog.sql.persistent.catalogue.star_expansion import Expansions, expansions_of
from streamlog.sql.persistent.common.explode import exploded
from streamlog.sql.persistent.common.inputs import QuerySource
from streamlog.sql.persistent.common.volatility import COMPARISONS
from streamlog.sql.persistent.nested.relations import (
    RANKS,
    WINDOW,
    WINDOW_TYPES,
    Distinct,
    Group,
    Join,
    Project,
    Relation,
    Scan,
    Union,
    Windows,
    filtered,
    is_processing_time,
    relations_in,
    renamed,
    with_calls,
)
from streamlog.sql.typedefs import Block, Parameters

RESULT: Final = "query."
"""The prefix of the result columns of a query."""
_BY_ORDER: Final = {"LATEST_BY_OFFSET": "ARG_MAX", "EARLIEST_BY_OFFSET": "ARG_MIN"}


class NamedRelation(NamedTuple):
    """A relation, with the names that a query has for its columns."""

    relation: Relation
    names: Mapping[str, str]
    """The relation's column for each name."""
    shown: Sequence[str]
    """The names that `*` expands to."""


class _Sources(msgspec.Struct):
    """The columns of a FROM clause, as a plan needs them."""

    named: dict[str, Named]
    columns: dict[str, SqlType]
    shown: list[str]

    def blocks(self, names: Sequence[str], follows: bool = False) -> Iterator[tuple[int, Block]]:
        return iter(())


class QueryTranslator:
    """The translator of one statement.

    Attributes:
        expansions: The columns that each `*` in the text stands for.
        partition_by: The expressions of the outermost PARTITION BY, over the input of the outermost projection.
    """

    def __init__(
        self,
        text: str,
        parameters: Parameters,
        side_of: Callable[[syntax.TableReference], QuerySource],
        groups_distinct: bool,
    ) -> None:
        """Prepare to translate. With `groups_distinct`, DISTINCT has the record keys of a GROUP BY of its columns."""
        self._groups_distinct = groups_distinct
        self._text = text
        self._parameters = parameters
        self._side_of = side_of
        self.expansions = Expansions()
        self.partition_by: tuple[syntax.Expression, ...] = ()

    def _error(self, node: syntax.Node, message: str) -> SqlError:
        return error_at(self._text, node.at, node.width, message)

    def statement(self, query: syntax.Query) -> NamedRelation:
        """Translate the outermost query, whose LIMIT and OFFSET count the rows of a push query unless it has ORDER BY.

        Raises:
            SqlError: The query is invalid.
        """
        return self._query(
            query if query.order_by else replace(query, limit=None, offset=0), is_outermost=True
        )

    def _query(self, query: syntax.Query, is_outermost: bool = False) -> NamedRelation:
        if query.partition_by and (not is_outermost or query.is_distinct):
            message = "PARTITION BY is allowed only in the outermost query, and not with DISTINCT"
            raise self._error(query.partition_by[0], message)
        query, subqueries = self._without_subqueries(query)
        sources = [query.source, *(join.source for join in query.joins)]
        aliases = [
            source.alias or source.name or f"query_{number}" for number, source in enumerate(sources, 1)
        ]
        query, inputs = self._inputs(query, sources, aliases)
        relation, table = self._joined(query, aliases, inputs)
        for name, rows in subqueries.items():
            other = renamed(rows.relation, {name: rows.names[rows.shown[0]]})
            clause = syntax.Join("INNER", syntax.TableReference(""), syntax.Literal(True), at=other.node.at)
            relation = Join(clause, (relation, other), {**relation.columns, **other.columns}, clause, ())
            table.columns[name] = other.columns[name]
            table.named[name] = (None, name)
        explosion = exploded(self._text, query)
        plan = Plan(self._text, explosion.query, table, self._parameters)
        self.expansions |= expansions_of(plan, table)
        if query.where is not None:
            conditions = [
                with_uuid_keys(condition, plan.rows.type_of) for condition in conditions_of(query.where)
            ]
            relation = filtered(relation, list(_resolved(plan.rows, tuple(conditions))))
        if plan.is_grouped:
            explosion.refuse_groups(self._text)
        if query.window is not None and not plan.is_grouped:
            raise self._error(query.window, "WINDOW needs GROUP BY over a stream")
        selected = [*plan.selected, *plan.unselected_bounds]
        names = [*plan.names, *(bound.name for bound in plan.unselected_bounds)]
        types = [
            explosion.type_of(self._text, item.expression, plan.results.check(item.expression).sure_type)
            for item in selected
        ]
        values = [_resolved(plan.results, item.expression) for item in selected]
        is_distinct = query.is_distinct and query.window is None and not self._groups_distinct
        if is_distinct:  # The plan groups by the selected expressions.
            values = [_resolved(plan.rows, group) for group in plan.groups]
        elif plan.is_grouped:
            relation = self._grouped(relation, plan, _rowtimes(table, aliases, inputs))
        order = [replace(item, expression=by) for item, by in zip(query.order_by, plan.order, strict=True)]
        relation, values = self._with_overs(relation, values)
        if is_outermost:
            self.partition_by = self._partition_by(plan)
        columns = [RESULT + name for name in names]
        cubes = {
            name: explosion.cubes[id(item.expression)]
            for name, item in zip(columns, selected, strict=True)
            if explosion.is_one(item.expression)
        }
        if query.limit is not None or query.offset:
            relation = self._limited(relation, query, _resolved(plan.results, tuple(order)), bool(cubes))
        typed = dict(zip(columns, types, strict=True))
        relation = Project(query, (relation,), typed, dict(zip(columns, values, strict=True)), cubes)
        if is_distinct:
            relation = Distinct(query, (relation,), typed)
        return NamedRelation(relation, dict(zip(names, columns, strict=True)), names)

    def _partition_by(self, plan: Plan) -> tuple[syntax.Expression, ...]:
        keys = plan.query.partition_by
        if keys and plan.is_grouped:
            message = "PARTITION BY is not allowed for a table, whose rows keep their primary key"
            raise self._error(keys[0], message)
        for key in keys:
            plan.rows.check(key)
        return tuple(_resolved(plan.rows, keys))

    # -- sources -----------------------------------------------------------------------------------------

    def _inputs(
        self, query: syntax.Query, sources: Sequence[syntax.TableReference], aliases: Sequence[str]
    ) -> tuple[syntax.Query, list[NamedRelation]]:
        """Return the rows of each source, and the query as it must be written for their columns."""
        found = [
            self._subquery(source) if source.query is not None else self._side(source) for source in sources
        ]
        tables: list[Any] = [
            resolved.source if isinstance(resolved, QuerySource) else resolved for resolved in found
        ]
        query = with_cell_text(
            with_precedence(query, aliases, tables), tables, self._parameters, stores_rows=True
        )
        joined = [side for side in found if isinstance(side, QuerySource) and side.is_table]
        has_order = len(joined) == len(found) - 1 and any(side.is_followed for side in joined)
        inputs = []
        for source, resolved in zip(sources, found, strict=True):
            rows = _scan(source, resolved, has_order) if isinstance(resolved, QuerySource) else resolved
            inputs.append(rows if source.windows is None else self._window_table(rows, source.windows))
        return query, inputs

    def _side(self, source: syntax.TableReference) -> QuerySource:
        if not source.name:
            raise self._error(source, "a persistent or push query must read a stream or table; add FROM")
        return self._side_of(source)

    def _subquery(self, source: syntax.TableReference) -> NamedRelation:
        assert source.query is not None
        rows = self._query(source.query)
        branches = [rows]
        for kind, query in source.united:
            if kind not in ("UNION", "UNION ALL"):
                message = (
                    f"{kind} is not supported in a persistent or push query; use a join, or a pull query"
                )
                raise self._error(query, message)
            branches.append(self._query(query))
            if len(branches[-1].shown) != len(rows.shown):
                counts = f"{len(rows.shown)} and {len(branches[-1].shown)}"
                raise self._error(
                    query, f"both sides of {kind} must have the same number of columns, not {counts}"
                )
            if kind == "UNION":
                union = self._union(branches)
                branches = [rows._replace(relation=Distinct(query, (union,), union.columns))]
        return rows._replace(relation=self._union(branches)) if len(branches) > 1 else branches[0]

    def _union(self, branches: Sequence[NamedRelation]) -> Relation:
        """Combine queries, converting their columns to common types."""
        names = [[rows.names[name] for name in rows.shown] for rows in branches]
        columns: dict[str, SqlType] = {}
        for position, name in enumerate(names[0]):
            some = [(rows.relation, own[position]) for rows, own in zip(branches, names, strict=True)]
            types = [relation.columns[own] for relation, own in some if not _is_null(relation, own)]
            columns[name] = reduce(either, types or [UNKNOWN])
            if columns[name].name == ANY and len({type.name for type in types} - {ANY}) > 1:
                given = " and ".join(dict.fromkeys(map(str, types)))
                message = f"column {position + 1} of this UNION is {given}; CAST them to one type"
                raise self._error(branches[-1].relation.node, message)
        inputs = tuple(
            Project(
                rows.relation.node,
                (rows.relation,),
                columns,
                dict(zip(columns, map(syntax.Name, own), strict=True)),
            )
            for rows, own in zip(branches, names, strict=True)
        )
        return Union(inputs[0].node, inputs, columns)

    def _window_table(self, rows: NamedRelation, window: syntax.Window) -> NamedRelation:
        assert window.time is not None
        columns = {column: rows.relation.columns[column] for column in rows.names.values()}
        named: dict[str, Named] = {column: (None, name) for name, column in rows.names.items()}
        scope = ExpressionEvaluator(self._text, columns, self._parameters, named=named)
        check_time(self._text, window.time, scope)
        time, keys = _resolved(scope, (window.time, window.partition_by))
        own = {name: column for name, column in rows.names.items() if name.lower() not in BOUNDS}
        relation = Windows(window, (rows.relation,), {**columns, **WINDOW_TYPES}, window, time, keys)
        shown = [*(name for name in rows.shown if name in own), *BOUNDS]
        return NamedRelation(relation, own | {name: WINDOW + name for name in BOUNDS}, shown)

    def _joined(
        self, query: syntax.Query, aliases: Sequence[str], inputs: Sequence[NamedRelation]
    ) -> tuple[Relation, _Sources]:
        """Join the sources from left to right. With several, each column is named after its alias."""
        table = _Sources({}, {}, [])
        relation = inputs[0].relation
        for number, (alias, rows) in enumerate(zip(aliases, inputs, strict=True)):
            source = query.joins[number - 1].source if number else query.source
            if alias.upper() in map(str.upper, aliases[:number]):
                raise self._error(source, f"two sources are named {alias}; give one an alias with AS")
            names = rows.names
            own = rows.relation
            if query.joins:
                names = {name: f"{alias}.{name}" for name in rows.names}
                own = renamed(own, {names[name]: column for name, column in rows.names.items()})
            table.named |= {column: (alias, name) for name, column in names.items()}
            table.columns |= {column: own.columns[column] for column in names.values()}
            table.shown += [names[name] for name in rows.shown]
            if not number:
                if source.as_of is not None:
                    raise self._error(source.as_of, "FOR SYSTEM_TIME AS OF must follow the table after JOIN")
                relation = own
                continue
            clause = query.joins[number - 1]
            tables = (
                _looked_up(inputs[0], None) if number == 1 else None,
                _looked_up(rows, clause.source.as_of),
            )
            scope = ExpressionEvaluator(
                self._text, dict(table.columns), self._parameters, named=dict(table.named)
            )
            conditions = self._on(clause, scope, (aliases[0], alias), tables)
            relation = Join(clause, (relation, own), dict(table.columns), clause, conditions, tables)
            if source.as_of is not None:
                relation = self._as_of(relation, source.as_of, scope)
        return relation, table

    def _on(
        self,
        clause: syntax.Join,
        scope: ExpressionEvaluator,
        aliases: tuple[str, str],
        tables: Sequence[Scan | None],
    ) -> tuple[syntax.Expression, ...]:
        """Return the conditions of a join, including one for WITHIN."""
        conditions = [
            with_uuid_keys(condition, scope.type_of)
            for condition in conditions_of(clause.on)
            if fingerprint(condition) != fingerprint(syntax.Literal(True))
        ]
        if clause.before_ms is not None:
            if any(tables):
                message = "WITHIN is not allowed in a join with a table, which uses the table's current row"
                raise self._error(clause, message)
            place: dict[str, Any] = {"at": clause.at, "width": clause.width}
            first, second = (syntax.Name("rowtime", alias, **place) for alias in aliases)
            for alias in aliases:
                if (alias, "rowtime") not in [
                    (source, name.lower()) for source, name in scope.named.values()
                ]:
                    raise self._error(clause, f"WITHIN needs the time of each row: select rowtime in {alias}")
            low = syntax.Binary("-", first, syntax.Literal(clause.before_ms), **place)
            high = syntax.Binary("+", first, syntax.Literal(clause.after_ms), **place)
            conditions.append(syntax.Between(second, low, high, False, **place))
        for condition in conditions:
            if scope.check(condition).type.name not in ("BOOLEAN", ANY):
                raise self._error(condition, "ON requires a boolean condition")
        return tuple(_resolved(scope, tuple(conditions)))

    def _as_of(self, join: Join, time: syntax.Expression, scope: ExpressionEvaluator) -> Join:
        """Apply FOR SYSTEM_TIME AS OF to a join."""
        scope.check(time)
        table = join.tables[1]
        if table is None:
            raise self._error(time, "FOR SYSTEM_TIME AS OF requires a table with a primary key")
        resolved = _resolved(scope, time)
        clocks = _clocks(join.inputs[0], resolved)
        if not clocks:
            message = "FOR SYSTEM_TIME AS OF takes the event time of the stream before JOIN, or PROCTIME()"
            raise self._error(time, message)
        if "processing" in clocks:
            return replace(join, wants_latest=True)
        # A pair of two streams' records has the later of their timestamps.
        has_pairs = any(
            isinstance(part, Join) and not any(part.tables) for part in relations_in(join.inputs[0])
        )
        return replace(join, is_versioned=True, time=resolved if has_pairs else None)

    def _without_subqueries(self, query: syntax.Query) -> tuple[syntax.Query, dict[str, NamedRelation]]:
        """Replace the subqueries that WHERE compares values with by columns, and return the rows to join for each."""
        found: dict[str, NamedRelation] = {}

        def column(node: syntax.Subquery, is_list: bool) -> syntax.Name:
            rows = self._query(
                replace(node.query, is_distinct=False) if is_list and not node.query.limit else node.query
            )
            if len(rows.shown) != 1:
                raise self._error(node, f"this subquery must return one column, not {len(rows.shown)}")
            if is_list:
                rows = rows._replace(relation=Distinct(node, (rows.relation,), rows.relation.columns))
            elif not _has_one_row(rows.relation):
                raise self._error(node, "a subquery used as a value must be an aggregate without GROUP BY")
            name = f"subquery {len(found) + 1}"
            found[name] = rows
            return syntax.Name(name, at=node.at, width=node.width)

        def operand(node: syntax.Expression) -> syntax.Expression:
            """Replace subqueries only where their NULL would make the whole comparison NULL."""
            if isinstance(node, syntax.Binary) and node.operator not in ("AND", "OR"):
                return replace(node, left=operand(node.left), right=operand(node.right))
            return column(node, False) if isinstance(node, syntax.Subquery) else node

        conditions = [] if query.where is None else conditions_of(query.where)
        for number, condition in enumerate(conditions):
            if (
                isinstance(condition, syntax.In)
                and not condition.is_not
                and condition.values
                and isinstance(condition.values[0], syntax.Subquery)
            ):
                right = column(condition.values[0], True)
                conditions[number] = syntax.Binary(
                    "=", condition.operand, right, at=condition.at, width=condition.width
                )
            elif isinstance(condition, syntax.Binary) and condition.operator in COMPARISONS:
                conditions[number] = operand(condition)
        query = replace(query, where=conjunction(conditions)) if found else query
        for part in own_parts_of(query):
            if isinstance(part, syntax.Subquery):
                message = (
                    "a persistent or push query allows a subquery only in FROM and JOIN, or in a WHERE condition "
                    "such as x IN (SELECT ...) or x > (SELECT AVG(...) ...) that is not under OR or NOT. JOIN the "
                    "subquery instead; for NOT IN, use LEFT JOIN and test its column with IS NULL"
                )
                raise self._error(part, message)
        return query, found

    # -- groups and window functions ---------------------------------------------------------------------

    def _grouped(self, relation: Relation, plan: Plan, rowtimes: Sequence[str]) -> Relation:
        """Apply WINDOW, GROUP BY and HAVING. The columns are named as in `Plan.results`."""
        keys = {f"group {number}": _resolved(plan.rows, group) for number, group in enumerate(plan.groups)}
        if (window := plan.query.window) is not None:
            times = tuple(syntax.Name(name, at=window.at, width=window.width) for name in rowtimes)
            time: syntax.Expression = (
                times[0] if len(times) == 1 else syntax.Call("GREATEST", times, at=window.at)
            )
            if window.time is not None:
                check_time(self._text, window.time, plan.rows)
                time = _resolved(plan.rows, window.time)
            elif not times:
                raise self._error(
                    window, "WINDOW requires a stream, or a subquery with a column named rowtime"
                )
            if not WINDOW_TYPES.keys().isdisjoint(relation.columns):
                message = "the rows of a window table function already have windows; GROUP BY window_start, window_end"
                raise self._error(window, message)
            by = tuple(keys.values()) if window.kind == "SESSION" else ()
            relation = Windows(window, (relation,), {**relation.columns, **WINDOW_TYPES}, window, time, by)
            keys |= {name: syntax.Name(WINDOW + name) for name in WINDOW_COLUMNS}
        calls = {
            f"aggregate {number}": _by_order(
                replace(call, arguments=_resolved(plan.rows, call.arguments)), relation
            )
            for number, call in enumerate(plan.calls)
        }
        columns = {name: plan.results.check(syntax.Name(name)).type for name in (*keys, *calls)}
        relation = Group(plan.query, (relation,), columns, keys, calls)
        having = [] if plan.having is None else conditions_of(_resolved(plan.results, plan.having))
        return filtered(relation, having)

    def _with_overs(
        self, relation: Relation, values: Sequence[syntax.Expression]
    ) -> tuple[Relation, list[syntax.Expression]]:
        """Compute the window functions in some expressions, and replace them with their columns."""
        calls: dict[Any, tuple[str, syntax.Over]] = {}

        def column(node: syntax.Node) -> syntax.Node | None:
            if not isinstance(node, syntax.Over):
                return None
            name, _ = calls.setdefault(fingerprint(node), (f"over {len(calls)}", node))
            return syntax.Name(name, at=node.at, width=node.width)

        values = [changed(value, column) for value in values]
        scope = ExpressionEvaluator(self._text, relation.columns, self._parameters)
        groups: dict[Any, dict[str, syntax.Over]] = {}
        # A limit on a rank must not remove the rows that other functions see, so ranks come last.
        for name, call in sorted(calls.values(), key=lambda call: call[1].name in RANKS):
            key = name if call.name in RANKS else fingerprint((call.partition_by, call.order_by))
            groups.setdefault(key, {})[name] = call
        for some in groups.values():
            types = {name: scope.check(call).type for name, call in some.items()}
            relation = with_calls(relation, some, types)
        return relation, values

    def _limited(
        self, relation: Relation, query: syntax.Query, order: tuple[syntax.Order, ...], explodes: bool
    ) -> Relation:
        """Apply the ORDER BY, LIMIT and OFFSET clauses, as a condition on ROW_NUMBER."""
        has_over = any(isinstance(part, syntax.Over) for part in own_parts_of(query))
        if not order or query.limit is None or query.is_distinct or explodes or has_over:
            message = (
                "in a persistent or push query, LIMIT and OFFSET select rows only as ORDER BY ... LIMIT, "
                "and not together with DISTINCT, EXPLODE or OVER"
            )
            raise self._error(query, message)
        place: dict[str, Any] = {"at": order[0].at, "width": order[0].width}
        call = syntax.Over("ROW_NUMBER", (), (), order, **place)
        number = syntax.Name("row number", **place)
        relation = with_calls(relation, {number.name: call}, {number.name: BIGINT})
        conditions = [syntax.Binary("<=", number, syntax.Literal(query.offset + query.limit), **place)]
        if query.offset:
            conditions.append(syntax.Binary(">", number, syntax.Literal(query.offset), **place))
        return filtered(relation, conditions)


def _resolved(scope: ExpressionEvaluator, tree: Any) -> Any:
    """Replace the names in an expression, or a tuple of them, with the columns that they refer to."""

    def column(node: syntax.Node) -> syntax.Node | None:
        return (
            replace(node, name=scope.used([node])[0], source=None) if isinstance(node, syntax.Name) else None
        )

    return changed(tree, column)


def _scan(source: syntax.TableReference, side: QuerySource, has_order: bool) -> NamedRelation:
    scan = Scan(source, (), {}, side)
    types = {**side.source.columns, **({ROW_ORDER: STRING} if has_order and not side.is_table else {})}
    scan.columns = {scan.column(name): type for name, type in types.items()}
    return NamedRelation(scan, {name: scan.column(name) for name in types}, side.source.shown)


def _by_order(call: AggregateCall, relation: Relation) -> AggregateCall:
    """Replace an aggregate such as LATEST_BY_OFFSET(x) with one that can retract the rows of a table or join."""
    about = AGGREGATES.get(_BY_ORDER.get(call.about.name, ""))
    column = next((name for name in relation.columns if name.endswith(f".{ROW_ORDER}")), None)
    if about is None or call.constants:
        return call
    if column is None:
        order = _write_order(relation) if call.about.name == "LATEST_BY_OFFSET" else None
        if order is None:
            return call
        types = (*call.types, SqlType("ARRAY", BIGINT))
        return AggregateCall(about, about.make(None), (*call.arguments, order), call.type, types=types)
    # The unmatched rows of the table in an outer join come from no record.
    arguments = (*call.arguments, syntax.Call("COALESCE", (syntax.Name(column), syntax.Literal(""))))
    return AggregateCall(about, about.make(None), arguments, call.type, types=(*call.types, STRING))


def _write_order(relation: Relation) -> syntax.Expression | None:
    """Return an expression that sorts the current rows of a single table by their latest records."""
    scans = [scan for scan in relations_in(relation) if isinstance(scan, Scan)]
    if len(scans) != 1 or not scans[0].side.has_current_rows:
        return None
    names = [scans[0].column(name) for name in WRITE_ORDER]
    return syntax.MakeArray(tuple(map(syntax.Name, names))) if set(names) <= set(relation.columns) else None


def _table(rows: NamedRelation) -> Scan | None:
    return rows.relation if isinstance(rows.relation, Scan) and rows.relation.side.is_table else None


def _looked_up(rows: NamedRelation, as_of: syntax.Node | None) -> Scan | None:
    """Return the table if a stream that is joined with it gets each row as it was at the time of its record."""
    table = _table(rows)
    return None if table is None or (table.side.is_followed and as_of is None) else table


def _rowtimes(table: _Sources, aliases: Sequence[str], inputs: Sequence[NamedRelation]) -> list[str]:
    """Return the `rowtime` column of each source that has one and is not a table."""
    streams = [alias for alias, rows in zip(aliases, inputs, strict=True) if _table(rows) is None]
    return [
        column
        for column, (alias, name) in table.named.items()
        if alias in streams and name.lower() == "rowtime"
    ]


def _is_null(relation: Relation, column: str) -> bool:
    """Return whether a column is the literal NULL, which fits any type."""
    value = relation.values[column] if isinstance(relation, Project) else None
    return isinstance(value, syntax.Literal) and value.value is None


def _has_one_row(relation: Relation) -> bool:
    if isinstance(relation, Group):
        return not relation.keys
    is_simple = len(relation.inputs) == 1 and not isinstance(relation, Windows)
    return is_simple and not getattr(relation, "exploded", ()) and _has_one_row(relation.inputs[0])


def _clocks(relation: Relation, time: syntax.Expression) -> set[str]:
    """Return the times of a relation's rows that an expression is: "event", "processing" or neither."""
    if not isinstance(time, syntax.Name):
        return {"processing"} if is_processing_time(relation, time) else set()
    if isinstance(relation, Project):
        return (
            _clocks(relation.inputs[0], relation.values[time.name]) if time.name in relation.values else set()
        )
    if isinstance(relation, Scan):
        return {"event"} if time.name in relation.times else set()
    return {
        clock for child in relation.inputs if time.name in child.columns for clock in _clocks(child, time)
    }
