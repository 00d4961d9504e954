"""Find the rules of earlier versions that a stored query has used, and explain what they have left behind."""

from collections.abc import Iterator
from decimal import Decimal
from functools import partial

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.columns.time_strings import is_time_string
from streamlog.sql.functions.fitting import may_be_other_number
from streamlog.sql.functions.held_types import UUIDS
from streamlog.sql.functions.registry import built_in_name
from streamlog.sql.functions.time_functions import TIME_ARGUMENTS
from streamlog.sql.functions.types import SYNONYMS
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.sql.persistent.catalogue.key_zones import has_zones, names_in_keys
from streamlog.sql.persistent.planner import query_of, sources_of
from streamlog.sql.semantics import (
    COMPARED_VALUES,
    CSV_INTEGER,
    HELD_VALUES,
    INFERRED_TIME,
    SIMILAR_NAMES,
    TIME_STRING,
    WIDENED,
    ZONED_KEY,
    Usage,
    earlier_rules,
)
lazy from streamlog.sql.context import Context
lazy from streamlog.sql.persistent.catalogue.entries import CatalogueEntry

_TYPES = ("DECIMAL", "DOUBLE", "ANY", "TIME", "TIMESTAMP")
_UUID = "UUID"
_LAST_WITHOUT_DURATIONS = 10


def with_earlier_rules(context: Context, entry: CatalogueEntry) -> CatalogueEntry:
    """Return an entry that is not upgraded yet with its `earlier_rules`, and with only the key forms that it uses."""
    if entry.semantics_version <= _LAST_WITHOUT_DURATIONS:
        entry = context.planner.with_current_classes(entry)
    parts = list(parts_of(query_of(entry)))
    kinds = {
        *_column_kinds(context, entry, parts),
        *_constant_kinds(entry, parts),
        *_key_kinds(context, entry),
    }
    usage = Usage(parts, kinds, entry.is_strict)
    has_uuid_join = usage.has(_UUID) and usage.contains(syntax.Join, syntax.Subquery)
    forms = replace(entry.key_forms, has_raw_uuids=entry.key_forms.has_raw_uuids and has_uuid_join)
    rules = [*entry.earlier_rules, *earlier_rules(entry.semantics_version, usage)]
    return replace(entry, key_forms=forms, earlier_rules=rules)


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
    has_times = any(
        isinstance(part, syntax.Call) and built_in_name(part.name) in TIME_ARGUMENTS for part in parts
    )
    are_renamed = len(queries) > 1 or any(query.order_by or query.having for query in queries)
    for node in sources_of(query_of(entry)):
        source = context.planner.stored_source(entry, node)
        used = [
            name for name in source.columns if name.upper() in names or (has_star and name in source.shown)
        ]
        if len({name.upper() for name in used}) < len(used):
            yield SIMILAR_NAMES
        for name in used:
            yield from (type for type in _TYPES if source.columns[name].contains(type))
            if source.columns[name].may_have_fractions:
                yield "DOUBLE"
            if has_times and may_be_other_number(source.columns[name]):
                yield INFERRED_TIME
            if source.columns[name].is_csv_number:
                yield CSV_INTEGER
                if source.has_become_text(name):
                    yield WIDENED
            held = source.columns[name].mapped(lambda part: part.holds or part)
            if any(held.contains(type.name) for type in UUIDS):
                yield from (COMPARED_VALUES, _UUID) if are_renamed or name.upper() in compared else ()
            elif held != source.columns[name]:
                yield HELD_VALUES
                yield from (COMPARED_VALUES,) if are_renamed or name.upper() in compared else ()


def _key_kinds(context: Context, entry: CatalogueEntry) -> Iterator[str]:
    if entry.create is None or entry.target_class is not None:
        return
    known, query = entry.declared, query_of(entry)
    times = [name for name, type in known.keys.columns if type.name == "TIMESTAMP"]
    if times and known.key_in_value is None and known.value_format == "JSON" and known.is_wrapped:
        sources = partial(map, partial(context.planner.stored_source, entry), sources_of(query))
        if has_zones(sources, names_in_keys(query, times)):
            yield ZONED_KEY


def _constant_kinds(entry: CatalogueEntry, parts: list[syntax.Node]) -> Iterator[str]:
    yield from (SYNONYMS.get(part.name, part.name) for part in parts if isinstance(part, syntax.Type))
    for value in [*entry.parameters, *(part.value for part in parts if isinstance(part, syntax.Literal))]:
        if isinstance(value, (float, Decimal)):
            yield "DOUBLE" if isinstance(value, float) else "DECIMAL"
        elif is_time_string(value):
            yield TIME_STRING
