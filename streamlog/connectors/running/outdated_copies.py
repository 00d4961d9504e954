"""Warn of the sinks that cannot give the default of an added column to the rows that they have already written.

The check runs once, when the default is stored. Later, a sink could not tell whether it wrote a row before that.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.client.services.flow_registry import components
from streamlog.connectors.running.built_in_kinds import BUILT_IN
from streamlog.errors import AuthorizationError
from streamlog.files.source_tables import SourceTable

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster

_REMEDY: Final = (
    "Reset the sink and copy the topic again to an empty target, or update every row in the source"
)


def warn_of_outdated_copies(
    cluster: Cluster, topic: str, earlier: Sequence[SourceTable], current: Sequence[SourceTable]
) -> None:
    """Warn of each default that only the `current` tables of a topic have, for each sink that has missed it."""
    known = {(table.name, column.name) for table in earlier for column in table.added}
    added = [(table.name, column.name) for table in current for column in table.added]
    new = [names for names in added if names not in known]
    if not new or not any(partition.high_watermark for partition in cluster.topic(topic)):
        return
    # A database sink fills the column. A Parquet sink rewrites its files, unless tables share them.
    updating = [BUILT_IN["SqlSink"], BUILT_IN["LakeSink"]] if len(current) == 1 else [BUILT_IN["SqlSink"]]
    for sink in components(cluster).values():
        is_affected = sink.kind == "sink" and topic in sink.inputs and sink.detail not in updating
        if is_affected and sink.group and _may_have_read(cluster, sink.group, topic):
            for table, column in new:
                subject = f"column {column!r} of table {table} in sink {sink.name!r}"
                message = (
                    "it was added with a default, so the rows that the sink wrote earlier lack its values"
                )
                pitfalls.warn("cdc-column-changed", subject, message, count=0, remedy=_REMEDY)


def _may_have_read(cluster: Cluster, group_id: str, topic: str) -> bool:
    """Return whether a group may have read from a topic. A running sink writes a batch before it commits."""
    with suppress(AuthorizationError):
        group = cluster.consumer_group(group_id)
        has_committed = any(offset and tp.topic == topic for tp, offset in group.offsets().items())
        return has_committed or bool(group.members())
    return True
