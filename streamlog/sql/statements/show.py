"""The read-only statements SHOW, DESCRIBE and PRINT."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from streamlog.client.rows import Rows
from streamlog.sql import syntax
from streamlog.sql.conversions import makes_nulls
from streamlog.sql.execution import warn
from streamlog.sql.functions.aggregates import AGGREGATES
from streamlog.sql.functions.registry import FUNCTIONS, SYNONYMS
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.parser import ScriptStatement
from streamlog.sql.persistent.common.explode import NAMES as TABLE_FUNCTIONS
from streamlog.sql.persistent.planner import query_of, sources_of, spelled
from streamlog.sql.pull.pull_query import answer
from streamlog.sql.statements.type_aliases import show_types
from streamlog.sql.typedefs import Parameters
lazy from streamlog.client.listings import describe_listed
lazy from streamlog.sql.context import Context
lazy from streamlog.sql.persistent.catalogue.entries import CatalogueEntry
lazy from streamlog.sql.persistent.workers.error_policy import dead_letters_of

_OF_QUERIES: Final = ("sink", "clients", "lag", "skipped", "nulls", "dead_letters", "error")
_OF_SOURCES: Final = ("key_format", "partitions", "read_queries", "write_queries", "statement")


def show(context: Context, text: str, part: ScriptStatement, parameters: Parameters) -> Rows:
    """Execute SHOW or LIST."""
    statement = part.statement
    assert isinstance(statement, syntax.Show)
    what, is_extended = statement.what, statement.is_extended
    if what == "FUNCTIONS":
        kinds: dict[str, Iterable[str]] = {
            "scalar": FUNCTIONS,
            "aggregate": AGGREGATES,
            "table": TABLE_FUNCTIONS,
        }
        return Rows(["function", "kind"], sorted((name, kind) for kind in kinds for name in kinds[kind]))
    if what == "TYPES":
        return show_types(context)
    if what == "PROPERTIES":
        return Rows(["property", "value"], sorted(context.cluster.config.items()))
    if what in ("TOPICS", "ALL TOPICS"):
        topics = context.cluster.topics if what == "ALL TOPICS" else context.planner.topics
        return _topics(context, topics, is_extended)
    if what == "QUERIES":
        return _queries(context, is_extended)
    return _sources(context, what, is_extended)


def _topics(context: Context, topics: Sequence[str], is_extended: bool) -> Rows:
    cluster = context.cluster
    if not is_extended:
        counts = describe_listed(cluster, topics, lambda name: (name, len(cluster.topic(name))))
        return Rows(["topic", "partitions"], counts)
    readers: dict[str, list[str]] = {name: [] for name in topics}
    for group_id in cluster.groups:
        for member in cluster.consumer_group(group_id).members():
            for name in readers.keys() & {tp.topic for tp in member.assignment}:
                readers[name].append(group_id)

    def row_of(name: str) -> tuple[str, int, int, int, int]:
        topic, ids = cluster.topic(name), readers[name]
        return name, len(topic), topic.replication_factor, len(ids), len(set(ids))

    rows = describe_listed(cluster, topics, row_of)
    return Rows(["topic", "partitions", "replicas", "consumers", "consumer_groups"], rows)


def _queries(context: Context, is_extended: bool) -> Rows:
    entries = [entry for entry in context.catalogue.entries().values() if entry.query]
    rows: list[tuple[Any, ...]] = [(entry.name, context.state_of(entry), entry.query) for entry in entries]
    if not is_extended:
        return Rows(["name", "state", "query"], rows)
    details = [_query_details(context, entry) for entry in entries]
    return Rows(
        ["name", "state", "query", *_OF_QUERIES],
        [row + more for row, more in zip(rows, details, strict=True)],
    )


def _query_details(context: Context, entry: CatalogueEntry) -> tuple[Any, ...]:
    """Return the values for `_OF_QUERIES`."""
    group, status = context.group(entry), context.status_of(entry)
    warn(status.warnings(entry))
    return (
        group.output,
        [member.client_id for member in group.runners()],
        group.lag(),
        sum(problem.count for problem in status.skipped.values()),
        sum(problem.count for name, problem in status.nulls.items() if makes_nulls(name)),
        dead_letters_of(entry),
        status.error,
    )


def _sources(context: Context, what: str, is_extended: bool) -> Rows:
    entries = [
        entry
        for entry in context.catalogue.entries().values()
        if entry.create and f"{entry.declared.kind}S" == what
    ]
    rows = [
        (entry.name, entry.declared.topic, entry.declared.value_format)
        + (_source_details(context, entry) if is_extended else ())
        for entry in entries
    ]
    return Rows(["name", "topic", "format", *(_OF_SOURCES if is_extended else ())], rows)


def _source_details(context: Context, entry: CatalogueEntry) -> tuple[Any, ...]:
    """Return the values for `_OF_SOURCES`."""
    declared, key, cluster = entry.declared, entry.name.upper(), context.cluster
    queries = [entry for entry in context.catalogue.entries().values() if entry.query]
    return (
        declared.keys.format,
        len(cluster.topic(declared.topic)) if declared.topic in cluster.topics else None,
        [
            query.name
            for query in queries
            if key in {source.name.upper() for source in sources_of(query_of(query))}
        ],
        [query.name for query in queries if (query.into or query.name).upper() == key],
        entry.create,
    )


def describe(context: Context, text: str, part: ScriptStatement, parameters: Parameters) -> Rows:
    """Execute DESCRIBE. With EXTENDED, the message of the result has the topic, queries and their problems."""
    statement = part.statement
    assert isinstance(statement, syntax.Describe)
    name = statement.name
    if statement.is_function:
        return _function(text, statement)
    entry = context.catalogue.find(name)
    if name.upper() in ("STREAMS", "TABLES") and entry is None and not spelled(name, context.cluster.topics):
        return _all_columns(context, text, name.upper(), statement.is_extended)
    source = context.planner.source(text, syntax.TableReference(name, at=statement.at, width=statement.width))
    message = "\n".join(_description(context, entry, source.name)) if statement.is_extended else ""
    return Rows(["column", "type"], [(name, str(type)) for name, type in source.columns.items()], message)


def _all_columns(context: Context, text: str, what: str, is_extended: bool) -> Rows:
    """Execute DESCRIBE STREAMS or DESCRIBE TABLES."""
    rows, descriptions = [], []
    for name, *_ in _sources(context, what, False):
        source = context.planner.source(text, syntax.TableReference(name))
        rows += [(name, column, str(source.columns[column])) for column in source.shown]
        if is_extended:
            descriptions.append("\n".join(_description(context, context.catalogue.find(name), source.name)))
    return Rows(["name", "column", "type"], rows, "\n\n".join(descriptions))


def _description(context: Context, entry: CatalogueEntry | None, topic: str) -> Iterator[str]:
    """Yield the lines that DESCRIBE EXTENDED adds."""
    stored = context.cluster.topic(topic)
    yield f"topic: {topic} (partitions: {len(stored)}, replicas: {stored.replication_factor})"
    if entry is None or entry.create is None:
        return
    key_format, _, readers, writers, create = _source_details(context, entry)
    yield f"key format: {key_format}, value format: {entry.declared.value_format}"
    yield f"statement: {create}"
    if readers:
        yield f"read by: {', '.join(readers)}"
    for writer in filter(None, map(context.catalogue.find, writers)):
        _, _, lag, skipped, nulls, _, error = _query_details(context, writer)
        counts = f"lag: {lag}, skipped records: {skipped}, values turned into NULL: {nulls}"
        yield f"written by: {writer.name} ({context.state_of(writer)}, {counts}): {writer.query}"
        if error is not None:
            yield f"error: {error}"


def _function(text: str, statement: syntax.Describe) -> Rows:
    """Return the minimum and maximum number of arguments of a function, with its description as the message."""
    name = statement.name.upper()
    function = FUNCTIONS.get(name) or FUNCTIONS.get(SYNONYMS.get(name, ""))
    columns = ["function", "least", "most"]
    if function is not None:
        return Rows(columns, [(function.name, function.least, function.most)], function.about)
    if (aggregate := AGGREGATES.get(name)) is not None:
        least = aggregate.columns + aggregate.needs_constant
        return Rows(columns, [(name, least, aggregate.columns + aggregate.constants)])
    if name in TABLE_FUNCTIONS:
        return Rows(columns, [(name, 1, 1)])
    raise error_at(text, statement.at, statement.width, f"there is no function {statement.name!r}")


def print_topic(context: Context, text: str, part: ScriptStatement, parameters: Parameters) -> Rows:
    """Execute PRINT, which returns the existing records of a topic, or one in every INTERVAL."""
    statement = part.statement
    assert isinstance(statement, syntax.Print)
    columns = {"rowtime": "rowtime", "key": "rowkey", "value": "rowvalue"}
    names = [syntax.Selected(syntax.Name(column), alias) for alias, column in columns.items()]
    topic = spelled(statement.topic, context.cluster.topics)
    if topic is None:
        raise error_at(text, statement.at, statement.width, f"there is no topic {statement.topic!r}")
    limit = None if statement.limit is None else statement.limit * statement.interval
    query = syntax.Query(tuple(names), syntax.TableReference(topic), limit=limit)
    rows = answer(text, query, context.planner.topic(topic), (), names[0].expression).rows
    return rows[:: statement.interval]
