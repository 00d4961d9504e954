"""Read `address.city` as `address->city`, unless a source named `address` has a column `city`."""

from collections.abc import Collection, Sequence
from functools import partial

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.columns.scope import Scope
from streamlog.sql.parsing.tree_transforms import changed, parts_of


def with_dotted_fields(
    query: syntax.Query, scopes: Sequence[Scope], of_lines: Collection[str] = ()
) -> syntax.Query:
    """Rewrite a query, but not its subqueries.

    Args:
        query: The query.
        scopes: Its own columns and those of the enclosing queries.
        of_lines: The string columns of text logs, in upper case, which can have fields in a JSON line.
    """
    if not any(isinstance(node, (syntax.Name, syntax.Star)) and node.source for node in parts_of(query)):
        return query
    sources = {(source or "").upper() for scope in scopes for source, _ in scope.columns}

    def change(of_lambda: set[str], node: syntax.Node) -> syntax.Node | None:
        if isinstance(node, syntax.Lambda):
            within = partial(change, {*of_lambda, *map(str.upper, node.names)})
            return replace(node, body=changed(node.body, within))
        if not isinstance(node, (syntax.Name, syntax.Star)) or node.source is None:
            return node if isinstance(node, syntax.Query) and node is not query else None
        if isinstance(node, syntax.Star):
            name, is_column = "*", node.source.upper() in sources
        else:
            name, is_column = node.name, any(scope.has(node) for scope in scopes)
        # The parser has expanded the last part of a source's name, which may be a column as well.
        column = node.source.rpartition(".")[2] if node.source.upper() in sources else node.source
        has_fields = column.upper() in of_lambda or any(scope.has_fields(column) for scope in scopes)
        has_fields = has_fields or (column.upper() in of_lines and column.upper() not in sources)
        if is_column or not has_fields:
            return node
        holder = syntax.Name(column, at=node.at, width=node.width)
        return syntax.Field(holder, name, at=node.at, width=node.width)

    rewritten: syntax.Query = changed(query, partial(change, set()))
    return rewritten
