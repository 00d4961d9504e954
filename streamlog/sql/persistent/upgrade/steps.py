"""Upgrade a stored query before it runs, is replaced or is rebuilt.

Its state is converted in one transaction, and its entry is stored afterwards. If the process is killed in between,
the next attempt finds the marker of that transaction, and only stores the entry.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from msgspec.structs import replace

from streamlog.sql.persistent.catalogue.entries import CatalogueEntry, ConcurrentChangeError
from streamlog.sql.persistent.declared_targets import declared_target
from streamlog.sql.persistent.edits.rebuilding import StoredState
from streamlog.sql.persistent.planner import query_of
from streamlog.sql.persistent.upgrade.earlier_rules import with_earlier_rules
from streamlog.sql.persistent.upgrade.states import StateConverter
from streamlog.sql.semantics import LOST_ZONES, VERSION
from streamlog.streams.for_sql.deployment import note_outdated
from streamlog.streams.for_sql.running import Conversion, convert_state, is_converted

if TYPE_CHECKING:
    from streamlog.sql.context import Context


def upgraded(context: Context, entry: CatalogueEntry) -> CatalogueEntry:
    """Return a query's entry under the current rules, after converting its state if it had earlier ones."""
    if not entry.is_outdated or not entry.query:
        return entry
    cluster, version = context.cluster, str(VERSION)
    new = replace(with_earlier_rules(context, entry), semantics_version=VERSION)
    if new.into is None:
        pairs = zip(new.declared.types.items(), context.planner.query(new).columns.values(), strict=True)
        new.inferred_types = {name.upper(): str(type) for (name, old), type in pairs if str(type) != str(old)}
    state = StoredState(context, new)

    def is_done() -> bool:
        current = context.catalogue.find(entry.name)
        return current is None or not current.is_outdated or is_converted(cluster, entry.name, version)

    if state.program.topology.stores:
        # On Kafka, an earlier release may still run it.
        context.group(entry).wait_until_stopped(unless=is_done)
    if state.program.topology.stores and not is_done():
        changes_rows = any(rule != LOST_ZONES for rule in new.earlier_rules)
        if changes_rows and state.owns_table:  # A row that the old rules let in may never be retracted.
            note_outdated(state.program, cluster, state.program.topology.stores)
        conversion = Conversion(
            version,
            lambda: StoredState(context, new).program,
            StateConverter,
            changes_rows,
            may_recompute=state.owns_table and query_of(new).retention_ms is None,
            on_error=new.on_error or "skip",
        )
        convert_state(conversion)
    return _stored(context, entry, new)


def with_target_class(context: Context, entry: CatalogueEntry) -> CatalogueEntry:
    """Return a query's entry with the class of its topic, if that has been declared since the query was created."""
    if entry.target_class is not None:
        return entry
    declared = declared_target(context, entry.query or "", query_of(entry), context.planner.output(entry))
    if declared is None:
        return entry
    target = entry.target(context.catalogue.find)
    assert target is not None
    target_class = replace(declared.target_class(target.declared), keeps_keys=True)
    return _stored(context, entry, replace(entry, target_class=target_class))


def _stored(context: Context, old: CatalogueEntry, new: CatalogueEntry) -> CatalogueEntry:
    """Store an entry, unless another client has changed the old one. The caller notices that by its revision."""
    catalogue = context.catalogue
    with suppress(ConcurrentChangeError), catalogue.editing():
        if catalogue.find(old.name) == old:
            catalogue.put(old.name, new)
    return new
