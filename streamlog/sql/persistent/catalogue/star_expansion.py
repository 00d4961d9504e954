"""Expand `*` in the text of a query that is stored, so that its columns stay the same if a source gains more."""

from collections.abc import Mapping

from streamlog.sql import syntax
from streamlog.sql.columns.plan import Plan, QueryInput, ResultColumn
from streamlog.sql.lexer import quoted
from streamlog.sql.parsing.tree_transforms import parts_of

Expansions = dict[tuple[int, int], str]
"""The replacement for each range of the text."""


def expansions_of(plan: Plan, table: QueryInput) -> Expansions:
    """Return the expansions of `*`, `source.*` and `struct->*` in the select list of one query."""
    text, query, found = plan.text, plan.query, Expansions()
    for item in query.select:
        expression = item.expression
        if isinstance(expression, syntax.Star) and item.at != query.at:  # The parser adds one around a UNION.
            names = [_reference(column, bool(query.joins)) for column in plan.expanded(expression, table)]
            found[item.at, text.index("*", item.at) + 1] = ", ".join(names)
        elif isinstance(expression, syntax.Field) and expression.name == "*":
            if any(isinstance(part, syntax.Parameter) for part in parts_of(expression)):
                continue  # Copies would change the numbers of the placeholders.
            fields = plan.rows.check(expression.operand).type.fields
            names = [f"{text[item.at : expression.at]}->{quoted(name)}" for name, _ in fields]
            found[item.at, text.index("*", expression.at) + 1] = ", ".join(names)
    return found


def _reference(column: ResultColumn, has_joins: bool) -> str:
    """Return the name of a column. One that USING merges from two sources belongs to neither."""
    is_own = isinstance(column.expression, syntax.Name) and column.expression.source == column.source
    return (
        f"{quoted(str(column.source))}.{quoted(column.name)}" if has_joins and is_own else quoted(column.name)
    )


def expanded(text: str, expansions: Mapping[tuple[int, int], str]) -> str:
    """Apply the expansions to the text that they were found in."""
    for (start, end), replacement in sorted(expansions.items(), reverse=True):
        text = text[:start] + replacement + text[end:]
    return text
