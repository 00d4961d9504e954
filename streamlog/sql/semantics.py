"""The SQL rules that differ between releases. A stored definition keeps the rules that it was created with.

Its state, its keys and the types of its result were built with them, so changing one would corrupt a running query.
The catalogue stores only the version. To change a rule, name it here and enable it in the next release's instance.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from msgspec import Struct
from msgspec.structs import replace


class Semantics(Struct, frozen=True, eq=False):
    """The rules of one release. Test a rule by its name, never by the version."""

    version: int
    columns_hide_pseudo_columns: bool = False  # `key`, `value` and `headers`
    exact_literals: bool = False  # 7.95 is exact in arithmetic with a DECIMAL
    scaled_quotients: bool = False  # a DECIMAL quotient is rounded to the scale of its type
    precise_function_types: bool = False  # see `functions.registry`
    distinct_key_formats: bool = False  # JSON and DELIMITED differ from the default key format
    normalized_number_keys: bool = False  # 7.5 and 7.50 are one key, and so are -0.0 and 0.0
    windows_use_rowtime_column: bool = False
    applies_csv_types: bool = False
    nested_queries: bool = False  # without them, ORDER BY is ignored
    typed_date_arithmetic: bool = False  # DATE + INTERVAL is a DATE or a TIMESTAMP instead of ANY
    copies_json_values: bool = False  # values that a query does not change keep their bytes
    unquoted_undeclared_keys: bool = False  # for dates, times and decimals, as if they were declared
    normalized_nested_zeros: bool = False  # -0.0 within an ARRAY, MAP or STRUCT is the same key as 0.0
    converts_join_keys: bool = False  # where equal values of ANY or of nested types are spelled differently
    names_keep_case: bool = False  # columns whose names differ only in case are distinct
    timestampdiff_counts_complete_units: bool = False  # instead of the boundaries between units
    exact_float_aggregates: bool = False  # sums and moving statistics over a table are rounded only once
    aggregates_keep_scale: bool = False  # over a stream, decimals are not padded to the scale of their type
    distinct_keeps_null: bool = False
    nan_equals_nan: bool = False
    star_merges_using_columns: bool = False
    date_range_needs_interval: bool = False  # otherwise a number in RANGE counts milliseconds
    scaled_decimal_parameters: bool = False  # a Decimal has the precision and scale of the same literal
    compares_time_strings: bool = False  # see `columns.time_strings`
    keeps_zones: bool = False  # see `functions.zone_marks`
    typed_group_values: bool = False  # a grouping value that the state holds as a string regains its type
    divides_integers_as_decimals: bool = False  # if their type is DECIMAL, as in COALESCE(price, 1) / 4
    rounds_near_halves: bool = False  # ROUND takes the DOUBLE 0.11499999999999999 for 0.115
    versioned_lookups: bool = False  # FOR SYSTEM_TIME AS OF gives a late record the row of its time
    compares_declared_values: bool = False  # UUIDs, durations and decimals; see `declared`
    having_deletes_only_results: bool = False  # no tombstone for a group that was not in the result


VERSION_1: Final = Semantics(1)
VERSION_2: Final = replace(
    VERSION_1,
    version=2,
    columns_hide_pseudo_columns=True,
    exact_literals=True,
    scaled_quotients=True,
    precise_function_types=True,
    distinct_key_formats=True,
    normalized_number_keys=True,
    windows_use_rowtime_column=True,
    applies_csv_types=True,
    nested_queries=True,
)
VERSION_8: Final = replace(
    VERSION_2,
    version=8,
    typed_date_arithmetic=True,
    copies_json_values=True,
    unquoted_undeclared_keys=True,
    normalized_nested_zeros=True,
    converts_join_keys=True,
    names_keep_case=True,
    timestampdiff_counts_complete_units=True,
    exact_float_aggregates=True,
    aggregates_keep_scale=True,
    distinct_keeps_null=True,
    nan_equals_nan=True,
    star_merges_using_columns=True,
    date_range_needs_interval=True,
    scaled_decimal_parameters=True,
)
VERSION_9: Final = replace(VERSION_8, version=9, compares_time_strings=True)
VERSION_10: Final = replace(
    VERSION_9,
    version=10,
    keeps_zones=True,
    typed_group_values=True,
    divides_integers_as_decimals=True,
    rounds_near_halves=True,
)
VERSION_11: Final = replace(
    VERSION_10,
    version=11,
    versioned_lookups=True,
    compares_declared_values=True,
    having_deletes_only_results=True,
)
RELEASED: Final = {
    semantics.version: semantics
    for semantics in (VERSION_1, VERSION_2, VERSION_8, VERSION_9, VERSION_10, VERSION_11)
}
SEMANTICS: Final = VERSION_11
"""The rules for new definitions, and for queries that are not stored."""
_outdated: Final[ContextVar[list[str] | None]] = ContextVar("streamlog.sql.outdated", default=None)


def note_outdated(effect: str) -> None:
    """Note that the query being planned keeps a rule that can make its result wrong, and describe the effect."""
    if (effects := _outdated.get()) is not None and effect not in effects:
        effects.append(effect)


@contextmanager
def noting_outdated() -> Iterator[list[str]]:
    """Collect the effects that the current thread notes."""
    effects: list[str] = []
    token = _outdated.set(effects)
    try:
        yield effects
    finally:
        _outdated.reset(token)
