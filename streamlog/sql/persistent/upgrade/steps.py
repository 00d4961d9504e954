"""Upgrade a stored query before it runs, is replaced or is rebuilt.

Its state is converted in one transaction, and its entry is stored afterwards. If the process is killed in between,
the next attempt finds the marker of that transaction, and only stores the entry.
"""

from contextlib import suppress

from msgspec.structs import replace

from streamlog.sql.functions.held_types import holding
from streamlog.sql.functions.types import TEMPORAL
from streamlog.sql.persistent.catalogue.actual_types import ACTUAL_TYPES, TRAITS, result_types
from streamlog.sql.persistent.catalogue.entries import CatalogueEntry, ConcurrentChangeError, csv_keys_of
from streamlog.sql.persistent.declared_targets import declared_target
from streamlog.sql.persistent.edits.rebuilding import StoredState
from streamlog.sql.persistent.planner import query_of
from streamlog.sql.persistent.upgrade.earlier_rules import with_earlier_rules
from streamlog.sql.persistent.upgrade.states import StateConverter
from streamlog.sql.semantics import NAIVE_KEYS, VERSION, changes_results
from streamlog.streams.for_sql.deployment import note_outdated
from streamlog.streams.for_sql.running import Conversion, convert_state, is_converted
lazy from streamlog.sql.context import Context


def upgraded(context: Context, entry: CatalogueEntry) -> CatalogueEntry:
    """Return a query's entry under the current rules, after converting its state if it had earlier ones."""
    if not entry.is_outdated or not entry.query:
        return entry
    cluster, version = context.cluster, str(VERSION)
    new = with_result_types(context, replace(with_earlier_rules(context, entry), semantics_version=VERSION))
    state = StoredState(context, new)

    def is_done() -> bool:
        current = context.catalogue.find(entry.name)
        return current is None or not current.is_outdated or is_converted(cluster, entry.name, version)

    if state.program.topology.stores:
        # On Kafka, an earlier release may still run it.
        context.group(entry).wait_until_stopped(unless=is_done)
    if state.program.topology.stores and not is_done():
        changes_rows = any(
            changes_results(rule) for rule in new.earlier_rules if rule not in entry.earlier_rules
        )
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


def without_earlier_rules(context: Context, entry: CatalogueEntry) -> CatalogueEntry:
    """Return the entry with which a query is rebuilt."""
    new = replace(
        entry,
        key_forms=replace(entry.key_forms, has_raw_uuids=False),
        options=replace(entry.options, reads_text=False),
        found={key: value for key, value in entry.found.items() if not key.endswith((TRAITS, ACTUAL_TYPES))},
        earlier_rules=[],
    )
    if entry.create is not None and NAIVE_KEYS in entry.earlier_rules and entry.declared.key_in_value is None:
        new.create = f"{entry.create.removesuffix(')')}, key_in_value=True)"  # as `create_text` writes it
    if not entry.options.reads_text and not entry.earlier_rules:
        return replace(entry, key_forms=new.key_forms)
    new.found |= {
        key: value for key, value in context.planner.query(new).found.items() if key.endswith(ACTUAL_TYPES)
    }
    return with_result_types(context, new)


def with_result_types(context: Context, entry: CatalogueEntry) -> CatalogueEntry:
    """Return an entry with the types that its query now computes, where they differ from those of its declaration."""
    if entry.into is not None:
        return entry
    declared = entry.declared.types
    columns = dict(zip(declared, context.planner.query(entry).columns.values(), strict=True))
    others = {name.upper(): str(type) for name, type in columns.items() if str(type) != str(declared[name])}
    # A column that was declared for strings keeps that declaration, because other queries may read it so.
    actual = result_types(columns)
    if not entry.options.reads_text:
        actual |= {
            name: type
            for name, type in columns.items()
            if type.contains("INTERVAL", "DECIMAL", *TEMPORAL)
            and holding(declared[name], type) != declared[name]
        }
    return replace(
        entry, inferred_types=others, csv_keys=csv_keys_of(entry.declared, columns), actual_types=actual
    )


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
