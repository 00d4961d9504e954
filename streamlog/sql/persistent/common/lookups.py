"""Find the lookups of a stream's records in tables that queries compute.

Such a query then writes every update, and the lookups wait for it; see `workers/chains.py`.
"""

from collections.abc import Callable, Iterator

from streamlog.sql import syntax
from streamlog.sql.columns.plan import is_aggregate
from streamlog.sql.parsing.tree_transforms import own_parts_of, parts_of


def combines_rows(node: syntax.Node) -> bool:
    """Return whether a query or one of its subqueries groups, aggregates or ranks rows."""
    return any(
        is_aggregate(part)
        or isinstance(part, syntax.Over)
        or (isinstance(part, syntax.Query) and (part.group_by or part.is_distinct or part.order_by))
        for part in parts_of(node)
    )


def has_total(statement: syntax.Query) -> bool:
    """Return whether a query or one of its subqueries has an aggregate without GROUP BY."""
    return any(
        isinstance(query, syntax.Query) and not query.group_by and any(map(is_aggregate, own_parts_of(query)))
        for query in parts_of(statement)
    )


def looked_up(
    statement: syntax.Query, is_table: Callable[[str], bool], follows_tables: bool
) -> Iterator[str]:
    """Yield the names of the tables in which a statement looks up rows. See `QueryOptions.follows_tables`."""

    def is_stream(source: syntax.TableReference) -> bool:
        if source.query is None:
            return not is_table(source.name)
        return (statement.emit == "FINAL" or not combines_rows(source)) and is_stream(source.query.source)

    for query in parts_of(statement):
        if isinstance(query, syntax.Query):
            sources = [query.source, *(join.source for join in query.joins)]
            if query.joins and any(map(is_stream, sources)):
                named = (source for source in sources if source.query is None and is_table(source.name))
                yield from (source.name for source in named if source.as_of or not follows_tables)
