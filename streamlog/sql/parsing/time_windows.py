"""Parse the windows and watermarks of standard and Flink SQL.

FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), size))        `TableReference.windows`
FROM TABLE(HOP(TABLE t, DESCRIPTOR(ts), advance, size))
FROM TABLE(SESSION(TABLE t PARTITION BY k, DESCRIPTOR(ts), gap))
GROUP BY k, TUMBLE(ts, size)                             `Query.window`, like the WINDOW clause
TUMBLE_START(ts, size)                                   FROM_UNIXTIME(windowstart)
"""

from collections.abc import Sequence
from datetime import timedelta
from typing import Any, Final

from msgspec.structs import replace

from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import changed, fingerprint, name_of
from streamlog.sql.syntax import (
    RESULT_CLAUSES,
    Binary,
    Call,
    Expression,
    Literal,
    Name,
    Node,
    Query,
    TableReference,
    Window,
)
from streamlog.values.calendars import UNITS, Calendar
from streamlog.values.zones import zone_of
lazy from streamlog.sql.parsing.query_parser import QueryParser

KINDS: Final = {"TUMBLE": "TUMBLING", "HOP": "HOPPING", "SESSION": "SESSION"}
_INTERVALS: Final = {
    "TUMBLE": "one interval, the size",
    "HOP": "two intervals, the advance and the size",
    "SESSION": "one interval, the gap",
}
_INTERVAL_NAMES: Final = {"TUMBLE": ("SIZE",), "HOP": ("SLIDE", "SIZE"), "SESSION": ("GAP",)}
_BOUNDS: Final = ("START", "END", "ROWTIME")
_MS: Final = timedelta(milliseconds=1)


def calendar_of(kind: str, size: str, zone: str | None) -> Calendar | None:
    """Return the calendar of a window with a size such as "1 MONTH", or None if its length is fixed.

    Raises:
        ValueError: There is no such calendar window.
    """
    count, _, unit = size.strip().upper().removesuffix("S").partition(" ")
    if zone is None and unit != "MONTH":
        return None
    if kind.upper() != "TUMBLING" or count != "1" or unit not in UNITS:
        raise ValueError("a calendar window must be TUMBLING, with a size of 1 DAY, 1 WEEK or 1 MONTH")
    calendar = Calendar(unit, "UTC" if zone is None else zone)
    zone_of(calendar.zone)
    return calendar


def window_table(parser: QueryParser) -> TableReference:
    """Parse a window table function, with or without the enclosing `TABLE(...)`."""
    is_enclosed = parser._take("TABLE") is not None and parser._need("(") == "("
    word = parser._word
    if parser._is("CUMULATE"):
        message = (
            "CUMULATE is not supported; the results of TUMBLE are already updated while a window is open"
        )
        raise error_at(parser._text, word.at, word.width, message)
    function = parser._need(*KINDS)
    parser._need("(")
    _skip_name(parser, "DATA")
    if not parser._is("("):
        parser._need("TABLE")
    source = parser._named_source()
    keys: list[Expression] = []
    if function == "SESSION" and parser._take("PARTITION"):
        parser._need("BY")
        keys += parser._list(parser._expression, ")") if parser._take("(") else [parser._expression()]
    parser._need(",")
    while keys and not parser._is("DESCRIPTOR", "TIMECOL"):
        keys.append(parser._expression())
        parser._need(",")
    _skip_name(parser, "TIMECOL")
    parser._need("DESCRIPTOR")
    parser._need("(")
    column = parser._word
    time = Name(parser._name("a column"), at=column.at, width=column.width)
    parser._need(")")
    parser._need(",")
    names = iter(_INTERVAL_NAMES[function])

    def interval() -> Expression:
        _skip_name(parser, next(names, ")"))
        return parser._expression()

    call = Call(function, (time, *parser._list(interval, ")")), at=word.at, width=word.width)
    if is_enclosed:
        parser._need(")")
    return replace(source, windows=replace(_window(parser._text, call), partition_by=tuple(keys)))


def _skip_name(parser: QueryParser, name: str) -> None:
    """Consume the optional `name =>` of an argument. Named arguments must be in their usual order."""
    if parser._is_name() and parser._words[parser._place + 1].upper == "=>":
        parser._need(name)
        parser._need("=>")


def _window(text: str, call: Call) -> Window:
    """Convert a call such as `HOP(time, advance, size)`."""
    time, *intervals = call.arguments
    if len(intervals) != 1 + (call.name == "HOP"):
        raise error_at(text, call.at, call.width, f"{call.name} takes a time and {_INTERVALS[call.name]}")
    *advance_ms, size_ms = (_interval_ms(text, interval) for interval in intervals)
    return Window(
        KINDS[call.name], size_ms, next(iter(advance_ms), None), time=time, at=call.at, width=call.width
    )


def _interval_ms(text: str, node: Expression) -> int:
    value = node.value if isinstance(node, Literal) else None
    if not isinstance(value, timedelta) or value < timedelta() or value % _MS:
        message = "expected an interval of milliseconds to weeks, such as INTERVAL '10' SECOND"
        raise error_at(text, node.at, node.width, message)
    return value // _MS


def _has_interval(node: Node, names: Sequence[str]) -> bool:
    """Return whether a node calls one of the functions with an interval, unlike a user's function of that name."""
    if not isinstance(node, Call) or node.name not in names or len(node.arguments) < 2:
        return False
    last = node.arguments[-1]
    return isinstance(last, Literal) and not isinstance(last.value, (str, int, float, type(None)))


def with_group_window(text: str, query: Query) -> Query:
    """Move TUMBLE, HOP or SESSION from GROUP BY to the query's window, and rewrite the calls for its bounds."""
    calls = [
        expression
        for expression in query.group_by
        if isinstance(expression, Call) and _has_interval(expression, list(KINDS))
    ]
    if not calls:
        return query
    call = calls[-1]
    if len(calls) > 1 or query.window is not None:
        raise error_at(text, call.at, call.width, "a query can be grouped by only one window")
    window = _window(text, call)

    def bound(node: Node) -> Expression | None:
        names = [f"{function}_{part}" for function in KINDS for part in _BOUNDS]
        if not isinstance(node, Call) or not _has_interval(node, names):
            return None
        function, _, part = node.name.partition("_")
        if function != call.name or fingerprint(node.arguments[1:]) != fingerprint(call.arguments[1:]):
            message = f"{node.name} must have the same window as {call.name} in GROUP BY"
            raise error_at(text, node.at, node.width, message)
        place: dict[str, Any] = {"at": node.at, "width": node.width}
        time: Expression = Name("windowstart" if part == "START" else "windowend", **place)
        # A session's `windowend` is its last record, but its end in standard SQL includes the gap.
        offset_ms = window.size_ms * (function == "SESSION" and part != "START") - (part == "ROWTIME")
        if offset_ms:
            time = Binary("+", time, Literal(offset_ms), **place)
        return Call("FROM_UNIXTIME", (time,), **place)

    select = tuple(
        item
        if (expression := changed(item.expression, bound)) == item.expression
        else replace(item, expression=expression, alias=item.alias or name_of(item.expression, number))
        for number, item in enumerate(query.select, 1)
    )
    return replace(
        query,
        select=select,
        window=window,
        group_by=tuple(expression for expression in query.group_by if expression is not call),
        **{name: changed(getattr(query, name), bound) for name in RESULT_CLAUSES if name != "group_by"},
    )


def watermark(parser: QueryParser) -> tuple[str, int]:
    """Parse the rest of `WATERMARK FOR ts AS ts - INTERVAL '4' SECOND`. Return the column and the delay."""
    name = parser._name("a column")
    parser._need("AS")
    word, expression = parser._word, parser._expression()
    delay_ms = 0
    if isinstance(expression, Binary) and expression.operator == "-":
        delay, expression = expression.right, expression.left
        if isinstance(delay, Literal) and type(delay.value) is int and delay.value >= 0:
            delay_ms = delay.value
        else:
            delay_ms = _interval_ms(parser._text, delay)
    if fingerprint(expression) != fingerprint(Name(name)):
        message = f"a watermark must be the column minus a delay, such as {name} - INTERVAL '5' SECOND"
        raise error_at(parser._text, word.at, word.width, message)
    return name, delay_ms
