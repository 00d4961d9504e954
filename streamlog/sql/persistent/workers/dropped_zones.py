"""Warn when a query writes times without their zones to a topic that a class reads."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from streamlog import pitfalls
from streamlog.client.declarations.descriptions import declarations_of
from streamlog.errors import StreamlogError
from streamlog.sql import syntax
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.conversions import collecting
from streamlog.sql.functions.zone_marks import has_marks, marking_zones
from streamlog.sql.parsing.tree_transforms import columns_in, parts_of
from streamlog.sql.persistent.planner import query_of, sources_of, spelled

if TYPE_CHECKING:
    from streamlog.columns import Columns
    from streamlog.sql.context import Context
    from streamlog.sql.persistent.catalogue.entries import CatalogueEntry


_KEY_REMEDY: Final = "Key the topic by a string or a number, such as UNIX_TIMESTAMP(time)."
_CHAIN_REMEDY: Final = (
    "To keep the zones, DROP that result and its readers with DELETE TOPIC, and create them again, "
    "the first WITH (key_in_value=true)."
)


class DroppedZones:
    """A check of the first record in each batch. Computed keys have no zones."""

    def __init__(self, context: Context, entry: CatalogueEntry) -> None:
        self._context = context
        self._entry = entry
        self._watched: list[tuple[TopicSource, list[str]]] = []
        self._untraced: list[str] = []
        """The times that the query selects, until the first batch has been read."""
        declarations = declarations_of(context.cluster, context.planner.output(entry))
        if not declarations:
            return
        query = query_of(entry)
        selected = zip(query.select, context.planner.query(entry).columns.values(), strict=False)
        times = _names_in(tuple(item for item, type in selected if type.contains("TIMESTAMP")))
        self._untraced = _before_aliases(query, times, depth=1)
        has_time_keys = any(
            declaration.key and declaration.key.shape.contains("timestamp") for declaration in declarations
        )
        times = self._names_in_keys(query) if has_time_keys else []
        self._watched = [(source, names) for _, source, names in self._inputs(entry, times)]

    def _names_in_keys(self, query: syntax.Query) -> list[str]:
        """Return the columns of the inputs from which the query computes its keys."""
        grouped = (*query.group_by, *query.partition_by)
        target = self._entry.target(self._context.catalogue.find)
        names = _names_in(grouped or tuple(join.on for join in query.joins))
        known = target and target.declared
        if known and not grouped and (known.kind == "TABLE" or (self._entry.into and known.keys.columns)):
            # Such a query writes its key columns, or the keys of its input again.
            names += ["key", *_before_aliases(query, known.keys.names)]
        return names

    def _inputs(
        self, entry: CatalogueEntry, names: list[str]
    ) -> Iterator[tuple[str, TopicSource, list[str]]]:
        """Yield the name of each input that has times among the named columns, with its source and those times."""
        for node in sources_of(query_of(entry)) if names else ():
            source = self._context.planner.source(entry.query or "", node)
            times = [name for name, type in source.columns.items() if type.contains("TIMESTAMP")]
            if times := [name for name in times if spelled(name, names)]:
                yield node.name, source, times

    def _lost_in_keys(
        self, entry: CatalogueEntry, names: list[str], keyed: str | None = None
    ) -> Iterator[str]:
        """Yield the results of earlier queries that hold one of these times only in their keys, if it had a zone.

        `keyed` is such a result, if one has been passed on the way to `entry`.
        """
        for input, source, times in self._inputs(entry, names):
            if keyed and (first := next(source.records(), None)) and _has_zones(source, first, times):
                yield keyed
            earlier = self._context.catalogue.find(input)
            if earlier is None or not earlier.query:
                continue
            for name in times:
                lost_in = keyed if name in earlier.declared.value_names else earlier.name
                yield from self._lost_in_keys(earlier, _before_aliases(query_of(earlier), [name]), lost_in)

    def check(self, columns: Columns) -> None:
        """Check records that were read."""
        if self._untraced and len(columns):  # The earlier queries have had input by now.
            names, self._untraced = self._untraced, []
            with suppress(StreamlogError):  # Their inputs may have been deleted, or may be forbidden.
                if keyed := next(self._lost_in_keys(self._entry, names), None):
                    self._warn(
                        f"it selects times that have lost their zones in the keys of {keyed}", _CHAIN_REMEDY
                    )
        for source, names in self._watched:
            if source.name == columns.topic and columns.values and _has_zones(source, columns, names):
                self._watched = []
                self._warn(
                    f"the times of {columns.topic!r} lose their zones in the keys that it writes", _KEY_REMEDY
                )
                return

    def _warn(self, message: str, remedy: str) -> None:
        pitfalls.warn("query-drops-zones", f"query {self._entry.name}", message, count=0, remedy=remedy)


def _has_zones(source: TopicSource, part: Columns, names: list[str]) -> bool:
    """Return whether one of the named columns has a zone in the first record."""
    with marking_zones(), collecting():  # The query itself reports the values that cannot be decoded.
        return any(map(has_marks, source.block(part.between(0, 1), names).values()))


def _names_in(nodes: Any) -> list[str]:
    return [name.name for name in columns_in(nodes)]


def _before_aliases(query: syntax.Query, names: list[str], depth: int = 0) -> list[str]:
    """Replace the aliases among names with the columns that they select. `depth` SELECTs are skipped."""
    for select in [part for part in parts_of(query) if isinstance(part, syntax.Query)][depth:]:
        items = {item.alias.upper(): item for item in select.select if item.alias}
        names = [
            found
            for name in names
            for found in (_names_in(items[name.upper()]) if name.upper() in items else [name])
        ]
    return names
