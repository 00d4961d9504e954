"""The data definition statements CREATE and DROP."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from streamlog.client.cluster.derived_topics import COMPACTED, EVENT_TIME, DerivedTopics
from streamlog.client.rows import Rows
from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.functions.types import SqlType
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.parser import Part, parse
from streamlog.sql.persistent.bad_records import split_policy
from streamlog.sql.persistent.catalogue import Entry, create_text, declared_in
from streamlog.sql.persistent.declarations import OF_KEYS, Declared, check_options, declared, options_of
from streamlog.sql.persistent.persistent_query import PersistentQuery, spelled_out
from streamlog.sql.persistent.planner import query_of, sources_of, spelled
from streamlog.sql.persistent.replacement import check_upgrade

if TYPE_CHECKING:
    from streamlog.sql.context import Context


def create(context: Context, text: str, part: Part, parameters: Sequence[Any]) -> Rows:
    """Execute CREATE STREAM or CREATE TABLE over a topic."""
    made = part.statement
    assert isinstance(made, syntax.Create)
    before = context.catalogue.find(made.name)
    if before is not None:
        if made.if_not_exists:
            return done(f"{made.name} is there already")
        if not made.or_replace:
            raise _is_there(text, made, made.name)
        if before.query:
            told = f"{made.name} is filled by a query: write CREATE OR REPLACE {made.kind} {made.name} AS SELECT ..."
            raise error_at(text, made.at, made.width, told)
    known, written = declared(text, made), part.text
    check_options(text, made, known)
    there = spelled(made.name, context.cluster.topics)
    if there not in (None, made.name) and "kafka_topic" not in dict(made.options):
        written = _over_topic(written, made, str(there))
        known = declared_in(written)
    _make_topic(context, text, made, known, 1)
    context.catalogue.put(made.name, Entry(written))
    return done(f"created {made.kind.lower()} {made.name} over topic {known.topic}")


def create_as(context: Context, text: str, part: Part, parameters: Sequence[Any]) -> Rows:
    """Execute CREATE STREAM or CREATE TABLE ... AS SELECT and start its persistent query."""
    made = part.statement
    assert isinstance(made, syntax.CreateAs)
    before = context.catalogue.find(made.name)
    if before is not None and made.if_not_exists:
        return done(f"{made.name} is there already")
    if before is not None and (not made.or_replace or before.create is None):
        raise _is_there(text, made, made.name)
    name = made.name if before is None else before.name
    values = list(parameters[part.parameters])
    (query,) = parse(made.text)  # Parse it on its own, as it will be when loaded from the catalogue.
    assert isinstance(query, syntax.Query)
    persistent = context.planner.persistent_query(made.text, query, values, before)
    kind = "TABLE" if persistent.is_table else "STREAM"
    if kind != made.kind:
        told = f"this query makes a {kind.lower()}: write CREATE {kind}"
        raise error_at(text, made.at, made.width, told)
    policy, others = split_policy(text, made, made.options)
    options = options_of(text, made, others)
    there = spelled(made.name, context.cluster.topics) if before is None else before.declared.topic
    topic = str(options.pop("kafka_topic", there or name))
    for option in OF_KEYS:  # The query determines these options.
        options.pop(option, None)
    if before is None:  # A replacement must read the same topics as the old query.
        refuse_loop(context, text, made, topic, persistent)
    if query.window is not None:
        options["window_type"] = query.window.kind
        if query.window.kind != "SESSION":
            options["window_size"] = f"{query.window.size_ms} MILLISECONDS"
    columns = persistent.columns
    if before is not None:
        columns = _as_before(columns, before.declared.columns or {})
    written = create_text(kind, name, columns, persistent.keys(context.cluster), topic, **options)
    known = declared_in(written)
    check_options(text, made, known)
    persistent.application(context.cluster, name, known)  # Validate the query before storing it.
    query_text = spelled_out(made.text, query, persistent.shown)
    entry = Entry(written, query_text, values, persistent.found, name=name)
    context.set_policy(text, made, entry, policy)
    if before is not None:
        check_upgrade(context, text, made, before, entry)
    _make_topic(context, text, made, known, persistent.partitions, persistent.topics)
    if before is not None:
        context.pause(before)
    context.catalogue.put(name, entry)
    context.workers.start([entry])
    return done(f"{'created' if before is None else 'replaced'} {kind.lower()} {made.name}; its query runs")


def _as_before(columns: dict[str, SqlType], declared: Mapping[str, SqlType]) -> dict[str, SqlType]:
    """Return the columns of a replacement query, keeping each declared type that its inferred type matches.

    Those columns stay declared, and so do the columns that other queries derive from them.
    """
    known = {name.upper(): type for name, type in declared.items()}
    return {
        name: known[name.upper()] if str(known.get(name.upper())) == str(type) else type
        for name, type in columns.items()
    }


def drop(context: Context, text: str, part: Part, parameters: Sequence[Any]) -> Rows:
    """Execute DROP STREAM or DROP TABLE, terminating the query that fills it."""
    made = part.statement
    assert isinstance(made, syntax.Drop)
    entry = context.catalogue.find(made.name)
    if entry is None or entry.create is None:
        if made.if_exists:
            return done(f"there is no {made.name}")
        raise error_at(text, made.at, made.width, f"there is no {made.kind.lower()} {made.name!r}")
    known = entry.declared
    if known.kind != made.kind:
        told = f"{made.name} is a {known.kind.lower()}: DROP {known.kind} it"
        raise error_at(text, made.at, made.width, told)
    if made.deletes_topic and known.is_source:
        told = f"{made.name} is a SOURCE {known.kind}, whose topic others write: DROP it without DELETE TOPIC"
        raise error_at(text, made.at, made.width, told)
    for other in context.catalogue.entries().values():
        if other.query and other.name != entry.name:
            used = {source.name.upper() for source in sources_of(query_of(other))}
            if made.name.upper() in used | {(other.into or "").upper()}:
                told = f"the query {other.name} uses {made.name}: TERMINATE it first"
                raise error_at(text, made.at, made.width, told)
    if entry.query:
        context.end(entry)
    context.catalogue.put(made.name, None)
    if made.deletes_topic and known.topic in context.cluster.topics:
        context.cluster.delete_topic(known.topic)
    return done(f"dropped {made.name}" + (f" and topic {known.topic}" if made.deletes_topic else ""))


def done(message: str) -> Rows:
    """Return the result of a statement that produces a status message and no rows."""
    return Rows([], [], message)


def find_declared(context: Context, text: str, node: syntax.Node, name: str) -> Declared:
    """Return the declaration of the named stream or table.

    Raises:
        SqlError: The stream or table does not exist.
    """
    entry = context.catalogue.find(name)
    if entry is None or entry.create is None:
        raise error_at(text, node.at, node.width, f"there is no stream or table {name!r}: CREATE it")
    return entry.declared


def find_written(context: Context, text: str, node: syntax.Node, name: str) -> Declared:
    """Return the declaration of the target of an INSERT.

    Raises:
        SqlError: The stream or table does not exist or is declared as SOURCE.
    """
    found = find_declared(context, text, node, name)
    if found.is_source:
        told = (
            f"{name} is a SOURCE {found.kind}, whose topic others write: CREATE it without SOURCE to INSERT"
        )
        raise error_at(text, node.at, node.width, told)
    return found


def _is_there(text: str, node: syntax.Node, name: str) -> SqlError:
    told = f"{name} is there already; DROP it first, or write IF NOT EXISTS or CREATE OR REPLACE"
    return error_at(text, node.at, node.width, told)


def refuse_loop(
    context: Context, text: str, node: syntax.Node, topic: str, persistent: PersistentQuery
) -> None:
    """Raise SqlError if a query would read its own output, directly or through other queries."""
    if topic in context.planner.made_of(persistent.topics):
        told = f"this query would read what it writes: the topic {topic} is among its sources"
        raise error_at(text, node.at, node.width, told)


def _over_topic(text: str, made: syntax.Create, topic: str) -> str:
    """Add `kafka_topic` to a statement, to refer to an existing topic whose name differs only in case."""
    option = f"kafka_topic='{topic}'"
    if made.options:
        return f"{text[:-1]}, {option})"
    return f"{re.sub(r'WITH *[(] *[)]$', '', text, flags=re.IGNORECASE)} WITH ({option})"


def _make_topic(
    context: Context,
    text: str,
    node: syntax.Node,
    known: Declared,
    partitions: int,
    inputs: Sequence[str] = (),
) -> None:
    """Create the topic of a new stream or table. Raise SqlError if it exists and differs from the statement.

    Args:
        inputs: The topics that the query reads, if a query fills the topic. It is replicated like them.
    """
    if known.topic in context.cluster.topics:
        topic = context.cluster.topic(known.topic)
        for name, wanted, found in (
            ("partitions", known.partitions, len(topic)),
            ("replicas", known.replicas, None if known.replicas is None else topic.replication_factor),
        ):
            if wanted not in (None, found):
                told = f"{name}={wanted}: the topic {known.topic} is there, with {found}; leave it out, or name another"
                raise error_at(text, node.at, node.width, told)
    elif inputs:
        options = {**EVENT_TIME, "cleanup.policy": "compact" if known.kind == "TABLE" else "delete"}
        DerivedTopics(context.cluster, inputs).create(
            known.topic, known.partitions or partitions, options, known.replicas
        )
    else:
        config = COMPACTED if known.kind == "TABLE" else None
        context.cluster.create_topic(known.topic, known.partitions or partitions, known.replicas, config)
