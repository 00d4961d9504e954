"""Correct or reject the comparisons of a record key that could never be true as they are written."""

import re
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.columns.scope import ParameterValues
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.formats.column_decoders import strings
from streamlog.sql.parsing.tree_transforms import changed, parts_of
from streamlog.sql.typedefs import Parameters, SqlValue

_WINDOW: Final = re.compile(r"@[-\d]+$")


def with_keys_as_read(query: syntax.Query, tables: Sequence[object], parameters: Parameters) -> syntax.Query:
    """Make constant bytes equal the record key that has them. `tables` has the table of each source, in order.

    Raises:
        SqlError: A windowed key is compared only with constants that have no window.
    """
    sources = [query.source, *(join.source for join in query.joins)]
    topics = [
        (source.alias or source.name, table)
        for source, table in zip(sources, tables, strict=True)
        if isinstance(table, TopicSource)
    ]
    constants = [*parameters, *(part.value for part in parts_of(query) if isinstance(part, syntax.Literal))]
    if bytes not in map(type, constants) and not any(topic.needs_window for _, topic in topics):
        return query

    def change(node: syntax.Node) -> syntax.Node | None:
        if isinstance(node, (syntax.Subquery, syntax.TableReference)):
            return node
        if isinstance(node, syntax.IsDistinct) or (
            isinstance(node, syntax.Binary) and node.operator in ("=", "<>")
        ):
            left, right = _compared(changed((node.left, node.right), change), topics, parameters)
            return replace(node, left=left, right=right)
        if isinstance(node, syntax.In):
            operand, *values = _compared(changed((node.operand, *node.values), change), topics, parameters)
            return replace(node, operand=operand, values=tuple(values))
        if isinstance(node, syntax.Case) and node.subject is not None:
            subject, *tests = _compared(
                (node.subject, *(test for test, _ in node.branches)), topics, parameters
            )
            results = changed(tuple(result for _, result in node.branches), change)
            branches = tuple(zip(tests, results, strict=True))
            return replace(
                node, subject=subject, branches=branches, otherwise=changed(node.otherwise, change)
            )
        return None

    rewritten: syntax.Query = changed(query, change)
    return rewritten


def _compared(
    operands: Sequence[syntax.Expression], topics: Sequence[tuple[str, TopicSource]], parameters: Parameters
) -> Sequence[syntax.Expression]:
    """Return the operands of an equality as it must be evaluated."""
    keys = [
        (operand, alias, topic)
        for operand in operands
        if isinstance(operand, syntax.Name)
        for alias, topic in topics
        if (operand.source or alias).upper() == alias.upper() and topic.key_column(operand.name.lower())
    ]
    if not keys:
        return operands
    key, alias, topic = keys[0]
    values = [_constant(operand, parameters) for operand in operands]
    has_bytes = topic.key_layout is None and bytes in map(type, values)
    if isinstance(parameters, ParameterValues) and (has_bytes or topic.needs_window):
        parameters.are_fixed |= any(isinstance(operand, syntax.Parameter) for operand in operands)
    others = [value for operand, value in zip(operands, values, strict=True) if operand is not key]
    texts = [value.decode(errors="replace") if isinstance(value, bytes) else str(value) for value in others]
    if topic.needs_window and others and None not in others and not any(map(_WINDOW.search, texts)):
        prefix = texts[0].replace("'", "''")
        raise SqlError(
            f"each key of {alias} ends with @ and a window, so none equals {texts[0]!r:.80}; "
            f"write {key.name} LIKE '{prefix}@%'"
        )
    return [
        syntax.Literal(strings([value])[0], at=operand.at, width=operand.width)
        if has_bytes and type(value) is bytes
        else operand
        for operand, value in zip(operands, values, strict=True)
    ]


def _constant(node: syntax.Expression, parameters: Parameters) -> SqlValue:
    if isinstance(node, syntax.Parameter) and node.number < len(parameters):
        return parameters[node.number]
    return node.value if isinstance(node, syntax.Literal) else None
