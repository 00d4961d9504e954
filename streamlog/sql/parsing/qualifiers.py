"""Resolve `orders.id` and `shop.orders.id` to the source `shop.orders`, whose name contains a dot."""

from collections.abc import Mapping
from functools import partial

from msgspec.structs import replace

from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import changed
from streamlog.sql.syntax import Field, Name, Node, Query, Star, TableReference


def _sources(query: Query) -> list[TableReference]:
    return [query.source, *(join.source for join in query.joins)]


def _names(query: Query) -> set[str]:
    return {(source.alias or source.name).upper() for source in _sources(query)}


def with_full_qualifiers(text: str, query: Query) -> Query:
    """Give each qualifier the full name of its source. A source with exactly that name or alias takes precedence."""
    by_last_part: dict[str, list[str]] = {}
    for source in _sources(query):
        if source.alias is None and "." in source.name:
            by_last_part.setdefault(source.name.rpartition(".")[2].upper(), []).append(source.name)

    def within(inner: Query, outer: Mapping[str, list[str]]) -> Query:
        visible = {last: outer[last] for last in outer.keys() - _names(inner)}
        rewritten: Query = changed(inner, partial(change, inner, visible))
        return rewritten

    def change(inner: Query, visible: Mapping[str, list[str]], node: Node) -> Node | None:
        if isinstance(node, TableReference) and node.query is not None:
            return node  # A query in FROM cannot refer to the other sources.
        if isinstance(node, Query) and node is not inner:
            return within(node, visible)
        if isinstance(node, Field) and isinstance(table := node.operand, Name) and table.source:
            full, at, width = f"{table.source}.{table.name}", table.at, table.width
            if full.upper() in _names(query) and table.source.upper() not in _names(inner):
                if node.name == "*":
                    return Star(full, at=at, width=width)
                return Name(node.name, full, at=at, width=width)
        if isinstance(node, (Name, Star)) and (names := visible.get((node.source or "").upper())):
            if len(names) > 1:
                message = f"{node.source} is ambiguous: write {' or '.join(names)}"
                raise error_at(text, node.at, node.width, message)
            return replace(node, source=names[0])
        return None

    return within(query, by_last_part) if by_last_part else query
