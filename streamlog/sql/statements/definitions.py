"""The data definition statements CREATE and DROP."""

import re
from collections.abc import Sequence
from contextvars import ContextVar
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from streamlog import pitfalls
from streamlog.client.declarations.descriptions import describe_output
from streamlog.client.rows import Rows
from streamlog.client.services.derived_topics import EVENT_TIME, DerivedTopics, readable_config
from streamlog.config.durations import format_duration
from streamlog.errors import SqlError, TopicAlreadyExistsError, UnknownTopicOrPartitionError
from streamlog.sql import syntax
from streamlog.sql.execution import warn_by_name
from streamlog.sql.functions.types import SqlType
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.parser import ScriptStatement, parse
from streamlog.sql.parsing.tree_transforms import fingerprint, parts_of
from streamlog.sql.persistent.catalogue.actual_types import result_types
from streamlog.sql.persistent.catalogue.entries import (
    FORMAT_OPTIONS,
    CatalogueEntry,
    create_text,
    csv_keys_of,
    declared_in,
)
from streamlog.sql.persistent.catalogue.key_forms import CURRENT_FORMS
from streamlog.sql.persistent.catalogue.keys import IN_KEYS
from streamlog.sql.persistent.catalogue.later_fields import LaterFields, later_fields_of, starred_source
from streamlog.sql.persistent.catalogue.rules import split_rules
from streamlog.sql.persistent.planner import Continuous, parsed_query, query_of, sources_of, spelled
from streamlog.sql.statements.leftovers import check_leftovers
from streamlog.sql.typedefs import Parameters
lazy from streamlog.client.declarations.default_retention import default_retention_ms
lazy from streamlog.client.reading.latest import lacks_keys
lazy from streamlog.sql.context import Context
lazy from streamlog.sql.persistent.catalogue.declaration_checks import check_options, event_time_error
lazy from streamlog.sql.persistent.catalogue.declarations import Declaration, declared
lazy from streamlog.sql.persistent.catalogue.key_zones import can_have_zoned_keys
lazy from streamlog.sql.persistent.catalogue.options import OF_KEYS, options_of, split_skip_idle
lazy from streamlog.sql.persistent.catalogue.star_expansion import expanded
lazy from streamlog.sql.persistent.common.flows import GRACE_MS
lazy from streamlog.sql.persistent.declared_targets import DeclaredTarget, declared_target
lazy from streamlog.sql.persistent.edits.replacement import Replacement, split_decision
lazy from streamlog.sql.persistent.nested.query import NestedQuery
lazy from streamlog.sql.persistent.simple.query import SimpleQuery
lazy from streamlog.sql.persistent.upgrade.steps import upgraded, with_result_types
lazy from streamlog.sql.persistent.workers.error_policy import split_policy
lazy from streamlog.sql.semantics import GROUPED_BY_TEXT, NAIVE_KEYS, VERSION
lazy from streamlog.sql.statements.lookup_history import check_lookups
lazy from streamlog.sql.statements.schema_columns import (
    exact_columns,
    register_schemas,
    versions_of,
    with_schema_columns,
)

waiting_views: Final[ContextVar[list[str] | None]] = ContextVar("waiting_views", default=None)
"""If a later statement of the script creates a join, the list of the new views that are to start after it."""
_KEPT: Final = {"retention.ms": "-1"}
"""A new topic keeps its records, unless the statement sets a retention."""


def create(context: Context, text: str, part: ScriptStatement, parameters: Parameters) -> Rows:
    """Execute CREATE STREAM or CREATE TABLE over a topic."""
    made = part.statement
    assert isinstance(made, syntax.Create)
    before = context.catalogue.find(made.name)
    if before is not None:
        if made.if_not_exists:
            return done(f"{made.name} already exists")
        if not made.or_replace:
            raise _already_exists(text, made, made.name)
        before.check_version()
        if before.query:
            message = f"{made.name} is filled by a query: write CREATE OR REPLACE {made.kind} {made.name} AS SELECT ..."
            raise error_at(text, made.at, made.width, message)
    is_ksqldb = _dialect(made, before)
    text, made, written = with_schema_columns(context, text, made, part.text)
    forms = CURRENT_FORMS
    if before is not None and before.create and declared_in(before.create).keys == declared(text, made).keys:
        forms = before.key_forms  # The keys must still be written like those in the topic.
    known = declared(text, made, forms.is_plain)
    check_options(text, made, known)
    there = spelled(made.name, context.cluster.topics)
    if there not in (None, made.name) and "kafka_topic" not in dict(made.options):
        written = _over_topic(written, made, str(there))
        known = declared_in(written, forms.is_plain)
    if before is not None and before.create and before.declared.topic != known.topic:
        _check_unused(context, text, made, before)
    _check_inferred_time(context, text, made, known)
    _make_topic(context, text, made, known, 1)
    entry = CatalogueEntry(
        written,
        semantics_version=VERSION,
        is_ksqldb=is_ksqldb,
        key_forms=forms,
        versions=versions_of(context, known),
    )
    if known.kind == "TABLE" and known.retention_ms is None and before is None:
        _check_rows_stay(context, text, made, entry)
    if (
        known.kind == "TABLE"
        and not context.planner.is_ksqldb(entry)
        and lacks_keys(context.cluster, known.topic)
    ):
        message = f"no record of {known.topic} has a key, so it is not a table: write CREATE STREAM, and GROUP BY the key"
        raise error_at(text, made.at, made.width, message)
    if known.kind == "TABLE" and known.columns is not None:
        context.planner.topic(known.topic, known).captured_table()  # raises if it would mix several tables
    context.catalogue.put(made.name, entry)
    return done(f"created {made.kind.lower()} {made.name} over topic {known.topic}")


def _dialect(made: syntax.Create, before: CatalogueEntry | None) -> bool | None:
    """Return `CatalogueEntry.is_ksqldb` for a declaration. ksqlDB requires both a format and `kafka_topic`."""
    if before is not None and before.is_ksqldb is None and before.names_format:
        return None  # A setup script that runs again must not change the dialect.
    options = dict(made.options)
    return "kafka_topic" in options and not FORMAT_OPTIONS.isdisjoint(options)


def _check_rows_stay(context: Context, text: str, made: syntax.Create, entry: CatalogueEntry) -> None:
    """Raise SqlError if the topic of a new table deletes its rows although no one has asked for that."""
    topic = entry.declared.topic
    if (retention_ms := default_retention_ms(context.cluster, topic)) is None:
        return
    problem = f"the topic {topic} deletes rows after the default of {format_duration(retention_ms)}"
    remedy = f"To keep the rows, call cluster.topic({topic!r}).alter_config(cleanup_policy='compact')"
    if not context.planner.is_ksqldb(entry):
        message = f"{problem}. {remedy}, or add WITH (cleanup_policy='delete', retention_ms={retention_ms})"
        raise error_at(text, made.at, made.width, message)
    warn_by_name("ksqldb-dialect", f"table {made.name}", problem, topic, remedy)


def create_as(context: Context, text: str, part: ScriptStatement, parameters: Parameters) -> Rows:
    """Execute CREATE STREAM or CREATE TABLE ... AS SELECT and start its persistent query."""
    made = part.statement
    assert isinstance(made, syntax.CreateAs)
    before = context.catalogue.find(made.name)
    if before is not None and made.if_not_exists:
        warn_if_different(before, made.text)
        keep_running(context, before)
        return done(f"{made.name} already exists")
    if before is not None and (not made.or_replace or before.create is None):
        raise _already_exists(text, made, made.name)
    before = None if before is None else upgraded(context, before)
    name = made.name if before is None else before.name
    values = list(parameters[part.parameters])
    (query,) = parse(made.text)  # Parse it on its own, as it will be when loaded from the catalogue.
    assert isinstance(query, syntax.Query)
    rules, others = split_rules(text, made, made.options)
    policy, others = split_policy(text, made, others)
    decision, others = split_decision(text, made, others)
    skips_idle, others = split_skip_idle(text, made, others)
    options = options_of(text, made, others)
    there = spelled(made.name, context.cluster.topics) if before is None else before.declared.topic
    topic = str(options.pop("kafka_topic", there or name))
    # A query that is older than the declaration of its topic keeps its layout.
    is_older = before is not None and (before.target_class is None or before.target_class.keeps_keys)
    target = None if is_older else declared_target(context, text, made, topic)
    fills_table = made.kind == "TABLE" and "null_keys" not in options
    plan = partial(
        context.planner.persistent_query,
        made.text,
        query,
        values,
        before,
        made.kind,
        fills_table=fills_table,
        rebuilds=decision.on_change == "rebuild",
    )
    persistent = target.keyed_query(plan, rules) if target and made.kind == "TABLE" else plan(rules)
    _check_kind(text, made, persistent)
    if before is None or before.query:
        refuse_loop(context, text, made, topic, persistent)
    written, known = _result(context, text, made, before, persistent, topic, options, target)
    check_options(text, replace(made, options=others), known)
    persistent.application(context.cluster, name, known)  # Validate the query before storing it.
    query_text = expanded(made.text, persistent.expansions)
    entry = CatalogueEntry(
        written,
        query_text,
        values,
        persistent.found,
        name=name,
        semantics_version=VERSION,
        respelled=persistent.respelled,
        rules=persistent.rules,
        options=persistent.options,
        is_ksqldb=persistent.is_ksqldb,
        skip_idle_partitions=before.skip_idle_partitions if before and skips_idle is None else skips_idle,
        target_class=known.target_class,
        later_fields=_later_fields(context, text, made, before, known),
    )
    _note_types(entry, before, persistent, known)
    context.set_policy(text, made, entry, policy)
    if before is None:
        entry.has_earlier_rows = check_leftovers(context, text, made, entry, decision)
    check_lookups(context, text, made, entry, before, decision)
    replacement = None if before is None else Replacement(context, text, made, (before, entry), decision)
    copies = isinstance(persistent, SimpleQuery) and persistent.copies_values(known, persistent.names)
    register_schemas(context.cluster, text, made, known, copies)
    _make_topic(context, text, made, known, persistent.partitions, persistent.topics)
    return _start(context, made, entry, persistent, replacement)


def _note_types(
    entry: CatalogueEntry, before: CatalogueEntry | None, persistent: Continuous, known: Declaration
) -> None:
    """Store how the columns and keys of a result are read. A replacement keeps what was found for its rows."""
    columns = persistent.columns
    entry.actual_types, entry.csv_keys = result_types(columns), csv_keys_of(known, columns)
    if before is not None:
        entry.key_forms, entry.inferred_types = before.key_forms, before.inferred_types
        for name, type in before.actual_types.items():
            if name.upper() in before.inferred_types and columns.get(name) == type:
                entry.actual_types[name] = type


def _result(
    context: Context,
    text: str,
    made: syntax.CreateAs,
    before: CatalogueEntry | None,
    persistent: Continuous,
    topic: str,
    options: dict[str, Any],
    target: DeclaredTarget | None,
) -> tuple[str, Declaration]:
    """Return the CREATE statement for the result of a query, and its declaration."""
    for option in OF_KEYS:  # The query determines these options.
        options.pop(option, None)
    columns = persistent.columns if before is None else _as_before(persistent.columns, before)
    if options.get("format") == "JSON":  # The query writes the keys, so there are no foreign ones to read.
        options["value_format"] = options.pop("format")
    keys = _declare_keys(context, text, made, persistent, options, target)
    if any(
        columns[key].name not in IN_KEYS
        for key in keys
        if key.upper() in (before.inferred_types if before else ())
    ):
        keys = []  # The existing rows have that column in their values.
    columns = exact_columns(columns, keys, options)
    selected = [column for column in columns if column in keys]
    if selected != keys:
        options["key_order"] = ",".join(str(selected.index(key) + 1) for key in keys)
    if target is not None:
        options = target.options(list(columns), keys) | options
    elif (before is None or before.declared.key_in_value) and _needs_key_copies(
        context, text, made.query, persistent, keys, options
    ):
        options["key_in_value"] = True
    written = create_text(
        made.kind, made.name if before is None else before.name, columns, keys, topic, **options
    )
    known = declared_in(written, before is not None and before.key_forms.is_plain)
    if target is not None:
        known = replace(known, target_class=target.target_class(known))
        if before is None or before.create != written:
            target.check(known, columns)
    return written, known


def _later_fields(
    context: Context, text: str, made: syntax.CreateAs, before: CatalogueEntry | None, known: Declaration
) -> LaterFields | None:
    """Return the fields that a query's `*` passes on. Raise SqlError if there are no records to infer it from."""
    if (node := starred_source(made.query)) is None or not node.name:
        return None
    source = context.planner.source(text, node)
    is_untyped = not source.has_value_format or (source.reading is not None and source.reading.has_plain_rows)
    if before is None and is_untyped and not source.value_columns and not source.first_stored("value"):
        message = (
            f"the columns of * cannot be inferred, because topic {source.name!r} has no records; list them first, "
            f"as in CREATE STREAM {node.name} (id INT), or select value"
        )
        raise error_at(text, node.at, node.width, message)
    has_objects = known.value_format == "JSON" and known.is_wrapped and known.target_class is None
    return later_fields_of(source) if has_objects else None


def _needs_key_copies(
    context: Context,
    text: str,
    query: syntax.Query,
    persistent: Continuous,
    keys: list[str],
    options: dict[str, Any],
) -> bool:
    """Return whether the JSON values must repeat a time, because a key does not keep its zone."""
    is_free = options.keys().isdisjoint(("key_in_value", "wrap_single_value", "format", "value_format"))
    sources = (context.planner.source(text, node) for node in sources_of(query))
    types = {key: persistent.columns[key] for key in keys}
    return is_free and not persistent.is_ksqldb and can_have_zoned_keys(query, types, sources)


def _start(
    context: Context,
    made: syntax.CreateAs,
    entry: CatalogueEntry,
    persistent: Continuous,
    replacement: Replacement | None,
) -> Rows:
    """Store and start the query of a CREATE ... AS SELECT, and describe the outcome."""
    subject = f"{made.kind.lower()} {made.name} with {persistent.rules} semantics; its query runs"
    sentences = [f"created {subject}"]
    if replacement is not None:
        sentences = [f"{'rebuilt' if replacement.apply() else 'replaced'} {subject}"]
        if replacement.rebuilds and made.kind == "STREAM":
            sentences.append("The records that it has written stay as they are")
        if replacement.is_edited and not replacement.rebuilds:
            sentences[0] = "; ".join([sentences[0], *replacement.notes])
        entry.earlier_rules = replacement.earlier_rules
        if replacement.rebuilds:  # It has kept its declaration, and the forms of its keys and strings.
            rules = [rule for rule in entry.earlier_rules if rule in (NAIVE_KEYS, GROUPED_BY_TEXT)]
            entry = replace(entry, earlier_rules=rules)
            entry = with_result_types(context, entry) if replacement.earlier_rules else entry
        entry.has_earlier_rows = replacement.keeps_earlier_rows
        if replacement.affects_readers and not (context.catalogue.find(entry.name) or entry).unfinished_query:
            # No rows were replaced, so the readers still run. They must restart before the new query writes.
            context.catalogue.put(entry.name, replace(entry, is_paused=True))
            context.restart_readers(entry)
    context.catalogue.put(entry.name, entry)
    if made.kind == "TABLE" and replacement is None and (waiting := waiting_views.get()) is not None:
        waiting.append(entry.name)
    else:
        context.workers.start([entry])
    if made.kind == "TABLE" and (lookups := context.planner.lookups(entry)):
        sentences.append(f"It looks up {', '.join(sorted(lookups))} once for each record")
    if _waits_a_day(context, entry, made.query):
        sentences.append(
            "It holds results back for one day of event time. To shorten that, set a GRACE PERIOD"
        )
    if isinstance(persistent, NestedQuery) and persistent.is_unbounded:
        sentences.append(
            "Its join keeps rows indefinitely. To limit that, add a time range to a join of two streams, or FOR "
            "SYSTEM_TIME AS OF to a table. With RETENTION, rows that have not changed for that long stop matching"
        )
    return done(". ".join(sentences))


def _waits_a_day(context: Context, entry: CatalogueEntry, query: syntax.Query) -> bool:
    """Return whether a query has final results or unmatched records that wait for the default grace period."""
    if query.emit != "FINAL" and not any(isinstance(part, syntax.Join) for part in parts_of(query)):
        return False
    nodes = context.planner.application(entry).program.topology.nodes
    return any(node.delay_ms >= GRACE_MS and not node.has_grace for node in nodes)


def warn_if_different(entry: CatalogueEntry, query: str, remedy: str | None = None) -> None:
    """Warn if IF NOT EXISTS ignores an edit. A `*` is stored as its columns, so they are not compared."""
    if not entry.query:
        message = "it exists without a query, so it gets no new results"
        remedy = "To compute it again from the input that remains, DROP it with DELETE TOPIC and repeat the statement"
        subject = f"{entry.declared.kind.lower()} {entry.name}"
        pitfalls.warn("query-differs", subject, message, count=0, remedy=remedy)
        return
    stored = query_of(entry)
    given = parsed_query(query)
    if any(_is_star(item.expression) for item in given.select):
        stored = replace(stored, select=())
        given = replace(given, select=())
    selected = (part for part in parts_of(given) if isinstance(part, syntax.Selected))
    if not any(_is_star(item.expression) for item in selected) and fingerprint(stored) != fingerprint(given):
        message = f"it keeps its stored query, which differs from this statement: {entry.query:.300}"
        pitfalls.warn("query-differs", f"query {entry.name}", message, count=0, remedy=remedy)


def _is_star(expression: syntax.Expression) -> bool:
    return isinstance(expression, syntax.Star) or (
        isinstance(expression, syntax.Field) and expression.name == "*"
    )


def keep_running(context: Context, entry: CatalogueEntry) -> None:
    """Run the query that IF NOT EXISTS has found in this process, as its creation did. A paused one stays paused."""
    try:
        context.workers.start([entry] if entry.query else [])
    except (SqlError, UnknownTopicOrPartitionError) as error:
        if not context.group(entry).runners():
            remedy = "Register its functions before the statement, or run it in another process"
            reason = str(error).splitlines()[0]
            pitfalls.warn("query-differs", f"stopped query {entry.name}", reason, count=0, remedy=remedy)


def _check_kind(text: str, made: syntax.CreateAs, persistent: Continuous) -> None:
    """Raise SqlError unless a query can fill the stream or table. A nested query can make a table of any rows."""
    kind = "TABLE" if persistent.is_table else "STREAM"
    is_nested = isinstance(persistent, NestedQuery)
    if kind == made.kind or (is_nested and made.kind == "TABLE" and not made.query.partition_by):
        return
    message = f"this query produces a {kind.lower()}: write CREATE {kind}"
    has_windows = any(isinstance(part, syntax.Window) for part in parts_of(made.query))
    if persistent.is_table and has_windows and made.query.emit != "FINAL":
        message += ", or add EMIT FINAL to emit each window once"
    elif persistent.is_table and any(isinstance(part, syntax.Over) for part in parts_of(made.query)):
        message += (
            ". OVER gives a stream only if it is ordered by PROCTIME() or by event time (see WATERMARK FOR), "
            "and the first row by event time also needs EMIT FINAL"
        )
    elif is_nested and persistent.is_table and any(join.kind != "INNER" for join in made.query.joins):
        message += ". An outer join gives a stream only with a range of event time (see WATERMARK FOR)"
    raise error_at(text, made.at, made.width, message)


def _declare_keys(
    context: Context,
    text: str,
    made: syntax.CreateAs,
    persistent: Continuous,
    options: dict[str, Any],
    target: DeclaredTarget | None,
) -> list[str]:
    """Return the key columns of a query's result, and add the options that describe its keys."""
    is_strict = options.get("key_in_value") is False
    if isinstance(persistent, SimpleQuery):
        if (window := persistent.query.window) is not None:
            options["window_type"] = window.kind
            if window.calendar is not None:
                options["window_size"] = f"1 {window.calendar.unit}"
                options["window_time_zone"] = window.calendar.zone
            elif window.kind != "SESSION":
                options["window_size"] = f"{window.size_ms} MILLISECONDS"
        return persistent.keys(context.cluster, is_strict)
    if "null_keys" in options:
        message = "null_keys is not supported in a nested query or with semantics='standard'; use WHERE"
        raise error_at(text, made.at, made.width, message)
    has_format = "key_format" in options or (target is not None and target.needs_key_columns)
    keys, in_value = persistent.key_layout(made.kind == "TABLE", is_strict or has_format)
    if in_value is not None:
        options["key"] = in_value
    return keys


def _as_before(columns: dict[str, SqlType], before: CatalogueEntry) -> dict[str, SqlType]:
    """Return the columns of a replacement query, keeping each declared type that its inferred type matches.

    Those columns stay declared, and so do the columns that other queries derive from them.
    """
    values = {name.upper(): type for name, type in (before.declared.columns or {}).items()}
    types = {name.upper(): type for name, type in before.declared.types.items()}

    def kept(name: str, new: SqlType) -> SqlType:
        if name in types and before.inferred_types.get(name) == str(new):
            return types[name]
        old = values.get(name)
        return old if old is not None and str(old) == str(new) else new

    return {name: kept(name.upper(), type) for name, type in columns.items()}


def _check_inferred_time(context: Context, text: str, node: syntax.Node, known: Declaration) -> None:
    """Raise SqlError if a stream without a column list names a timestamp column that its records lack."""
    if known.event_time is None or known.columns is not None or known.topic not in context.cluster.topics:
        return
    source = context.planner.topic(known.topic)
    if source.found and (message := event_time_error(known.event_time, source.columns)):
        raise error_at(text, node.at, node.width, message)


def drop(context: Context, text: str, part: ScriptStatement, parameters: Parameters) -> Rows:
    """Execute DROP STREAM or DROP TABLE, terminating the query that fills it."""
    made = part.statement
    assert isinstance(made, syntax.Drop)
    entry = context.catalogue.find(made.name)
    if entry is None and made.deletes_topic and (left := context.left_topic(made.name)):
        _delete_topic(context, left)
        context.note_left_topic(made.name, None)
        return done(f"dropped topic {left}")
    if entry is None or entry.create is None:
        if made.if_exists:
            return done(f"there is no {made.name}")
        raise error_at(text, made.at, made.width, f"there is no {made.kind.lower()} {made.name!r}")
    known = entry.declared
    if known.kind != made.kind:
        message = f"{made.name} is a {known.kind.lower()}: DROP {known.kind} it"
        raise error_at(text, made.at, made.width, message)
    if made.deletes_topic and known.is_source:
        message = (
            f"{made.name} is a SOURCE {known.kind}, whose topic is read-only: DROP it without DELETE TOPIC"
        )
        raise error_at(text, made.at, made.width, message)
    _check_unused(context, text, made, entry)
    if entry.query:
        context.end(entry)
    context.note_left_topic(made.name, known.topic if entry.query and not made.deletes_topic else None)
    context.catalogue.put(made.name, None)
    if made.deletes_topic and known.topic in context.cluster.topics:
        _delete_topic(context, known.topic)
    return done(f"dropped {made.name}" + (f" and topic {known.topic}" if made.deletes_topic else ""))


def _delete_topic(context: Context, topic: str) -> None:
    context.cluster.delete_topic(topic)
    context.chains.forget(topic)
    context.forget_inputs(topic)


def _check_unused(
    context: Context, text: str, made: syntax.Create | syntax.Drop, entry: CatalogueEntry
) -> None:
    """Raise SqlError if another query reads or writes a stream or table."""
    for other in context.catalogue.entries().values():
        if other.query and other.name != entry.name:
            used = {source.name.upper() for source in sources_of(query_of(other))}
            if made.name.upper() in used | {(other.into or "").upper()}:
                message = f"the query {other.name} uses {made.name}: TERMINATE it first"
                if other.into is None:
                    kind = other.declared.kind
                    message += (
                        f". That deletes its state, and freezes its results until you DROP {kind} {other.name} "
                        "DELETE TOPIC and create it again. To edit a query and keep all results, use CREATE OR REPLACE"
                    )
                raise error_at(text, made.at, made.width, message)


def done(message: str) -> Rows:
    """Return the result of a statement that produces a status message and no rows."""
    return Rows([], [], message)


def find_declared(context: Context, text: str, node: syntax.Node, name: str) -> Declaration:
    """Return the declaration of the named stream or table.

    Raises:
        SqlError: The stream or table does not exist.
    """
    entry = context.catalogue.find(name)
    if entry is None or entry.create is None:
        raise error_at(text, node.at, node.width, f"there is no stream or table {name!r}: CREATE it")
    entry.check_version()
    return entry.declared.bound(context.cluster)


def find_written(context: Context, text: str, node: syntax.Node, name: str) -> Declaration:
    """Return the declaration of the target of an INSERT.

    Raises:
        SqlError: The stream or table does not exist or is declared as SOURCE.
    """
    found = find_declared(context, text, node, name)
    if found.is_source:
        message = (
            f"{name} is a SOURCE {found.kind}, whose topic is read-only: CREATE it without SOURCE to INSERT"
        )
        raise error_at(text, node.at, node.width, message)
    return found


def _already_exists(text: str, node: syntax.Node, name: str) -> SqlError:
    message = f"{name} already exists; DROP it first, or write IF NOT EXISTS or CREATE OR REPLACE"
    if isinstance(node, syntax.CreateAs):
        message += ". After a DROP, the query starts over with the input that remains, so add DELETE TOPIC"
    return error_at(text, node.at, node.width, message)


def refuse_loop(context: Context, text: str, node: syntax.Node, topic: str, persistent: Continuous) -> None:
    """Raise SqlError if a query would read its own output, directly or through other queries."""
    if topic in context.planner.made_of(persistent.topics):
        message = f"this query would read its own output: the topic {topic} is among its sources"
        raise error_at(text, node.at, node.width, message)


def _over_topic(text: str, made: syntax.Create, topic: str) -> str:
    """Add `kafka_topic` to a statement, to refer to an existing topic whose name differs only in case."""
    option = f"kafka_topic='{topic}'"
    if len(made.options) > (made.grace_ms is not None):  # A WATERMARK is among the options.
        return f"{text[:-1]}, {option})"
    return f"{re.sub(r'WITH *[(] *[)]$', '', text, flags=re.IGNORECASE)} WITH ({option})"


def _make_topic(
    context: Context,
    text: str,
    node: syntax.Node,
    known: Declaration,
    partitions: int,
    inputs: Sequence[str] = (),
) -> None:
    """Create the topic of a new stream or table. Raise SqlError if it exists and differs from the statement.

    Args:
        inputs: The topics that the query reads, if a query fills the topic. It is replicated like them.
    """
    exists = known.topic in context.cluster.topics
    if exists:
        _check_topic(context, text, node, known)
    elif inputs:
        options = {**EVENT_TIME, **_KEPT, **known.topic_config}
        DerivedTopics(context.cluster, inputs).create(
            known.topic, known.partitions or partitions, options, known.replicas
        )
    else:
        config = {**_KEPT, **known.topic_config}
        if known.kind == "STREAM" and known.cleanup_policy is None:
            del config["cleanup.policy"]  # Use the cluster's default.
        try:
            context.cluster.create_topic(known.topic, known.partitions or partitions, known.replicas, config)
        except TopicAlreadyExistsError:  # another process was faster
            context.cluster.create_topic(known.topic, exist_ok=True)  # waits until the topic is visible
            _check_topic(context, text, node, known)
    if inputs or not exists:
        describe_output(context.cluster, known.topic, known.description, is_created=not exists)


def _check_topic(context: Context, text: str, node: syntax.Node, known: Declaration) -> None:
    """Raise SqlError if an existing topic differs from the statement."""
    topic = context.cluster.topic(known.topic)
    has_config = known.retention_ms is not None or known.cleanup_policy is not None
    config = readable_config(context.cluster, known.topic) if has_config else {}
    for name, wanted, found in (
        ("partitions", known.partitions, len(topic)),
        ("replicas", known.replicas, None if known.replicas is None else topic.replication_factor),
        ("retention_ms", known.retention_ms, int(config.get("retention.ms", known.retention_ms or 0))),
        ("cleanup_policy", known.cleanup_policy, config.get("cleanup.policy", known.cleanup_policy)),
    ):
        if wanted not in (None, found):
            message = (
                f"{name}={wanted}: the topic {known.topic} already exists with {name}={found}; "
                "omit the option, or use another topic"
            )
            raise error_at(text, node.at, node.width, message)
