"""Find the rules of earlier versions that a stored query has used, and explain what they have left behind."""

from __future__ import annotations

from collections.abc import Iterator
from decimal import Decimal
from typing import TYPE_CHECKING

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.columns.time_strings import is_time_string
from streamlog.sql.declared.traits import UUID, Traits
from streamlog.sql.functions.types import SYNONYMS
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.sql.persistent.planner import query_of, sources_of
from streamlog.sql.semantics import COMPARED_VALUES, SIMILAR_NAMES, TIME_STRING, Usage, earlier_rules

if TYPE_CHECKING:
    from streamlog.sql.context import Context
    from streamlog.sql.persistent.catalogue.entries import CatalogueEntry

_TYPES = ("DECIMAL", "DOUBLE", "ANY", "TIME", "TIMESTAMP")


def with_earlier_rules(context: Context, entry: CatalogueEntry) -> CatalogueEntry:
    """Return an entry that is not upgraded yet with its `earlier_rules`, and with only the key forms that it uses."""
    entry = context.planner.with_current_classes(entry)
    parts = list(parts_of(query_of(entry)))
    usage = Usage(parts, {*_column_kinds(context, entry, parts), *_constant_kinds(entry, parts)})
    has_uuid_join = usage.has(UUID) and usage.contains(syntax.Join, syntax.Subquery)
    forms = replace(entry.key_forms, has_raw_uuids=has_uuid_join)
    return replace(entry, key_forms=forms, earlier_rules=earlier_rules(entry.semantics_version, usage))


def explained(context: Context, entry: CatalogueEntry) -> list[str]:
    """Return the lines of EXPLAIN about the rows and keys that a query has from earlier rules."""
    if entry.is_outdated:
        entry = with_earlier_rules(context, entry)
    target = entry.target(context.catalogue.find)
    assert target is not None
    drop = f"DROP {target.declared.kind} {target.name} DELETE TOPIC, and create it again"
    lines = [
        f"  {name} is looked up, so its later changes are ignored"
        for name in sorted(context.planner.lookups(entry))
    ]
    if entry.options.is_earlier:
        lines += [
            "stored options: it keeps the semantics, lookups, column types and layout of an earlier release",
            "  a value that cannot be converted becomes NULL, and undeclared integers are divided as integers",
        ]
    if entry.earlier_rules:
        remedy = f"run REBUILD {entry.name}"
        if entry.into is not None or target.declared.kind == "STREAM":
            remedy = f"{drop}. REBUILD {entry.name} corrects only its state"
        lines.append(f"earlier rules: they can have affected its rows. To compute those again, {remedy}")
        lines += [f"  {rule}" for rule in entry.earlier_rules]
    if reason := context.planner.rejected_form(entry):
        lines.append(f"a new query of this form is rejected: {reason}")
    if forms := [name for name in entry.key_forms.names if name != "has_raw_uuids"]:
        lines.append(f"keys: they keep their first form ({', '.join(forms)}). To change that, {drop}")
    return lines


def _column_kinds(context: Context, entry: CatalogueEntry, parts: list[syntax.Node]) -> Iterator[str]:
    names = {part.name.upper() for part in parts if isinstance(part, syntax.Name)}
    queries = [part for part in parts if isinstance(part, syntax.Query)]
    has_star = any(isinstance(item.expression, syntax.Star) for query in queries for item in query.select)
    # Selecting a value does not compare it, and neither does grouping by it.
    compared = {
        name.name.upper()
        for part in parts
        if not isinstance(part, (syntax.Query, syntax.TableReference, syntax.Selected, syntax.Name))
        for name in parts_of(part.on if isinstance(part, syntax.Join) else part)
        if isinstance(name, syntax.Name)
    }
    are_renamed = len(queries) > 1 or any(query.order_by or query.having for query in queries)
    for node in sources_of(query_of(entry)):
        source = context.planner.stored_source(entry, node)
        traits = context.planner.traits(entry).of_source(node.name, source)
        used = [
            name for name in source.columns if name.upper() in names or (has_star and name in source.shown)
        ]
        if len({name.upper() for name in used}) < len(used):
            yield SIMILAR_NAMES
        for name in used:
            yield from (type for type in _TYPES if source.columns[name].contains(type))
            if source.columns[name].may_have_fractions:
                yield "DOUBLE"
            if (own := traits.field(name)) and (are_renamed or name.upper() in compared):
                yield from (COMPARED_VALUES, *_trait_kinds(own))


def _trait_kinds(traits: Traits) -> Iterator[str]:
    yield traits.kind
    for part in filter(None, [traits.element, *traits.fields.values()]):
        yield from _trait_kinds(part)


def _constant_kinds(entry: CatalogueEntry, parts: list[syntax.Node]) -> Iterator[str]:
    yield from (SYNONYMS.get(part.name, part.name) for part in parts if isinstance(part, syntax.Type))
    for value in [*entry.parameters, *(part.value for part in parts if isinstance(part, syntax.Literal))]:
        if isinstance(value, (float, Decimal)):
            yield "DOUBLE" if isinstance(value, float) else "DECIMAL"
        elif is_time_string(value):
            yield TIME_STRING
