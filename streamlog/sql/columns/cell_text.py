"""Give string operations the original text of CSV cells instead of their parsed values.

    Cell          price, day    REPLACE(price, ',', '.'), SUBSTRING(day, 1, 2)
    9,50          9.5           9.50
    01.02.2026    2026-02-01    01

A column that is used directly as a string is replaced with a hidden column that holds the unparsed cells.
Where that is impossible, such as outside a subquery, `coercion` formats the parsed value instead.

Likewise, LIKE and the string functions get the text of a JSON line when they are applied to `value`. In a log,
`user->id` gets the object of a JSON line, although the column `user` is a string.
"""

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from streamlog.files.number_cells import is_identifier
from streamlog.sql import syntax
from streamlog.sql.columns.coercion import STRING_FUNCTIONS, parse_constant
from streamlog.sql.columns.record_keys import with_keys_as_read
from streamlog.sql.columns.scope import ParameterValues
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.functions.registry import SYNONYMS
from streamlog.sql.functions.types import STRING, SqlType, type_of
from streamlog.sql.parsing.phrases import STRING_AGGREGATES
from streamlog.sql.parsing.tree_transforms import changed, name_of, parts_of
from streamlog.sql.typedefs import Parameters

_ONLY_STRINGS = ("CONCAT", "CONCAT_WS", "REGEXP_EXTRACT", "REGEXP_EXTRACT_ALL")
"""The functions in which any argument can be the string."""
_OF_LINES = STRING_FUNCTIONS.union(("REGEXP_EXTRACT", "REGEXP_EXTRACT_ALL")).difference(
    ("LEN", "MASK", "MD5", "SHA1", "SHA256", "SHA512", "CONTAINS")
)
"""The functions that have no result for an object. CONTAINS looks for a key, except in a log."""


def with_cell_text(
    query: syntax.Query, tables: Sequence[object], parameters: Parameters, stores_rows: bool = False
) -> syntax.Query:
    """Rewrite a query to read the text of CSV cells where it expects strings.

    Args:
        query: The query. Its subqueries are not changed.
        tables: The table of each source, in order. Topics among them gain the hidden columns.
        parameters: The values of the `?` placeholders.
        stores_rows: Whether the query is persistent and may keep its input columns in its state.
    """
    query = with_keys_as_read(query, tables, parameters)
    sources = [query.source, *(join.source for join in query.joins)]
    named = {part.name.lower() for part in parts_of(query) if isinstance(part, syntax.Name)}
    topics = [
        (source.alias or source.name, table)
        for source, table in zip(sources, tables, strict=True)
        if isinstance(table, TopicSource)
        and (
            any(map(table.has_text, table.columns))
            or any(table.is_json_line(name) or table.flattens_json(name) for name in named)
        )
    ]
    if not topics:
        return query
    lambdas = {
        name.upper() for part in parts_of(query) if isinstance(part, syntax.Lambda) for name in part.names
    }
    # The rows of one group can differ in their spelling of a grouping column.
    items = (*query.group_by, *(column.expression for column in query.select)) if query.group_by else ()
    grouped = {item.name.upper() for item in items if isinstance(item, syntax.Name)}
    in_rows = _Rewriter(topics, lambdas, parameters, stores_rows).rewrite
    in_results = _Rewriter(topics, lambdas | grouped, parameters, stores_rows).rewrite
    select = tuple(
        column
        if (expression := in_results(column.expression)) == column.expression
        else replace(column, expression=expression, alias=column.alias or name_of(column.expression, number))
        for number, column in enumerate(query.select, 1)
    )
    return replace(
        query,
        select=select,
        joins=tuple(replace(join, on=in_rows(join.on)) for join in query.joins),
        **{name: in_rows(getattr(query, name)) for name in ("where", "partition_by")},
        **{name: in_results(getattr(query, name)) for name in syntax.RESULT_CLAUSES},
    )


class _Rewriter:
    def __init__(
        self,
        topics: Sequence[tuple[str, TopicSource]],
        excluded: set[str],
        parameters: Parameters,
        stores_rows: bool,
    ) -> None:
        self._topics, self._excluded, self._parameters = topics, excluded, parameters
        self._stores_rows = stores_rows
        self._has_logs = all(topic.has_log_fields for _, topic in topics)

    def rewrite(self, tree: Any) -> Any:
        return changed(tree, self._change)

    def _change(self, node: syntax.Node) -> syntax.Node | None:
        if isinstance(node, syntax.Subquery):
            return node
        if isinstance(node, syntax.Field):
            return replace(node, operand=self._holder(node.operand))
        if isinstance(node, syntax.Item):
            return replace(node, operand=self._holder(node.operand), index=self.rewrite(node.index))
        if isinstance(node, syntax.Like):
            return replace(node, operand=self._string(node.operand, takes_lines=True))
        if isinstance(node, syntax.Cast) and type_of(node.to) == STRING:
            return replace(node, operand=self._string(node.operand))
        if isinstance(node, syntax.Call):
            name = SYNONYMS.get(node.name, node.name)
            is_first_string = name in STRING_FUNCTIONS or name in STRING_AGGREGATES
            count = len(node.arguments) if name in _ONLY_STRINGS else int(is_first_string)
            takes_lines = name in _OF_LINES or (name == "CONTAINS" and self._has_logs)
            strings = (self._string(argument, takes_lines) for argument in node.arguments[:count])
            arguments = (*strings, *self.rewrite(node.arguments[count:]))
            return replace(node, arguments=arguments, order_by=self.rewrite(node.order_by))
        if isinstance(node, syntax.Binary) and node.operator == "||":
            return replace(node, left=self._string(node.left), right=self._string(node.right))
        if isinstance(node, syntax.Binary) and node.operator in ("=", "<>"):
            if self._is_spelled(node.left, [node.right]) or self._is_spelled(node.right, [node.left]):
                return replace(node, left=self._string(node.left), right=self._string(node.right))
        elif isinstance(node, syntax.In) and self._is_spelled(node.operand, node.values):
            return replace(node, operand=self._string(node.operand))
        return None

    def _column(self, node: syntax.Expression) -> tuple[TopicSource, str, SqlType] | None:
        """Return the topic, name and type of the column that a node refers to, if it is one."""
        if not isinstance(node, syntax.Name) or node.name.upper() in self._excluded:
            return None
        matches = [
            (topic, name, type)
            for alias, topic in self._topics
            if node.source is None or node.source.upper() == alias.upper()
            for name, type in topic.columns.items()
            if name.upper() == node.name.upper()
        ]
        matches = [match for match in matches if match[1] == node.name] or matches
        return matches[0] if len(matches) == 1 else None

    def _string(self, node: syntax.Expression, takes_lines: bool = False) -> Any:
        """Rewrite an operand that is used as a string. With `takes_lines`, it can also be an entire JSON line."""
        if column := self._column(node):
            topic, name, _ = column
            if topic.has_text(name) or (takes_lines and topic.is_json_line(name) and self._may_read(topic)):
                return replace(node, name=topic.text_column(name))
        return self.rewrite(node)

    def _holder(self, node: syntax.Expression) -> Any:
        """Rewrite an operand whose field or element is read."""
        if column := self._column(node):
            topic, name, _ = column
            if topic.flattens_json(name) and self._may_read(topic):
                return replace(node, name=topic.json_column(name))
        return self.rewrite(node)

    def _may_read(self, topic: TopicSource) -> bool:
        """Return whether a hidden column can be added for JSON lines. A running query keeps the layout of its rows."""
        return not self._stores_rows or topic.may_store_lines

    def _is_spelled(self, node: syntax.Expression, others: Sequence[syntax.Expression]) -> bool:
        """Return whether a CSV column is compared with strings that make sense only as text, such as 'N/A' or '007'."""
        column = self._column(node)
        values = [self._constant(operand) for operand in others]
        if (
            column is None
            or not column[0].has_text(column[1])
            or not all(isinstance(value, str) for value in values)
        ):
            return False
        if isinstance(self._parameters, ParameterValues) and any(
            isinstance(other, syntax.Parameter) for other in others
        ):
            self._parameters.are_fixed = True
        type = column[2]
        return any(
            parse_constant(value, type) is None or (type.is_number and is_identifier(value))
            for value in values
        )

    def _constant(self, node: syntax.Expression) -> Any:
        if isinstance(node, syntax.Parameter) and node.number < len(self._parameters):
            return self._parameters[node.number]
        return node.value if isinstance(node, syntax.Literal) else None
