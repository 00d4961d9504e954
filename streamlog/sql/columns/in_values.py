"""The right side of IN as a hash table, so that the cost for each row does not depend on its length."""

from collections.abc import Iterable
from datetime import time, timedelta
from decimal import Decimal
from typing import Any, Final

from streamlog.dates import date, datetime
from streamlog.sql.functions.types import UNKNOWN, SqlType
from streamlog.sql.functions.uuids import standard_uuids
from streamlog.sql.typedefs import SqlValue
lazy from streamlog.sql.functions.operators import is_in

_SAME_EQUALITY: Final[dict[type, tuple[type, ...]]] = {
    int: (int, float, Decimal),
    float: (int, float),
    Decimal: (int, Decimal),
    **{kind: (kind,) for kind in (str, bytes, bool, date, datetime, time, timedelta)},
}
"""For each type, the types for which Python's equality with it is also SQL's."""


class InValues:
    """The constant values on the right of IN."""

    def __init__(self, values: Iterable[SqlValue], column: SqlType = UNKNOWN) -> None:
        self.type = column
        """The type of the subquery that the values come from."""
        by_type: dict[type, list[Any]] = {}
        for value in values:
            by_type.setdefault(type(value), []).append(value)
        self._has_null = by_type.pop(type(None), None) is not None
        self._by_type = {
            kind: list(dict.fromkeys(some)) if kind in _SAME_EQUALITY else some
            for kind, some in by_type.items()
        }
        self._lookups: dict[type, tuple[frozenset[Any], list[Any]]] = {}

    def with_standard_uuids(self) -> InValues:
        """Return the same values with the standard spelling of each UUID."""
        return InValues([*standard_uuids(self.values), *[None] * self._has_null], self.type)

    @property
    def values(self) -> list[SqlValue]:
        """The values other than NULL."""
        return [value for some in self._by_type.values() for value in some]

    @property
    def examples(self) -> list[SqlValue]:
        """One value of each type, for type checking."""
        return [some[0] for some in self._by_type.values()]

    def contains(self, value: SqlValue, is_not: bool) -> bool | None:
        """Evaluate `value [NOT] IN (...)`."""
        if value is None:
            return None if self._by_type or self._has_null else is_not
        hashed, others = self._lookups.get(type(value)) or self._lookup(type(value))
        if value != value:  # NaN
            others = self.values
        if (hashed and value in hashed) or (others and is_in(value, others, False)):
            return not is_not
        return None if self._has_null else is_not

    def _lookup(self, kind: type) -> tuple[frozenset[Any], list[Any]]:
        """Split the values into those that can be found by hash and those that need a conversion."""
        hashed: list[Any] = []
        others: list[Any] = []
        for other, some in self._by_type.items():
            (hashed if other in _SAME_EQUALITY.get(kind, ()) else others).extend(some)
        found = self._lookups[kind] = frozenset(hashed), others
        return found
