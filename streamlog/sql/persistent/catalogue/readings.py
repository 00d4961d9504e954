"""Decide whether a query reads a table that SQL has not declared as its current rows or as its changes."""

from contextlib import closing, suppress

from msgspec.structs import replace

from streamlog.client.declarations.descriptions import descriptions_of
from streamlog.client.reading.log_follower import LogFollower, stable_ranges
from streamlog.client.services.derived_topics import is_compacted
from streamlog.errors import AuthorizationError, SqlError, UnknownTopicOrPartitionError
from streamlog.sql import syntax
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.sql.persistent.catalogue.described import Reading
from streamlog.values.descriptions import TABLE, Description
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.services.flow_registry import components
lazy from streamlog.files.change_headers import is_change, replaces_rows


def implied_table(cluster: Cluster, topic: str, description: Description | None) -> Description | None:
    """Describe a topic of unknown kind as a table if it is compacted, or is the output of only a streams table."""
    with suppress(AuthorizationError, UnknownTopicOrPartitionError):
        if is_compacted(cluster, topic) or (description is None and _is_table_output(cluster, topic)):
            return replace(description or Description(), kind=TABLE)
    return None


def _is_table_output(cluster: Cluster, topic: str) -> bool:
    # An application describes only the outputs that it creates. The keys of two writers may collide.
    writers = [writer for writer in components(cluster).values() if topic in writer.outputs]
    if len(writers) != 1 or topic not in writers[0].tables:
        return False
    return sum(step.name == "to" and step.detail == repr(topic) for step in writers[0].steps) <= 1


def undeclared_versions(
    cluster: Cluster, topic: str, description: Description, is_pull: bool
) -> Description | None:
    """Check an import of unknown kind that changes its rows, for a query that would read a table's current rows.

    Returns:
        The description of a table if the keys identify the rows, or None if every record is a row.

    Raises:
        SqlError: The query would count several versions of a row.
    """
    writers = descriptions_of(cluster, topic, warns=False)
    if description.is_declared or not any(writer.has_versions for writer in writers):
        return None
    if is_pull and len(writers) == 1 and writers[0].has_row_keys:
        return replace(description, kind=TABLE)
    if is_pull and not _has_versions(cluster, topic):
        return None
    raise SqlError(
        f"topic {topic!r} can have several versions of a row, and its keys may not identify the rows, because it has "
        "several sources, a transform or no unique key. If they do, read the current rows from CREATE TABLE name "
        f"(id BIGINT PRIMARY KEY, ...) WITH (kafka_topic='{topic}'). To read every record, use CREATE STREAM "
        f"instead, or FROM TOPIC '{topic}'"
    )


def _has_versions(cluster: Cluster, topic: str) -> bool:
    """Return whether a topic has an update or a delete. Without the header `__op`, a repeated key may be one."""
    keys: set[bytes | None] = set()
    with closing(LogFollower(cluster, topic)) as follower:
        spans = [
            (number, offsets) for number, offsets in stable_ranges(follower.views()[1]).items() if offsets
        ]
        for part in follower.read_spans(spans, frozenset({"key", "value", "headers"})):
            for key, value, headers in zip(
                part.keys or (), part.values or (), part.headers or (), strict=True
            ):
                if replaces_rows(headers) or (key is not None and (value is None or key in keys)):
                    return True
                if not is_change(headers):
                    keys.add(key)
    return False


def _has_windows(parts: list[syntax.Node]) -> bool:
    return any(
        isinstance(part, syntax.Window)
        or (isinstance(part, syntax.TableReference) and part.windows)
        or (isinstance(part, syntax.Join) and part.before_ms is not None)
        for part in parts
    )


def implies_lookups(query: syntax.Query) -> bool:
    """Return whether a query has windows."""
    return _has_windows(list(parts_of(query)))


def reading_of(description: Description, name: str, query: syntax.Query, wants_rows: bool) -> Reading:
    """Return how a query reads the undeclared source `name`.

    `wants_rows` is false if its result is a stream.
    """
    if description.kind != TABLE:
        return Reading(description)
    parts = list(parts_of(query))
    joins = [part for part in parts if isinstance(part, syntax.Join)]
    references = [part for part in parts if isinstance(part, syntax.TableReference)]
    if wants_rows and not _has_windows(parts):
        return Reading(description, is_table=True)
    # Joined with every version of a row, each record of a stream would be repeated.
    joined = [join.source for join in joins if join.before_ms is None and not join.source.windows]
    own = [
        reference
        for reference in references
        if reference.name.upper() == name.upper() and not reference.is_topic
    ]
    is_lookup = all(any(source is other for other in joined) for source in own)
    return Reading(description, is_lookup, is_lookup)
