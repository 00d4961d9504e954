"""Warn when snapshots of one SQLite database, such as shop-2026-01-05.db, reach a topic as separate sources.

They are not treated as one source. Each may hold only recent rows, and the older ones would then be deleted.
"""

from __future__ import annotations

from collections.abc import Iterable

from streamlog import pitfalls
from streamlog.client.declarations.descriptions import declaration_of, descriptions_of
from streamlog.connectors.databases.imported_rows import ImportedRows
from streamlog.connectors.databases.missed_deletes import read_keys
from streamlog.connectors.running.destination import Destination
from streamlog.connectors.running.positions import Positions, TrackedPosition
from streamlog.files.dated_names import DatedName
from streamlog.record import Record
from streamlog.values.descriptions import TABLE


def check_snapshot(
    destination: Destination, topic: str, path: str, rows: Iterable[tuple[bytes, int | None]]
) -> None:
    """Compare a table's first import, given as keys and digests, with the latest other file of its series."""
    cluster = destination.cluster
    connectors = _other_snapshots(destination, topic, path)
    if not connectors:
        return
    latest = max(connectors)
    position = Positions(cluster, connectors[latest], destination.topic).read()
    remaining = ImportedRows(TrackedPosition(position or {}), cluster.topic(topic).topic_id).digests()
    earlier_count = len(remaining)
    equal_rows = sum(remaining.pop(key, None) == digest for key, digest in rows)
    declared = declaration_of(cluster, topic)
    replaces_all = declared is not None and declared.kind == TABLE and not remaining
    if equal_rows and not replaces_all:
        _warn(topic, path, latest, has_equal_rows=True)
    elif (
        len(remaining) < earlier_count
        and not destination.is_transformed
        and not destination.has_known_kind(topic)
    ):
        _warn(topic, path, latest, has_equal_rows=False)


class PolledSnapshot:
    """Compare the keys of a table's first poll with those that other files of its series have written."""

    def __init__(self, destination: Destination, path: str) -> None:
        self._topic = destination.topic
        self._path = path
        self._others = _other_snapshots(destination, self._topic, path)
        is_at_risk = (
            self._others and not destination.is_transformed and not destination.has_known_kind(self._topic)
        )
        self._keys = read_keys(destination.cluster, self._topic) if is_at_risk else None

    def check(self, records: list[Record]) -> None:
        """Inspect records before they are written."""
        if self._keys is not None and any(record.key in self._keys.has_value for record in records):
            _warn(self._topic, self._path, f"files such as {max(self._others)}", has_equal_rows=False)
            self._keys = None


def _other_snapshots(destination: Destination, topic: str, path: str) -> dict[str, str]:
    """Return the topic's connectors by path, for the paths that differ from this one only in their dates."""
    series = DatedName.of(path).series
    return {
        other.location[0]: other.source
        for other in descriptions_of(destination.cluster, topic)
        if other.location and other.location[0] != path and DatedName.of(other.location[0]).series == series
    }


def _warn(topic: str, path: str, earlier: str, has_equal_rows: bool) -> None:
    message = (
        f"{path} repeats {'rows' if has_equal_rows else 'keys'} of {earlier} but counts as another database, so "
        "the topic keeps the rows of both"
    )
    remedy = (
        "Start a new topic, and copy each snapshot to the same path before you import it. In Python or "
        "a configuration file, it is enough to give the connector the same name each time"
    )
    if not has_equal_rows:  # a database with one day's events may number them from 1
        remedy += ". If each file has only new rows, declare the topic with CREATE STREAM"
    pitfalls.warn("import-starts-over", f"topic {topic!r}", message, count=0, remedy=remedy)
