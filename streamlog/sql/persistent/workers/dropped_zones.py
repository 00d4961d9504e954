"""Warn when a query writes times without their zones to a topic that a class reads."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.client.cluster.descriptions import declarations_of
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.conversions import collecting
from streamlog.sql.functions.zone_marks import has_marks, marking_zones
from streamlog.sql.parsing.tree_transforms import columns_in
from streamlog.sql.persistent.planner import query_of, sources_of, spelled

if TYPE_CHECKING:
    from streamlog.columns import Columns
    from streamlog.sql.context import Context
    from streamlog.sql.persistent.catalogue.entries import CatalogueEntry


_KEY_REMEDY: Final = "Key the topic by a string or a number, such as UNIX_TIMESTAMP(time)."


class DroppedZones:
    """A check of the first record in each batch. Computed keys have no zones, nor have the values of old queries."""

    def __init__(self, context: Context, entry: CatalogueEntry) -> None:
        self._entry, planner = entry, context.planner
        self._watched: dict[str, tuple[TopicSource, list[str]]] = {}
        declarations = declarations_of(context.cluster, planner.output(entry))
        query, names = query_of(entry), []
        if declarations and not entry.semantics.keeps_zones:
            selected = zip(query.select, planner.query(entry).columns.values(), strict=False)
            names = [
                name.name
                for item, type in selected
                if type.contains("TIMESTAMP")
                for name in columns_in(item)
            ]
        elif any(one.key and one.key.shape.contains("timestamp") for one in declarations):
            grouped, target = (*query.group_by, *query.partition_by), entry.target(context.catalogue.find)
            names = [name.name for name in columns_in(grouped or tuple(join.on for join in query.joins))]
            known = target and target.declared
            if known and not grouped and (known.kind == "TABLE" or (entry.into and known.keys.columns)):
                names.append("key")  # Such a query writes the keys of its input again.
        for node in sources_of(query) if names else ():
            source = planner.source(entry.query or "", node)
            times = [name for name, type in source.columns.items() if type.contains("TIMESTAMP")]
            self._watched[source.name] = source, [name for name in times if spelled(name, names)]

    def check(self, columns: Columns) -> None:
        """Check records that were read."""
        if columns.topic not in self._watched or not columns.values:
            return
        source, names = self._watched[columns.topic]
        with marking_zones(), collecting():  # The query itself reports the values that cannot be decoded.
            block = source.block(columns.between(0, 1), names)
        if any(map(has_marks, block.values())):
            self._watched.clear()
            part, remedy = ("keys", _KEY_REMEDY) if self._entry.semantics.keeps_zones else ("values", None)
            message = f"the times of {columns.topic!r} lose their zones in the {part} that it writes"
            pitfalls.warn("query-drops-zones", f"query {self._entry.name}", message, count=0, remedy=remedy)
