"""The functions and operators of queries that were stored with the first version of the SQL rules.

The state of such a query has keys in these spellings, and its result has columns of these types. With today's
spellings, `GROUP BY price / 3` would start a second group for each existing one.
"""

from __future__ import annotations

from decimal import Context
from typing import Final

from streamlog.sql.functions.signatures import TypeRule, first_type
from streamlog.sql.functions.types import BIGINT, SqlType
from streamlog.sql.typedefs import SqlValue

_QUOTIENT_DIGITS: Final = 28

RESULT_TYPES: Final[dict[str, TypeRule]] = {
    "ROUND": lambda types: BIGINT if len(types) == 1 else types[0],
    **dict.fromkeys(("CEIL", "FLOOR", "REMAINDER"), first_type),
    "ENTRIES": lambda types: SqlType("ARRAY"),
    "AS_MAP": lambda types: SqlType("MAP"),
}
"""The result types that differ from today's."""


def divide_decimals(left: SqlValue, right: SqlValue, type: SqlType) -> SqlValue:
    """Divide exact numbers, without rounding or padding the quotient to the scale of its type."""
    return Context(prec=_QUOTIENT_DIGITS).divide(left, right) if right else None
