"""SQL aggregate functions, built on those of `streams` and shared by pull and persistent queries.

Aggregates ignore NULL, except for COUNT(*) and those called with FALSE for `ignoreNulls`. For empty input,
counts are 0, collections are empty, and all other aggregates are NULL.
"""

from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from streamlog.errors import SqlError
from streamlog.sql.functions import accumulators
from streamlog.sql.functions.identity import unique
from streamlog.sql.functions.registry import wrong_argument_count
from streamlog.sql.functions.signatures import TypeRule, first_type
from streamlog.sql.functions.types import (
    BIGINT,
    BOOLEAN,
    DECIMAL,
    DIGITS_MAX,
    DOUBLE,
    STRING,
    UNKNOWN,
    SqlType,
    unbounded,
)
from streamlog.sql.typedefs import Column, SqlValue
from streamlog.streams.for_sql.aggregates import (
    Aggregate,
    average,
    collect,
    count,
    first,
    last,
    max_,
    min_,
    sum_,
)
from streamlog.streams.for_sql.rows import col
lazy from streamlog.sql.functions.fitting import fitted


class SqlAggregate(msgspec.Struct, frozen=True):
    """The definition of a SQL aggregate function.

    The column arguments come first. Any further arguments are constants, such as the 3 in `TOPK(ms, 3)`.
    """

    make: Callable[..., Aggregate]
    """A factory that takes a selector and the constants."""
    returns: SqlType | TypeRule
    of_nothing: SqlValue = None
    columns: int = 1
    constants: int = 0
    """The maximum number of constant arguments."""
    needs_constant: bool = False
    takes_numbers: bool = False
    compares: bool = False
    """Whether the aggregate orders its values, which requires them to have comparable types."""
    constant: Callable[[SqlValue], bool] = lambda value: type(value) is int and value > 0
    """A predicate that validates a constant argument."""
    example: str = "a positive integer, such as 3"
    name: str = ""
    for_tables: Callable[..., Aggregate] | None = None
    """A factory like `make` whose aggregate can retract rows, if the one from `make` cannot."""
    variant: Callable[[Sequence[SqlType], Sequence[SqlValue]], SqlAggregate | None] = (
        lambda types, constants: None
    )
    """A function that returns another definition for certain argument types and constants, or else None."""

    def for_call(self, types: Sequence[SqlType], constants: Sequence[SqlValue]) -> SqlAggregate:
        """Return the definition to use for columns of these types and for these constant arguments."""
        found = self.variant(types, constants)
        return self if found is None else replace(found, name=self.name)

    def mistake(self, name: str, count: int) -> str | None:
        """Return an error message if `count` is not a valid number of arguments, or else None."""
        least = self.columns + self.needs_constant
        return wrong_argument_count(name, least, self.columns + self.constants, count)


_NUMBERS: Final[set[type]] = {int, float, Decimal, type(None)}


def numbers_only(column: Column, expected: SqlType = UNKNOWN) -> list[SqlValue]:
    """Return the values for a numeric aggregate; see `fitting` for those of other types. TRUE becomes 1.

    DECIMAL values in a DOUBLE column are converted to floats, because Python cannot add the two types.
    """
    kinds = set(map(type, column))
    if not kinds <= _NUMBERS:
        wanted = expected if expected.is_number else DECIMAL if Decimal in kinds else DOUBLE
        user = "the argument of a numeric aggregate"
        column = [int(value) if type(value) is bool else fitted(value, wanted, user) for value in column]
        kinds = set(map(type, column))
    if Decimal in kinds and (float in kinds or expected.name == "DOUBLE"):
        column = [float(value) if isinstance(value, Decimal) else value for value in column]
    return column if isinstance(column, list) else list(column)


def _sum_type(types: Sequence[SqlType]) -> SqlType:
    """Return a result type that is wide enough for the sum of many values."""
    type = types[0]
    if type.name == "DECIMAL" and type.precision is not None:
        return SqlType("DECIMAL", precision=max(DIGITS_MAX, type.precision), scale=type.scale)
    return BIGINT if type.name == "BOOLEAN" else unbounded(type)


def _list(types: Sequence[SqlType]) -> SqlType:
    return SqlType("ARRAY", first_type(types))


def _one_or_list(types: Sequence[SqlType]) -> SqlType:
    return first_type(types) if set(types[1:]) <= {BOOLEAN} else _list(types)


def _numeric(
    make: Callable[..., Aggregate], for_decimals: Callable[..., Aggregate], returns: Any
) -> SqlAggregate:
    """Define an aggregate of numbers that has an exact implementation for DECIMAL."""
    exact = SqlAggregate(for_decimals, returns, takes_numbers=True)
    return replace(exact, make=make, variant=lambda types, _: exact if types[0].name == "DECIMAL" else None)


def _with_durations(numeric: SqlAggregate, is_average: bool) -> SqlAggregate:
    """Extend SUM or AVG to INTERVAL."""
    durations = SqlAggregate(lambda of: accumulators.DurationTotal(of, is_average), first_type, compares=True)
    return replace(
        numeric,
        variant=lambda types, given: (
            durations if types[0].name == "INTERVAL" else numeric.variant(types, given)
        ),
    )


def _of_distinct(make: Callable[..., Aggregate]) -> Callable[..., Aggregate]:
    return lambda of: accumulators.OfDistinct(of, make(of))


def _extreme(make: Callable[..., Aggregate], for_doubles: Callable[..., Aggregate]) -> SqlAggregate:
    doubles = SqlAggregate(for_doubles, first_type, compares=True)
    return replace(
        doubles, make=make, variant=lambda types, _: doubles if types[0].name == "DOUBLE" else None
    )


def _statistic(make: Callable[..., Aggregate], columns: int = 1) -> SqlAggregate:
    def for_tables(of: Any) -> Aggregate:
        return accumulators.RetractableMoments(of, make(of))

    return SqlAggregate(make, DOUBLE, columns=columns, takes_numbers=True, for_tables=for_tables)


def _sequence(
    name: str,
    single: Callable[..., Aggregate] | None,
    several: Callable[..., Aggregate],
    keep: Callable[[list[Any], Any], list[Any]],
    for_tables: Callable[..., Aggregate] | None = None,
) -> SqlAggregate:
    """Define an aggregate with the optional arguments `limit` and `ignoreNulls`.

    Args:
        name: The name in stored state, if NULL is kept.
        single: The aggregate without a limit, if its result is a single value instead of an array.
        several: A factory that takes a selector and the limit, which may be None.
        keep: A function that selects the values to keep from a list, given the limit.
        for_tables: The aggregate for a table, if there is no limit and NULL is ignored.
    """
    empty: list[Any] | None = None if single else []

    def variant(types: Sequence[SqlType], constants: Sequence[Any]) -> SqlAggregate:
        if len(constants) == 2 and list(map(type, constants)) != [int, bool]:
            raise SqlError(
                "the optional arguments are a limit and then ignoreNulls, as in (column, 3, FALSE)"
            )
        limit = next((constant for constant in constants if type(constant) is int), None)
        is_list = single is None or limit is not None

        def make(of: Any, *_: Any) -> Aggregate:
            if False in constants:
                return accumulators.WithNulls(
                    of, name, lambda values: keep(values, limit if is_list else 1), is_list
                )
            return several(of, limit) if single is None or is_list else single(of)

        retracts = limit is None and False not in constants
        return SqlAggregate(
            make, _list if is_list else first_type, empty, for_tables=for_tables if retracts else None
        )

    return SqlAggregate(
        lambda of, *constants: variant((), constants).make(of),
        _list if single is None else _one_or_list,
        empty,
        constants=2,
        constant=lambda value: isinstance(value, bool) or (type(value) is int and value > 0),
        example="a positive integer, or TRUE or FALSE for ignoreNulls",
        variant=variant,
        for_tables=for_tables,
    )


def _top_rows(types: Sequence[SqlType], constants: Sequence[Any]) -> SqlAggregate | None:
    """Return the form of TOPK with several columns, which the parser has combined into a struct."""
    fields = types[0].fields
    if not fields or fields[0][0] != "sort_col" or fields[0][1].name in ("STRUCT", "MAP"):
        return None
    return SqlAggregate(
        lambda of, limit=1: accumulators.TopRows(of, limit, fields[0][1]), _list, [], constants=1
    )


_PART: Final[Any] = {
    "constants": 1,
    "needs_constant": True,
    "constant": lambda part: isinstance(part, (int, float)) and 0 <= part <= 1,
    "example": "a fraction from 0 to 1, such as 0.95",
}
_BY: Final[Any] = {"constants": 1, "constant": lambda by: isinstance(by, str), "example": "a string"}
COUNT_ROWS: Final = SqlAggregate(lambda of: count(), BIGINT, 0, columns=0)
AGGREGATES: Final[dict[str, SqlAggregate]] = {
    "COUNT": SqlAggregate(accumulators.CountValues, BIGINT, 0),
    "COUNT_IF": SqlAggregate(sum_, BIGINT, 0, takes_numbers=True),
    "SUM": _with_durations(_numeric(sum_, accumulators.DecimalSum, _sum_type), is_average=False),
    "AVG": _with_durations(_numeric(average, accumulators.DecimalAverage, DOUBLE), is_average=True),
    "MIN": _extreme(min_, accumulators.DoubleMin),
    "MAX": _extreme(max_, accumulators.DoubleMax),
    "COUNT_DISTINCT": SqlAggregate(accumulators.CountDistinct, BIGINT, 0),
    "SUM_DISTINCT": _numeric(_of_distinct(sum_), _of_distinct(accumulators.DecimalSum), _sum_type),
    "AVG_DISTINCT": _numeric(_of_distinct(average), _of_distinct(accumulators.DecimalAverage), DOUBLE),
    "COLLECT_LIST": _sequence(
        "collect",
        None,
        collect,
        lambda values, limit: values[:limit],
        lambda of, *_: accumulators.RetractableList(of),
    ),
    "COLLECT_SET": _sequence(
        "distinct", None, accumulators.Distinct, lambda values, limit: unique(values)[:limit]
    ),
    "EARLIEST_BY_OFFSET": _sequence("first", first, collect, lambda values, limit: values[:limit]),
    "LATEST_BY_OFFSET": _sequence("last", last, accumulators.Latest, lambda values, limit: values[-limit:]),
    "TOPK": SqlAggregate(
        lambda of, limit=1: accumulators.Top(of, limit, False),
        _list,
        [],
        constants=1,
        compares=True,
        variant=_top_rows,
    ),
    "TOPKDISTINCT": SqlAggregate(
        lambda of, limit=1: accumulators.Top(of, limit, True), _list, [], constants=1, compares=True
    ),
    "HISTOGRAM": SqlAggregate(accumulators.Histogram, SqlType("MAP", BIGINT), {}),
    "STDDEV_SAMP": _statistic(accumulators.Deviation),
    "CORRELATION": _statistic(accumulators.Correlation, columns=2),
    # Aggregates from other SQL dialects.
    "VARIANCE": _statistic(accumulators.Variance),
    "VAR_POP": _statistic(accumulators.PopulationVariance),
    "STDDEV_POP": _statistic(accumulators.PopulationDeviation),
    "BOOL_AND": SqlAggregate(accumulators.AllTrue, BOOLEAN, takes_numbers=True),
    "BOOL_OR": SqlAggregate(accumulators.AnyTrue, BOOLEAN, takes_numbers=True),
    "MEDIAN": SqlAggregate(lambda of: accumulators.Percentile(of, 0.5), DOUBLE, takes_numbers=True),
    "PERCENTILE": SqlAggregate(accumulators.Percentile, DOUBLE, takes_numbers=True, **_PART),
    "PERCENTILE_DISC": SqlAggregate(
        lambda of, part: accumulators.Percentile(of, part, True), first_type, compares=True, **_PART
    ),
    "MODE": SqlAggregate(accumulators.Mode, first_type),
    "ARG_MAX": SqlAggregate(lambda of: accumulators.ValueAt(of, max), first_type, columns=2),
    "ARG_MIN": SqlAggregate(lambda of: accumulators.ValueAt(of, min), first_type, columns=2),
    "STRING_AGG": SqlAggregate(accumulators.JoinedStrings, STRING, **_BY),
    "STRING_AGG_DISTINCT": SqlAggregate(
        lambda of, by=",": accumulators.OfDistinct(of, accumulators.JoinedStrings(of, by)), STRING, **_BY
    ),
}
AGGREGATES.update({name: replace(about, name=name) for name, about in AGGREGATES.items()})
AGGREGATES.update(
    (other, AGGREGATES[name])
    for other, name in (
        ("STDDEV", "STDDEV_SAMP"), ("VAR_SAMP", "VARIANCE"), ("CORR", "CORRELATION"), ("MEAN", "AVG"),
        ("PERCENTILE_CONT", "PERCENTILE"), ("QUANTILE_CONT", "PERCENTILE"), ("QUANTILE", "PERCENTILE_DISC"),
        ("QUANTILE_DISC", "PERCENTILE_DISC"),
        ("MAX_BY", "ARG_MAX"), ("MIN_BY", "ARG_MIN"), ("ARRAY_AGG", "COLLECT_LIST"),
        ("APPROX_COUNT_DISTINCT", "COUNT_DISTINCT"), ("FIRST", "EARLIEST_BY_OFFSET"), ("LAST", "LATEST_BY_OFFSET"),
        ("ANY_VALUE", "EARLIEST_BY_OFFSET"), ("GROUP_CONCAT", "STRING_AGG"),
        ("LISTAGG", "STRING_AGG"), ("STDDEV_SAMPLE", "STDDEV_SAMP"),
    )
)  # fmt: skip
IN_ROW_ORDER: Final = (
    "COLLECT_LIST", "COLLECT_SET", "STRING_AGG", "STRING_AGG_DISTINCT", "EARLIEST_BY_OFFSET", "LATEST_BY_OFFSET",
)  # fmt: skip
"""The aggregates whose results show the order of their rows."""

__all__ = ["AGGREGATES", "COUNT_ROWS", "IN_ROW_ORDER", "SqlAggregate", "col", "numbers_only"]
