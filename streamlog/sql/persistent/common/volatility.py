"""Checks for functions such as NOW() and RANDOM(), whose results change between calls.

A persistent query evaluates an expression when a row arrives, and again when the row is retracted. It never
evaluates one because time has passed.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, Final

from streamlog.sql import syntax
from streamlog.sql.columns.plan import is_aggregate
from streamlog.sql.functions.registry import FUNCTIONS, SYNONYMS
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import columns_in, name_of, own_parts_of, parts_of

COMPARISONS: Final = ("=", "<>", "<", "<=", ">", ">=")
CLOCKS: Final = ("NOW", "CURRENT_DATE", "UNIX_TIMESTAMP", "UNIX_DATE")
VOLATILE: Final = (*CLOCKS, "RANDOM", "UUID")
"""The functions whose result changes from call to call if they have no arguments."""


def volatile_call(*expressions: syntax.Node, among: Collection[str] = VOLATILE) -> syntax.Call | None:
    """Return the first call whose result can differ when the expressions are evaluated again."""
    calls = (
        part for expression in expressions for part in parts_of(expression) if isinstance(part, syntax.Call)
    )
    return next(
        (call for call in calls if not call.arguments and SYNONYMS.get(call.name, call.name) in among), None
    )


def is_deterministic(expression: syntax.Node) -> bool:
    """Return whether an expression calls neither a volatile function nor a user-defined one, which could be."""
    called = (FUNCTIONS.get(part.name) for part in parts_of(expression) if isinstance(part, syntax.Call))
    return volatile_call(expression) is None and not any(
        function and function.is_user_defined for function in called
    )


def check_repeatable(
    text: str, expressions: Iterable[syntax.Expression | None], among: Collection[str] = VOLATILE
) -> None:
    """Raise SqlError if expressions over rows that change call a volatile function."""
    if (call := volatile_call(*filter(None, expressions), among=among)) is not None:
        message = (
            f"{call.name}() cannot be applied to rows that change, except in the outermost SELECT list, because "
            "its value would be different when a row is retracted. Apply it in the SELECT that reads the result"
        )
        raise error_at(text, call.at, call.width, message)


def is_clock(expression: syntax.Expression) -> bool:
    """Return whether an expression is a call of NOW or one of its synonyms."""
    return isinstance(expression, syntax.Call) and SYNONYMS.get(expression.name, expression.name) in (
        "NOW",
        "PROCTIME",
    )


def clock_in_condition(statement: syntax.Query) -> syntax.Call | None:
    """Return the first call that reads the clock to compare, group or combine rows, also through a column."""
    for query in parts_of(statement):
        if not isinstance(query, syntax.Query):
            continue
        inputs = _clock_inputs(query)
        results = _clock_results(query)
        tests = [query.where, *(join.on for join in query.joins), *filter(_is_test, own_parts_of(query))]
        groups = [query.having, *(_selected_at(query, group) for group in query.group_by)]
        for expressions, columns in ((tests, inputs), (groups, results | inputs)):
            for expression in filter(None, expressions):
                if (call := _clock_in(expression, columns)) is not None:
                    return call
        for call in _clocks_across_rows(query, inputs, results):
            if call is not None and call.name != "PROCTIME":
                return call
    return None


def _clocks_across_rows(
    query: syntax.Query, inputs: dict[str, syntax.Call], results: dict[str, syntax.Call]
) -> Iterator[syntax.Call | None]:
    """Yield the call that reads the clock, or None, for each expression that aggregates or orders rows."""
    combined = [item.expression for item in query.select if query.is_distinct]
    order = [_selected_at(query, item.expression) for item in query.order_by if query.limit]
    for part in own_parts_of(query):
        if is_aggregate(part):
            combined.append(part)
        elif isinstance(part, syntax.Over):
            combined += [*part.arguments, *part.partition_by]
            order += [item.expression for item in part.order_by]
    yield from (_clock_in(expression, inputs) for expression in combined)
    # The clock alone is the order of arrival.
    yield from (_clock_in(key, results | inputs) for key in order if volatile_call(key) is not key)


def _is_test(node: syntax.Node) -> bool:
    if isinstance(node, syntax.Binary):
        return node.operator in COMPARISONS
    has_subject = isinstance(node, syntax.Case) and node.subject is not None
    return has_subject or isinstance(node, (syntax.Between, syntax.In, syntax.IsDistinct, syntax.Like))


def _selected_at(query: syntax.Query, group: syntax.Expression) -> syntax.Expression:
    """Return the expression that a position in GROUP BY or ORDER BY refers to, or any other unchanged."""
    position = group.value if isinstance(group, syntax.Literal) else None
    return (
        query.select[position - 1].expression
        if type(position) is int and 0 < position <= len(query.select)
        else group
    )


def _clock_in(expression: Any, columns: Mapping[str, syntax.Call]) -> syntax.Call | None:
    """Return the call that reads the clock in an expression, or for one of the given columns that it uses."""
    used = (columns[name.name.upper()] for name in columns_in(expression) if name.name.upper() in columns)
    return volatile_call(expression, among=CLOCKS) or next(used, None)


def _clock_inputs(query: syntax.Query) -> dict[str, syntax.Call]:
    """Return the columns of a query's sources that depend on the clock, by name in upper case."""
    found: dict[str, syntax.Call] = {}
    for source in (query.source, *(join.source for join in query.joins)):
        for branch in () if source.query is None else (source.query, *(other for _, other in source.united)):
            found |= _clock_results(branch, source.query)
    return found


def _clock_results(query: syntax.Query, first: syntax.Query | None = None) -> dict[str, syntax.Call]:
    """Return the same for its result, whose columns the `first` query of a UNION names.

    A column from PROCTIME() is meant to be the time of arrival, and is left out.
    """
    inputs = _clock_inputs(query)
    found = dict[str, syntax.Call]()
    naming = first.select if first is not None and len(first.select) == len(query.select) else query.select
    for number, (item, named) in enumerate(zip(query.select, naming, strict=True), 1):
        if isinstance(item.expression, syntax.Star):
            found |= inputs
        elif (call := _clock_in(item.expression, inputs)) is not None and call.name != "PROCTIME":
            found[(named.alias or name_of(named.expression, number)).upper()] = call
    return found


def never_expires(call: syntax.Call) -> str:
    """Describe the effect of a call that `clock_in_condition` has found."""
    return (
        f"{call.name}() is evaluated when a row arrives, so a condition, group, aggregate or order that uses it "
        "does not change as time passes; apply it in the SELECT that reads the result"
    )
