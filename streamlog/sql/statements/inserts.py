"""INSERT statements, which write literal rows or start a query that fills an existing stream or table."""

from collections.abc import Iterable, Sequence
from functools import partial
from itertools import product
from math import isnan
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from streamlog import pitfalls
from streamlog.client.rows import Rows
from streamlog.client.services.internals import internal_producer
from streamlog.errors import SerializationError
from streamlog.sql import syntax
from streamlog.sql.columns.compiler import value_of
from streamlog.sql.conversions import CHANGED, report_nulls
from streamlog.sql.formats.column_decoders import from_number
from streamlog.sql.functions.timestamps import to_ms
from streamlog.sql.functions.types import ANY, TIMESTAMP, cast, changes_values, loses_values
from streamlog.sql.functions.zone_marks import with_zones
from streamlog.sql.lexer import error_at, quoted
from streamlog.sql.parsing.parser import ScriptStatement, parse
from streamlog.sql.parsing.tree_transforms import fingerprint
from streamlog.sql.persistent.catalogue.class_records import ClassRecords
from streamlog.sql.persistent.catalogue.entries import CatalogueEntry, declared_in
from streamlog.sql.persistent.catalogue.rules import split_rules
from streamlog.sql.persistent.planner import Continuous, parsed_query, query_of, sources_of, spelled
from streamlog.sql.statements.definitions import (
    done,
    find_written,
    keep_running,
    refuse_loop,
    warn_if_different,
)
from streamlog.sql.statements.leftovers import check_leftovers, earlier_inserts
from streamlog.sql.statements.queries import insert_query_name
from streamlog.sql.typedefs import Column, Parameters, SqlValue
from streamlog.values.numbers import FLOAT_DIGITS
lazy from streamlog.client.services.record_sizes import any_size, check_fits, explaining_sizes
lazy from streamlog.client.transactions.queue import check_outside_transaction
lazy from streamlog.sql.context import Context
lazy from streamlog.sql.functions.fitting import is_in_seconds, seconds_error
lazy from streamlog.sql.persistent.catalogue.declarations import Declaration
lazy from streamlog.sql.persistent.catalogue.options import split_skip_idle
lazy from streamlog.sql.persistent.catalogue.star_expansion import expanded
lazy from streamlog.sql.persistent.declared_targets import DeclaredTarget, declared_target, implicit_target
lazy from streamlog.sql.persistent.edits.replacement import split_decision
lazy from streamlog.sql.persistent.simple.query import SimpleQuery
lazy from streamlog.sql.persistent.workers.error_policy import split_policy
lazy from streamlog.sql.semantics import VERSION
lazy from streamlog.sql.statements.lookup_history import check_lookups

_EDIT_REMEDY: Final = "To apply the edit, TERMINATE the query and repeat it, which reads all its input again"


class Inserted(Rows):
    """The result of INSERT ... VALUES, with the number of records in `written`."""

    def __init__(self, written: int) -> None:
        super().__init__([], [], f"wrote {written} records")
        self.written = written


def insert_values(context: Context, text: str, part: ScriptStatement, parameters: Parameters) -> Rows:
    assert isinstance(part.statement, syntax.InsertValues)
    return insert_batch(context, text, part.statement, [parameters])


def insert_batch(context: Context, text: str, made: syntax.InsertValues, batch: Iterable[Parameters]) -> Rows:
    """Insert the rows of a statement for each set of parameters. If any row is invalid, write none."""
    if (declared := implicit_target(context, text, made)) is not None:
        target = declared_in(declared.for_values(made))
    else:
        target = find_written(context, text, made, made.name)
        declared = declared_target(context, text, made, target.topic)
    check_outside_transaction("INSERT", target.topic, is_row=target.kind == "TABLE")
    fitted = None
    if declared is not None:
        target = replace(target, target_class=declared.target_class(target))
        declared.check(target, target.types)
        fitted = ClassRecords(context.cluster, target.topic, target.types)
    entry = context.catalogue.find(made.name)
    if target.kind == "TABLE" and entry is not None and entry.query:
        message = f"{made.name} is maintained by a query: INSERT INTO the query's source instead"
        raise error_at(text, made.at, made.width, message)
    if target.columns is None:
        message = f"{made.name} was created without a column list, which INSERT needs; add one with CREATE OR REPLACE"
        raise error_at(text, made.at, made.width, message)
    types = target.types
    names = (
        list(types)
        if made.columns is None
        else [spelled(column, list(types)) or spelled(column, ["rowtime"]) for column in made.columns]
    )
    if None in names or len(set(names)) < len(names):
        raise error_at(
            text,
            made.at,
            made.width,
            f"{made.name} has the columns {', '.join(types)}; name each at most once",
        )
    is_ksqldb = entry is not None and context.planner.is_ksqldb(entry)
    encode, keys = target.encoder(), target.keys.names
    records = []
    for parameters, row in product(batch, made.rows):
        values, timestamp = _row(text, target, names, row, parameters, is_ksqldb)
        (key,) = target.keys.write([[values.get(name)] for name in keys]) if keys else [None]
        if key is None and target.kind == "TABLE":
            raise error_at(text, row[0].at, row[0].width, "the primary key of a table cannot be NULL")
        cells: Column = [values.get(name) for name in target.value_names]
        if declared is not None and not target.writes_numbers:
            cells = with_zones(cells)
        (data,) = encode([[cell] for cell in cells], 1)
        if fitted is not None:
            try:
                key = None if key is None else fitted.key(key)
                data = None if data is None else fitted.value(data)
            except SerializationError as error:
                raise error_at(text, row[0].at, row[0].width, str(error)) from None
        check_fits(context.cluster, target.topic, len(key or b"") + len(data or b""))
        records.append((key, data, timestamp))
    with (
        explaining_sizes(context.cluster),
        internal_producer(context.cluster, **any_size(context.cluster)) as producer,
    ):
        for key, data, timestamp in records:
            producer.send(target.topic, data, key=key, timestamp=timestamp)
    return Inserted(len(records))


def _row(
    text: str,
    target: Declaration,
    names: Sequence[str | None],
    row: Sequence[syntax.Expression],
    parameters: Parameters,
    is_ksqldb: bool,
) -> tuple[dict[str, Any], int | None]:
    """Return the values of a literal row in the types of their columns, and its timestamp if it has one.

    Raises:
        SqlError: A value does not fit its column, or would be changed outside ksqlDB's dialect.
    """
    types = target.types
    if len(row) != len(names):
        raise error_at(text, row[0].at, row[0].width, f"{len(row)} values for {len(names)} columns")
    values: dict[str, Any] = {}
    timestamp = None
    for name, value in zip(names, row, strict=True):
        assert name is not None
        type = types.get(name, TIMESTAMP)
        found = value_of(text, value, parameters, type)
        is_nan = isinstance(value, syntax.Parameter) and isinstance(found, float) and isnan(found)
        if is_nan and type.name not in (
            "DOUBLE",
            ANY,
        ):  # pandas uses NaN for a missing value of any type.
            found = None
        if isinstance(found, float) and not is_ksqldb and changes_values(found, cast(found, type)):
            found = float(f"{found:.{FLOAT_DIGITS}g}")  # 0.29 * 100 is 29, apart from its binary error.
        if type.name == "TIMESTAMP" and name != "rowtime" and not is_ksqldb and is_in_seconds(found):
            raise seconds_error(found)
        values[name] = cast(from_number(found, type), type) if name in types else _time_ms(found)
        if name == "rowtime":  # This sets the record's timestamp, even if it is also a column.
            timestamp = _time_ms(found)
            values[name] = timestamp if type.name in ("BIGINT", ANY) else values[name]
        if loses_values(found, values[name]):
            raise error_at(
                text,
                value.at,
                value.width,
                f"{name} is {type}, and this value cannot be cast to it: {found!r:.80}",
            )
        if name != "rowtime" and changes_values(found, values[name]):
            if not is_ksqldb:
                message = (
                    f"{name} is {type}, so {found!r:.80} would be rounded or truncated; CAST it to allow that"
                )
                raise error_at(text, value.at, value.width, message)
            report_nulls(f"{CHANGED}column {name} {type} of {target.topic}", 1, found)
    return values, timestamp


def _time_ms(value: SqlValue) -> int | None:
    """Convert a ROWTIME value to milliseconds, or return None if it is not a valid timestamp."""
    moment = value if isinstance(value, int) else cast(value, TIMESTAMP)
    return None if moment is None else to_ms(moment)


def insert_query(context: Context, text: str, part: ScriptStatement, parameters: Parameters) -> Rows:
    """Execute INSERT INTO ... SELECT, starting a persistent query that fills an existing stream or table."""
    made = part.statement
    assert isinstance(made, syntax.InsertQuery)
    implicit = implicit_target(context, text, made)
    if implicit is None:
        target = find_written(context, text, made, made.name)
    else:
        name = made.name if context.catalogue.find(made.name) else implicit.topic
        target = Declaration("TABLE" if implicit.is_table else "STREAM", name, implicit.topic)
    query_id = dict(made.options).get("query_id")
    named = context.catalogue.find(query_id) if made.if_not_exists and isinstance(query_id, str) else None
    if named is not None and (named.into or "").upper() == target.name.upper():
        warn_if_different(named, made.text, _EDIT_REMEDY)
        return _existing(context, named)
    values = list(parameters[part.parameters])
    rules, options = split_rules(text, made, made.options)
    persistent, create_target = _planned(context, made, values, rules, target, implicit)
    if create_target is not None:
        target = replace(declared_in(create_target), name=target.name)
    _check_result(context, text, made, persistent, target)
    refuse_loop(context, text, made, target.topic, persistent)
    persistent.application(context.cluster, "check", target, inserts=True)
    policy, options = split_policy(text, made, options)
    skips_idle, options = split_skip_idle(text, made, options)
    decision, options = split_decision(text, made, options)
    name = insert_query_name(context, text, made, options)
    query_text = expanded(made.text, persistent.expansions)
    if query_id is None:
        if made.if_not_exists and (same := _same_query(context, target.name, query_text, values)):
            return _existing(context, same)
        _check_not_repeated(context, text, made, name, persistent.is_ksqldb)
    if (declared := implicit or declared_target(context, text, made, target.topic)) is not None:
        target = replace(target, target_class=declared.target_class(target))
        declared.check(target, dict(zip(target.order, persistent.columns.values(), strict=True)))
    entry = CatalogueEntry(
        None,
        query_text,
        values,
        persistent.found,
        into=target.name,
        name=name,
        semantics_version=VERSION,
        respelled=persistent.respelled,
        rules=persistent.rules,
        options=persistent.options,
        is_ksqldb=persistent.is_ksqldb,
        skip_idle_partitions=skips_idle,
        target_class=target.target_class,
        create_target=create_target,
    )
    context.set_policy(text, made, entry, policy)
    check_leftovers(context, text, made, entry, decision)
    check_lookups(context, text, made, entry, None, decision)
    context.catalogue.put(name, entry)
    context.workers.start([entry])
    return done(f"created query {name}, which fills {target.name}")


def _planned(
    context: Context,
    made: syntax.InsertQuery,
    values: list[Any],
    rules: str | None,
    target: Declaration,
    implicit: DeclaredTarget | None,
) -> tuple[Continuous, str | None]:
    """Return the plan of an INSERT's query and, for a declared topic, the CREATE statement that it implies."""
    (query,) = parse(made.text)
    assert isinstance(query, syntax.Query)
    fills_table = implicit is not None and implicit.is_table
    arguments = made.text, query, values, None, target.kind
    plan = partial(context.planner.persistent_query, *arguments, fills_table=fills_table, is_insert=True)
    persistent = plan(rules)
    if implicit is None:
        return persistent, None
    is_table = fills_table and persistent.is_table  # The records of a stream replace rows by their keys.
    persistent = implicit.keyed_query(plan, rules) if is_table else persistent
    keys = persistent.keys(context.cluster) if isinstance(persistent, SimpleQuery) else persistent.key_columns
    return persistent, implicit.for_query(persistent.columns, is_table, keys if is_table else ())


def _check_result(
    context: Context, text: str, made: syntax.InsertQuery, persistent: Continuous, target: Declaration
) -> None:
    """Raise SqlError unless the rows of a query have the number of columns, the kind and the key of its target."""
    query = persistent.query
    wanted = len(target.order)
    is_grouped = isinstance(persistent, SimpleQuery) and persistent.plan.is_grouped
    if is_grouped and len(persistent.columns) == wanted:
        message = f"{made.name} takes {wanted} columns from a query without GROUP BY; use CREATE TABLE ... AS SELECT"
        raise error_at(text, made.at, made.width, message)
    if len(persistent.columns) != wanted:
        message = (
            f"{made.name} takes {wanted} columns from a query without GROUP BY, not {len(persistent.columns)}"
        )
        raise error_at(text, made.at, made.width, message)
    if persistent.is_table is not (target.kind == "TABLE"):
        result = "a table" if persistent.is_table else "a stream"
        message = f"{made.name} is a {target.kind.lower()}, and this query produces {result}"
        raise error_at(text, made.at, made.width, message)
    if persistent.is_table and not persistent.keeps_keys(context.cluster, target):
        keys = ", ".join(target.keys.names)
        message = f"rows of a table are deleted by key, so {keys} of {made.name} must be the key of the query's source"
        raise error_at(text, made.at, made.width, message)
    if query.partition_by and target.keys.columns:
        by = query.partition_by[0]
        message = f"PARTITION BY has no effect here: the key of {made.name} is {', '.join(target.keys.names)}"
        raise error_at(made.text, by.at, by.width, message)


def _same_query(context: Context, into: str, query: str, parameters: list[Any]) -> CatalogueEntry | None:
    """Return an INSERT query with this target that differs at most in layout and letter case."""
    wanted = into.upper(), fingerprint(parsed_query(query)), msgspec.json.encode(parameters)
    for entry in context.catalogue.entries().values():
        if (
            entry.query
            and entry.into
            and (entry.into.upper(), fingerprint(query_of(entry)), msgspec.json.encode(entry.parameters))
            == wanted
        ):
            return entry
    return None


def _check_not_repeated(
    context: Context, text: str, made: syntax.InsertQuery, name: str, is_ksqldb: bool
) -> None:
    """Raise SqlError if a query from an earlier script already fills the target from the same sources."""

    def route(into: str | None, query: syntax.Query) -> tuple[str, set[str]]:
        return (into or "").upper(), {source.name.upper() for source in sources_of(query)}

    own = route(made.name, made.query)
    entries = context.catalogue.entries().values()
    running = [entry.name for entry in entries if entry.into and route(entry.into, query_of(entry)) == own]
    if len(running) <= sum(route(each.name, each.query) == own for each in earlier_inserts.get()):
        return
    problem = f"the query {running[0]} already fills {made.name} from the same sources"
    remedy = "To keep that query if it is the same, write INSERT INTO IF NOT EXISTS"
    if not is_ksqldb:
        message = (
            f"{problem}. {remedy}; to replace it, TERMINATE {quoted(running[0])} first; to run both, add "
            f"WITH (query_id='{name}')"
        )
        raise error_at(text, made.at, made.width, message)
    pitfalls.warn("ksqldb-dialect", f"query {name}", f"{problem}, and both run", count=0, remedy=remedy)


def _existing(context: Context, entry: CatalogueEntry) -> Rows:
    keep_running(context, entry)
    return done(f"query {entry.name} already exists")
