"""Restate a catalogue entry of an earlier version of the rules, so that it means the same under the current ones.

This happens whenever the entry is loaded, also with `mode="r"`, and is idempotent. Its state is converted later, by
`persistent.upgrade`.
"""

from typing import Final

from streamlog.sql import syntax
from streamlog.sql.columns.plan import WINDOW_COLUMNS
from streamlog.sql.formats.inference import OVERRIDABLE
from streamlog.sql.lexer import quoted, words_of
from streamlog.sql.parsing.parser import parse
from streamlog.sql.parsing.tree_transforms import name_of, parts_of
from streamlog.sql.persistent.catalogue.actual_types import TRAITS, types_of_traits
from streamlog.sql.persistent.catalogue.key_forms import KeyForms
from streamlog.sql.persistent.catalogue.rules import KSQLDB
from streamlog.sql.persistent.catalogue.star_expansion import expanded
lazy from streamlog.sql.persistent.catalogue.entries import CatalogueEntry

_LAST_WITHOUT_KEY_FORMS: Final = 10


def restate(entry: CatalogueEntry) -> None:
    """Change an entry whose version is below the current one."""
    version = entry.semantics_version
    entry.actual_types = types_of_traits(entry.found.get(TRAITS))
    if version > _LAST_WITHOUT_KEY_FORMS:
        return
    entry.key_forms = KeyForms(is_plain=version == 1)
    if not entry.query:
        return
    entry.key_forms = KeyForms(
        is_plain=version == 1,
        has_raw_numbers=version == 1,
        has_timestamp_windows=version == 1,
        has_signed_zeros=version <= 2,
        has_quotes=version <= 2,
        has_raw_joins=version <= 2,
        has_raw_uuids=True,
    )
    if version <= 2:
        entry.query = _with_both_using_columns(entry.query)
    if version == 1:
        entry.rules = KSQLDB  # There was only the simple planner.
        entry.query = _with_window_bounds(entry.query, entry)
        entry.query = _with_renamed_fields(entry.query, entry)
        entry.found = {topic: _without_pseudo_columns(found) for topic, found in entry.found.items()}


def _without_pseudo_columns(found: str | dict[str, str]) -> str | dict[str, str]:
    """Remove the fields that would now take the place of `key`, `value` or `headers`."""
    if isinstance(found, str):
        return found
    return {name: type for name, type in found.items() if name.lower() not in OVERRIDABLE}


def _with_renamed_fields(text: str, entry: CatalogueEntry) -> str:
    """Refer to a field called `rowkey` or `rowvalue` by the name that it has now that a pseudo-column has its own."""
    fields = {name for found in entry.found.values() if isinstance(found, dict) for name in found}
    names = fields.intersection(("rowkey", "rowvalue"))
    words = [
        word for word in words_of(text) if word.kind in ("word", "quoted") and word.text.lower() in names
    ]
    return expanded(text, {(word.at, word.at + word.width): f"{word.text.lower()}_field" for word in words})


def _with_both_using_columns(text: str) -> str:
    """Write `*` as `a.*, b.*` in a join with USING, whose result has the column of each side."""
    stars = {}
    for query in parts_of(parse(text)[0]):
        if isinstance(query, syntax.Query) and any(join.using for join in query.joins):
            sources = [query.source, *(join.source for join in query.joins)]
            names = [each.alias or each.name or f"query_{number}" for number, each in enumerate(sources, 1)]
            for item in query.select:
                if isinstance(item.expression, syntax.Star) and item.expression.source is None:
                    stars[item.at, item.at + 1] = ", ".join(f"{quoted(name)}.*" for name in names)
    return expanded(text, stars)


def _with_window_bounds(text: str, entry: CatalogueEntry) -> str:
    """Select the bounds of the windows if the result has them, as the first queries did without asking for them."""
    (query,) = parse(text)
    assert isinstance(query, syntax.Query)
    if query.window is None or entry.create is None:
        return text
    selected = {(item.alias or name_of(item.expression, 0)).lower() for item in query.select}
    missing = [name for name in WINDOW_COLUMNS if name in entry.declared.order and name not in selected]
    if not missing:
        return text
    end = max(word.at for word in words_of(text) if word.upper == "FROM" and word.at < query.source.at)
    return f"{text[:end].rstrip()}, {', '.join(missing)} {text[end:]}"
