"""Warn when a query of an earlier release writes times without their zones to a topic that a class reads."""

from __future__ import annotations

from typing import TYPE_CHECKING

from streamlog import pitfalls
from streamlog.client.cluster.descriptions import declarations_of
from streamlog.sql.formats.column_decoders import ignore_losses
from streamlog.sql.formats.value_formats import JsonValues
from streamlog.sql.functions.types import SqlType
from streamlog.sql.functions.zone_marks import has_marks, marking_zones
from streamlog.sql.parsing.tree_transforms import columns_in
from streamlog.sql.persistent.planner import query_of, sources_of, spelled

if TYPE_CHECKING:
    from streamlog.columns import Columns
    from streamlog.sql.context import Context
    from streamlog.sql.persistent.catalogue.entries import CatalogueEntry


class DroppedZones:
    """A check of the first record in each batch, for the fields from which a query selects its timestamps."""

    def __init__(self, context: Context, entry: CatalogueEntry) -> None:
        self._name, planner = entry.name, context.planner
        self._fields: dict[str, dict[str, SqlType]] = {}
        if entry.semantics.keeps_zones or not declarations_of(context.cluster, planner.output(entry)):
            return
        query = query_of(entry)
        selected = zip(query.select, planner.query(entry).columns.values(), strict=False)
        names = [
            name.name for item, type in selected if type.contains("TIMESTAMP") for name in columns_in(item)
        ]
        for node in sources_of(query) if names else ():
            source = planner.source(entry.query or "", node)
            self._fields[source.name] = {
                name: type
                for name, type in source.columns.items()
                if type.contains("TIMESTAMP") and spelled(name, names)
            }

    def check(self, columns: Columns) -> None:
        """Check records that were read."""
        if not (fields := self._fields.get(columns.topic)) or not columns.values:
            return
        with marking_zones():
            times = JsonValues(fields, is_declared=True).read(
                columns.between(0, 1), list(fields), ignore_losses
            )
        if any(map(has_marks, times)):
            self._fields.clear()
            message = (
                f"an earlier release created it, so it writes the times of {columns.topic!r} without a zone"
            )
            pitfalls.warn("query-drops-zones", f"query {self._name}", message, count=0)
