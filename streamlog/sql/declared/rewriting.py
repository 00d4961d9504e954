"""Apply `comparisons` and `record_keys` to a statement, following the traits of columns through its subqueries."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.columns.plan import ResultColumn, unique_names
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.declared.comparisons import COMPARISONS, Comparisons
from streamlog.sql.declared.names import NamedColumn, Names
from streamlog.sql.declared.record_keys import has_bytes, has_windowed_keys
from streamlog.sql.declared.traits import PLAIN, Traits, common_traits
from streamlog.sql.parsing.tree_transforms import changed, columns_in, name_of, parts_of
from streamlog.sql.typedefs import Parameters

SourceOf = Callable[[syntax.TableReference], tuple[TopicSource, Traits]]

_COMPARING: Final = (
    syntax.Between,
    syntax.In,
    syntax.IsDistinct,
    syntax.Like,
    syntax.Case,
    syntax.Call,
    syntax.Over,
)


class _Result(NamedTuple):
    """A column of a query's result."""

    column: NamedColumn
    expression: syntax.Expression


class _Source(NamedTuple):
    shown: list[NamedColumn]
    """The columns that `*` expands to."""
    regular: list[NamedColumn]
    pseudo: list[NamedColumn]


def with_declared_values(
    query: syntax.Query,
    source_of: SourceOf,
    parameters: Parameters,
    *,
    is_pull: bool,
    is_stored: bool,
    joins_text: bool,
) -> tuple[syntax.Query, Traits]:
    """Return a statement as it must be planned for its sources, and the traits of its result rows."""
    parts = list(parts_of(query))
    sources = {
        (part.name, part.is_topic): source_of(part)
        for part in parts
        if isinstance(part, syntax.TableReference) and part.name and part.query is None
    }
    is_affected = any(traits or has_windowed_keys(topic) for topic, traits in sources.values())
    if not is_affected and not has_bytes(parts, parameters):
        return query, PLAIN
    columns = {name: _topic_columns(topic, traits, is_stored) for name, (topic, traits) in sources.items()}
    query, results = _Rewriter(columns, parameters, is_pull, joins_text).query(query, None)
    return query, Traits(fields={column.name: column.traits for column, _ in results})


def _topic_columns(topic: TopicSource, traits: Traits, is_stored: bool) -> _Source:
    columns = {}
    for name in topic.columns:
        own = traits.fields.get(name, PLAIN)
        is_key = topic.key_column(name) is not None
        is_standard = is_key and bool(own) and topic.reading is not None
        columns[name] = NamedColumn(
            name,
            own,
            is_key=is_key,
            is_standard=is_standard,
            is_raw=is_key and topic.key_layout is None,
            has_window=is_key and has_windowed_keys(topic) and not is_stored,
        )  # A stored query must continue.
    shown = [columns[name] for name in topic.shown]
    regular = [columns.pop(name) for name in topic.regular_columns]
    return _Source(shown, regular, list(columns.values()))


class _Rewriter:
    """The rewriting of one statement."""

    def __init__(
        self,
        topics: dict[tuple[str, bool], _Source],
        parameters: Parameters,
        is_pull: bool,
        joins_text: bool,
    ) -> None:
        self._joins_text = joins_text
        self._topics = topics
        self._parameters = parameters
        self._is_pull = is_pull

    def _comparisons(self, names: Names) -> Comparisons:
        return Comparisons(names, self._parameters, self._is_pull, self._joins_text)

    def query(self, query: syntax.Query, outer: Names | None) -> tuple[syntax.Query, list[_Result]]:
        """Rewrite one SELECT, and also return its result columns."""
        query, sources = self._sources(query)
        columns = [column for source in sources for column in source.regular]
        columns += [column for source in sources for column in source.pseudo]
        names = Names(columns, outer)
        select = []
        for number, item in enumerate(query.select, 1):
            expression = self._expression(item.expression, names)
            name = name_of(item.expression, number)
            alias = item.alias or (None if name_of(expression, number) == name else name)
            select.append(replace(item, expression=expression, alias=alias))
        query = replace(query, select=tuple(select))
        results = _with_unique_names(_results(query, sources, names))
        with_aliases = Names([*columns, *(result.column for result in results)], names)
        clauses = {
            name: self._expression(getattr(query, name), with_aliases) for name in syntax.RESULT_CLAUSES
        }
        clauses["order_by"] = tuple(self._order(item, results, names) for item in clauses["order_by"])
        clauses |= {name: self._expression(getattr(query, name), names) for name in ("where", "partition_by")}
        joins = tuple(replace(join, on=self._expression(join.on, names)) for join in query.joins)
        return replace(query, joins=joins, **clauses), results

    def _order(self, item: syntax.Order, results: Sequence[_Result], names: Names) -> syntax.Order:
        """Rewrite an item of ORDER BY, which may be the position or the name of a result column."""
        by = item.expression
        if isinstance(by, syntax.Literal) and type(by.value) is int and 0 < by.value <= len(results):
            by = results[by.value - 1].expression
        elif isinstance(by, syntax.Name) and by.source is None:
            column = Names(result.column for result in results).column(by)
            by = next((result.expression for result in results if result.column is column), by)
        if any(isinstance(part, syntax.Call) and part.name == "EXPLODE" for part in parts_of(by)):
            return item  # it is allowed only in the select list
        key = self._comparisons(names).sort_key(by)
        return item if key is by else replace(item, expression=key)

    # -- sources -----------------------------------------------------------------------------------------

    def _sources(self, query: syntax.Query) -> tuple[syntax.Query, list[_Source]]:
        references = []
        sources = []
        for index, given in enumerate([query.source, *(join.source for join in query.joins)]):
            reference, source = self._source(given)
            name = given.alias or given.name or f"query_{index + 1}"
            references.append(reference)
            sources.append(_Source(*([replace(column, source=name) for column in some] for some in source)))
        joins = [
            replace(join, source=source) for join, source in zip(query.joins, references[1:], strict=True)
        ]
        return replace(query, source=references[0], joins=tuple(joins)), sources

    def _source(self, reference: syntax.TableReference) -> tuple[syntax.TableReference, _Source]:
        if reference.query is None:
            return reference, self._topics.get((reference.name, reference.is_topic), _Source([], [], []))
        first, results = self.query(reference.query, None)
        branches = [results]
        united = []
        for kind, operand in reference.united:
            rewritten, results = self.query(operand, None)
            united.append((kind, rewritten))
            branches.append(results)
        columns = list(map(_united_column, zip(*branches, strict=False)))
        return replace(reference, query=first, united=tuple(united)), _Source(columns, columns, [])

    # -- expressions -------------------------------------------------------------------------------------

    def _expression(self, tree: Any, names: Names, element: Traits = PLAIN) -> Any:
        """Rewrite an expression or a tuple of them. `element` belongs to the last parameter of a lambda."""

        def change(node: syntax.Node) -> syntax.Node | None:
            if isinstance(node, syntax.Subquery):
                query, results = self.query(node.query, names)
                if len(results) == 1:
                    names.subqueries[node.at] = results[0].column
                return replace(node, query=query)
            if isinstance(node, syntax.Lambda):
                parameters = [*map(NamedColumn, node.names[:-1]), NamedColumn(node.names[-1], element)]
                return replace(node, body=self._expression(node.body, Names(parameters, names)))
            if isinstance(node, _COMPARING) or (
                isinstance(node, syntax.Binary) and node.operator in COMPARISONS
            ):
                return self._comparing(node, names)
            return None

        return changed(tree, change)

    def _comparing(self, node: syntax.Node, names: Names) -> syntax.Node:
        """Rewrite the operands of a node that may compare them, and then the node itself."""
        element = PLAIN
        if isinstance(node, syntax.Call) and node.arguments:
            element = names.traits(node.arguments[0]).element or PLAIN
        fields = {
            name: self._expression(getattr(node, name), names, element) for name in node.__struct_fields__
        }
        return self._comparisons(names).rewritten(replace(node, **fields))


def _results(query: syntax.Query, sources: Sequence[_Source], names: Names) -> Iterator[_Result]:
    for number, item in enumerate(query.select, 1):
        expression = item.expression
        if isinstance(expression, syntax.Star):
            yield from _expanded(expression, query, sources)
        elif isinstance(expression, syntax.Field) and expression.name == "*":
            for name, traits in names.traits(expression.operand).fields.items():
                yield _Result(NamedColumn(name, traits), replace(expression, name=name))
        else:
            column = names.column(expression)
            name = item.alias or column.name or name_of(expression, number)
            yield _Result(NamedColumn(name, names.traits(expression)), expression)


def _expanded(star: syntax.Star, query: syntax.Query, sources: Sequence[_Source]) -> Iterator[_Result]:
    for source, using in zip(sources, [(), *(join.using for join in query.joins)], strict=True):
        for column in source.shown:
            if star.source is None:
                is_shown = column.name.upper() not in map(str.upper, using)
            else:
                is_shown = star.source.upper() == column.source.upper()
            if is_shown:
                name = syntax.Name(column.name, column.source if query.joins else None, at=star.at)
                yield _Result(NamedColumn(column.name, column.traits), name)


def _with_unique_names(results: Iterator[_Result]) -> list[_Result]:
    listed = list(results)
    names = unique_names([ResultColumn(column.name, expression) for column, expression in listed])
    return [
        _Result(replace(result.column, name=name), result.expression)
        for result, name in zip(listed, names, strict=True)
    ]


def _united_column(branches: Sequence[_Result]) -> NamedColumn:
    """Combine one column of the operands of a set operation. A constant fits any traits."""
    traits = common_traits(column.traits for column, expression in branches if any(columns_in(expression)))
    return replace(branches[0].column, traits=traits)
