"""The checks for an ORDER BY that would have no effect. A persistent query cannot sort all its input."""

from streamlog.sql import syntax
from streamlog.sql.functions.aggregates import AGGREGATES, IN_ROW_ORDER
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import own_parts_of, parts_of


def check_sort_keys(text: str, statement: syntax.Query) -> None:
    """Raise SqlError if a query is ordered by a parameter or a string, which looks like the choice of a column."""
    for query in parts_of(statement):
        for item in query.order_by if isinstance(query, syntax.Query) else ():
            key = item.expression
            if isinstance(key, syntax.Parameter) or (
                isinstance(key, syntax.Literal) and isinstance(key.value, str)
            ):
                message = (
                    "a constant has no order; write the name or position of a column in the statement itself"
                )
                raise error_at(text, key.at, key.width, message)


def check_subquery_order(text: str, statement: syntax.Query) -> None:
    """Raise SqlError if a function that depends on the order of its rows reads a sorted subquery."""
    check_sort_keys(text, statement)
    for query in parts_of(statement):
        if isinstance(query, syntax.Query) and (order := _order_of_input(query)) is not None:
            for call in own_parts_of(query):
                if isinstance(call, (syntax.Call, syntax.Over)) and _depends_on_order(call):
                    message = (
                        f"a persistent or push query cannot pass this order on to {call.name}; remove ORDER BY, "
                        "use ARG_MIN, ARG_MAX or OVER (ORDER BY ...), or aggregate in a pull query"
                    )
                    raise error_at(text, order.at, order.width, message)


def _depends_on_order(call: syntax.Call | syntax.Over) -> bool:
    if isinstance(call, syntax.Over) and call.order_by:
        return False
    if call.name not in AGGREGATES:
        return isinstance(call, syntax.Over)
    has_frame = isinstance(call, syntax.Over) and call.rows not in (None, (None, None))
    return has_frame or AGGREGATES[call.name].name in IN_ROW_ORDER


def _order_of_input(query: syntax.Query) -> syntax.Order | None:
    """Return the ORDER BY that sorts a query's input. One with LIMIT selects rows, and its result is a table."""
    inner = query.source.query
    if inner is None or inner.limit is not None or inner.counts:
        return None
    if inner.order_by:
        return inner.order_by[0]
    return None if inner.group_by else _order_of_input(inner)
