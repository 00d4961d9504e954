"""The rules for the keys of joins that both planners share."""

from collections.abc import Callable
from operator import itemgetter
from typing import Final

from streamlog.sql import syntax
from streamlog.sql.columns.plan import WINDOW_COLUMNS
from streamlog.sql.functions.types import ANY, MOMENTS, SqlType
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import columns_in, parts_of
from streamlog.sql.persistent.catalogue.key_forms import KeyForms
from streamlog.sql.persistent.catalogue.keys import has_any_scale

MIRRORED_KINDS: Final = {"INNER": "INNER", "LEFT": "RIGHT", "RIGHT": "LEFT", "FULL": "FULL"}


def have_equal_keys(left: SqlType, right: SqlType, forms: KeyForms, table: str | None) -> bool:
    """Return whether equal values of two types serialize to equal keys. 7 and 7.0 do not, nor do 7.5 and 7.50.

    If the right type is that of a table's key, `table` is its topic. A key of type ANY has the bytes that its writer
    chose, so only a query of 0.4.0 looks a fraction up in it, as INSERT would write that value.
    """
    if table is not None and right.name == ANY and not _have_equal_keys(left, right):
        return forms.is_earlier or left.name == "BYTES"
    if forms.has_raw_numbers and left.name == right.name:
        return True
    if compares_decimal_text(left, right) and not forms.is_earlier:
        return False
    if _has_other_spellings(left, right, is_lookup=table is not None) and not forms.has_raw_text:
        return False
    return _have_equal_keys(left, right, not forms.has_raw_joins)


def _has_other_spellings(left: SqlType, right: SqlType, is_lookup: bool) -> bool:
    """Return whether a string is compared with a time or a DOUBLE, whose key is only one of its spellings."""
    if is_lookup and left.name == "DATE":
        return False  # A table can only be searched for one spelling, and that of a date is the usual one.
    names = {left.name, right.name}
    is_text = "STRING" in names or (ANY in names and not is_lookup)
    return is_text and not names.isdisjoint((*MOMENTS, "DOUBLE"))


def compares_decimal_text(left: SqlType, right: SqlType) -> bool:
    """Return whether a string is compared with a decimal that has no scale, and so has no trailing zeros in a key."""
    return {left.name, right.name} == {"STRING", "DECIMAL"} and (has_any_scale(left) or has_any_scale(right))


def _have_equal_keys(left: SqlType, right: SqlType, is_strict: bool = True) -> bool:
    names = {"BIGINT" if type.name == "INTEGER" else type.name for type in (left, right)}
    if is_strict and ANY in names and not names.isdisjoint(("DOUBLE", "DECIMAL", "BYTES")):
        return False  # As ANY, 7.0 is serialized as 7 and bytes as base64.
    if len(names) == 1:
        pairs = zip(_inner_types(left), _inner_types(right), strict=False) if is_strict else ()
        return left.scale == right.scale and all(_have_equal_keys(*pair) for pair in pairs)
    return ANY in names or ("STRING" in names and (left.is_from_text or right.is_from_text))


def _inner_types(type: SqlType) -> list[SqlType]:
    return [type.element] if type.element else [field for _, field in sorted(type.fields, key=itemgetter(0))]


def check_windowed_keys(
    text: str, statement: syntax.Query, has_windows: Callable[[syntax.TableReference], bool]
) -> None:
    """Raise SqlError if streams with windowed keys are joined without a condition on their windows.

    ksqlDB matches only records of the same window, while a pull query matches what the conditions say.
    """
    for query in parts_of(statement):
        if not isinstance(query, syntax.Query):
            continue
        conditions = (*(join.on for join in query.joins), query.where)
        compared = {
            (name.source or "").upper()
            for name in columns_in(conditions)
            if name.name.lower() in WINDOW_COLUMNS
        }
        windowed = list(filter(has_windows, [query.source, *(join.source for join in query.joins)]))
        for source in windowed[1:]:
            first, alias = windowed[0].alias or windowed[0].name, source.alias or source.name
            if alias.upper() not in compared:
                message = (
                    f"{first} and {alias} have windows in their keys; add AND {first}.windowstart = "
                    f"{alias}.windowstart AND {first}.windowend = {alias}.windowend to ON, as ksqlDB implies, or "
                    "write WITH (semantics='standard') to match records of any windows"
                )
                raise error_at(text, source.at, source.width, message)
