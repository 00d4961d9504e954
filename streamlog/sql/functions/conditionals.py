"""SQL functions that choose one of their arguments. All of them accept NULL."""

from typing import Final

from streamlog.sql.functions.signatures import Definitions, first_type
from streamlog.sql.functions.types import INTEGER, common
from streamlog.sql.typedefs import SqlValue
lazy from streamlog.sql.functions.operators import OPERATORS


def _elt(number: int | None, *values: SqlValue) -> SqlValue:
    return values[number - 1] if number is not None and 0 < number <= len(values) else None


def _field(wanted: SqlValue, *values: SqlValue) -> int:
    return 0 if wanted is None or wanted not in values else values.index(wanted) + 1


def _null_if(value: SqlValue, other: SqlValue) -> SqlValue:
    return None if value is None or (other is not None and OPERATORS["="](value, other)) else value


NULL_AWARE: Final[Definitions] = {
    "ELT": (_elt, lambda types: common(types[1:])),
    "FIELD": (_field, INTEGER),
    "AS_VALUE": (lambda value: value, first_type),
    "COALESCE": (lambda *values: next((value for value in values if value is not None), None), common),
    "IFNULL": (lambda value, other=None: other if value is None else value, common),
    "IF": (lambda test, value, other=None: value if test is True else other, lambda types: common(types[1:])),
    "NULLIF": (_null_if, first_type),
}
