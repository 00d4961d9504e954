"""A cache of compiled pull queries, such as `SELECT * FROM per_page WHERE page = ?`.

A plan serves all executions of one text whose parameters have the same forms. `prepared_query` decides whether it
can be kept, and for how long it holds.
"""

from collections.abc import Hashable
from typing import Final

from streamlog.sql import syntax
from streamlog.sql.conversions import be_strict
from streamlog.sql.functions.types import type_of_parameter
from streamlog.sql.functions.uuids import is_other_spelling
from streamlog.sql.persistent.common.subquery_order import check_sort_keys
from streamlog.sql.pull.prepared_query import PreparedQuery
from streamlog.sql.pull.pull_query import ColumnarResult
from streamlog.sql.pull.sources import ask, depends
from streamlog.sql.typedefs import Parameters, SqlValue
lazy from streamlog.client.rows import Rows
lazy from streamlog.sql.columns.time_strings import is_time_string
lazy from streamlog.sql.context import Context
lazy from streamlog.streams.for_sql.rows import is_non_iso_date

KEPT_MAX: Final = 256


def _has_one_source(query: syntax.Query) -> bool:
    """Return whether a query reads one named source, and needs nothing to be evaluated first."""
    source = query.source
    has_windows = source.windows is not None or (query.window is not None and query.window.time is not None)
    return bool(source.name) and not (
        query.joins or source.query or source.is_topic or source.as_of or has_windows or depends(query)
    )


def _form_of(value: object) -> tuple[object, ...]:
    """Return what a plan depends on in a parameter, unless it marks the parameters as fixed."""
    if isinstance(value, str):
        return type(value), is_time_string(value), is_other_spelling(value), is_non_iso_date(value)
    return type(value), type_of_parameter(value)


def _is_one_statement(text: str) -> bool:
    """Return whether a SQL string is certain to be one statement, which no variable can change."""
    return ";" not in text.rstrip().removesuffix(";") and "${" not in text


class PreparedQueries:
    """A cache of recently executed pull queries."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._kept: dict[Hashable, list[PreparedQuery]] = {}
        """The plans that are not in use. A query has several if threads have executed it concurrently.

        The key is the text and the forms of the parameters. If those do not identify the query, it also has the
        query's position in the text, and the values of LIMIT and OFFSET.
        """
        self._direct: dict[str, dict[type, list[PreparedQuery]]] = {}
        """Those of the same lists that have had a direct lookup, by text and class. It checks the form itself."""

    def has(self, text: str, parameters: Parameters) -> bool:
        """Return whether a SQL string is one query whose plan can be reused."""
        return bool(self._kept.get((text, *map(_form_of, parameters))))

    def is_lookup(self, text: str) -> bool:
        """Return whether a SQL string with one parameter has had a plan for a direct lookup."""
        return text in self._direct

    def look_up(self, text: str, value: SqlValue) -> Rows | None:
        """Execute a SQL string with one parameter as a direct lookup. Return None if it needs the general executor."""
        try:
            unused = self._direct[text][type(value)]
            prepared = unused.pop()
        except LookupError:
            return None
        rows = prepared.look_up(value)
        unused.append(prepared)
        return rows

    def ask(self, text: str, query: syntax.Query, parameters: Parameters, has_counts: bool) -> ColumnarResult:
        """Execute a pull query, reusing its compiled form if possible.

        Args:
            text: The script that contains the query.
            query: The parsed query.
            parameters: The values of the script's placeholders.
            has_counts: Whether the query's LIMIT or OFFSET came from a placeholder.

        Raises:
            SqlError: The query is invalid or cannot be evaluated.
        """
        be_strict(lambda: not self._context.planner.has_ksqldb_source(query))
        key: Hashable = (text, *map(_form_of, parameters))
        is_whole_text = not has_counts and _is_one_statement(text)
        if not is_whole_text:
            key = key, query.at, query.limit, query.offset
        try:
            prepared = self._kept[key].pop()
        except LookupError:
            check_sort_keys(text, query)
            if not _has_one_source(query):
                return ask(self._context, text, query, parameters)
            prepared = PreparedQuery(self._context, text, query)
        result = prepared.answer(parameters)
        if prepared.is_reusable:
            if len(self._kept) >= KEPT_MAX:
                self._kept.clear()
                self._direct.clear()
            unused = self._kept.setdefault(key, [])
            if is_whole_text and len(parameters) == 1 and prepared.is_direct:
                self._direct.setdefault(text, {})[type(parameters[0])] = unused
            unused.append(prepared)
        return result
