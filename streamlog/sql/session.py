"""The `cluster.sql` interface, which executes SQL statements and returns rows."""

import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set, Sized, ValuesView
from contextlib import suppress
from datetime import time, timedelta
from enum import Enum
from functools import partial
from typing import Any, Final
from uuid import UUID

from streamlog.client.cancellation import Cancellation, check_cancelled, current_cancellation, on_cancel
from streamlog.client.rows import Rows
from streamlog.client.services.internals import runtime_of
from streamlog.client.topics.moments import Moment
from streamlog.dates import date, datetime
from streamlog.errors import IllegalStateError, QueryCancelledError, SqlError
from streamlog.runtime import call_all
from streamlog.runtime.hooks.signals import ended_by_sigterm
from streamlog.runtime.limited_log import LimitedLog
from streamlog.sql import syntax
from streamlog.sql.columns.pattern_mistakes import check_patterns, mentions_patterns
from streamlog.sql.columns.zoned_windows import check_bounds, mentions_bounds
from streamlog.sql.context import Context
from streamlog.sql.conversions import be_strict, collecting, null_warnings
from streamlog.sql.execution import (
    check_may_change,
    collecting_warnings,
    current_moment,
    current_warnings,
    reading_only,
    seen_revisions,
)
from streamlog.sql.functions.registry import register
from streamlog.sql.functions.types import TIME, cast, type_of
from streamlog.sql.functions.zone_marks import with_zones, without_marks, without_zone
from streamlog.sql.parsing.parser import ScriptStatement, parse_parts, parse_type
from streamlog.sql.parsing.tree_transforms import with_counts
from streamlog.sql.persistent.catalogue.entries import ConcurrentChangeError
from streamlog.sql.persistent.catalogue.rules import KSQLDB, split_rules
from streamlog.sql.pull.prepared import PreparedQueries
from streamlog.sql.pull.pull_query import ColumnarResult
from streamlog.sql.pull.templates import Templates
from streamlog.sql.statements import alter, assertions, definitions, inserts, queries, show, type_aliases
from streamlog.sql.statements.scripts import Scripts
from streamlog.sql.typedefs import Parameters
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.running_function import check_outside_function
lazy from streamlog.sql.persistent.workers.error_policy import marking_errors
lazy from streamlog.sql.persistent.workers.push_query import Changes, push
lazy from streamlog.values.foreign_types import is_pydantic
lazy from streamlog.values.text_classes import is_text_instance


class Sql:
    """The SQL interface to the topics of a cluster, available as `cluster.sql`.

    Example:
        ```python
        cluster.sql("SELECT level, COUNT(*) FROM logs GROUP BY level")
        ```
    """

    def __init__(self, cluster: Cluster) -> None:
        self._context = Context(cluster)
        self._prepared = PreparedQueries(self._context)
        self._templates = Templates(self._prepared)
        self._scripts = Scripts(self._context, self._rows)
        self._process = os.getpid()
        self._log = LimitedLog("streamlog.sql", "statement", runtime_of(cluster).clock)

    def __call__(
        self, text: str, *parameters: Any, read_only: bool = False, cancellation: Cancellation | None = None
    ) -> Rows:
        """Execute one or more SQL statements.

        Args:
            text: The statements, separated by `;`.
            *parameters: A value for each `?` placeholder in `text`.
            read_only: Reject statements that change anything. A SELECT then does not run the persistent
                queries behind its tables, and its result has a warning if it may be out of date.
            cancellation: A handle with which another thread can stop the statement.

        Returns:
            The rows of the last statement.

        Raises:
            SqlError: A statement is invalid. The message shows the position of the error.
            ReadOnlyError: `read_only` is true, and a statement would change something.
            QueryCancelledError: The statement was cancelled.
        """
        if self._process != os.getpid() and (own := self._context.cluster.sql) is not self:
            # The queries that this object has started run only in the parent.
            return own(text, *parameters, read_only=read_only, cancellation=cancellation)
        check_outside_function("SQL")
        if cancellation is None:
            return self._logged_result(text, parameters, read_only)
        rows = cancellation.run(partial(self._logged_result, text, parameters, read_only))
        if rows is None:
            raise QueryCancelledError("the statement was cancelled")
        if isinstance(rows, Changes):
            on_cancel(cancellation, rows.close)
        return rows

    def _logged_result(self, text: str, parameters: Parameters, read_only: bool) -> Rows:
        """Execute a SQL string, and log the warnings of its result."""
        if parameters:
            rows = self._look_up_or_run(text, parameters, read_only)
        else:
            rows = self._templates.execute(text, partial(self._look_up_or_run, read_only=read_only))
        # The untyped results of SHOW and DESCRIBE are not affected by their warnings.
        if rows.is_finite and rows.warnings and None not in rows.types:
            statement = " ".join(text.split())[:_STATEMENT_CHARS_MAX]
            self._log.warn("incomplete results", "%r: %s", statement, "; ".join(map(str, rows.warnings)))
        return rows

    def _look_up_or_run(self, text: str, parameters: Parameters, read_only: bool) -> Rows:
        """Execute a SQL string as a direct lookup if it is one, and otherwise as a script."""
        if len(parameters) == 1 and self._prepared.is_lookup(text):
            check_cancelled()
            if (rows := self._prepared.look_up(text, _parameter(parameters[0]))) is not None:
                return rows
        return self._execute(partial(self._run, text, _parameters(parameters)), read_only)

    def _run(self, text: str, parameters: Parameters) -> Rows:
        """Run statements. If they fail with parameters in the style of `sqlite3`, add a hint to the error."""
        try:
            return self._scripts.run(text, parameters)
        except SqlError as error:
            message, newline, excerpt = str(error).partition("\n")
            if (
                len(parameters) == 1
                and type(parameters[0]) in (list, dict)
                and _ABOUT_PARAMETERS.search(message)
            ):
                kind = "list or tuple is one ARRAY" if type(parameters[0]) is list else "dict is one MAP"
                hint = f"A {kind} parameter; pass one argument for each ?, as in cluster.sql(text, *values)"
                error.args = (f"{message}. {hint}{newline}{excerpt}",)
            raise

    def _execute(self, run: Callable[[], Rows], read_only: bool = False) -> Rows:
        with collecting() as nulls, collecting_warnings() as warnings, reading_only(read_only):
            try:
                rows = run()
            except RecursionError:
                raise SqlError(
                    "the statement is too deeply nested, with its WITH queries and joins, for Python's recursion limit"
                ) from None
        if (nulls or warnings) and rows.is_finite:
            rows.warnings = (*warnings, *null_warnings(nulls))
        return rows

    def _is_ksqldb(self, text: str, statement: syntax.Statement) -> bool:
        """Return whether a statement has a query in ksqlDB's dialect."""
        if isinstance(statement, (syntax.CreateAs, syntax.InsertQuery)):
            rules, _ = split_rules(text, statement, statement.options)
            return self._is_ksqldb(text, statement.query) if rules is None else rules == KSQLDB
        query = statement.query if isinstance(statement, syntax.Explain) else statement
        return isinstance(query, syntax.Query) and self._context.planner.has_ksqldb_source(query)

    def _rows(self, text: str, part: ScriptStatement, parameters: Parameters) -> Rows:
        check_cancelled()
        if part.has_counts:
            part = part._replace(statement=with_counts(text, part.statement, parameters))
        if mentions_bounds(part.text):
            check_bounds(part.statement, with_zones(parameters), self._context.planner.calendar_of)
        if isinstance(part.statement, syntax.CreateAs):  # The catalogue stores them without their marks.
            parameters = without_marks(parameters)
        if mentions_patterns(part.text) and not self._is_ksqldb(text, part.statement):
            check_patterns(text, part.statement)
        if isinstance(part.statement, syntax.Query):
            return self._query(text, part.statement, parameters, part.has_counts)
        be_strict(lambda: isinstance(part.statement, syntax.InsertValues))
        if not isinstance(part.statement, _READS):
            check_may_change(part.text)
        run = _STATEMENTS[type(part.statement)]
        if not isinstance(part.statement, _CHANGES):
            return run(self._context, text, part, parameters)
        context = self._context
        while True:
            with (
                suppress(ConcurrentChangeError),
                context.changing,
                context.locking(part.statement),
                context.catalogue.editing(),
            ):
                return run(context, text, part, parameters)

    def _query(self, text: str, query: syntax.Query, parameters: Parameters, has_counts: bool) -> Rows:
        if query.emit is not None:
            return push(self._context, text, query, parameters)
        catalogue, warnings = self._context.catalogue, current_warnings()
        earlier = len(warnings)
        # A SELECT starts over if a view has changed meanwhile, because it may have rows of two versions.
        # It also does if compaction has removed records of its moment.
        lost_moments = 0
        while True:
            seen: dict[str, int] = {}
            moment = Moment(self._context.cluster, loads=lost_moments > 1)
            with moment, seen_revisions.set(seen), current_moment.set(moment):
                try:
                    result: ColumnarResult | SqlError = self._prepared.ask(
                        text, query, parameters, has_counts
                    )
                except SqlError as error:
                    result = error
                if moment.is_lost():
                    lost_moments += 1
                elif not seen or catalogue.has_revisions(seen):
                    if isinstance(result, SqlError):
                        raise result
                    return result.rows
            while len(warnings) > earlier:
                warnings.popitem()

    def function(
        self, given: Callable[..., Any] | None = None, *, name: str | None = None, returns: str = "ANY"
    ) -> Any:
        """Register a user-defined function (UDF) for all SQL statements in this process.

        Use this method as a decorator, with or without arguments. If any SQL argument is NULL, the function
        is not called and the result is NULL.

        Args:
            given: The function to register.
            name: The name of the function in SQL. Defaults to its Python name.
            returns: The SQL return type, such as `"DOUBLE"` or `"ARRAY<STRING>"`.

        Returns:
            The function unchanged, or a decorator if `given` is omitted.

        Raises:
            SqlError: `returns` is not a valid type.
        """
        if given is None:
            return lambda function: self.function(function, name=name, returns=returns)
        type = type_of(parse_type(returns))
        if isinstance(type, str):
            raise SqlError(type, line=1, column=1)
        register(
            name or given.__name__, marking_errors(given), type, given.__doc__ or "", is_user_defined=True
        )
        return given

    # -- persistent queries ------------------------------------------------------------------------------

    @property
    def has_queries(self) -> bool:
        """Whether any persistent queries exist. Their tables are only as current as their last run."""
        return any(entry.query for entry in self._context.catalogue.entries().values())

    def run(self, stop_at_end: bool = False) -> None:
        """Run the persistent queries until Ctrl-C, SIGTERM or `stop()`.

        Persistent queries are created by `CREATE ... AS SELECT` and `INSERT ... SELECT`. Queries that other
        clients create, resume or replace during the run are started as well. Processes that run the same
        query share its partitions.

        Args:
            stop_at_end: Return as soon as all existing records have been processed.

        Raises:
            IllegalStateError: There is no query to run and `stop_at_end` is false.
        """
        entries = [] if self._context.workers.is_read_only else self._context.queries_behind(None)
        if stop_at_end:
            cancellation = current_cancellation() or Cancellation()
            stop = partial(call_all, [self._context.workers.stop_for_exit, cancellation.cancel])
            with ended_by_sigterm(stop):
                cancellation.run(partial(self._context.catch_up_queries, entries))
            check_cancelled()
            return
        if not entries:
            raise IllegalStateError("there is no query to run; create one with CREATE TABLE ... AS SELECT")
        self._context.workers.run()

    def stop(self) -> None:
        """Stop `run()` after it commits the work in progress. This can be called from any thread."""
        self._context.workers.end_run()

    def close(self) -> None:
        """Stop the queries that are running in this process. Called when the cluster is closed."""
        self._context.workers.close()


def context_of(cluster: Cluster) -> Context:
    """Return the catalogue, the planner and the running queries of a cluster."""
    return _session_of(cluster)._context


def _session_of(cluster: Cluster) -> Sql:
    session = cluster.sql
    assert isinstance(session, Sql)
    return session


def script_results(cluster: Cluster, text: str, parameters: Parameters = ()) -> Iterator[Rows]:
    """Execute the statements of a script one at a time, and yield each result with its own warnings."""
    session = _session_of(cluster)
    end = Rows([], [])
    results = session._scripts.results(text, _parameters(parameters))
    while (rows := session._execute(lambda: next(results, end))) is not end:
        yield rows


def batch_results(cluster: Cluster, text: str, batch: Iterable[Parameters]) -> Iterator[Rows]:
    """Execute SQL for each set of parameters. A single INSERT ... VALUES is one write with one result."""
    session = _session_of(cluster)
    parts = [] if "${" in text else parse_parts(text)
    statement = parts[0].statement if len(parts) == 1 and not parts[0].unknown_types else None
    if isinstance(statement, syntax.InsertValues):
        check_may_change(text)
        values = (_parameters(parameters) for parameters in batch)
        yield session._execute(partial(inserts.insert_batch, session._context, text, statement, values))
    else:
        yield from (session(text, *parameters) for parameters in batch)


def _parameters(values: Parameters) -> tuple[Any, ...]:
    return tuple(map(_parameter, values))


def _parameter(value: Any) -> Any:
    """Convert a value to the form that a column has for it, such as a UUID to a string, at any depth."""
    if type(value) in (str, int, float):
        return value
    if isinstance(value, Enum):
        return _parameter(value.value)
    if isinstance(value, UUID) or is_text_instance(value):
        return str(value)
    if isinstance(value, (bytearray, memoryview)):
        return bytes(value)
    if isinstance(value, time):
        return cast(value, TIME)
    if isinstance(value, Mapping):
        return {name: _parameter(item) for name, item in value.items()}
    if _has_elements(value):
        return _array(value)
    if type(value).__name__ in ("NaTType", "NAType"):
        return None
    if isinstance(value, datetime) and type(value) is not datetime:
        value = datetime.combine(value.date(), value.timetz())
    elif isinstance(value, date) and not isinstance(value, datetime):
        value = date(value.year, value.month, value.day)
    elif isinstance(value, timedelta):
        value = timedelta(value.days, value.seconds, value.microseconds)
    elif type(value).__module__ == "numpy" and getattr(value, "shape", None) == ():
        kind = value.dtype.kind  # Python has no nanoseconds, so `item` would return those as an integer.
        value = (value.astype(f"{kind}8[us]") if kind in "mM" and "ns" in value.dtype.str else value).item()
    return without_zone(value)


def _has_elements(value: object) -> bool:
    """Return whether a parameter is iterable, and is not a single value such as a string or a model."""
    is_single = isinstance(value, (str, bytes)) or is_pydantic(type(value)) or getattr(value, "ndim", 1) == 0
    return isinstance(value, Iterable) and not is_single


def _array(values: Iterable[Any]) -> list[Any]:
    """Convert a collection to an ARRAY.

    Raises:
        SqlError: It is another iterable, such as a generator, which may be endless or already exhausted.
    """
    is_vector = isinstance(values, Sized) and getattr(values, "ndim", None) == 1  # of NumPy or pandas
    if not (isinstance(values, (Sequence, Set, ValuesView)) or is_vector):
        raise SqlError(
            f"a parameter of type {type(values).__name__} has no SQL type; to pass an ARRAY, convert it with list()"
        )
    elements = list(map(_parameter, values))
    if isinstance(values, (set, frozenset)):
        # The order of a set differs between processes, and a persistent query with other parameters is another query.
        try:
            elements.sort()
        except TypeError:
            elements.sort(key=repr)
    return elements


_STATEMENT_CHARS_MAX: Final = 200
_ABOUT_PARAMETERS: Final = re.compile(r"ARRAY|MAP|this \?|[\[{]|character '[:@$]'")
"""Matches the errors that mention a collection or a placeholder."""
_READS: Final = (syntax.Show, syntax.Describe, syntax.Print, syntax.Explain, syntax.Assert)
_CHANGES: Final = (
    syntax.Create,
    syntax.CreateAs,
    syntax.Drop,
    syntax.InsertQuery,
    syntax.Control,
    syntax.Alter,
    syntax.CreateType,
    syntax.DropType,
)
_STATEMENTS: Final[dict[type, Callable[[Context, str, ScriptStatement, Parameters], Rows]]] = {
    syntax.Create: definitions.create,
    syntax.CreateAs: definitions.create_as,
    syntax.Drop: definitions.drop,
    syntax.Alter: alter.alter,
    syntax.CreateType: type_aliases.create_type,
    syntax.DropType: type_aliases.drop_type,
    syntax.InsertQuery: inserts.insert_query,
    syntax.InsertValues: inserts.insert_values,
    syntax.Show: show.show,
    syntax.Describe: show.describe,
    syntax.Print: show.print_topic,
    syntax.Explain: queries.explain,
    syntax.Control: queries.control,
    syntax.Assert: assertions.assert_it,
}
