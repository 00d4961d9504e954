"""Warn when snapshots of one SQLite database, such as shop-2026-01-05.db, reach a topic as separate sources.

They are not treated as one source. Each may hold only recent rows, and the older ones would then be deleted.
"""

from __future__ import annotations

from collections.abc import Iterable

from streamlog import pitfalls
from streamlog.client.declarations.descriptions import declaration_of, descriptions_of
from streamlog.connectors.databases.imported_rows import ImportedRows
from streamlog.connectors.running.destination import Destination
from streamlog.connectors.running.positions import Positions, TrackedPosition
from streamlog.files.dated_names import DatedName
from streamlog.values.descriptions import TABLE


def check_snapshot(
    destination: Destination, topic: str, path: str, rows: Iterable[tuple[bytes, int | None]]
) -> None:
    """Compare a table's first import, given as keys and digests, with the latest other file of its series."""
    cluster = destination.cluster
    series = DatedName.of(path).series
    connectors = {
        other.location[0]: other.source
        for other in descriptions_of(cluster, topic)
        if other.location and other.location[0] != path and DatedName.of(other.location[0]).series == series
    }
    if not connectors:
        return
    latest = max(connectors)
    position = Positions(cluster, connectors[latest], destination.topic).read()
    remaining = ImportedRows(TrackedPosition(position or {}), cluster.topic(topic).topic_id).digests()
    # Equal keys prove nothing, because a database with one day's events may number them from 1.
    equal_rows = sum(remaining.pop(key, None) == digest for key, digest in rows)
    declared = declaration_of(cluster, topic)
    replaces_all = declared is not None and declared.kind == TABLE and not remaining
    if equal_rows and not replaces_all:
        pitfalls.warn(
            "import-starts-over",
            f"topic {topic!r}",
            f"{path} repeats rows of {latest} but counts as another database, so they are copied again and "
            "deletes are missed",
            count=0,
            remedy="Start a new topic, and copy each snapshot to the same path before you import it. In Python or "
            "a configuration file, it is enough to give the connector the same name each time",
        )
