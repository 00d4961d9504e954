"""Decide whether a database continues the one at another path or address that has filled its topic.

A server with a new host name, or a dated file such as shop-2026-01-05.db, may be the same database, or another one that
numbers its own rows from 1. The first must delete the rows that it lacks, and the second must not, so the user decides.
"""

import os
from collections.abc import Callable, Iterable

from msgspec.structs import replace

from streamlog.client.declarations.descriptions import declaration_of, describe, descriptions_of
from streamlog.connectors.databases.topic_rows import NEW_TOPIC, TopicRows
from streamlog.connectors.running.destination import Destination, kind_in_sql
from streamlog.errors import ConfigError, ConnectorError
from streamlog.values.descriptions import EVENTS, TABLE


def is_file(location: str) -> bool:
    """Return whether a database's location is the path of a file. That of a server is a digest."""
    return os.path.isabs(location)


def is_same_database(replace: bool, append: bool) -> bool | None:
    """Return the user's decision, given the options. Raise `ConfigError` if they contradict each other."""
    if replace and append:
        raise ConfigError("replace and append contradict each other; give one of them", option="replace")
    return replace if replace or append else None


def join_other_databases(
    destination: Destination,
    topic: str,
    rows: TopicRows,
    location: tuple[str, str],
    keys: Callable[[], Iterable[bytes | None]],
    is_same: bool | None,
) -> bool:
    """Prepare the first copy of a table, and return whether the topic's rows are those of other databases.

    Raises:
        ConnectorError: The table repeats keys of another database, and the user has not decided.
    """
    if is_same is False:
        return True
    cluster = destination.cluster
    others = [
        other
        for other in descriptions_of(cluster, topic)
        if other.location and other.source != destination.connector and other.location[0] != location[0]
        if other.location[1] == location[1] or (is_file(other.location[0]) and is_file(location[0]))
    ]
    if not others or destination.is_transformed:
        return False
    if is_same and len(others) > 1:
        raise ConnectorError(f"topic {topic!r} has the rows of several databases; {NEW_TOPIC}")
    if is_same:
        describe(cluster, topic, replace(others[0], location=location), replaces_own=True)
        return False
    declared = declaration_of(cluster, topic)
    kind = declared.kind if declared else kind_in_sql(cluster, topic)
    if kind == EVENTS:
        return True
    rows.read()
    is_replaced = kind == TABLE and not any(rows.missing(None, keys()))
    if not is_replaced and any(key and rows.digest(key) is not None for key in keys()):
        earlier = max(other.location[0] for other in others if other.location)
        subject, origin = (location[0], earlier) if is_file(earlier) else (location[1], "another address")
        raise ConnectorError(
            f"{subject} repeats keys that topic {topic!r} has from {origin}. If it is the same database, add "
            "--replace (replace=True); if it is another, add --append (append=True)"
        )
    return True
