"""Resolve `key`, `value` and `headers` in a join, where a column of one source hides the others' pseudo-columns."""

from collections.abc import Sequence

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.formats.inference import OVERRIDABLE
from streamlog.sql.parsing.tree_transforms import changed
lazy from streamlog.sql.columns.plan import QueryInput


def with_precedence(query: syntax.Query, names: Sequence[str], tables: Sequence[QueryInput]) -> syntax.Query:
    """Qualify those names with the one source that has a regular column of that name, if there is one.

    Args:
        query: The query. Its subqueries are not changed.
        names: The name or alias of each source, in order.
        tables: The table of each source.
    """
    owners: dict[str, list[str]] = {}
    for source, table in zip(names, tables, strict=True) if query.joins else ():
        columns = table.regular_columns if isinstance(table, TopicSource) else table.shown
        for name in {column.lower() for column in columns}.intersection(OVERRIDABLE):
            owners.setdefault(name, []).append(source)
    if not owners:
        return query

    def qualify(node: syntax.Node) -> syntax.Node | None:
        if isinstance(node, syntax.Name) and node.source is None:
            sources = owners.get(node.name.lower(), [])
            return replace(node, source=sources[0]) if len(sources) == 1 else node
        return node if isinstance(node, (syntax.Subquery, syntax.TableReference)) else None

    aliases = {item.alias.lower() for item in query.select if item.alias}
    order_by = tuple(
        item
        if isinstance(item.expression, syntax.Name) and item.expression.name.lower() in aliases
        else changed(item, qualify)
        for item in query.order_by
    )
    qualified: syntax.Query = changed(query, qualify)
    return replace(qualified, order_by=order_by)
