"""Decide whether a topic is a table, in which a record replaces the earlier one with its key.

The topic's description decides. If that has no kind, readers go by other signs. The cleaner does not, so that a topic
that only Kafka clients know is cleaned as in Kafka.
"""

from streamlog.client.declarations.descriptions import descriptions_of
from streamlog.client.services.derived_topics import is_compacted
from streamlog.client.services.sql_exports import sql_export
from streamlog.values.descriptions import TABLE, Encoding, merged
lazy from streamlog.client.handles import Formats
lazy from streamlog.client.services.cluster_clients import ClusterClients


def is_described_as_table(cluster: ClusterClients, topic: str) -> bool:
    """Return whether the description of an existing topic makes it a table, with holds and tombstones for expiry."""
    return merged(descriptions_of(cluster, topic, warns=False)).kind == TABLE


def is_table(cluster: ClusterClients, topic: str, formats: Formats | None = None) -> bool:
    """Return whether an existing topic is read as its current rows.

    The `formats` of a declared handle take the place of the description, which its cluster may be unable to store.
    A topic of unknown kind is a table if it is compacted, if its only writer imports the changes of rows by their
    keys, or if SQL declares a table over it.
    """
    if formats is not None:
        return formats.is_table
    writers = descriptions_of(cluster, topic)
    if (kind := merged(writers).kind) is not None:
        return kind == TABLE
    is_import = len(writers) == 1 and writers[0].has_row_keys and writers[0].has_versions
    if is_import or is_compacted(cluster, topic):
        return True
    return (sql := sql_export(cluster, [topic])) is not None and sql.has_table()


def declared_key(cluster: ClusterClients, topic: str) -> Encoding | None:
    """Return the type by which a declared table's keys are compared, or None if they are compared as bytes."""
    description = merged(descriptions_of(cluster, topic))
    return description.key if description.is_declared else None
