"""Query plans and expression evaluation over column blocks, shared by all kinds of queries.

Each expression is compiled once per combination of the actual column types in a block. For example, an
integer column without NULLs is compared with Python's native operators. If the values of an undeclared column
differ in type, the block is split by type, so that a row's result never depends on the other rows.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import cached_property
from types import NoneType
from typing import Any, Final, Protocol, TypeGuard

import msgspec
from msgspec.structs import replace

from streamlog.errors import SqlError
from streamlog.errors.wording import plural
from streamlog.sql import provenance, syntax
from streamlog.sql.columns.membership import InSet, Lookup, SetCompiler
from streamlog.sql.columns.scope import CompiledExpression, Scope, ScopeColumn
from streamlog.sql.columns.sort import representatives
from streamlog.sql.columns.vectors import append_by_key, is_known_uniform, masked
from streamlog.sql.formats.inference import actual_type
from streamlog.sql.functions.aggregates import AGGREGATES, COUNT_ROWS, SqlAggregate
from streamlog.sql.functions.comparable_forms import DECLARED_UUID, TEXT_AS_UUID, TIME_ORDER
from streamlog.sql.functions.held_types import has_held
from streamlog.sql.functions.registry import is_function, unknown_function
from streamlog.sql.functions.types import BIGINT, DOUBLE, STRING, UNKNOWN, SqlType, promoted
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing import unsupported
from streamlog.sql.parsing.tree_transforms import (
    changed,
    columns_in,
    expand_fields,
    fingerprint,
    name_of,
    own_parts_of,
    parts_of,
    with_case,
)
from streamlog.sql.typedefs import Block, Column, Fingerprint, Parameters, SqlValue
from streamlog.streams.for_sql.aggregates import Aggregate
from streamlog.streams.for_sql.rows import col
lazy from streamlog.sql.columns.held_values import sort_key, with_order
lazy from streamlog.sql.columns.ordered_strings import OrderedStrings, with_sort_keys

WINDOW_COLUMNS: Final[tuple[str, str]] = ("windowstart", "windowend")
"""The columns that hold the bounds of a window, in milliseconds. The end is exclusive, except for sessions."""

_PREDICATES: Final = (syntax.Between, syntax.In, syntax.Like, syntax.IsNull, syntax.IsDistinct, InSet)
_BOOLEAN_OPERATORS: Final = ("AND", "OR", "=", "<>", "<", "<=", ">", ">=")
_REPEATABLE: Final = (DECLARED_UUID, TEXT_AS_UUID, TIME_ORDER)
_MISPLACED: Final = {
    **{name: f"{name} is not supported; {instead}" for name, instead in unsupported.FUNCTIONS.items()},
    **{name: f"{name} requires OVER (...)" for name in ("ROW_NUMBER", "RANK", "DENSE_RANK", "LAG", "LEAD")},
    "FIRST_VALUE": "FIRST_VALUE requires OVER (...); as an aggregate, use EARLIEST_BY_OFFSET",
    "LAST_VALUE": "LAST_VALUE requires OVER (...); as an aggregate, use LATEST_BY_OFFSET",
}

type Named = tuple["str | None", str]
"""The source of a column and the column's name within that source."""


class BlockSource(Protocol):
    """A source of blocks."""

    def blocks(self, names: Sequence[str], follows: bool = False) -> Iterator[tuple[int, Block]]:
        """Yield the row count and columns of each block. If `follows` is true, wait for new records."""


class QueryInput(BlockSource, Protocol):
    """The input of a query: a topic or a join of several topics."""

    @property
    def named(self) -> Mapping[str, Named] | None:
        """For a join, the source and original name of each column. Otherwise None."""

    @property
    def columns(self) -> Mapping[str, SqlType]:
        """All columns that a query can refer to, with their types."""

    @property
    def shown(self) -> Sequence[str]:
        """The columns that `*` expands to."""


class ExpressionEvaluator:
    """An evaluator of expressions over columns, which compiles them for the types of each block."""

    def __init__(
        self,
        text: str,
        columns: Mapping[str, SqlType],
        parameters: Parameters,
        source: str | None = None,
        named: Mapping[str, Named] | None = None,
    ) -> None:
        """Create an evaluator.

        Args:
            text: The SQL text, for error messages.
            columns: The type of each column.
            parameters: The values of the `?` placeholders.
            source: The name that can qualify a column.
            named: The source and name of each column, if there are several sources.
        """
        self._text = text
        self._columns = columns
        self._parameters = parameters
        self.named = named or {name: (source, name) for name in columns}
        self._scope: Scope | None = None
        self._loops: dict[Any, Callable[..., list[Any]]] = {}
        self._used: dict[int, tuple[syntax.Expression, list[str]]] = {}
        """A cache of the columns that each previously evaluated expression refers to."""
        self._variables = {name: f"c{number}" for number, name in enumerate(columns)}
        self._by_variable = {variable: name for name, variable in self._variables.items()}

    def scope(self, types: Mapping[str, tuple[SqlType, bool]] | None = None) -> Scope:
        """Return the scope for name resolution, using the actual `types` of a block if they are given."""
        if types is None and self._scope is not None:
            return self._scope
        known = [
            (
                source,
                ScopeColumn(
                    shown,
                    self._variables[name],
                    *(types or {}).get(name, (self._columns[name], True)),
                    self._columns[name],
                ),
            )
            for name, (source, shown) in self.named.items()
        ]
        scope = Scope(self._text, known, self._parameters)
        if types is None:
            self._scope = scope
        return scope

    def check(self, expression: syntax.Expression) -> CompiledExpression:
        """Type-check an expression against these columns, and raise `SqlError` if it is invalid."""
        return SetCompiler(self.scope()).compile(expression)

    def type_of(self, expression: syntax.Expression) -> SqlType:
        return self.check(expression).type

    @cached_property
    def has_held_types(self) -> bool:
        """Whether any column has strings that `held_values` must order."""
        return any(map(has_held, self._columns.values()))

    def with_more(self, columns: Mapping[str, SqlType]) -> ExpressionEvaluator:
        """Return a new evaluator with additional columns."""
        named = {**self.named, **{name: (None, name) for name in columns}}
        return ExpressionEvaluator(self._text, {**self._columns, **columns}, self._parameters, named=named)

    def constant(self, expression: syntax.Expression) -> SqlValue:
        """Return the value of a literal or parameter, or None for any other expression."""
        return SetCompiler(self.scope()).constant(expression)

    def used(self, expressions: Sequence[syntax.Expression]) -> list[str]:
        """Return the names of the columns that the expressions refer to."""
        scope = self.scope()
        names: list[str] = []
        for expression in expressions:
            names += [self._by_variable[scope.find(column).source] for column in columns_in(expression)]
        return list(dict.fromkeys(names))

    def used_by(self, expression: syntax.Expression) -> list[str]:
        """Return the columns that one expression refers to. The result is cached."""
        known = self._used.get(id(expression))
        if known is None:
            known = self._used[id(expression)] = expression, self.used([expression])
        return known[1]

    def identity(self, node: syntax.Node) -> Fingerprint:
        """Return a key that is equal for expressions that differ only in how they qualify their columns."""
        scope = self.scope()

        def resolved(part: syntax.Node) -> syntax.Node | None:
            with suppress(SqlError):  # An unknown name is reported when the expression is checked.
                return syntax.Name(scope.find(part).source, "#") if isinstance(part, syntax.Name) else None
            return None

        return fingerprint(changed(node, resolved))

    def bind(self, parameters: Parameters) -> None:
        """Bind new values to the `?` placeholders. They must have the same types as the previous values."""
        self._parameters = parameters
        self._scope = None
        values = {f"p{number}": value for number, value in enumerate(parameters)}
        for loop in self._loops.values():
            loop.__globals__.update(values)

    def compute(self, expression: syntax.Expression, block: Mapping[str, Column], count: int) -> Column:
        """Evaluate an expression for each row of a block."""
        if isinstance(expression, syntax.Parameter) and expression.number < len(self._parameters):
            return [self._parameters[expression.number]] * count
        names = self.used_by(expression)
        if isinstance(expression, syntax.Name) and names:
            return block[names[0]]
        types = {}
        mixed = []
        for name in names:
            expected = self._columns[name]
            by_kind = {kind: actual_type(kind, expected) for kind in _kinds(block[name], expected)}
            first, *others = set(by_kind.values()) or [expected]
            types[name] = first, NoneType in by_kind
            if others:
                mixed.append(name)
        if mixed:
            return self._by_type(expression, block, count, mixed)
        key = (id(expression), tuple(types.values()))
        loop = self._loops.get(key)
        if loop is None:
            try:
                loop = self._loop(expression, names, types)
            except SqlError:  # An undeclared column may hold strings in this block and numbers in another.
                loop = self._loop(expression, names, dict.fromkeys(names, (UNKNOWN, True)))
            self._loops[key] = loop
        try:
            return loop(*(block[name] for name in names)) if names else loop(range(count))
        except (TypeError, OverflowError, RecursionError) as error:
            at = expression.at
            width = expression.width
            raise error_at(self._text, at, width, f"cannot evaluate this expression: {error}") from error

    def _by_type(
        self, expression: syntax.Expression, block: Mapping[str, Column], count: int, mixed: Sequence[str]
    ) -> Column:
        """Evaluate an expression separately for each combination of types in the `mixed` columns."""
        parts: dict[tuple[SqlType, ...], list[int]] = {}
        by_kinds: defaultdict[Any, list[int]] = defaultdict(list)
        append_by_key(
            by_kinds, list(zip(*(map(type, block[name]) for name in mixed), strict=True)), list(range(count))
        )
        for kinds, rows in by_kinds.items():
            types = tuple(map(actual_type, kinds, map(self._columns.__getitem__, mixed)))
            parts.setdefault(types, []).extend(rows)
        results: list[SqlValue] = [None] * count
        for rows in parts.values():
            part = {name: list(map(block[name].__getitem__, rows)) for name in self.used_by(expression)}
            deque(map(results.__setitem__, rows, self.compute(expression, part, len(rows))), 0)
        if {float, Decimal} <= set(map(type, results)) and self.check(expression).type == DOUBLE:
            return [promoted(value, DOUBLE) for value in results]  # as in COALESCE(AVG(price), 0.15)
        return results

    def mask(self, condition: syntax.Expression, block: Mapping[str, Column], count: int) -> Column:
        """Evaluate a condition for each row of a block. A value that is not a boolean counts as false."""
        values = self.compute(condition, block, count)
        return values if is_predicate(condition) else [value is True for value in values]

    def _loop(
        self, expression: syntax.Expression, names: Sequence[str], types: Mapping[str, tuple[SqlType, bool]]
    ) -> Callable[..., list[Any]]:
        compiler = SetCompiler(self.scope(types))
        compiled = compiler.compile(expression)
        return compiler.loop([self._variables[name] for name in names] or ["row"], compiled.source)


def _kinds(column: Column, expected: SqlType) -> set[type]:
    """Return the Python types in a column. In a DOUBLE column, integers may be reported as floats."""
    if isinstance(column, range):
        return {int}
    if is_known_uniform(column):
        return set(map(type, column[:1]))
    return set(map(type, representatives(column) if expected.name in ("DOUBLE", "STRING") else column))


class ResultColumn(msgspec.Struct):
    """A column of the query result."""

    name: str
    expression: syntax.Expression
    source: str | None = None
    """The source of a column that is selected under its own name."""


class AggregateCall(msgspec.Struct):
    """An aggregate call in a query: the aggregate function and its arguments."""

    about: SqlAggregate
    aggregate: Aggregate
    arguments: tuple[syntax.Expression, ...]
    type: SqlType
    constants: tuple[SqlValue, ...] = ()
    takes_numbers: bool = False
    """Whether the values must be numbers."""
    types: tuple[SqlType, ...] = ()
    """The types of the arguments."""


class Plan:
    """A validated query: its result columns, and the groups and aggregates that they are computed from."""

    def __init__(self, text: str, query: syntax.Query, table: QueryInput, parameters: Parameters) -> None:
        """Validate and plan a query, raising `SqlError` if it is invalid."""
        source = query.source.alias or query.source.name
        self.rows = ExpressionEvaluator(text, table.columns, parameters, source, table.named)
        self._case_sensitive = self.rows.scope().case_sensitive
        query = changed(query, self._marked) if self._case_sensitive else query
        self.text = text
        self.query = query
        self._check_functions()
        self.selected = self._selected(query, table)
        self.names = unique_names(self.selected)
        self._aliases = {
            name: column.expression for name, column in zip(self.names, self.selected, strict=True)
        }
        self._input_names = {name.upper() for _, name in self.rows.named.values()}
        self.groups = self._groups()
        self.order = [self._sort_key(item.expression) for item in query.order_by]
        self.distinct_on = list(map(self._sort_key, query.distinct_on))
        self.having = self._condition(query.having)
        self.qualify = self._condition(query.qualify)
        self.calls: list[AggregateCall] = []
        results = self._outputs
        has_group_window = query.window is not None and query.window.time is not None
        self.is_grouped = (
            bool(self.groups)
            or has_group_window
            or any(is_aggregate(part) for result in results for part in parts_of(result))
        )
        self.results = self.rows
        for expression in (query.where, *self.groups):
            if expression is not None:
                self._reject_aggregates(expression)
                self.rows.check(expression)
        if query.where is not None and self.rows.check(query.where).type.name not in ("BOOLEAN", "ANY"):
            raise error_at(text, query.where.at, query.where.width, "WHERE requires a boolean condition")
        if self.is_grouped:
            self._plan_groups()
        else:
            for expression in results:
                self.rows.check(expression)
            if self.having is not None:
                message = "HAVING requires GROUP BY or an aggregate; use WHERE"
                raise error_at(text, self.having.at, self.having.width, message)
        if self.qualify is not None:
            self._check_qualify(self.qualify)
        if self.results.has_held_types:
            self._order_held_values()

    def _order_held_values(self) -> None:
        """Apply `held_values` to ORDER BY and to the window functions."""
        type_of = self.results.type_of

        def change(node: syntax.Node) -> syntax.Node | None:
            if not isinstance(node, syntax.Over):
                return None
            order = [replace(item, expression=sort_key(item.expression, type_of)) for item in node.order_by]
            # The offsets of RANGE need the times themselves.
            return with_order(
                node if node.span is not None else replace(node, order_by=tuple(order)), type_of
            )

        def rewritten(expression: Any) -> Any:
            has_over = any(isinstance(part, syntax.Over) for part in parts_of(expression))
            # EXPLODE needs its node to be kept.
            return changed(expression, change) if has_over else expression

        for column in self.selected:
            column.expression = rewritten(column.expression)
        self.order = [sort_key(rewritten(expression), type_of) for expression in self.order]
        self.distinct_on = list(map(rewritten, self.distinct_on))
        self.qualify = self.qualify and rewritten(self.qualify)

    @property
    def _outputs(self) -> list[syntax.Expression]:
        """The expressions that are evaluated after any grouping."""
        selected = (column.expression for column in self.selected)
        return [*selected, *self.distinct_on, *self.order, *filter(None, (self.having, self.qualify))]

    def _check_qualify(self, condition: syntax.Expression) -> None:
        calls = [
            part for output in self._outputs for part in parts_of(output) if isinstance(part, syntax.Over)
        ]
        if not calls:
            message = "QUALIFY requires a window function; use WHERE or HAVING"
            raise error_at(self.text, condition.at, condition.width, message)
        for call in calls:  # An alias may have brought one into another.
            self._reject_windows(*call.arguments, *call.partition_by, *call.order_by)
        if self.results.check(condition).type.name not in ("BOOLEAN", "ANY"):
            raise error_at(self.text, condition.at, condition.width, "QUALIFY requires a boolean condition")

    def _sort_key(self, expression: syntax.Expression) -> syntax.Expression:
        """Resolve an item of ORDER BY or DISTINCT ON, where an alias hides a column of the same name."""
        if isinstance(expression, syntax.Name) and expression.source is None:
            return self._aliased(expression)
        return self._resolved(expression)

    def _condition(self, condition: syntax.Expression | None) -> syntax.Expression | None:
        """Resolve the aliases in HAVING or QUALIFY."""
        resolved: syntax.Expression | None = changed(
            condition, lambda node: self._resolved(node) if isinstance(node, syntax.Name) else None
        )
        return resolved

    def _resolved(self, expression: syntax.Expression) -> syntax.Expression:
        """Resolve an alias or ordinal in GROUP BY, HAVING or ORDER BY to its select expression."""
        if isinstance(expression, syntax.Literal) and type(expression.value) is int and not expression.type:
            if not 0 < expression.value <= len(self.selected):
                columns = plural(len(self.selected), "result column")
                message = f"position {expression.value} is not among the {columns}"
                raise error_at(self.text, expression.at, expression.width, message)
            return self.selected[expression.value - 1].expression
        if isinstance(expression, syntax.Name) and expression.name.upper() not in self._input_names:
            return self._aliased(expression)
        return expression

    def _aliased(self, name: syntax.Name) -> syntax.Expression:
        """Return the select expression with a name, or else the name. An exact spelling takes precedence."""
        if name.name in self._aliases or (
            name.keeps_case and any(name.name == own for _, own in self.rows.named.values())
        ):
            return self._aliases.get(name.name, name)
        return next(
            (found for alias, found in self._aliases.items() if alias.upper() == name.name.upper()), name
        )

    def _marked(self, node: syntax.Node) -> syntax.Node | None:
        """Mark the names whose case decides which column they refer to. EXPLODE needs other nodes to be kept."""
        names = (name for name in columns_in(node) if not name.keeps_case)
        return with_case(node) if any(name.name.upper() in self._case_sensitive for name in names) else node

    def _groups(self) -> list[syntax.Expression]:
        """Return the grouping expressions of GROUP BY, GROUP BY ALL or DISTINCT."""
        group_by = self.query.group_by
        selected = [column.expression for column in self.selected]
        if self.query.is_distinct:
            return selected
        if fingerprint(group_by) == fingerprint((syntax.Name("ALL"),)) and "ALL" not in self._input_names:
            return [expression for expression in selected if not any(map(is_aggregate, parts_of(expression)))]
        return [self._resolved(expression) for expression in group_by]

    def _check_functions(self) -> None:
        """Report an unknown or misplaced function before any errors in its arguments."""
        for part in own_parts_of(self.query):
            if isinstance(part, syntax.Call) and part.name not in AGGREGATES and not is_function(part.name):
                message = _MISPLACED.get(part.name) or unknown_function(part.name, AGGREGATES)
                raise error_at(self.text, part.at, part.width, message)
            if isinstance(part, syntax.Over):
                self._reject_windows(*part.arguments, *part.partition_by, *part.order_by)
        if self.query.having is not None:
            self._reject_windows(self.query.having)

    def _selected(self, query: syntax.Query, table: QueryInput) -> list[ResultColumn]:
        found = []
        for number, item in enumerate(query.select, 1):
            expression = item.expression
            if isinstance(expression, syntax.Star):
                found += self.expanded(expression, table)
                continue
            if isinstance(expression, syntax.Field) and expression.name == "*":
                names = [name for name, _ in self.rows.check(expression.operand).type.fields]
                found += [
                    ResultColumn(field.name, field) for field in expand_fields(self.text, expression, names)
                ]
                continue
            name = item.alias or name_of(expression, number)
            is_window = query.window is not None and name.lower() in WINDOW_COLUMNS
            source = None
            if item.alias is None and isinstance(expression, syntax.Name) and not is_window:
                source, name = self.rows.named[self.rows.used([expression])[0]]
            found.append(ResultColumn(name, expression, source))
        return found

    def expanded(self, star: syntax.Star, table: QueryInput) -> list[ResultColumn]:
        """Expand `*` or `c.*` into result columns."""
        found = []
        for column in table.shown:
            source, name = self.rows.named[column]
            if star.source is None or star.source.upper() == (source or "").upper():
                of = None if table.named is None else source
                keeps_case = name.upper() in self._case_sensitive
                expression = syntax.Name(name, of, keeps_case, at=star.at, width=star.width)
                found.append(ResultColumn(name, expression, source))
        if not found:
            raise error_at(self.text, star.at, star.width, f"unknown source {star.source!r}")
        return _with_merged_columns(found, self.query) if star.source is None else found

    # -- grouping ----------------------------------------------------------------------------------------

    def _plan_groups(self) -> None:
        """Rewrite SELECT, HAVING and ORDER BY in terms of the grouping keys and aggregates."""
        types: dict[str, SqlType] = {}
        computed: dict[Any, str] = {}
        columns: dict[Any, str] = {}
        for name in WINDOW_COLUMNS if self.query.window is not None else ():
            types[name] = BIGINT
            for source in (None, *(source for source, _ in self.rows.named.values())):
                computed[fingerprint(syntax.Name(name, source))] = name
        for number, grouping in enumerate(self.groups):
            computed.setdefault(fingerprint(grouping), f"group {number}")
            columns.setdefault(self.rows.identity(grouping), f"group {number}")
            types[f"group {number}"] = self.rows.check(grouping).type

        def change(node: syntax.Node) -> syntax.Node | None:
            if is_aggregate(node) and self.rows.has_held_types:
                for argument in node.arguments:
                    self._reject_aggregates(argument)
                node = with_order(node, self.rows.type_of)
                if not is_aggregate(node):
                    return replace(node, arguments=changed(node.arguments, change))
            known = fingerprint(node)
            if is_aggregate(node) and known not in computed:
                computed[known] = name = f"aggregate {len(self.calls)}"
                self.calls.append(self._aggregate_call(node))
                types[name] = self.calls[-1].type
            if known in computed:
                return syntax.Name(computed[known], at=node.at, width=node.width)
            if group := columns.get(self.rows.identity(node)):
                return syntax.Name(group, at=node.at, width=node.width)
            if isinstance(node, syntax.Name):
                column = self.rows.scope().find(node).name
                message = (
                    f"{column} must appear in GROUP BY or in an aggregate, such as LATEST_BY_OFFSET({column})"
                )
                raise error_at(self.text, node.at, node.width, message)
            return None

        for column in self.selected:
            column.expression = changed(column.expression, change)
        self.order = [changed(expression, change) for expression in self.order]
        self.distinct_on = [changed(expression, change) for expression in self.distinct_on]
        self.having, self.qualify = changed((self.having, self.qualify), change)
        self.results = ExpressionEvaluator(self.text, types, self.rows._parameters)
        for expression in self._outputs:
            self.results.check(expression)

    def _aggregate_call(self, node: syntax.Call) -> AggregateCall:
        """Validate and plan an aggregate call, raising `SqlError` if its arguments are invalid."""
        about = AGGREGATES[node.name]
        given = node.arguments
        if node.name == "COUNT" and (not given or isinstance(given[0], syntax.Star)):
            return AggregateCall(COUNT_ROWS, COUNT_ROWS.make(None), (), self._type(COUNT_ROWS, []))
        columns = given[: about.columns]
        constants = given[about.columns :]
        if message := about.mistake(node.name, len(given)):
            raise error_at(self.text, node.at, node.width, message)
        values = []
        for argument in constants:
            value = self.rows.constant(argument)
            if not about.constant(value):
                raise error_at(
                    self.text,
                    argument.at,
                    argument.width,
                    f"this argument of {node.name} must be {about.example}",
                )
            values.append(value)
        types = []
        for argument in columns:
            self._reject_aggregates(argument)
            types.append(self.rows.check(argument).sure_type)
            if node.name in ("COUNT_IF", "BOOL_AND", "BOOL_OR") and types[0].name not in ("BOOLEAN", "ANY"):
                message = f"{node.name} takes a condition, such as ms > 100, not {types[0]}"
                raise error_at(self.text, argument.at, argument.width, message)
            if (
                about.for_call(types, values).takes_numbers
                and not types[-1].is_number
                and types[-1].name not in ("ANY", "BOOLEAN")
            ):
                message = f"{node.name} takes numbers, not {types[-1]}"
                message += "; convert strings with CAST(... AS DOUBLE)" if types[-1].name == "STRING" else ""
                raise error_at(self.text, argument.at, argument.width, message)
        about = about.for_call(types, values)
        if node.order_by:
            for item in node.order_by:
                self._reject_aggregates(item.expression)
            order = [
                replace(item, expression=sort_key(item.expression, self.rows.type_of))
                for item in node.order_by
            ]
            argument = with_sort_keys(replace(node, order_by=tuple(order)))
            self.rows.check(argument)
            return AggregateCall(
                about, OrderedStrings(about.make(col, *values), node.order_by), (argument,), STRING
            )
        compares = about.compares or (about.columns == 2 and not about.takes_numbers)
        if compares and types[-1].name in ("MAP", "STRUCT"):
            message = f"{node.name} cannot order {types[-1].name} values; use one of their fields"
            raise error_at(self.text, columns[-1].at, columns[-1].width, message)
        result = self._type(about, [*types, *[UNKNOWN] * len(values)])
        takes_numbers = about.takes_numbers or (about.compares and types[0].is_number)
        return AggregateCall(
            about, about.make(col, *values), columns, result, tuple(values), takes_numbers, tuple(types)
        )

    def _type(self, about: SqlAggregate, types: list[SqlType]) -> SqlType:
        return about.returns if isinstance(about.returns, SqlType) else about.returns(types)

    def _reject_aggregates(self, expression: syntax.Expression) -> None:
        for part in parts_of(expression):
            if is_aggregate(part):
                message = f"{part.name} is an aggregate, which is allowed only in SELECT, HAVING and ORDER BY"
                raise error_at(self.text, part.at, part.width, message)
        self._reject_windows(expression)

    def _reject_windows(self, *nodes: syntax.Node) -> None:
        for part in (part for node in nodes for part in parts_of(node)):
            if isinstance(part, syntax.Over):
                message = (
                    "OVER is allowed only in SELECT, QUALIFY and ORDER BY, and cannot be nested; "
                    "move it to a subquery"
                )
                raise error_at(self.text, part.at, part.width, message)

    @property
    def unselected_bounds(self) -> list[ResultColumn]:
        """The bounds that a WINDOW clause adds to the result because the query does not select them."""
        if self.query.window is None or self.query.window.time is not None:
            return []
        known = [name.lower() for name in self.names]
        return [ResultColumn(name, syntax.Name(name)) for name in WINDOW_COLUMNS if name not in known]

    @property
    def inputs(self) -> list[syntax.Expression]:
        """All expressions that are evaluated on the input rows."""
        if self.is_grouped:
            expressions = [*self.groups, *(argument for call in self.calls for argument in call.arguments)]
        else:
            expressions = self._outputs
        return expressions if self.query.where is None else [self.query.where, *expressions]


def follow(
    text: str, query: syntax.Query, table: QueryInput, parameters: Parameters
) -> tuple[dict[str, SqlType], Callable[[], Generator[list[Column]]]]:
    """Plan a push query that reads directly from its source.

    Returns:
        The type of each column, and a generator function that yields the columns of each block of rows as it arrives.
    """
    plan = Plan(text, query, table, parameters)
    if query.partition_by:
        message = "PARTITION BY is not supported in a push query; use it in CREATE STREAM ... AS SELECT"
        raise error_at(text, query.partition_by[0].at, query.partition_by[0].width, message)

    def blocks() -> Generator[list[Column]]:
        for count, block in chosen_rows(plan, table, plan.rows.used(plan.inputs), follows=True):
            yield [plan.rows.compute(column.expression, block, count) for column in plan.selected]

    types = (plan.rows.check(column.expression).type for column in plan.selected)
    return dict(zip(plan.names, types, strict=True)), blocks


def chosen_rows(
    plan: Plan, table: QueryInput, names: Sequence[str], follows: bool = False
) -> Iterator[tuple[int, Block]]:
    """Yield blocks of the named columns, keeping only the rows that satisfy WHERE."""
    return filtered(table, names, plan.rows, plan.query.where, follows)


def filtered(
    table: BlockSource,
    names: Sequence[str],
    rows: ExpressionEvaluator,
    condition: syntax.Expression | None,
    follows: bool = False,
) -> Iterator[tuple[int, Block]]:
    """Yield blocks of the named columns, keeping only the rows for which `condition` is true."""
    if condition is None:
        yield from (pair for pair in table.blocks(names, follows) if pair[0])
        return
    for count, block in table.blocks(list(dict.fromkeys([*rows.used_by(condition), *names])), follows):
        mask = rows.mask(condition, block, count)
        provenance.keep(mask)
        kept = mask.count(True)
        if kept and kept == count:
            yield count, block
        elif kept:
            yield kept, {name: masked(block[name], mask) for name in names}


def is_predicate(condition: syntax.Expression) -> bool:
    """Return whether an expression is a boolean or NULL, whatever the values of its columns."""
    return isinstance(condition, _PREDICATES) or (
        isinstance(condition, syntax.Binary) and condition.operator in _BOOLEAN_OPERATORS
    )


def is_repeatable(condition: syntax.Expression) -> bool:
    """Return whether a condition can be evaluated twice for a row. UDFs, RANDOM and failed casts would reveal it."""
    return not any(
        isinstance(part, (syntax.Cast, Lookup))
        or (isinstance(part, syntax.Call) and part.name not in _REPEATABLE)
        for part in parts_of(condition)
    )


def _with_merged_columns(columns: list[ResultColumn], query: syntax.Query) -> list[ResultColumn]:
    """Give the left one of each pair of USING columns the value from the side that is present, and drop the other."""
    for number, join in enumerate(query.joins, 2):
        alias = (join.source.alias or join.source.name or f"query_{number}").upper()
        sources = [(column.source or "").upper() for column in columns]
        earlier = columns[: sources.index(alias)] if alias in sources else []
        for name in join.using:
            same = [column for column in columns if column.name == name]
            same += [column for column in columns if column.name.upper() == name.upper()]
            left = next((column for column in same if column in earlier), None)
            right = next((column for column in same if (column.source or "").upper() == alias), None)
            if left is not None and right is not None:
                both = syntax.Call(
                    "COALESCE", (left.expression, right.expression), at=join.at, width=join.width
                )
                left.expression = {"RIGHT": right.expression, "FULL": both}.get(join.kind, left.expression)
                columns.remove(right)
    return columns


def unique_names(columns: Sequence[ResultColumn]) -> list[str]:
    """Make names unique by appending a numeric suffix to duplicates.

    Names that differ in case are duplicates only if they come from different sources, as `id` and `ID` in a join.
    """
    found: dict[str, None] = {}
    sources: dict[str, str | None] = {}

    def is_taken(name: str, source: str | None) -> bool:
        if name in found or name.upper() not in sources:
            return name in found
        return None not in (first := sources[name.upper()], source) and first != source

    for column in columns:
        number = 1
        unique = column.name
        while is_taken(unique, column.source):
            number += 1
            unique = f"{column.name}_{number}"
        found[unique] = None
        sources.setdefault(unique.upper(), column.source)
    return list(found)


def is_aggregate(node: syntax.Node) -> TypeGuard[syntax.Call]:
    """Return whether a node is a call of an aggregate function."""
    return isinstance(node, syntax.Call) and node.name in AGGREGATES
