"""Parse the special syntax forms of standard SQL, and rewrite them as plain function calls.

Written as                                      Parsed as
EXTRACT(YEAR FROM t)                            EXTRACT('YEAR', t)
FLOOR(t TO HOUR)                                DATE_TRUNC('hour', t)
SUBSTRING(s FROM 2 FOR 3)                       SUBSTRING(s, 2, 3)
TOPK(ms, page, 3)                               TOPK(STRUCT(sort_col := ms, col0 := page), 3)
SUM(ms) FILTER (WHERE ok)                       SUM(CASE WHEN ok THEN ms END)
PERCENTILE_CONT(0.9) WITHIN GROUP (ORDER BY x)  PERCENTILE_CONT(x, 0.9)
DATE '2026-01-05'                               CAST('2026-01-05' AS DATE)
"""

from collections.abc import Mapping
from datetime import timedelta
from typing import Any, Final

from msgspec.structs import replace

from streamlog.sql.functions.time_functions import TAKE_UNITS
from streamlog.sql.functions.timestamps import Months, interval_of
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import changed
from streamlog.sql.syntax import (
    RESULT_CLAUSES,
    Binary,
    Call,
    Case,
    Cast,
    Exists,
    Expression,
    Literal,
    MakeStruct,
    Name,
    Node,
    Order,
    Over,
    Parameter,
    Query,
    Star,
    Subquery,
    Type,
)
lazy from streamlog.sql.parsing.expression_parser import ExpressionParser

_MS: Final = timedelta(milliseconds=1)
_FLOOR_UNITS: Final = ("YEAR", "QUARTER", "MONTH", "DAY", "HOUR", "MINUTE", "SECOND")
STRING_AGGREGATES: Final = ("STRING_AGG", "STRING_AGG_DISTINCT", "GROUP_CONCAT", "LISTAGG")
_OF_DISTINCT: Final = {
    "COUNT": "COUNT_DISTINCT", "SUM": "SUM_DISTINCT", "AVG": "AVG_DISTINCT", "STRING_AGG": "STRING_AGG_DISTINCT",
    "LISTAGG": "STRING_AGG_DISTINCT", "COLLECT_LIST": "COLLECT_SET", "ARRAY_AGG": "COLLECT_SET", "MIN": "MIN",
    "MAX": "MAX",
}  # fmt: skip


def call_of(parser: ExpressionParser, name: str, at: int, width: int) -> Call:
    """Parse the arguments of a function call and any ORDER BY, and consume the closing parenthesis."""
    call, word = Call(name, _arguments(parser, name), at=at, width=width), parser._word
    if parser._take("ORDER"):
        if name not in STRING_AGGREGATES:
            message = (
                f"ORDER BY in a call of {name} is not supported; use STRING_AGG or ARRAY_SORT, or sort the "
                "rows in a subquery of a pull query"
            )
            raise error_at(parser._text, word.at, word.width, message)
        parser._need("BY")
        call = replace(call, order_by=parser._list(parser._order))
        if isinstance(last := call.order_by[-1].expression, (Literal, Parameter)):
            message = "a constant has no order; write STRING_AGG(value, separator ORDER BY column)"
            raise error_at(parser._text, last.at, last.width, message)
    if not parser._take(")"):
        parser._fail([")"] if parser._is(",") else [",", ")"])
    return call


def _arguments(parser: ExpressionParser, name: str) -> tuple[Expression, ...]:
    if name == "EXTRACT" and parser._words[parser._place + 1].upper == "FROM":
        unit = parser._name("a field such as YEAR")
        parser._need("FROM")
        return Literal(unit), parser._expression()
    if name == "POSITION":
        part = parser._expression(4)
        parser._need("IN")
        return part, parser._expression()
    if parser._is(")"):
        return ()
    given: tuple[Expression, ...] = (parser._expression(),)
    while word := parser._take(",", *(("FROM", "FOR") if name in ("SUBSTRING", "SUBSTR") else ())):
        if word == "," and parser._is(")"):
            parser._fail(["another argument after the comma"])
        if word == "FOR" and len(given) == 1:
            given = (*given, Literal(1))
        given = (*given, parser._expression())
    if name in TAKE_UNITS and isinstance(given[0], Name) and given[0].source is None:
        return Literal(given[0].name, at=given[0].at, width=given[0].width), *given[1:]
    if name == "TOPK" and len(given) > 2:
        fields = [("sort_col", given[0]), *((f"col{n}", argument) for n, argument in enumerate(given[1:-1]))]
        return MakeStruct(tuple(fields), at=given[0].at, width=given[0].width), given[-1]
    return given


def floor(parser: ExpressionParser, at: int, width: int) -> Expression | None:
    """Parse `FLOOR(time TO unit)`. Return None for any other use of the word."""
    depth = 0
    for place in range(parser._place + 1, len(parser._words)):
        depth += (parser._words[place].upper == "(") - (parser._words[place].upper == ")")
        if depth < 1:
            break
    if not parser._is_call() or parser._words[place - 2].upper != "TO":
        return None
    if parser._words[place - 1].upper not in _FLOOR_UNITS:
        return None
    parser._place += 2
    time = parser._expression()
    parser._need("TO")
    unit = Literal(parser._need(*_FLOOR_UNITS).lower(), at=at, width=width)
    parser._need(")")
    return Call("DATE_TRUNC", (unit, time), at=at, width=width)


def distinct(parser: ExpressionParser, name: str) -> str:
    """Consume DISTINCT and return the name of the aggregate's distinct variant, such as SUM_DISTINCT."""
    if name not in _OF_DISTINCT:
        message = f"{name} does not support DISTINCT; these do: {', '.join(_OF_DISTINCT)}"
        raise error_at(parser._text, parser._word.at, parser._word.width, message)
    parser._place += 1
    return _OF_DISTINCT[name]


def exists(parser: ExpressionParser, at: int, width: int) -> Expression | None:
    """Parse `EXISTS (SELECT ...)`. Return None for any other use of the word."""
    if not parser._is_call():
        return None
    word = parser._word
    parser._place += 2
    return Exists(parser._subquery(word), at=at, width=width)


def call_suffixes(parser: ExpressionParser, call: Call) -> Call | Over:
    """Parse the optional WITHIN GROUP, FILTER and OVER clauses that follow a function call."""
    name, arguments = call.name, call.arguments
    if parser._is("WITHIN") and parser._words[parser._place + 1].upper == "GROUP":
        for word in ("WITHIN", "GROUP", "(", "ORDER", "BY"):
            parser._need(word)
        arguments = (parser._expression(), *arguments)
        parser._need(")")
    if parser._is("FILTER") and parser._is_call():
        for word in ("FILTER", "(", "WHERE"):
            parser._need(word)
        condition = parser._expression()
        parser._need(")")
        if any(isinstance(argument, Literal) and argument.value is False for argument in arguments[1:]):
            raise error_at(
                parser._text, call.at, call.width, "FILTER cannot be combined with ignoreNulls = FALSE"
            )
        if not arguments or isinstance(arguments[0], Star):
            arguments = (Literal(1), *arguments[1:])
        arguments = tuple(
            argument
            if number and isinstance(argument, Literal)
            else Case(None, ((condition, argument),), None)
            for number, argument in enumerate(arguments)
        )
    if call.order_by and parser._is("OVER"):
        message = "ORDER BY in a window function's arguments is not supported; move it into OVER (...)"
        raise error_at(parser._text, call.at, call.width, message)
    if parser._is("OVER") and parser._is_call():
        parser._need("OVER")
        return over_definition(parser, Over(name, arguments, at=call.at, width=call.width))
    if parser._is("OVER") and parser._is_name(1):
        parser._need("OVER")
        parser._uses_named_windows = True
        return Over(name, arguments, window=parser._name(), at=call.at, width=call.width)
    return replace(call, arguments=arguments)


def over_definition(parser: ExpressionParser, made: Over) -> Over:
    """Parse the `(PARTITION BY ... ORDER BY ... ROWS ...)` of a window function."""
    parser._need("(")
    if parser._is_name() and parser._words[parser._place + 1].upper in ("ORDER", "ROWS", "RANGE", ")"):
        message = "extending a named window is not supported; write OVER name, or the whole definition"
        raise error_at(parser._text, parser._word.at, parser._word.width, message)
    partition_by: tuple[Expression, ...] = ()
    order_by: tuple[Order, ...] = ()
    rows: tuple[int | None, int | None] | None = None
    if parser._take("PARTITION"):
        parser._need("BY")
        partition_by = parser._list(parser._expression)
    if parser._take("ORDER"):
        parser._need("BY")
        order_by = parser._list(parser._order)
    elif not parser._is("ROWS", "RANGE"):
        rows = (None, None)
    span: tuple[float | None, float | None] | None = None
    if kind := parser._take("ROWS", "RANGE"):
        is_both = parser._take("BETWEEN") is not None
        low, high = _frame_bound(parser, kind, -1), 0
        if is_both:
            parser._need("AND")
            high = _frame_bound(parser, kind, 1)
        has_number = kind == "RANGE" and any(
            bound and not isinstance(bound, timedelta) for bound in (low, high)
        )
        rows, made = (_as_number(low), _as_number(high)), replace(made, has_number=has_number)
        if kind == "RANGE" and rows != (None, None):  # A RANGE frame includes all peers of a row.
            rows, span = None, None if rows == (None, 0) else rows
        if span is not None and len(order_by) != 1:
            message = "RANGE with an offset requires exactly one ORDER BY expression"
            raise error_at(parser._text, made.at, made.width, message)
    parser._need(")")
    return replace(made, partition_by=partition_by, order_by=order_by, rows=rows, span=span)


def _frame_bound(parser: ExpressionParser, kind: str, side: int) -> Any:
    """Parse a frame bound, such as UNBOUNDED PRECEDING, 6 PRECEDING or CURRENT ROW."""
    if parser._take("CURRENT"):
        parser._need("ROW")
        return 0
    if parser._take("UNBOUNDED"):
        parser._need("PRECEDING" if side < 0 else "FOLLOWING")
        return None
    offset = parser._count() if kind == "ROWS" else _range_offset(parser)
    return -offset if parser._need("PRECEDING", "FOLLOWING") == "PRECEDING" else offset


def _as_number(bound: Any) -> Any:
    """Convert a frame bound that is an interval to milliseconds."""
    if not isinstance(bound, timedelta):
        return bound
    return bound / _MS if bound % _MS else bound // _MS


def _range_offset(parser: ExpressionParser) -> float | timedelta:
    """Parse a number or an interval."""
    node = parser._expression(8)
    value = node.value if isinstance(node, Literal) else None
    if isinstance(value, Months):
        message = (
            "RANGE in months or years is not supported; use days, or ORDER BY YEAR(day) * 12 + MONTH(day)"
        )
        raise error_at(parser._text, node.at, node.width, message)
    if isinstance(value, bool) or not isinstance(value, (int, float, timedelta)) or _as_number(value) < 0:
        message = "the offset of RANGE must be a non-negative number, or an interval of at most weeks"
        raise error_at(parser._text, node.at, node.width, message)
    return value


def time_literal(parser: ExpressionParser, at: int, width: int) -> Expression | None:
    """Parse a DATE, TIMESTAMP or TIME literal, such as `DATE '2026-01-05'`.

    Returns:
        None if no string follows the keyword, which is then an ordinary name.
    """
    text = parser._words[parser._place + 1]
    if text.kind != "text":
        return None
    type = Type(parser._word.upper, at=at, width=width)
    parser._place += 2
    return Cast(Literal(text.text, at=text.at, width=text.width), type, at=at, width=width)


def interval(parser: ExpressionParser, at: int, width: int) -> Expression | None:
    """Parse `INTERVAL 2 HOURS`, `INTERVAL '2' HOURS` or `INTERVAL '2 hours'`."""
    count = parser._words[parser._place + 1]
    if count.kind not in ("text", "number"):
        return None
    parser._place += 2
    text = count.text
    if count.kind == "number" or text.strip().lstrip("+-").isdecimal():
        text = f"{text} {parser._name('a unit such as HOURS')}"
    try:
        return Literal(interval_of(text), at=at, width=width)
    except (ValueError, OverflowError) as error:
        raise error_at(parser._text, count.at, count.width, str(error)) from None


def now(parser: ExpressionParser, at: int, width: int) -> Expression | None:
    """Parse CURRENT_TIMESTAMP or CURRENT_DATE written without parentheses."""
    if parser._is_call():
        return None
    parser._place += 1
    return Call(parser._words[parser._place - 1].upper, (), at=at, width=width)


def without_using(query: Query) -> Query:
    """Rewrite the USING clauses of a query as ON conditions.

    An unqualified USING column resolves to the side of the join that is always present. In a FULL join, it
    resolves to the COALESCE of both sides.
    """
    sources = [query.source, *(join.source for join in query.joins)]
    names = [source.alias or source.name or f"query_{number}" for number, source in enumerate(sources, 1)]
    merged: dict[str, Expression] = {}

    def change(node: Node) -> Expression | None:
        if isinstance(node, Name) and node.source is None:
            return _spelled(merged.get(node.name.upper()), node.name)
        return node if isinstance(node, Subquery) else None

    def in_condition(node: Node) -> Expression | None:
        is_other = isinstance(node, Name) and not any(node.name in join.using for join in query.joins)
        return None if is_other else change(node)

    joins = []
    for number, join in enumerate(query.joins, 1):
        on, earlier = changed(join.on, in_condition), tuple(map(str.upper, names[:number]))
        for name in join.using:
            right = Name(name, names[number], at=join.at, width=join.width)
            left = _spelled(merged.get(name.upper()), name) or Name(
                name, names[0] if number == 1 else None, among=earlier, at=join.at, width=join.width
            )
            on = Binary(
                "AND",
                on,
                Binary("=", left, right, at=join.at, width=join.width),
                at=join.at,
                width=join.width,
            )
            both: dict[str, Expression] = {"RIGHT": right, "FULL": Call("COALESCE", (left, right))}
            merged[name.upper()] = both.get(join.kind, left)
        joins.append(replace(join, on=on))

    select = tuple(
        replace(
            item,
            expression=changed(item.expression, change),
            alias=item.alias or _name_of(item.expression, merged),
        )
        for item in query.select
    )
    fields = {name: changed(getattr(query, name), change) for name in ("where", *RESULT_CLAUSES)}
    return replace(query, joins=tuple(joins), select=select, **fields)


def _spelled(column: Expression | None, name: str) -> Expression | None:
    """Give a USING column the spelling of a reference to it, which may mean a column that differs in case."""
    spelled: Expression | None = changed(
        column, lambda node: replace(node, name=name) if isinstance(node, Name) else None
    )
    return spelled


def _name_of(expression: Expression, merged: Mapping[str, Expression]) -> str | None:
    """Return the name of a USING column so that the result keeps it, or None for other expressions."""
    is_merged = (
        isinstance(expression, Name) and expression.source is None and expression.name.upper() in merged
    )
    return expression.name if is_merged and isinstance(expression, Name) else None
