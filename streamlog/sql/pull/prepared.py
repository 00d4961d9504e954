"""A cache of compiled pull queries, such as `SELECT * FROM per_page WHERE page = ?`.

A query on a materialized table in this process is planned and compiled once, then reused with different
parameters until the catalogue or a function that it calls changes. `prepared_lookups` does that for other key lookups.
"""

from __future__ import annotations

from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final

import msgspec

from streamlog.sql import syntax
from streamlog.sql.columns.plan import ExpressionEvaluator
from streamlog.sql.columns.scope import ParameterValues
from streamlog.sql.columns.time_strings import is_time_string
from streamlog.sql.conversions import be_strict
from streamlog.sql.declared.traits import Traits
from streamlog.sql.functions.comparable_forms import is_other_spelling
from streamlog.sql.functions.registry import FUNCTIONS, ScalarFunction
from streamlog.sql.functions.types import type_of_parameter
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.sql.persistent.catalogue.entries import CatalogueEntry
from streamlog.sql.persistent.common.subquery_order import check_sort_keys
from streamlog.sql.pull.dotted_fields import with_dotted_fields
from streamlog.sql.pull.materialized_tables import MaterializedTable
from streamlog.sql.pull.prepared_lookups import PreparedLookup
from streamlog.sql.pull.pull_query import ColumnarResult, PullQuery
from streamlog.sql.pull.sources import ask, declared_answer, depends
from streamlog.sql.typedefs import Parameters

if TYPE_CHECKING:
    from streamlog.sql.context import Context

KEPT_MAX: Final = 256


class _Ready(msgspec.Struct):
    """A compiled query and the information needed to check that it is still valid."""

    question: PullQuery
    table: MaterializedTable
    catalogue_end: int
    entries: list[CatalogueEntry]
    """The persistent queries that feed the table."""
    functions: dict[str, ScalarFunction | None]
    traits: Traits


def _has_one_source(query: syntax.Query) -> bool:
    """Return whether a query reads one named source, and needs nothing to be evaluated first."""
    source = query.source
    has_windows = source.windows is not None or (query.window is not None and query.window.time is not None)
    return bool(source.name) and not (
        query.joins or source.query or source.is_topic or source.as_of or has_windows or depends(query)
    )


def _form_of(value: object) -> object:
    """Return what a plan depends on in a parameter, apart from its type."""
    return isinstance(value, str) and (is_time_string(value), is_other_spelling(value))


class PreparedQueries:
    """A cache of recently executed pull queries."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._kept: dict[Any, list[_Ready | PreparedLookup]] = {}
        """The plans that are not in use. A query has several if threads have executed it concurrently."""

    def ask(self, text: str, query: syntax.Query, parameters: Parameters) -> ColumnarResult:
        """Execute a pull query, reusing its compiled form if possible.

        Raises:
            SqlError: The query is invalid or cannot be evaluated.
        """
        be_strict(lambda: not self._context.planner.has_ksqldb_source(query))
        types = [type_of_parameter(value) if type(value) is Decimal else type(value) for value in parameters]
        kind = (text, query.at, query.limit, query.offset, *types, *map(_form_of, parameters))
        try:
            ready = self._kept[kind].pop()
        except LookupError:
            ready = None
            check_sort_keys(text, query)
        if ready is None and not _has_one_source(query):
            return ask(self._context, text, query, parameters)
        if not isinstance(ready, _Ready) or not self._is_right(ready):
            lookup = (
                ready if isinstance(ready, PreparedLookup) else PreparedLookup(self._context, text, query)
            )
            ready = self._made_ready(text, query, ParameterValues(parameters)) or lookup
        if isinstance(ready, PreparedLookup):
            found = ready.answer(parameters)
            if ready.topic is None:
                return found
        else:
            self._context.catch_up_queries(ready.entries)
            ready.table.parameters = parameters
            ready.question.bind(parameters)
            found = declared_answer(ready.question, ready.traits)
        if len(self._kept) >= KEPT_MAX:
            self._kept.clear()
        self._kept.setdefault(kind, []).append(ready)
        return found

    def _is_right(self, ready: _Ready) -> bool:
        is_same = ready.catalogue_end == self._context.catalogue.end
        return is_same and all(FUNCTIONS.get(name) is function for name, function in ready.functions.items())

    def _made_ready(self, text: str, query: syntax.Query, parameters: ParameterValues) -> _Ready | None:
        """Compile a query for reuse, or return None if it cannot be cached."""
        context = self._context
        name = query.source.name
        source = query.source
        table = context.stores.table(name)
        if table is None:
            return None
        end = context.catalogue.end
        columns = ExpressionEvaluator(text, table.columns, parameters, source.alias or name)
        topic = table.topic
        traits = context.planner.traits()
        query = traits.rewritten(query, lambda _: topic, parameters, is_pull=True)
        query = with_dotted_fields(query, [columns.scope()])
        table = table.narrowed(query.where, parameters)
        question = PullQuery(text, query, table, parameters, syntax.Name("rowtime"))
        if parameters.are_fixed:
            return None
        calls = {part.name for part in parts_of(query) if isinstance(part, syntax.Call)}
        return _Ready(
            question,
            table,
            end,
            context.planner.feeding([name]),
            {call: FUNCTIONS.get(call) for call in calls},
            traits.result,
        )
